/** How all views show a job: the link to its task, its state in words, its duration, and short lists of jobs. */

import { h } from "./dom.js";
import { count, described, now, span, typed } from "./format.js";
import { to } from "./router.js";
import { may } from "./session.js";
import { badge, since, table, wrapped } from "./widgets.js";

/**
 * The colour and the words of a SCHEDULED job, by the reason for which it waits.
 * The nodes store a sleep like a wait for one answer with a timeout, so the name of `asleep` has to fit both.
 */
const WAITS = {
  backing_off: ["RETRYING", "Retrying"],
  asleep: ["SCHEDULED", "Sleeping or waiting"],
  answer: ["SCHEDULED", "Waiting for an answer"],
  step_retry: ["RETRYING", "Retrying a step"],
  children: ["SCHEDULED", "Waiting for children"],
  parked: ["RETRYING", "Parked"],
  delayed: ["SCHEDULED", "Delayed"],
};
const BLOCKS = { at_once: ["BLOCKED", "Waiting for its turn"] };

/** The colour and the words of a job's state. */
export const stateOf = ({ status, reason }) => ({ SCHEDULED: WAITS, BLOCKED: BLOCKS })[status]?.[reason] ?? [status];

export const stateBadge = (job) => badge(...stateOf(job));

/** The name of a task, as a link to its page if the caller may see that page. */
export function taskLink(type, attributes = {}) {
  const named = { class: "name", title: typed(type), ...attributes };
  if (!may("GET /history")) return h("span", named, wrapped(type));
  return h("a", { href: to(["tasks", type]), ...named }, wrapped(type));
}

export const jobLink = (id) => h("a", { class: "id", href: to(["jobs", String(id)]) }, `#${id}`);

/** The sum of a job's runs in seconds, with the present one. null: the job has not run, or the list does not say. */
export function secondsOf({ status, started_at: startedAt, finished_at: finishedAt, tries }) {
  if (tries && status !== "IN_PROGRESS") return tries.run_seconds;
  if (!startedAt) return null;
  const endMs = finishedAt ? Date.parse(finishedAt) : now();
  return (tries?.run_seconds ?? 0) + Math.max(0, endMs - Date.parse(startedAt)) / 1000;
}

export function duration(job) {
  const seconds = secondsOf(job);
  if (seconds === null) return "–";
  return job.tries?.is_partial ? `at least ${span(seconds)}` : span(seconds);
}

/** The attempts of a job in a queue that sets none. */
const NODES_ATTEMPTS = 5;

/** Whether `max_attempts` may be only the nodes' default, which a worker replaces at the job's first failure. */
export function mayGetMoreAttempts(job) {
  const hasFailed = Boolean(job.errors) || job.last_error !== undefined;
  return job.max_attempts === NODES_ATTEMPTS && !hasFailed && !job.own_values?.includes("max_attempts");
}

/** "2 of 25", or only "1" if the limit is not known yet. */
export const attemptOf = (job) =>
  mayGetMoreAttempts(job) ? count(job.attempt) : `${count(job.attempt)} of ${count(job.max_attempts)}`;

/** The node decides whether a job is failing. */
export const isFailing = (job) => Boolean(job.tries?.failing_since);

/** Whether the errors of a job's attempts are over. */
export function hasRecovered(job) {
  if (job.finished_at) return job.status === "CONCLUDED";
  return Boolean(job.tries) && !job.dead_letter_source && !isFailing(job);
}

const COLUMNS = [
  { title: "Job" },
  { title: "State" },
  { title: "Arguments or error", rest: true, minor: true },
  { title: "Ran", number: true },
  { title: "Created", number: true },
];

/** A short list of jobs from a request with `preview`. actionOf: returns the button of a job. */
export function jobTable(caption, jobs, actionOf = null) {
  const cellsOf = (job) => [
    jobLink(job.id),
    stateBadge(job),
    [actionOf?.(job), about(job)],
    duration(job),
    since(job.created_at),
  ];
  const rows = jobs.map((job) => ({ key: job.id, cells: cellsOf(job) }));
  return table(caption, COLUMNS, rows, { isSteady: Boolean(actionOf), isFeed: true });
}

function about({ payload, ...job }) {
  const error = job.tries?.error ?? job.last_error;
  if (error && !hasRecovered(job)) return h("span", { class: "clip code bad-text" }, described(error));
  return h("span", { class: "clip code" }, payload === "null" ? "" : described(payload));
}
