/**
 * `DelayedSteps`: lets the error of a step end the handler before the new steps of other branches make it final.
 * cqueue/worker/steps/delayed_steps.py has the reasons.
 */
import { nextTurn, now, sleep } from "../../clock.js";
import { Dead } from "../../errors.js";
import type { Outcome } from "../../outcomes.js";
import { isCausedByDead } from "./dead-causes.js";
import type { Flow } from "./flow.js";
import type { StepTries } from "./step-tries.js";
import { POLL_MS } from "./timing.js";

/** All waiting steps await one promise, so they begin in the order of their calls. */
export class DelayedSteps {
  readonly #flow: Flow;
  readonly #tries: StepTries;
  #delay: Promise<void> | undefined;
  #isReleased = false;

  constructor(flow: Flow, tries: StepTries) {
    this.#flow = flow;
    this.#tries = tries;
  }

  /** The promise that the step `name` has to await before it begins, if any. */
  before(name: string): Promise<void> | undefined {
    if (!this.#tries.followsHeldError(name)) return undefined;
    if (this.#tries.mayReactToError()) return this.#release(); // The steps that were called earlier begin before a refund.
    this.#delay ??= this.#wait(name);
    return this.#delay;
  }

  /** Let the waiting steps begin after all, unless the handler has ended with a held error that is retried. */
  async beforeEnd(outcome: Outcome): Promise<void> {
    if ("error" in outcome && this.#isRetryOfHeldError(outcome.error)) return;
    await this.#release();
    await nextTurn();
  }

  #isRetryOfHeldError(error: unknown): boolean {
    const { errors, host } = this.#flow;
    if (error instanceof Dead || (host.followsCauses && isCausedByDead(error))) return false;
    return errors.causing(error).some(({ name }) => this.#tries.isHeld(name));
  }

  #release(): Promise<void> | undefined {
    this.#isReleased = true;
    return this.#delay;
  }

  /** Resolve when the steps may begin, or when the attempt ends. The delay does not count for the time limit. */
  async #wait(name: string): Promise<void> {
    const flow = this.#flow;
    const untilMs = this.#tries.delayEndMs;
    const isOver = () => this.#isReleased || now() >= untilMs || !this.#tries.followsHeldError(name);
    this.#isReleased = false;
    flow.isDelaying = true;
    do {
      flow.host.restartTimeLimit?.(flow.job);
      await sleep(POLL_MS);
    } while (!isOver() && !flow.refusesCalls && !flow.owner.firmReason);
    flow.isDelaying = false;
    this.#delay = undefined;
  }
}
