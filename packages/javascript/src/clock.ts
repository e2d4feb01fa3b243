/**
 * Real time, for all modules of the package. A node's clock goes on while a test has frozen that of its process, and so
 * must batches, retries and leases. Fake timers replace the globals, and some the exports of `node:timers`, so the
 * functions are taken from their modules once, when the package loads.
 */
import { performance } from "node:perf_hooks";
import * as timers from "node:timers";
import * as promises from "node:timers/promises";

export const { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate } = timers;
export const { setTimeout: sleep, setImmediate: nextTurn } = promises;

/** Milliseconds of a clock that never goes back. */
export const now: () => number = performance.now.bind(performance);
