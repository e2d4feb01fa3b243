/** Parts that several views use: badges, tables, empty states, messages. */

import { change, lookLatest, Unreachable } from "./api.js";
import { h, icon } from "./dom.js";
import { failureText } from "./form-errors.js";
import { ago, clock, count, words } from "./format.js";
import { go, to } from "./router.js";

const TOAST_MS = 6_000;
const TOAST_BAD_MS = 15_000;
/** The time that a browser takes to lay out a text in several alphabets grows with the square of its length. */
export const SHOWN_CHARS_MAX = 10_000;
let lastId = 0;

/** A status in words, with its colour beside them. */
export const badge = (status, text = words(status)) => h("span", { class: "badge", "data-status": status }, text);

/** A message where a list or view has nothing to show. */
export const empty = (title, text, ...more) => h("div", { class: "empty" }, h("p", { class: "empty-title" }, title), text && h("p", {}, text), more);

/** The head of a view: its title, what is beside it, and its actions. */
export function head(title, { beside = [], actions = [], above = null } = {}) {
  return h(
    "div",
    { class: "head" },
    h("div", { class: "head-title" }, above, h("div", { class: "row" }, h("h1", { tabindex: "-1" }, title), beside)),
    h("div", { class: "actions" }, actions),
  );
}

/** A button. kind: "primary", "danger" or nothing. It takes no other click until `onclick` is done. */
export const button = (text, onclick, { kind = "", ...attributes } = {}) =>
  h("button", { type: "button", class: `button ${kind}`, onclick: (event) => once(event.currentTarget, onclick), ...attributes }, text);

// A node answers faster than the second click of a double click comes, or than a held key repeats.
function ignoreRepeat(event) {
  const isRepeat = event.detail > 1 || (event.repeat && event.key === "Enter");
  if (!isRepeat || !event.target.closest?.("button.button")) return;
  event.preventDefault();
  event.stopPropagation();
}

for (const name of ["click", "keydown"]) addEventListener(name, ignoreRepeat, { capture: true });

async function once(element, action) {
  if (element.ariaBusy === "true") return;
  element.ariaBusy = "true";
  try {
    await action();
  } finally {
    element.ariaBusy = null;
  }
}

/**
 * A table. columns: [{title, number, minor, line, by}]: `number` aligns to the right; `minor` is hidden on narrow screens,
 * where `line` takes a line of its own; `rest` gets the width that is left; `by` is what a click on the title sorts by. rows: [{key, cells, faded}].
 * by, onSort: the order now, and how to change it. isSteady: the rows have actions, and must not move under the user; see `fill`.
 * With "always", they stay even if the user is elsewhere.
 * isFeed: new rows keep replacing the old ones.
 */
export function table(caption, columns, rows, { by = "", onSort = null, isSteady = false, isFeed = false } = {}) {
  const kind = (column) => ["number", "minor", "line", "task", "rest"].filter((name) => column[name]).join(" ") || null;
  const title = (column) => {
    if (column.unseen) return h("span", { class: "unseen" }, column.title);
    return onSort && column.by ? h("button", { type: "button", class: "sort", onclick: () => onSort(column.by) }, column.title) : column.title;
  };
  const order = (column) => (onSort && column.by === by && by ? (by === "name" ? "ascending" : "descending") : null);
  return h(
    "div",
    { class: "table", role: "region", "aria-label": caption, tabindex: "0", "data-steady": isSteady, "data-feed": isFeed },
    h(
      "table",
      // Some browsers forget what a table is when its layout changes.
      { role: "table" },
      h("caption", { class: "unseen" }, caption),
      h("thead", { role: "rowgroup" }, h("tr", { role: "row" }, columns.map((column) => h("th", { role: "columnheader", scope: "col", class: kind(column), "aria-sort": order(column) }, title(column))))),
      h(
        "tbody",
        { role: "rowgroup" },
        rows.map(({ key, cells, faded }) =>
          h("tr", { role: "row", "data-key": key, class: faded && "faded" }, cells.map((cell, position) => h("td", { role: "cell", class: kind(columns[position]) }, cell))),
        ),
      ),
    ),
  );
}

/** A name such as `send_order_confirmation`, whose lines break between its words. */
export const wrapped = (name) => name.split(/(?<=[_.:/])/).flatMap((word) => [word, h("wbr", {})]).slice(0, -1);

/** A small bar beside a number. */
export const meter = (label, value, max) => h("progress", { class: "meter", value, max, "aria-label": label });

/** Pairs of a name and a value. */
export const facts = (pairs) =>
  h("dl", { class: "facts" }, pairs.filter(Boolean).map(([name, ...value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));

/** How long ago something was, roughly, for lists. */
export const since = (text) => h("time", { datetime: text, title: clock(text) }, ago(text, 1));

/** A time, and how far away it is. */
export const moment = (text, parts = 2) => [h("time", { datetime: text }, clock(text)), " ", h("span", { class: "hint together" }, ago(text, parts))];

/** A card with a title. beside: a hint or a link. */
export const card = (title, beside, ...content) =>
  h("section", { class: "card", "aria-label": title }, h("div", { class: "card-head" }, h("h2", {}, title), beside && h("span", { class: "hint" }, beside)), content);

/** A figure, which is a link if `href` is given. kind: "bad" or nothing. */
export function tile(title, value, about, href, kind = "") {
  const inside = [h("span", { class: "tile-title" }, title), h("span", { class: "tile-value" }, value), h("span", { class: "tile-about" }, about)];
  return h(href ? "a" : "div", { class: `tile ${kind}`, href, "data-key": title }, inside);
}

/** The start of a long text, and how long the whole text is. */
export const shortened = (text) =>
  text?.length > SHOWN_CHARS_MAX ? `${text.slice(0, SHOWN_CHARS_MAX).toWellFormed()}…\n\n(the first ${count(SHOWN_CHARS_MAX)} of ${count(text.length)} characters)` : text;

/** A card with a text as it is, such as JSON, and a button to copy it. */
export const block = (title, text) =>
  h(
    "section",
    { class: "card", "aria-label": title },
    h("div", { class: "card-head" }, h("h2", {}, title), copyButton("Copy", () => text, { "aria-label": `Copy ${title.toLowerCase()}` })),
    h("pre", { class: "code", tabindex: "0", "aria-label": title }, shortened(text)),
  );

/** A small button that copies a text. textOf: returns it. */
export const copyButton = (name, textOf, attributes = {}) =>
  button([icon("copy"), name], () => attempt("Copy", () => copy(textOf()), "Copied"), { kind: "small quiet", ...attributes });

async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers offer no clipboard to pages that are served over HTTP from another machine.
    const focused = document.activeElement;
    const area = h("textarea", { class: "unseen", "aria-hidden": "true" }, text);
    (focused.closest("dialog") ?? document.body).append(area);
    area.select();
    const isCopied = document.execCommand("copy");
    area.remove();
    focused.focus();
    if (!isCopied) throw new Error("this browser does not allow access to the clipboard");
  }
}

/** Links to the first page of a list and to the next one, if there are any. query: the filter. */
export const pages = (parts, { next, cursor, query = {} }) =>
  (next || cursor) &&
  h(
    "nav",
    { class: "pages", "aria-label": "Pages" },
    cursor && h("a", { class: "button", href: to(parts, query) }, "First page"),
    next && h("a", { class: "button", href: to(parts, { ...query, cursor: next }) }, "Next page"),
  );

/** A form that opens one item of a view by its name. name: of the field; attributes: of the field, too. open: gets the text. */
export function finder(view, name, attributes, open = (text) => go([view, text])) {
  const called = h("input", { name: "called", required: true, placeholder: name, "aria-label": name, ...attributes });
  const submit = (event) => {
    event.preventDefault();
    open(new FormData(event.currentTarget).get("called").trim());
  };
  return h("form", { class: "finder", onsubmit: submit, "aria-label": "Open by name" }, called, h("button", { class: "button" }, "Go"));
}

/** A label around a field, with a hint. */
export function field(name, input, hint = "") {
  input.id ||= `field-${(lastId += 1)}`;
  if (hint) input.setAttribute("aria-describedby", `${input.id}-hint`);
  return h(
    "div",
    { class: "field" },
    h("label", { for: input.id }, name),
    input,
    hint && h("span", { class: "hint", id: `${input.id}-hint` }, hint),
  );
}

/**
 * The values of number fields and checkboxes by their names, for a request that replaces all settings. Fields that the
 * user has not edited get their `latest` values, so other clients' changes stay. An empty field is null.
 */
export function editedOver(latest, inputs) {
  function valueIn(input) {
    if (input.type === "checkbox") return input.checked === input.defaultChecked ? latest[input.name] : input.checked;
    if (input.value === input.defaultValue) return latest[input.name];
    return input.value === "" ? null : Number(input.value);
  }
  return Object.fromEntries(inputs.map((input) => [input.name, valueIn(input)]));
}

/** A box that the user has to tick before a form is sent: {element, ask}. `ask("")` removes it. */
export function consent() {
  const element = h("div", {});
  function ask(text) {
    if (text === element.textContent) return;
    element.replaceChildren(...(text ? [h("label", { class: "check" }, h("input", { type: "checkbox", required: true }), text)] : []));
  }
  return { element, ask };
}

/** Show that reading failed. If no node answers, the header shows that already. */
export function complain(error) {
  if (!(error instanceof Unreachable)) toast(`Loading failed: ${error.message}`, "bad");
}

/** Show a message for some seconds. kind: "good" or "bad". */
export function toast(text, kind = "good") {
  const toasts = document.getElementById("toasts");
  for (const other of [...toasts.children]) if (other.firstChild.textContent === text) other.remove();
  const close = () => element.remove();
  const element = h(
    "div",
    { class: `toast ${kind}` },
    h("span", {}, text),
    h("button", { type: "button", class: "plain", "aria-label": "Dismiss", onclick: close }, icon("close")),
  );
  toasts.append(element);
  setTimeout(close, kind === "bad" ? TOAST_BAD_MS : TOAST_MS);
}

/** Run an action, show its outcome, and return whether it succeeded. name: of the action, for its error message. */
export async function attempt(name, action, good) {
  try {
    const result = await action();
    if (good) toast(typeof good === "function" ? good(result) : good);
    return true;
  } catch (error) {
    toast(failureText(name, error), "bad");
    return false;
  }
}

/** Send the action `verb` to the queue or schedule with this path. A node would create a queue that was deleted. */
export async function changeExisting(path, verb, body) {
  const isMissing = (query) => lookLatest(path, query).then(() => false, (error) => error.code === "queue_not_found");
  // The queue may be in another cluster than the chosen one. Any other failure must not prevent a pause.
  if (path.startsWith("/queues/") && (await isMissing({})) && (await isMissing({ cluster: "" }))) throw new Error("the queue was deleted meanwhile");
  return change("POST", `${path}/${verb}`, body);
}

/** Pauses or resumes a queue or schedule. one: {name, paused}; path: its own. */
export const pauseButton = ({ name, paused }, path, refresh, attributes = {}) =>
  button(
    paused ? "Resume" : "Pause",
    async () => {
      const verb = paused ? "resume" : "pause";
      if (await attempt(`${words(verb)} ${name}`, () => changeExisting(path, verb), `${name} is ${verb}d`)) refresh();
    },
    attributes,
  );

/** Ends the pause that a throttled job has caused in a queue. name: of the queue. */
export const endThrottlingButton = (name, refresh, attributes = {}) =>
  pauseButton({ name, paused: true }, `/queues/${encodeURIComponent(name)}`, refresh, { title: "end the pause that a throttled job has caused", "data-key": "resume", ...attributes });

/** `pauseButton` in a table, with the name for screen readers. */
export const pauseInRow = (one, path, refresh) => pauseButton(one, path, refresh, { "aria-label": `${one.paused ? "Resume" : "Pause"} ${one.name}`, kind: "small" });
