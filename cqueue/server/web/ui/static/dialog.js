/**
 * Dialogs with a form. They all follow one rule: an action is refused if what its dialog showed has changed meanwhile.
 * The dialog then shows the new state, and keeps the user's input.
 *
 * So a dialog has a *basis*, {shown, read, facts}, and its form is a function of a state:
 *
 *   shown    the state with which the dialog opens
 *   read     returns the latest state, or throws, for example because the subject was deleted
 *   facts    returns {label: value} for all that the action depends on, apart from the stored values of the fields that
 *            the user has edited, which always count. It gets a state and {typed, shown}; `typed` maps the names of the
 *            edited fields to their values. A value is a text, or [text, details] if the text does not show each change
 */

import { fill, h } from "./dom.js";
import { browserFault, failureText, labelOf, pointTo, requestFault } from "./form-errors.js";
import { shortened, toast } from "./widgets.js";

/** The basis of a dialog whose action is right whatever has changed. Say beside each use why that is so. */
export const UNCHECKED = {};

let lastId = 0;

/** changes: [[label, the new value]]. */
class Outdated extends Error {
  constructor(changes) {
    super(`this was changed meanwhile: ${changes.map(([label]) => label).join(", ")}`);
    this.changes = changes;
  }
}

/**
 * Open a dialog. formOf: gets a state, has no side effects, and returns these options:
 *
 *   title, text, fields, submit, isLarge
 *   kind        of the button that submits: "primary", "danger" or ""
 *   dismiss     the name of the button that changes nothing; null: there is none
 *   mustAnswer  the dialog cannot be closed otherwise
 *   obstacle    why the action is impossible in this state
 *   inputs      named fields that join the form later
 *   onOpen      gets the dialog, whenever it shows a new state
 *   onSubmit    gets the latest state, and a function that checks the state again. Its error is shown in the dialog
 *
 * A field with `data-chosen` keeps even its default across a new state. A field with the method `merge(old, typed, new)`
 * keeps the user's changes instead of the whole input. With `conflicts(old, typed, new)`, a field says whether a new
 * stored value matters at all.
 */
export function openDialog(basis, formOf) {
  if (basis !== UNCHECKED && !basis.read) throw new TypeError("a dialog needs a basis");
  lastId += 1;
  const id = `dialog-${lastId}`;
  const dialog = h("dialog", { "aria-labelledby": id });
  let view = viewOf(basis.shown, formOf, id);
  let isSending = false;
  let isAnswered = false;
  const { mustAnswer } = view.options;

  function show() {
    dialog.classList.toggle("danger", view.options.kind === "danger");
    dialog.classList.toggle("large", Boolean(view.options.isLarge));
    const scrolled = dialog.querySelector(".dialog-body")?.scrollTop ?? 0;
    dialog.replaceChildren(view.form);
    view.form.firstChild.scrollTop = scrolled;
  }

  async function check() {
    if (basis === UNCHECKED) return undefined;
    const next = viewOf(await basis.read(), formOf, id);
    const changes = changesBetween(view, next, basis.facts);
    if (changes.length === 0) return next.state;
    carryInput(view, next);
    view = next;
    show();
    view.options.onOpen?.(dialog);
    throw new Outdated(changes);
  }

  async function send() {
    const name = view.send.textContent;
    isSending = view.send.disabled = true;
    try {
      const latest = await check();
      if (view.options.obstacle) throw new Error(view.options.obstacle);
      await view.options.onSubmit(latest, check);
      isAnswered = true;
      dialog.close();
    } catch (error) {
      isSending = view.send.disabled = false;
      if (dialog.open) showFault(view, faultOf(view, name, error));
      else toast(failureText(name, error), "bad");
    }
  }

  dialog.onsubmit = (event) => {
    event.preventDefault();
    if (isSending || view.send.disabled) return;
    fill(view.wrong);
    for (const input of view.form.querySelectorAll("[aria-invalid]")) input.removeAttribute("aria-invalid");
    trimTyped(view.form);
    const fault = browserFault(view.form);
    if (fault) showFault(view, fault);
    else send();
  };
  dialog.oncancel = (event) => {
    if (mustAnswer) event.preventDefault();
  };
  // A question belongs to the view that has asked it.
  const leave = () => mustAnswer || dialog.close();
  addEventListener("popstate", leave);
  dialog.onclose = () => {
    removeEventListener("popstate", leave);
    // Browsers close a dialog on a second Escape nevertheless.
    if (mustAnswer && !isAnswered) dialog.showModal();
    else dialog.remove();
  };
  show();
  document.body.append(dialog);
  dialog.showModal();
  view.options.onOpen?.(dialog);
  return dialog;
}

/** The form for one state. Only its fields scroll, so the error and the buttons are always in sight. */
function viewOf(state, formOf, id) {
  const options = formOf(state);
  const { title, text, fields, submit, kind = "primary", dismiss = options.mustAnswer ? null : "Close" } = options;
  const wrong = h("div", { class: "wrong", role: "alert" });
  const send = h("button", { type: "submit", class: `button ${kind}` }, submit);
  const close = (event) => event.target.closest("dialog").close();
  const cancel = dismiss && h("button", { type: "button", class: "button", onclick: close }, dismiss);
  const form = h(
    "form",
    { method: "dialog", novalidate: true, autocomplete: "off" },
    h("div", { class: "dialog-body" }, h("h2", { id }, title), text && h("p", { class: "text" }, text), fields),
    wrong,
    h("div", { class: "actions" }, cancel, send),
  );
  const named = [...form.querySelectorAll("[name]"), ...(options.inputs ?? [])];
  const inputs = new Map(named.map((input) => [input.name, input]));
  const stored = new Map(named.map((input) => [input.name, valueIn(input)]));
  return { state, options, form, wrong, send, inputs, stored };
}

const valueIn = (input) => (input.type === "checkbox" ? input.checked : input.value);

function typedIn({ inputs, stored }) {
  const edited = [...inputs].filter(
    ([name, input]) => "chosen" in input.dataset || valueIn(input) !== stored.get(name),
  );
  return new Map(edited.map(([name, input]) => [name, valueIn(input)]));
}

/** [[label, the new value]] for all differences between two views that matter for the user's input. */
function changesBetween(view, next, facts = () => ({})) {
  const typed = typedIn(view);
  const [before, after] = [view, next].map(({ state }) => facts(state, { typed, shown: view.state }));
  const changes = new Map();
  for (const label of Object.keys({ ...before, ...after })) {
    const [text] = [after[label]].flat();
    if (JSON.stringify(before[label]) !== JSON.stringify(after[label])) changes.set(label, text || "none");
  }
  for (const [name, value] of typed) {
    const input = next.inputs.get(name);
    const [old, latest] = [view.stored.get(name), next.stored.get(name)];
    if (!input || "chosen" in input.dataset || [old, value].includes(latest)) continue;
    if (input.conflicts?.(old, value, latest) ?? true) changes.set(labelOf(input), conflictText(input));
  }
  return [...changes];
}

function conflictText(input) {
  const note = input.merge ? "(your changes are added to this)" : "(your input would replace this)";
  if (input.type === "checkbox") return `${input.checked ? "on" : "off"} ${note}`;
  const text = shortened(input.selectedOptions?.[0].text ?? input.value) || "empty";
  return `${text}${text.includes("\n") ? "\n" : " "}${note}`;
}

function carryInput(view, next) {
  for (const [name, value] of typedIn(view)) {
    const input = next.inputs.get(name);
    if (!input) continue;
    if (input.type === "checkbox") input.checked = value;
    else input.value = input.merge?.(view.stored.get(name), value, input.value) ?? value;
    for (const what of ["input", "change"]) input.dispatchEvent(new Event(what));
    if (input.selectedIndex === -1) demandChoice(input);
    input.closest("details")?.setAttribute("open", "");
  }
}

/** A list that has lost the user's choice must not fall back to its default. */
function demandChoice(select) {
  select.setCustomValidity("your choice no longer exists, so choose again");
  select.addEventListener("change", () => select.setCustomValidity(""), { once: true });
}

function faultOf({ form, options }, name, error) {
  if (!(error instanceof Outdated)) {
    return requestFault(form, error) ?? browserFault(form) ?? { text: failureText(name, error) };
  }
  const advice = options.obstacle ? `This is no longer possible: ${options.obstacle}.` : "Check it, and confirm again.";
  const changes = error.changes.map(([label, text]) => h("p", { class: "changed" }, h("b", {}, `${label}: `), text));
  return { text: [h("p", {}, `Nothing was done, because the following was changed meanwhile. ${advice}`), changes] };
}

function showFault({ wrong, send }, { input, text }) {
  fill(wrong, text);
  if (input) pointTo(input);
  else send.focus();
}

/** A name with a space around it would look like another name. A stored name that the user has not changed stays. */
function trimTyped(form) {
  for (const input of form.querySelectorAll("input:not([type])")) {
    if (input.value !== input.defaultValue) input.value = input.value.trim();
  }
}

/** A field with one “name: value” on each line, whose `merge` keeps the lines that the user has not touched. */
export function linesInput(attributes, text) {
  const linesOf = (whole) => whole.split("\n").filter((line) => line.trim());
  function merge(...versions) {
    const [old, typed, latest] = versions.map(linesOf);
    const untouched = latest.filter((line) => typed.includes(line) || !old.includes(line));
    // Of two lines with the same name, the later one counts.
    return [...new Set([...untouched, ...typed.filter((line) => !old.includes(line))])].join("\n");
  }
  return Object.assign(h("textarea", { rows: 3, spellcheck: "false", ...attributes }, text), { merge });
}
