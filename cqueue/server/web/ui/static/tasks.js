/** All tasks of the last hour or day, first those that have clearly changed. */

import { look } from "./api.js";
import { changesOf } from "./changes.js";
import { fill, h, svg } from "./dom.js";
import { count, minute, percent, span } from "./format.js";
import { taskLink } from "./job-parts.js";
import { listing, most } from "./listing.js";
import { keepFresh } from "./live.js";
import { to } from "./router.js";
import { fittingRange, ofAllTries, ranges } from "./trends.js";
import { badge, complain, empty, head, table } from "./widgets.js";

const EVERY_MS = 10_000;
const SPARK_HEIGHT = 22;
/** The name under which the nodes count all tasks beyond the most used ones. No task has an empty name. */
const OTHERS = "";
const COLUMNS = [
  { title: "Task", by: "name" },
  { title: "Tries over time", minor: true },
  { title: "Concluded", by: "concluded", number: true, minor: true },
  { title: "Failed tries", by: "failed", number: true, minor: true },
  { title: "Of all tries", by: "share", number: true },
  { title: "Waiting", by: "waiting", number: true, minor: true },
  { title: "Run: median, 95 %", by: "slowest", number: true },
  { title: "Wait: median, 95 %", by: "waited", number: true, minor: true },
];

/** The share of a task's tries that have failed. A run that has reached a sleep or wait is a good try. */
export const shareOf = ({ failed, concluded, suspended = 0 }) =>
  failed ? failed / (failed + concluded + suspended) : 0;

const urgencyOf = ({ changes }) => changes.reduce((total, { kind }) => total + (kind === "failing" ? 2 : 1), 0);
const ORDERS = {
  changed: {
    title: "Changed first",
    compare: (a, b) => urgencyOf(b) - urgencyOf(a) || b.failed - a.failed || b.concluded - a.concluded,
  },
  name: { title: "By name", compare: () => 0 },
  concluded: { title: "Most concluded", compare: most((task) => task.concluded) },
  failed: { title: "Most failed tries", compare: most((task) => task.failed) },
  share: { title: "Highest share of failures", compare: most(shareOf) },
  waiting: { title: "Most waiting", compare: most((task) => task.depth) },
  slowest: { title: "Slowest", compare: most((task) => task.run_seconds?.p95 ?? -1) },
  waited: { title: "Longest wait", compare: most((task) => task.wait_seconds?.p95 ?? -1) },
};

/** The tasks of a range, each with its `changes`, and the start of the range in `from`. filter: {type} or {}. */
export async function tasksOf(range, filter = {}) {
  const { series, buckets } = await look("/history", { ...filter, range, by: "type", trend: true });
  const dated = (change) => ({ ...change, since: buckets[change.at].at });
  return series.map((task) => ({
    ...ofAllTries(task),
    from: buckets[0].at,
    type: task.type ?? OTHERS,
    changes: changesOf(task).map(dated),
  }));
}

export async function show(main, { query, signal, kept }) {
  fill(main, head("Tasks"));
  const range = await fittingRange(query);
  if (signal.aborted) return;
  const rowOf = (task) => ({ key: task.type, faded: task.isGone, cells: cellsOf(task, range) });
  const list = listing({
    one: "task",
    parts: ["tasks"],
    query,
    kept,
    orders: ORDERS,
    name: (task) => task.type,
    rows: (tasks, sorting) => table("Tasks", COLUMNS, tasks.map(rowOf), sorting),
    none: () => empty(`No jobs in the last ${range}`, "A task appears here as soon as one of its jobs is enqueued."),
  });
  fill(main, head("Tasks", { beside: [ranges(["tasks"], range, { order: query.get("order") })] }), list.element);

  async function refresh() {
    try {
      const tasks = await tasksOf(range);
      if (!signal.aborted) list.update(tasks);
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  keepFresh(refresh, { everyMs: EVERY_MS, signal });
}

const cellsOf = (task, range) => [
  [
    task.type === OTHERS ? "All rare tasks" : taskLink(task.type, { href: to(["tasks", task.type], { range }) }),
    task.changes.map(changeLine),
  ],
  task.trend ? sparkline(task.trend) : "",
  count(task.concluded),
  count(task.failed),
  task.failed ? h("span", { class: "bad-text" }, percent(shareOf(task))) : "0 %",
  count(task.depth),
  times(task.run_seconds),
  times(task.wait_seconds),
];

const times = (seconds) =>
  seconds ? [span(seconds.median), h("span", { class: "hint" }, `, ${span(seconds.p95)}`)] : "–";

/** "from 300 ms to 4 s, since 14:00 CET" */
export function changeWords({ kind, since, before, after }) {
  const format = kind === "failing" ? percent : span;
  const together = (text) => h("span", { class: "together" }, text);
  return ["from ", together(format(before)), " to ", together(format(after)), ", since ", minute(since)];
}

export function changeLine(change) {
  const mark = change.kind === "failing" ? badge("DEAD", "Fails more") : badge("RETRYING", "Slower");
  const words = h("span", { class: "hint" }, changeWords(change));
  return h("p", { class: "change", "data-key": change.kind }, mark, " ", words);
}

/** A bar for each period: the concluded jobs, and above them the failed tries. */
function sparkline({ concluded, failed: attempts, step_tries: ofSteps = [] }) {
  const failed = attempts.map((number, at) => number + (ofSteps[at] ?? 0));
  const highest = Math.max(1, ...concluded.map((jobs, at) => jobs + failed[at]));
  const heightOf = (jobs) => (jobs ? Math.max(1.5, (SPARK_HEIGHT * jobs) / highest) : 0);
  const bar = (at, below, jobs) => (jobs ? `M${at + 0.5} ${SPARK_HEIGHT - heightOf(below)}v${-heightOf(jobs)}` : "");
  return svg(
    "svg",
    {
      viewBox: `0 0 ${failed.length} ${SPARK_HEIGHT}`,
      preserveAspectRatio: "none",
      class: "spark",
      "aria-hidden": "true",
    },
    svg("path", { class: "axis", d: `M0 ${SPARK_HEIGHT}h${failed.length}` }),
    svg("path", { "data-status": "CONCLUDED", d: concluded.map((jobs, at) => bar(at, 0, jobs)).join("") }),
    svg("path", { "data-status": "DEAD", d: failed.map((jobs, at) => bar(at, concluded[at], jobs)).join("") }),
  );
}
