/**
 * Decides which texts of an error are saved. cqueue/worker/steps/error_values.py describes the rule.
 *
 * No placeholder can stand for a string here, so the texts that log lines usually read are saved, too.
 */
import { METHODS } from "node:http";
import { isError } from "../../identity.js";
import { masked } from "../../masking.js";

const CODE_NAMES =
  /^_?(?:(?:error|decline|status|pg)?.?code|errno|error|(?:error|raw)?.?type|status|reason|sqlstate|severity|syscall|(?:constraint|column|table)(?:.?name)?|id|loc|param|method|.*request.?id|retry.?after(?:.?ms)?|.*rate.?limit.*)$/i;
const WORD = /^[\w.-]{1,64}$/;
const NAMES_WITH_PARTS = /(?:code|type|error|reason|status|method)$/i;
const WORD_WITH_PARTS = /^(?!.{65})[\w.-]+(?:[/:][\w.-]+)*$/;
const STANDARD_HEADER =
  /^(?:(?:content-length|date|retry-after): (?:\d{1,16}|\w{3}, \d\d \w{3} \d{4} [\d:]{8} GMT)|content-type: [a-z]+\/[\w.+-]{1,64}(?:; ?charset=[\w-]{1,16})?)$/i;
/** All that is saved of a request. Its body and its credentials can have any other name, and can be numbers or codes. */
const OF_REQUEST = new Set(["method", "url", "headers"]);
const SENT_BODY = /request.?(?:body|content|data|json|payload)/i;

/** What is saved of a text under this name, if anything. shown: the messages of its error and of those around it. */
export function savedText(name: string, text: string, shown: string): string | undefined {
  if (name === "message") return masked(text);
  if (name === "statusText" || (name === "url" && masked(text) === text)) return text;
  const word = NAMES_WITH_PARTS.test(name) ? WORD_WITH_PARTS : WORD;
  const isCode = word.test(text) && CODE_NAMES.test(name);
  return isCode || shown.includes(text) ? text : undefined;
}

/** HTTP headers, with null for each value that is not saved. */
export function savedHeaders(headers: object, shown: string): Record<string, unknown> {
  const entries = headers instanceof Headers || headers instanceof Map ? [...headers] : Object.entries(headers);
  const isSaved = (name: string, value: unknown) => {
    if (typeof value !== "string" && typeof value !== "number") return false;
    return STANDARD_HEADER.test(`${name}: ${value}`) || savedText(name, String(value), shown) === String(value);
  };
  return Object.fromEntries(entries.map(([name, value]) => [name, isSaved(name, value) ? value : null]));
}

/** Whether a property is never saved, not even as a number, or if the error's class lists it. */
export function isWithheld(name: string, owner: object): boolean {
  return SENT_BODY.test(name) || (isRequest(owner) && !OF_REQUEST.has(name));
}

/** Whether an object has an HTTP method, and no status, as a response would. */
function isRequest(owner: object): boolean {
  const method: unknown = Object.getOwnPropertyDescriptor(owner, "method")?.value;
  const hasMethod = typeof method === "string" && METHODS.includes(method.toUpperCase());
  return hasMethod && !isError(owner) && !hasStatus(owner);
}

export function hasStatus(owner: object): boolean {
  return "status" in owner || "statusCode" in owner;
}
