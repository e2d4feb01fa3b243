/**
 * The problems that GET /status lists, for the overview, queues and the browser's tab.
 *
 * It is read in the background as well, but less often: the tab shows an outage while the user does something else.
 */

import { cluster, isElsewhere, look, wire } from "./api.js";
import { h } from "./dom.js";
import { clock, count, minute, words } from "./format.js";
import { health } from "./health.js";
import { taskLink } from "./job-parts.js";
import { to } from "./router.js";

const EVERY_MS = 5_000;
const HIDDEN_MS = 30_000;
/** A slow answer is asked for less often, so that it takes a small part of the node's time. */
const PAUSE_RATIO = 20;
const PAUSE_MS_MAX = 15_000;

/** "change": there is a new status. "stale": a queue has changed. */
export const status = new EventTarget();

let latest = null;

/** The newest answer of GET /status; null: there is none yet, or the node cannot give one. */
export const statusNow = () => latest;

/** Begin, also before the page knows what the caller may do. */
export async function follow() {
  let wake = () => {};
  let isStale = false;
  for (const what of ["node", "chosen"]) wire.addEventListener(what, () => wake());
  status.addEventListener("stale", () => {
    isStale = true;
    wake();
  });
  health.addEventListener("change", () => wake());
  document.addEventListener("visibilitychange", () => document.hidden || wake());
  for (;;) {
    const begunMs = performance.now();
    isStale = false;
    try {
      // Unless the user has chosen another cluster, the status is that of all.
      latest = await look("/status", isElsewhere() ? {} : { cluster: "" });
    } catch (error) {
      // If no node answers, the last status stays, and the header shows that it is old.
      if (error.status === 403) return;
      if (error.code === "no_leader") latest = null;
    }
    status.dispatchEvent(new Event("change"));
    if (isStale) continue; // The response may be older than the change.
    const tookMs = performance.now() - begunMs;
    await new Promise((settle) => {
      wake = settle;
      setTimeout(settle, Math.max(document.hidden ? HIDDEN_MS : EVERY_MS, Math.min(PAUSE_RATIO * tookMs, PAUSE_MS_MAX)));
    });
  }
}

/** Whether an entry of the status is about another cluster than the views are. */
const isOfOther = (one) => Boolean(one.cluster) && one.cluster !== cluster();

/** The address of a view, in the cluster that an entry of the status is about. */
const within = (one, parts, query) => `${isOfOther(one) ? `${location.pathname}?chosen=${one.cluster}` : ""}${to(parts, query)}`;

/** After a number of dead jobs: "+" if the node had no time to count all. */
export const orMore = () => (latest?.is_partial ? "+" : "");

/** The problems of a queue of the cluster that the views are about, with those of its quotas. */
export const problemsOf = (queue) =>
  (latest?.problems ?? []).filter((one) => !isOfOther(one) && (one.scope === "quota" ? matches(one.subject, queue) : one.scope === "queue" && one.subject === queue));

/** Whether jobs of a queue fail now, or wait for a retry. */
export const isFailing = (queue) => problemsOf(queue).some((one) => ["failing", "jobs_retrying"].includes(one.code));

const matches = (pattern, name) => new RegExp(`^${pattern.replace(/[^\w*]/g, "\\$&").replace(/\*+/g, ".*")}$`).test(name);

/** Replaces the node's advice where that names a command or a flag for which this page has a button. */
const BUTTONS = {
  failing: "Fix the cause of the errors. If jobs have died, open them and press Redrive.",
  jobs_dead: "Fix the cause of the errors. Then open the jobs, and press Redrive or Purge.",
  jobs_retrying: "Fix the cause of the error. The jobs are then retried after their backoff, or when you open Retrying and press Run now.",
  jobs_parked: "If the reason names a remedy, as for an erased child or a token, follow it. Otherwise deploy the code or key that the jobs need, or roll back. They are tried again by themselves, or when you open them and press Run now.",
};

const RAISE_DEPTH = ["cqueue configure", "Add consumers, or open the queue and raise this limit in its settings."];
/** The same for a backlog, but only if the advice names this command. If a failing task holds the slots, it does not. */
const BACKLOG_BUTTONS = {
  jobs_expired: ["cqueue redrive", "Add consumers. Then open the jobs, and press Redrive or Purge."],
  queue_full: RAISE_DEPTH,
  queue_nearly_full: RAISE_DEPTH,
};

function buttonAdvice({ code, advice }) {
  const [command, text] = BACKLOG_BUTTONS[code] ?? ["", BUTTONS[code]];
  return advice.includes(command) ? text : undefined;
}

const SUBJECTS_SHOWN = 3;

/** Problems have one cause if their errors differ only in long numbers, or if they name no jobs and say the same. */
const causeOf = (one) => one.error?.replace(/\d{4,}/g, "") || (jobsOf(one) ? `${one.code} ${one.subject} ${one.message}` : one.message);

/** The problems in groups that have one cause. */
export const byCause = (problems) => [...Map.groupBy(problems, (one) => `${one.cluster}/${causeOf(one)}`).values()];

/** One line for a group of problems, in the words of the node, with the rest folded away. actionOf: returns a problem's button. */
export function problemRow(group, actionOf = () => null) {
  const [first, ...others] = group;
  const subjects = [...new Map(group.map((one) => [one.subject, one])).values()];
  const more = subjects.length > SUBJECTS_SHOWN && ` and ${count(subjects.length - SUBJECTS_SHOWN)} more`;
  return h(
    "li",
    { class: first.severity === "critical" ? "trouble bad" : "trouble", "data-key": [first.cluster, first.code, first.subject].join("/"), "data-code": first.code },
    h("p", { class: "trouble-line" }, h("span", {}, `${first.scope.replace("_", " ")} `, subjects.slice(0, SUBJECTS_SHOWN).map((one, at) => [at > 0 && ", ", subjectOf(one)]), more), " ", h("span", {}, messageOf(first)), first.error && [" ", h("a", { class: "error-line", href: jobsOf(first) }, first.error)]),
    h("div", { class: "actions" }, subjects.length === 1 && group.map(actionOf).find(Boolean)),
    h("details", {}, h("summary", {}, "Details"), adviceOf(first), others.map((one) => [h("p", { class: "detail" }, subjectOf(one), " ", messageOf(one)), one.advice !== first.advice && adviceOf(one)]), subjects.length > 1 && actionRows(subjects, actionOf)),
  );
}

/** A line with a button for each of these problems that has one. */
function actionRows(problems, actionOf) {
  const rowOf = (one) => h("p", { class: "detail row", "data-key": one.subject }, actionOf(one), one.subject);
  return h("div", { "data-steady": true }, problems.filter(actionOf).map(rowOf));
}

function subjectOf(one) {
  const view = { queue: ["queues", one.subject], quota: ["queues"], shared_limit: ["queues"] }[one.scope] ?? ["cluster"];
  return [one.subject && h("a", { class: "name", href: within(one, view) }, one.subject), isOfOther(one) && ` (${one.cluster})`].filter(Boolean);
}

const jobsOf = (one) => (one.job_id ? within(one, ["jobs", String(one.job_id)]) : one.jobs && within(one, ["jobs"], one.jobs));

/** A text of the node, in which backticks enclose commands and names. */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", { class: "code" }, part) : part));

/** The message leads to the problem's jobs, and the name of a task in it to that task. */
function messageOf(one) {
  const linked = (text) => (jobsOf(one) ? h("a", { href: jobsOf(one) }, withCode(text)) : withCode(text));
  const at = one.type && !isOfOther(one) ? one.message.indexOf(`type ${one.type}`) : -1;
  if (at < 0) return linked(one.message);
  const nameAt = at + "type ".length;
  return [linked(one.message.slice(0, nameAt)), taskLink(one.type), withCode(one.message.slice(nameAt + one.type.length))];
}

function adviceOf(one) {
  const command = !buttonAdvice(one) && one.command && [one.command, one.cluster].filter(Boolean).join(" --cluster ");
  const advice = withCode(buttonAdvice(one) ?? one.advice);
  return h("p", { class: "detail hint" }, `${words(one.severity)} since ${minute(one.since)}. `, advice, command && [" ", h("code", { class: "code" }, command)]);
}

/** "all with the tag release:2.41.0", "9 of 10 of consumer mailer-1"; "": nothing sets these jobs apart. */
export function shared({ jobs, tags = {}, consumers = {} }) {
  const some = (number) => (number === jobs ? "all" : `${count(number)} of ${count(jobs)}`);
  return [
    ...Object.entries(tags).map(([tag, number]) => `${some(number)} with the tag ${tag}`),
    ...Object.entries(consumers).map(([name, number]) => `${some(number)} by ${name}`),
  ].join(", ");
}

const LIMITS = { in_progress_limit: "the limit on jobs in progress", rate_limit: "the rate limit", cost_limit: "the cost limit", throttled: "the throttling pause", paused: "the pause" };
const OWNERS = { key_: "its limit key", shared_: "its shared limit", "": "the queue" };

/** Whether a throttled job has paused a queue that is not paused otherwise, or one of its limit keys. */
export const isThrottled = ({ name, paused, limited_by: limits = {} }) =>
  !paused && ("throttled" in limits || "key_throttled" in limits || problemsOf(name).some((one) => one.code === "throttled"));

/** "the cost limit of the queue until 12:00:20", for each limit that holds back the oldest job of a queue. */
export const limitsOf = ({ limited_by: limits = {} }) =>
  Object.entries(limits)
    .map(([reason, until]) => {
      const [, owner, kind] = reason.match(/^(key_|shared_|)(.*)$/);
      return `${LIMITS[kind] ?? kind} of ${OWNERS[owner]}${until ? ` until ${clock(until)}` : ""}`;
    })
    .join(", and ");
