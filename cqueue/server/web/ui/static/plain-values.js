/** The page has no keys, so it asks before it stores a plain value where the values are encrypted. */

import { h } from "./dom.js";

const ENVELOPE = /"\$cqueue:(?!plain:)[a-z0-9-]+:/;
const QUESTION = "Store this value plain: the page cannot encrypt it, and it stays readable in backups. ";
const ADVICE = "To encrypt it, use a command with --app.";

/**
 * A checkbox that the user has to tick, unless `input` is unchanged or encoded.
 *
 * stored: the JSON of the job. If it has no encoded value, there is no checkbox.
 */
export function plainConsent(stored, input) {
  if (!ENVELOPE.test(stored)) return null;
  const box = h("input", { type: "checkbox" });
  input.addEventListener("input", () => {
    box.required = input.value !== input.defaultValue && !ENVELOPE.test(input.value);
  });
  return h("label", { class: "check" }, box, QUESTION + ADVICE);
}
