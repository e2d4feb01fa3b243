/** Chooses the class of a rebuilt error by the stored names of its class and of its base classes. */
import { isDeepStrictEqual } from "node:util";
import * as own from "../../errors.js";
import { classNameOf } from "../../identity.js";
import { chainOf } from "./error-properties.js";

/** A class of errors, which `instanceof` can test for. */
export type ErrorClass = abstract new (...args: never[]) => Error;
/** Is called if two different listed classes have this name, and the same base classes. */
export type OnAmbiguous = (name: string) => never;

/** isBase: the error's own class is not known, so `kind` only derives from a listed base class. */
export interface Match {
  kind: ErrorClass;
  isBase: boolean;
}

const BUILT_IN = [
  Error,
  AggregateError,
  EvalError,
  RangeError,
  ReferenceError,
  SuppressedError,
  SyntaxError,
  TypeError,
  URIError,
];

/** The names of the classes between the class of this prototype and `Error`, nearest first. */
export function basesOf(prototype: object): string[] {
  const links = chainOf(prototype).filter((link) => link !== prototype && Object.hasOwn(link, "constructor"));
  return links.map((link) => classNameOf(link.constructor)).filter((name, at, all) => !isRoot(name, at, all));
}

/** Under Jest, the errors of Node.js itself derive from another `Error` than the global one. */
function isRoot(name: string, at: number, names: readonly string[]): boolean {
  return name === "Error" && at === names.length - 1;
}

/** The class for a stored error. `bases` is undefined in the records of version 1.6 and older. */
export function classFor(
  name: string,
  bases: readonly string[] | undefined,
  listed: readonly ErrorClass[],
  onAmbiguous: OnAmbiguous,
): Match | undefined {
  const known: readonly ErrorClass[] = [...listed, ...BUILT_IN, DOMException, ...Object.values(own)];
  const named = known.filter((each) => classNameOf(each) === name);
  if (!Array.isArray(bases)) return named[0] && { kind: named[0], isBase: false };
  const exact = onlyMatch(name, bases, listed, onAmbiguous) ?? named.find((each) => hasBases(each, bases));
  if (exact) return { kind: exact, isBase: false };
  const base = nearestBase(bases, listed, onAmbiguous);
  // A deployment or an upgrade of a library may have changed the base classes since the error was stored.
  const changed = named.find((each) => !base || each.prototype instanceof base);
  if (changed) return { kind: changed, isBase: false };
  return base && { kind: subclassOf(base, name), isBase: true };
}

function nearestBase(
  bases: readonly string[],
  listed: readonly ErrorClass[],
  onAmbiguous: OnAmbiguous,
): ErrorClass | undefined {
  for (const [at, name] of bases.entries()) {
    const base = onlyMatch(name, bases.slice(at + 1), listed, onAmbiguous);
    if (base) return base;
  }
  return undefined;
}

/** The listed class with this name and these base classes. A class may be listed twice. */
function onlyMatch(
  name: string,
  bases: readonly string[],
  listed: readonly ErrorClass[],
  onAmbiguous: OnAmbiguous,
): ErrorClass | undefined {
  const [first, second] = new Set(listed.filter((each) => classNameOf(each) === name && hasBases(each, bases)));
  return second ? onAmbiguous(name) : first;
}

function hasBases(kind: ErrorClass, bases: readonly string[]): boolean {
  return Boolean(kind.prototype) && isDeepStrictEqual(basesOf(kind.prototype), bases);
}

/** A class without members, so that `error.constructor.name` is the stored name. */
function subclassOf(base: ErrorClass, name: string): ErrorClass {
  abstract class Subclass extends base {}
  return Object.defineProperty(Subclass, "name", { value: name });
}
