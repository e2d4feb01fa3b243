/** All queues, those in trouble first. */

import { fill, h } from "./dom.js";
import { count, pace, size, span } from "./format.js";
import { keepFresh } from "./live.js";
import { allOf, listing, most } from "./listing.js";
import { to } from "./router.js";
import { may } from "./session.js";
import { badge, complain, empty, endThrottlingButton, head, pauseInRow, table } from "./widgets.js";
import { enqueueButton } from "./enqueue.js";
import { quotas, sharedLimits } from "./limits.js";
import { isFailing, isThrottled, problemsOf, status } from "./status.js";

const COLUMNS = [
  { title: "Queue", by: "name" },
  { title: "Waiting", by: "waiting", number: true },
  { title: "In progress", by: "running", number: true },
  { title: "Dead", by: "dead", number: true },
  { title: "Oldest", by: "oldest", number: true, minor: true },
  { title: "Memory", by: "bytes", number: true, minor: true },
  { title: "Failed", by: "failed", number: true, minor: true },
  { title: "Enqueued", by: "enqueued", number: true, minor: true },
  { title: "Concluded", by: "concluded", number: true, minor: true },
  { title: "Actions", unseen: true, number: true, minor: true },
];

const failures = ({ rates }) => rates.failed + rates.leases_lost;
const age = (queue) => queue.oldest_age_seconds ?? 0;
const ORDERS = {
  worst: {
    title: "Worst first",
    // What fails now, then what has failed, then what waits longest.
    compare: (a, b) => isFailing(b.name) - isFailing(a.name) || failures(b) - failures(a) || b.jobs.DEAD - a.jobs.DEAD || age(b) - age(a) || b.depth - a.depth,
  },
  name: { title: "By name", compare: () => 0 },
  waiting: { title: "Most waiting", compare: most((queue) => queue.depth) },
  running: { title: "Most in progress", compare: most((queue) => queue.jobs.IN_PROGRESS) },
  dead: { title: "Most dead", compare: most((queue) => queue.jobs.DEAD) },
  oldest: { title: "Oldest job", compare: most(age) },
  bytes: { title: "Most memory", compare: most((queue) => queue.bytes ?? 0) },
  failed: { title: "Most failures", compare: most(failures) },
  enqueued: { title: "Most enqueued", compare: most((queue) => queue.rates.enqueued) },
  concluded: { title: "Most concluded", compare: most((queue) => queue.rates.concluded) },
};

export function show(main, { query, signal, kept }) {
  const acts = may("POST /queues/{name}/pause");
  const list = listing({
    one: "queue",
    parts: ["queues"],
    query,
    kept,
    orders: ORDERS,
    isDense: true,
    name: (queue) => queue.name,
    rows: (queues, sorting) => table("Queues", acts ? COLUMNS : COLUMNS.slice(0, -1), queues.map((queue) => ({ key: queue.name, faded: queue.isGone, cells: cells(queue, refresh).slice(0, acts ? undefined : -1) })), sorting),
    none: () => empty("No queues yet", "A queue exists as soon as a job names it."),
  });
  fill(main, head("Queues", { actions: [enqueueButton()] }), list.element, may("GET /quotas") && quotas(signal), may("GET /limits") && sharedLimits(signal));

  let queues = null;
  status.addEventListener("change", () => queues && list.update(queues), { signal });

  async function refresh() {
    try {
      queues = await allOf("/queues", "queues");
      if (!signal.aborted) list.update(queues);
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  keepFresh(refresh, { filter: {}, signal });
}

const MARKS = { throttled: ["PAUSED", "Throttled"], quota_full: ["DEAD", "Quota full"], queue_full: ["DEAD", "Full"], jobs_refused: ["DEAD", "Refuses jobs"] };

function marks({ name, limited_by: limits = {} }) {
  const codes = [...problemsOf(name).map((one) => one.code), "shared_throttled" in limits && "throttled"];
  return Object.keys(MARKS).filter((code) => codes.includes(code)).map((code) => [" ", badge(...MARKS[code])]);
}

const cells = (queue, refresh) => [
  [h("a", { class: "name whole", href: to(["queues", queue.name]) }, queue.name), queue.paused && [" ", badge("PAUSED")], ...marks(queue)],
  queue.name.endsWith(".transient") ? "–" : count(queue.depth),
  count(queue.jobs.IN_PROGRESS),
  queue.jobs.DEAD ? h("a", { class: "bad-text", href: to(["jobs"], { queue: queue.name, status: "DEAD" }) }, count(queue.jobs.DEAD)) : "0",
  queue.oldest_age_seconds === undefined ? "–" : span(Math.floor(queue.oldest_age_seconds)),
  size(queue.bytes),
  pace(failures(queue)),
  pace(queue.rates.enqueued),
  pace(queue.rates.concluded),
  !queue.isGone &&
    may("POST /queues/{name}/pause", queue.name) && [
      isThrottled(queue) && [endThrottlingButton(queue.name, refresh, { kind: "small", "aria-label": `Resume ${queue.name}` }), " "],
      pauseInRow(queue, `/queues/${encodeURIComponent(queue.name)}`, refresh),
    ],
];
