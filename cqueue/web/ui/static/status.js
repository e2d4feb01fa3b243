/**
 * What fails now and what else needs attention, as GET /status says, for the overview, queues and the browser's tab.
 *
 * It is read in the background as well, but less often: the tab shows an outage while the user does something else.
 */

import { look, wire } from "./api.js";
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
      latest = knowsLeader() ? await look("/status") : null;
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

/** "payments", "payments and 2 others" */
export const named = (failing) => `${failing[0].queue}${failing.length > 1 ? ` and ${many(failing.length - 1, "other")}` : ""}`;

/** "since 13:42, 1.7 a second, all with the tag release:2.41.0" */
const told = (one) => [`since ${clock(one.since).replace(/:\d\d$/, "")}`, `${rate(one.per_second)} a second`, shared(one)].filter(Boolean).join(", ");

/** The failures of a queue that fails now, in a list of troubles. name: what the text begins with. action: a button. */
export const failingQueue = (one, name, action) =>
  h(
    "li",
    { class: "trouble bad", "data-key": one.queue },
    h("p", {}, name, ` ${told(one)}`, one.dead > 0 && [" · ", h("a", { class: "bad-text", href: to(["jobs"], { queue: one.queue, status: "DEAD" }) }, `${count(one.dead)} dead`)]),
    h("div", { class: "actions" }, action),
    one.failure && h("a", { class: "error-line", href: to(["jobs"], { failure: one.failure }) }, one.error || "No error text"),
  );

/** "all with the tag release:2.41.0", "9 of 10 of consumer mailer-1"; "": nothing sets these jobs apart. */
export function shared({ jobs, tags = {}, consumers = {} }) {
  const some = (number) => (number === jobs ? "all" : `${count(number)} of ${count(jobs)}`);
  return [
    ...Object.entries(tags).map(([tag, number]) => `${some(number)} with the tag ${tag}`),
    ...Object.entries(consumers).map(([name, number]) => `${some(number)} by ${name}`),
  ].join(", ");
}

const REASONS = {
  dead: (one) => `${many(one.dead, "job")} died since ${clock(one.since).replace(/:\d\d$/, "")}`,
  full: (one) => `full: ${many(one.depth, "job")} waiting`,
  nearly_full: (one) => `nearly full: ${many(one.depth, "job")} waiting`,
  paused: (one) => `paused, ${many(one.depth, "job")} waiting`,
  late: (one) => `the oldest job waits for ${span(Math.floor(one.oldest_age_seconds))}`,
  unattended: () => "no consumer has taken one for a minute",
};

/** "paused, 12 jobs waiting" */
export const reasons = (one) => one.reasons.filter((reason) => reason in REASONS).map((reason) => REASONS[reason](one)).join("; ");
