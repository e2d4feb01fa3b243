/** The filters by status on the Jobs page, each with the number of jobs that it would show. */

import { look } from "./api.js";
import { h } from "./dom.js";
import { STATUSES } from "./filter.js";
import { short } from "./format.js";
import { badge } from "./widgets.js";

/** Kinds of jobs, by the name of their filter, with their colour. Each excludes all other chips. */
const KINDS = {
  failed: ["DEAD", "Has failed", "Jobs with a failed attempt, within the period if one is chosen"],
  failing: ["RETRYING", "Retrying", "Unfinished jobs without progress since a failed attempt or step"],
  asleep: [
    "SCHEDULED",
    "Waiting at a step",
    "Jobs that sleep, or wait for an answer, for children or for the retry of a step",
  ],
  parked: ["RETRYING", "Parked", "Jobs that the code of the workers cannot continue"],
};
/** For how long one refresh lets the node search. The remaining chips then have no number. */
const COUNT_MS = 1_000;

/** The chips of a form. onChange: gets the event of a click. */
export function chips(onChange) {
  function onchange(event) {
    const { form, name } = event.currentTarget;
    for (const box of form.querySelectorAll(".chip input")) if (box.name !== name) box.checked = false;
    onChange(event);
  }
  const chip = (name, value, text, title) =>
    h(
      "label",
      { class: "chip", title },
      h("input", { type: "checkbox", name, value, onchange }),
      text,
      h("span", { class: "chip-count", "data-of": name === "status" ? value : name }),
    );
  return h(
    "fieldset",
    { class: "chips" },
    h("legend", { class: "unseen" }, "Status"),
    STATUSES.map((status) => chip("status", status, badge(status))),
    Object.entries(KINDS).map(([name, [colour, text, title]]) => chip(name, "true", badge(colour, text), title)),
  );
}

/** The last numbers, and the other filters under which they were counted. They spare a click on a chip a flicker. */
let last = { key: "", numbers: {} };

/**
 * Show on each chip how many jobs it has under the form's other filters. A search for text is too costly for that.
 * listed: a promise of the list of jobs, which the counting must not slow down.
 */
export async function showCounts(form, filter, listed, signal) {
  const others = Object.fromEntries(Object.entries(filter).filter(([name]) => name !== "status" && !KINDS[name]));
  const key = JSON.stringify(others);
  const draw = () => {
    for (const place of form.querySelectorAll(".chip-count")) place.textContent = last.numbers[place.dataset.of] ?? "";
  };
  if (last.key === key) draw();
  await listed;
  // The list of jobs shows the errors of requests.
  const numbers = others.text ? {} : await numbersOf(others, signal).catch(() => ({}));
  if (signal.aborted) return;
  last = { key, numbers };
  draw();
}

async function numbersOf({ queue, ...others }, signal) {
  const { queues } = await look("/jobs/stats");
  const names = Object.keys(queues).filter((name) => (queue ? name === queue : !name.endsWith(".transient")));
  const totalOf = (status) => names.reduce((sum, name) => sum + (queues[name][status] ?? 0), 0);
  const untilMs = performance.now() + COUNT_MS;
  const search = async (query) => {
    if (signal.aborted || performance.now() > untilMs) return "";
    const { matched, next } = await look("/jobs/count", {
      ...others,
      ...query,
      queue,
      transient: queue ? null : false,
    });
    return `${short(matched)}${next ? "+" : ""}`;
  };
  const isNarrowed = Object.keys(others).length > 0;
  const numbers = {};
  for (const kind of Object.keys(KINDS)) numbers[kind] = await search({ [kind]: true });
  for (const status of STATUSES) numbers[status] = isNarrowed ? await search({ status }) : short(totalOf(status));
  return numbers;
}
