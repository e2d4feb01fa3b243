/** Names that fields suggest while the user types. They are read once a minute at most, when a form needs them. */

import { look, wire } from "./api.js";
import { h } from "./dom.js";
import { may } from "./session.js";

const KEPT_MS = 60_000;
const JOBS = 200;
const TYPES_MAX = 20;
const SOURCES = {
  queue: ["GET /jobs/stats", async () => Object.keys((await look("/jobs/stats")).queues)],
  type: ["GET /history", async () => (await look("/history", { range: "day", by: "type" })).series.map((one) => one.type).filter(Boolean)],
  consumer: ["GET /consumers", async () => (await look("/consumers")).consumers.map((one) => one.name).filter(Boolean)],
  // Nodes keep no list of all tags.
  tag: ["GET /jobs", async () => (await look("/jobs", { limit: JOBS, order: "newest", payload: false })).jobs.flatMap((job) => Object.entries(job.tags ?? {}).map((pair) => pair.join(":")))],
};
const known = new Map();
wire.addEventListener("chosen", () => known.clear());

/** A list for the attribute `list` of a field. kind: "queue", "type", "consumer" or "tag"; id: of the list. */
export function suggestions(kind, id) {
  const list = h("datalist", { id, "data-own": true });
  const [route, read] = SOURCES[kind];
  if (may(route)) fillIn(list, kind, read);
  return list;
}

async function fillIn(list, kind, read) {
  let kept = known.get(kind);
  if (!kept || performance.now() - kept.atMs > KEPT_MS) known.set(kind, (kept = { names: read(), atMs: performance.now() }));
  try {
    list.append(...[...new Set(await kept.names)].map((value) => h("option", { value })));
  } catch {
    // The form works without suggestions.
    known.delete(kind);
  }
}

/** The types whose names contain a text: those of the last day and of the newest jobs, and the text itself if a job has that type. */
export async function typesWith(text) {
  const [route, read] = SOURCES.type;
  const typesOf = async (which) => (await look("/jobs", { order: "newest", payload: false, ...which })).jobs.map((job) => job.type);
  const found = await Promise.all([typesOf({ type: text, limit: 1 }), typesOf({ limit: JOBS }), may(route) ? read() : []]);
  return [...new Set(found.flat())].filter((type) => type.toLowerCase().includes(text.toLowerCase())).slice(0, TYPES_MAX);
}
