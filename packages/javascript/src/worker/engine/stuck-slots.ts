/**
 * `StuckSlots`: keeps one slot working while the cluster has no memory for the steps of the jobs in all slots.
 * cqueue/worker/engine/stuck_slots.py explains the rules.
 */
import { clearTimeout, now, setTimeout } from "../../clock.js";
import type { Job } from "../../jobs.js";
import type { Plan } from "../handlers/plan.js";
import type { Attempt } from "./attempts.js";
import type { Held } from "./held.js";
import { IDS_EACH } from "./reports.js";

/** A shorter lack of memory, as during a snapshot, costs no step. */
const STUCK_MS = 5_000;
const PAUSE_MS_MIN = 1_000;
const PAUSE_MS_MAX = 300_000;
const PAUSE_FACTOR = 4;
const REMEDY = "the cluster has no memory for this step, which will run again: follow the advice of `cqueue status`";

/** The number of a job's cluster, and the job's type. */
function kindOf({ id, type }: Job): string {
  return `${Math.floor(id / IDS_EACH)} ${type}`;
}

/** Whether the handler still waits for its refused steps, and no other step of the handler runs. */
function onlyWaits(attempt: Attempt): boolean {
  return attempt.phase === "running" && !attempt.hasDroppedSteps && !attempt.run.hasRunningStep;
}

export class StuckSlots {
  readonly #plan: Plan;
  readonly #held: Held;
  readonly #releaseWaiting: () => void;
  /** The reports for which handlers wait, each with the time of its first refusal. */
  readonly #refused = new Map<object, { attempt: Attempt; sinceMs: number }>();
  /** For each kind of job of which a step was dropped, the length of the pause after the last drop. */
  readonly #pausesMs = new Map<string, number>();
  /** The paused types, each with the timer that ends its pause. */
  readonly paused = new Map<string, NodeJS.Timeout>();
  /** Whether the worker has found a job that could use one of the stuck slots. */
  #hasOtherWork = false;
  #isAwaitingMemory = false;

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
    if (!attempt.job.expires_at && onlyWaits(attempt) && this.#stuckKinds().size > 0) {
      if (this.#hasOtherWork) this.#freeSlot(attempt);
      else this.#lookForWork();
      this.#releaseWaiting();
    }
    return attempt.hasDroppedSteps;
  }

  /** The kinds of the jobs in the slots if all slots have been stuck for `STUCK_MS`; otherwise no kind. */
  #stuckKinds(): Set<string> {
    const untilMs = now() - STUCK_MS;
    const waiting = [...this.#refused.values()].filter(({ sinceMs }) => sinceMs <= untilMs);
    const attempts = new Set(waiting.map(({ attempt }) => attempt));
    const stuck = [...attempts].filter(onlyWaits);
    return new Set(stuck.length >= this.#plan.concurrency ? stuck.map(({ job }) => kindOf(job)) : []);
  }

  #lookForWork(): void {
    this.#held.looksForWork = true;
    this.#held.wake();
  }

  #freeSlot(attempt: Attempt): void {
    attempt.hasDroppedSteps = true;
    this.#hasOtherWork = false;
    const { type } = attempt.job;
    const lastMs = this.#pausesMs.get(kindOf(attempt.job)) ?? 0;
    const pauseMs = Math.min(Math.max(PAUSE_FACTOR * lastMs, PAUSE_MS_MIN), PAUSE_MS_MAX);
    this.#pausesMs.set(kindOf(attempt.job), pauseMs);
    this.#plan.log("step_dropped", { id: attempt.lease.id, type, type_paused_s: pauseMs / 1000, remedy: REMEDY });
    this.#pause(type, pauseMs);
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

  /** End all pauses when the memory has recovered. isRefused: sends a dropped step again, and never rejects. */
  async awaitMemory(isRefused: () => Promise<boolean>): Promise<void> {
    if (this.#isAwaitingMemory) return;
    this.#isAwaitingMemory = true;
    do await new Promise((resolve) => setTimeout(resolve, PAUSE_MS_MIN).unref());
    while (await isRefused());
    this.#isAwaitingMemory = false;
    this.#pausesMs.clear();
    for (const type of [...this.paused.keys()]) this.#resume(type);
  }

  /** Note that a handler no longer waits for a step. */
  forget(report: object): void {
    const refused = this.#refused.get(report);
    if (!refused) return;
    refused.attempt.stuckSteps--;
    this.#refused.delete(report);
    this.#hasOtherWork = false;
    this.#held.looksForWork = false;
  }

  /** Those of the new jobs that would only get stuck. */
  refused(jobs: readonly Job[]): Job[] {
    if (this.#pausesMs.size === 0 && this.#refused.size === 0) return [];
    const stuckKinds = this.#stuckKinds();
    const lacksMemory = (job: Job) => stuckKinds.has(kindOf(job)) || this.#pausesMs.has(kindOf(job));
    const hasSteps = (job: Job) => job.steps?.some((step) => step.attempt);
    const refused = jobs.filter((job) => lacksMemory(job) && (this.paused.has(job.type) || !hasSteps(job)));
    for (const { type } of refused) {
      if (!this.paused.has(type)) this.#pause(type, PAUSE_MS_MIN); // The next dequeue would get the same job.
    }
    if (stuckKinds.size > 0 && refused.length < jobs.length) this.#hasOtherWork = true;
    else if (stuckKinds.size > 0 && refused.length > 0) this.#lookForWork();
    return refused;
  }
}
