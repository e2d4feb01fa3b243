/**
 * Whether the cluster can be written, for the header of every view.
 *
 * The node that answers is asked every few seconds, and at once after it refused something. The other nodes are asked,
 * too, for the Cluster page and because one of them may have a leader when this one has none.
 */

import { ask, cluster, isElsewhere, look, node, nodes, prefer, Problem, reach, wire } from "./api.js";
import { count, followClock } from "./format.js";
import { may } from "./session.js";

const EVERY_MS = 3_000;
/** While the page is in the background. */
const HIDDEN_MS = 30_000;
const SOON_MS = 300;
const FRESH_MS = 10_000;
const ELECTION_MS = 5_000;
const READ_ONLY = "Read-only";

/** "change": there is a new state. "views": a node has described itself. */
export const health = new EventTarget();

let state = { kind: "unknown", title: "Connecting", about: "", advice: "" };
let wake = () => {};
/** Since when this node has had no leader. */
let cutOffMs = Infinity;
/** What each node said last, when, and about which cluster, by its address. */
const told = new Map();

/** {kind: "good", "warn", "bad" or "unknown"; title; about: a few more words; advice: what to do}. */
export const healthNow = () => state;

/** Whether the node that answers knows a leader, so that its figures are those of now. */
export const knowsLeader = () => state.title !== READ_ONLY;

/** What nodes said of themselves lately: [{...GET /cluster, url}], one for each. */
export function views() {
  const fresh = [...told].filter(([, { atMs, of }]) => of === cluster() && performance.now() - atMs < FRESH_MS);
  return [...new Map(fresh.map(([url, { answer }]) => [answer.node, { ...answer, url }])).values()];
}

/** Begin. */
export async function watch() {
  for (const what of ["offline", "online", "node", "refused", "chosen"]) wire.addEventListener(what, () => wake());
  document.addEventListener("visibilitychange", () => wake());
  for (;;) {
    const soonest = new Promise((settle) => setTimeout(settle, SOON_MS));
    const next = new Promise((settle) => {
      wake = settle;
      setTimeout(settle, document.hidden ? HIDDEN_MS : EVERY_MS);
    });
    tell(await checked());
    await next;
    await soonest;
  }
}

function tell(next) {
  const isNew = ["kind", "title", "about", "advice"].some((part) => next[part] !== state[part]);
  state = next;
  if (isNew) health.dispatchEvent(new Event("change"));
}

async function checked() {
  try {
    if (!may("GET /cluster")) {
      await look("/readyz");
      return { kind: "good", title: "Writable", about: "", advice: "" };
    }
    if (!isElsewhere()) askOthers();
    const askedMs = performance.now();
    const seen = await look("/cluster");
    if (seen.time && followClock(seen.time, performance.now() - askedMs)) wire.dispatchEvent(new Event("clock"));
    hear(node(), seen);
    const next = judged(seen);
    leaveIfCutOff(next);
    return next;
  } catch (error) {
    if (error instanceof Problem) return { kind: "bad", title: READ_ONLY, about: "", advice: `Nothing can be written: ${error.message}.` };
    return unreachable();
  }
}

/** If this node has had no leader for longer than an election takes, and another one has, continue with that one. */
function leaveIfCutOff({ title }) {
  if (title !== READ_ONLY) {
    cutOffMs = Infinity;
    return;
  }
  cutOffMs = Math.min(cutOffMs, performance.now());
  const better = [...told].find(([url, { answer, atMs }]) => url !== node() && atMs > cutOffMs + ELECTION_MS && judged(answer).title !== READ_ONLY);
  if (better) prefer(better[0]);
}

function hear(url, answer) {
  told.set(url, { answer, atMs: performance.now(), of: cluster() });
  health.dispatchEvent(new Event("views"));
}

function askOthers() {
  for (const base of nodes) {
    if (base !== node()) ask(base, "/cluster").then(({ json }) => hear(base, json), () => told.delete(base));
  }
}

/** The state that follows from an answer to GET /cluster. */
export function judged(seen) {
  const all = seen.members.length;
  const missing = seen.members.filter((one) => one.state === "disconnected").map((one) => one.id);
  const needed = Math.floor(all / 2) + 1;
  const up = all - missing.length;
  const hasLeader = seen.leader !== null && !missing.includes(seen.leader) && (seen.leader !== seen.node || up >= needed);
  const about = all > 1 ? `${count(up)} of ${count(all)} nodes` : "";
  if (!hasLeader) {
    const advice =
      up < needed
        ? `Nothing can be written: ${count(up)} of ${count(all)} nodes ${up === 1 ? "is" : "are"} connected, and ${count(needed)} are needed. Start ${missing.join(" or ")}. Lists show the last known state.`
        : "Nothing can be written: the nodes have no leader. An election takes a few seconds; if it takes longer, look at the logs of the nodes.";
    return { kind: "bad", title: READ_ONLY, about, advice };
  }
  if (!seen.accepts_jobs) {
    return { kind: "bad", title: "Disks full", about, advice: "No jobs can be enqueued: too few nodes have free disk space. Free disk space, or purge finished jobs. Everything else works." };
  }
  if (missing.length) {
    const isLast = up === needed;
    return { kind: "warn", title: "Degraded", about, advice: `${missing.join(" and ")} ${missing.length === 1 ? "is" : "are"} disconnected. Everything works${isLast ? ", but if one more node fails, nothing can be written" : ""}.` };
  }
  const storage = seen.mode === "memory" && "in memory only";
  return { kind: "good", title: "Writable", about: [about, storage].filter(Boolean).join(", "), advice: "" };
}

function unreachable() {
  const which = nodes.length > 1 ? `None of the ${count(nodes.length)} nodes responds` : `${new URL(node()).host} does not respond`;
  if (!navigator.onLine) return { kind: "bad", title: "Offline", about: "", advice: "This browser has no network connection. The page resumes when the connection is back." };
  if (reach() === "slow") return { kind: "warn", title: "Slow connection", about: "", advice: "No response for several seconds: the network is slow, or the node is busy. The page keeps trying." };
  return { kind: "bad", title: "Unreachable", about: "", advice: `${which}. Check that the node is running, and that this browser can reach it. The page keeps trying.` };
}
