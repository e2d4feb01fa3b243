/** `Job`, and the JSON text of payloads and results, which is exact where a `number` is not: above 2^53. */
import { randomUUID } from "node:crypto";
import type { JobAnswer, Json } from "./api.js";
import { isError } from "./identity.js";

/** A job as it was when the node answered. docs/reference/api/jobs.md has its fields. */
export interface Job<Payload = Json, Result = Json> extends JobAnswer {
  payload: Payload;
  result?: Result;
}

export class Job<Payload = Json, Result = Json> {
  #text: () => string;

  /** text: the JSON of the fields, which is only searched if the program asks for it. */
  constructor(fields: JobAnswer, text: () => string) {
    Object.assign(this, fields);
    this.#text = text;
  }

  /** @internal The fields without rounded numbers, for the values that pass from one handler to another. */
  get exact(): JobAnswer {
    return LONG_NUMBER.test(this.#text()) ? (decode(this.#text()) as JobAnswer) : this;
  }

  /** @internal After decoding: put this JSON in the place of each of these strings, once the text is needed. */
  replaceStrings(json: ReadonlyMap<string, string>): void {
    const stored = this.#text;
    const replaced = (token: string) => (token.startsWith('"$') && json.get(JSON.parse(token))) || token;
    let text: string | undefined;
    this.#text = () => (text ??= stored().replace(TOKENS, replaced));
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

const LONG_NUMBER = /\d{16}/;

/** Decode JSON. A whole number that a `number` would change becomes a `bigint`. */
export function decode(json: string): Json {
  if (!LONG_NUMBER.test(json)) return JSON.parse(json);
  const mark = `bigint-${randomUUID()}:`;
  const isChanged = (token: string) => /^-?\d{16,}$/.test(token) && String(Number(token)) !== token;
  const text = json.replace(TOKENS, (token) => (isChanged(token) ? `"${mark}${token}"` : token));
  return JSON.parse(text, (_, each: unknown) =>
    typeof each === "string" && each.startsWith(mark) ? BigInt(each.slice(mark.length)) : each,
  );
}

/** Whether `encode` is running. A `toJSON` tells by this that its result is sent to a node, and not merely printed. */
export let isEncoding = false;

/** Encode a value as JSON. A `bigint` becomes a whole number. */
export function encode(value: unknown): string {
  const wasEncoding = isEncoding;
  isEncoding = true;
  try {
    return JSON.stringify(value) ?? "null";
  } catch (error) {
    if (!isError(error) || !error.message.includes("BigInt")) throw error;
    const mark = `bigint-${randomUUID()}:`;
    const text = JSON.stringify(value, (_, each: unknown) => (typeof each === "bigint" ? `${mark}${each}` : each));
    return text.replaceAll(new RegExp(`"${mark}(-?\\d+)"`, "g"), "$1");
  } finally {
    isEncoding = wasEncoding;
  }
}

/** The JSON of a value, with a replacement character for each half of a surrogate pair, which nodes refuse. */
export function encodeWellFormed(value: unknown): string {
  const json = encode(value);
  if (!json.includes("\\ud")) return json;
  return json.replace(/\\\\|\\ud[89a-f]../g, (escape) => (escape === "\\\\" ? escape : "\ufffd"));
}
