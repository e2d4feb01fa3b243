// A handler blocks the event loop for two leases. The program prints the status of its job.
// The thread that keeps the lease starts with the job, which can take seconds on a busy machine.
import { Client, Worker } from "cqueue-client";

async function main() {
  const client = new Client();
  const job = await client.enqueue(null, { max_attempts: 1 });
  const worker = new Worker(undefined, { leaseSeconds: 8 });
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 16_000);
  await worker.job(block).run({ untilEmpty: true });
  console.log((await client.get(job)).status);
}

void main();
