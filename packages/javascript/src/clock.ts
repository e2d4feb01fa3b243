/**
 * Real time, for all modules of the package. A node's clock goes on while a test has frozen that of its process, and so
 * must batches, retries and leases. Fake timers replace the globals, and some the exports of `node:timers`, so the
 * functions are taken from their module once, when the package loads.
 */
import { setMaxListeners } from "node:events";
import { performance } from "node:perf_hooks";
import * as timers from "node:timers";

export const setTimeout = real("setTimeout");
export const clearTimeout = real("clearTimeout");
export const setInterval = real("setInterval");
export const clearInterval = real("clearInterval");
export const setImmediate = real("setImmediate");

/** Milliseconds of a clock that never goes back. */
export const now: () => number = performance.now.bind(performance);

/** Wait for the next turn of the event loop. */
export function nextTurn(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

/** Wait for this time, or until the signal is aborted. ref: whether the wait keeps the process alive. */
export function sleep(ms: number, { signal, ref = true }: { signal?: AbortSignal | undefined; ref?: boolean } = {}) {
  return new Promise<void>((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : ms);
    if (!ref) timer.unref();
    signal?.addEventListener("abort", end);
  });
}

/** A controller whose signal any number of requests and waits may use at a time, without a warning of Node.js. */
export function sharedController(): AbortController {
  const controller = new AbortController();
  try {
    setMaxListeners(0, controller.signal);
  } catch {
    // In a test with jsdom, the signal is not one of Node.js, and has no limit.
  }
  return controller;
}

/** The fake timers of Sinon, on which Jest and Vitest build, may be there first. Their clock keeps the originals. */
function real<Name extends keyof typeof timers>(name: Name): (typeof timers)[Name] {
  const found = timers[name] as (typeof timers)[Name] & { clock?: Record<string, (typeof timers)[Name]> };
  return found.clock?.[`_${name}`] ?? found;
}
