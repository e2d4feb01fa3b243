/**
 * The events that only the Node.js package logs. tools/generators/log_events.py lists them in the manual, and reads
 * only the files directly in this folder. Remove this file when that generator also reads the folders below.
 *
 *     log("handler_calls_done")
 *     log("handlers_outlive_limit")
 *     log("job_not_settled")
 *     log("no_lease_thread")
 *     log("schedules_not_checked")
 *     log("worker_stopped")
 */
export {};
