/** `Batcher`: joins what a program sends at the same time into few requests. */
import { nextTurn } from "./clock.js";
import { Refused } from "./errors.js";

/** A part of a request, and the call that waits for it. */
export interface Item<Result> {
  json: string;
  resolve: (result: Result) => void;
  reject: (error: unknown) => void;
}

const ITEMS_MAX = 1_000;
const CHARS_MAX = 250_000; // of up to 4 bytes; nodes accept 1 MiB
/** Refusals that do not depend on the items. */
const SHARED_CODES = new Set([
  "http_200",
  "http_401",
  "http_404",
  "unauthenticated",
  "invalid_token",
  "insufficient_scope",
]);

/** Has one request at a time under way for each group. What is added meanwhile is sent together, with the next one. */
export class Batcher<Result> {
  readonly #send;
  readonly #waiting = new Map<string, Item<Result>[]>();

  /** send: sends the JSON of some items of a group, and returns the result of each. */
  constructor(send: (group: string, items: string[]) => Promise<readonly Result[]>) {
    this.#send = send;
  }

  /** Send an item. It has its own result or error. */
  add(group: string, json: string): Promise<Result> {
    return new Promise((resolve, reject) => {
      const item = { json, resolve, reject };
      const waiting = this.#waiting.get(group);
      if (waiting) {
        waiting.push(item);
      } else {
        this.#waiting.set(group, [item]);
        void this.#sendAll(group);
      }
    });
  }

  async #sendAll(group: string): Promise<void> {
    const waiting = this.#waiting.get(group)!;
    while (waiting.length > 0) {
      await nextTurn(); // for others of this turn of the event loop
      await this.#sendSome(group, takeBatch(waiting));
    }
    this.#waiting.delete(group);
  }

  async #sendSome(group: string, items: Item<Result>[]): Promise<void> {
    try {
      const sent = items.map(({ json }) => json);
      const results = await this.#send(group, sent);
      items.forEach(({ resolve }, at) => resolve(results[at]!));
    } catch (error) {
      if (items.length === 1 || !dependsOnItems(error)) for (const { reject } of items) reject(error);
      else for (const half of halves(items)) await this.#sendSome(group, half); // until the item at fault is alone
    }
  }
}

/** Remove as many of the first items as fit into one request, and at least one. */
export function takeBatch<Each extends { json: string }>(waiting: Each[]): Each[] {
  const countMax = Math.min(waiting.length, ITEMS_MAX);
  let count = 1;
  let chars = waiting[0]!.json.length;
  while (count < countMax && (chars += waiting[count]!.json.length) <= CHARS_MAX) count++;
  return waiting.splice(0, count);
}

/** Whether one item may be the reason why a whole request was refused. */
export function dependsOnItems(error: unknown): boolean {
  return error instanceof Refused && !SHARED_CODES.has(error.code);
}

export function halves<Each>(items: readonly Each[]): Each[][] {
  const half = Math.ceil(items.length / 2);
  return [items.slice(0, half), items.slice(half)];
}
