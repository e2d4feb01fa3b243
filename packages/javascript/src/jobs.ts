/** `Job`, and the JSON text of payloads and results, which is exact where a `number` is not: above 2^53. */
import { randomUUID } from "node:crypto";
import type { JobAnswer, Json } from "./api.js";
import { isError } from "./identity.js";

/** A job as it was when the node answered. docs/api/jobs.md has its fields. */
export interface Job<Payload = Json, Result = Json> extends JobAnswer {
  payload: Payload;
  result?: Result;
}

export class Job<Payload = Json, Result = Json> {
  readonly #text: () => string;

  /** text: the JSON of the fields, which is only searched if the program asks for it. */
  constructor(fields: JobAnswer, text: () => string) {
    Object.assign(this, fields);
    this.#text = text;
  }

  /** The payload as it was sent. */
  get payloadJson(): string {
    return membersOf(this.#text()).get("payload")!;
  }

  /** The result as it was sent; undefined: there is none. */
  get resultJson(): string | undefined {
    return membersOf(this.#text()).get("result");
  }
}

/** The jobs of an answer. text: the JSON of the array. */
export function jobsOf(jobs: readonly JobAnswer[], text: () => string): Job[] {
  let parts: Map<string | number, string> | undefined;
  return jobs.map((fields, at) => new Job(fields, () => (parts ??= membersOf(text())).get(at) ?? ""));
}

/** A string; a sign between values; or a number or word. */
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]|[^\s[\]{},:"]+/g;

/** The JSON of each member of an object or array, by its name or position. */
export function membersOf(json: string): Map<string | number, string> {
  const members = new Map<string | number, string>();
  let depth = 0;
  let begin = 0;
  let name: string | undefined;
  for (const { 0: token, index } of json.matchAll(TOKENS)) {
    if (token === "]" || token === "}") depth--;
    if (depth === 1 && token === ":") {
      name = JSON.parse(json.slice(begin, index)) as string;
      begin = index + 1;
    } else if ((depth === 1 && token === ",") || depth === 0) {
      const value = json.slice(begin, index).trim();
      if (value) members.set(name ?? members.size, value);
      begin = index + 1;
    }
    if (token === "[" || token === "{") depth++;
  }
  return members;
}

/** Encode a value as JSON. A `bigint` becomes a whole number. */
export function encode(value: unknown): string {
  try {
    return JSON.stringify(value) ?? "null";
  } catch (error) {
    if (!isError(error) || !error.message.includes("BigInt")) throw error;
    const mark = `bigint-${randomUUID()}:`;
    const text = JSON.stringify(value, (_, each: unknown) => (typeof each === "bigint" ? `${mark}${each}` : each));
    return text.replaceAll(new RegExp(`"${mark}(-?\\d+)"`, "g"), "$1");
  }
}
