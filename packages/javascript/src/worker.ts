/** `Worker`: takes jobs, runs a function for each, and keeps their leases. docs/javascript.md is the guide. */
import { randomBytes } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import type { DequeueBody, Json, LeftAnswer, ProgressBody, ResultAnswer, WaitBody } from "./api.js";
import { Batcher } from "./batcher.js";
import { gather } from "./children.js";
import { Client } from "./client.js";
import { Context, type Host } from "./context.js";
import { Cancelled, CqueueError, Dead, Refused, Retry } from "./errors.js";
import { encode, type Job } from "./jobs.js";
import { checkRange } from "./ranges.js";
import { isFinal, logDefault, type Settings } from "./retry.js";
import type { ErrorClass } from "./step-errors.js";
import type { Outcome } from "./steps.js";

/** Runs a job. What it returns is the result of the job; `undefined`: there is none. */
export type Handler<Payload = Json> = (job: Job<Payload>, context: Context) => unknown;

export interface HandlerOptions {
  /** Time limit of an attempt; default: that of the worker. */
  timeoutSeconds?: number;
}

/** The settings of a worker, and those of its client. */
export interface WorkerSettings extends Omit<
  Settings,
  "timeoutSeconds" | "answerSeconds" | "keys" | "knowsStepErrors"
> {
  /** One queue, several in order of preference, or weights such as `{ urgent: 5, mail: 1 }`; default: `default`. */
  queues?: string | string[] | Record<string, number>;
  /** Take only jobs with all of these tags. */
  tags?: Record<string, string>;
  /** Handlers at a time, 1 to 1,000; default 8. */
  concurrency?: number;
  /** Jobs held beside those that run, up to 10,000; default: as many as end in 0.25 s. */
  prefetch?: number;
  /** How long a job stays leased if this process is killed, 1 to 86,400; default 30. */
  leaseSeconds?: number;
  /** Time limit of a handler; default: none. */
  timeoutSeconds?: number;
  /** How long handlers may go on when the worker stops; default 20. */
  graceSeconds?: number;
  /** How long they may take after they were asked to stop; default 2. */
  cleanupSeconds?: number;
  /** The classes of errors that steps throw and handlers catch, so that `instanceof` works when a job goes on. */
  errors?: readonly ErrorClass[];
}

/** A job that the worker has leased. */
interface Attempt {
  readonly job: Job;
  readonly context: Context;
  readonly takenMs: number;
  /** When its lease was last extended. */
  extendedMs: number;
  isExtending: boolean;
  /** Whether its handler has a place among those that run. */
  isRunning: boolean;
  timer?: NodeJS.Timeout;
  /** Whether it has an outcome, which the queue may not have yet, or has lost its lease. */
  hasEnded: boolean;
  /** Whether its conclusion with new jobs is under way, whose answer says whether the lease was lost. */
  isConcluding?: boolean;
  /** Settled when the queue has what the handler has reported. */
  reported?: Promise<void>;
}

/** Frames that do not concern a handler. */
const OWN = new RegExp(`^ +at .*(node:|${new URL(".", import.meta.url).href.replaceAll(/\W/g, "\\$&")})`);
const CAUSES_MAX = 10;
const TYPES_MAX = 10_000;
const TAKEN_JOBS_MAX = 1_000;
const ERROR_CHARS_MAX = 65_536;
/** How long a node may hold a dequeue that finds no job. */
const WAIT_SECONDS = 20;
/** The same with `untilEmpty`, while a limit holds back jobs. */
const HELD_BACK_SECONDS = 1;
const PAUSE_MS = 1_000;
/** How long to repeat a request that others wait for, or that is soon out of date. */
const SHORT_SECONDS = 5;
/** Ids of a cluster (docs/clusters.md): a request about jobs of several fails while one of them is down. */
const IDS_EACH = 1e14;
const WATCH_MS = 100;
/** By default, prefetch as many jobs as end in this time. */
const AHEAD_MS = 250;
/** Such a job that waits this long returns to the queue, and none are prefetched for a while. */
const STRANDED_MS = 1_000;
const STALLED_MS = 5_000;
/** When stopping: time to return the jobs whose handlers did not end. */
const LAST_WORD_MS = 1_500;
const TURN_MS_MAX = 10;
const UNBEGUN = { begun: false };
const NOT_UPGRADED = "not_upgraded";
/** Marks reports with fields of version 0.6. Until all nodes know those, the worker does without them. */
const NEWER = " newer";
/** When to try a wait again that older nodes do not know. */
const UPGRADE_SECONDS = 300;
/** The codes with which the queue refuses new jobs for the time being, and when their job then runs again. */
const NO_ROOM = new Set(["queue_full", "disk_full", NOT_UPGRADED]);
const NO_ROOM_SECONDS = 5;
/** The codes with which it refuses a report because the job is no longer held. */
const LOST = new Set(["lease_lost", "gone", "not_found"]);
/** Process managers signal a process and then its group. */
const SAME_SIGNAL_MS = 1_000;

/** Takes jobs from one or more queues, and runs the handler registered for their type. */
export class Worker {
  readonly #settings;
  readonly #client: Client;
  readonly #log;
  readonly #host: Host;
  /** Groups: the verb, the cluster of the jobs, and perhaps `NEWER`. */
  readonly #reports = new Batcher((group, reports) =>
    this.#report(group.split(" ")[0]!, reports, group.endsWith(NEWER)),
  );
  readonly #handlers = new Map<string | undefined, { handler: Handler; timeoutSeconds: number | undefined }>();
  /** All attempts, oldest first. */
  readonly #held = new Map<Job, Attempt>();
  /** Those whose handlers have not begun. */
  readonly #waiting: Attempt[] = [];
  #running = 0;
  #isTaking = false;
  /** When the first handler of this turn of the event loop began. */
  #turnMs: number | undefined;
  #stopping = new AbortController();
  /** Ends reports that no node has taken. */
  #closing = new AbortController();
  readonly #changes = new EventEmitter();
  #watchedMs = 0;
  /** Attempts that have ended since then. */
  #ended = 0;
  /** How many jobs to prefetch by default. */
  #ahead = 0;
  #stalledUntilMs = 0;

  /** nodes: as for `Client`. */
  constructor(nodes?: string | readonly string[], settings: WorkerSettings = {}) {
    const { queues = "default", tags, concurrency = 8, prefetch, leaseSeconds = 30, ...others } = settings;
    const { timeoutSeconds, graceSeconds = 20, cleanupSeconds = 2, errors = [], ...connection } = others;
    checkRange("concurrency", concurrency, 1, 1_000);
    checkRange("prefetch", prefetch ?? 0, 0, 10_000);
    checkRange("leaseSeconds", leaseSeconds, 1, 86_400);
    const which = { queues: typeof queues === "string" ? [queues] : queues, tags, lease_seconds: leaseSeconds };
    this.#settings = { which, concurrency, prefetch, leaseSeconds, timeoutSeconds, graceSeconds, cleanupSeconds };
    this.#client = new Client(nodes, {
      consumer: `${hostname()}:${process.pid}:${randomBytes(4).toString("hex")}`,
      answerSeconds: Math.min(15, Math.max(3, leaseSeconds / 3)), // to report elsewhere before the lease expires
      ...connection,
      knowsStepErrors: true,
    });
    this.#log = settings.log ?? logDefault;
    this.#host = {
      parents: (job) => this.#client.parents(job),
      errors,
      store: (job, name, report) => this.#store(this.#held.get(job), name, report),
      gather: (job, wanted) => gather(this.#client, job, wanted, (request) => this.#insist(job, request)),
      release: (job, waits) => {
        const attempt = this.#held.get(job);
        if (attempt) void this.#end(attempt, "release", waiting(waits));
      },
    };
  }

  /** Register the handler of these job types; without types, of all others. */
  job<Payload = Json>(handler: Handler<Payload>): this;
  job<Payload = Json>(types: string | string[], handler: Handler<Payload>, options?: HandlerOptions): this;
  job(types: string | string[] | Handler, handler?: Handler, options: HandlerOptions = {}): this {
    const timeoutSeconds = options.timeoutSeconds ?? this.#settings.timeoutSeconds;
    for (const type of typeof types === "function" ? [undefined] : [types].flat()) {
      if (this.#handlers.has(type)) throw new Error(`${type ?? "all other types"}: there is a handler already`);
      this.#handlers.set(type, { handler: typeof types === "function" ? types : handler!, timeoutSeconds });
    }
    if (this.#handlers.size > TYPES_MAX && !this.#handlers.has(undefined)) {
      throw new RangeError(`there are more than ${TYPES_MAX} types with handlers`);
    }
    return this;
  }

  /** Run jobs until SIGTERM, SIGINT or `stop`; with `untilEmpty`, until no job that it could take is QUEUED. */
  async run({ untilEmpty = false } = {}): Promise<void> {
    if (this.#handlers.size === 0) throw new Error("there is no handler: give a function to `job`");
    let signalledMs = -Infinity;
    const onSignal = (_: string, number: number) => {
      if (performance.now() - signalledMs < SAME_SIGNAL_MS) return;
      if (signalledMs > 0) process.exit(128 + number);
      signalledMs = performance.now();
      this.stop();
    };
    process.on("SIGTERM", onSignal).on("SIGINT", onSignal);
    const watch = setInterval(() => this.#watch(), WATCH_MS);
    try {
      await this.#take(untilEmpty);
    } finally {
      await this.#finish();
      clearInterval(watch);
      process.off("SIGTERM", onSignal).off("SIGINT", onSignal);
      this.#stopping = new AbortController();
    }
  }

  /** Take no more jobs, give back those not begun, and let `run` return when the others have ended. */
  stop(): void {
    this.#stopping.abort();
    this.#wake();
  }

  async #finish(): Promise<void> {
    const { graceSeconds, cleanupSeconds } = this.#settings;
    this.stop();
    this.#releaseWaiting();
    await this.#untilNoneIsHeld(graceSeconds * 1000);
    for (const attempt of this.#held.values()) if (!attempt.hasEnded) attempt.context.stop("stopping");
    await this.#untilNoneIsHeld(cleanupSeconds * 1000);
    for (const attempt of this.#held.values()) void this.#end(attempt, "release");
    await this.#untilNoneIsHeld(LAST_WORD_MS);
    this.#held.clear();
    this.#closing.abort();
    this.#closing = new AbortController();
    this.#client.close();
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
        jobs = await this.#client.dequeueMany(takes.count, { ...takes, wait, signal });
      } catch (error) {
        if (isFinal(error)) throw error;
        if (!signal.aborted) this.#log("taking_failed", { code: (error as CqueueError).code });
      } finally {
        this.#took(jobs ?? []);
      }
      wait = untilEmpty ? 0 : WAIT_SECONDS;
      if (!jobs) await this.#change(PAUSE_MS);
      else if (untilEmpty && jobs.length === 0) {
        const left = await this.#countLeft(takes, signal);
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
    const { which, concurrency, prefetch = this.#ahead } = this.#settings;
    const active = this.#running + this.#waiting.length;
    if (this.#held.size - active > TAKEN_JOBS_MAX) return undefined; // too many wait to be reported
    const count = Math.min(Math.floor(concurrency + prefetch) - active, TAKEN_JOBS_MAX);
    if (count <= 0) return undefined;
    this.#isTaking = true;
    const types = this.#handlers.has(undefined) ? undefined : ([...this.#handlers.keys()] as string[]);
    return { ...which, types, count, wait: 0 };
  }

  #took(jobs: readonly Job[]): void {
    this.#isTaking = false;
    const takenMs = performance.now();
    for (const job of jobs) {
      const context = new Context(job, this.#host);
      const state = { isExtending: false, isRunning: false, hasEnded: false };
      const attempt = { job, context, takenMs, extendedMs: takenMs, ...state };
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
    queueMicrotask(() => {
      while (this.#running < this.#settings.concurrency && this.#waiting.length > 0) {
        this.#turnMs ??= this.#beginTurn();
        if (performance.now() - this.#turnMs > TURN_MS_MAX) return;
        const attempt = this.#waiting.shift()!;
        if (attempt.context.reason || this.#hasExpired(attempt)) void this.#end(attempt, "release", UNBEGUN);
        else if (!attempt.hasEnded) void this.#run(attempt);
      }
    });
  }

  /** Whether a job has reached its deadline while it waited here. The clock of this machine does not matter. */
  #hasExpired({ job, takenMs }: Attempt): boolean {
    if (!job.expires_at) return false;
    const leftMs = Date.parse(job.expires_at) - Date.parse(job.lease_expires_at!) + this.#settings.leaseSeconds * 1000;
    return performance.now() >= takenMs + leftMs;
  }

  /** After a while, let the event loop go round: handlers that block it must not cost the others their leases. */
  #beginTurn(): number {
    const beganMs = performance.now();
    setTimeout(() => {
      if (performance.now() - beganMs > TURN_MS_MAX) this.#watch();
      this.#turnMs = undefined;
      this.#begin();
    });
    return beganMs;
  }

  async #run(attempt: Attempt): Promise<void> {
    const { job, context } = attempt;
    const { handler, timeoutSeconds } = (this.#handlers.get(job.type) ?? this.#handlers.get(undefined))!;
    this.#running++;
    attempt.isRunning = true;
    const timeOut = () => this.#fail(attempt, `timed out after ${timeoutSeconds} s`);
    let isOverdue = false;
    if (timeoutSeconds !== undefined) {
      attempt.timer = setTimeout(() => {
        isOverdue = true;
        context.stop("timed_out");
        // The next job of an order key must not run beside the handler. Other jobs take its place at once.
        if (job.order_key) attempt.timer = setTimeout(timeOut, this.#settings.cleanupSeconds * 1000);
        else timeOut();
      }, timeoutSeconds * 1000);
    }
    try {
      let outcome: Outcome;
      try {
        outcome = { result: await handler(job, context) };
      } catch (error) {
        outcome = { error };
      }
      const ending = context.endSteps(outcome);
      if (ending) await ending;
      if (isOverdue) return timeOut();
      if ("error" in outcome) throw outcome.error;
      if (context.nextJobs?.length) await this.#concludeWithJobs(attempt, outcome, context.nextJobs);
      else void this.#end(attempt, "conclude", outcome);
    } catch (error) {
      if (isOverdue) timeOut();
      // The queue makes a cancelled job CANCELLED, whatever is reported.
      else if (context.reason && (error as Error | undefined)?.name === "AbortError")
        void this.#end(attempt, "release");
      else if (error instanceof Dead) this.#fail(attempt, error.message, { retryable: false });
      else if (error instanceof Retry) this.#fail(attempt, error.message, { retry_in_seconds: error.inSeconds });
      else this.#fail(attempt, traceOf(error));
    }
  }

  #fail(attempt: Attempt, text: string, fields: object = {}): void {
    const { id, type, attempt: number } = attempt.job;
    const error = (text.length > ERROR_CHARS_MAX ? `…${text.slice(1 - ERROR_CHARS_MAX)}` : text).toWellFormed();
    if (!attempt.hasEnded) this.#log("job_failed", { id, type, attempt: number, error });
    void this.#end(attempt, "fail", { error, ...fields });
  }

  /** Report the outcome of an attempt, unless it has one or its lease is lost; and begin the next one. */
  async #end(attempt: Attempt, verb: "conclude" | "fail" | "release", fields: object = {}): Promise<void> {
    if (attempt.isRunning) this.#running--;
    attempt.isRunning = false;
    clearTimeout(attempt.timer);
    this.#begin();
    if (attempt.hasEnded) return this.#wake();
    attempt.hasEnded = true;
    this.#ended++;
    const { signal } = this.#closing;
    try {
      await this.#tellProgress(attempt); // a job that has ended takes none
      const { code } = await this.#send(attempt, verb, fields); // takes the next jobs, too
      if (code && verb !== "release") this.#log("job_not_settled", { id: attempt.job.id, code });
    } catch (error) {
      if (isNewer(fields) && codeOf(error) === NOT_UPGRADED) {
        attempt.hasEnded = false;
        if (!("waits" in fields)) return this.#end(attempt, "release");
        const simple = (fields.waits as WaitBody[]).find(isSimple);
        return this.#end(attempt, "release", simple ? waiting([simple]) : { delay_seconds: UPGRADE_SECONDS });
      }
      if (verb !== "fail" && !signal.aborted) {
        attempt.hasEnded = false;
        const what = verb === "conclude" ? "the result" : "the release";
        this.#fail(attempt, `${what} was refused: ${(error as Error).message}`, { retryable: false });
        return;
      }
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
      await this.#insist(attempt.job, () => this.#client.bring(attempt.job, "conclude", fields, jobs));
    } catch (error) {
      throw error instanceof Cancelled
        ? error
        : new Dead(`the result or the next jobs were refused: ${(error as Error).message}`);
    } finally {
      attempt.isConcluding = false;
    }
    attempt.hasEnded = true;
    this.#ended++;
    this.#forget(attempt);
    void this.#end(attempt, "conclude"); // reports nothing any more, but lets the next handler begin
  }

  /** Repeat a request while no node answers. Throws `Cancelled` if the job is no longer held, or was given back. */
  async #insist<Answer>(job: Job, request: () => Promise<Answer>): Promise<Answer> {
    const attempt = this.#held.get(job);
    while (attempt && !attempt.hasEnded && this.#held.has(job)) {
      try {
        return await request();
      } catch (error) {
        const code = codeOf(error);
        if (LOST.has(code)) {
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
          this.#log("gathering_failed", { id: job.id, code });
          await sleep(PAUSE_MS);
        }
      }
    }
    throw new Cancelled(attempt?.context.reason ?? "lease_lost");
  }

  // -- reports

  /** Send a report on an attempt together with others. */
  #send({ job }: Attempt, verb: string, fields: object): Promise<ResultAnswer> {
    const { id, lease_token } = job;
    const group = `${verb} ${Math.floor(id / IDS_EACH)}${isNewer(fields) ? NEWER : ""}`;
    return this.#reports.add(group, encode({ id, lease_token, ...fields }));
  }

  /** Send a report on a job that the worker keeps. Returns whether the queue has answered. */
  async #tell(attempt: Attempt, verb: "extend" | "progress", fields: object): Promise<boolean> {
    try {
      const { code, cancel_requested } = await this.#send(attempt, verb, fields);
      if (code) this.#lose(attempt, code);
      else if (cancel_requested) attempt.context.stop("cancelled");
      return true;
    } catch {
      return false; // `#report` has logged it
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
        const { code, cancel_requested } = await this.#send(attempt, "progress", report).catch((error: unknown) => {
          if (codeOf(error) !== NOT_UPGRADED) throw error;
          return this.#send(attempt, "progress", { steps: report.steps });
        });
        if (cancel_requested) attempt.context.stop("cancelled");
        if (!code || code === "step_exists") return !code;
        if (code === "steps_full") throw new Dead(`the job has no room for the step ${name}`);
        this.#lose(attempt, code);
        attempt.context.stop("lease_lost");
      } catch (error) {
        if (error instanceof Dead) throw error;
        if (isRefused(error)) throw new Dead(`the step ${name} was refused: ${(error as Error).message}`);
        await sleep(PAUSE_MS);
      }
    }
    throw new Cancelled(attempt?.context.reason ?? "lease_lost");
  }

  /** Send some reports, outcomes until a node has answered. Those of concluded jobs take the next ones, too. */
  async #report(verb: string, reports: string[], areNewer: boolean): Promise<ResultAnswer[]> {
    const { signal } = this.#closing;
    const isKept = verb === "extend" || verb === "progress";
    // Without a key, repeated log lines may be there twice. Keys of busy workers could use up the limit.
    const again = isKept || verb === "conclude" ? "always" : "with key";
    const finalCode = areNewer ? NOT_UPGRADED : undefined;
    for (let mayTake = verb === "conclude"; ; mayTake = false) {
      const takes = mayTake ? this.#takes() : undefined;
      const timeoutSeconds = isKept || takes ? SHORT_SECONDS : undefined;
      let next: Job[] = [];
      try {
        const answer = await this.#client.settle(verb, reports, { again, signal, takes, timeoutSeconds, finalCode });
        next = answer.next;
        return answer.results;
      } catch (error) {
        if (signal.aborted || (areNewer && codeOf(error) === NOT_UPGRADED)) throw error;
        if (takes) continue; // the jobs to take may be the reason
        if (!isRefused(error)) this.#log(`${verb}_failed`, { jobs: reports.length, code: codeOf(error) });
        if (isKept || isRefused(error)) throw error;
      } finally {
        if (takes) this.#took(next);
      }
      await sleep(PAUSE_MS);
    }
  }

  // -- held jobs

  /** Extend leases, and send what handlers have reported. */
  #watch(): void {
    const nowMs = performance.now();
    const endedAhead = (this.#ended / Math.max(1, nowMs - this.#watchedMs)) * AHEAD_MS;
    const mostAhead = TAKEN_JOBS_MAX - this.#settings.concurrency; // so that one request takes all
    this.#ahead = nowMs < this.#stalledUntilMs ? 0 : Math.min((this.#ahead + endedAhead) / 2, mostAhead);
    this.#ended = 0;
    this.#watchedMs = nowMs;
    const leaseMs = this.#settings.leaseSeconds * 1000;
    for (const attempt of this.#held.values()) {
      const ageMs = nowMs - attempt.extendedMs;
      if (ageMs >= leaseMs) this.#lose(attempt, "ran_out_here");
      else if (ageMs >= leaseMs / 4 && !attempt.isExtending) void this.#extend(attempt, nowMs);
      if (!attempt.hasEnded) void this.#tellProgress(attempt);
    }
    const [oldest] = this.#waiting;
    if (this.#settings.prefetch === undefined && oldest && nowMs - oldest.takenMs > STRANDED_MS) {
      this.#stalledUntilMs = nowMs + STALLED_MS;
      this.#releaseWaiting();
    }
  }

  async #extend(attempt: Attempt, nowMs: number): Promise<void> {
    attempt.isExtending = true;
    if (await this.#tell(attempt, "extend", { lease_seconds: this.#settings.leaseSeconds })) attempt.extendedMs = nowMs;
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
    this.#changes.emit("change");
  }

  /** Wait until something has changed, at most for this time. */
  async #change(ms?: number): Promise<void> {
    const signal = ms === undefined ? undefined : AbortSignal.timeout(Math.ceil(ms));
    await once(this.#changes, "change", { signal }).catch(() => undefined);
  }

  async #untilNoneIsHeld(ms: number): Promise<void> {
    const untilMs = performance.now() + ms;
    while (this.#held.size > 0 && performance.now() < untilMs) await this.#change(untilMs - performance.now());
  }
}

function isNewer(fields: object): boolean {
  return "waits" in fields || "step_errors" in fields || "begun" in fields;
}

/** The code of an error. Older nodes refuse fields that they do not know, as all nodes do within new jobs. */
function codeOf(error: unknown): string {
  const { code, message } = error as CqueueError;
  return message.endsWith(": unknown field") && !message.startsWith("/enqueue/") ? NOT_UPGRADED : code;
}

/** Whether a report will never be taken: a node that is not upgraded takes it later. */
function isRefused(error: unknown): boolean {
  return isFinal(error) && codeOf(error) !== NOT_UPGRADED;
}

/** The fields of a release with these waits. A single first wait has the form that nodes of version 0.5 know, too. */
function waiting(waits: readonly WaitBody[]): object {
  const [first] = waits;
  if (!first) return {};
  return waits.length === 1 && isSimple(first) ? { wait_for: first.names[0], delay_seconds: first.seconds } : { waits };
}

function isSimple(wait: WaitBody): boolean {
  return wait.names.length === 1 && wait.answers_seen === undefined && !wait.number;
}

/** The stack trace of an error, with its causes and without frames of this package. */
function traceOf(error: unknown, depth = 0): string {
  if (!(error instanceof Error)) return typeof error === "string" ? error : inspect(error);
  const lines = (error.stack ?? String(error)).split("\n").filter((line) => !OWN.test(line));
  const below = [error.cause, ...(error instanceof AggregateError ? error.errors : [])].filter((each) => each != null);
  return [
    lines.join("\n"),
    ...(depth < CAUSES_MAX ? below : []).map((each) => `Caused by: ${traceOf(each, depth + 1)}`),
  ].join("\n");
}
