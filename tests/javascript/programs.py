"""The parts that the programs of Node.js workers share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

HEAD: Final = """
import { EventEmitter } from "node:events";
import { createServer } from "node:http";
import { setTimeout as pause } from "node:timers/promises";
import { Client, Dead, Retry, testContext, Worker } from "cqueue-client";

const client = new Client();
const log = () => {};
const show = (value) => console.log(JSON.stringify(value));
const until = async (isDone) => { while (!(await isDone())) await pause(10); };
const fail = (text) => () => Promise.reject(new Error(text));
/** Run one job for each handler, and give the result or the last error of each. */
async function outcomesOf(handlers, worker = new Worker(undefined, { log })) {
  const jobs = await client.enqueueMany(handlers.map((_, payload) => ({ payload, max_attempts: 1 })));
  await worker.job((job, context) => handlers[job.payload](context, job)).run({ untilEmpty: true });
  return (await Promise.all(jobs.map((job) => client.get(job)))).map((job) => job.errors?.at(-1).error ?? job.result);
}
"""
Run = Callable[..., Any]
