/** What the timeline shows of the selected row: its result, its error and its tries. */

import { h } from "./dom.js";
import { brief, clock, count, described, happened, many, span, tallied } from "./format.js";
import { duration, jobLink, stateBadge, taskLink } from "./job-parts.js";
import { to } from "./router.js";
import { may } from "./session.js";
import { ERRORS } from "./step-parts.js";
import { spanOf } from "./timeline-axis.js";
import { badge, copyButton, facts, shortened } from "./widgets.js";

/** The history names the job's last consumer for these events, too, although no consumer causes them. */
const NOT_BY_CONSUMER = ["update", "redrive", "answer", "cancel", "request_cancel", "become_due", "expire"];

/** A little more than a row can show on a wide screen. */
const START_CHARS_MAX = 240;

const heading = (title, beside) => h("div", { class: "card-head" }, h("h4", {}, title), beside);

function part(title, text) {
  const copy = copyButton("Copy", () => text, { "aria-label": `Copy ${title.toLowerCase()} of this row` });
  return [heading(title, copy), h("pre", { class: "code", tabindex: "0" }, shortened(text))];
}

const json = (value) => described(JSON.stringify(value, null, 2));

/** Workers store an object with a class and a message. Other consumers may store any value. */
function errorOf(error) {
  if (typeof error?.message !== "string") return json(error);
  const kind = typeof error.class === "string" ? error.class.split(":").at(-1) : "";
  return !kind || kind.endsWith("FailedPositions") ? error.message : `${kind}: ${error.message}`;
}

/** The start of a step's result, answer or error, in one line. It is empty if the step has none, or returned null. */
export function startOf(step) {
  const value = step.error ?? step.value ?? null;
  if (value === null) return "";
  const text = value === step.error ? errorLine(value) : described(JSON.stringify(value));
  if (text.length <= START_CHARS_MAX) return text;
  return `${text.slice(0, START_CHARS_MAX).toWellFormed()}…`;
}

/** The error of an attempt is a text, often with a stack trace. */
const errorLine = (error) => (typeof error === "string" ? brief(error) : errorOf(error));

/** The page itself has the payload, result and errors of its own job. */
export function ofJob({ job, history }, { isChild = false } = {}) {
  const error = job.tries?.error ?? job.errors?.at(-1).error;
  return [
    facts([
      isChild && ["Job", jobLink(job.id), " ", taskLink(job.type)],
      ["State", stateBadge(job)],
      ["Ran", duration(job)],
    ]),
    isChild && [
      "result" in job && part("Result", json(job.result)),
      Boolean(error) && part("Last error", described(error)),
      job.payload !== null && part("Payload", json(job.payload)),
    ],
    history && [heading("History", h("span", { class: "hint" }, forgottenWords(history))), changeList(history)],
  ];
}

export function ofStep(step, job) {
  if (step.until)
    return facts([
      ["State", "Sleeps, or waits for an answer"],
      ["At most until", clock(step.until)],
    ]);
  if (step.kind === "open") return ofOpenStep(step);
  if (step.message_id) return ofMessage(step);
  const ended = ["Ended", clock(step.at)];
  // The queue stores a sleep like a wait that has got no answer, so these words have to fit both.
  if (step.timed_out) return facts([ended, ["Outcome", "Waited the full time"]]);
  if (step.kind === "wait") return [facts([ended]), part("Answer", json(step.value))];
  const tries = step.will_retry ? step.retries || 1 : (step.retries ?? 0) + 1;
  const next = step.will_retry && !job.finished_at && job.waits?.find(({ names }) => names[0] === step.name);
  const started = "run_seconds" in step && ["Started", clock(Date.parse(step.at) - step.run_seconds * 1000)];
  const inLog = h("span", { class: "hint block" }, "earlier errors are in the job's log, or among its attempts");
  const caught = job.step_errors?.find(({ name }) => name === step.name + ERRORS);
  return [
    facts([started, ended, ["Tries", count(tries), tries > 1 && inLog], next && ["Next try", clock(next.until)]]),
    "error" in step ? part("Error", errorOf(step.error)) : part("Result", json(step.value)),
    caught && part("Earlier error", errorOf(caught.error)),
    triesOf(step, job, tries),
  ];
}

function ofOpenStep({ status, bars, error }) {
  const state = status === "IN_PROGRESS" ? "Running" : "The last attempt failed in this step";
  return [
    facts([
      ["State", state],
      ["Started", clock(bars[0].from)],
      ["Ran", spanOf(bars)],
    ]),
    Boolean(error) && part("Error", described(error)),
  ];
}

function ofMessage({ at, value, message_id: id, was_awaited: isRead }) {
  return [
    facts([
      ["Arrived", clock(at)],
      ["State", isRead ? "Read" : "Unread"],
      ["Id", id],
    ]),
    part("Message", json(value)),
  ];
}

/** The tries of a step that the history still has, and the attempts that have failed since the step before. */
function triesOf({ bars, afterMs, at, attempt }, { errors = [] }, tries) {
  const runs = bars.filter((bar) => bar.isWork);
  const ofStep = runs.map((run, number) => ({
    ...run,
    title: `Try ${tries - runs.length + number + 1} ${run.status === "DEAD" ? "failed" : "succeeded"}`,
    hint: `${clock(run.from)} · ${spanOf([run])}`,
  }));
  const ofJob = errors
    .filter((one) => Date.parse(one.at) >= afterMs && one.at <= at && one.attempt !== attempt)
    .map((one) => ({
      from: Date.parse(one.at),
      status: "DEAD",
      title: `Attempt ${one.attempt} of the job failed`,
      hint: clock(one.at),
      error: one.error,
    }));
  const all = [...ofJob, ...ofStep].sort((a, b) => a.from - b.from);
  return all.length > 1 && [heading("Tries"), h("ol", { class: "timeline" }, all.map(entry))];
}

export function ofChildren(step, tally, filter) {
  const link = (more, text) => (may("GET /jobs") ? h("a", { href: to(["jobs"], { ...filter, ...more }) }, text) : text);
  const { cancelled = 0 } = tally;
  const failed = tally.failed - cancelled;
  return [
    facts([
      ["Started", clock(step.at)],
      ["Children", link({}, tallied(tally))],
      failed > 0 && ["Failed", link({ status: ["DEAD", "EXPIRED"] }, count(failed))],
      cancelled > 0 && ["Cancelled", link({ status: "CANCELLED" }, count(cancelled))],
      tally.unfinished > 0 && ["Unfinished", count(tally.unfinished)],
      step.timed_out && ["Outcome", "Timed out"],
    ]),
    step.error !== undefined && part("Error", errorOf(step.error)),
  ];
}

export const forgottenWords = ({ forgotten }) => forgotten > 0 && `${many(forgotten, "older change")} not kept`;

/** Every kept change of a job, oldest first. */
export const changeList = ({ changes }) => h("ol", { class: "timeline" }, changes.map(changed));

function changed({ at, attempt, consumer, error, event, status }, number, all) {
  const after = number > 0 && (Date.parse(at) - Date.parse(all[number - 1].at)) / 1000;
  const hints = [
    clock(at),
    number > 0 && (after ? `${span(after)} later` : "at once"),
    attempt && `attempt ${attempt}`,
    !NOT_BY_CONSUMER.includes(event) && consumer,
  ];
  return entry({
    status,
    title: happened(event),
    beside: badge(status),
    hint: hints.filter(Boolean).join(" · "),
    error,
  });
}

const entry = ({ status, title, beside, hint, error }) =>
  h(
    "li",
    { "data-status": status },
    h("div", { class: "row" }, h("b", {}, title), beside),
    h("div", { class: "hint" }, hint),
    error && h("div", { class: "timeline-error" }, brief(error)),
  );
