/** Reads from a job's steps which of them have failed for good, and what the job did about that. */

import { look } from "./api.js";
import { atEnd, ERRORS, HANDLED } from "./step-parts.js";

/** Each job takes a request, so a dialog reads no more than these. */
const JOBS_MAX = 50;

/** The errors of the steps that have no result, and no tries left. */
export const failedSteps = (job) =>
  (job.step_errors ?? []).filter((step) => !step.will_retry && !step.name.endsWith(ERRORS));

/** Whether a step's error has ended the job although other steps, such as a refund, had followed it. */
export const isHandled = (job, { name }) => (job.steps ?? []).some((step) => step.name === name + HANDLED);

/** The failed steps that a job has not died of, and which a success has followed, as in cli/confirmation.py. */
function withFallback(job) {
  const steps = job.steps ?? [];
  const succeeded = steps.filter((step) => (step.attempt || step.was_awaited) && !atEnd("no_undo").test(step.name));
  const lastMs = Math.max(...succeeded.map((step) => Date.parse(step.at)));
  // A worker stores `NAME#handled` as the job dies. One before the last success is from an earlier failure.
  const sinceLast = { steps: steps.slice(steps.indexOf(succeeded.at(-1))) };
  return failedSteps(job).filter((step) => !isHandled(sinceLast, step) && Date.parse(step.at) <= lastMs);
}

/** The names of the failed steps after which these jobs have continued with success; null if that is unknown. */
export async function stepsWithFallback(ids) {
  if (!ids || ids.length > JOBS_MAX) return null;
  const jobs = await Promise.all(ids.map((id) => look(`/jobs/${id}`))).catch(() => null);
  return jobs && [...new Set(jobs.flatMap(withFallback).map((step) => step.name))];
}
