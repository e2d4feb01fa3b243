// The twin of uploading.py.
import { Worker } from "cqueue-client";

let repair;
const repaired = new Promise((resolve) => {
  repair = resolve;
});
let reports = 0;

const codec = {
  name: "bucket",
  encode: (data) => (data.length < 1_000 ? undefined : repaired.then(() => ({ key: "key", data: Buffer.alloc(0) }))),
  decode: () => Buffer.from("null"),
};

const worker = new Worker(undefined, { codec, concurrency: 2, prefetch: 100 });
worker.job("report", () => {
  reports++;
  return "x".repeat(200_000);
});
worker.job("mail", () => reports);
worker.job("repair", () => repair());
await worker.run();
