/** The overview's table of the first queues in the last hour or day, in the order of any column. */

import { h } from "./dom.js";
import { enqueueButton } from "./enqueue.js";
import { count, span } from "./format.js";
import { to } from "./router.js";
import { isFailing, statusNow } from "./status.js";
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

/** order: that of a column. Without one, queues that fail now come first, then what failed most. */
function sorted(series, order) {
  if (order === "name") return series.toSorted((a, b) => (a.queue ?? "").localeCompare(b.queue ?? ""));
  const column = FIGURES.find((one) => one.by === order);
  if (column) return series.toSorted((a, b) => (column.of(b) ?? -1) - (column.of(a) ?? -1));
  const problems = statusNow()?.problems ?? [];
  const failing = problems.filter((one) => one.code === "failing").map((one) => one.subject);
  const place = (one) => (failing.includes(one.queue) ? failing.indexOf(one.queue) : failing.length);
  return series.toSorted(
    (a, b) =>
      place(a) - place(b) ||
      isFailing(b.queue ?? "") - isFailing(a.queue ?? "") ||
      b.failed - a.failed ||
      b.depth - a.depth,
  );
}

/** The content of the table's card. onSort: gets the order of the column that the user has clicked. */
export function seriesList(series, { order, range }, onSort) {
  const head = h(
    "div",
    { class: "card-head" },
    h("h2", {}, range === "day" ? "The last day" : "The last hour"),
    h("a", { href: to(["tasks"], { range }) }, "By task"),
  );
  if (series.length === 0) {
    const first = h("p", {}, enqueueButton("Enqueue the first job"));
    return [head, empty("No jobs yet", "A queue exists as soon as a job names it.", first)];
  }
  const nameOf = (one) => {
    if (one.queue === null) return "others"; // Rare ones are counted together.
    return h("a", { class: "name", href: to(["queues", one.queue], { range }) }, wrapped(one.queue));
  };
  const figuresOf = (one) => FIGURES.map(({ of, shown }) => (of(one) === undefined ? "–" : shown(of(one))));
  const listed = sorted(series, order).slice(0, QUEUES_SHOWN);
  const rows = listed.map((one) => ({ key: one.queue ?? "", cells: [nameOf(one), ...figuresOf(one)] }));
  const columns = [{ title: "Queue", by: "name" }, ...FIGURES.map((column) => ({ ...column, number: true }))];
  return [head, table(order ? "Queues" : "Worst first", columns, rows, { by: order, onSort })];
}
