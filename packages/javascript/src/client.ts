/** `Client`: a method for each call about jobs, and `call` for all other routes. docs/javascript.md is the guide. */
import { setTimeout as sleep } from "node:timers/promises";
import type * as api from "./api.js";
import type { Json, Routes } from "./api.js";
import { Batcher } from "./batcher.js";
import { JobFailed, JobNotFinished, ParentsGone } from "./errors.js";
import { encode, Job, jobsOf, membersOf } from "./jobs.js";
import { type Answer, type Call, type CallOptions, RetryPolicy, type Settings } from "./retry.js";

/** A job that was dequeued, whose lease token is sent along; or what `enqueue` returned; or a bare id. */
export type WhichJob = { id: number; lease_token?: number } | number;
/** The fields of a new job, and how to call. */
export type JobOptions = Omit<api.EnqueueBody, "payload"> & CallOptions;
/** Which jobs to take, and under which name. */
export type Take = api.DequeueBody & { consumer?: string } & CallOptions;
/** The fields of a report, and how to call. */
export type Report<Body> = Omit<Body, "next"> & CallOptions;

type Lease = { lease_token?: number | undefined; log?: unknown };
type Settled = { results: api.ResultAnswer[]; next: Job[] };
type Result = { id: number; lease_token?: number; result?: Json };

const WAIT_SECONDS_MAX = 60;
/** How long to repeat a report that brings jobs, before the worker checks whether it still holds the job. */
const BRING_SECONDS = 5;
const FINISHED = new Set(["CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"]);
/** Reports that may be repeated with the lease token, except to add to a log. */
const IDEMPOTENT = new Set(["conclude", "extend", "progress"]);
/** Larger jobs are sent on their own. */
const JOB_CHARS_MAX = 20_000;

/** A client of a node or a cluster. */
export class Client {
  readonly #policy: RetryPolicy;
  readonly #enqueues = new Batcher((_, jobs) => this.#add(jobs.length > 1 ? `[${jobs}]` : jobs[0]!));

  /** nodes: URLs or `host:port`, as an array or with commas; default: `CQUEUE_NODE`, or localhost:3000. */
  constructor(nodes?: string | readonly string[], settings: Settings = {}) {
    this.#policy = new RetryPolicy(nodes ?? (process.env["CQUEUE_NODE"] || "localhost:3000"), settings);
  }

  /** The highest index seen, for `min_index` of a stale read. */
  get index(): number {
    return this.#policy.index;
  }

  /** Close the connections. Idle ones do not keep a program from ending. */
  close(): void {
    this.#policy.close();
  }

  /** Call any route, such as `call("POST /queues/{name}/pause", { name: "mail" })`. */
  async call<R extends keyof Routes>(
    route: R,
    parameters: Routes[R]["parameters"],
    body?: Routes[R]["body"],
    options: CallOptions = {},
  ): Promise<Routes[R]["answer"]> {
    return (await this.#call(route, parameters, body, options)).value as never;
  }

  /** Add a job. Calls at the same time share requests; each has its own result or error. */
  async enqueue(payload?: Json, options: JobOptions = {}): Promise<api.EnqueuedAnswer> {
    const { key, signal, ...fields } = options;
    const job = encode({ ...fields, payload });
    // Dependencies may be positions, which would be those of other calls.
    const isAlone = key !== undefined || signal || fields.depends_on || job.length > JOB_CHARS_MAX;
    return isAlone ? (await this.#add(job, { key, signal }))[0]! : this.#enqueues.add(fields.queue ?? "default", job);
  }

  /** Add many jobs: all or none. */
  async enqueueMany(jobs: readonly api.EnqueueBody[], options: CallOptions = {}): Promise<api.EnqueuedAnswer[]> {
    return jobs.length ? this.#add(encode(jobs), options) : [];
  }

  /** Take the next job; null: there is none. */
  async dequeue(which: Take = {}): Promise<Job | null> {
    const answer = await this.#take("/jobs/dequeue", which);
    return answer.value === null ? null : jobIn(answer);
  }

  /** Take up to `count` jobs, at most 1,000. */
  async dequeueMany(count: number, which: Take = {}): Promise<Job[]> {
    const { value, text } = await this.#take("/jobs/dequeue", { ...which, count });
    return jobsOf((value as api.JobsAnswer).jobs, () => membersOf(text).get("jobs")!);
  }

  /** Mark a job as done. */
  readonly conclude = this.#reporter<api.ConcludeBody>("conclude");
  /** Report that this attempt failed. `retryable: false` makes the job DEAD at once. */
  readonly fail = this.#reporter<api.FailBody>("fail");
  /** Return a job to the queue; the attempt does not count. */
  readonly release = this.#reporter<api.ReleaseBody>("release");
  /** Extend a lease, counted from now. Stop working if the result has `cancel_requested`. */
  readonly extend = this.#reporter<api.ExtendBody>("extend");
  /** End a lease as if it had expired; the attempt counts. */
  readonly endLease = this.#reporter<api.EndLeaseBody>("end-lease");
  /** Report progress, or add lines to the job's log. Stop working if the result has `cancel_requested`. */
  readonly progress = this.#reporter<api.ProgressBody>("progress");
  /** Change a waiting job. */
  readonly update = this.#reporter<api.ChangesBody>("update", false);
  /** Cancel a waiting job; ask the consumer of one in progress to stop. */
  readonly cancel = this.#reporter<object>("cancel", false);
  /** Start a job again, with all its attempts, that ended without success. */
  readonly redrive = this.#reporter<api.RedriveBody>("redrive", false);

  /** Store a step of a job, which goes on if it waits for it. It need not wait yet. The first value of a name stays. */
  async answer(job: WhichJob, name: string, value: Json, options: CallOptions = {}): Promise<Job> {
    return jobIn(await this.#call("POST /jobs/{id}/answer", { id: idOf(job) }, { name, value }, options));
  }

  /** Answer all jobs that match, such as `{ queue, unique_key }`. `matched` is 0 if no job has taken the answer. */
  async answerWhere(filter: api.FilterBody, name: string, value: Json): Promise<api.FilteredAnswer> {
    const total = { matched: 0, done: false, refused: {} as Record<string, number> };
    for (let after: number | undefined; !total.done;) {
      const part = (await this.#call("POST /jobs/answer", {}, { filter, name, value, after }))
        .value as api.FilteredAnswer;
      for (const [code, jobs] of Object.entries(part.refused ?? {}))
        total.refused[code] = (total.refused[code] ?? 0) + jobs;
      total.matched += part.matched;
      total.done = part.done;
      after = part.after;
    }
    return total;
  }

  /** Mark a job as done, and take the next one with the same request; null: there is none. */
  readonly concludeAndNext = this.#reporterAndNext<api.ConcludeBody>("conclude");
  /** Report that this attempt failed, and take the next job with the same request. */
  readonly failAndNext = this.#reporterAndNext<api.FailBody>("fail");
  /** Return a job to the queue, and take the next one with the same request. */
  readonly releaseAndNext = this.#reporterAndNext<api.ReleaseBody>("release");

  /** Mark several jobs as done. For results, pass `{ id, lease_token, result }` for each. */
  readonly concludeMany = this.#reporterOfMany<api.ConcludeBody>("conclude");
  /** Report that several attempts failed, all in the same way. */
  readonly failMany = this.#reporterOfMany<api.FailBody>("fail");
  /** Return several jobs to the queue; the attempts do not count. */
  readonly releaseMany = this.#reporterOfMany<api.ReleaseBody>("release");
  /** Extend several leases, counted from now. */
  readonly extendMany = this.#reporterOfMany<api.ExtendBody>("extend");

  /** Read a job. */
  async get(job: WhichJob): Promise<Job> {
    return jobIn(await this.#call("GET /jobs/{id}", { id: idOf(job) }));
  }

  /** What the consumers of a job have logged. */
  log(job: WhichJob): Promise<api.LogAnswer> {
    return this.call("GET /jobs/{id}/log", { id: idOf(job) });
  }

  /** Delete a job. force: even if a consumer holds it. */
  async purge(job: WhichJob, { force, ...options }: api.PurgeBody & CallOptions = {}): Promise<void> {
    await this.call("POST /jobs/{id}/purge", { id: idOf(job) }, { force }, options);
  }

  /** All jobs that match, page by page. */
  iterJobs(which: Routes["GET /jobs"]["parameters"] = {}): AsyncGenerator<Job, void> {
    return pages((cursor) => this.#call("GET /jobs", { ...which, cursor }));
  }

  /** The jobs that a job depends on. Throws `ParentsGone` if some are no longer kept. */
  async parents(job: WhichJob): Promise<Job[]> {
    const found: Job[] = [];
    let gone: readonly number[] = [];
    const all = pages(async (cursor) => {
      const answer = await this.#call("GET /jobs/{id}/parents", { id: idOf(job), cursor });
      gone = (answer.value as api.PageAnswer).gone ?? [];
      return answer;
    });
    for await (const parent of all) found.push(parent);
    if (gone.length > 0) throw new ParentsGone(gone, found);
    return found;
  }

  /** One page of the children of a job, with their results. name: only those under this step. */
  async children(
    job: WhichJob,
    which: { name?: string; cursor?: string | undefined; limit?: number } = {},
  ): Promise<Omit<api.PageAnswer, "jobs"> & { jobs: Job[] }> {
    const { value, text } = await this.#call("GET /jobs/{id}/children", { id: idOf(job), ...which });
    const page = value as api.PageAnswer;
    return { ...page, jobs: jobsOf(page.jobs, () => membersOf(text).get("jobs")!) };
  }

  /** For the worker: a report with the JSON of new jobs. It is not repeated while the queue has no room for them. */
  async bring(job: WhichJob, verb: "conclude" | "progress", fields: object, jobs: readonly string[]): Promise<void> {
    const body = `${encode({ ...leaseOf(job), ...fields }).slice(0, -1)},"enqueue":[${jobs.join()}]}`;
    const options = { again: "always", timeoutSeconds: BRING_SECONDS, finalCode: "queue_full" } as const;
    await this.#send("POST", `/jobs/${idOf(job)}/${verb}`, body, options);
  }

  /** Wait until a job has finished or is a dead letter, and return it as it is then. */
  async wait(job: WhichJob, seconds = 60, { signal }: CallOptions = {}): Promise<Job> {
    const untilMs = performance.now() + seconds * 1000;
    for (;;) {
      const leftSeconds = Math.max(0, Math.ceil(untilMs - performance.now()) / 1000);
      const which = { id: idOf(job), wait: Math.min(leftSeconds, WAIT_SECONDS_MAX), until: "finished" } as const;
      const found = jobIn(await this.#call("GET /jobs/{id}", which, undefined, { signal }));
      if (isOver(found) || performance.now() >= untilMs) return found;
      await sleep(50); // a node that is stopping answers at once
    }
  }

  /** Wait for the result of a job. Throws `JobFailed` if it ended without one, and `JobNotFinished` after the time. */
  async result<Result = Json>(job: WhichJob, timeoutSeconds = 60, options: CallOptions = {}): Promise<Result> {
    const found = await this.wait(job, timeoutSeconds, options);
    if (!isOver(found)) throw new JobNotFinished(found);
    if (found.status !== "CONCLUDED") throw new JobFailed(found);
    return found.result as Result;
  }

  /** Report on several jobs, and take others with the same request. lines: a report on each, as JSON. */
  async settle(verb: string, lines: readonly string[], { takes, ...options }: Partial<Call>): Promise<Settled> {
    const body = `{"jobs":[${lines.join()}]${takes ? `,"next":${encode(takes)}` : ""}}`;
    const { value, text } = await this.#send("POST", `/jobs/${verb}`, body, { ...options, takes });
    const { results, next = [] } = value as api.ResultsAnswer & { next?: api.JobAnswer[] };
    return { results, next: jobsOf(next, () => membersOf(text).get("next")!) };
  }

  /** jobs: the JSON of one, or of an array. */
  async #add(jobs: string, options: CallOptions = {}): Promise<api.EnqueuedAnswer[]> {
    const { value } = await this.#send("PUT", "/jobs/enqueue", jobs, options);
    if ("id" in (value as object)) return [value as api.EnqueuedAnswer];
    const { ids, duplicates = [], replaced = [] } = value as api.EnqueuedManyAnswer;
    const added: api.EnqueuedAnswer[] = ids.map((id) => ({ id }));
    for (const at of duplicates) added[at]!.duplicate = true;
    for (const at of replaced) added[at]!.replaced = true;
    return added;
  }

  #call(route: string, parameters: object, body?: unknown, options: CallOptions = {}): Promise<Answer> {
    let [method, path] = route.split(" ") as [string, string];
    // These take no key. All but a transfer, each of which goes to another node, may be repeated.
    const isKeyless =
      /^\/(cluster\/|queues\/|jobs\/left)/.test(path) || Object.hasOwn(Object(body) as object, "filter");
    const again = path === "/cluster/transfer" ? "never" : isKeyless ? "always" : undefined;
    const query = new URLSearchParams();
    for (const [name, value] of Object.entries(parameters)) {
      if (path.includes(`{${name}}`)) path = path.replace(`{${name}}`, () => encodeURIComponent(String(value)));
      else for (const each of [value].flat()) if (each !== undefined) query.append(name, String(each));
    }
    const { wait: waitSeconds } = parameters as { wait?: number };
    if (query.size > 0) path += `?${query}`;
    return this.#send(method, path, body, { ...options, ...(again && { again }), waitSeconds });
  }

  #send(method: string, target: string, body: unknown, options: Partial<Call>): Promise<Answer> {
    const again = method === "POST" || target === "/jobs/enqueue" ? "with key" : "always";
    const sent = body === undefined ? {} : { body: typeof body === "string" ? body : encode(body) };
    return this.#policy.run({ again, ...options, method, target, ...sent });
  }

  #take(target: string, { key, signal, consumer, wait = 0, ...which }: Take, report?: object): Promise<Answer> {
    const takes = { ...which, wait };
    const body = report ? { ...report, next: takes } : takes;
    const again = key === undefined ? "always" : "with key"; // without a key, lost jobs return to the queue
    return this.#send("POST", target, body, { key, signal, consumer, again, takes, waitSeconds: wait });
  }

  /** holds: whether only the consumer that holds the job may call this, with its lease token. */
  #reporter<Body>(verb: string, holds = true) {
    return async (job: WhichJob, options = {} as Report<Body>): Promise<Job> => {
      const { key, signal, ...fields } = options as Report<Lease>;
      const report = { ...(holds && leaseOf(job)), ...fields };
      const again = againOf(verb, [report]);
      return jobIn(await this.#send("POST", `/jobs/${idOf(job)}/${verb}`, report, { key, signal, again }));
    };
  }

  #reporterAndNext<Body>(verb: string) {
    return async (job: WhichJob, options = {} as Omit<Body, "next"> & { next?: Take }): Promise<Job | null> => {
      const { next = {}, ...fields } = options;
      const { value, text } = await this.#take(`/jobs/${idOf(job)}/${verb}`, next, { ...leaseOf(job), ...fields });
      const found = (value as { next: api.JobAnswer | null }).next;
      return found && new Job(found, () => membersOf(text).get("next")!);
    };
  }

  #reporterOfMany<Body>(verb: string) {
    return async (jobs: readonly (WhichJob | Result)[], options = {} as Report<Body>): Promise<api.ResultAnswer[]> => {
      const { key, signal, ...fields } = options as Report<Lease>;
      const reports = jobs.map((job) => {
        const result = verb === "conclude" && typeof job === "object" ? (job as Result).result : undefined;
        return { id: idOf(job), ...leaseOf(job), ...fields, result };
      });
      if (reports.length === 0) return [];
      return (await this.settle(verb, reports.map(encode), { key, signal, again: againOf(verb, reports) })).results;
    };
  }
}

/** All jobs of the pages that `read` gets. */
async function* pages(read: (cursor: string | undefined) => Promise<Answer>): AsyncGenerator<Job, void> {
  let cursor: string | undefined;
  do {
    const { value, text } = await read(cursor);
    const { jobs, next } = value as api.PageAnswer;
    yield* jobsOf(jobs, () => membersOf(text).get("jobs")!);
    cursor = next ?? undefined;
  } while (cursor !== undefined);
}

function jobIn({ value, text }: Answer): Job {
  return new Job(value as api.JobAnswer, () => text);
}

function idOf(job: WhichJob): number {
  return typeof job === "number" ? job : job.id;
}

function leaseOf(job: WhichJob): Lease {
  return typeof job === "number" ? {} : { lease_token: job.lease_token };
}

/** Without the token, a repeated report could concern a later attempt of another consumer. */
function againOf(verb: string, reports: readonly Lease[]): Call["again"] {
  const isSafe = reports.every(({ lease_token, log }) => lease_token !== undefined && log === undefined);
  return IDEMPOTENT.has(verb) && isSafe ? "always" : "with key";
}

function isOver(job: Job): boolean {
  return FINISHED.has(job.status) || job.dead_letter_source !== undefined;
}
