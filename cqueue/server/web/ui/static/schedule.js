/** One schedule: when its slots are, what it enqueues, and what can be done to it. */

import { change, looked } from "./api.js";
import { openDialog, UNCHECKED } from "./dialog.js";
import { fill, h } from "./dom.js";
import { ago, clock, count } from "./format.js";
import { correctButton } from "./job-actions.js";
import { jobLink, jobTable, taskLink } from "./job-parts.js";
import { member } from "./json.js";
import { keepFresh } from "./live.js";
import { go, to } from "./router.js";
import { lastJob, outcome, reason, rule, state } from "./schedules.js";
import { searchJobs } from "./search.js";
import { may } from "./session.js";
import { attempt, block, button, card, complain, empty, facts, head, pauseButton, table, toast } from "./widgets.js";
import { added } from "./enqueue.js";
import { changeSchedule, declaredNote, scheduleButton } from "./set-schedule.js";

const RUNS_SHOWN = 10;
const MISSED = {
  skip: () => "no job",
  once: () => "one job for the first missed run",
  all: (most) => `one job for each missed run, up to ${count(most)} in a row`,
};
const OVERLAP = { start: "enqueue another job anyway", skip: "skip the run", replace: "cancel and replace that job" };
const SKIPPED = { missed: "it was missed", overlap: "the last job was not finished", duplicate: "another job has its unique key" };

export function show(main, { parts, signal }) {
  const name = parts[1];
  const path = `/schedules/${encodeURIComponent(name)}`;
  const runs = may("GET /jobs") && recentRuns(name, signal);

  async function refresh() {
    try {
      const { json: schedule, text } = await looked(path);
      const last = schedule.last && (await lastJob(schedule.last.id));
      if (!signal.aborted) fill(main, view(schedule, text, { last, runs }, path, refresh));
    } catch (error) {
      if (signal.aborted) return;
      if (error.code === "schedule_not_found") fill(main, head(name, { above: crumb() }), empty("Schedule not found", "It was deleted, or never created.", scheduleButton("Create it", name)));
      else complain(error);
    }
  }

  fill(main, head(name, { above: crumb() }));
  keepFresh(refresh, { everyMs: 2_000, signal });
}

const crumb = () => h("a", { class: "crumb", href: to(["schedules"]) }, "Schedules");

/** A card that shows how the schedule's newest jobs have ended. It keeps itself up to date. */
function recentRuns(name, signal) {
  const element = h("div", { "data-own": true });
  const query = { tag: `schedule:${name}`, order: "newest", preview: true, limit: RUNS_SHOWN };
  const onPart = (page) => element.firstChild || draw(page);
  // The view reports errors.
  const refresh = () => searchJobs(query, { signal, onPart }).then(draw, () => {});
  function draw(page) {
    const isPartial = page.next && page.jobs.length < RUNS_SHOWN;
    const note = isPartial ? "only the newest jobs were searched" : "of the jobs that are still kept";
    fill(element, card("Recent runs", note, page.jobs.length ? jobTable("List of recent runs", page.jobs, (job) => correctButton(job, refresh)) : empty("None", "")));
  }
  keepFresh(refresh, { isEager: true, signal });
  return element;
}

function view(schedule, text, { last, runs }, path, refresh) {
  return [
    head(schedule.name, {
      above: crumb(),
      beside: [state(schedule, last)],
      actions: [
        may("POST /schedules/{name}/run", schedule.job.queue) && button("Run now", async () => (await attempt(`Run ${schedule.name}`, () => change("POST", `${path}/run`), added)) && refresh()),
        may("POST /schedules/{name}/pause", schedule.job.queue) && pauseButton(schedule, path, refresh),
        may("DELETE /schedules/{name}", schedule.job.queue) && button("Delete…", () => remove(schedule, path), { kind: "danger-quiet" }),
      ],
    }),
    schedule.paused && h("p", { class: "callout" }, "This schedule is paused: it enqueues nothing. After you resume it, it continues with its next run."),
    runs,
    h("div", { class: "two" }, h("div", { class: "column" }, times(schedule), block("Job", member(text, "job"))), settings(schedule, text, last, refresh)),
  ];
}

const times = (schedule) =>
  h(
    "section",
    { class: "card" },
    h("div", { class: "card-head" }, h("h2", {}, "Next runs")),
    schedule.paused ? empty("None", "No runs are planned while the schedule is paused.") : table("Next runs", [{ title: "Time" }, { title: "From now", number: true }], schedule.next.map((at) => ({ key: at, cells: [h("time", { datetime: at }, clock(at)), ago(at)] }))),
  );

const settings = (schedule, text, last, refresh) =>
  h(
    "section",
    { class: "card", "aria-label": "Settings" },
    h("div", { class: "card-head" }, h("h2", {}, "Settings"), may("PUT /schedules/{name}", schedule.job.queue) && button("Change…", () => changeSchedule({ json: schedule, text }, refresh), { kind: "small" })),
    facts([
      ["When", rule(schedule)],
      ["Queue", h("a", { href: to(["queues", schedule.job.queue]) }, schedule.job.queue)],
      ["Type", taskLink(schedule.job.type)],
      ["For missed runs", MISSED[schedule.missed](schedule.missed_max)],
      ["While the last job is unfinished", OVERLAP[schedule.overlap]],
      schedule.last && ["Last job", jobLink(schedule.last.id), " ", outcome(last), " ", reason(schedule.last)],
      schedule.skipped && ["Last skipped", `${clock(schedule.skipped.slot_at)}, as ${SKIPPED[schedule.skipped.duplicate ? "duplicate" : schedule.skipped.why]}`],
      ["All its jobs", h("a", { href: to(["jobs"], { tag: `schedule:${schedule.name}` }) }, `tag schedule:${schedule.name}`)],
    ]),
  );

function remove(schedule, path) {
  // It shows only the name.
  openDialog(UNCHECKED, () => ({
    kind: "danger",
    title: `Delete ${schedule.name}?`,
    text: "The schedule stops enqueuing jobs. Jobs that it has already enqueued are kept. This cannot be undone.",
    fields: declaredNote(schedule, "creates the schedule again. To stop it, pause it"),
    submit: "Delete",
    onSubmit: async () => {
      await change("DELETE", path);
      toast(`${schedule.name} is deleted`);
      go(["schedules"]);
    },
  }));
}
