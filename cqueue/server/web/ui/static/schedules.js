/** All schedules, a page at a time. */

import { look } from "./api.js";
import { fill, h } from "./dom.js";
import { clock, span } from "./format.js";
import { isFailing, jobLink, taskLink } from "./job-parts.js";
import { keepFresh } from "./live.js";
import { allOf } from "./listing.js";
import { go, to } from "./router.js";
import { may } from "./session.js";
import { badge, complain, empty, finder, head, moment, pages, pauseInRow, since, table } from "./widgets.js";
import { scheduleButton } from "./set-schedule.js";

const LIMIT = 50;
/** How long the outcome of a finished job is used before it is read again. A redrive changes it. */
const OUTCOME_MS = 30_000;
const COLUMNS = [
  { title: "Schedule" },
  { title: "When", minor: true },
  { title: "State" },
  { title: "Next" },
  { title: "Queue", minor: true },
  { title: "Type", minor: true },
  { title: "Last job", minor: true },
  { title: "Actions", unseen: true, number: true, minor: true },
];
const FIRST = "cqueue schedule set nightly --cron '0 3 * * *' --queue reports";

export function show(main, { query, signal }) {
  const list = h("section", { class: "card", "data-own": true });
  const cursor = query.get("cursor");
  const search = query.get("search");
  const find = (text) => go(["schedules"], { search: text });
  fill(main, head("Schedules", { actions: [finder("schedules", "Schedule name", { maxlength: 128, spellcheck: "false", value: search, required: false }, find), scheduleButton()] }), list);

  /** What was read last, and when, by the id of the job. */
  let known = new Map();

  async function readLastJobs(schedules) {
    const read = async (id) => {
      const seen = known.get(id);
      const isFresh = seen && performance.now() < seen.atMs + OUTCOME_MS && (seen.job === null || seen.job.finished_at);
      return [id, isFresh ? seen : { job: await lastJob(id), atMs: performance.now() }];
    };
    known = new Map(await Promise.all(schedules.filter(({ last }) => last).map(({ last }) => read(last.id))));
  }

  async function refresh() {
    try {
      const { schedules, next } = await (search ? matching(search) : look("/schedules", { limit: LIMIT, cursor }));
      if (signal.aborted) return;
      if (schedules[0]?.name === search && schedules.length === 1) return location.replace(to(["schedules", search]));
      await readLastJobs(schedules);
      const nothing = () => (search ? empty("No schedule matches", "Search for another part of its name.") : none());
      const isCut = Boolean(search) && schedules.length === LIMIT;
      fill(list, schedules.length ? rows(schedules, known, refresh) : nothing(), isCut && empty(`The first ${LIMIT} matches`, ""), pages(["schedules"], { next, cursor }));
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  // There are events of jobs, but not of schedules.
  keepFresh(refresh, { everyMs: 2_000, signal });
}

/** The first schedules whose names contain a text. */
async function matching(text) {
  const all = await allOf("/schedules", "schedules");
  return { schedules: all.filter(({ name }) => name.toLowerCase().includes(text.toLowerCase())).slice(0, LIMIT) };
}

const none = () =>
  empty("No schedules yet", "A schedule enqueues a job at certain times. Create the first one here, or in a shell:", h("p", {}, h("code", { class: "code" }, FIRST)), scheduleButton("Create the first schedule"));

function rows(schedules, known, refresh) {
  const acts = may("POST /schedules/{name}/pause");
  const columns = acts ? COLUMNS : COLUMNS.slice(0, -1);
  return table("Schedules", columns, schedules.map((schedule) => ({ key: schedule.name, cells: cells(schedule, known.get(schedule.last?.id)?.job, refresh).slice(0, columns.length) })), { isSteady: acts });
}

const cells = (schedule, last, refresh) => [
  h("a", { class: "name unbroken", href: to(["schedules", schedule.name]) }, schedule.name),
  rule(schedule),
  state(schedule, last),
  schedule.next.length ? moment(schedule.next[0], 1) : "–",
  schedule.job.queue,
  taskLink(schedule.job.type, { class: "name plain-link unbroken" }),
  schedule.last ? [jobLink(schedule.last.id), " ", outcome(last)] : "–",
  may("POST /schedules/{name}/pause", schedule.job.queue) && pauseInRow(schedule, `/schedules/${encodeURIComponent(schedule.name)}`, refresh),
];

/** When a schedule has slots. */
export const rule = ({ cron, time_zone: zone, every_seconds: seconds }) => (cron ? [h("span", { class: "code" }, cron), " ", h("span", { class: "hint" }, zone)] : `every ${span(seconds)}`);

/** A schedule's last job; null if the nodes no longer keep the job, or if it was moved beyond the caller's queues. */
export async function lastJob(id) {
  try {
    return await look(`/jobs/${id}`);
  } catch (error) {
    if (["gone", "not_found"].includes(error.code)) return null;
    throw error;
  }
}

export const hasDied = (job) => job?.status === "DEAD" || Boolean(job?.dead_letter_source);

/** The colour and the words for a last job that is in trouble. */
function troubleOf(job) {
  if (job === null) return ["UNKNOWN", "Last outcome unknown"];
  if (hasDied(job)) return ["DEAD", "Last run failed"];
  if (job?.status === "EXPIRED") return ["DEAD", "Last run expired"];
  if (job?.parked) return ["RETRYING", "Last run is parked"];
  return job && isFailing(job) ? ["RETRYING", "Last run is retrying"] : null;
}

/** The same for a schedule whose newest slot got no job. */
function skipOf({ last, skipped }, job) {
  if (!skipped || skipped.slot_at <= (last?.slot_at ?? job?.created_at ?? "")) return null;
  return ["RETRYING", job && !job.finished_at ? "Skips its runs" : "Skipped its last run"];
}

/** Whether a schedule is paused, or else whether its last job is in trouble, and whether it skips runs. */
export function state(schedule, job) {
  if (schedule.paused) return badge("PAUSED");
  const marks = [schedule.last && troubleOf(job), skipOf(schedule, job)].filter(Boolean);
  return marks.length > 0 ? h("span", { class: "row" }, marks.map((mark) => badge(...mark))) : badge("ACTIVE");
}

/** How the last job has ended, and when. */
export const outcome = (job) => (job ? [badge(job.status), job.finished_at && [" ", h("span", { class: "hint" }, since(job.finished_at))]] : h("span", { class: "hint" }, "no longer kept"));

/** Why a schedule has enqueued a job. */
export const reason = ({ slot_at: at }) => h("span", { class: "hint" }, at ? `for ${clock(at)}` : "run by hand");
