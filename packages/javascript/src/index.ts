/** The client and worker of cqueue for Node.js. docs/reference/javascript.md is the guide. */
export type * from "./api.js";
export { Client, type Id, type JobOptions, type Report, type SendOptions, type Take, type WhichJob } from "./client.js";
export type { Codec, Owner } from "./codecs.js";
export type { Context, Duration, Parse, Reason } from "./context.js";
export { Encryption, type EncryptionOptions } from "./encryption.js";
export * from "./errors.js";
export type { AsJson, Enqueued, JobTypes, NewJob, PayloadOf, ResultOf } from "./job-types.js";
export type { Job } from "./jobs.js";
export type { Sent } from "./messages.js";
export type { Middleware } from "./middleware.js";
export type { CheckOptions, CheckReport, Finding } from "./replays.js";
export type { CallOptions } from "./retry.js";
export type { Log, Nodes, Settings, WorkerSettings } from "./settings.js";
export type { ErrorClass } from "./step-errors.js";
export type { Answered, Retries } from "./steps.js";
export { type TestContext, testContext, type TestJob } from "./test-context.js";
export { type Handler, type HandlerOf, type HandlerOptions, Worker } from "./worker.js";
