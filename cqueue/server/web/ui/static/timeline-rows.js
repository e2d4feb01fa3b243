/**
 * The rows of a workflow's tree: the job, its steps, the children of a step, their steps, and so on.
 *
 * A row is {key, label, status, note, bars, value, details, below, startsOpen}. `value`, `details` and `below` are
 * functions, so that only what the user has unfolded is read. `tree` is the state of timeline.js: {read, round, limits}.
 */

import { look, looked } from "./api.js";
import { childrenOf } from "./children.js";
import { count, many, stepLabel, tallied, UNTYPED, words } from "./format.js";
import { duration, stateOf } from "./job-parts.js";
import { parsed } from "./json.js";
import { go } from "./router.js";
import { may } from "./session.js";
import { PATCHED } from "./step-parts.js";
import { spanOf } from "./timeline-axis.js";
import { courseOf, unknownBar } from "./timeline-bars.js";
import { ofChildren, ofJob, ofStep, startOf } from "./timeline-details.js";

/** Of more steps, only the newest are shown at once. The others are folded into sections. */
const STEPS_MAX = 30;
const NEWEST_STEPS = 10;
const SECTION_STEPS = 100;
/** How many children of a step are shown at first, and after each "Show more". The Jobs page lists the rest. */
const CHILDREN = [10, 50, 200];
const OPEN_GATHERS_MAX = 3;
const TROUBLES = ["DEAD", "RETRYING"];

/** The row of a job. `history` and `why`, its explanation, are missing while they are being read. */
export function jobRow(found, tree, key = "root") {
  const { job, history } = found;
  const { bars, steps } = history ? courseOf(job, history) : { bars: [unknownBar(job)], steps: [] };
  const [status, state = words(status)] = job.dead_letter_source ? ["DEAD", "Dead letter"] : stateOf(job);
  return {
    key,
    label: `${job.type === UNTYPED ? "Job" : job.type} #${job.id}`,
    status,
    note: status === "CONCLUDED" ? duration(job) : state,
    bars,
    details: () => ofJob(found),
    below: steps.length > 0 && (() => sections(stepRows(found, steps, tree), key)),
    startsOpen: key === "root",
  };
}

function stepRows(found, steps, tree) {
  const newest = steps.filter(({ kind }) => kind === "children").slice(-OPEN_GATHERS_MAX);
  return steps.map((step) => {
    const row = {
      key: `${prefixOf(step)} ${found.job.id} ${step.name}`,
      label: stepLabel(step.name).replace(new RegExp(`${PATCHED}$`), " (change of code)"),
      status: step.status,
      bars: step.bars,
    };
    if (step.kind === "children") {
      return { ...row, ...gatherRow(found, step, row.key, tree), startsOpen: newest.includes(step) };
    }
    return { ...row, note: noteOf(step), value: () => startOf(step), details: () => ofStep(step, found.job) };
  });
}

/** A step that runs again has two rows: that of its stored error, and that of the present try. */
function prefixOf({ kind, until }) {
  if (kind === "open") return "open";
  return until ? "wait" : "step";
}

function noteOf({ bars, kind, status, retries, until, message_id: messageId, was_awaited: isRead }) {
  if (messageId) return isRead ? "Message" : "Unread message";
  if (status === "IN_PROGRESS") return `Running for ${spanOf(bars)}`;
  if (status === "RETRYING") return `Failed ${many(retries || 1, "time")}`;
  if (status === "DEAD") return "Failed";
  if (until) return `${spanOf(bars)} so far`;
  const took = bars[0].isUnknown ? "–" : spanOf(bars.filter((bar) => bar.isWork || kind === "wait"));
  return retries ? `${retries + 1} tries, ${took}` : took;
}

function sections(rows, key) {
  if (rows.length <= STEPS_MAX) return rows;
  const older = Map.groupBy(rows.slice(0, -NEWEST_STEPS), (_, at) => at - (at % SECTION_STEPS));
  const folded = [...older].map(([first, part]) => {
    const failed = part.filter(({ status }) => TROUBLES.includes(status));
    return {
      key: `section ${first} of ${key}`,
      label: `Steps ${count(first + 1)} to ${count(first + part.length)}`,
      status: failed[0]?.status,
      note: failed.length > 0 ? `${count(failed.length)} failed` : "",
      bars: part.flatMap((row) => row.bars),
      below: () => part,
    };
  });
  return [...folded, ...rows.slice(-NEWEST_STEPS)];
}

function gatherRow({ job, why }, step, key, tree) {
  // The explanation is another request, which may not know the newest step yet.
  if (!Object.hasOwn(why?.gathers ?? {}, step.name)) return {};
  const tally = why.gathers[step.name];
  const filter = { parent_id: job.id, gather: step.name };
  return {
    status: statusOf(tally, why.failing_child && job.waiting_for === step.name),
    note: tallied(tally),
    details: () => ofChildren(step, tally, filter),
    below: may("GET /jobs") && (() => childRows(filter, tally, key, tree)),
  };
}

function statusOf({ total, concluded, failed, unfinished, cancelled = 0 }, isHeldUp) {
  if (failed > cancelled) return "DEAD";
  if (isHeldUp) return "RETRYING";
  if (unfinished > 0) return "SCHEDULED";
  if (cancelled > 0) return "CANCELLED";
  return concluded === total ? "CONCLUDED" : "UNKNOWN";
}

function childRows(filter, tally, key, tree) {
  const limit = tree.limits.get(key) ?? CHILDREN[0];
  const version = [limit, tally, tally.unfinished > 0 && tree.round];
  const children = tree.read(key, version, () => childrenOf(filter, tally, limit));
  if (!children) return [{ key: `more ${key}`, label: "Loading…", bars: [] }];
  const rows = children.map((child) => childRow(child, tree));
  const left = tally.concluded + tally.failed + tally.unfinished - rows.length;
  if (left <= 0) return rows;
  const next = CHILDREN.find((number) => number > limit);
  const label = next ? `Show more of ${count(left)} others` : `List all ${count(tally.total)}`;
  const action = () => (next ? tree.limits.set(key, next) : go(["jobs"], filter));
  return [...rows, { key: `more ${key}`, label, bars: [], action }];
}

function childRow(listed, tree) {
  const key = `job ${listed.id}`;
  const path = `/jobs/${listed.id}`;
  const history = tree.read(`${path}/history`, listed, () => look(`${path}/history`));
  const whole = () => tree.read(path, listed, async () => parsed((await looked(path)).text));
  // A list has no steps. A job that has stored one has reported progress, or has run before.
  const mayHaveSteps = listed.progress || listed.tries;
  const job = { ...listed, ...(mayHaveSteps && whole()), tries: listed.tries };
  const hasChildren = job.steps?.some((step) => step.has_children);
  const version = [listed, !listed.finished_at && tree.round];
  const why = () => hasChildren && tree.read(`${path}/explain`, version, () => look(`${path}/explain`));
  const row = jobRow({ job, history }, tree, key);
  return {
    ...row,
    details: () => ofJob({ job: { ...job, ...whole(), tries: listed.tries }, history }, { isChild: true }),
    below: row.below && (() => jobRow({ job, history, why: why() }, tree, key).below()),
  };
}
