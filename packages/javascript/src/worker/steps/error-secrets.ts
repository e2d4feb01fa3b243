/**
 * Decides which properties of an error are never stored: credentials, bodies of requests, and SQL parameters.
 *
 * A property is judged by its name and by the properties beside it. No string is searched, so a message stays as it is.
 */
import { METHODS } from "node:http";
import { isError } from "../../identity.js";

/** `_header` is the text of a request of `node:http`. */
const CREDENTIAL =
  /(authorization|cookies?|api.?key|password|secret|(access|auth|refresh|security|session).?token|^auth|^_header|^rawHeaders)$/i;
const SECRET_KEY = /secret_?(access_?)?key$/i;
const REQUEST_BODY = /request.?(body|content|data|json|payload)/i;
/** `outputData` is what a request of `node:http` has not sent yet. */
const BODY = /^_?(body|content|data|files|form|formData|json|outputData|payload)$/i;
const PUBLIC_HEADER = /retry|rate-?limit|request-?id|^date$|^content-(type|length)$/i;

/** Whether a property of `owner` is dropped. The `body` of an error itself is that of the response, and stays. */
export function isSecret(name: string, owner: object, value: unknown): boolean {
  if (CREDENTIAL.test(name) || REQUEST_BODY.test(name)) return true;
  if (SECRET_KEY.test(name)) return typeof value === "string";
  if (name === "parameters") return hasStatement(owner);
  return BODY.test(name) && !isError(owner) && isRequest(owner);
}

/** HTTP headers, with null for each value that might be a secret. */
export function publicHeaders(headers: object): Record<string, unknown> {
  const entries = headers instanceof Headers || headers instanceof Map ? [...headers] : Object.entries(headers);
  return Object.fromEntries(entries.map(([key, text]) => [key, PUBLIC_HEADER.test(key) ? text : null]));
}

/** Whether an object has an HTTP method, and no status, as a response would. */
function isRequest(owner: object): boolean {
  const method = ownValue(owner, "method");
  const hasMethod = typeof method === "string" && METHODS.includes(method.toUpperCase());
  return hasMethod && !("status" in owner || "statusCode" in owner);
}

function hasStatement(owner: object): boolean {
  return ["sql", "query"].some((name) => typeof ownValue(owner, name) === "string");
}

function ownValue(owner: object, name: string): unknown {
  return Object.getOwnPropertyDescriptor(owner, name)?.value;
}
