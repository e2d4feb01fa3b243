// The worker of shop.py for Node.js.
import { appendFileSync } from "node:fs";
import { Worker } from "cqueue-client";

const [address, token, ledger] = process.argv.slice(2);

await new Worker(address, { token, concurrency: 4 })
  .job("order", (job, context) => {
    appendFileSync(ledger, `${job.id}\n`);
    context.enqueueNext([{ queue: "mail", payload: job.id }]);
    return { shipped: job.id };
  })
  .job("newsletter", (_job, context) => context.gather("pages", [{ type: "page" }]))
  .job("page", () => "printed")
  .run();
