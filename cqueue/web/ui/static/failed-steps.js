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

const hasDiedOf = (job, failed) =>
  isHandled(job, failed) || (job.tries?.failed_steps ?? []).some((step) => step.name === failed.name);

/** An error names the last step before it. If it does not, as when it is encrypted, every step counts as later. */
function hasLaterSuccess({ steps = [] }, { error }) {
  const later = steps.slice(steps.findIndex((step) => step.name === error?.after) + 1);
  return later.some((step) => step.attempt && !atEnd("not_repeated").test(step.name));
}

const withFallback = (job) => failedSteps(job).filter((step) => !hasDiedOf(job, step) && hasLaterSuccess(job, step));

/** The names of the failed steps after which these jobs have continued with success; null if that is unknown. */
export async function stepsWithFallback(ids) {
  if (!ids || ids.length > JOBS_MAX) return null;
  const jobs = await Promise.all(ids.map((id) => look(`/jobs/${id}`))).catch(() => null);
  return jobs && [...new Set(jobs.flatMap(withFallback).map((step) => step.name))];
}
