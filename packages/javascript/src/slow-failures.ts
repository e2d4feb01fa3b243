/**
 * `SlowFailures`: keeps types of jobs that fail slowly from filling all slots of a worker.
 * cqueue/worker/engine/slow_failures.py explains the rules and numbers.
 */
import { TYPES_MAX } from "./health.js";
import type { Plan } from "./held.js";
import type { Job } from "./jobs.js";

export const SLOW_MS = 250;
const PAUSE_MS = 30_000;
const DRAINED_MS = 100;
const WORSE_MS = 1_000;
/** More than the worst priority, so that the position of a job's queue counts first in its rank. */
const PRIORITIES = 1_000_000;

/** The rank of a type's last job, lower is better, and until when the record counts. */
interface Ranked {
  rank: number;
  untilMs: number;
}

export class SlowFailures {
  readonly isOn: boolean;
  readonly #share: number;
  /** The queues in order of preference; none with weights. */
  readonly #listed: readonly string[];
  /** Is empty most of the time, and then the other methods need not be called. */
  readonly failing = new Map<string, Ranked>();
  readonly #seen = new Map<string, Ranked>();
  /** Whether failing jobs may be ready, so that a usual dequeue must not ask for many jobs. */
  #hasBacklog = true;
  /** The worst rank up to which no healthy job was ready. */
  #drained: Ranked = { rank: 0, untilMs: -Infinity };
  /** For a dequeue of healthy jobs, the worst rank that it accepts. */
  #bound: number | undefined;
  /** For a usual dequeue, how many failing jobs it accepts if it gets all jobs that it has asked for. */
  #room = Infinity;

  constructor({ neverStepBack, concurrency, which }: Plan) {
    this.isOn = !neverStepBack && concurrency > 1;
    this.#share = Math.floor(concurrency / 2);
    this.#listed = Array.isArray(which.queues) ? which.queues : [];
  }

  /** Count a failed attempt. Returns whether its type has not been failing slowly before. */
  noteFailure(job: Job, endedMs: number, tookMs: number): boolean {
    const isNew = !this.failing.has(job.type);
    if (tookMs < SLOW_MS || !this.isOn || (isNew && this.failing.size >= TYPES_MAX)) return false;
    this.failing.set(job.type, { rank: this.#rankOf(job), untilMs: endedMs + tookMs + PAUSE_MS });
    this.#hasBacklog = true;
    return isNew;
  }

  /** Forget the types whose failures have paused, and the outdated ranks of healthy types. */
  forgetOld(nowMs: number): void {
    for (const records of [this.failing, this.#seen]) {
      for (const [type, { untilMs }] of records) if (nowMs >= untilMs) records.delete(type);
    }
  }

  /**
   * Decide on the next dequeue, which would usually ask for `count` jobs of `types`. `refuse` has to follow.
   * held: the jobs that run or wait. free: the free slots. Without `healthy`, the dequeue has the usual types.
   */
  choose(
    count: number,
    types: string[],
    held: Job[],
    free: number,
    nowMs: number,
  ): { count: number; healthy?: string[] } {
    this.forgetOld(nowMs);
    this.#bound = undefined;
    this.#room = Infinity;
    if (this.failing.size === 0) return { count };
    const room = this.#share - held.filter(({ type }) => this.failing.has(type)).length;
    const healthy = room > 0 ? [] : this.#healthyTypes(types, nowMs);
    if (healthy.length > 0) return { count, healthy };
    this.#room = room > 0 ? room : Math.max(free, 0);
    return { count: this.#hasBacklog ? Math.min(count, this.#room) : count };
  }

  /** The types that come before the best failing jobs that have not yielded yet. Sets `#bound` to their rank. */
  #healthyTypes(types: string[], nowMs: number): string[] {
    const drained = nowMs < this.#drained.untilMs ? this.#drained.rank : -1;
    const ranks = new Set([...this.failing.values()].map(({ rank }) => rank).filter((rank) => rank > drained));
    for (const bound of [...ranks].sort((one, other) => one - other)) {
      const yields = (type: string) => (this.failing.get(type)?.rank ?? -1) >= bound;
      const isWorse = (type: string) => (this.#seen.get(type)?.rank ?? -1) > bound;
      const healthy = types.filter((type) => !yields(type) && !isWorse(type));
      if (healthy.length === 0) continue;
      this.#bound = bound;
      return healthy;
    }
    return [];
  }

  /** Learn from the response to a dequeue for `count` jobs. Returns the jobs to give back. */
  refuse(jobs: readonly Job[], count: number, nowMs: number): Job[] {
    const [bound, room, isFull] = [this.#bound, this.#room, jobs.length === count];
    this.#bound = undefined;
    this.#room = Infinity;
    for (const job of jobs) {
      const record = this.failing.get(job.type);
      if (record) record.rank = this.#rankOf(job);
      else this.#seen.set(job.type, { rank: this.#rankOf(job), untilMs: nowMs + WORSE_MS });
    }
    if (bound === undefined) {
      const failing = jobs.filter(({ type }) => this.failing.has(type));
      this.#hasBacklog = failing.length > 0 || (this.#hasBacklog && !isFull);
      return isFull ? failing.slice(room) : [];
    }
    const worse = jobs.filter((job) => this.#rankOf(job) > bound);
    if (worse.length > 0 || !isFull) this.#drained = { rank: bound, untilMs: nowMs + DRAINED_MS };
    return worse;
  }

  /** The types that a dequeue may leave out, although the worker takes them. */
  get leftOut(): string[] {
    return [...this.failing.keys(), ...this.#seen.keys()];
  }

  #rankOf({ queue, priority }: Job): number {
    return Math.max(this.#listed.indexOf(queue), 0) * PRIORITIES + priority;
  }
}
