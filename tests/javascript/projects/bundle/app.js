// A program that is bundled, and that Bun runs as it is. It prints the outcomes of its jobs.
import { Client, Dead, JobFailed, Worker } from "cqueue-client";
import other from "./other.cjs";

const users = { readAddress: (job) => job.payload.user.address };

async function main() {
  const client = new Client();
  const worker = new Worker(undefined, { log() {} })
    .job("sum", (job, context) => context.step("sum", () => job.payload[0] + job.payload[1]))
    .job("mistake", (job) => users.readAddress(job))
    .job("dead", () => Promise.reject(new other.Dead("from the other format")));
  const running = worker.run();
  const jobs = await client.enqueueMany([
    { type: "sum", payload: [1, 2] },
    { type: "mistake", payload: {}, max_attempts: 1 },
    { type: "dead", backoff: { seconds: 3_600 } },
  ]);
  const [sum, mistake, dead] = await Promise.all(jobs.map((job) => client.result(job).catch((error) => error)));
  await worker.stop();
  await running;
  class Own extends Dead {}
  const seen = {
    sum,
    hasFrame: mistake.message.includes("readAddress"),
    dead: [dead.name, dead.message.endsWith("from the other format")],
    hasTwoCopies: other.JobFailed !== JobFailed,
    instances: [dead instanceof other.CqueueError, dead instanceof other.Refused, new Dead() instanceof Own],
  };
  console.log(JSON.stringify(seen));
}

void main();
