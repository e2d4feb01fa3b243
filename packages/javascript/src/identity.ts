/**
 * Recognizes errors by more than their class object. A process may have several copies of the package: one for `import`
 * and one for `require`, or one in a bundle, which may also have renamed the classes.
 */
import { types } from "node:util";

const NAME = Symbol.for("cqueue.className");

/** Give a class of errors a name that bundlers keep, and let `instanceof` accept its errors from any copy. */
export function identify(kind: abstract new (...args: never[]) => Error, name: string): void {
  const mark = Symbol.for(`cqueue.${name}`);
  Object.defineProperties(kind.prototype, {
    [mark]: { value: true },
    // The errors of a program's subclass have the name of that subclass, unless the program sets another name.
    name: {
      configurable: true,
      get(this: Error) {
        return classNameOf(this.constructor);
      },
      set(this: Error, value: string) {
        Object.defineProperty(this, "name", { value, writable: true, enumerable: true, configurable: true });
      },
    },
  });
  Object.defineProperties(kind, {
    [NAME]: { value: name },
    [Symbol.hasInstance]: {
      value(this: unknown, value: unknown): boolean {
        // The subclasses of a program inherit this method, and keep the usual meaning of `instanceof`.
        return this === kind ? mark in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
      },
    },
  });
}

/** The name under which the errors of a class are stored. */
export function classNameOf(kind: Function): string {
  return Object.hasOwn(kind, NAME) ? (Reflect.get(kind, NAME) as string) : kind.name;
}

/** Whether a value is an error. Under Jest, the errors of Node.js itself are no instances of the global `Error`. */
export function isError(value: unknown): value is Error {
  return value instanceof Error || types.isNativeError(value);
}
