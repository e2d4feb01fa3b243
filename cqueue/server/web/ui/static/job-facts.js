/** What the dialogs about one job read, and the facts on which their actions depend; see dialog.js. */

import { lookedLatest } from "./api.js";
import { failedSteps } from "./failed-steps.js";
import { described, stepLabel, words } from "./format.js";
import { member } from "./json.js";
import { atEnd } from "./step-parts.js";
import { shortened } from "./widgets.js";

const UNFINISHED = ["QUEUED", "SCHEDULED", "BLOCKED", "IN_PROGRESS"];
const NAMES_MAX = 10;

/** {job, payload, why}: a job, its payload as JSON text, and its explanation. */
export async function readJob(path, read = lookedLatest) {
  const [found, why] = await Promise.all([read(path), read(`${path}/explain`)]);
  return stateOfJob(found, why.json);
}

export const stateOfJob = ({ json, text }, why) => ({ job: json, payload: member(text, "payload"), why });

/** A job's status, without the changes between waiting and running, which every retry causes. */
export function phaseOf({ status, queue, dead_letter_source: source }) {
  const phase = UNFINISHED.includes(status) ? "Unfinished" : words(status);
  return source ? `${phase}, as a dead letter in ${queue}` : phase;
}

/** Whether a step is a record that workers or nodes keep for themselves. */
export const isInternal = ({ name }) => atEnd("no_row").test(name) || atEnd("no_undo").test(name);

/** The steps that have ended. Another try of a failing step changes nothing here. */
export function stepsFact(job) {
  const ended = [...(job.steps ?? []), ...failedSteps(job)].filter((step) => !isInternal(step));
  const names = ended.slice(-NAMES_MAX).map((step) => stepLabel(step.name) + ("error" in step ? " (failed)" : ""));
  const text = (ended.length > NAMES_MAX ? "…, " : "") + names.join(", ");
  return { Steps: [text, ended.map(({ name, at }) => [name, at])] };
}

/** The sleeps and waits that have begun, without the pause before the next try of a step. */
export function waitsFact({ waiting_for: first, waits = [{ names: first ? [first] : [] }], step_errors: errors = [] }) {
  const isRetried = (name) => errors.some((step) => step.name === name && step.will_retry);
  const names = waits.flatMap((wait) => wait.names).filter((name) => !isRetried(name));
  return { "Waits for": names.map(stepLabel).join(", ") };
}

export const payloadFact = ({ payload }) => ({ Payload: [shortened(described(payload)), payload] });
