// Runs jobs that do nothing with one worker, of cqueue or of BullMQ: SYSTEM PORT JOBS CONCURRENCY. Prints jobs a second.
import { createRequire } from "node:module";
import { Client, Worker } from "../../packages/javascript/dist/index.js";

const [system, port, jobs, concurrency] = process.argv.slice(2).map((text) => Number(text) || text);
const BATCH = 1_000;
const batches = (count, make) => Array.from({ length: count / BATCH }, () => Array.from({ length: BATCH }, make));

async function cqueue(queue, count) {
  const client = new Client(`127.0.0.1:${port}`);
  for (const batch of batches(count, () => ({ queue, payload: { n: 1 } }))) await client.enqueueMany(batch);
  let done = 0;
  const worker = new Worker(`127.0.0.1:${port}`, { queues: queue, concurrency }).job(async () => void done++);
  const beganMs = performance.now();
  await worker.run({ untilEmpty: true });
  return (done / (performance.now() - beganMs)) * 1000;
}

async function bullmq(name, count) {
  const { Queue, Worker } = createRequire(new URL("../../.sdks/bullmq/", import.meta.url))("bullmq");
  const connection = { host: "127.0.0.1", port };
  const queue = new Queue(name, { connection });
  for (const batch of batches(count, () => ({ name: "job", data: { n: 1 } }))) await queue.addBulk(batch);
  const beganMs = performance.now();
  const worker = new Worker(name, async () => undefined, { connection, concurrency });
  let done = 0;
  await new Promise((resolve) => worker.on("completed", () => ++done === count && resolve()));
  const elapsedMs = performance.now() - beganMs;
  await worker.close();
  await queue.close();
  return (done / elapsedMs) * 1000;
}

const run = { cqueue, bullmq }[system];
await run("first", BATCH); // loads what it needs
console.log(await run("measured", jobs));
