// Jest runs tests in a realm of their own, where the errors of Node.js are no instances of `Error`.
const { readFile } = require("node:fs/promises");
const { Client, Dead, Worker } = require("cqueue-client");

test("an error of Node.js keeps its code as the error of a step, and its message as a cause", async () => {
  const client = new Client();
  const added = await client.enqueue(null, { queue: "errors" });
  const worker = new Worker(undefined, { queues: "errors", log() {} }).job(async (job, context) => {
    const cause = await context.step("read", () => readFile("missing"), { maxAttempts: 1 }).catch((error) => error);
    await context.sleep("again", { seconds: 0 });
    throw new Dead(cause.code, { cause });
  });
  await worker.run({ untilEmpty: true });
  await expect(client.result(added)).rejects.toThrow(/DEAD: ENOENT \(caused by Error: ENOENT: no such file/);
});
