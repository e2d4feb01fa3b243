/** One queue: its jobs, its figures and failures, its settings, and what can be done to it. */

import { change, look } from "./api.js";
import { chooseThatHas } from "./clusters.js";
import { openDialog, UNCHECKED } from "./dialog.js";
import { fill, h } from "./dom.js";
import { count, many, pace, span, words } from "./format.js";
import { taskLink } from "./job-parts.js";
import { keepFresh } from "./live.js";
import { go, to } from "./router.js";
import { may } from "./session.js";
import { badge, button, complain, empty, endThrottlingButton, facts, head, pauseButton, table, toast } from "./widgets.js";
import { ask, moveBackButton } from "./bulk.js";
import { busiestKeys } from "./busiest-keys.js";
import { enqueueButton } from "./enqueue.js";
import { configure } from "./queue-settings.js";
import { byCause, isThrottled, limitsOf, problemRow, problemsOf, status } from "./status.js";
import { rangeOf, ranges, trends } from "./trends.js";

/** Problems that this view shows together with what to do about them. */
const SHOWN_ELSEWHERE = ["queue_paused", "key_paused", "jobs_dead"];

export function show(main, { parts, query, signal }) {
  const name = parts[1];
  const path = `/queues/${encodeURIComponent(name)}`;
  if (!may("GET /queues/{name}", name)) {
    fill(main, head(name, { above: crumb() }), empty("Not permitted", "Your token does not allow access to this queue."));
    return;
  }
  const range = rangeOf(query);
  const charts = trends({ queue: name }, range, signal);
  const wrong = h("div", { class: "wrong-now", "data-own": true });
  const keys = busiestKeys(name, path, signal);
  let seen = null;
  const drawWrong = () => seen && fill(wrong, troubles(seen.queue));

  async function refresh() {
    try {
      const queue = await look(path);
      const letters = may("GET /jobs") ? await deadLetters(queue) : [];
      if (signal.aborted) return;
      seen = { queue, letters };
      drawWrong();
      fill(main, view(queue, path, { letters, range, wrong, keys, charts, refresh }));
    } catch (error) {
      if (signal.aborted) return;
      if (error.code === "queue_not_found") {
        if ((await chooseThatHas(path)) || signal.aborted) return;
        fill(main, head(name, { above: crumb() }), empty("Queue not found", "A queue exists only once it has a job or its own settings.", enqueueButton("Enqueue a job", { queue: name })));
      } else complain(error);
    }
  }

  fill(main, head(name, { above: crumb() }));
  status.addEventListener("change", drawWrong, { signal });
  keepFresh(refresh, { filter: { queue: name }, signal });
}

const crumb = () => h("a", { class: "crumb", href: to(["queues"]) }, "Queues");

const SOURCES_MAX = 3;

/** The dead letters of this queue, or those that others moved here: [{source, jobs}]. */
async function deadLetters(queue) {
  let sources = queue.settings.dead_letter_queue && queue.totals.died ? [queue.name] : [];
  if (!sources.length && queue.jobs.QUEUED) {
    const { jobs } = await look("/jobs", { queue: queue.name, status: "QUEUED", order: "newest", payload: false });
    sources = [...new Set(jobs.map((job) => job.dead_letter_source).filter(Boolean))].slice(0, SOURCES_MAX);
  }
  const counts = await Promise.all(sources.map((source) => look("/jobs/count", { dead_letter_source: source, status: ["QUEUED", "SCHEDULED", "BLOCKED"] })));
  return sources.map((source, at) => ({ source, jobs: counts[at].matched })).filter(({ jobs }) => jobs);
}

/** What is wrong with a queue. */
function troubles({ name }) {
  const problems = problemsOf(name).filter((one) => !SHOWN_ELSEWHERE.includes(one.code));
  return problems.length > 0 && h("ol", { class: "card troubles", "aria-label": "Problems" }, byCause(problems).map((group) => problemRow(group)));
}

function view(queue, path, { letters, range, wrong, keys, charts, refresh }) {
  return [
    head(queue.name, {
      above: crumb(),
      beside: [queue.paused && badge("PAUSED"), ranges(["queues", queue.name], range)],
      actions: [
        enqueueButton("Enqueue", { queue: queue.name }),
        may("POST /queues/{name}/resume", queue.name) && isThrottled(queue) && endThrottlingButton(queue.name, refresh, { kind: "primary" }),
        may("POST /queues/{name}/pause", queue.name) && pauseButton(queue, path, refresh),
        may("POST /jobs/redrive", queue.name) && queue.jobs.DEAD > 0 && button("Redrive…", () => ask("redrive", { queue: queue.name }, refresh)),
        may("POST /jobs/purge", queue.name) && button("Purge…", () => ask("purge", { queue: queue.name }, refresh), { kind: "danger-quiet" }),
        may("DELETE /queues/{name}", queue.name) && button("Delete…", () => remove(queue, path), { kind: "danger-quiet" }),
      ],
    }),
    queue.paused && h("p", { class: "callout" }, "This queue is paused: it delivers no jobs. Jobs in progress continue, and new jobs can be enqueued."),
    letters.map(({ source, jobs }) =>
      h("p", { class: "callout row", "data-key": source }, h("a", { href: to(["jobs"], { dead_letter_source: source }) }, `${many(jobs, "dead letter")} of ${source}`), moveBackButton({ dead_letter_source: source }, jobs, refresh, { kind: "small" })),
    ),
    wrong,
    h("section", { class: "tiles compact", "aria-label": "Jobs by status" }, Object.entries(queue.jobs).map(([status, jobs]) => statusTile(queue.name, status, jobs))),
    keys,
    charts,
    h(
      "div",
      { class: "two" },
      h(
        "section",
        { class: "card" },
        h("div", { class: "card-head" }, h("h2", {}, "Events"), may("GET /failures") ? h("a", { href: to(["failures"], { search: queue.name }) }, "Failures") : h("span", { class: "hint" }, "since the queue was created")),
        table("Events", [{ title: "Event" }, { title: "Jobs", number: true }, { title: "Now", number: true }], happened(queue)),
      ),
      settings(queue, path, refresh),
    ),
  ];
}

const statusTile = (name, status, jobs) =>
  h("a", { class: "tile", "data-key": status, href: to(["jobs"], { queue: name, status }) }, h("span", { class: "tile-title" }, badge(status)), h("span", { class: "tile-value" }, count(jobs)));

const happened = (queue) =>
  Object.entries(queue.totals).map(([name, jobs]) => ({ key: name, cells: [words(name), count(jobs), name in queue.rates ? pace(queue.rates[name]) : "–"] }));

function settings(queue, path, refresh) {
  const set = queue.settings;
  const labels = Object.entries(set.labels);
  const backoff = `${set.backoff.kind}, ${span(set.backoff.seconds)} to ${span(set.backoff.cap_seconds)}`;
  const priorities = Object.entries(set.priorities).map(([type, priority], at) => [at > 0 && ", ", taskLink(type), ` ${priority}`]);
  return h(
    "section",
    { class: "card", "aria-label": "Settings" },
    h("div", { class: "card-head" }, h("h2", {}, "Settings"), may("PATCH /queues/{name}", queue.name) && button("Change…", () => configure(queue, path, refresh), { kind: "small" })),
    facts([
      ["In progress at most", set.max_in_progress ? `${count(set.max_in_progress)} jobs` : "no limit"],
      ["Delivered at most", set.rate_per_second ? `${set.rate_per_second} a second${set.rate_burst ? `, ${count(set.rate_burst)} at once` : ""}` : "no limit"],
      (set.cost_per_second > 0 || queue.cost_rate > 0) && ["Cost", `${count(Math.round(queue.cost_rate))} a second used, of ${set.cost_per_second ? count(set.cost_per_second) : "any amount"}`],
      limitsOf(queue) && ["Held back by", limitsOf(queue)],
      ["Per limit key", [set.key_cost_per_second && `a cost of ${count(set.key_cost_per_second)} a second`, set.key_max_in_progress && `${count(set.key_max_in_progress)} in progress`, set.key_rate_per_second && `${set.key_rate_per_second} a second${set.key_rate_burst ? `, ${count(set.key_rate_burst)} at once` : ""}`].filter(Boolean).join("; ") || "no limit"],
      ["Weights of fairness keys", Object.entries(set.fairness_weights).map(([key, weight]) => `${key} ${weight}`).join(", ") || "1 for all"],
      set.fairness_by === "time" && ["Fairness keys share", "the workers' time"],
      set.ageing_seconds && ["Priorities improve", `by one in ${span(set.ageing_seconds)}`],
      ["Waiting at most", set.max_depth ? `${count(set.max_depth)} jobs` : "no limit"],
      set.delay_seconds && ["Delay", span(set.delay_seconds)],
      set.expires_in_seconds && ["Expiry", span(set.expires_in_seconds)],
      set.wait_seconds && ["Consumers wait", span(set.wait_seconds)],
      ["Lease", span(set.lease_seconds)],
      ["Attempts", queue.unset?.includes("max_attempts") ? `not set: 25 with cqueue's workers, otherwise ${set.max_attempts}` : count(set.max_attempts)],
      ["Backoff", queue.unset?.includes("backoff") ? `not set: that of the task, otherwise ${backoff}` : backoff],
      ["Priorities", priorities.length > 0 ? priorities : "500 for all"],
      ["Lease token", set.require_lease_token ? "required" : "optional"],
      set.accept_late_conclude && ["Late conclusions", "accepted"],
      set.dead_letter_queue && ["Dead jobs move to", h("a", { href: to(["queues", set.dead_letter_queue]) }, set.dead_letter_queue)],
      ...(set.push_url ? [["Pushed to", `${set.push_url} (${words(queue.push?.state ?? "nothing_yet")})`]] : []),
      ...(queue.push?.last_error ? [["Last push error", queue.push.last_error]] : []),
      ["Finished jobs stay", `${span(set.retention_seconds)}, ${count(set.retention_jobs)} at most`],
      labels.length > 0 && ["Labels", h("span", { class: "tags" }, labels.map(([name, text]) => h("span", { class: "tag" }, `${name}:${text}`)))],
    ]),
  );
}

function remove(queue, path) {
  // It shows only the name, and the node refuses a queue with unfinished jobs.
  openDialog(UNCHECKED, () => ({
    kind: "danger",
    title: `Delete ${queue.name}?`,
    text: "The queue's settings, totals and finished jobs are deleted. A queue with unfinished jobs cannot be deleted. This cannot be undone.",
    submit: "Delete",
    onSubmit: async () => {
      await change("DELETE", path);
      toast(`${queue.name} is deleted`);
      go(["queues"]);
    },
  }));
}
