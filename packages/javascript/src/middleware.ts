/** Calls a handler through the middleware of its worker. */
import type { Context } from "./context.js";
import type { Job } from "./jobs.js";

/**
 * Runs around every handler. `next` calls the handler, and gives its result or throws its error. If the job sleeps or
 * waits, `next` gives `undefined`, and `context.isWaiting` is true.
 *
 * The job gets what the middleware returns or throws. If the middleware returns `undefined`, the result of `next` counts.
 */
export type Middleware = (job: Job, context: Context, next: () => Promise<unknown>) => unknown;

/** The result of a job. The first middleware is the outermost. */
export async function throughMiddleware(
  [first, ...others]: readonly Middleware[],
  job: Job,
  context: Context,
  handle: () => Promise<unknown>,
): Promise<unknown> {
  if (!first) return handle();
  let result: unknown;
  let pending: Promise<unknown> | undefined;
  const inner = async () => {
    try {
      return (result = await throughMiddleware(others, job, context, handle));
    } finally {
      pending = undefined;
    }
  };
  const own = await first(job, context, () => (pending = context.watched(inner)));
  // Middleware in the style of Express calls `next` without waiting, and must not end the job under its handler.
  if (pending) await pending;
  return own === undefined ? result : own;
}
