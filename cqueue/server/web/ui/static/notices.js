/** What the overview shows beside the nodes' problems: schedules whose last run failed, and tasks that got slower. */

import { look } from "./api.js";
import { h } from "./dom.js";
import { brief, count } from "./format.js";
import { taskLink } from "./job-parts.js";
import { allOf } from "./listing.js";
import { to } from "./router.js";
import { hasDied, lastJob } from "./schedules.js";
import { may } from "./session.js";
import { changeWords, tasksOf } from "./tasks.js";
import { fittingRange } from "./trends.js";
import { since } from "./widgets.js";

const SCHEDULES_MAX = 1_000;
/** Each last run takes a request, so only the newest runs of tasks that have failures are read. */
const RUNS_MAX = 20;

/** A function that returns at most one line of each kind. It gets the errors that the overview already shows. */
export async function notices() {
  const [runs, tasks] = await Promise.all([failedRuns(), slowerTasks()].map((found) => found.catch(() => [])));
  return (shown) => [runs.length > 0 && runLine(runs, shown), tasks.length > 0 && taskLine(tasks)].filter(Boolean);
}

async function failedRuns() {
  if (!["GET /schedules", "GET /failures", "GET /jobs/{id}"].every((route) => may(route))) return [];
  const { schedules } = await look("/schedules", { limit: SCHEDULES_MAX });
  const active = schedules.filter(({ last, paused }) => last && !paused);
  if (active.length === 0) return [];
  const failing = new Set((await allOf("/failures", "failures")).map(({ type }) => type));
  const suspects = active.filter(({ job }) => failing.has(job.type)).sort((a, b) => b.last.id - a.last.id);
  const read = async ({ name, last }) => ({ name, job: await lastJob(last.id) });
  const runs = await Promise.all(suspects.slice(0, RUNS_MAX).map(read));
  return runs.filter(({ job }) => hasDied(job));
}

/** The task that has slowed down most comes first. */
async function slowerTasks() {
  if (!may("GET /history")) return [];
  const tasks = await tasksOf(await fittingRange(new URLSearchParams()));
  const changes = tasks.flatMap(({ type, changes }) => changes.map((change) => ({ ...change, type })));
  const slower = changes.filter(({ kind, type }) => kind === "slower" && type);
  return slower.sort((a, b) => b.after / b.before - a.after / a.before);
}

function runLine([{ name, job }, ...others], shown) {
  const error = brief(job.errors?.at(-1).error ?? "");
  const href = to(["jobs", String(job.id)]);
  return line(
    "schedules",
    others,
    h("span", {}, "schedule ", h("a", { class: "name", href: to(["schedules", name]) }, name)),
    h("span", {}, h("a", { href }, "The last run failed", job.finished_at && [" ", since(job.finished_at)], ".")),
    Boolean(error) && !shown.includes(error) && h("a", { class: "error-line", href }, error),
  );
}

const taskLine = ([change, ...others]) =>
  line(
    "tasks",
    others,
    h("span", {}, "task ", taskLink(change.type)),
    h("span", {}, "The run time rose ", changeWords(change), "."),
  );

function line(view, others, ...parts) {
  const more = h("a", { class: "button small", href: to([view]) }, `At least ${count(others.length)} more`);
  return h(
    "li",
    { class: "trouble notice", "data-key": view },
    h("p", { class: "trouble-line" }, parts),
    h("div", { class: "actions" }, others.length > 0 && more),
  );
}
