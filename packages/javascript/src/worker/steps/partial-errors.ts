/** Gives a rebuilt error what JSON cannot hold. A missing property ends the attempt, unless the error is being printed. */
import { type InspectOptions, inspect } from "node:util";
import type { Json } from "../../api.js";
import { isEncoding } from "../../jobs.js";
import type { Path, Typed } from "./error-properties.js";

/** Is called when the handler reads a property that could not be stored. */
export type OnMissing = (name: string) => never;

/** Printing is synchronous, so one flag serves all jobs. */
let isPrinting = false;

/** Run a function for which each missing property is `undefined`. */
export function printing<T>(print: () => T): T {
  const before = isPrinting;
  isPrinting = true;
  try {
    return print();
  } finally {
    isPrinting = before;
  }
}

/** Define a property, and do not assign it: the class may have a getter or a setter under the same name. */
export function define(owner: object, key: PropertyKey, value: unknown, enumerable = false): void {
  Object.defineProperty(owner, key, { value, enumerable, writable: true, configurable: true });
}

/** Make a property missing. If it is `enumerable`, a copy such as `{ ...owner }` reads it. */
function defineMissing(owner: object, name: string, onMissing: () => never, enumerable = false): void {
  const get = () => (isPrinting && !isEncoding ? undefined : onMissing());
  const set = (value: unknown) => define(owner, name, value, true);
  Object.defineProperty(owner, name, { get, set, enumerable, configurable: true });
}

/** A log line may lack a property that the first run had, but a result or a payload must not. */
function defineMissingInJson(owner: object, name: string, onMissing: () => never, enumerable = false): void {
  defineMissing(owner, name, onMissing, enumerable);
  if ("toJSON" in owner) return;
  define(owner, "toJSON", () => (isEncoding ? onMissing() : printing(() => ({ ...owner }))));
}

/** Define a method whose code is not known. Loggers test for methods such as `pipe`, so only a call parks the job. */
export function defineMissingMethod(owner: object, name: string, onMissing: OnMissing): void {
  define(owner, name, () => (isPrinting ? undefined : onMissing(name)));
}

/** A stored value. Headers get their methods `get` and `has` back, and reading a dropped header calls `onMissing`. */
export function withHeaders(name: string, stored: unknown, onMissing: OnMissing): unknown {
  if (!/headers$/i.test(name) || !stored || typeof stored !== "object") return stored;
  const hasMethods = "$" in stored && stored.$ === "headers";
  const headers = (hasMethods ? Reflect.get(stored, "value") : stored) as Record<string, unknown>;
  const keys = Object.keys(headers);
  for (const key of keys.filter((each) => headers[each] === null)) {
    defineMissingInJson(headers, key, () => onMissing(`${name}["${key}"]`));
  }
  if (!hasMethods) return headers;
  const keyOf = (wanted: string) => keys.find((key) => key.toLowerCase() === wanted.toLowerCase()) ?? "";
  const get = (wanted: string) => headers[keyOf(wanted)] ?? null;
  const has = (wanted: string) => keyOf(wanted) !== "";
  return Object.defineProperties(headers, { get: { value: get }, has: { value: has } });
}

/** The object that has the last name of a path. Only own values are followed, because any consumer may store paths. */
function ownerOf(root: object, path: Path): object | undefined {
  let owner: unknown = root;
  for (const name of path.slice(0, -1)) owner = Object.getOwnPropertyDescriptor(Object(owner), name)?.value;
  return typeof owner === "object" && owner !== null ? owner : undefined;
}

/** Put the typed values into their places below `root`, and make the other paths of `missing` missing. */
export function complete(
  root: object,
  { missing = [], typed = [] }: { missing?: Path[]; typed?: Typed[] },
  errorOf: (record: Json) => unknown,
  onMissing: OnMissing,
): void {
  const makers: Record<string, (content: Json) => unknown> = {
    bigint: (content) => BigInt(String(content)),
    date: (content) => new Date(Number(content)),
    error: errorOf,
    number: Number,
    set: (content) => new Set(content as Json[]),
  };
  const restored = new Set<string>();
  const hidden = new Set(typed.filter(([, type]) => type === "hidden").map(([path]) => JSON.stringify(path)));
  for (const [path, type, content] of typed) {
    const owner = ownerOf(root, path);
    if (owner && type === "method") defineMissingMethod(owner, path.at(-1) as string, onMissing);
    if (!owner || !Object.hasOwn(makers, type)) continue;
    Object.defineProperty(owner, path.at(-1) as string, { value: makers[type]?.(content) });
    restored.add(JSON.stringify(path));
  }
  for (const path of missing.filter((each) => Array.isArray(each) && !restored.has(JSON.stringify(each)))) {
    const owner = ownerOf(root, path);
    if (!owner) continue;
    const onRead = () => onMissing(path.join("."));
    const isNested = owner !== root; // Loggers loop over the properties of the error itself.
    if (hidden.has(JSON.stringify(path))) defineMissing(owner, path.at(-1) as string, onRead);
    else defineMissingInJson(owner, path.at(-1) as string, onRead, isNested);
  }
}

/** Let `String`, `JSON.stringify` and `util.inspect` print an error, whatever its class reads for that. */
export function makePrintable(error: Error): void {
  const prototype = Object.getPrototypeOf(error) as object;
  const plainText = () => Error.prototype.toString.call(error);
  const printed = (key: PropertyKey, args: unknown[], fallback: () => unknown) =>
    printing(() => {
      try {
        const method: unknown = Reflect.get(prototype, key, Object.create(error));
        return typeof method === "function" ? method.apply(error, args) : fallback();
      } catch {
        return fallback(); // The class's method needs a missing property, or a private field.
      }
    });
  define(error, "toString", () => printed("toString", [], plainText));
  if ("toJSON" in prototype) define(error, "toJSON", () => printed("toJSON", [], () => ({ ...error })));
  let isInspected = false;
  define(error, inspect.custom, (depth: number, options: InspectOptions, ...others: unknown[]) => {
    if (isInspected) return error; // With this result, `inspect` prints the error in its usual way.
    isInspected = true;
    try {
      return printed(inspect.custom, [depth, options, ...others], () => inspect(error, { ...options, depth }));
    } finally {
      isInspected = false;
    }
  });
}
