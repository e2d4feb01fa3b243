/**
 * `StoredPath`: whether a replay still follows the steps that its job has stored, and the errors that park the job if
 * it does not. `Flow` decides whether another branch may still come to these steps.
 *
 * 1. No new step, wait or child begins while the handler has skipped a stored one.
 * 2. A job does not conclude before the wait or the failing step at which it has last stopped.
 */
import { isObject } from "../../checks.js";
import { Parked } from "../../errors.js";
import { HANDLED, PATCHED } from "../../step-parts.js";
import { nameInCode, namesInCode, patternOf } from "./step-names.js";
import { listed, type StoredSteps } from "./stored-steps.js";
import { ASKED_MS } from "./timing.js";

/**
 * The value of the step `NAME#handled` if the handler has asked to repeat the step NAME. after: the step before the
 * error. steps: the steps and gathers that may have reacted to the error. The value is null if the job has died.
 */
export type Repeat = { after: string; steps: string[] };

export class StoredPath {
  readonly #stored: StoredSteps;
  /** The work that the job had when an operator has repaired it. */
  readonly #excused: ReadonlySet<string>;
  /** The position of the newest result that an operator has entered, among those that the handler has got. */
  #enteredAt = -1;
  readonly #optional = new Map<string, RegExp>();

  constructor(stored: StoredSteps, excused: readonly string[] = []) {
    this.#stored = stored;
    this.#excused = new Set(excused);
  }

  /** Let the handler add or skip the steps with these names, in which `*` matches anything. */
  makeOptional(names: readonly string[]): void {
    for (const name of names) this.#optional.set(name, patternOf(name));
  }

  isOptional(name: string): boolean {
    return this.#optional.values().some((pattern) => pattern.test(name));
  }

  /** Record that a step gets a result which an operator has entered. Earlier work may have reacted to its failure. */
  noteEntered(position: number): void {
    this.#enteredAt = Math.max(this.#enteredAt, position);
  }

  /** The stored work that the handler has not come to, although it has to. */
  skipped(): string[] {
    return this.#required(this.#stored.unreached());
  }

  /** The wait or the failing steps at which the job has last stopped, if the handler has not come to them. */
  abandoned({ hasRunAStep }: { hasRunAStep: boolean }): string[] {
    const stored = this.#stored;
    const failing = hasRunAStep ? [] : stored.unreachedTries().filter((name) => this.#isRequired(name));
    const skipped = this.skipped();
    if (skipped.length === 0) return failing;
    const newest = Math.max(...[...skipped, ...this.#required(stored.reached())].map((name) => stored.position(name)));
    const isLastWait = (name: string) => stored.position(name) === newest && !stored.isResult(name);
    return [...skipped.filter((name) => isLastWait(name) || this.#isUnfinished(name)), ...failing];
  }

  /** Whether a step has retries left, or children whose outcomes the handler has not got. */
  #isUnfinished(name: string): boolean {
    const stored = this.#stored;
    if (stored.results.get(name)?.has_children) return !stored.wasGathered(name);
    return Boolean(stored.errors.get(name)?.tries);
  }

  /** Those of these names that every replay has to come to. */
  #required(names: readonly string[]): string[] {
    const stored = this.#stored;
    const left = stored.isOwnPath ? names.filter((name) => this.#isRequired(name)) : [];
    if (left.length === 0) return left;
    const records = [...stored.results.keys()].filter((name) => name.endsWith(HANDLED));
    const later = left.filter((name) => stored.position(name) > this.#enteredAt);
    return later.filter((name) => !records.some((record) => this.#isExcusedBy(record, name)));
  }

  /** markers.ts has the rules for markers. */
  #isRequired(name: string): boolean {
    return !name.endsWith(PATCHED) && !this.#excused.has(name) && !this.isOptional(name);
  }

  /** Whether the handler may skip the work `name`, because the step of the record `NAME#handled` runs again. */
  #isExcusedBy(handled: string, name: string): boolean {
    const stored = this.#stored;
    const failed = handled.slice(0, -HANDLED.length);
    if (failed === "" || stored.hasDiedOf(failed)) return false;
    const position = stored.position(name);
    const value = stored.results.get(handled)?.value;
    if (!isObject(value)) return position < stored.position(handled);
    const { after, steps } = value as Repeat;
    if (position <= (stored.results.get(after)?.position ?? -1)) return false;
    const isWait = !stored.isResult(name) && !stored.errors.has(name);
    if (isWait) return position <= (stored.results.get(failed)?.position ?? Infinity); // A wait undoes nothing.
    return position < stored.position(handled) && !steps.includes(name) && !steps.includes(nameInCode(name));
  }

  /** Whether a skipped step was stored well after the start of a slow step that the handler has passed. */
  hasSkippedBranch(): boolean {
    const { results } = this.#stored;
    const passed = this.#stored.reached().flatMap((name) => results.get(name) ?? []);
    const skipped = this.skipped().flatMap((name) => results.get(name) ?? []);
    return passed.some(({ at, run_seconds = 0 }) => {
      const endMs = Date.parse(at);
      const fromMs = endMs - run_seconds * 1000 + ASKED_MS;
      return fromMs < endMs && skipped.some((each) => fromMs < Date.parse(each.at) && Date.parse(each.at) < endMs);
    });
  }
}

/** The error for a handler that would do something else, `instead`, before it has come to the `skipped` work. */
export function parkedOffPath(instead: string, skipped: readonly string[]): Parked {
  return new Parked(
    `the code would ${instead} without reaching its stored steps ${listed(namesInCode(skipped))}, so it may repeat` +
      " work, skip work, or continue work that it has undone. Roll back, or put the change behind `patched`, and read" +
      " changing data in a step. If a step may safely come or go, name it in `optional`. That lets the new step run," +
      " so a renamed payment is made twice, and a refunded order is shipped",
  );
}

/** The same, if the handler has got a stand-in for the error of the step `failed`, which is the likely cause. */
export function parkedAfterStandIn(
  stored: StoredSteps,
  failed: string,
  instead: string,
  skipped: readonly string[],
): Parked {
  return new Parked(
    `the error ${stored.errorOf(failed)?.class} of the step ${failed} cannot be rebuilt for the replay, and the` +
      ` handler would now ${instead} before it has reached ${listed(namesInCode(skipped))}. An instanceof check may` +
      " have failed. Add the class to the worker's setting `errors`, or redrive the job from the failed step",
  );
}
