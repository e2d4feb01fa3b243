// What TypeScript accepts and refuses. This file is compiled with the application, and never runs.
import { Client, type Context, Dead, type Handler, Worker } from "cqueue-client";

interface Jobs {
  mail: { payload: { to: string; at?: Date }; result: { sentAt: Date } };
  tidy: {};
}
type Tree = { at: Date; below: Tree[] };

export async function declared(client: Client<Jobs>, worker: Worker<Jobs>): Promise<string> {
  const added = await client.enqueue({ to: "ada" }, { type: "mail", run_at: new Date() });
  await client.enqueue(null, { type: "tidy" });
  await client.enqueueMany([{ type: "mail", payload: { to: "ada" } }, { type: "tidy" }]);
  // @ts-expect-error: the payload does not fit
  await client.enqueue({ to: 1 }, { type: "mail" });
  // @ts-expect-error: the payload is that of another type
  await client.enqueue(null, { type: "mail" });
  // @ts-expect-error: the type is not declared
  await client.enqueue(null, { type: "other" });
  // @ts-expect-error: the payload is missing
  await client.enqueueMany([{ type: "mail" }]);

  worker.job("mail", async (job) => ({ sentAt: new Date(job.payload.at?.trim() ?? job.payload.to) }));
  worker.job("tidy", async (_, context) => context.enqueueNext([{ type: "mail", payload: { to: "ada" } }]));
  // @ts-expect-error: the result does not fit
  worker.job("mail", () => ({ sentAt: 1 }));
  // @ts-expect-error: the type is not declared
  worker.job("other", () => {});
  // @ts-expect-error: the payload of the next job does not fit
  worker.job("tidy", (_, context) => context.enqueueNext([{ type: "mail", payload: {} }]));
  worker.job("tidy", async (_, context) => void (await steps(context)));
  await undeclared(client, worker, () => {});
  // @ts-expect-error: a Date comes back as a string
  (await client.result(added)).sentAt.getTime();
  return (await client.result(added)).sentAt;
}

export async function undeclared(client: Client, worker: Worker, handler: Handler<{ to: string }>): Promise<number> {
  worker.job("mail", handler).job(["one", "two"], (job) => job.payload.anything);
  worker.job<{ to: string }>("mail", (job) => job.payload.to.trim());
  // @ts-expect-error: the payload has the type that was named
  worker.job<{ to: string }>("mail", (job) => job.payload.other);
  await client.concludeMany([{ id: 1, result: "own" }, 2, ...(await client.dequeueMany(2))], { result: "shared" });
  await client.call("GET /jobs", { created_before: new Date() });
  (await client.result(await client.enqueue())).anything;
  (await client.result(await client.get("1"))).anything;
  return (await client.result<{ count: number }>(await client.enqueue(1))).count;
}

export async function steps(context: Context, tree?: Tree): Promise<[string, Date, number, string | undefined]> {
  const text = await context.step("now", async () => new Date());
  const date = await context.step("now", () => new Date(), { parse: (json) => new Date(json) });
  const { count } = await context.step<{ count: number }>("count", async () => ({ count: 1 }), { maxAttempts: 2 });
  const copy = await context.step("tree", () => tree);
  // @ts-expect-error: methods are not stored
  (await context.step("object", () => ({ close() {} }))).close();
  if (!copy) throw new Dead("no tree", { cause: tree });
  return [text, date, count, copy.below[0]?.at];
}
