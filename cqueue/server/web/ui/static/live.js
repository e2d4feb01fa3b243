/**
 * Keeps a view up to date: with events as they come, and by asking again every few seconds for what no event reports.
 *
 * Only one view follows events, and none while the page is hidden. Above a certain rate of events the page stops
 * listening for a while, so that a busy queue does not keep the browser busy. Slow answers are asked for less often, so
 * that a view takes a small part of the node's time.
 */

import { change, cluster, node, wire } from "./api.js";
import { hasToken, may } from "./session.js";

const LOOK_MS = 5_000;
const SOON_MS = 1_000;
const PAUSE_RATIO = 20;
const PAUSE_MS_MAX = 20_000;
/** How long after a change by the user an eager view looks more often, and how much of the time that may take. */
const EAGER_MS = 6_000;
const EAGER_RATIO = 2;
const AGAIN_MS = 1_000;
const AGAIN_MS_MAX = 30_000;
const EVENTS_A_SECOND_MAX = 300;
const CALM_MS = 10_000;

/**
 * Call `refresh` now, soon after events that match `filter`, and every few seconds, until `signal` is aborted.
 * onEvent: gets each event. `refresh` shows its errors itself and never throws.
 * isEager: show soon what follows from a change by the user, such as the end of a retried job.
 */
export function keepFresh(refresh, { filter = null, everyMs = LOOK_MS, onEvent, isEager = false, signal }) {
  let timer = 0;
  let isLooking = false;
  let isStale = false;
  let soonestMs = 0;
  let eagerUntilMs = 0;

  function schedule(leastMs) {
    clearTimeout(timer);
    timer = setTimeout(run, Math.max(leastMs, soonestMs - performance.now()));
  }

  async function run() {
    isLooking = true;
    isStale = false;
    const asked = node();
    const begunMs = performance.now();
    if (!document.hidden) await refresh();
    // If another node answers now, the time went into finding it.
    const tookMs = node() === asked ? performance.now() - begunMs : 0;
    const isHurried = begunMs < eagerUntilMs;
    soonestMs = begunMs + Math.min(Math.max(SOON_MS, (isHurried ? EAGER_RATIO : PAUSE_RATIO) * tookMs), PAUSE_MS_MAX);
    isLooking = false;
    if (!signal.aborted) schedule(isStale || isHurried ? 0 : everyMs);
  }

  function lookSoon() {
    // The answer to a running request may be older than this event.
    if (!isLooking && !isStale) schedule(0);
    isStale = true;
  }

  function lookElsewhere() {
    soonestMs = 0;
    isStale = false;
    lookSoon();
  }

  function hurry() {
    eagerUntilMs = performance.now() + EAGER_MS;
    lookElsewhere();
  }

  if (isEager) wire.addEventListener("changed", hurry, { signal });
  signal.addEventListener("abort", () => clearTimeout(timer));
  for (const what of ["node", "online", "clock"]) wire.addEventListener(what, lookElsewhere, { signal });
  document.addEventListener("visibilitychange", () => document.hidden || lookSoon(), { signal });
  run();
  if (filter !== null && may("GET /events")) {
    follow(filter, signal, (event) => {
      onEvent?.(event);
      lookSoon();
    });
  }
}

/** Follow events from the node that answers, from the last one on. */
async function follow(filter, signal, tell) {
  let after = null;
  let againMs = AGAIN_MS;
  while (!signal.aborted) {
    await untilVisible(signal);
    let how = { opened: false };
    try {
      const ticket = hasToken() ? (await change("POST", "/tickets", undefined, { keyed: false, once: false })).ticket : null;
      if (signal.aborted) return;
      how = await listen({ ...filter, cluster: cluster(), after, ticket }, signal, tell);
    } catch {
      // No node answers now; the header shows that.
    }
    // A node that refuses at once may no longer have the events after `after`.
    after = how.flooded || !how.opened ? null : (how.after ?? after);
    againMs = how.opened ? AGAIN_MS : Math.min(2 * againMs, AGAIN_MS_MAX);
    await pause(how.flooded ? CALM_MS : againMs, signal);
  }
}

/** Listen on one connection until it ends; returns {opened, flooded, after}. */
function listen(filter, signal, tell) {
  const url = new URL("events", node());
  for (const [name, value] of Object.entries(filter)) {
    for (const one of [value].flat()) if (one !== null && one !== "" && one !== undefined) url.searchParams.append(name, one);
  }
  const source = new EventSource(url);
  const how = { opened: false, flooded: false, after: null };
  return new Promise((settle) => {
    let heard = 0;
    let second = 0;
    function end() {
      source.close();
      document.removeEventListener("visibilitychange", endIfHidden);
      settle(how);
    }
    function endIfHidden() {
      if (document.hidden) end();
    }
    document.addEventListener("visibilitychange", endIfHidden);
    signal.addEventListener("abort", end, { once: true });
    source.onopen = () => (how.opened = true);
    source.onerror = end;
    source.addEventListener("end", end);
    source.onmessage = (message) => {
      how.after = message.lastEventId;
      const now = Math.floor(performance.now() / 1000);
      heard = now === second ? heard + 1 : 1;
      second = now;
      if (heard > EVENTS_A_SECOND_MAX) {
        how.flooded = true;
        end();
      } else {
        tell(JSON.parse(message.data));
      }
    };
  });
}

const pause = (ms, signal) =>
  new Promise((settle) => {
    const timer = setTimeout(settle, ms);
    signal.addEventListener("abort", () => (clearTimeout(timer), settle()), { once: true });
  });

const untilVisible = (signal) =>
  new Promise((settle) => {
    if (!document.hidden || signal.aborted) {
      settle();
      return;
    }
    const look = () => document.hidden || settle();
    document.addEventListener("visibilitychange", look, { signal });
    signal.addEventListener("abort", () => settle(), { once: true });
  });
