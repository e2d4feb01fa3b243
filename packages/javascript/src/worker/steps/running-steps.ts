/** `RunningSteps`: the steps of one handler whose functions run now, and in which of them the calling code runs. */
import { AsyncLocalStorage } from "node:async_hooks";
import { isAwaitedByHandler, type Outcome, outcomeOf } from "../../outcomes.js";

/** A call of a step's function. A timer that the function has set keeps this record after `isRunning` has ended. */
type Call = { readonly name: string; readonly owner: RunningSteps; isRunning: boolean };

const inside = new AsyncLocalStorage<Call>();

/**
 * Invariants:
 * - A step is in `names` from `start` until its `end`.
 * - A step that was cut short stays so, and its result is never stored.
 */
export class RunningSteps {
  readonly #names = new Set<string>();
  readonly #cutShort = new Set<string>();

  get names(): ReadonlySet<string> {
    return this.#names;
  }

  /** Call the function of a step. The caller awaits `outcome`, and then calls `end`. */
  start(name: string, act: () => unknown): { outcome: Promise<Outcome>; end(): void } {
    const call: Call = { name, owner: this, isRunning: true };
    this.#names.add(name);
    const end = () => {
      this.#names.delete(name);
      call.isRunning = false;
    };
    return { outcome: inside.run(call, outcomeOf, act), end };
  }

  /** Whether the calling code is a part of a running step. */
  get isInside(): boolean {
    const call = inside.getStore();
    return call?.owner === this && call.isRunning;
  }

  /**
   * The step to which output belongs that is written here and now; undefined: none. A callback of an emitter that is
   * older than a step does not know that step, so it writes for a running step.
   */
  get writingStep(): string | undefined {
    const call = inside.getStore();
    const own = call?.owner === this ? call : undefined;
    if (own?.isRunning) return own.name;
    if (this.#names.size > 0 && !isAwaitedByHandler()) return [...this.#names][0];
    return own?.name;
  }

  /** Record that a stop was thrown in this step, or has aborted its signal. */
  noteCutShort(name: string): void {
    this.#cutShort.add(name);
  }

  isCutShort(name: string): boolean {
    return this.#cutShort.has(name);
  }
}
