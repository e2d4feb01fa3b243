/** `Attempt`: what a worker knows about a job that it holds. */
import { now } from "./clock.js";
import type { Context } from "./context.js";
import { Cancelled, Dead, Unavailable } from "./errors.js";
import type { Job } from "./jobs.js";
import { type Outcome, outcomeOf } from "./outcomes.js";
import { codeOf, NOT_UPGRADED } from "./reports.js";
import { causesOf } from "./step-errors.js";

/** What names a job in a report. */
export type Lease = Pick<Job, "id" | "lease_token">;

/** A job that the worker has leased. */
export class Attempt {
  /** A copy, because a handler may change its job. */
  readonly lease: Lease;
  /** When its lease was last extended. */
  extendedMs: number;
  isExtending = false;
  /** Whether its handler has a place among those that run. */
  isRunning = false;
  timer?: NodeJS.Timeout;
  /** Set when its time limit has passed. This function fails the attempt, whatever the handler has returned. */
  timeOut?: () => void;
  /** Whether it has an outcome, which the queue may not have yet, or has lost its lease. */
  hasEnded = false;
  /** Whether its conclusion with new jobs is under way, whose answer says whether the lease was lost. */
  isConcluding = false;
  /** Settled when the queue has what the handler has reported. */
  reported?: Promise<void>;
  /** Lets the middleware go on without the handler, if the attempt ends while the handler has not. */
  leave?: ((outcome: Outcome) => void) | undefined;
  isLeft = false;
  /** When a report of its outcome has first failed without a decision of a node. */
  #failedMs: number | undefined;
  /** Whether the outcome is given up if its next report fails, too. */
  isLastTry = false;

  constructor(
    readonly job: Job,
    readonly context: Context,
    readonly takenMs: number,
  ) {
    this.extendedMs = takenMs;
    this.lease = { id: job.id, lease_token: job.lease_token! };
  }

  /**
   * Note that a report of the outcome has failed, and say whether to give the outcome up. No lease expires without a
   * leader, so only a proxy blocks an outcome for good: it fails for a whole lease, although extensions are answered.
   */
  givesUp(error: unknown, leaseSeconds: number): boolean {
    const isBlocked = !(error instanceof Unavailable) && codeOf(error) !== NOT_UPGRADED;
    if (isBlocked && this.isLastTry) return true;
    this.#failedMs = isBlocked ? (this.#failedMs ?? now()) : undefined;
    this.isLastTry = this.extendedMs >= (this.#failedMs ?? Infinity) + leaseSeconds * 1000;
    return false;
  }
}

/** Whether a job has reached its deadline while it waited here. The clock of this machine does not matter. */
export function hasExpired({ job, takenMs }: Attempt, leaseSeconds: number): boolean {
  if (!job.expires_at) return false;
  const leftMs = Date.parse(job.expires_at) - Date.parse(job.lease_expires_at!) + leaseSeconds * 1000;
  return now() >= takenMs + leftMs;
}

/** A call of the handler that `attempt.leave` can end, for the middleware that waits for it. */
export function leavable(attempt: Attempt, call: () => unknown): () => Promise<unknown> {
  return async () => {
    const outcome = await new Promise<Outcome>((resolve) => {
      attempt.leave = resolve;
      void outcomeOf(call).then(resolve);
    });
    if ("error" in outcome) throw outcome.error;
    return outcome.result;
  };
}

/** Whether an error comes from an aborted signal. axios has a name of its own, and other libraries wrap the reason. */
export function isAbort(error: unknown): boolean {
  const { name } = Object(error) as Partial<Error>;
  const isCaused = [...causesOf(error)].some((cause) => cause instanceof Cancelled);
  return name === "AbortError" || name === "CanceledError" || (isCaused && !(error instanceof Dead));
}
