// The recipe for Vercel's AI SDK.
import { tool } from "ai";
import { Dead, Worker } from "cqueue-client";
import { z } from "zod";

const toolOf = (name) =>
  tool({
    inputSchema: z.object({ item: z.string() }),
    async execute({ item }) {
      const body = JSON.stringify({ place: `${name} ${item}` });
      const response = await fetch(`${process.env.PROVIDER}/tool`, { method: "POST", body });
      if (response.status === 410) throw new Dead("the card is stolen");
      if (!response.ok) throw new Error("the bank is down");
      return "done";
    },
  });
export const [charge, refund] = ["charge", "refund"].map(toolOf);
const worker = new Worker();

// USAGE

worker.job("chat", async (_job, context) => {
  const messages = [];
  for (let turn = 0; turn < 3; turn++) {
    messages.push({ role: "user", content: await context.waitFor("say") });
    const result = await run(context, { ...agent, messages });
    messages.push(...(await result.responseMessages));
  }
});
await worker.run();
