/** The first view: what fails now and what else needs attention, then how many jobs there are, trends, and events. */

import { isElsewhere, look } from "./api.js";
import { fill, h, heldKeys } from "./dom.js";
import { clock, count, happened, many, now, short, span, UNTYPED } from "./format.js";
import { EVER } from "./filter.js";
import { firstJob } from "./first-job.js";
import { health, healthNow, knowsLeader, views } from "./health.js";
import { taskLink } from "./job-parts.js";
import { keepFresh } from "./live.js";
import { to } from "./router.js";
import { seriesList } from "./series.js";
import { may } from "./session.js";
import { byCause, orMore, problemRow, status, statusNow } from "./status.js";
import { badge, button, complain, empty, head, pauseInRow, tile as figure } from "./widgets.js";
import { enqueueButton } from "./enqueue.js";
import { ofAllTries, rangeOf, ranges, trends } from "./trends.js";

const COUNTS_MS = 2_000;
const LISTS_MS = 10_000;
const NOTICES_MS = 60_000;
const EVENTS_SHOWN = 10;
/** Running jobs cause these events all the time. */
const ROUTINE = new Set(["extend", "progress"]);
const TROUBLES_SHOWN = 6;

/** Whether the user has asked for the other troubles, too. */
let showsAll = false;

export function show(main, { query, signal }) {
  const range = rangeOf(query);
  const address = { order: query.get("order"), range: query.get("range") };
  const invitation = h("div", { class: "wrong-now", "data-own": true });
  const answer = h("div", { class: "answer", "data-own": true });
  const tiles = h("div", { class: "tiles compact", "data-own": true });
  const activity = h("section", { class: "card", "aria-label": "Activity", "data-own": true });
  const queues = h("section", { class: "card series", "data-own": true });
  const events = [];
  let stats = null;
  let series = null;
  let noticesOf = () => [];
  let retries = null;
  showsAll = false;

  fill(
    main,
    answer,
    invitation,
    tiles,
    h("div", { class: "row" }, h("h2", {}, "Trends"), ranges([], range, address)),
    trends({}, range, signal),
    h("div", { class: "two wide-first", "data-own": true }, queues, activity),
  );

  const drawAnswer = () => fill(answer, answered(statusNow(), healthNow(), noticesOf, heldKeys(answer), () => status.dispatchEvent(new Event("stale"))));
  const drawTiles = () => stats && fill(tiles, tilesOf(stats, retries));

  function drawActivity() {
    fill(
      activity,
      h("div", { class: "card-head" }, h("h2", {}, "Activity"), h("span", { class: "hint" }, "live")),
      events.length ? h("ol", { class: "activity" }, events.map(eventRow)) : empty("No events yet", "Changes of jobs appear here as they happen."),
    );
  }

  async function refreshCounts() {
    try {
      const wasEmpty = stats?.total === 0;
      stats = await look("/jobs/stats", { by_queue: false });
      if (signal.aborted) return;
      drawTiles();
      if (stats.total > 0) noteJobs(wasEmpty);
      fill(invitation, stats.total === 0 && !stats.totals.enqueued && firstJob());
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  /** The headline and the table are read less often than the counts, and must not deny a first job meanwhile. */
  function noteJobs(isFirst) {
    if (statusNow()?.total === 0) status.dispatchEvent(new Event("stale"));
    if (isFirst && may("GET /history")) refreshLists();
  }

  function drawSeries() {
    fill(queues, seriesList(series, address, sortBy));
  }

  function sortBy(order) {
    address.order = order;
    history.replaceState(history.state, "", to([], address));
    drawSeries();
  }

  async function refreshLists() {
    try {
      const listed = await look("/history", { range, by: "queue" });
      if (signal.aborted) return;
      series = listed.series.map(ofAllTries);
      drawSeries();
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  async function refreshNotices() {
    // These modules are loaded late, because they must not delay the first view.
    const module = await import("./notices.js").catch(() => null);
    if (module && !signal.aborted) noticesOf = await module.notices();
    if (!signal.aborted) drawAnswer();
  }

  async function refreshRetries() {
    // This count is a search, which a queue without unfinished jobs is spared.
    const isIdle = ["QUEUED", "SCHEDULED", "BLOCKED", "IN_PROGRESS"].every((name) => stats?.jobs[name] === 0);
    retries = isIdle ? { matched: 0 } : await look("/jobs/count", { failing: true }).catch(() => null);
    if (!signal.aborted) drawTiles();
  }

  drawAnswer();
  drawActivity();
  status.addEventListener("change", drawAnswer, { signal });
  status.addEventListener("change", drawTiles, { signal });
  health.addEventListener("change", drawAnswer, { signal });
  health.addEventListener("views", drawTiles, { signal });
  if (may("GET /history")) keepFresh(refreshLists, { everyMs: LISTS_MS, signal });
  if (may("GET /jobs/count")) keepFresh(refreshRetries, { signal });
  keepFresh(refreshNotices, { everyMs: NOTICES_MS, signal });
  keepFresh(refreshCounts, {
    filter: {},
    everyMs: COUNTS_MS,
    signal,
    onEvent: (event) => {
      if (ROUTINE.has(event.event) || event.queue?.endsWith(".transient")) return;
      events.unshift(event);
      events.length = Math.min(events.length, EVENTS_SHOWN);
      drawActivity();
    },
  });
}

/**
 * The answer to "what is wrong?", and the queues that it is about.
 *
 * held: the keys of the rows that must not be folded away now. refresh: called after a queue was paused or resumed.
 */
function answered(seen, { kind, advice }, noticesOf, held, refresh) {
  const notices = noticesOf(seen?.problems?.map((one) => one.error) ?? []);
  const actions = [enqueueButton()];
  // What the nodes said last may be old.
  if (kind === "bad") return [head(advice.split(/[:.] /)[0], { actions }), troubles(seen, notices, held, refresh)];
  if (!seen) return [head("Overview", { actions })];
  const hasOnlyNotices = notices.length > 0 && !seen.problems?.length;
  return [head(hasOnlyNotices ? "No acute problems" : headline(seen, notices), { actions }), troubles(seen, notices, held, refresh)];
}

/** The node counts problems, while the page shows a line for each cause and each notice. */
function headline({ summary, problems }, notices) {
  if (!problems?.length) return summary;
  const more = byCause(problems).length + notices.length - 1;
  return summary.replace(/, and \S+ more problems?$/, "") + (more ? `, and ${many(more, "more problem")}` : "");
}

function troubles(seen, notices, held, refresh) {
  const hasButton = (one) => may("POST /queues/{name}/pause", one.subject) && ["failing", "queue_paused", "throttled"].includes(one.code);
  const pause = ({ subject: name, code }) => pauseInRow({ name, paused: code === "throttled" || isPaused(seen, name) }, `/queues/${encodeURIComponent(name)}`, refresh);
  const rows = byCause(seen?.problems ?? []).map((group) => problemRow(group, (one) => hasButton(one) && pause(one)));
  const shown = rows.filter((row, at) => showsAll || at < TROUBLES_SHOWN || held.includes(row.dataset.key));
  const rest = rows.length - shown.length;
  const showAll = () => {
    showsAll = true;
    status.dispatchEvent(new Event("change"));
  };
  const more = rest > 0 && h("li", { class: "trouble" }, h("p", {}, button(`Show ${count(rest)} more`, showAll, { kind: "small" })));
  const isSteady = shown.some((row) => row.querySelector("button"));
  return rows.length + notices.length > 0 && h("ol", { class: "card troubles", "aria-label": "Problems", "data-steady": isSteady }, shown, notices, more);
}

const isPaused = (seen, queue) => seen.attention.some((one) => one.queue === queue && one.reasons.includes("paused"));

function tilesOf({ jobs, oldest_ready_at: readyAt }, retries) {
  const later = jobs.SCHEDULED + jobs.BLOCKED;
  const letters = statusNow()?.dead_letters ?? 0;
  const keptUntil = statusNow()?.dead_kept_until;
  const deletion = keptUntil && `the first is deleted in ${span(Math.max(0, Math.round((Date.parse(keptUntil) - now()) / 1000)), 1).replace(" ", "\u00a0")}`;
  const oldest = readyAt && knowsLeader() ? Math.max(0, (now() - Date.parse(readyAt)) / 1000) : null;
  const consumers = may("GET /cluster") && !isElsewhere() ? views().reduce((sum, one) => sum + one.consumers_waiting, 0) : null;
  return [
    tile("Waiting", count(jobs.QUEUED + later), later ? `${count(later)} delayed or blocked` : "ready to run", to(["jobs"], { status: ["QUEUED", "SCHEDULED", "BLOCKED"] })),
    tile("In progress", count(jobs.IN_PROGRESS), "held by consumers", to(["jobs"], { status: "IN_PROGRESS" })),
    tile("Retrying", retries ? `${count(retries.matched)}${retries.next ? "+" : ""}` : "–", "failed their last try", to(["jobs"], { failing: "true" })),
    letters
      ? tile("Dead", `${count(jobs.DEAD + letters)}${orMore()}`, `${count(letters)}${orMore()} in dead-letter queues${deletion ? `; of the others, ${deletion}` : ""}`, to(["jobs"], { died_from: EVER }), "bad")
      : tile("Dead", count(jobs.DEAD), jobs.DEAD ? deletion || "no attempts left" : "no dead jobs", to(["jobs"], { status: "DEAD" }), jobs.DEAD ? "bad" : ""),
    tile("Oldest waiting", oldest === null ? "–" : span(oldest < 10 ? oldest : Math.floor(oldest)), !knowsLeader() ? "not known without a leader" : oldest === null ? "no job is ready" : "since it became ready", to(["queues"], { order: "oldest" })),
    tile("Ready consumers", consumers === null ? "–" : count(consumers), consumers === null ? "not known" : consumers ? "wait for a job" : "none waits for a job now", to(["consumers"])),
    tile("Concluded", short(jobs.CONCLUDED), "jobs that are still stored", to(["jobs"], { status: "CONCLUDED" })),
  ];
}

const tile = (title, value, about, href, kind) => figure(title, value, about, may("GET /jobs") && href, kind);

const eventRow = (event) =>
  h(
    "li",
    { "data-key": `${event.id}-${event.event}-${event.at}` },
    event.type !== UNTYPED && taskLink(event.type, { class: "name plain-link" }),
    h("time", { datetime: event.at }, clock(event.at)),
    h("a", { href: to(["jobs", String(event.id)]) }, `#${event.id}`),
    h("span", { class: "activity-what" }, happened(event.event), " ", h("span", { class: "hint" }, event.queue)),
    event.event === "purge" ? "" : badge(...(event.event === "retry" ? ["RETRYING", "Retrying"] : [event.status])),
  );
