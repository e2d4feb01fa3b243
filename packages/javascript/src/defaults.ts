/** The options of a handler that its worker stores in each job that lacks them. See docs/reference/deployments.md. */
import type { DefaultsBody } from "./api.js";
import type { Plan } from "./held.js";
import type { Job } from "./jobs.js";

/** The defaults to store in a job before its handler runs; undefined: the job lacks none of them. */
export function defaultsFor(job: Job, defaults: DefaultsBody, handlers: Plan["handlers"]): DefaultsBody | undefined {
  const { max_attempts = job.max_attempts, backoff, on_failure } = defaults;
  const lacks =
    (on_failure && !job.on_failure && !job.cleanup_of) ||
    (backoff && !job.own_values?.includes("backoff")) ||
    (max_attempts !== job.max_attempts && !job.own_values?.includes("max_attempts"));
  if (!lacks || job.dead_letter_source !== undefined) return undefined;
  const ofCleanup = (on_failure && handlers.get(on_failure)?.defaults) || {};
  const cleanup = { cleanup_max_attempts: ofCleanup.max_attempts, cleanup_backoff: ofCleanup.backoff };
  return { ...defaults, ...cleanup } as DefaultsBody;
}
