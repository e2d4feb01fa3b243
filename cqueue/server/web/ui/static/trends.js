/** Charts of the last hour or day, which the nodes keep: rates, depth, and how long jobs waited and ran. */

import { look } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { now, rate, short, span, zone } from "./format.js";
import { keepFresh } from "./live.js";
import { go, to } from "./router.js";
import { may } from "./session.js";

const EVERY_MS = 10_000;
const PARTIAL_S_MIN = 15;
const SHOWN_MIN = 10;
const HOUR_MS = 3_600_000;
const RANGES = { hour: "Hour", day: "Day" };
const TIMES = [
  { name: "p95", title: "95 % within", colour: "--amber" },
  { name: "median", title: "Median", colour: "--blue" },
];
const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });

/** The chosen range of an address: "hour" or "day". */
export const rangeOf = (query) => (query.get("range") === "day" ? "day" : "hour");

/** The same for views that prefer the day. A cluster without jobs from before the last three hours shows the hour. */
export async function fittingRange(query) {
  if (query.has("range")) return rangeOf(query);
  const { buckets } = await look("/history", { range: "day" }).catch(() => ({ buckets: [] }));
  return buckets.slice(0, -6).some(hasJobs) ? "day" : "hour";
}

/** The figures of a bucket or series as the page shows them: with the failed tries of steps, and with all runs of a job. */
export const ofAllTries = (one) => ({ ...one, failed: one.failed + (one.step_tries ?? 0), run_seconds: one.total_run_seconds ?? one.run_seconds });

const hasJobs = (bucket) => bucket.enqueued || bucket.concluded || bucket.failed || bucket.depth;

/** Links to the ranges of a view. query: what else its address has. */
export const ranges = (parts, chosen, query = {}) =>
  h("nav", { class: "switch", "aria-label": "Period" }, Object.entries(RANGES).map(([range, title]) => h("a", { href: to(parts, { ...query, range }), "aria-current": range === chosen && "true" }, title)));

/** An element with four charts, which keep themselves up to date. filter: {queue, type} or {}. */
export function trends(filter, range, signal) {
  const time = (seconds) => new Date(1000 * seconds).toISOString();
  const listJobs = (fromS, beforeS) => go(["jobs"], { ...filter, changed_from: time(fromS), changed_before: time(beforeS) });
  const options = { signal, isDay: range === "day", onPeriod: may("GET /jobs") ? listJobs : null };
  /** Below one job a second, counts say more than rates. */
  let isQuiet = false;
  const speed = chart(
    "Jobs per second",
    [
      { name: "enqueued", title: "Enqueued", colour: "--blue" },
      { name: "concluded", title: "Concluded", colour: "--green" },
      { name: "failed", title: "Failed", colour: "--red" },
    ],
    { format: (jobs) => (isQuiet ? short(jobs) : rate(jobs)), whole: true, isLastOpen: true, ...options },
  );
  const depth = chart("Waiting jobs", [{ name: "depth", title: "Waiting", colour: "--violet", area: true }], { format: short, whole: true, ...options });
  const waited = chart("Waiting time", TIMES, { format: (seconds) => span(seconds), isTime: true, hasNote: true, ...options });
  const ran = chart("Run time", TIMES, { format: (seconds) => span(seconds), isTime: true, hasNote: true, ...options });

  function draw({ buckets: all, step_seconds: step }) {
    // A new cluster has no figures from before its first job.
    const first = all.findIndex(hasJobs);
    const buckets = all.slice(Math.max(0, Math.min(first, all.length - SHOWN_MIN))).map(ofAllTries);
    const time = buckets.map((one) => Date.parse(one.at) / 1000);
    // The last bucket is not over yet; at its start it says little.
    const seconds = time.map((at) => Math.min(step, now() / 1000 - at));
    const perSecond = (name) => buckets.map((one, at) => (seconds[at] < PARTIAL_S_MIN ? null : one[name] / seconds[at]));
    isQuiet = buckets.every((one) => Math.max(one.enqueued, one.concluded, one.failed) < step);
    const jobs = (name) => (isQuiet ? buckets.map((one) => one[name]) : perSecond(name));
    const unit = isQuiet ? (range === "day" ? "half hour" : "minute") : "second";
    speed.draw({ time, enqueued: jobs("enqueued"), concluded: jobs("concluded"), failed: jobs("failed") }, "", `Jobs per ${unit}`);
    depth.draw({ time, depth: buckets.map((one) => one.depth) });
    for (const [one, name] of [[waited, "wait_seconds"], [ran, "run_seconds"]]) {
      const column = (part) => buckets.map((bucket) => bucket[name]?.[part] ?? null);
      one.draw({ time, median: column("median"), p95: column("p95") }, slowest(buckets, name, range));
    }
  }

  async function refresh() {
    try {
      const history = await look("/history", { ...filter, range });
      if (!signal.aborted) draw(history);
    } catch {
      // The view itself reports errors.
    }
  }

  if (may("GET /history")) keepFresh(refresh, { everyMs: EVERY_MS, signal });
  return h("div", { class: "two", "data-own": true }, [speed, depth, ran, waited].map((one) => one.element), h("p", { class: "hint across" }, `Times are in ${zone()}. The last interval is not over yet.`, options.onPeriod && " Click a chart, or drag across it, to list the jobs of that period."));
}

/** "Slowest hour: yesterday, 14:00 to 15:00, 95 % within 12 s"; of an hour, the slowest minute. */
function slowest(buckets, name, range) {
  const stepMs = range === "day" ? HOUR_MS : 60_000;
  const worst = new Map();
  for (const bucket of buckets) {
    const seconds = bucket[name]?.p95;
    const fromMs = Math.floor(Date.parse(bucket.at) / stepMs) * stepMs;
    if (seconds !== undefined && seconds !== null) worst.set(fromMs, Math.max(seconds, worst.get(fromMs) ?? 0));
  }
  const [found] = [...worst].sort(([, one], [, other]) => other - one);
  if (!found) return name === "run_seconds" ? "No job was concluded." : "No run has ended.";
  const [fromMs, seconds] = found;
  const day = new Date(fromMs).toDateString() === new Date(now()).toDateString() ? (range === "day" ? "today, " : "") : "yesterday, ";
  const times = range === "day" ? `${CLOCK.format(fromMs)} to ${CLOCK.format(fromMs + stepMs)}` : CLOCK.format(fromMs);
  return `Slowest ${range === "day" ? "hour" : "minute"}: ${day}${times} ${zone()}, 95 % within ${span(seconds)}`;
}
