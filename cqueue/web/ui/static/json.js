/**
 * Payloads and results as they were sent, with all digits of numbers that JavaScript cannot represent.
 *
 * Browsers without "JSON.parse source text access" show such numbers rounded.
 */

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

/** An object in JSON with one more member, whose value is JSON text from the user. */
export function joined(object, name, text) {
  try {
    JSON.parse(text);
  } catch (error) {
    throw new Error(`the ${name} is not valid JSON: ${error.message}`);
  }
  return `${JSON.stringify(object).slice(0, -1)}${Object.keys(object).length ? "," : ""}"${name}":${text}}`;
}
