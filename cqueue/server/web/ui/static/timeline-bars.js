/**
 * Finds out from a job and its history when the job and each of its steps ran or waited.
 *
 * No time is invented: without its duration and the job's history, a step is only a mark at its end.
 */

import { now, words } from "./format.js";
import { stepsOf } from "./job-actions.js";
import { stateOf } from "./job-parts.js";
import { atEnd, GATHERED, TIMEOUT } from "./step-parts.js";

const FAILURES = ["retry", "retry_now", "give_up", "lose_lease", "lose_last_lease"];
const FINISHED = ["CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"];
/** The steps that workers store for themselves. Source: docs/workflows/steps.md. */
const INNER = atEnd("no_row");

/** {bars, steps}: the job's own bars, and the steps of its program, each with `kind`, `status` and `bars`. */
export function courseOf(job, history) {
  const changes = gapless(history);
  const bars = ownBars(job, changes);
  const knownMs = Date.parse(changes[0].at);
  const stored = stepsOf(job);
  let beforeMs = Date.parse(job.created_at);
  const steps = stored
    .filter(({ name }) => !INNER.test(name))
    .map((step) => {
      const period = { from: beforeMs, to: Date.parse(step.at) };
      // An answer can come at any time, and so says nothing about the start of the next step.
      if (step.attempt || step.timed_out) beforeMs = period.to;
      if (step.has_children) return { ...step, ...gatherOf(step, job, stored, bars, knownMs) };
      return { ...step, afterMs: period.from, ...(step.attempt ? workOf : waitOf)(step, period, bars) };
    });
  const lost = history.forgotten ? [unknownBar(job, knownMs)] : [];
  return { bars: [...lost, ...bars], steps: [...steps, ...openSteps(job), ...openWaits(job, stored, bars)] };
}

/** A bar from a job's enqueue, for a time of which nothing is known. */
export function unknownBar(job, to = job.finished_at ? Date.parse(job.finished_at) : now()) {
  return { from: Date.parse(job.created_at), to, status: "UNKNOWN", name: "Not known" };
}

/** The newest changes, between which none is missing. Of the older ones, the nodes keep only the enqueue and errors. */
function gapless({ changes, forgotten }) {
  if (!forgotten) return changes;
  const first = changes.findIndex((change, at) => at > 0 && !change.error && !FAILURES.includes(change.event));
  return changes.slice(first);
}

/** One bar for each time in which the job has kept a status. */
function ownBars(job, changes) {
  const moves = changes.filter((change, at) => change.status !== changes[at - 1]?.status);
  return moves.flatMap((move, at) => {
    if (FINISHED.includes(move.status)) return [];
    const next = moves[at + 1];
    const from = Date.parse(move.at);
    const bar = { from, to: next ? Date.parse(next.at) : Math.max(from, now()), isOpen: !next };
    if (move.status === "IN_PROGRESS") return { ...bar, ...runOf(move, next), isWork: true };
    return { ...bar, ...(next ? pastWait(move) : presentWait(job)) };
  });
}

function runOf({ attempt }, end) {
  if (FAILURES.includes(end?.event)) return { status: "DEAD", name: `Attempt ${attempt} failed` };
  const status = end?.event === "conclude" ? "CONCLUDED" : "IN_PROGRESS";
  return { status, name: `Attempt ${attempt}`, isReleased: end?.event.startsWith("release") };
}

const BACKOFF = { status: "RETRYING", name: "Waited for the retry" };

function pastWait({ status, event }) {
  if (event === "retry") return BACKOFF;
  return { status, name: { QUEUED: "Waited for a worker", BLOCKED: "Blocked" }[status] ?? "Slept or waited" };
}

function presentWait(job) {
  const [status, name = words(status)] = stateOf(job);
  return { status, name };
}

const markOf = (ms, status, name) => ({ from: ms, to: ms, status, name, isUnknown: true });

/** A step that a worker has run. Its failed tries and backoffs also get their colours among the job's `bars`. */
function workOf({ name, error, retries = 0, will_retry: willRetry, run_seconds: seconds }, { from, to }, bars) {
  const outcome = error === undefined ? "CONCLUDED" : "DEAD";
  const work = { kind: "work", status: willRetry ? "RETRYING" : outcome };
  const last = bars.findLastIndex((bar) => bar.isWork && bar.from <= to);
  const timed = seconds !== undefined && { from: to - seconds * 1000, to, status: outcome, name, isWork: true };
  if (last < 0) return { ...work, bars: [timed || markOf(to, outcome, name)] };
  const released = bars.slice(0, willRetry ? last + 1 : last).filter((bar) => bar.isReleased && bar.to >= from);
  const failed = retries ? released.slice(-retries) : [];
  const tries = failed.flatMap((run) => {
    const pause = bars[bars.indexOf(run) + 1];
    Object.assign(run, { status: "DEAD", name: `${name} failed` });
    return pause && pause.status !== "QUEUED" ? [run, Object.assign(pause, BACKOFF)] : [run];
  });
  if (!failed.includes(bars[last])) tries.push({ from: bars[last].from, to, status: outcome, name, isWork: true });
  const estimated = tries.map((bar) => ({ ...bar, from: Math.max(from, bar.from) }));
  const lastTry = estimated.findLastIndex((bar) => bar.isWork);
  return { ...work, bars: timed ? estimated.with(lastTry, timed) : estimated };
}

/** The steps without a stored outcome: those in which the last attempt has failed, and those that are running. */
function openSteps({ tries = {}, errors = [] }) {
  const { failed_steps: failed = [], running_steps: running = [] } = tries;
  const last = errors.at(-1);
  const ofFailed = failed.map(({ name, started_at: startedAt, run_seconds: seconds }) => {
    const from = Date.parse(startedAt);
    const to = seconds === undefined ? Date.parse(last?.at ?? startedAt) : from + seconds * 1000;
    const bars = [{ from, to, status: "DEAD", name, isWork: true }];
    const status = tries.failing_since ? "RETRYING" : "DEAD";
    return { name, kind: "open", status, retries: tries.failures, error: last?.error, bars };
  });
  const ofRunning = running.map(({ name, started_at: startedAt }) => {
    const from = Date.parse(startedAt);
    const bars = [{ from, to: Math.max(from, now()), status: "IN_PROGRESS", name, isWork: true, isOpen: true }];
    return { name, kind: "open", status: "IN_PROGRESS", bars };
  });
  return [...ofFailed, ...ofRunning];
}

/** A sleep or a wait for an answer that has ended. An answer that came before its wait is a mark. */
function waitOf({ name }, { to }, bars) {
  const sleep = bars.find((bar) => bar.status === "SCHEDULED" && !bar.isOpen && bar.to === to);
  return { kind: "wait", status: "SCHEDULED", bars: [sleep ? { ...sleep, name } : markOf(to, "SCHEDULED", name)] };
}

/** The wait for the children of a step. Its row takes its colour from those children. */
function gatherOf({ name, at }, job, stored, bars, knownMs) {
  const from = Date.parse(at);
  const part = (suffix) => stored.find((step) => step.name === name + suffix);
  const isOpen = !job.finished_at && (job.waits ?? []).some(({ names }) => names.includes(name));
  const readMs = part(GATHERED) && Date.parse(part(GATHERED).at);
  const sleeps = bars.filter((bar) => bar.status === "SCHEDULED" && bar.from >= from);
  const sleep = readMs ? sleeps.findLast((bar) => bar.to <= readMs) : from >= knownMs && sleeps[0];
  const endedMs = sleep?.to || readMs || from;
  const to = isOpen ? Math.max(from, now()) : endedMs;
  const bar = { from, to, status: "SCHEDULED", name: "Waited for the children", isOpen };
  return { kind: "children", timed_out: Boolean(part(TIMEOUT)), error: part(GATHERED)?.error, bars: [bar] };
}

/** The sleeps and waits for answers that have not ended. */
function openWaits(job, stored, bars) {
  const hasRow = (name) => stored.some((step) => step.name === name && (step.has_children || step.will_retry));
  const waits = job.finished_at ? [] : (job.waits ?? []).filter(({ names }) => !hasRow(names[0]));
  const from = bars.findLast((bar) => bar.isReleased)?.to ?? now();
  const bar = { from, to: Math.max(from, now()), status: "SCHEDULED", name: "Waiting", isOpen: true };
  return waits.map(({ names, until }) => ({
    name: names.join(" or "),
    until,
    kind: "wait",
    status: "SCHEDULED",
    bars: [bar],
  }));
}
