/** What a node without any job shows: three ways to add the first one, each ready to be copied. */

import { curl, node } from "./api.js";
import { h } from "./dom.js";
import { firstQueue, hasToken, may } from "./session.js";
import { block } from "./widgets.js";

export function firstJob() {
  if (!may("PUT /jobs/enqueue")) return null;
  const address = JSON.stringify(node().replace(/\/$/, ""));
  const [pythonToken, nodeToken] = hasToken() ? [', token="YOUR-TOKEN"', ', { token: "YOUR-TOKEN" }'] : ["", ""];
  const queue = firstQueue("PUT /jobs/enqueue") || "YOUR-QUEUE";
  const withQueue = (before) => (queue === "default" ? "" : `, ${before}${JSON.stringify(queue)}`);
  const body = `{"type": "greet"${withQueue('"queue": ')}, "payload": {"name": "Ada"}}`;
  const python = [
    "from cqueue import Client",
    "",
    `client = Client(${address}${pythonToken})`,
    `client.enqueue({"name": "Ada"}, type="greet"${withQueue("queue=")})`,
  ];
  const javascript = [
    'import { Client } from "cqueue-client";',
    "",
    `const client = new Client(${address}${nodeToken});`,
    `await client.enqueue({ name: "Ada" }, { type: "greet"${withQueue("queue: ")} });`,
  ];
  return h(
    "section",
    { class: "first-job", "aria-label": "Add your first job" },
    h("h2", {}, "Add your first job"),
    block("With curl", curl("PUT", "/jobs/enqueue", { body })),
    block("With Python", python.join("\n")),
    block("With Node.js", javascript.join("\n")),
  );
}
