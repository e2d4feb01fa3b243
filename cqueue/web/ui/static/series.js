/** The overview's table of the last hour or day: all types, or the first queues, in the order of any column. */

import { h } from "./dom.js";
import { enqueueButton } from "./enqueue.js";
import { count, span, words } from "./format.js";
import { to } from "./router.js";
import { statusNow } from "./status.js";
import { empty, table, wrapped } from "./widgets.js";

/** The view Queues has all queues. */
const QUEUES_SHOWN = 8;
const upTo = (seconds) => `up to ${span(seconds)}`;
const failures = (number) => (number ? h("span", { class: "bad-text" }, count(number)) : "0");
const FIGURES = [
  { title: "Waiting", by: "waiting", of: (one) => one.depth, shown: count },
  { title: "Failed", by: "failed", of: (one) => one.failed, shown: failures },
  { title: "Concluded", by: "concluded", of: (one) => one.concluded, shown: count, minor: true },
  { title: "95 % waited", by: "waited", of: (one) => one.wait_seconds?.p95, shown: upTo, minor: true },
  { title: "95 % ran", by: "slowest", of: (one) => one.run_seconds?.p95, shown: upTo },
];

/** by: "queue" or "type". order: that of a column. Without one, queues that fail now come first, then what failed most. */
export function sorted(series, by, order) {
  if (order === "name") return series.toSorted((a, b) => (a[by] ?? "").localeCompare(b[by] ?? ""));
  const column = FIGURES.find((one) => one.by === order);
  if (column) return series.toSorted((a, b) => (column.of(b) ?? -1) - (column.of(a) ?? -1));
  const problems = by === "queue" ? (statusNow()?.problems ?? []) : [];
  const failing = problems.filter((one) => one.code === "failing").map((one) => one.subject);
  const place = (one) => (failing.includes(one.queue) ? failing.indexOf(one.queue) : failing.length);
  return series.toSorted((a, b) => place(a) - place(b) || b.failed - a.failed || b.depth - a.depth);
}

/** The content of the table's card. onSort: gets the order of the column that the user has clicked. */
export function seriesList(series, { by, order, range }, onSort) {
  const link = (group, text) =>
    h("a", { href: to([], { range, by: group, order }), "aria-current": by === group && "true" }, text);
  const head = h(
    "div",
    { class: "card-head" },
    h("h2", {}, range === "day" ? "The last day" : "The last hour"),
    h("nav", { class: "switch", "aria-label": "Groups" }, link("queue", "Queues"), link("type", "Types")),
  );
  if (series.length === 0) {
    const first = h("p", {}, enqueueButton("Enqueue the first job"));
    return [head, empty("No jobs yet", "A queue exists as soon as a job names it.", first)];
  }
  const nameOf = (one) => {
    if (one[by] === null) return "others"; // Rare ones are counted together.
    const href = by === "queue" ? to(["queues", one.queue], { range }) : to([], { range, by, order, type: one.type });
    return h("a", { class: "name", href }, wrapped(one[by]));
  };
  const figuresOf = (one) => FIGURES.map(({ of, shown }) => (of(one) === undefined ? "–" : shown(of(one))));
  const listed = sorted(series, by, order).slice(0, by === "queue" ? QUEUES_SHOWN : undefined);
  const rows = listed.map((one) => ({ key: one[by] ?? "", cells: [nameOf(one), ...figuresOf(one)] }));
  const columns = [{ title: words(by), by: "name" }, ...FIGURES.map((column) => ({ ...column, number: true }))];
  return [head, table(order ? `${words(by)}s` : "Worst first", columns, rows, { by: order, onSort })];
}
