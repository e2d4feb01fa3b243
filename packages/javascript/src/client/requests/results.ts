/**
 * Waits for the results of many jobs, and reads them in a few requests. `client.result` is still called for a job that
 * has failed, is gone or is slow, so it throws all errors.
 * cqueue/tasks/many_results.py has the same rules.
 */
import type { Json, ResultPageAnswer, ResultsBody } from "../../api.js";
import { now } from "../../clock.js";
import { Refused } from "../../errors.js";
import { type Codecs, isEnvelope } from "../values/codecs.js";

/** Source: docs/reference/api/jobs.md#post-jobsresults. */
const IDS_MAX = 1_000;
/** A job's id begins with the number of its cluster. */
const IDS_EACH = 10 ** 14;
/** How long a reader waits for the newest job, before it checks whether an earlier job has failed. */
const WAIT_SECONDS = 1;

/** One of the wanted jobs. */
export interface Wanted {
  id: number;
  /** Whether the job has got a message, which may have moved on to a successor, whose result counts then. */
  hasMessage: boolean;
  readAlone(timeoutSeconds: number): Promise<Json>;
}

/** The requests that read several jobs together. */
export interface Source {
  codecs: Codecs | undefined;
  readPage(body: ResultsBody): Promise<ResultPageAnswer>;
  wait(id: number, seconds: number): Promise<unknown>;
}

/** One call of `client.results`. It works on a window of up to `IDS_MAX` jobs at a time. */
export class ResultsReader {
  readonly #source: Source;
  readonly #untilMs: number;
  /** The results that are not returned yet, as the node stores them. */
  readonly #found = new Map<Wanted, Json>();
  /** The jobs that were unfinished when they were last read, in their order. */
  #unfinished: Wanted[] = [];

  constructor(source: Source, timeoutSeconds: number) {
    this.#source = source;
    this.#untilMs = now() + timeoutSeconds * 1000;
  }

  async read(jobs: readonly Wanted[]): Promise<Json[]> {
    const results: Json[] = [];
    for (let start = 0; start < jobs.length; start += IDS_MAX) {
      const window = jobs.slice(start, start + IDS_MAX);
      await this.#lookUp(window.filter((job) => !job.hasMessage));
      for (const job of window) results.push(await this.#resultOf(job));
    }
    return results;
  }

  get #leftSeconds(): number {
    return Math.max(0, this.#untilMs - now()) / 1000;
  }

  async #resultOf(job: Wanted): Promise<Json> {
    if (this.#unfinished[0] === job) await this.#waitWithOthers(job);
    if (!this.#found.has(job)) {
      const result = await job.readAlone(this.#leftSeconds);
      if (this.#unfinished[0] === job) await this.#lookUp(this.#unfinished.slice(1));
      return result;
    }
    const stored = this.#found.get(job);
    this.#found.delete(job);
    if (!isEnvelope(stored)) return stored;
    const { codecs } = this.#source;
    if (!codecs) return job.readAlone(this.#leftSeconds);
    return JSON.parse(await codecs.open(stored, `the result of job ${job.id}`));
  }

  /** While a job is unfinished and other jobs keep finishing, wait for the newest job, which tends to end last. */
  async #waitWithOthers(job: Wanted): Promise<void> {
    // `client.result` needs some time to explain a timeout.
    while (this.#unfinished[0] === job && this.#unfinished.length > 1 && this.#leftSeconds > 2 * WAIT_SECONDS) {
      const ids = this.#unfinished.map(({ id }) => id);
      await unlessRefused(this.#source.wait(Math.max(...ids), WAIT_SECONDS));
      await this.#lookUp(this.#unfinished);
      if (this.#unfinished.length === ids.length) return;
    }
  }

  /** Read these jobs, with a request for each cluster. */
  async #lookUp(jobs: readonly Wanted[]): Promise<void> {
    const results = new Map<number, Json>();
    const unfinished = new Set<number>();
    const allIds = jobs.map(({ id }) => id);
    for (const cluster of new Set(allIds.map(clusterOf))) {
      for await (const page of this.#pages(allIds.filter((id) => clusterOf(id) === cluster))) {
        for (const { id, result } of page.concluded) results.set(id, result);
        for (const id of page.unfinished) unfinished.add(id);
      }
    }
    for (const job of jobs) {
      if (results.has(job.id)) this.#found.set(job, results.get(job.id));
    }
    this.#unfinished = jobs.filter(({ id }) => unfinished.has(id));
  }

  async *#pages(ids: number[]): AsyncGenerator<ResultPageAnswer, void> {
    let body: ResultsBody = { ids };
    for (;;) {
      const page = await unlessRefused(this.#source.readPage(body));
      if (!page) return;
      yield page;
      if (page.next === null) return;
      body = { ids, cursor: page.next };
    }
  }
}

function clusterOf(id: number): number {
  return Math.floor(id / IDS_EACH);
}

/** For a request that only saves other requests. If it is refused, `client.result` finds the job with the error. */
async function unlessRefused<Value>(request: Promise<Value>): Promise<Value | undefined> {
  try {
    return await request;
  } catch (error) {
    if (error instanceof Refused) return undefined;
    throw error;
  }
}
