/** Gives a rebuilt error what JSON cannot hold. A missing property parks the job, unless the error is being printed. */
import { type InspectOptions, inspect } from "node:util";
import type { Json } from "../../api.js";
import { Parked } from "../../errors.js";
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

/** Make a property missing. If it is `enumerable`, a copy such as `{ ...owner }` parks the job. Printing never does. */
function defineMissing(owner: object, name: string, onMissing: () => never, enumerable = false): void {
  const get = () => (isPrinting && !isEncoding ? undefined : onMissing());
  const set = (value: unknown) => define(owner, name, value, true);
  Object.defineProperty(owner, name, { get, set, enumerable, configurable: true });
  if (!("toJSON" in owner)) define(owner, "toJSON", () => jsonWithout(name, owner));
}

/** A log line may lack a property that the first run had, but a result or a payload must not. */
function jsonWithout(name: string, owner: object): object {
  if (!isEncoding) return printing(() => ({ ...owner }));
  throw new Parked(
    `the handler passes on a part of a step's error whose property ${name} was not saved. List it in` +
      " `static saved` of the error's class, or read it inside the step",
  );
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
    defineMissing(headers, key, () => onMissing(`${name}["${key}"]`));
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
  const known = typed.filter(([, type]) => Object.hasOwn(makers, type));
  const restored = new Set(known.map(([path]) => JSON.stringify(path)));
  for (const [path, type, content] of known) {
    const owner = ownerOf(root, path);
    if (owner) Object.defineProperty(owner, path.at(-1) as string, { value: makers[type]?.(content) });
  }
  for (const [path] of typed.filter(([, type]) => type === "method")) {
    const owner = ownerOf(root, path);
    if (owner) defineMissingMethod(owner, path.at(-1) as string, onMissing);
  }
  for (const path of missing.filter((each) => Array.isArray(each) && !restored.has(JSON.stringify(each)))) {
    const owner = ownerOf(root, path);
    const isNested = owner !== root; // Loggers loop over the properties of the error itself.
    if (owner) defineMissing(owner, path.at(-1) as string, () => onMissing(path.join(".")), isNested);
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
