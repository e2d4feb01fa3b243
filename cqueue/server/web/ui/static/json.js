/**
 * Payloads and results as they were sent, with all digits of numbers that JavaScript cannot represent.
 *
 * Browsers without "JSON.parse source text access" show such numbers rounded.
 */

import { invalid } from "./api.js";

const exact = (_key, value, context) =>
  typeof value === "number" && context?.source && String(value) !== context.source && JSON.rawJSON
    ? JSON.rawJSON(context.source)
    : value;

/** The value that JSON text stands for, to be shown as JSON again. */
export const parsed = (text) => JSON.parse(text, exact);

/** The member of an object in JSON; null if there is none. indent: 0 for one line. */
export function member(text, name, indent = 2) {
  const object = parsed(text);
  return name in object ? JSON.stringify(object[name], null, indent) : null;
}

/** The value of the JSON that the user has typed into the field with this name. */
function valueIn(name, text) {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw invalid(name, `the text is not valid JSON: ${error.message}`);
  }
}

/** The same for a field that takes only an object. An empty field is an empty object. */
export function objectIn(name, text) {
  const value = valueIn(name, text.trim() || "{}");
  const isObject = typeof value === "object" && value !== null && !Array.isArray(value);
  if (!isObject) throw invalid(name, 'expected a JSON object, such as {"name": "value"}');
  return value;
}

/** An object in JSON with one more member, whose value is JSON text from the user. */
export function joined(object, name, text) {
  valueIn(name, text);
  const start = JSON.stringify(object).slice(0, -1);
  return `${start}${start === "{" ? "" : ","}"${name}":${text}}`;
}
