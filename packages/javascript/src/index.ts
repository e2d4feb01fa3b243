/** The client and worker of cqueue for Node.js. docs/javascript.md is the guide. */
export type * from "./api.js";
export { Client, type JobOptions, type Report, type Take, type WhichJob } from "./client.js";
export type { Context, Duration, Parse, Reason } from "./context.js";
export * from "./errors.js";
export type { Job } from "./jobs.js";
export type { CallOptions, Log, Settings } from "./retry.js";
export type { ErrorClass } from "./step-errors.js";
export type { Answered, Retries } from "./steps.js";
export { type Handler, type HandlerOptions, Worker, type WorkerSettings } from "./worker.js";
