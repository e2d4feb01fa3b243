// Reads the results of jobs in Node.js: PORT JOBS SYSTEM. With the system Redis, it uses BullMQ.
// `measure` in __main__.py explains its lines.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const [port, jobsMax, system] = process.argv.slice(2);
const numbers = [...Array(Number(jobsMax)).keys()];

/** Run the jobs, and return a function that reads the results of the first `count`. */
async function withCqueue() {
  const { Client, Worker } = await import("../../packages/javascript/dist/index.js");
  const client = new Client(`127.0.0.1:${port}`);
  const jobs = await client.enqueueMany(numbers.map((payload) => ({ payload })));
  const worker = new Worker(`127.0.0.1:${port}`, { concurrency: 50, log: () => {} });
  await worker.job((job) => 2 * job.payload).run({ untilEmpty: true });
  return (count) => client.results(jobs.slice(0, count));
}

async function withBullmq() {
  const { Queue, Worker } = createRequire(new URL("../../.sdks/bullmq/", import.meta.url))("bullmq");
  const connection = { host: "127.0.0.1", port: Number(port) };
  const queue = new Queue("numbers", { connection });
  const jobs = await queue.addBulk(numbers.map((data) => ({ name: "double", data })));
  const worker = new Worker("numbers", async (job) => 2 * job.data, { connection, concurrency: 50 });
  let done = 0;
  await new Promise((resolve) => worker.on("completed", () => ++done === numbers.length && resolve()));
  await worker.close();
  return (count) => Promise.all(jobs.slice(0, count).map(async ({ id }) => (await queue.getJob(id)).returnvalue));
}

const read = await (system === "cqueue" ? withCqueue() : withBullmq());
for await (const line of createInterface({ input: process.stdin })) {
  const start = process.cpuUsage();
  const results = await read(Number(line));
  const { user, system } = process.cpuUsage(start);
  const areRight = numbers.slice(0, Number(line)).every((number) => results[number] === 2 * number);
  console.log(areRight ? (user + system) / 1e6 : "wrong results");
}
process.exit();
