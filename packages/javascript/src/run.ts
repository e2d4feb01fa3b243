/** `Run`: one call of `worker.run`. It takes jobs, calls their handlers, keeps their leases, and stops. */
import { AsyncResource } from "node:async_hooks";
import type { DequeueBody, LeftAnswer, ProgressBody, WaitBody } from "./api.js";
import { Attempt, hasExpired, isAbort, leavable } from "./attempts.js";
import { gather } from "./children.js";
import type { Client } from "./client.js";
import { clearInterval, clearTimeout, now, setInterval, setTimeout, sharedController, sleep } from "./clock.js";
import { Context, type Host } from "./context.js";
import { messageOf, reasonOf, shortened, traceOf } from "./error-text.js";
import { Cancelled, CqueueError, Dead, Refused, Retry } from "./errors.js";
import type { Job } from "./jobs.js";
import { type Middleware, throughMiddleware } from "./middleware.js";
import { type Outcome, outcomeOf } from "./outcomes.js";
import { codeOf, isNewer, isRefused, isSimple, NOT_UPGRADED, PAUSE_MS, Reports, waiting } from "./reports.js";
import { isFinal } from "./retry.js";
import type { Log } from "./settings.js";
import type { ErrorClass } from "./step-errors.js";

/** What a worker gives each of its runs. */
export interface Plan {
  client: Client;
  log: Log;
  /** By the type of job; under `undefined`, the handler of all other types. */
  handlers: Map<
    string | undefined,
    { handler(job: Job, context: Context): unknown; timeoutSeconds: number | undefined }
  >;
  middleware: Middleware[];
  errors: readonly ErrorClass[];
  /** Which jobs to take. */
  which: DequeueBody;
  concurrency: number;
  prefetch: number | undefined;
  leaseSeconds: number;
  graceSeconds: number;
  cleanupSeconds: number;
}

const TAKEN_JOBS_MAX = 1_000;
/** Of an error whose whole text was refused, for example by a proxy. */
const SHORT_ERROR_CHARS = 1_000;
/** How long a node may hold a dequeue that finds no job. */
const WAIT_SECONDS = 20;
/** The same with `untilEmpty`, while a limit holds back jobs. */
const HELD_BACK_SECONDS = 1;
const WATCH_MS = 100;
/** By default, prefetch as many jobs as end in this time. */
const AHEAD_MS = 250;
/** Such a job that waits this long returns to the queue, and none are prefetched for a while. */
const STRANDED_MS = 1_000;
const STALLED_MS = 5_000;
/** When stopping: time to return the jobs whose handlers did not end. */
const LAST_WORD_MS = 1_500;
/** When stopping: time to return the jobs of a dequeue that was under way. Most often it has found none. */
const GIVE_BACK_MS = 1_000;
/** How long to begin handlers in one turn of the event loop. The node then works on their reports while others run. */
const TURN_MS_MAX = 1;
/** After a turn of this length, leases are looked at before the next handler begins. */
const BLOCKED_MS = 10;
const UNBEGUN = { begun: false };
/** When to try a wait again that older nodes do not know. */
const UPGRADE_SECONDS = 300;
/** The codes with which the queue refuses new jobs for the time being, and when their job then runs again. */
const NO_ROOM = new Set(["queue_full", "disk_full", NOT_UPGRADED]);
const NO_ROOM_SECONDS = 5;
/** The codes with which it refuses a report because the job is no longer held. */
const LOST = new Set(["lease_lost", "gone", "not_found"]);

export class Run {
  readonly #plan: Plan;
  readonly #client: Client;
  readonly #host: Host;
  readonly #reports: Reports;
  /** The asynchronous context in which the program has called `run`. Each job gets a copy of its own. */
  readonly #scope = new AsyncResource("cqueue.worker");
  /** All attempts, oldest first. */
  readonly #held = new Map<Job, Attempt>();
  /** Those whose handlers have not begun. */
  readonly #waiting: Attempt[] = [];
  #running = 0;
  /** Attempts that have ended, and whose middleware has not. */
  readonly #leaving = new Set<Attempt>();
  #isTaking = false;
  #isBeginning = false;
  /** When the first handler of this turn of the event loop began. */
  #turnMs: number | undefined;
  readonly #stopping = new AbortController();
  /** Ends reports that no node has taken. */
  readonly #closing = sharedController();
  /** What waits for a change. */
  readonly #waiters = new Set<() => void>();
  #watchedMs = 0;
  /** Attempts that have ended since then. */
  #ended = 0;
  /** Those of them that were also taken since then. At least so many are prefetched, so that a burst need not wait. */
  #endedAtOnce = 0;
  #lastEndedMs = 0;
  /** How many jobs to prefetch by default. */
  #ahead = 0;
  #stalledUntilMs = 0;

  constructor(plan: Plan) {
    this.#plan = plan;
    this.#client = plan.client;
    const { signal } = this.#closing;
    this.#reports = new Reports(plan.client, signal, {
      log: (event, fields) => this.#log(event, fields),
      leaseSeconds: plan.leaseSeconds,
      takes: () => this.#takes(),
      took: (jobs) => this.#took(jobs),
    });
    this.#host = {
      parents: (job) => this.#client.parents(job),
      errors: plan.errors,
      store: (job, name, report) => this.#store(this.#held.get(job), name, report),
      gather: (job, wanted) =>
        gather(this.#client, job, wanted, (request) => this.#insist(job, "gathering_failed", request)),
      release: (job, waits) => {
        const attempt = this.#held.get(job);
        if (!attempt) return;
        attempt.context.isWaiting = true;
        this.#leave(attempt, { result: undefined });
        void this.#end(attempt, "release", waiting(waits));
      },
    };
  }

  /** Run jobs until `stop`; with `untilEmpty`, until no job that the worker could take is QUEUED. */
  async work(untilEmpty: boolean): Promise<void> {
    if (this.isStopping) return;
    this.#watchedMs = now();
    const watch = setInterval(() => this.#watch(), WATCH_MS);
    const stopped = new Promise((resolve) => this.#stopping.signal.addEventListener("abort", resolve));
    let taken: Outcome | undefined;
    this.#take(untilEmpty)
      .then(
        () => (taken = { result: undefined }),
        (error: unknown) => (taken = { error }),
      )
      .finally(() => this.stop());
    // The grace begins with the stop, and not when a silent node has let the last dequeue end.
    await stopped;
    await this.#finish(() => taken !== undefined);
    clearInterval(watch);
    if (taken && "error" in taken) throw taken.error;
  }

  get isStopping(): boolean {
    return this.#stopping.signal.aborted;
  }

  /** Take no more jobs, and give back those not begun. */
  stop(): void {
    this.#stopping.abort();
    this.#releaseWaiting();
    this.#wake();
  }

  async #finish(hasStoppedTaking: () => boolean): Promise<void> {
    const { graceSeconds, cleanupSeconds } = this.#plan;
    const beganMs = now();
    const isReported = () => this.#held.size === 0 && (hasStoppedTaking() || now() >= beganMs + GIVE_BACK_MS);
    const haveEnded = () =>
      this.#running + this.#leaving.size === 0 && [...this.#held.values()].every(({ hasEnded }) => hasEnded);
    await this.#until(() => haveEnded() && isReported(), beganMs + graceSeconds * 1000);
    if (!haveEnded()) {
      for (const attempt of this.#held.values()) if (!attempt.hasEnded) attempt.context.stop("stopping");
      await this.#until(() => haveEnded() && isReported(), now() + cleanupSeconds * 1000);
      for (const attempt of this.#held.values()) {
        this.#leave(attempt, { error: new Cancelled("stopping") });
        void this.#end(attempt, "release");
      }
      this.#lastEndedMs = now();
    }
    await this.#until(isReported, Math.max(beganMs, this.#lastEndedMs) + LAST_WORD_MS);
    this.#held.clear();
    this.#closing.abort();
    this.#client.close();
  }

  /** The program's function must not see the asynchronous context of the job that happens to have led here. */
  #log(event: string, fields: Record<string, unknown>): void {
    this.#scope.runInAsyncScope(this.#plan.log, undefined, event, fields);
  }

  // -- taking jobs

  async #take(untilEmpty: boolean): Promise<void> {
    const { signal } = this.#stopping;
    let wait = 0; // the first answer shows quickly whether a node can be reached
    while (!signal.aborted) {
      const takes = this.#takes();
      if (!takes) {
        await this.#change();
        continue;
      }
      const wasIdle = this.#held.size === 0; // else a job may return to the queue just after the node has looked
      let jobs: Job[] | undefined;
      try {
        jobs = await this.#client.take({ ...takes, wait }, { signal, closing: this.#closing.signal });
      } catch (error) {
        if (isFinal(error)) throw error;
        if (!signal.aborted) this.#log("taking_failed", { code: codeOf(error), why: messageOf(error) });
      } finally {
        this.#took(jobs ?? []);
      }
      wait = untilEmpty ? 0 : WAIT_SECONDS;
      if (signal.aborted) return;
      if (!jobs) await this.#change(PAUSE_MS);
      else if (untilEmpty && jobs.length === 0) {
        const left = await this.#countLeft(takes, signal);
        if (signal.aborted) return;
        if (left.ready) wait = HELD_BACK_SECONDS;
        else if (this.#held.size > 0) await this.#change();
        else if (wasIdle) {
          if (Object.values(left).some(Boolean)) this.#log("worker_stopped", left);
          return;
        }
      }
    }
  }

  /** The unfinished jobs in the queues of this worker. While no node can tell, one counts as ready. */
  #countLeft(takes: DequeueBody, signal: AbortSignal): Promise<Partial<LeftAnswer>> {
    // Nodes before version 0.6 lack the route, and a proxy may not pass it on.
    const instead = (error: unknown) => (error instanceof Refused ? {} : { ready: 1 });
    return this.#client.call("POST /jobs/left", {}, takes, { signal }).catch(instead);
  }

  /** Which jobs to take now, if there is room. Only one request does so at a time. */
  #takes(): (DequeueBody & { count: number }) | undefined {
    if (this.#isTaking || this.#stopping.signal.aborted) return undefined;
    const { which, concurrency, prefetch = this.#defaultPrefetch() } = this.#plan;
    const active = this.#running + this.#waiting.length;
    if (this.#held.size - active > TAKEN_JOBS_MAX) return undefined; // too many wait to be reported
    const count = Math.min(Math.floor(concurrency + prefetch) - active, TAKEN_JOBS_MAX);
    if (count <= 0) return undefined;
    this.#isTaking = true;
    const types = this.#plan.handlers.has(undefined) ? undefined : ([...this.#plan.handlers.keys()] as string[]);
    return { ...which, types, count, wait: 0 };
  }

  #defaultPrefetch(): number {
    const most = TAKEN_JOBS_MAX - this.#plan.concurrency; // so that one request takes all
    return now() < this.#stalledUntilMs ? 0 : Math.min(Math.max(this.#ahead, this.#endedAtOnce), most);
  }

  #took(jobs: readonly Job[]): void {
    this.#isTaking = false;
    const takenMs = now();
    for (const job of jobs) {
      const attempt = new Attempt(job, new Context(job, this.#host), takenMs);
      this.#held.set(job, attempt);
      this.#waiting.push(attempt);
    }
    if (this.#stopping.signal.aborted) this.#releaseWaiting();
    this.#begin();
    this.#wake();
  }

  #releaseWaiting(): void {
    for (const attempt of this.#waiting.splice(0)) void this.#end(attempt, "release", UNBEGUN);
  }

  // -- running handlers

  /** Run as many handlers as may run. In a microtask, so that stack traces do not lead back to a request. */
  #begin(): void {
    if (this.#isBeginning) return;
    this.#isBeginning = true;
    void Promise.resolve().then(() => this.#scope.runInAsyncScope(this.#beginNow, this));
  }

  #beginNow(): void {
    this.#isBeginning = false;
    while (this.#running < this.#plan.concurrency && this.#waiting.length > 0) {
      this.#turnMs ??= this.#beginTurn();
      if (now() - this.#turnMs > TURN_MS_MAX) return;
      const attempt = this.#waiting.shift()!;
      if (attempt.context.reason || hasExpired(attempt, this.#plan.leaseSeconds))
        void this.#end(attempt, "release", UNBEGUN);
      else if (!attempt.hasEnded) void this.#run(attempt);
    }
  }

  /** After a while, let the event loop go round: handlers that block it must not cost the others their leases. */
  #beginTurn(): number {
    const beganMs = now();
    setTimeout(() => {
      if (now() - beganMs > BLOCKED_MS) this.#watch();
      this.#turnMs = undefined;
      this.#begin();
    });
    return beganMs;
  }

  async #run(attempt: Attempt): Promise<void> {
    const { job, context } = attempt;
    const { handler, timeoutSeconds } = (this.#plan.handlers.get(job.type) ?? this.#plan.handlers.get(undefined))!;
    this.#running++;
    attempt.isRunning = true;
    if (timeoutSeconds !== undefined) this.#limitTime(attempt, timeoutSeconds);
    const { middleware } = this.#plan;
    const call = () => handler(job, context);
    const act =
      middleware.length === 0 ? call : () => throughMiddleware(middleware, job, context, leavable(attempt, call));
    try {
      // With a resource of its own, not even `enterWith` of an `AsyncLocalStorage` reaches another job.
      let outcome = await new AsyncResource("cqueue.job").runInAsyncScope(outcomeOf, undefined, act);
      attempt.leave = undefined;
      if (attempt.isLeft) {
        this.#leaving.delete(attempt);
        return this.#wake();
      }
      const conclusion = context.conclusionOf(outcome);
      if (conclusion) outcome = await conclusion;
      if (attempt.timeOut) return attempt.timeOut();
      if ("error" in outcome) throw outcome.error;
      if (context.nextJobs?.length) await this.#concludeWithJobs(attempt, outcome, context.nextJobs);
      else void this.#end(attempt, "conclude", outcome);
    } catch (error) {
      if (attempt.timeOut) attempt.timeOut();
      else this.#endWithError(attempt, error);
    }
  }

  /** Stop the handler of an attempt after this time, and fail the attempt. */
  #limitTime(attempt: Attempt, seconds: number): void {
    const timeOut = () => {
      const why = `timed out after ${seconds} s`;
      this.#leave(attempt, { error: new DOMException(why, "TimeoutError") });
      this.#fail(attempt, why);
    };
    attempt.timer = setTimeout(() => {
      attempt.timeOut = timeOut;
      attempt.context.stop("timed_out");
      if (!attempt.job.order_key) return timeOut();
      // The next job of an order key must not run beside the handler. Other jobs take its place at once.
      attempt.timer = setTimeout(timeOut, this.#plan.cleanupSeconds * 1000);
      this.#freePlace(attempt);
      this.#wake();
    }, seconds * 1000);
  }

  /** Let the middleware of an attempt go on with this outcome, which no longer counts for the job. */
  #leave(attempt: Attempt, outcome: Outcome): void {
    if (!attempt.leave || attempt.isLeft) return;
    attempt.isLeft = true;
    this.#leaving.add(attempt);
    // A middleware that calls a step now never goes on, and must not delay the end of the worker for long.
    setTimeout(() => this.#leaving.delete(attempt), this.#plan.cleanupSeconds * 1000).unref();
    attempt.leave(outcome);
  }

  #endWithError(attempt: Attempt, error: unknown): void {
    try {
      // The queue makes a cancelled job CANCELLED, whatever is reported.
      if (attempt.context.reason && isAbort(error)) return void this.#end(attempt, "release");
      if (error instanceof Dead) return this.#fail(attempt, reasonOf(error), { retryable: false });
      if (error instanceof Retry) return this.#fail(attempt, reasonOf(error), { retry_in_seconds: error.inSeconds });
    } catch {
      // Even a look at what was thrown may throw, for example if that is a revoked proxy.
    }
    this.#fail(attempt, traceOf(error));
  }

  #fail(attempt: Attempt, text: string, fields: object = {}): void {
    const { id, type, attempt: number } = attempt.job;
    const error = shortened(text);
    if (!attempt.hasEnded) this.#log("job_failed", { id, type, attempt: number, error });
    void this.#end(attempt, "fail", { ...(error && { error }), ...fields });
  }

  #freePlace(attempt: Attempt): void {
    if (attempt.isRunning) this.#running--;
    attempt.isRunning = false;
    this.#begin();
  }

  /** Report the outcome of an attempt, unless it has one or its lease is lost; and begin the next one. */
  async #end(attempt: Attempt, verb: "conclude" | "fail" | "release", fields: object = {}): Promise<void> {
    clearTimeout(attempt.timer);
    attempt.context.close();
    this.#freePlace(attempt);
    if (attempt.hasEnded) return this.#wake();
    attempt.hasEnded = true;
    this.#ended++;
    if (attempt.takenMs >= this.#watchedMs) this.#endedAtOnce++;
    if (this.isStopping) this.#lastEndedMs = now();
    try {
      const reported = this.#tellProgress(attempt);
      if (reported) await reported; // a job that has ended takes no progress
      const { code } = await this.#reports.deliver(attempt, verb, fields); // takes the next jobs, too
      if (code === "steps_full") {
        attempt.hasEnded = false;
        return this.#fail(attempt, "the job has no room for another step", { retryable: false });
      }
      if (code && verb !== "release") this.#log("job_not_settled", { id: attempt.job.id, code });
    } catch (error) {
      if (this.#closing.signal.aborted) return;
      if (isNewer(fields) && codeOf(error) === NOT_UPGRADED) {
        attempt.hasEnded = false;
        if (!("waits" in fields)) return this.#end(attempt, "release");
        const simple = (fields.waits as WaitBody[]).find(isSimple);
        return this.#end(attempt, "release", simple ? waiting([simple]) : { delay_seconds: UPGRADE_SECONDS });
      }
      if (verb !== "fail") {
        attempt.hasEnded = false;
        const what = verb === "conclude" ? "the result" : "the release";
        return this.#fail(attempt, `${what} was refused: ${messageOf(error)}`, { retryable: false });
      }
      const { error: text = "" } = fields as { error?: string };
      if (text.length > SHORT_ERROR_CHARS) {
        attempt.hasEnded = false;
        return this.#end(attempt, "fail", { ...fields, error: shortened(text, SHORT_ERROR_CHARS) });
      }
      this.#log("job_not_settled", { id: attempt.job.id, code: codeOf(error) });
    }
    this.#forget(attempt);
  }

  // -- reports that bring new jobs

  /** Conclude one job, and add the jobs that its handler has given to `enqueueNext`. */
  async #concludeWithJobs(attempt: Attempt, fields: object, jobs: readonly string[]): Promise<void> {
    clearTimeout(attempt.timer);
    await this.#tellProgress(attempt);
    attempt.isConcluding = true;
    try {
      await this.#insist(attempt.job, "conclude_failed", (signal) =>
        this.#client.bring(attempt.lease, "conclude", fields, jobs, signal),
      );
    } catch (error) {
      throw error instanceof Cancelled
        ? error
        : new Dead(`the result or the next jobs were refused: ${messageOf(error)}`);
    } finally {
      attempt.isConcluding = false;
    }
    attempt.hasEnded = true;
    this.#ended++;
    this.#forget(attempt);
    void this.#end(attempt, "conclude"); // reports nothing any more, but lets the next handler begin
  }

  /**
   * Repeat a request while no node answers, and log this event for each failure. Throws `Cancelled` if the job is no
   * longer held, or was given back.
   */
  async #insist<Answer>(job: Job, event: string, request: (signal: AbortSignal) => Promise<Answer>): Promise<Answer> {
    const { signal } = this.#closing;
    const attempt = this.#held.get(job);
    while (attempt && !attempt.hasEnded && this.#held.has(job)) {
      try {
        return await request(signal);
      } catch (error) {
        if (signal.aborted) break;
        const code = codeOf(error);
        const isOpen = !NO_ROOM.has(code) && !isRefused(error);
        if (LOST.has(code) || (isOpen && attempt.isConcluding && attempt.givesUp(error, this.#plan.leaseSeconds))) {
          attempt.isConcluding = false;
          this.#lose(attempt, code);
        } else if (NO_ROOM.has(code)) {
          const why = (error as Error).message;
          this.#log("new_jobs_refused", { id: job.id, type: job.type, why, again_in_seconds: NO_ROOM_SECONDS });
          if (!attempt.context.reason)
            attempt.context.progress(undefined, `its new jobs were refused: ${why.slice(0, 500)}`);
          void this.#end(attempt, "release", { delay_seconds: NO_ROOM_SECONDS });
          attempt.context.stop("lease_lost");
        } else if (isRefused(error) || !(error instanceof CqueueError)) throw error;
        else {
          this.#log(event, { id: job.id, code });
          await sleep(PAUSE_MS, { signal: this.#closing.signal });
        }
      }
    }
    throw new Cancelled(attempt?.context.reason ?? "lease_lost");
  }

  // -- reports

  /** Send a report on a job that the worker keeps. Returns whether the queue has answered. */
  async #tell(attempt: Attempt, verb: "extend" | "progress", fields: object): Promise<boolean> {
    try {
      const { code, cancel_requested } = await this.#reports.send(attempt.lease, verb, fields);
      if (code) this.#lose(attempt, code);
      else if (cancel_requested) attempt.context.stop("cancelled");
      return true;
    } catch {
      return false; // `Reports` has logged it
    }
  }

  /** Send what the handler has reported, after what is under way. */
  #tellProgress(attempt: Attempt): Promise<void> | undefined {
    const reports = attempt.context.takeReports();
    if (reports.length === 0) return attempt.reported;
    const tell = async (before: Promise<void> | undefined) => {
      await before;
      for (const fields of reports) await this.#tell(attempt, "progress", fields);
    };
    return (attempt.reported = tell(attempt.reported));
  }

  /** See `StepHost.store`. */
  async #store(attempt: Attempt | undefined, name: string, report: ProgressBody): Promise<boolean> {
    while (attempt && !attempt.hasEnded) {
      try {
        const { code, cancel_requested } = await this.#reports
          .send(attempt.lease, "progress", report)
          .catch((error: unknown) => {
            if (codeOf(error) !== NOT_UPGRADED) throw error;
            return this.#reports.send(attempt.lease, "progress", { steps: report.steps });
          });
        if (cancel_requested) attempt.context.stop("cancelled");
        if (!code || code === "step_exists") return !code;
        if (code === "steps_full") throw new Dead(`the job has no room for the step ${name}`);
        this.#lose(attempt, code);
        attempt.context.stop("lease_lost");
      } catch (error) {
        if (error instanceof Dead) throw error;
        if (isRefused(error)) throw new Dead(`the step ${name} was refused: ${(error as Error).message}`);
        await sleep(PAUSE_MS, { signal: this.#closing.signal });
      }
    }
    throw new Cancelled(attempt?.context.reason ?? "lease_lost");
  }

  // -- held jobs

  /** Extend leases, and send what handlers have reported. */
  #watch(): void {
    const nowMs = now();
    const endedAhead = (this.#ended / Math.max(1, nowMs - this.#watchedMs)) * AHEAD_MS;
    this.#ahead = nowMs < this.#stalledUntilMs ? 0 : Math.min((this.#ahead + endedAhead) / 2, TAKEN_JOBS_MAX);
    this.#ended = this.#endedAtOnce = 0;
    this.#watchedMs = nowMs;
    const leaseMs = this.#plan.leaseSeconds * 1000;
    for (const attempt of this.#held.values()) {
      const ageMs = nowMs - attempt.extendedMs;
      if (ageMs >= leaseMs && !attempt.hasEnded && !attempt.isConcluding) this.#lose(attempt, "ran_out_here");
      else if (ageMs >= leaseMs / 4 && !attempt.isExtending) void this.#extend(attempt, nowMs);
      if (!attempt.hasEnded) void this.#tellProgress(attempt);
    }
    const [oldest] = this.#waiting;
    if (this.#plan.prefetch === undefined && oldest && nowMs - oldest.takenMs > STRANDED_MS) {
      this.#stalledUntilMs = nowMs + STALLED_MS;
      this.#releaseWaiting();
    }
  }

  async #extend(attempt: Attempt, nowMs: number): Promise<void> {
    attempt.isExtending = true;
    if (await this.#tell(attempt, "extend", { lease_seconds: this.#plan.leaseSeconds })) attempt.extendedMs = nowMs;
    attempt.isExtending = false;
  }

  #lose(attempt: Attempt, why: string): void {
    if (attempt.hasEnded || attempt.isConcluding) return; // the report has its own answer
    attempt.hasEnded = true;
    const { id, type, lease_token } = attempt.job;
    this.#log("lease_lost", { id, type, lease_token, why });
    this.#forget(attempt);
    attempt.context.stop("lease_lost");
  }

  #forget(attempt: Attempt): void {
    this.#held.delete(attempt.job);
    this.#wake();
  }

  // -- waiting for changes

  #wake(): void {
    if (this.#waiters.size > 0) for (const waiter of [...this.#waiters]) waiter();
  }

  /** Wait until something has changed, at most for this time. */
  #change(ms?: number): Promise<void> {
    return new Promise((resolve) => {
      const waiter = () => {
        this.#waiters.delete(waiter);
        clearTimeout(timer);
        resolve();
      };
      const timer = ms === undefined ? undefined : setTimeout(waiter, Math.max(ms, 1));
      this.#waiters.add(waiter);
    });
  }

  async #until(isDone: () => boolean, untilMs: number): Promise<void> {
    while (!isDone() && now() < untilMs) await this.#change(Math.min(untilMs - now(), WATCH_MS));
  }
}
