/** One task: what has changed, its charts and errors, its recent and slowest jobs, its schedules and its workers. */

import { look } from "./api.js";
import { fill, h } from "./dom.js";
import { enqueueButton } from "./enqueue.js";
import { failureList } from "./failures.js";
import { count, many, now, percent } from "./format.js";
import { correctButton } from "./job-actions.js";
import { jobTable, secondsOf } from "./job-parts.js";
import { keepFresh } from "./live.js";
import { to } from "./router.js";
import { rule } from "./schedules.js";
import { searchJobs } from "./search.js";
import { may } from "./session.js";
import { changeLine, shareOf, tasksOf } from "./tasks.js";
import { fittingRange, ranges, trends } from "./trends.js";
import { card, complain, empty, facts, head, tile } from "./widgets.js";

const SHOWN = 8;
/** Among so many of the newest concluded jobs the slowest are sought. One request lists no more. */
const SCANNED = 1_000;
const EVERY_MS = 10_000;
/** The search for the slowest jobs costs the node most. */
const SLOWEST_EVERY_MS = 60_000;
const RANGES_MS = { hour: 3_600_000, day: 86_400_000 };
const NO_FIGURES = { concluded: 0, failed: 0, dead: 0, depth: 0, changes: [] };

export async function show(main, { parts, query, signal }) {
  const type = parts[1];
  const above = h("a", { class: "crumb", href: to(["tasks"]) }, "Tasks");
  fill(main, head(type, { above }));
  const range = await fittingRange(query);
  if (signal.aborted) return;

  /**
   * A part of the page that loads by itself, so that a slow search delays no other part.
   * contentOf: gets {refresh, signal, showFirst}. `showFirst` shows unfinished content while the part is still empty.
   */
  function part(route, contentOf, everyMs = EVERY_MS) {
    if (!may(route)) return null;
    const element = h("div", { class: "column", "data-own": true });
    const showFirst = (content) => element.firstChild || fill(element, content);
    async function refresh() {
      try {
        const content = await contentOf({ refresh, signal, showFirst });
        if (!signal.aborted) fill(element, content);
      } catch (error) {
        if (!signal.aborted) complain(error);
      }
    }
    keepFresh(refresh, { everyMs, signal });
    return element;
  }

  const samples = new Map();
  const allJobs = may("GET /jobs") && h("a", { class: "button", href: to(["jobs"], { type }) }, "All jobs");
  const pair = (...both) => h("div", { class: "two", "data-own": true }, both);
  fill(
    main,
    head(type, { above, beside: [ranges(parts, range)], actions: [allJobs, enqueueButton("Enqueue", { type })] }),
    part("GET /history", () => figures(type, range)),
    trends({ type }, range, signal),
    part("GET /failures", ({ refresh }) => errors(type, samples, refresh)),
    pair(
      part("GET /jobs", (view) => searched({ type, limit: SHOWN }, recent, view)),
      part(
        "GET /jobs",
        (view) => searched({ type, status: "CONCLUDED", limit: SCANNED }, slowest, view),
        SLOWEST_EVERY_MS,
      ),
    ),
    pair(
      part("GET /schedules", () => schedules(type)),
      part("GET /consumers", () => workers(type)),
    ),
  );
}

async function figures(type, range) {
  const [task = NO_FIGURES] = await tasksOf(range, { type });
  const jobs = (filter) => may("GET /jobs") && to(["jobs"], { type, ...filter });
  const period = `in the last ${range}`;
  const from = task.from ?? new Date(now() - RANGES_MS[range]).toISOString();
  const ofSteps = task.step_tries ?? 0;
  const attempts = task.failed - ofSteps;
  const failures = `${percent(shareOf({ ...task, failed: attempts }))} of the attempts`;
  return [
    task.changes.length > 0 && h("div", { class: "callout" }, task.changes.map(changeLine)),
    h(
      "div",
      { class: "tiles" },
      tile("Concluded", count(task.concluded), period, jobs({ status: "CONCLUDED", changed_from: from })),
      tile(
        "Failed attempts",
        count(attempts),
        failures,
        jobs({ failed: "true", changed_from: from }),
        attempts ? "bad" : "",
      ),
      ofSteps > 0 && tile("Failed tries of steps", count(ofSteps), period, to(["failures"], { search: type }), "bad"),
      tile("Died", count(task.dead), period, jobs({ died_from: from }), task.dead ? "bad" : ""),
      tile("Waiting", count(task.depth), "now", jobs({ status: ["QUEUED", "SCHEDULED", "BLOCKED"] })),
    ),
  ];
}

async function errors(type, samples, refresh) {
  const { failures, next } = await look("/failures", { type, now: true, limit: SHOWN });
  const more = next && h("a", { href: to(["failures"], { search: type }) }, "All errors");
  return card("Errors", more, failures.length ? failureList(failures, samples, refresh) : empty("No errors", ""));
}

const NEWEST = { order: "newest", preview: true };

/** The card that `cardOf` makes of the newest jobs that match. */
async function searched(query, cardOf, { refresh, signal, showFirst }) {
  const onPart = (found) => showFirst(cardOf(found, refresh));
  return cardOf(await searchJobs({ ...NEWEST, ...query }, { signal, onPart }), refresh);
}

const noJobs = (isPartial) =>
  empty("No jobs", isPartial ? "The search has ended before it reached the older jobs." : "The nodes keep none now.");

function recent({ jobs, next }, refresh) {
  const isPartial = Boolean(next) && jobs.length < SHOWN;
  const note = isPartial && "only the newest jobs were searched";
  const actionOf = (job) => correctButton(job, refresh);
  return card("Recent jobs", note, jobs.length ? jobTable("List of recent jobs", jobs, actionOf) : noJobs(isPartial));
}

function slowest({ jobs, next }) {
  const longest = jobs.toSorted((one, other) => secondsOf(other) - secondsOf(one)).slice(0, SHOWN);
  const note = jobs.length > 0 && `among the ${next ? "newest" : "kept"} ${many(jobs.length, "concluded job")}`;
  return card("Slowest jobs", note, jobs.length ? jobTable("List of the slowest jobs", longest) : noJobs(next));
}

async function schedules(type) {
  const { schedules: all, next } = await look("/schedules", { limit: SCANNED });
  const own = all.filter(({ job }) => job.type === type);
  const rowOf = (one) => [h("a", { href: to(["schedules", one.name]) }, one.name), rule(one), one.paused && ", paused"];
  const note = next && `among the first ${count(all.length)}`;
  return card("Schedules", note, own.length ? facts(own.map(rowOf)) : empty("No schedule enqueues this task", ""));
}

/** The consumers that run a job of the task now, or wait for one in a queue that had such jobs in the last day. */
async function workers(type) {
  const [{ consumers }, { series }, { jobs, next }] = await Promise.all([
    look("/consumers", { type }),
    look("/history", { type, by: "queue", range: "day" }),
    may("GET /jobs") ? look("/jobs", { ...NEWEST, type, status: "IN_PROGRESS", limit: SCANNED }) : { jobs: [] },
  ]);
  const held = Map.groupBy(jobs, (job) => job.consumer ?? null);
  const rowOf = ({ name }) => [
    name === null ? "without a name" : h("a", { href: to(["jobs"], { type, consumer: name }) }, name),
    held.has(name) ? `runs ${many(held.get(name).length, "job")}` : "waits for a job",
  ];
  const queues = series.map(({ queue }) => queue);
  // Rare queues are counted together, without their names.
  const isOfTask = (queue) => queues.includes(queue) || queues.includes(null) || queues.length === 0;
  const own = consumers.filter((one) => held.has(one.name) || one.waits_in?.some(isOfTask));
  const none = empty("No worker runs this task now, or waits for it", "Workers may be busy with other tasks.");
  const notes = [
    own.length > SHOWN && `${SHOWN} of ${count(own.length)}`,
    next && "only the newest jobs were searched",
  ];
  const note = notes.filter(Boolean).join("; ");
  return card("Workers", note, own.length ? facts(own.slice(0, SHOWN).map(rowOf)) : none);
}
