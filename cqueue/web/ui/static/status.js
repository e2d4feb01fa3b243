/**
 * What fails now and what else needs attention, as GET /status says, for the overview, queues and the browser's tab.
 *
 * It is read in the background as well, but less often: the tab shows an outage while the user does something else.
 */

import { cluster, isElsewhere, look, wire } from "./api.js";
import { h } from "./dom.js";
import { clock, count, many, rate, span } from "./format.js";
import { health, knowsLeader } from "./health.js";
import { to } from "./router.js";

const EVERY_MS = 5_000;
const HIDDEN_MS = 30_000;
/** A slow answer is asked for less often, so that it takes a small part of the node's time. */
const PAUSE_RATIO = 20;
const PAUSE_MS_MAX = 15_000;

/** "change": there is a new status. "stale": the user has changed a queue. */
export const status = new EventTarget();

let latest = null;

/** The newest answer of GET /status; null: there is none yet, no leader is known, or the node has an older version. */
export const statusNow = () => latest;

/** Begin, also before the page knows what the caller may do. */
export async function follow() {
  let wake = () => {};
  for (const what of ["node", "chosen"]) wire.addEventListener(what, () => wake());
  status.addEventListener("stale", () => wake());
  health.addEventListener("change", () => wake());
  document.addEventListener("visibilitychange", () => document.hidden || wake());
  for (;;) {
    const begunMs = performance.now();
    try {
      // A node without a leader cannot know what fails now.
      // Unless the user has chosen another cluster, the status is that of all.
      latest = knowsLeader() ? await look("/status", isElsewhere() ? {} : { cluster: "" }) : null;
    } catch (error) {
      // If no node answers, the last status stays, and the header shows that it is old.
      if (error.status === 403) return;
      if (error.status === 404) latest = null;
    }
    status.dispatchEvent(new Event("change"));
    const tookMs = performance.now() - begunMs;
    await new Promise((settle) => {
      wake = settle;
      setTimeout(settle, Math.max(document.hidden ? HIDDEN_MS : EVERY_MS, Math.min(PAUSE_RATIO * tookMs, PAUSE_MS_MAX)));
    });
  }
}

/** Whether an entry of the status is about another cluster than the views are. */
export const isOfOther = (one) => Boolean(one.cluster) && one.cluster !== cluster();

/** What tells the entries of the status apart. */
export const keyOf = (one) => (isOfOther(one) ? `${one.cluster}/${one.queue}` : one.queue);

/** The address of a view, in the cluster that an entry of the status is about. */
export const within = (one, parts, query) => `${isOfOther(one) ? `${location.pathname}?chosen=${one.cluster}` : ""}${to(parts, query)}`;

/** A link to the jobs of an entry's queue that match a filter. */
const listed = (one, filter, text, kind) => h("a", { class: kind, href: within(one, ["jobs"], { queue: one.queue, ...filter }) }, text);

/** After a number of dead jobs: "+" if the node had no time to count all. */
export const orMore = () => (latest?.is_partial ? "+" : "");

/** "payments", "payments and 2 others" */
export const named = (failing) => `${failing[0].queue}${failing.length > 1 ? ` and ${many(failing.length - 1, "other")}` : ""}`;

/** "since 13:42, 1.7 a second, all with the tag release:2.41.0" */
const told = (one) => [`since ${minute(one.since)}`, `${rate(one.per_second)} a second`, shared(one)].filter(Boolean).join(", ");

/** The failures of a queue that fails now, in a list of troubles. name: what the text begins with. action: a button. */
export const failingQueue = (one, name, action) =>
  h(
    "li",
    { class: "trouble bad", "data-key": keyOf(one) },
    h("p", {}, name, ` ${told(one)}`, one.dead > 0 && [" · ", listed(one, { died_from: one.since }, `${count(one.dead)}${orMore()} dead`, "bad-text")]),
    h("div", { class: "actions" }, action),
    one.failure && h("a", { class: "error-line", href: within(one, ["jobs"], { failure: one.failure }) }, one.error || "No error text"),
  );

/** "all with the tag release:2.41.0", "9 of 10 of consumer mailer-1"; "": nothing sets these jobs apart. */
export function shared({ jobs, tags = {}, consumers = {} }) {
  const some = (number) => (number === jobs ? "all" : `${count(number)} of ${count(jobs)}`);
  return [
    ...Object.entries(tags).map(([tag, number]) => `${some(number)} with the tag ${tag}`),
    ...Object.entries(consumers).map(([name, number]) => `${some(number)} by ${name}`),
  ].join(", ");
}

const minute = (time) => clock(time).replace(/:\d\d$/, "");
const waiting = (one) => listed(one, { status: ["QUEUED", "SCHEDULED", "BLOCKED"] }, `${many(one.depth, "job")} waiting`);

const LIMITS = { in_progress_limit: "the limit on jobs in progress", rate_limit: "the rate limit", cost_limit: "the limit on cost", throttled: "the pause, after a throttled job," };
const OWNERS = { key_: "its limit key", shared_: "its shared limit", "": "the queue" };

/** "the limit on cost of the queue until 12:00:20", for each limit that holds back the oldest job of a queue. */
export const limitsOf = ({ limited_by: limits = {} }) =>
  Object.entries(limits)
    .map(([reason, until]) => {
      const [, owner, kind] = reason.match(/^(key_|shared_|)(.*)$/);
      return `${LIMITS[kind] ?? kind} of ${OWNERS[owner]}${until ? ` until ${clock(until)}` : ""}`;
    })
    .join(", and ");

const REASONS = {
  dead: (one) => [listed(one, { died_from: one.since }, `${many(one.dead, "job")}${latest?.is_partial ? " or more" : ""} died`), ` since ${minute(one.since)}`],
  expired: (one) => [one.expired ? listed(one, { status: "EXPIRED" }, `${many(one.expired, "job")} expired`) : "jobs expired", `, the last at ${minute(one.expired_at)}`],
  parent_failed: (one) => [listed(one, { parent_failed: true }, `${many(one.parent_failed, "job")} blocked`), " by a parent that has failed"],
  full: (one) => ["full: ", waiting(one)],
  nearly_full: (one) => ["nearly full: ", waiting(one)],
  paused: (one) => ["paused, ", waiting(one)],
  late: (one) => `the oldest job waits for ${span(Math.floor(one.oldest_age_seconds))}`,
  limited: (one) => `the oldest job is held back by ${limitsOf(one)}`,
  no_consumer: (one) => [listed(one, { status: "QUEUED" }, `${many(one.ready, "job")} ready`), ", and no consumer has taken one for a minute"],
};

/** "paused, 12 jobs waiting", as texts and links; none if no reason is known. */
export const reasons = (one) => one.reasons.filter((reason) => reason in REASONS).flatMap((reason, at) => [at ? "; " : "", REASONS[reason](one)].flat());
