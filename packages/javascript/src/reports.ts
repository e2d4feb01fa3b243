/** `Reports`: sends what a worker has to say about its jobs, in few requests, also to nodes of older versions. */
import type { DequeueBody, ResultAnswer, WaitBody } from "./api.js";
import type { Attempt, Lease } from "./attempts.js";
import { Batcher } from "./batcher.js";
import type { Client } from "./client.js";
import { now, sleep } from "./clock.js";
import { CqueueError } from "./errors.js";
import { encode, type Job } from "./jobs.js";
import { isFinal } from "./retry.js";
import type { Log } from "./settings.js";

/** What reports need of their worker. */
interface Owner {
  log: Log;
  leaseSeconds: number;
  /** Which jobs to take with a report, if the worker has room. `took` has to follow. */
  takes(): DequeueBody | undefined;
  took(jobs: readonly Job[]): void;
}

export const NOT_UPGRADED = "not_upgraded";
/** Between two tries of a request that has failed. */
export const PAUSE_MS = 1_000;
/** How long to repeat a request that others wait for, or that is soon out of date. */
const SHORT_SECONDS = 5;
/** The same for an outcome, unless its lease is shorter. */
const LONG_SECONDS = 60;
/** Ids of a cluster (docs/clusters.md): a request about jobs of several fails while one of them is down. */
const IDS_EACH = 1e14;
/** A larger outcome has a request of its own, because some proxies hang up on large requests instead of answering. */
const SHARED_CHARS_MAX = 65_536;
/** Marks reports with fields of version 0.6. Until all nodes know those, the worker does without them. */
const NEWER = "newer";

export class Reports {
  readonly #client: Client;
  readonly #closing: AbortSignal;
  readonly #owner: Owner;
  readonly #batcher = new Batcher((group, reports) => {
    const [verb, , version] = group.split(" ");
    return this.#sendBatch(verb!, reports, version === NEWER);
  });
  /** When a failure of each verb was last logged. */
  readonly #loggedMs = new Map<string, number>();
  /** Whether a conclusion takes the next jobs, which an older node refuses. */
  #takesNext = true;

  /** closing: ends the reports that no node has taken. */
  constructor(client: Client, closing: AbortSignal, owner: Owner) {
    this.#client = client;
    this.#closing = closing;
    this.#owner = owner;
  }

  /** Send a report on a job that the worker keeps, for a few seconds. */
  send(job: Lease, verb: "extend" | "progress", fields: object): Promise<ResultAnswer> {
    return this.#batcher.add(groupOf(job, verb, fields), jsonOf(job, fields));
  }

  /** Send an outcome until a node has taken or refused it, or it is given up. Conclusions take the next jobs, too. */
  async deliver(attempt: Attempt, verb: "conclude" | "fail" | "release", fields: object): Promise<ResultAnswer> {
    const job = attempt.lease;
    const json = jsonOf(job, fields);
    const group = groupOf(job, verb, fields);
    // An outcome that has failed leaves the group of the new ones, so that it cannot hold them up.
    for (let lane = ""; ; lane = " again") {
      try {
        const isAlone = json.length > SHARED_CHARS_MAX || attempt.isLastTry;
        return await this.#batcher.add(isAlone ? `${group} ${job.id}` : group + lane, json);
      } catch (error) {
        const lacksUpgrade = isNewer(fields) && codeOf(error) === NOT_UPGRADED;
        if (this.#closing.aborted || lacksUpgrade || isRefused(error)) throw error;
        if (attempt.givesUp(error, this.#owner.leaseSeconds)) return { id: job.id, code: codeOf(error) };
      }
      await sleep(PAUSE_MS, { signal: this.#closing });
    }
  }

  async #sendBatch(verb: string, reports: string[], areNewer: boolean): Promise<ResultAnswer[]> {
    const signal = this.#closing;
    const isKept = verb === "extend" || verb === "progress";
    // Without a key, repeated log lines may be there twice. Keys of busy workers could use up the limit.
    const again = isKept || verb === "conclude" ? "always" : "with key";
    const isUrgent = verb === "extend";
    const finalCode = areNewer ? NOT_UPGRADED : undefined;
    for (let takes = verb === "conclude" && this.#takesNext ? this.#owner.takes() : undefined; ; takes = undefined) {
      const timeoutSeconds = isKept || takes ? SHORT_SECONDS : Math.min(this.#owner.leaseSeconds, LONG_SECONDS);
      let next: Job[] = [];
      try {
        const how = { again, signal, closing: signal, takes, timeoutSeconds, finalCode, isUrgent } as const;
        const answer = await this.#client.settle(verb, reports, how);
        next = answer.next;
        return answer.results;
      } catch (error) {
        if (signal.aborted || (areNewer && codeOf(error) === NOT_UPGRADED)) throw error;
        if (error instanceof CqueueError && error.pointer?.startsWith("/next")) this.#takesNext = false;
        if (takes) continue; // the jobs to take may be the reason
        if (!isRefused(error)) this.#logFailure(verb, reports.length, error);
        throw error;
      } finally {
        if (takes) this.#owner.took(next);
      }
    }
  }

  /** At most once a second, because each half of a refused batch fails again. */
  #logFailure(verb: string, jobs: number, error: unknown): void {
    if (now() - (this.#loggedMs.get(verb) ?? -Infinity) < PAUSE_MS) return;
    this.#loggedMs.set(verb, now());
    this.#owner.log(`${verb}_failed`, { jobs, code: codeOf(error) });
  }
}

/** Reports share a request if they have the same verb, cluster and version. */
function groupOf({ id }: Lease, verb: string, fields: object): string {
  return `${verb} ${Math.floor(id / IDS_EACH)} ${isNewer(fields) ? NEWER : "any"}`;
}

function jsonOf({ id, lease_token }: Lease, fields: object): string {
  return encode({ id, lease_token, ...fields });
}

export function isNewer(fields: object): boolean {
  return "waits" in fields || "step_errors" in fields || "begun" in fields;
}

/** The code of an error. Older nodes refuse fields that they do not know, as all nodes do within new jobs. */
export function codeOf(error: unknown): string {
  if (!(error instanceof CqueueError)) return "unexpected_error";
  const { code, message } = error;
  return message.endsWith(": unknown field") && !message.startsWith("/enqueue/") ? NOT_UPGRADED : code;
}

/** Whether a report will never be taken: a node that is not upgraded takes it later. */
export function isRefused(error: unknown): boolean {
  return isFinal(error) && codeOf(error) !== NOT_UPGRADED;
}

/** The fields of a release with these waits. A single first wait has the form that nodes of version 0.5 know, too. */
export function waiting(waits: readonly WaitBody[]): object {
  const [first] = waits;
  if (!first) return {};
  return waits.length === 1 && isSimple(first) ? { wait_for: first.names[0], delay_seconds: first.seconds } : { waits };
}

export function isSimple(wait: WaitBody): boolean {
  return wait.names.length === 1 && wait.answers_seen === undefined && !wait.number;
}
