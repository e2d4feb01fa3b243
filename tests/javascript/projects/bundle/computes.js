// A handler blocks the event loop for three leases. The program prints the status of its job.
import { Client, Worker } from "cqueue-client";

async function main() {
  const client = new Client();
  const job = await client.enqueue(null, { max_attempts: 1 });
  const worker = new Worker(undefined, { leaseSeconds: 2 });
  await worker.job(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 6_000)).run({ untilEmpty: true });
  console.log((await client.get(job)).status);
}

void main();
