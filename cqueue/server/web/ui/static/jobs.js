/**
 * Jobs that match a filter, which is in the address.
 *
 * Rows stay where they are while the user reads them: jobs that come later are only counted, until the user asks for
 * them. Nodes search for a limited time per request, so that a page may have few rows although there are more.
 */

import { curl, look, wire } from "./api.js";
import { otherClusters } from "./clusters.js";
import { fill, h } from "./dom.js";
import { count, described, many, minute, words, zone } from "./format.js";
import { filterOf, KEYS, TIMES, worded } from "./filter.js";
import { correctButton } from "./job-actions.js";
import { attemptOf, duration, hasRecovered, stateBadge, taskLink } from "./job-parts.js";
import { keepFresh } from "./live.js";
import { go, place, remember, to } from "./router.js";
import { lastJob } from "./schedules.js";
import { justAfter, searchJobs } from "./search.js";
import { may } from "./session.js";
import { badge, button, copyButton, empty, field, finder, head, meter, since, table, toast } from "./widgets.js";
import { suggestions, typesWith } from "./suggestions.js";
import { bulkButton, selectedButton } from "./bulk.js";
import { chips, showCounts } from "./chips.js";
import { enqueueButton } from "./enqueue.js";

const LIMIT = 50;
const LIMIT_MAX = 1_000;
/** How long one click searches, over several requests, until something is found. */
const SEARCH_MS = 5_000;
/** Searching for a text costs the node more than other filters. */
const SEARCH_EVERY_MS = 15_000;
/** How many jobs that no longer match are read in one update. */
const GONE_MAX = 10;
const VERBS = ["run now", "redrive", "cancel", "purge"];
/** How many words of a text that finds nothing are offered as searches. */
const PARTS_MAX = 6;
const ORDERS = ["newest", "oldest"];
/** Filters that only links set. */
const WITHOUT_FIELD = ["failure", "failing_with", "retrying", "dead_letter_source", "died_from", "waiting_for", "parent_failed", "parent_id", "gather"];
/** Above the rows, each of these filters has a tag that removes it, so that the fields can stay folded away. */
const TAGGED = [...WITHOUT_FIELD, "queue", "type", "tag", "tag_value", "consumer", ...KEYS, ...TIMES];
const FINISHED = ["CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"];
const OF_UNFINISHED = ["failing", "retrying", "asleep", "parked", "parent_failed", "waiting_for"];
const ID = { inputmode: "numeric", pattern: "[1-9][0-9]{0,18}", title: "a positive whole number" };
const COLUMNS = [
  { title: "Selected", unseen: true },
  { title: "Job" },
  { title: "Status" },
  { title: "Queue", minor: true },
  { title: "Type", task: true },
  { title: "Attempt", number: true, minor: true },
  { title: "Arguments, and last error or consumer", line: true },
  { title: "Ran", number: true, minor: true },
];

export function show(main, { query, signal, kept }) {
  if (!may("GET /jobs")) {
    fill(main, head("Jobs", { actions: [finder("jobs", "Job id", ID), enqueueButton()] }), empty("Open a job by its id", "Your token does not allow listing jobs."));
    return;
  }
  const filter = filterOf(query);
  const order = query.get("order") ?? "newest";
  const asked = { ...filter, order, payload: false, preview: true, transient: filter.queue ? null : "false" };
  const list = h("section", { class: "card", "aria-label": "Results", "data-own": true });
  /** rows; next: the cursor after them; unseen: how many jobs came since; selected: ids; kept so that Back shows the same rows. */
  const state = (kept.jobs ??= { rows: null, next: null, unseen: 0, isMore: false, selected: new Set() });
  fill(main, head("Jobs", { actions: [enqueueButton()] }), form(filter), list);
  setFields(main.querySelector("form"), filter, order);
  list.addEventListener("click", searchFirst, { capture: true });
  wire.addEventListener("clusters", draw, { signal, once: true });
  let listed = null;
  /** After a reload of the page: the row that was in view. Its job, and not its position, has to be in view again. */
  let anchor = state.rows ? null : history.state?.anchor;
  if (anchor) kept.y = 0;
  const rememberAnchor = () => anchor || remember({ anchor: anchorIn(list, state.rows) });
  for (const what of ["scrollend", "pagehide"]) addEventListener(what, rememberAnchor, { signal });
  const recount = () => showCounts(main.querySelector("form"), filter, listed, signal);

  function draw() {
    if (signal.aborted || !state.rows) return;
    fill(list, bar(state, filter, asked, () => reload().then(recount)), otherClusters(), results(state, filter, select, refresh), onward(state, searchOn), deletedNote(filter));
  }

  /** An action on all matches must not ignore what the user has typed but not yet searched for. */
  function searchFirst(event) {
    const fields = main.querySelector("form");
    const isTyped = ([name, value]) => fields.elements[name].value.trim() !== value.trim();
    if (!event.target.closest("[data-bulk]") || !Object.entries(shownIn(filter)).some(isTyped)) return;
    event.stopPropagation();
    find(fields, filter);
    toast("The list now shows the results of your search. Check them, and choose the action again.");
  }

  function select(id, isSelected) {
    if (isSelected) state.selected.add(id);
    else state.selected.delete(id);
    draw();
  }

  /** Read from the start, or continue after the last row, until something is found. */
  const search = (cursor, bound) => searchJobs({ ...asked, ...bound, limit: LIMIT, cursor }, { signal, onPart: drawPart, untilFoundMs: SEARCH_MS });

  /** Until the first search ends, show what it has found so far. */
  function drawPart({ jobs, next }) {
    if (state.rows) return;
    const part = { ...state, rows: jobs, next };
    fill(list, bar(part, filter, asked, reload), jobs.length > 0 && results(part, filter, select, refresh), empty("Searching older jobs…", ""));
  }

  async function reload() {
    // Jobs that came later are only counted, as before that reload.
    const bound = anchor && order === "newest" && { created_before: justAfter(anchor.newest) };
    const page = await search(null, bound);
    // After a reload of the page, the list gets as long as the user had made it.
    const wanted = state.rows ? 0 : Math.min(history.state?.rows ?? 0, LIMIT_MAX);
    while (page.next && page.jobs.length < wanted && !signal.aborted) {
      const more = await search(page.next, bound);
      Object.assign(page, { jobs: [...page.jobs, ...more.jobs], next: more.next });
      if (more.jobs.length === 0) break;
    }
    Object.assign(state, { rows: page.jobs, next: page.next, unseen: 0, selected: new Set() });
    if (anchor && state.rows.length > 0) await renew(state, asked);
    draw();
    if (anchor && !signal.aborted) scrollToRow(list, anchor, order);
    anchor = null;
    if (!signal.aborted) rememberAnchor();
  }

  async function searchOn() {
    try {
      const page = await search(state.next);
      state.rows.push(...page.jobs);
      state.next = page.next;
      if (!signal.aborted) remember({ rows: state.rows.length });
      draw();
    } catch (error) {
      toast(`Search failed: ${error.message}`, "bad");
    }
  }

  async function refresh() {
    try {
      if (!state.rows?.length) await reload();
      else await renew(state, asked);
      draw();
    } catch (error) {
      if (!signal.aborted && !state.rows?.length) fill(list, empty("The search failed", error.message));
    }
  }

  draw();
  showById(filter.text, list, signal);
  showByType(filter, list, signal);
  // A job that stops matching causes an event that does not match: so follow by queue and type alone.
  const events = filter.text ? null : { queue: filter.queue, type: filter.type };
  keepFresh(() => (listed = refresh()), { filter: events, everyMs: filter.text ? SEARCH_EVERY_MS : undefined, isEager: true, signal });
  keepFresh(recount, { signal });
}

/** The first row in view, if the user has scrolled the first row of the list away; otherwise null. */
function anchorIn(list, jobs) {
  const rows = [...list.querySelectorAll("tbody tr")];
  const at = rows.findIndex((row) => row.getBoundingClientRect().top >= 0);
  return at > 0 && jobs?.length ? { id: Number(rows[at].dataset.key), top: rows[at].getBoundingClientRect().top, newest: jobs[0].created_at } : null;
}

/** If the row's job no longer matches, the next one takes its place. */
function scrollToRow(list, { id, top }, order) {
  const isReached = ({ dataset: { key } }) => (order === "newest" ? Number(key) <= id : Number(key) >= id);
  const row = [...list.querySelectorAll("tbody tr")].find(isReached);
  if (row) scrollBy(0, row.getBoundingClientRect().top - top);
}

/** The address of the list with another filter, in the same order. */
const listOf = (filter) => to(["jobs"], { ...filter, order: place().query.get("order") });

/** Update the rows in place, and count the jobs that are not among them. */
async function renew(state, asked) {
  const { rows } = state;
  // Jobs of one request are created in the same millisecond.
  const since = asked.order === "newest" ? new Date(Date.parse(rows[0].created_at) + 1).toISOString() : null;
  const [page, later] = await Promise.all([
    look("/jobs", { ...asked, limit: Math.min(LIMIT_MAX, Math.max(LIMIT, rows.length)), created_before: since }),
    since && look("/jobs/count", { ...asked, payload: null, order: null, created_from: since }),
  ]);
  const found = new Map(page.jobs.map((job) => [job.id, job]));
  const last = page.next === null ? null : page.jobs.at(-1)?.id;
  const isCovered = (id) => last === null || (last !== undefined && (asked.order === "newest" ? id >= last : id <= last));
  const known = new Set(rows.map((job) => job.id));
  state.rows = rows.map((job) => found.get(job.id) ?? (isCovered(job.id) ? { ...job, isGone: true } : job));
  const isAfter = (id) => (asked.order === "newest" ? id < rows.at(-1).id : id > rows.at(-1).id);
  const others = page.jobs.filter((job) => !known.has(job.id));
  // Those after the last row move nothing.
  if (state.next === null) state.rows.push(...others.filter((job) => isAfter(job.id)));
  state.unseen = others.filter((job) => !isAfter(job.id)).length + (later?.matched ?? 0);
  state.isMore = Boolean(later?.next);
  await readGone(state);
}

/** Read what has become of the jobs that no longer match, the selected ones first. */
async function readGone({ rows, selected }) {
  const open = rows.filter((job) => job.isGone && !job.isOver);
  const rank = (job) => 2 * selected.has(job.id) + !job.isRead;
  const read = async (job) => {
    const found = await lastJob(job.id);
    const now = found ? { ...found, payload: job.payload, isRead: true } : { ...job, isRead: false };
    rows[rows.indexOf(job)] = { ...now, isGone: true, isOver: !found || Boolean(found.finished_at) };
  };
  await Promise.all(open.sort((a, b) => rank(b) - rank(a)).slice(0, GONE_MAX).map(read));
}

/** If the search text is an id, offer that job, too. */
async function showById(text, list, signal) {
  const id = /^#?([1-9][0-9]{0,18})$/.exec(text ?? "")?.[1];
  if (!id) return;
  try {
    const job = await look(`/jobs/${id}`);
    if (!signal.aborted) list.before(h("p", { class: "callout", "data-own": true }, h("a", { href: to(["jobs", id]) }, `Job ${id}`), " has this id: ", taskLink(job.type), ` in ${job.queue}, ${words(job.status).toLowerCase()}.`));
  } catch {
    // There is no such job.
  }
}

/** If the search text is part of some types, offer their jobs. They replace the search if it finds nothing else. */
async function showByType({ text, ...others }, list, signal) {
  if (!text || /^#?\d+$/.test(text) || others.type) return;
  try {
    const [types, page] = await Promise.all([typesWith(text), look("/jobs", { ...others, text, limit: 1, order: "newest", payload: false })]);
    if (signal.aborted || types.length === 0) return;
    if (page.jobs.length === 0 && !page.next) return location.replace(listOf({ ...others, type: types }));
    const links = types.flatMap((type) => [", ", taskLink(type), " (", h("a", { href: listOf({ ...others, type }), "aria-label": `Jobs of ${type}` }, "jobs"), ")"]);
    list.before(h("p", { class: "callout", "data-own": true }, "Tasks with this name: ", links.slice(1)));
  } catch {
    // The search in payloads and errors shows its own error.
  }
}

function form(filter) {
  const text = (name, placeholder) => h("input", { name, placeholder, list: `${name}-names`, spellcheck: "false", autocomplete: "off" });
  const search = (event) => find(event.currentTarget.form, filter);
  const clear = (event) => {
    setFields(event.currentTarget.form, {}, "newest");
    go(["jobs"]);
  };
  const time = (name) => h("input", { type: "datetime-local", name, onchange: search });
  return h(
    "form",
    {
      class: "card filter",
      role: "search",
      "aria-label": "Filter",
      onsubmit: (event) => {
        event.preventDefault();
        find(event.currentTarget, filter);
      },
    },
    h(
      "div",
      { class: "search" },
      h("input", { type: "search", name: "text", "aria-label": "Search", placeholder: "Task name, job id, or text in payload or error", spellcheck: "false", autocomplete: "off", "aria-keyshortcuts": "/" }),
      h("button", { class: "button primary" }, "Search"),
      h("button", { type: "button", class: "button", onclick: clear }, "Clear"),
    ),
    chips(search),
    h(
      "details",
      {},
      h("summary", {}, "More filters"),
      h(
        "div",
        { class: "fields" },
        field("Queue", text("queue", "any")),
        field("Type", text("type", "any")),
        field("Tag", text("tag", "name:value, or a value")),
        field("Consumer", text("consumer", "any")),
        KEYS.map((name) => field(words(name), h("input", { name, placeholder: "any", spellcheck: "false", autocomplete: "off" }))),
        TIMES.map((name) => field(`${words(name)} (${zone()})`, time(name))),
        field("Order", h("select", { name: "order", onchange: search }, ORDERS.map((one) => h("option", { value: one }, `${words(one)} first`)))),
      ),
    ),
    // These come last: each search replaces them and all elements after them, which would fold the fields away.
    ["queue", "type", "tag", "consumer"].map((kind) => suggestions(kind, `${kind}-names`)),
  );
}

/** What the text fields show of a filter. */
const shownIn = (filter) => ({
  text: filter.text ?? "",
  queue: filter.queue ?? "",
  type: (filter.type ?? []).join(", "),
  tag: [...(filter.tag ?? []), filter.tag_value].filter(Boolean).join(", "),
  consumer: filter.consumer ?? "",
  ...Object.fromEntries(KEYS.map((name) => [name, filter[name] ?? ""])),
  ...Object.fromEntries(TIMES.map((name) => [name, localTime(filter[name])])),
});

/** A time as a field shows it: to the minute, in the zone of the browser. */
function localTime(text) {
  const ms = Date.parse(text ?? "");
  return Number.isNaN(ms) ? "" : new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
}

/** Show this filter, also in a field that has the focus: the user may have gone back. */
function setFields(form, filter, order) {
  for (const [name, value] of Object.entries(shownIn(filter))) if (form.elements[name].value !== value) form.elements[name].value = value;
  for (const box of form.querySelectorAll(".chip input")) box.checked = [filter[box.name]].flat().includes(box.value);
  form.elements.order.value = order;
  form.querySelector("details").open ||= order !== "newest";
}

/** Go to the results of what the form says. before: the filter until now, whose values may contain commas. */
function find(form, before) {
  const data = new FormData(form);
  const shown = shownIn(before);
  const next = { status: data.getAll("status"), failed: data.get("failed"), failing: data.get("failing"), asleep: data.get("asleep"), parked: data.get("parked"), ...Object.fromEntries(WITHOUT_FIELD.map((name) => [name, before[name]])) };
  for (const name of TIMES) next[name] = data.get(name) === shown[name] ? before[name] : data.get(name) && new Date(data.get(name)).toISOString();
  for (const name of ["text", "queue", "consumer", ...KEYS]) next[name] = data.get(name).trim();
  const split = (name) => data.get(name).split(",").map((one) => one.trim()).filter(Boolean);
  next.type = data.get("type") === shown.type ? before.type : split("type");
  if (data.get("tag") === shown.tag) Object.assign(next, { tag: before.tag, tag_value: before.tag_value });
  else Object.assign(next, { tag: split("tag").filter((one) => one.includes(":")), tag_value: split("tag").findLast((one) => !one.includes(":")) });
  const order = data.get("order");
  if (/^#[1-9][0-9]*$/.test(next.text)) go(["jobs", next.text.slice(1)]);
  else go(["jobs"], { ...next, order: order === "newest" ? "" : order });
}

/** What is above the rows, always of the same height: new jobs, and actions on all jobs that match. */
const bar = (state, filter, asked, reload) =>
  h(
    "div",
    { class: "list-bar" },
    h(
      "div",
      { class: "news" },
      state.unseen
        ? button(`${count(state.unseen)}${state.isMore ? "+" : ""} new`, reload, { kind: "small primary", title: "Show them" })
        : h("span", { class: "hint" }, state.next ? `${count(state.rows.length)} shown` : many(state.rows.length, "job")),
    ),
    TAGGED.map((name) => filter[name] && h("span", { class: "tag", "data-key": name }, `${worded(filter, [name])} `, h("a", { href: listOf({ ...filter, ...(name === "parent_id" && { gather: "" }), [name]: "" }), "aria-label": "Remove this filter" }, "×"))),
    h(
      "div",
      { class: "actions" },
      state.selected.size ? selectedButtons(state, reload) : state.rows.length > 0 && VERBS.map((verb) => bulkButton(verb, { ...filter, transient: asked.transient }, reload)),
      copyButton("curl", () => curl("GET", "/jobs", { query: { ...asked, payload: null, preview: null } }), { class: "button small quiet wide", "aria-label": "Copy as curl", title: "a command that lists the same jobs" }),
    ),
  );

/** Actions on the selected jobs. */
function selectedButtons({ rows, selected }, onDone) {
  const chosen = rows.filter((job) => selected.has(job.id));
  return VERBS.map((verb) => selectedButton(verb, chosen, onDone));
}

function results({ rows, next, selected }, filter, select, refresh) {
  if (rows.length) return table("Jobs", [...COLUMNS, timeColumn(filter)], rows.map((job) => row(job, filter, selected.has(job.id), select, refresh)));
  if (next) return empty("Nothing found so far", "Only the newest jobs were searched. Search further back to include older jobs.");
  if (filter.text) return empty("No job matches", ...searchHint(filter));
  return Object.keys(filter).length ? empty("No job matches", "Change or clear the filter.") : empty("No jobs yet", "Jobs appear here once a client enqueues them.");
}

/** How the search matches, and the words of the text as searches of their own. */
function searchHint(filter) {
  const parts = [...new Set(filter.text.split(/[\s"':=,{}[\]]+/))].filter((part) => part && part !== filter.text);
  const links = parts.slice(0, PARTS_MAX).map((text) => h("a", { class: "button small", href: listOf({ ...filter, text }) }, `Search for “${text}”`));
  return ['The whole text must occur in an error, or in the JSON of a payload, such as "order": 17. Case does not matter.', h("p", { class: "parts" }, links)];
}

/** A list that can have finished jobs may be shorter than the figure that has led to it. */
function deletedNote({ status = FINISHED, ...others }) {
  const isOfUnfinished = OF_UNFINISHED.some((name) => others[name]) || !status.some((one) => FINISHED.includes(one));
  return !isOfUnfinished && h("p", { class: "hint foot-note" }, "This list lacks finished jobs that were purged, or deleted by their queue's retention.");
}

const onward = ({ rows, next }, searchOn) =>
  next && h("div", { class: "pages" }, button(rows.length && rows.length % LIMIT === 0 ? "Show more" : "Search further back", searchOn));

function row(job, filter, isSelected, select, refresh) {
  const isKnown = !job.isGone || job.isRead;
  return {
    key: job.id,
    faded: job.isGone,
    cells: [
      h("input", { type: "checkbox", checked: isSelected, "aria-label": `Select job ${job.id}`, onchange: (event) => select(job.id, event.currentTarget.checked) }),
      h("a", { class: "id whole", href: to(["jobs", String(job.id)]) }, `#${job.id}`),
      isKnown ? stateBadge(filter.retrying && !job.isGone ? { ...job, reason: "backing_off" } : job) : badge("CANCELLED", job.isOver ? "No longer kept" : "Changed"),
      h("a", { class: "name plain-link", href: to(["queues", job.queue]) }, job.queue),
      taskLink(job.type, { class: "name plain-link" }),
      attemptOf(job),
      [!job.isGone && correctButton(job, refresh), h("span", { class: "clip code" }, job.payload === "null" ? null : described(job.payload)), h("span", { class: "clip state" }, isKnown && stateOf(job, filter))],
      isKnown ? duration(job) : "–",
      timeOf(job, timeColumn(filter).field),
    ],
  };
}

/** The last column has the time that matters for the chosen jobs. */
function timeColumn({ status, failing, retrying, failed, changed_from: from, changed_before: before }) {
  const column = (title, field) => ({ title, field, number: true });
  if (failing || retrying) return column("Next try", "run_at");
  if (String(status) === "SCHEDULED") return column("Due", "run_at");
  if (String(status) === "IN_PROGRESS") return column("Started", "started_at");
  return failed || from || before || String(status) === "DEAD" ? column("Ended", "finished_at") : column("Created", "created_at");
}

function timeOf(job, field) {
  if (field !== "finished_at") return job[field] ? since(job[field]) : "–";
  const below = (...text) => h("span", { class: "hint block" }, text);
  return job.finished_at ? [since(job.finished_at), below(minute(job.finished_at))] : ["not yet", below("created ", since(job.created_at))];
}

/** Where a job runs and how far it is, or what it waits for, or why it has failed. */
function stateOf(job, filter) {
  if (job.status === "IN_PROGRESS") {
    const { percent, note } = job.progress ?? {};
    const hasPercent = percent !== undefined;
    const text = [hasPercent && `${percent} %`, job.consumer && `held by ${job.consumer}`, note].filter(Boolean).join(" · ");
    return [hasPercent && meter("Progress", percent, 100), text];
  }
  if (job.reason === "at_once") return "its gather already runs as many children as at_once allows";
  if (job.tries?.step) return `${job.tries.step}: ${job.tries.error}`;
  if (job.waiting_for) return h("a", { class: "plain-link", href: listOf({ ...filter, waiting_for: job.waiting_for }) }, `waits for ${job.waiting_for}`);
  const error = errorOf(job);
  return error && hasRecovered(job) ? `Earlier error: ${error}` : error;
}

/** The line that names the last error. */
function errorOf(job) {
  return job.last_error === "" ? "worker lost, or no error text" : (job.last_error ?? "");
}
