/** Checks arguments where a program gives them, so that the error names the argument and has the caller's stack. */
import { inspect } from "node:util";
import { hintFor } from "./hints.js";

/** The longest delay of a job: 366 days. */
export const SECONDS_MAX = 31_622_400;

/** What an argument has to be. */
export interface Rule {
  /** Completes the sentence "expected …". */
  expected: string;
  fits(value: unknown): boolean;
  /** Whether a number that does not fit is a `RangeError`. */
  isRange?: boolean;
  /** Whether the value must stay out of messages. */
  isSecret?: boolean;
}

export const BOOLEAN: Rule = { expected: "true or false", fits: (value) => typeof value === "boolean" };
export const FUNCTION: Rule = { expected: "a function", fits: (value) => typeof value === "function" };
export const TEXT: Rule = { expected: "a string", fits: (value) => typeof value === "string" };
export const NAME: Rule = { expected: "a non-empty string", fits: (value) => TEXT.fits(value) && value !== "" };
export const OBJECT: Rule = { expected: "an object", fits: isObject };
export const ARRAY: Rule = { expected: "an array", fits: Array.isArray };
/** For tags and filters, where `{}` in place of the value would select every job. */
export const NOT_LOST_IN_JSON: Rule = {
  expected: "a value that JSON does not turn into {}, such as Object.fromEntries(map) or an awaited promise",
  fits: (value) => !isLostInJson(value),
};
export const ANYTHING: Rule = { expected: "any value", fits: () => true };

/** A number in a range. A text such as "8" is none, because `+` would join it instead of adding it. */
export function between(least: number, most: number): Rule {
  return {
    expected: most === Infinity ? `a number of at least ${least}` : `a number from ${least} to ${most}`,
    fits: (value) => typeof value === "number" && value >= least && value <= most,
    isRange: true,
  };
}

/** A whole number in a range. */
export function wholeBetween(least: number, most: number): Rule {
  const { expected, fits } = between(least, most);
  return {
    expected: expected.replace("number", "whole number"),
    fits: (value) => fits(value) && Math.floor(value as number) === value,
    isRange: true,
  };
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Whether a value is one of `Temporal`. It has no properties of its own, so as options it would be ignored. */
export function isTemporal(value: unknown): boolean {
  return Object.prototype.toString.call(value).startsWith("[object Temporal.");
}

/** Whether an object keeps its content where JSON does not look, as a `Map`, `URLSearchParams` or a promise does. */
function isLostInJson(value: unknown): boolean {
  if (!isObject(value) || typeof value["toJSON"] === "function" || Object.keys(value).length > 0) return false;
  return Symbol.iterator in value || Symbol.toStringTag in value;
}

/** Throw an error that names an argument if its value breaks the rule. */
export function check(name: string, value: unknown, rule: Rule): void {
  if (rule.fits(value)) return;
  const shown = rule.isSecret ? "" : `, but got ${inspect(value, { depth: 1, maxStringLength: 50 })}`;
  const kind = rule.isRange && typeof value === "number" ? RangeError : TypeError;
  throw new kind(`${name}: expected ${rule.expected}${shown}`);
}

/** The settings that have a value other than `undefined` and `null`. Throws for one that is unknown or invalid. */
export function checked<Given extends object>(what: string, given: Given, rules: Record<string, Rule>): Given {
  check(what, given, { ...OBJECT, isSecret: typeof given === "string" }); // a text here may be a token
  if (isTemporal(given)) throw new TypeError(`${what}: expected a plain object, but got a value of Temporal`);
  const kept: Record<string, unknown> = {};
  for (const [name, value] of Object.entries(given)) {
    if (!Object.hasOwn(rules, name)) {
      const known = Object.keys(rules);
      throw new TypeError(`${name}: not one of the ${what}${hintFor(name, known) || `, which are ${known.join(", ")}`}`);
    }
    if (value === undefined || value === null) continue;
    check(name, value, rules[name]!);
    kept[name] = value;
  }
  return kept as Given;
}
