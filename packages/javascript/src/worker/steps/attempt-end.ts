/**
 * Decides how an attempt with steps ends, once its handler has ended and no step runs. `Steps.end` acts on that.
 * No function here does I/O or changes its arguments. cqueue/worker/steps/attempt_end.py has the rules of Python.
 *
 * The first rule that applies chooses the error:
 *
 * 1. A step or wait has ended the attempt, even if the handler has caught that.
 * 2. The worker has stopped the handler.
 * 3. The handler has missed a marker, or has taken another path after a stand-in for an error. The job is parked.
 * 4. The handler's own result or error counts.
 *
 * If the handler's own error counts, the steps whose errors have caused it run again, unless other-paths.ts ends the job.
 */
import { messageOf } from "../../error-text.js";
import { Dead, Parked, Throttled } from "../../errors.js";
import type { Job } from "../../jobs.js";
import type { Outcome } from "../../outcomes.js";
import { HANDLED } from "../../step-parts.js";
import { missedMarkers, parkedAt } from "./markers.js";
import { deadAfter, deadAfterLastAttempt, parkedAfterStandIn, prolonged } from "./other-paths.js";
import type { Raised, RaisedErrors } from "./raised-errors.js";
import { type ErrorRecord, isRateLimit, type Streak } from "./step-errors.js";
import { partName, type StoredSteps } from "./stored-steps.js";

/** What one call of a handler has done. */
export interface AttemptState {
  job: Pick<Job, "attempt" | "max_attempts">;
  stored: StoredSteps;
  errors: RaisedErrors;
  /** The error with which a step or wait has ended the attempt. */
  ending: Error | undefined;
  /** Whether the worker has asked the handler to stop, and cannot withdraw that. */
  mustStop: boolean;
  stopsOtherPaths: boolean;
  hasBranches: boolean;
  hasRunAStep: boolean;
  /** These three are described in `StepSender`. */
  hasAdvanced: boolean;
  unsent: ReadonlyMap<string, ErrorRecord>;
  newest: string;
}

/** The steps that run again after a failed attempt. */
export interface Rerun {
  /** For each of these steps, what replaces its stored error: a record that carries a streak, or nothing. */
  remains: Map<string, ErrorRecord | null>;
  /** The steps `NAME#handled` to store. They tell operators that the handler has dealt with an error before. */
  handled: string[];
  /** Whether the handler has thrown `Throttled` only because of stored errors, without calling its provider. */
  isReplayedThrottling: boolean;
}

/** How an attempt ends. */
export interface End {
  /** The error that replaces the handler's outcome; undefined: that outcome counts. */
  ending: Error | undefined;
  /** Whether the errors that the queue lacks are stored, because the next call of the handler has to get them. */
  storesErrors: boolean;
  /** Set if the handler's own error has failed the attempt. */
  rerun?: Rerun;
}

/** The end of an attempt whose handler has this outcome. */
export function decideEnd(state: AttemptState, outcome: Outcome): End {
  const error = "error" in outcome ? (outcome.error as Error | undefined) : undefined;
  const isStopped = state.mustStop && error?.name === "AbortError";
  let { ending } = state;
  if (!isStopped) ending ??= error instanceof Parked ? error : parkedAtMarker(state.stored, outcome);
  ending ??= parkedOnOtherPath(state, outcome);
  if (!("error" in outcome) || isStopped || ending instanceof Parked) return { ending, storesErrors: true };
  if (ending) return { ending, storesErrors: false };
  return endOfFailure(state, outcome.error);
}

/** With `stopsOtherPaths`, the error that replaces `error` if a step would run again although it was given up. */
export function deadIfGivenUp(errors: RaisedErrors, error: unknown): Dead | undefined {
  if (error instanceof Dead) return undefined;
  const usesNoAttempt = error instanceof Throttled || error instanceof Parked;
  if (usesNoAttempt) return undefined;
  const name = errors.givenUpStep(error);
  return name === undefined ? undefined : deadAfterLastAttempt(name, error);
}

/** The error that parks the job if the handler has ended before a marker. An error may have cut a branch short. */
function parkedAtMarker(stored: StoredSteps, outcome: Outcome): Parked | undefined {
  const marker = missedMarkers(stored).find((each) => "result" in outcome || !each.isInBranch);
  if (!marker) return undefined;
  if ("result" in outcome) return parkedAt(marker.change, "would conclude the job");
  return parkedAt(marker.change, `would end the attempt with ${messageOf(outcome.error)}`);
}

/** The error that parks the job if the handler has ended it after a stand-in, and before its stored work. */
function parkedOnOtherPath(state: AttemptState, outcome: Outcome): Parked | undefined {
  const { stored, errors } = state;
  if (!state.stopsOtherPaths || state.hasBranches) return undefined;
  const failed = errors.stepWithStandIn;
  if (!failed || stored.bypassed().length === 0) return undefined;
  const isOwnDecision = "result" in outcome || (outcome.error instanceof Dead && !errors.isInvolvedIn(outcome.error));
  return isOwnDecision ? parkedAfterStandIn(failed, stored, "end") : undefined;
}

/** The end of an attempt that the handler's own error has failed. */
function endOfFailure(state: AttemptState, error: unknown): End {
  const { stored, errors } = state;
  let causing: readonly Raised[] = errors.causing(error);
  const standIn = causing.find(({ isStandIn }) => isStandIn);
  if (standIn) return { ending: parkedForStandIn(stored, standIn.name), storesErrors: false };
  // If no step has run, a stored error may be the 429 behind a `Throttled` that names no cause.
  const mayBeReplayed = error instanceof Throttled && !state.hasRunAStep;
  if (mayBeReplayed && !error.cause) causing = errors.all.filter(({ name }) => isRateLimit(stored.errors.get(name)));
  const failed = new Map<string, ErrorRecord>();
  for (const { name } of causing) {
    const record = stored.errors.get(name);
    if (record) failed.set(name, record);
  }
  const streaks = streaksAfter(state, error, [...failed.keys()]);
  let dead = state.stopsOtherPaths ? deadIfGivenUp(errors, error) : undefined;
  dead ??= deadAfter(streaks, state.job.max_attempts, stored, error);
  const rerun: Rerun = { remains: new Map(), handled: [], isReplayedThrottling: mayBeReplayed && failed.size > 0 };
  for (const [name, record] of failed) {
    const hasContinued = !state.unsent.has(name) && record.after !== state.newest;
    if (hasContinued) rerun.handled.push(partName(name, HANDLED));
    rerun.remains.set(name, dead ? null : remainsOf(record, streaks.get(name)));
  }
  return { ending: dead, storesErrors: false, rerun };
}

/** A record with a streak stands for no call, so that workers of all versions run the step again. */
function remainsOf(record: ErrorRecord, streak: Streak | undefined): ErrorRecord | null {
  return streak ? { class: record.class, message: record.message, calls: 0, streak } : null;
}

/** The error for a handler that has ended with a stand-in. It might have caught the true error, as it did before. */
function parkedForStandIn(stored: StoredSteps, name: string): Parked {
  const record = stored.errorOf(name);
  return new Parked(
    `the step ${name} failed in an earlier run with ${record?.class} (${record?.message}), and the handler caught` +
      " the error. That error cannot be rebuilt for the replay: the error's class is not among the `errors` of the" +
      " worker. Add the class to that setting, or redrive the job from this step, which repeats later steps",
  );
}

/** The streaks of the steps whose errors have ended the attempt; see other-paths.ts. */
function streaksAfter(state: AttemptState, error: unknown, failed: readonly string[]): ReadonlyMap<string, Streak> {
  const earlier = state.stored.streaks;
  if (!state.stopsOtherPaths || state.hasBranches) return new Map();
  if (error instanceof Throttled) return earlier; // Throttling uses no attempt.
  if (error instanceof Dead || !state.hasAdvanced || state.stored.bypassed().length === 0) return new Map();
  return new Map(failed.map((name) => [name, prolonged(earlier.get(name), state.job.attempt)]));
}
