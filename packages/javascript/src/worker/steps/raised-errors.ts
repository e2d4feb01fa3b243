/** `RaisedErrors`: the errors that steps have thrown in one call of a handler. It knows neither job nor worker. */
import { causesOf } from "./step-errors.js";

/** An error that the handler has got from the step `name`. isStandIn: the error was rebuilt without its class. */
export interface Raised {
  readonly name: string;
  readonly error: unknown;
  readonly isStandIn: boolean;
  /** Whether the stand-in derives from a listed base class of the true error. */
  readonly hasListedBase: boolean;
  /** Which call of the step has thrown the error, counted from 1. */
  readonly call: number;
  /** The position of a replayed error among the stored steps. A new error comes after all of them. */
  readonly position: number;
  /** How many new steps had succeeded in this call of the handler when it got the error. */
  readonly successCount: number;
}

/**
 * Invariant: errors are only added, in the order in which the handler has got them, and are compared by identity.
 */
export class RaisedErrors {
  readonly #all: Raised[] = [];
  /** How many errors the handler had got when it last called a step or wait. */
  #countFollowed = 0;
  /** The new steps that have succeeded, in that order. */
  readonly #successes: string[] = [];
  #hasOutcome = false;
  /** Whether the handler has seen `isLastAttempt` after an outcome, and whether a further outcome has followed. */
  #hasSeenLastAttempt = false;
  #hasReacted = false;

  get all(): readonly Raised[] {
    return this.#all;
  }

  /** Record that the handler gets this error from a step. */
  add(name: string, error: unknown, { isStandIn = false, hasListedBase = false, position = Infinity } = {}): void {
    const place = { call: this.countOf(name) + 1, position, successCount: this.#successes.length };
    this.#all.push({ name, error, isStandIn, hasListedBase, ...place });
  }

  /** Record that the result of a new step is stored. */
  noteSuccess(name: string): void {
    this.#successes.push(name);
  }

  /** The new steps that have succeeded since the handler got this error. */
  successesAfter({ successCount }: Raised): string[] {
    return this.#successes.slice(successCount);
  }

  /** Record that the handler calls a step or wait. */
  noteCall(): void {
    this.#countFollowed = this.#all.length;
  }

  /** Record that the handler gets the outcome of a step or wait. */
  noteOutcome(): void {
    this.#hasOutcome = true;
    this.#hasReacted = this.#hasSeenLastAttempt;
  }

  /** Record that the handler sees `isLastAttempt` between steps, so that a refund may follow. */
  noteLastAttempt(): void {
    this.#hasSeenLastAttempt = this.#hasOutcome;
  }

  /** How many calls of a step have thrown. */
  countOf(name: string): number {
    return this.#all.filter((each) => each.name === name).length;
  }

  /** The sorted names of the steps that have thrown. */
  names(): string[] {
    return [...new Set(this.#all.map(({ name }) => name))].sort();
  }

  /** The last step whose stored error could not be rebuilt. */
  get stepWithStandIn(): string | undefined {
    return this.#all.findLast(({ isStandIn }) => isStandIn)?.name;
  }

  /** The errors of steps that are `ending`, or are among its causes. */
  causing(ending: unknown): Raised[] {
    const causes = causesOf(ending);
    return this.#all.filter(({ error }) => causes.has(error));
  }

  /**
   * The stand-in behind `ending` that the handler might have caught if it had its true class. A listed base class was
   * enough if the handler has gone on after the error, and has come to all of its stored work, as before.
   */
  missedStandIn(ending: unknown, hasBypassed: boolean): Raised | undefined {
    const handled = hasBypassed ? [] : this.#all.slice(0, this.#countFollowed);
    return this.causing(ending).find((each) => each.isStandIn && !(each.hasListedBase && handled.includes(each)));
  }

  /** Whether an error comes from a step, or the handler seems to have reacted to it with a step. */
  isInvolvedIn(error: unknown): boolean {
    return this.#hasReacted || this.causing(error).length > 0;
  }
}
