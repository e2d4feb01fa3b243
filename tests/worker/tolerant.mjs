// The worker of tolerant.py for Node.js. Its "plain" handlers check their context, and its "async" ones use the signal.
import { appendFileSync, existsSync } from "node:fs";
import { setTimeout as pause } from "node:timers/promises";
import { Dead, Worker } from "cqueue-client";

const [address, folder] = process.argv.slice(2);
const ITEMS = [0, 1, 2, 3, 4];

async function send(job, context, item) {
  const mark = `${folder}/${job.id}.waited`;
  if (item === job.payload.waits_at && !existsSync(mark)) {
    appendFileSync(mark, "");
    if (job.type === "async" && item % 2 === 0) await pause(600_000, null, { signal: job.signal });
    while (!context.reason) await pause(10);
  }
  if (job.type === "plain") context.check();
  if (job.type === "async") await pause(0, null, { signal: job.signal });
  appendFileSync(`${folder}/${job.id}`, `${item}\n`);
}

async function sendAll(job, context) {
  const { catches } = job.payload;
  if (catches === "parallel") {
    await Promise.allSettled(ITEMS.map((item) => send(job, context, item)));
    return;
  }
  for (const item of ITEMS) {
    try {
      await send(job, context, item);
    } catch {
      if (catches === "gives_up") throw new Dead("no mail");
      if (catches === "body") return;
    }
  }
}

await new Worker(address, { concurrency: 25, prefetch: 0, graceSeconds: 0, cleanupSeconds: 60 })
  .job(async (job, context) => {
    const connect = () => {
      const isDerived = job.type === "async" && job.id % 2 === 0;
      job.signal ??= isDerived ? AbortSignal.any([context.signal]) : context.signal;
    };
    await context.step("connect", connect);
    connect();
    if (!job.payload.in_step) return sendAll(job, context);
    await context.step("send", () => sendAll(job, context));
  })
  .run();
