/** `CheckRun`: the state of a handler that `worker.check` only replays. A job that really runs has none. */
import type { Json } from "../../api.js";
import { lostFields } from "../../client/values/lost-fields.js";
import { decode } from "../../jobs.js";
import { GATHERED } from "../../step-parts.js";
import { type Accepted, nameInCode, unknownResult } from "./accepted.js";
import type { StoredSteps } from "./stored-steps.js";

/** What a check needs of the flow of its handler. */
interface Replay {
  readonly stored: StoredSteps;
  readonly hasBranches: boolean;
  noteOutcome(): void;
  park(why: string): never;
}

/**
 * Records how far a replay comes. The first new step that is not accepted ends the handler, as a wait does.
 *
 * Invariants:
 * - The check exists before the handler is called, and the function of no step runs.
 * - A step or wait is skipped only if it is accepted, and if stored work lies behind it.
 */
export class CheckRun {
  readonly #replay: Replay;
  readonly #accepted: Accepted;
  readonly #jobType: string;
  readonly #newNames: string[] = [];
  readonly #skipped: string[] = [];
  readonly #lostFields: string[] = [];
  /** The length that the code gives for each sleep or wait that has not ended, by the JSON of its names. */
  readonly #waitSeconds = new Map<string, number>();
  #needed: string | undefined;

  constructor(replay: Replay, accepted: Accepted, jobType: string) {
    this.#replay = replay;
    this.#accepted = accepted;
    this.#jobType = jobType;
  }

  /** The steps and waits that the handler has come to, and for which the job has no outcome. */
  get newNames(): readonly string[] {
    return this.#newNames;
  }

  /** The accepted new steps and waits that the replay has skipped. */
  get skipped(): readonly string[] {
    return this.#skipped;
  }

  /** The stored fields that `parse` has dropped. */
  get lostFields(): readonly string[] {
    return this.#lostFields;
  }

  /** The skipped step whose unknown result the handler has used. */
  get needed(): string | undefined {
    return this.#needed;
  }

  noteNew(names: readonly string[]): void {
    this.#newNames.push(...names);
  }

  /** Record that the replay has skipped a wait under all of these names. */
  noteSkipped(names: readonly string[]): void {
    this.#skipped.push(...names);
  }

  /** Record which fields of a step's stored value are missing after `parse`. */
  noteParsed(name: string, value: Json, parsed: unknown): void {
    this.#lostFields.push(...new Set(lostFields(value, parsed, name)));
  }

  noteWait(names: readonly string[], seconds: number): void {
    this.#waitSeconds.set(JSON.stringify(names), seconds);
  }

  /** The length that the code gives for an open wait; undefined: the replay has not come to that wait. */
  secondsOfWait(names: readonly string[]): number | undefined {
    return this.#waitSeconds.get(JSON.stringify(names));
  }

  /** Whether the check accepts that the job skips this stored step. */
  isRemoved(name: string): boolean {
    return this.#accepted.isRemoved(this.#jobType, name);
  }

  /**
   * The unreached work that is newer than the last wait, or `ofAnyStep`, that the handler has passed. An added step
   * shows nothing: a job may have stored it after the work that follows it in the code.
   */
  workAhead({ ofAnyStep = false } = {}): string[] {
    return this.#replay.stored.unreachedAfter(({ name, attempt, has_children }) => {
      if (this.#replay.hasBranches) return false;
      const isWait = has_children || !attempt;
      return (isWait || ofAnyStep) && this.#accepted.sampleOf(this.#jobType, name) === undefined;
    });
  }

  /** The stand-in for the result of an accepted new step that has stored work behind it; undefined for other steps. */
  skip(name: string): { value: Json } | undefined {
    const sample = this.#accepted.sampleOf(this.#jobType, name);
    if (sample === undefined || name.endsWith(GATHERED)) return undefined;
    const ahead = this.workAhead({ ofAnyStep: true });
    const own = ahead.filter((each) => nameInCode(each) === name); // such as the children of a gather
    if (ahead.every((each) => own.includes(each) || this.isRemoved(each))) return undefined;
    this.#replay.stored.reach(...own);
    this.#skipped.push(name);
    this.#replay.noteOutcome();
    if (sample) return { value: decode(sample) };
    const stop = () => {
      this.#needed = name;
      return this.#replay.park(`the result of the step ${name} is unknown`);
    };
    return { value: unknownResult(stop) };
  }
}
