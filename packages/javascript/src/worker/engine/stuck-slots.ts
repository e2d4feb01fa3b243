/**
 * `StuckSlots`: keeps one slot working while the cluster has no memory for the steps of the jobs in all slots.
 * cqueue/worker/engine/stuck_slots.py explains the rules.
 */
import { clearTimeout, now, setTimeout } from "../../clock.js";
import type { Job } from "../../jobs.js";
import type { Plan } from "../handlers/plan.js";
import type { Attempt } from "./attempts.js";
import type { Held } from "./held.js";

/** A shorter lack of memory, as during a snapshot, costs no step. */
const STUCK_MS = 5_000;
const PAUSE_MS_MIN = 1_000;
const PAUSE_MS_MAX = 300_000;
const PAUSE_FACTOR = 4;
/** Nodes take a step of 1,024 bytes even while they refuse others. This size is that of the JSON of its whole report. */
const SMALL_SIZE = 2_048;
const REMEDY = "the cluster has no memory for this step, which will run again: follow the advice of `cqueue status`";

export class StuckSlots {
  readonly #plan: Plan;
  readonly #held: Held;
  readonly #releaseWaiting: () => void;
  /** The reports for which handlers wait, each with the time of its first refusal. */
  readonly #refused = new Map<object, { attempt: Attempt; sinceMs: number }>();
  /** For each type of which a step was dropped, the length of the pause after the last drop. */
  readonly #pausesMs = new Map<string, number>();
  /** The paused types, each with the timer that ends its pause. */
  readonly paused = new Map<string, NodeJS.Timeout>();

  constructor(plan: Plan, held: Held, releaseWaiting: () => void) {
    this.#plan = plan;
    this.#held = held;
    this.#releaseWaiting = releaseWaiting;
  }

  /** Note that a step was refused for lack of memory, and return whether to drop the step. */
  drops(attempt: Attempt, report: object): boolean {
    if (attempt.phase !== "running") return false;
    if (!this.#refused.has(report)) {
      this.#refused.set(report, { attempt, sinceMs: now() });
      attempt.stuckSteps++;
      this.#releaseWaiting(); // The cluster decides anew which of these jobs should start.
    }
    if (!attempt.hasDroppedSteps && this.#stuck(STUCK_MS).size >= this.#plan.concurrency) this.#freeSlot(attempt);
    return attempt.hasDroppedSteps;
  }

  /** The attempts in slots that have waited for this long to store a step. */
  #stuck(forMs: number): Set<Attempt> {
    const untilMs = now() - forMs;
    const waiting = [...this.#refused.values()].filter(({ sinceMs }) => sinceMs <= untilMs);
    const attempts = waiting.map(({ attempt }) => attempt);
    return new Set(attempts.filter((attempt) => attempt.phase === "running" && !attempt.hasDroppedSteps));
  }

  #freeSlot(attempt: Attempt): void {
    attempt.hasDroppedSteps = true;
    const { type } = attempt.job;
    const lastMs = this.#pausesMs.get(type) ?? 0;
    const pauseMs = Math.min(Math.max(PAUSE_FACTOR * lastMs, PAUSE_MS_MIN), PAUSE_MS_MAX);
    this.#pausesMs.set(type, pauseMs);
    this.#plan.log("step_dropped", { id: attempt.lease.id, type, type_paused_s: pauseMs / 1000, remedy: REMEDY });
    this.#pause(type, pauseMs);
    this.#releaseWaiting();
  }

  #pause(type: string, ms: number): void {
    clearTimeout(this.paused.get(type));
    this.paused.set(type, setTimeout(() => this.#resume(type), ms).unref());
  }

  #resume(type: string): void {
    clearTimeout(this.paused.get(type));
    this.paused.delete(type);
    this.#held.wake();
  }

  /** Note that a node has stored a step. If the node might have refused that step, the memory has recovered. */
  noteStored(report: object, size: number): void {
    const hasRecovered = size > SMALL_SIZE || this.#refused.has(report);
    if (this.#pausesMs.size === 0 || !hasRecovered) return;
    this.#pausesMs.clear();
    for (const type of [...this.paused.keys()]) this.#resume(type);
  }

  /** Note that a handler no longer waits for a step. */
  forget(report: object): void {
    const refused = this.#refused.get(report);
    if (refused) refused.attempt.stuckSteps--;
    this.#refused.delete(report);
  }

  /** Those of the new jobs that would only get stuck. */
  refused(jobs: readonly Job[]): Job[] {
    if (this.#pausesMs.size === 0) return [];
    const types = [...this.#stuck(0)].map(({ job }) => job.type);
    const stuckTypes = new Set(types.filter((type) => this.#pausesMs.has(type)));
    const hasSteps = (job: Job) => job.steps?.some((step) => step.attempt);
    const refused = jobs.filter((job) => this.paused.has(job.type) || (stuckTypes.has(job.type) && !hasSteps(job)));
    for (const { type } of refused) {
      if (!this.paused.has(type)) this.#pause(type, PAUSE_MS_MIN); // The next dequeue would get the same job.
    }
    return refused;
  }
}
