/** Failed attempts and steps, grouped by type and by the line that names the error, without its ids and numbers. */

import { look, looked } from "./api.js";
import { fill, h, svg } from "./dom.js";
import { EVER } from "./filter.js";
import { count, described, many } from "./format.js";
import { correctButton } from "./job-actions.js";
import { taskLink } from "./job-parts.js";
import { member } from "./json.js";
import { keepFresh } from "./live.js";
import { allOf, listing, most } from "./listing.js";
import { to } from "./router.js";
import { badge, block, complain, empty, head, since } from "./widgets.js";
import { shared } from "./status.js";
import { bulkButton, moveBackButton } from "./bulk.js";
import { errors } from "./errors.js";

const LATELY_MINUTES = 10;
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const lately = (one) => sum(one.current.minutes.slice(-LATELY_MINUTES));
const dead = (one) => one.current.dead + one.current.dead_letters;
const triesOf = (one) => one.attempts + (one.step_tries ?? 0);
const isRetried = (one) => one.current.jobs > dead(one);
/** Whether the node has examined all jobs of the group, so that a count of 0 is certain. */
const isKnown = (one) => Boolean(one.current.is_all);
const isOver = (one) => isKnown(one) && one.current.jobs === 0 && dead(one) === 0;
const ORDERS = {
  now: { title: "Still failing first", compare: (a, b) => lately(b) - lately(a) || isRetried(b) - isRetried(a) || dead(b) - dead(a) || Date.parse(b.last_at) - Date.parse(a.last_at) },
  recent: { title: "Most recent", compare: most((one) => Date.parse(one.last_at)) },
  dead: { title: "Most dead", compare: most(dead) },
  frequent: { title: "Most frequent", compare: most(triesOf) },
};

export function show(main, { query, signal, kept }) {
  /** Elements with a sample, by the id of the group: they are kept while the figures are updated. */
  const samples = new Map();
  const list = listing({
    one: "failure",
    parts: ["failures"],
    query,
    kept,
    orders: ORDERS,
    name: (one) => one.id,
    text: (one) => [one.type, one.error, ...one.queues].join(" "),
    rows: (failures) => failureList(failures, samples, refresh, failures.length === 1),
    none: () => empty("No failures", "Failed attempts and steps appear here, grouped by their error."),
  });
  fill(main, head("Failures"), list.element);

  async function refresh() {
    try {
      const failures = await allOf("/failures", "failures", { now: true });
      if (!signal.aborted) list.update(failures);
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  keepFresh(refresh, { filter: {}, signal });
}

/** Groups of failures with their actions. samples: a Map that the view keeps for the unfolded examples. */
export const failureList = (failures, samples, refresh, isOpen = false) => h("ol", { class: "failures" }, failures.map((one) => item(one, samples, refresh, isOpen)));

/** The error, with a link to the jobs that have it, or else to those that had it. */
function errorLink(one) {
  const { id, error, jobs } = one;
  const filter = isOver(one) ? { failure: id } : { failing_with: id };
  const text = error === "[removed]" ? "An error whose text was deleted with its job" : error || "No error text";
  // The other jobs may have other numbers in their errors.
  const isExample = jobs.length > 1 && /\d/.test(text);
  return h("a", { class: "error-line", href: to(["jobs"], filter), "data-example": isExample }, text);
}

/** How many jobs of a group retry, and how many have died. Nothing is green, because deleted jobs look like recovered ones. */
function numbersOf(one) {
  const now = one.current;
  const some = (number) => `${count(number)}${isKnown(one) ? "" : "+"}`;
  const gone = isKnown(one) ? one.dead - dead(one) : 0;
  return [
    isRetried(one) && badge("RETRYING", `${some(now.jobs - dead(one))} retrying`),
    now.dead > 0 && badge("DEAD", `${some(now.dead)} dead`),
    now.dead_letters > 0 && badge("DEAD", many(now.dead_letters, "dead letter")),
    gone > 0 && badge("UNKNOWN", `${count(gone)} died, since redriven or deleted`),
    gone <= 0 && isOver(one) && badge("UNKNOWN", "No job fails with this now"),
  ];
}

/** [repairs, others]: the buttons of a group. */
function buttonsOf(one, refresh) {
  const now = one.current;
  const filter = { failing_with: one.id };
  const onlyQueue = one.queues.length === 1 && one.queues[0];
  const redrives = now.dead > 0 || (now.dead_letters > 0 && !onlyQueue);
  const repairs = [
    redrives && bulkButton("redrive", now.dead_letters ? { ...filter, died_from: EVER } : filter, refresh),
    onlyQueue && moveBackButton({ ...filter, dead_letter_source: onlyQueue }, now.dead_letters, refresh, { kind: "small" }),
    isRetried(one) && bulkButton("run now", { ...filter, failing: "true" }, refresh),
  ];
  const others = [(!isKnown(one) || now.jobs > now.dead) && bulkButton("cancel", filter, refresh), !isOver(one) && bulkButton("purge", filter, refresh)];
  return [repairs.filter(Boolean), others];
}

/** A group shows one button, for its likeliest repair. The other buttons unfold with its example. */
function item(one, samples, refresh, isOpen) {
  if (!samples.has(one.id)) samples.set(one.id, h("div", { "data-own": true }));
  const sample = samples.get(one.id);
  const { minutes } = one.current;
  const common = shared(one.current);
  const [[repair, ...repairs], others] = buttonsOf(one, refresh);
  const ontoggle = (event) => event.currentTarget.open && !sample.firstChild && showSample(one, sample, refresh);
  return h(
    "li",
    { class: `failure ${one.isGone ? "faded" : ""} ${isOver(one) ? "over" : ""}`, "data-key": one.id },
    errorLink(one),
    h("p", { class: "failure-numbers row" }, minutes.some(Boolean) && line(minutes), numbersOf(one)),
    h(
      "p",
      { class: "hint" },
      taskLink(one.type, { class: null }),
      " in ",
      one.queues.map((name, at) => [at > 0 && ", ", h("a", { href: to(["queues", name]) }, name)]).flat(),
      ` · ${one.step_tries ? many(triesOf(one), "failed try", "failed tries") : many(one.attempts, "failed attempt")} · last `,
      since(one.last_at),
      " · first ",
      since(one.first_at),
      common && [" · ", h("b", {}, common)],
    ),
    h("div", { class: "actions" }, repair),
    h("details", { open: isOpen, ontoggle }, h("summary", {}, "Details"), h("div", { class: "actions" }, repairs, others), sample),
  );
}

/** How many of the jobs failed last in each minute of the last hour. */
function line(minutes) {
  const most = Math.max(...minutes);
  const d = minutes.map((jobs, at) => (jobs ? `M${at + 0.5} 16v${-Math.max(1.5, (16 * jobs) / most)}` : "")).join("");
  return svg("svg", { viewBox: "0 0 60 16", preserveAspectRatio: "none", class: "minutes", role: "img", "aria-label": `${count(sum(minutes))} of its jobs failed in the last hour, ${count(sum(minutes.slice(-LATELY_MINUTES)))} in the last ${LATELY_MINUTES} minutes` }, svg("path", { d }), svg("path", { class: "axis", d: "M0 15.75h60" }));
}

/** Show the payload and the errors of the newest job of a group that still has its error, or else that is kept. */
async function showSample(group, sample, refresh) {
  fill(sample, h("p", { class: "hint" }, "Loading…"));
  const query = { failing_with: group.id, order: "newest", limit: 1, payload: false };
  const { jobs } = await look("/jobs", query).catch(() => ({ jobs: [] }));
  for (const id of [...jobs.map((job) => job.id), ...group.jobs]) {
    try {
      const { json: job, text } = await looked(`/jobs/${id}`);
      const correct = correctButton(job, () => Promise.all([refresh(), showSample(group, sample, refresh)]));
      fill(sample, h("p", { class: "row" }, h("a", { href: to(["jobs", String(id)]) }, `Job ${id}`), h("span", { class: "hint" }, "is the newest example", job.tries?.step && `, and fails in the step ${job.tries.step}`), correct), block(`Payload of job ${id}`, described(member(text, "payload"))), job.errors && errors(job, `Errors of job ${id}`));
      return;
    } catch {
      // It is not kept any more.
    }
  }
  fill(sample, h("p", { class: "hint" }, "No example to show: the latest jobs with this error are no longer stored."));
}
