/** `Steps`: what a job keeps for the next attempt, and what it waits for. See `Context.step`. */
import { AsyncLocalStorage } from "node:async_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import type { Json } from "./api.js";
import { Dead } from "./errors.js";
import { encode, type Job } from "./jobs.js";
import { checkRange, SECONDS_MAX } from "./ranges.js";

/** What steps need of their worker. */
export interface StepHost {
  /** Resolves when the queue has the step: with false if a client has answered it meanwhile. */
  store(job: Job, name: string, value: unknown): Promise<boolean>;
  /** Ends the attempt: the job goes on later. */
  release(job: Job, fields: object): void;
}

const STEPS_MAX = 1_000;
const NAMES = /^( |[^\p{C}\p{Z}]){1,128}$/u;
const POLL_MS = 20;
/** How long steps that run side by side have to ask for what earlier attempts have stored. */
const ASKED_MS = 1_000;
const NAMED_MAX = 10; // in an error

/** Set while the function of a step runs. */
const inside = new AsyncLocalStorage<Steps>();

export class Steps {
  readonly #job: Job;
  readonly #host: StepHost;
  readonly #values: Map<string, Json>;
  /** What earlier attempts have stored, and this one has not asked for. Dead letters may have another handler. */
  readonly #unasked: Set<string>;
  readonly #asked = new Set<string>();
  #running = 0;
  /** Whether the handler has ended or was left, so that no step may begin. */
  #isOver = false;

  constructor(job: Job, host: StepHost) {
    const steps = job.steps ?? [];
    this.#job = job;
    this.#host = host;
    this.#values = new Map(steps.map(({ name, value }) => [name, value]));
    const ofProgram = job.dead_letter_source ? [] : steps.filter(({ attempt }) => attempt);
    this.#unasked = new Set(ofProgram.map(({ name }) => name));
  }

  /** The stored value of a step, or what the function returns. If an answer replaces the step, the handler is left. */
  run(name: string, act: () => unknown): Promise<Json> {
    return this.#get(name, async () => {
      this.#running++;
      try {
        await this.#checkNew(name, this.#running);
        const result = (await inside.run(this, act)) ?? null;
        const value = JSON.parse(jsonOf(name, result)) as Json;
        if (await this.#host.store(this.#job, name, result)) {
          this.#values.set(name, value);
          return value;
        }
      } finally {
        this.#running--;
      }
      return this.#leave(name, 0);
    });
  }

  /** The answer that the job has. Without one, the handler is left. seconds: negative ones are over at once. */
  waitFor(name: string, seconds = SECONDS_MAX): Promise<Json> {
    checkRange("seconds", Math.max(seconds, 0), 0, SECONDS_MAX);
    return this.#get(name, async () => {
      await this.#checkNew(name, this.#running + 1);
      return this.#leave(name, Math.max(seconds, 0));
    });
  }

  /** After the handler has ended: resolves when the steps that still run are stored, or `mayStore` says false. */
  async end(mayStore: () => boolean): Promise<void> {
    this.#isOver = true;
    while (this.#running > 0 && mayStore()) await sleep(POLL_MS, undefined, { ref: false });
  }

  /** When no step runs beside it, let the job wait for a step. This never settles. */
  async #leave(name: string, seconds: number): Promise<never> {
    do await sleep(POLL_MS);
    while (this.#running > 0);
    if (!this.#isOver) this.#host.release(this.#job, { wait_for: name, delay_seconds: seconds });
    this.#isOver = true;
    return new Promise(() => {});
  }

  async #get(name: string, make: () => Promise<Json>): Promise<Json> {
    if (this.#isOver) return new Promise(() => {});
    if (!NAMES.test(name)) throw new RangeError("name: expected 1 to 128 printable characters");
    if (inside.getStore() === this) throw new Dead(`the step ${name} is within another step`);
    if (this.#asked.has(name)) throw new Dead(`the handler has two steps with the name ${name}`);
    this.#asked.add(name);
    this.#unasked.delete(name);
    if (this.#values.has(name)) return this.#values.get(name);
    try {
      return await make();
    } catch (error) {
      this.#asked.delete(name); // the handler may try again
      throw error;
    }
  }

  /** Throw if a new step would not fit the program that has stored the others. added: with those that run. */
  async #checkNew(name: string, added: number): Promise<void> {
    if (this.#values.size + added > STEPS_MAX) {
      throw new Dead(`the step ${name} is one too many: a job has up to ${STEPS_MAX}`);
    }
    for (let ms = 0; this.#unasked.size > 0 && ms < ASKED_MS; ms += POLL_MS) await sleep(POLL_MS);
    if (this.#unasked.size === 0) return;
    const names = [...this.#unasked];
    const more = names.length > NAMED_MAX ? ` and ${names.length - NAMED_MAX} more` : "";
    throw new Dead(
      `the program no longer fits the steps of this job: ${name} would be a new one, but the handler has not` +
        ` asked for ${names.slice(0, NAMED_MAX).join(", ")}${more}, which an earlier attempt has stored`,
    );
  }
}

function jsonOf(name: string, result: unknown): string {
  try {
    return encode(result);
  } catch (error) {
    throw new Dead(`the result of the step ${name} cannot be stored: ${String(error)}`);
  }
}
