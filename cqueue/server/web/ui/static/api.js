/**
 * Calls to the nodes. One node answers; if it fails, the page continues with the next one.
 *
 * A change is repeated only where that is safe: under an Idempotency-Key, or if nothing was done. Reads ask for the
 * node's own state (`consistency=stale`), at least as new as what this page has changed: they are cheap, and work
 * without a leader.
 *
 * A request ends when its node sends nothing for a while, never while data arrives. On slow connections it waits longer.
 */

const SILENT_MS = 8_000;
const SILENT_CHANGE_MS = 30_000;
const PATIENCE_RATIO = 4;
const PATIENCE_MS_MAX = 40_000;
const DEAD_MS = 30_000;
/** Routes without the parameter `consistency`. */
const PLAIN = new Set(["/cluster", "/clusters", "/readyz", "/whoami"]);
/** Paths that are about the node, or that a node answers in the right cluster. */
const isUnchosen = (path) => /^\/(clusters|readyz|whoami|jobs\/(enqueue|[0-9]+.*)|tickets|schedules\/.+)$/.test(path);
/** Changes of a queue, for all clusters that have jobs of it. */
const isForAll = (method, path) => method !== "GET" && path.startsWith("/queues/");
/** How often a change whose response is lost goes to each node, and the pause between these rounds. */
const ROUNDS_MAX = 3;
const ROUND_PAUSE_MS = 1_000;
const ELSEWHERE = new Set(["not_ready", "no_leader", "shutting_down", "index_not_reached"]);

const home = new URL(".", location.href).href;
const listed = document.querySelector('meta[name="cqueue-nodes"]').content.split(" ");

/** The addresses of the nodes: first the one that served this page. */
export const nodes = [home, ...listed.filter((url) => url && url !== location.origin).map((url) => `${url}/`)];

/**
 * "node": another node answers than before. "offline", "online": no node answers, or one does again.
 * "refused": a node could not do what it was asked, such as write without a leader. "chosen": the views are about
 * another cluster, also after the browser's Back. "clock": the page has corrected its time. "changed": the user has
 * changed something.
 */
export const wire = new EventTarget();

let current = 0;
let answered = 0;
let silence = null;
let seenIndex = 0;
let token = null;
let askForToken = () => Promise.reject(new Error("the sign-in form is not ready yet"));
/** When each node last sent data, by its address. */
const heardMs = new Map();
/** How long answers took to begin lately, in milliseconds; at first, how long that of the page took. */
let paceMs = performance.getEntriesByType("navigation")[0]?.responseStart ?? 0;

const ownCluster = document.querySelector('meta[name="cqueue-cluster"]').content;

/**
 * The cluster that the views are about: the one in the address, or that of the nodes; "": there is only one. Its
 * parameter is not `cluster`: then that cluster would have to send the page.
 */
export const cluster = () => new URLSearchParams(location.search).get("chosen") ?? ownCluster;

/** Whether that is another one than the cluster of the nodes. */
export const isElsewhere = () => cluster() !== ownCluster;

let chosen = cluster();

/** Let the views be about this cluster. */
export function choose(name) {
  if (name !== cluster()) history.replaceState(null, "", `${location.pathname}${name === ownCluster ? "" : `?chosen=${name}`}${location.hash}`);
  noteChoice();
}

function noteChoice() {
  if (cluster() === chosen) return;
  chosen = cluster();
  seenIndex = 0;
  wire.dispatchEvent(new Event("chosen"));
}

addEventListener("popstate", noteChoice);

/** The node that answers, or is asked next. */
export const node = () => nodes[current];

/** Why no node answers: "slow" (nothing arrives in time) or "dead" (connections fail, or nothing arrives for long); or null. */
export const reach = () => silence;

/** Ask this node from now on. */
export function prefer(base) {
  current = nodes.indexOf(base);
  tellAnswered(current);
}

/** Send this token from now on. `ask` is called if it is refused, and resolves with another one. */
export function useToken(value, ask = askForToken) {
  token = value;
  askForToken = ask;
}

/** An answer with an error. index: its log index, or 0. */
export class Problem extends Error {
  constructor(status, problem, index = 0) {
    super(problem.detail ?? problem.title ?? `status ${status}`);
    this.status = status;
    this.index = index;
    this.code = problem.code ?? "";
    this.pointer = problem.pointer ?? "";
  }
}

/** A mistake in the field of a form that has this name, in the shape of a node's refusal. */
export const invalid = (name, detail) => new Problem(0, { code: "invalid_field", pointer: `/${name}`, detail });

/** A change was sent, and its response is lost. */
export class OutcomeUnknown extends Error {
  constructor(cause) {
    super("the node did not confirm the action, but may have applied it. Check before you try again", { cause });
  }
}

/** No node answered. isSlow: connections did not fail, but nothing arrived in time. */
export class Unreachable extends Error {
  constructor(isSlow) {
    super(isSlow ? "the request timed out" : "no node responds");
    this.isSlow = isSlow;
  }
}

/** The node sent nothing for too long. */
class Silence extends Error {}

/** Read something; returns its JSON. */
export const look = async (path, query = {}) => (await looked(path, query)).json;

/** Read what the leader has now, to check that a dialog is still up to date. */
export const lookLatest = async (path, query) => (await lookedLatest(path, query)).json;

/** The same with its text: {json, text}. */
export const lookedLatest = (path, query) => call("GET", path, { query });

/** The same as `look`, with its text: {json, text}. */
export function looked(path, query = {}) {
  const own = PLAIN.has(path) || path.endsWith("/output") ? {} : { consistency: "stale", min_index: seenIndex || "" };
  return call("GET", path, { query: { ...query, ...own } });
}

/**
 * Change something; returns its JSON. body: JSON text, or what becomes it. keyed: false for a route that takes no key.
 * once: it must not be sent again.
 *
 * Each key begins a session, so that the cluster also stores a refusal, and refuses a copy that a frozen node holds.
 */
export async function change(method, path, body, { keyed = true, once = !keyed } = {}) {
  const key = keyed ? `"page-session-${crypto.getRandomValues(new Uint32Array(4)).join("-")}.1"` : null;
  const text = body === undefined || typeof body === "string" ? body : JSON.stringify(body);
  const answer = await callUntilKnown(method, path, { body: text, key, once });
  seenIndex = Math.max(seenIndex, answer.index);
  if (path !== "/tickets" && !body?.dry_run) wire.dispatchEvent(new Event("changed"));
  return answer.json;
}

/** Ask one node, and no other: {json}. For what a node says of itself. */
export const ask = (base, path) => send(base, "GET", path, {});

/** While the outcome of a change is unknown, repeat it with the same key, for example until a new leader is elected. */
async function callUntilKnown(method, path, request) {
  for (let round = 1; ; round += 1) {
    try {
      return await call(method, path, request, round > 1);
    } catch (error) {
      if (!(error instanceof OutcomeUnknown) || !request.key || round === ROUNDS_MAX) throw error;
      if (error.cause?.code === "no_leader") throw error; // That node has already waited for an election.
    }
    await new Promise((settle) => setTimeout(settle, ROUND_PAUSE_MS));
  }
}

/** Ask each node at most once. wasSent: an earlier copy of the request may have been applied. */
async function call(method, path, request, wasSent = false) {
  let failure = null;
  let mayBeDone = wasSent;
  for (let tried = 0; tried < nodes.length; tried += 1) {
    const asked = current;
    try {
      const answer = await signedIn(() => send(nodes[asked], method, path, request));
      tellAnswered(asked);
      return answer;
    } catch (error) {
      const isAnswer = error instanceof Problem;
      if (isAnswer && !ELSEWHERE.has(error.code)) {
        tellAnswered(asked);
        throw method !== "GET" && leavesUnknown(error, mayBeDone) ? new OutcomeUnknown() : error;
      }
      // The newest changes may be lost with that node, or out of reach.
      if (!isAnswer || error.code === "index_not_reached") seenIndex = 0;
      if (!isAnswer && request.once) throw new OutcomeUnknown();
      mayBeDone ||= !isAnswer && Boolean(request.key);
      if (isAnswer) wire.dispatchEvent(new Event("refused"));
      // The reason that one node gives says more than the silence of the next.
      if (!(failure instanceof Problem)) failure = isAnswer ? error : new Unreachable(error instanceof Silence);
      if (error.code === "no_leader") failure = error; // `callUntilKnown` must learn of it, whichever node says so.
      // Another call may have moved on meanwhile.
      if (current === asked) current = (asked + 1) % nodes.length;
    }
  }
  tellSilence(failure);
  throw mayBeDone ? new OutcomeUnknown(failure) : failure;
}

/** A proxy's 5xx says nothing about the node behind it. A refusal that has passed the log is stored, and so is final. */
function leavesUnknown({ status, code, index }, mayBeDone) {
  if (status >= 500) return mayBeDone || !code || code === "outcome_unknown";
  return mayBeDone && !index;
}

async function signedIn(again) {
  for (;;) {
    const sent = token;
    try {
      return await again();
    } catch (error) {
      // Behind a proxy, the expired tokens of many users can add up to too many wrong tokens of one address.
      if (error.status !== 401 && !(sent && error.code === "too_many_failures")) throw error;
      // Another call may have got a new token meanwhile.
      if (token === sent) token = await askForToken(error);
    }
  }
}

/** The command that sends a request from a shell. It reads the token, if one is needed, from CQUEUE_TOKEN. body: JSON text. */
export function curl(method, path, { query, body } = {}) {
  const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;
  const parts = [`curl -X ${method} ${quoted(urlOf(node(), method, path, query).href)}`];
  if (token) parts.push('-H "Authorization: Bearer $CQUEUE_TOKEN"');
  if (body) parts.push(`-d ${quoted(body)}`);
  return parts.join(" \\\n  ");
}

function urlOf(base, method, path, query) {
  const url = new URL(path.slice(1), base);
  const chosen = isUnchosen(path) || isForAll(method, path) ? "" : cluster();
  for (const [name, value] of Object.entries({ cluster: chosen, ...query })) {
    for (const one of [value].flat()) if (one !== "" && one !== null && one !== undefined) url.searchParams.append(name, one);
  }
  return url;
}

async function send(base, method, path, { query, body, key }) {
  const url = urlOf(base, method, path, query);
  const headers = {};
  if (token) headers.Authorization = `Bearer ${token}`;
  if (key) Object.assign(headers, { "Idempotency-Key": key, "Idempotency-Awaited": "1" });
  if (body !== undefined) headers["Content-Type"] = "application/json";
  const guard = guarded(base, method === "GET");
  let reply;
  let text;
  try {
    // A proxy in front of this page may need its password or cookie. Nodes at other origins get neither.
    reply = await fetch(url, { method, headers, body, cache: "no-store", credentials: "same-origin", redirect: "manual", signal: guard.signal });
    guard.heard();
    text = await textOf(reply, guard.heard);
  } catch (error) {
    throw guard.signal.aborted ? new Silence() : error;
  } finally {
    guard.end();
  }
  if (asksForLogin(reply, text)) throw new Problem(0, { detail: "the proxy in front of the node asks for its login: reload the page" });
  const index = Number(reply.headers.get("X-Cqueue-Index") ?? 0);
  if (!reply.ok) throw new Problem(reply.status, problemOf(text), index);
  return { text, index, json: text ? JSON.parse(text) : null };
}

/** Whether a proxy wants a login of its own, for which no token helps. Nodes do not redirect, and their errors have codes. */
function asksForLogin({ type, status, headers }, text) {
  if (type === "opaqueredirect") return true;
  return status === 401 && !problemOf(text).code && !/bearer/i.test(headers.get("WWW-Authenticate"));
}

/**
 * Ends a request when its node is silent for too long: {signal, heard, end}.
 *
 * Data of other requests counts as a sign of life for a while, because they share the connection.
 */
function guarded(base, isRead) {
  const patienceMs = Math.min(PATIENCE_MS_MAX, Math.max(isRead ? SILENT_MS : SILENT_CHANGE_MS, PATIENCE_RATIO * paceMs));
  const abort = new AbortController();
  const begunMs = performance.now();
  let ownMs = begunMs;
  let timer = setTimeout(check, patienceMs);

  function check() {
    const nowMs = performance.now();
    const quietMs = nowMs - Math.max(ownMs, heardMs.get(base) ?? 0);
    if (quietMs < patienceMs && nowMs - ownMs < PATIENCE_RATIO * patienceMs) {
      timer = setTimeout(check, patienceMs - quietMs);
      return;
    }
    // If the connection is slow, the next request needs more time.
    paceMs = Math.max(paceMs, patienceMs / 2);
    abort.abort();
  }

  function heard() {
    const nowMs = performance.now();
    if (isRead && ownMs === begunMs) paceMs = Math.max(nowMs - begunMs, 0.8 * paceMs);
    ownMs = nowMs;
    heardMs.set(base, nowMs);
  }

  return { signal: abort.signal, heard, end: () => clearTimeout(timer) };
}

async function textOf(reply, heard) {
  if (!reply.body) return "";
  const reader = reply.body.getReader();
  const decoder = new TextDecoder();
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return text + decoder.decode();
    heard();
    text += decoder.decode(value, { stream: true });
  }
}

function problemOf(text) {
  try {
    return JSON.parse(text);
  } catch {
    return {};
  }
}

function tellAnswered(by) {
  tellSilence(null);
  if (by === answered) return;
  answered = by;
  wire.dispatchEvent(new Event("node"));
}

function tellSilence(failure) {
  const isLong = performance.now() - Math.max(0, ...heardMs.values()) > DEAD_MS;
  const next = failure instanceof Unreachable ? (failure.isSlow && !isLong ? "slow" : "dead") : null;
  if (next === silence) return;
  silence = next;
  wire.dispatchEvent(new Event(next ? "offline" : "online"));
}
