/** `CheckRun`: the state of a handler that `worker.check` only replays. A job that really runs has none. */
import type { Json } from "../../api.js";
import { lostFields } from "../../client/values/lost-fields.js";

/** Records how far a replay comes. The first new step ends the handler, as a wait does, so no step's function runs. */
export class CheckRun {
  readonly #newNames: string[] = [];
  readonly #lostFields: string[] = [];
  /** The length that the code gives for each sleep or wait that has not ended, by the JSON of its names. */
  readonly #waitSeconds = new Map<string, number>();

  /** The steps and waits that the handler has come to, and for which the job has no outcome. */
  get newNames(): readonly string[] {
    return this.#newNames;
  }

  /** The stored fields that `parse` has dropped. */
  get lostFields(): readonly string[] {
    return this.#lostFields;
  }

  noteNew(names: readonly string[]): void {
    this.#newNames.push(...names);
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
}
