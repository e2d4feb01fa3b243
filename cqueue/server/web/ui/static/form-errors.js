/**
 * Says in words why an action or a form has failed, and leads the user to the field that is wrong.
 *
 * A field's `name` is its place in the request, such as `backoff/seconds`. The name `*` stands for all other places.
 */

import { OutcomeUnknown } from "./api.js";

/** The message for the error of the action with this name. */
export function failureText(name, error) {
  if (error instanceof OutcomeUnknown) return `The outcome of “${name}” is unknown: ${error.message}.`;
  return `${name} failed: ${error.message}`;
}

/** The label of a checkbox can have several sentences. `input.labels` would be empty until the form is on the page. */
export const labelOf = (input) =>
  (input.closest("label") ?? input.previousElementSibling).textContent.split(/[.:] /)[0];

const TYPES = {
  str: "a string",
  int: "a whole number",
  float: "a number",
  bool: "true or false",
  object: "an object",
  array: "a list",
  null: "null",
};

/** "str | null" → "a string or null"; "" for any other text. */
function typeWords(text) {
  const names = text.split(" | ");
  return names.every((name) => Object.hasOwn(TYPES, name)) ? names.map((name) => TYPES[name]).join(" or ") : "";
}

/** {input, text} for the first field that the browser finds invalid, or null. */
export function browserFault(form) {
  const input = form.querySelector(":is(input, select, textarea):invalid");
  if (!input) return null;
  const why = input.validity.patternMismatch && input.title ? `expected ${input.title}` : input.validationMessage;
  return { input, text: `${labelOf(input)}: ${why}` };
}

/** The same for the field that an error points to, with labels in place of the names of the request. */
export function requestFault(form, { code, pointer = "", message }) {
  const place = pointer.slice(1);
  const inputs = [...form.querySelectorAll("[name]")];
  const named = (name) => inputs.find((each) => each.name === name);
  function labelled(whole, name) {
    const input = named(place.replace(/[^/]*$/, name)) ?? named(name);
    return input ? `“${labelOf(input)}”` : typeWords(name) || whole;
  }
  const what = message.replace(`${pointer || "the body"}: `, "").replace(/`([\w |]+)`/g, labelled);
  const input =
    inputs.find(({ name }) => `${place}/`.startsWith(`${name}/`)) ??
    inputs.find(({ name }) => name.startsWith(`${place}/`)) ??
    named("*");
  if (!place || !input) return code === "invalid_field" ? { text: `The form is invalid: ${what}` } : null;
  const isOther = input.name === "*" && place !== "*";
  const within = isOther ? place : place.slice(input.name.length + 1);
  return { input, text: `${labelOf(input)}${within && ` (${within})`}: ${what}` };
}

/** Unfold the section of a field, mark the field until it changes, and give it the focus. */
export function pointTo(input) {
  const section = input.closest("details");
  if (section) section.open = true;
  input.ariaInvalid = "true";
  input.addEventListener("input", () => input.removeAttribute("aria-invalid"), { once: true });
  input.focus({ preventScroll: true });
  input.closest(".field, .check").scrollIntoView({ block: "nearest" });
}
