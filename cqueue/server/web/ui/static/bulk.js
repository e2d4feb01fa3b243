/** Actions on all jobs that match a filter: count them, ask, show the progress, and report the outcome. */

import { change, lookLatest } from "./api.js";
import { otherClusters } from "./clusters.js";
import { openDialog, UNCHECKED } from "./dialog.js";
import { fill, h } from "./dom.js";
import { count, many, words } from "./format.js";
import { bodyOf, STATUSES, statusWords, worded } from "./filter.js";
import { allOf } from "./listing.js";
import { addCounts, preview, skippedWords } from "./preview.js";
import { counted, existing, planned } from "./search.js";
import { may } from "./session.js";
import { badge, button, toast } from "./widgets.js";

/**
 * statuses: those that the action applies to; chosen: those that it suggests if the filter names none; body: what a
 * request has beside the filter.
 */
const VERBS = {
  redrive: {
    statuses: ["DEAD", "CANCELLED", "EXPIRED"],
    chosen: ["DEAD"],
    done: "queued again",
    text: "The jobs are queued again, and their attempt counts are reset.",
  },
  cancel: {
    statuses: ["QUEUED", "SCHEDULED", "BLOCKED", "IN_PROGRESS"],
    chosen: ["QUEUED", "SCHEDULED", "BLOCKED", "IN_PROGRESS"],
    done: "cancelled",
    text: "Waiting jobs will not be delivered; consumers of jobs in progress are asked to stop. Their unfinished children are cancelled, too. You can redrive cancelled jobs later.",
  },
  purge: {
    statuses: ["DEAD", ...STATUSES.filter((status) => status !== "DEAD")],
    chosen: ["DEAD"],
    done: "purged",
    text: "These jobs are deleted with their history, and the children that they wait for are cancelled. This cannot be undone.",
  },
  "run now": {
    route: "update",
    statuses: ["SCHEDULED"],
    chosen: ["SCHEDULED"],
    done: "ready to run",
    text: "The jobs no longer wait for their backoff or delay. Sleeps and waits for answers continue. A try that fails counts as usual.",
    body: () => ({ changes: { run_now: true } }),
    // A list of all jobs may hide reminders that must not be sent early.
    isOffered: (filter) => Boolean(filter.failing || filter.failing_with || filter.retrying || filter.parked) || String(filter.status) === "SCHEDULED",
    spares: (job) => job.waiting_for && job.reason !== "step_retry" && !job.tries?.step,
  },
  /** For dead letters: a filter with `dead_letter_source`. */
  "move back": {
    route: "update",
    statuses: ["QUEUED", "SCHEDULED", "BLOCKED"],
    chosen: ["QUEUED", "SCHEDULED", "BLOCKED"],
    done: "moved back",
    text: "The jobs return to their original queue, and their attempt counts are reset.",
    body: (filter) => ({ changes: { queue: filter.dead_letter_source } }),
  },
};

/** A button that moves the dead letters of a queue back to it. jobs: their number. */
export const moveBackButton = (filter, jobs, onDone, attributes = {}) =>
  may("POST /jobs/update", filter.dead_letter_source) && jobs > 0 && button(`Move back to ${filter.dead_letter_source}…`, () => ask("move back", filter, onDone), attributes);

/** Those of dead jobs and dead letters, which a redrive covers if its filter names no status. */
const DIED = ["DEAD", ...VERBS["move back"].statuses];
const isOfDied = (verb, filter) => verb === "redrive" && Boolean(filter.died_from) && !filter.status?.length;
const verbOf = (verb, filter) => (isOfDied(verb, filter) ? { ...VERBS.redrive, statuses: DIED, chosen: DIED } : VERBS[verb]);

/** The statuses that an action on this filter can apply to. */
function statusesOf(verb, filter) {
  const wanted = filter.retrying ? ["SCHEDULED"] : filter.status;
  const isPossible = (status) => VERBS.cancel.statuses.includes(status) || (!filter.failing && (!filter.failing_with || status === "DEAD"));
  return verbOf(verb, filter).statuses.filter((status) => isPossible(status) && (!wanted?.length || wanted.includes(status)));
}

const isHarmful = (verb) => ["cancel", "purge"].includes(verb);
const kindOf = (verb) => (isHarmful(verb) ? "small danger-quiet" : "small");
/** "Cancel 3 jobs", "Run 3 jobs now". */
const phrase = (verb, jobs) => (verb === "run now" ? `Run ${jobs} now` : `${words(verb)} ${jobs}`);

/** A button for an action on all jobs that match; nothing if the caller may not do it or no job can match. */
export const bulkButton = (verb, filter, onDone, attributes = {}) =>
  may(`POST /jobs/${routeOf(verb)}`, filter.queue) &&
  statusesOf(verb, filter).length > 0 &&
  (VERBS[verb].isOffered?.(filter) ?? true) &&
  button(`${words(verb)}…`, () => ask(verb, filter, onDone), { kind: kindOf(verb), title: phrase(verb, "all jobs that match"), "data-bulk": true, ...attributes });

/** A button for an action on those of these jobs to which it applies. Only its dialog can tell how many will change. */
export function selectedButton(verb, jobs, onDone) {
  const { statuses, spares } = VERBS[verb];
  const chosen = jobs.filter((job) => statuses.includes(job.status) && !spares?.(job) && may(`POST /jobs/${routeOf(verb)}`, job.queue));
  return chosen.length > 0 && button(`${phrase(verb, "selected")}…`, () => askSelected(verb, chosen, onDone), { kind: kindOf(verb), "data-key": verb });
}

/** Let the title and the button of a dialog say what will happen. */
function rename(dialog, what, isPossible) {
  dialog.querySelector("h2").textContent = `${what}?`;
  Object.assign(dialog.querySelector("[type=submit]"), { textContent: what, disabled: !isPossible });
}

const hasEnded = (job) => !VERBS.cancel.statuses.includes(job.status) || Boolean(job.dead_letter_source);

/** A request by id would delete a job that was started again, restart one that was cancelled, or wake one that now sleeps. */
function basisOf(verb, shown) {
  const { spares } = VERBS[verb];
  if (verb === "cancel") return UNCHECKED; // The user wants the jobs stopped, however far they have come.
  const latestOf = (job) => lookLatest(`/jobs/${job.id}`).catch((error) => (error.code === "gone" ? { ...job, isDeleted: true } : Promise.reject(error)));
  function factOf(job) {
    if (spares) return spares(job) ? `waits for ${job.waiting_for}, and is left out` : "";
    if (job.dead_letter_source) return job.finished_at ? `${words(job.status)}, as a dead letter` : "Dead letter";
    return hasEnded(job) ? words(job.status) : "Unfinished";
  }
  // No action can harm a job that was deleted, and a redrive skips one that is alive or has concluded.
  const isSafe = (job) => job.isDeleted || (verb === "redrive" && !VERBS.redrive.statuses.includes(job.status));
  const facts = (jobs, before) => Object.fromEntries(jobs.map((job, at) => [`Job ${job.id}`, factOf(isSafe(job) ? before.shown[at] : job)]));
  return { shown, read: () => Promise.all(shown.map(latestOf)), facts };
}

/** Ask, and apply the action to these jobs. onDone as below. */
function askSelected(verb, selected, onDone) {
  const isCovered = (job) => !job.isDeleted && !VERBS[verb].spares?.(job);
  openDialog(basisOf(verb, selected), (jobs = selected) => selectedForm(verb, jobs.filter(isCovered), onDone));
}

function selectedForm(verb, selected, onDone) {
  // A purged clean-up no longer protects its job, which a dry run does not foresee. So that job comes first.
  const ids = selected.map((job) => job.id).sort((a, b) => a - b);
  const most = phrase(verb, `up to ${many(ids.length, "job")}`);
  const request = { ids, ...VERBS[verb].body?.(), ...(verb === "purge" && selected.some((job) => job.status === "IN_PROGRESS") && { force: true }) };
  let isRunning = false;
  let dialog = null;
  const foreseen = preview((jobs) => {
    const what = Number.isFinite(jobs) ? phrase(verb, many(Math.min(jobs, ids.length), "job")) : most;
    if (dialog) rename(dialog, what, jobs !== 0 && !isRunning);
  });
  const send = async () => change("POST", `/jobs/${routeOf(verb)}`, { ...request, ...(await foreseen.choices()) });
  return {
    title: `${most}?`,
    text: VERBS[verb].text,
    fields: foreseen.element,
    inputs: foreseen.inputs,
    submit: most,
    kind: isHarmful(verb) ? "danger" : "primary",
    obstacle: ids.length === 0 && "none of the jobs is left",
    onOpen: (opened) => {
      dialog = opened;
      if (ids.length > 0) foreseen.show(routeOf(verb), request);
    },
    onSubmit: async () => {
      isRunning = true;
      const { results } = await send().finally(() => (isRunning = false));
      const refused = results.filter((one) => one.code);
      const givenUp = results.filter((one) => one.given_up_by);
      if (givenUp.length) toast(`Job ${givenUp[0].given_up_by} had given up job ${givenUp[0].id}, which now runs again${givenUp.length > 1 ? `; so do ${count(givenUp.length - 1)} more such jobs` : ""}`, "bad");
      toast(`${many(ids.length - refused.length, "job is", "jobs are")} ${VERBS[verb].done}${refused.length ? `; ${count(refused.length)} refused` : ""}`, refused.length ? "bad" : "good");
      onDone();
    },
  };
}

/** Open the dialog. onDone: called after the jobs were changed. */
export function ask(verb, filter, onDone) {
  const { chosen, done, text } = verbOf(verb, filter);
  const statuses = statusesOf(verb, filter);
  const counts = new Map();
  const boxes = statuses.map((status) => h("input", { type: "checkbox", value: status, checked: Boolean(filter.status?.length) || chosen.includes(status), onchange: choose }));
  const numbers = statuses.map(() => h("span", { class: "hint" }, "…"));
  const choice = h("fieldset", {}, h("legend", {}, "Jobs that are"), boxes.map((box, at) => h("label", { class: "check" }, box, badge(box.value), numbers[at])));
  const state = h("p", { class: "bulk", role: "status" });
  /** How many jobs the preview would change; null: it is not there yet. */
  let changing = null;
  const foreseen = preview((jobs) => {
    changing = jobs;
    draw();
  });
  const error = h("div", { class: "error-line" });
  let isRunning = false;
  let isClosed = false;
  /** The filter without the jobs that were created after the dialog was opened. */
  let bounded = null;
  let counting = Promise.resolve();
  const isStopped = () => isClosed;

  const checked = () => boxes.filter((box) => box.checked).map((box) => box.value);
  const request = () => requestOf(verb, bodyOf(bounded ?? filter, isOfDied(verb, filter) ? undefined : checked()));
  const isCounted = (status) => {
    const found = counts.get(status);
    return found && (found.ids || !found.isAll || !checked().includes(status));
  };
  /** {jobs, isAll, ids} of the chosen statuses; null: not counted yet. */
  const total = () => {
    if (!checked().every(isCounted)) return null;
    const found = checked().map((status) => counts.get(status));
    return { jobs: found.reduce((sum, one) => sum + one.jobs, 0), isAll: found.every((one) => one.isAll), ids: found.flatMap((one) => one.ids ?? []) };
  };

  // The action covers only the jobs that were counted and still match, and the preview checks itself.
  const dialog = openDialog(UNCHECKED, () => ({
    title: `${words(verb)} jobs?`,
    text: [text, worded(filter) && ` Only jobs ${worded(filter)}.`],
    fields: [error, statuses.length > 1 && !isOfDied(verb, filter) && choice, foreseen.element, state, otherClusters()],
    submit: words(verb),
    kind: isHarmful(verb) ? "danger" : "primary",
    onSubmit: async () => {
      if (!total() || changing === null) throw new Error("the jobs are still being counted");
      const { jobs, isAll, ids } = total();
      isRunning = choice.disabled = true;
      let bodies = null;
      try {
        const body = { ...request(), ...(await foreseen.choices()) };
        bodies = isAll ? await planned(body, { ...bounded, status: checked() }, ids, isStopped) : [body];
      } finally {
        isRunning = choice.disabled = Boolean(bodies);
      }
      if (isClosed) return;
      if (!bodies) {
        counts.clear();
        choose();
        throw new Error("more jobs match now, so nothing was changed. Check the new number, and confirm again");
      }
      dialog.querySelector("form > .actions button").textContent = "Stop";
      const tell = (matched) => fill(state, h("progress", { max: Math.max(jobs, matched, 1), value: matched || false, "aria-label": "Progress" }), ` ${count(matched)} of ${isAll ? "" : "at least "}${many(jobs, "job")}`);
      try {
        const outcome = await run(verb, bodies, tell, isStopped);
        const refused = Object.values(outcome.refused).reduce((sum, one) => sum + one, 0);
        const left = isAll && outcome.isDone ? jobs - outcome.matched - refused : 0;
        const skipped = refused > 0 ? `; skipped ${skippedWords(outcome.refused).join(", ")}` : "";
        const rest = outcome.isDone ? (left > 0 ? `; ${many(left, "other job")} changed meanwhile, or cannot be ${done}` : "") : "; stopped before the remaining jobs";
        toast(`${many(outcome.matched, "job is", "jobs are")} ${done}${skipped}${rest}`);
      } finally {
        isRunning = false;
        onDone();
      }
    },
  }));
  dialog.addEventListener("close", () => (isClosed = true));

  /** Show how many of the chosen jobs will be changed. Without that number, nothing can be confirmed. */
  function draw() {
    statuses.forEach((status, at) => (numbers[at].textContent = shown(counts.get(status))));
    if (isRunning) return;
    const all = changing === null ? null : total();
    const jobs = all && Math.min(all.jobs, changing);
    const countedAs = verb === "redrive" ? checked() : statuses;
    const kind = filter.failing || filter.retrying ? "retrying" : statusWords(countedAs);
    const named = all ? `${boundOf(all, changing)}${many(jobs, countedAs.length === 1 ? `${kind} job` : "job")}` : "jobs";
    const what = verb === "move back" ? `Move ${named} back to ${filter.dead_letter_source}` : phrase(verb, named);
    rename(dialog, what, all && (jobs > 0 || !all.isAll));
    fill(state, all ? !all.isAll && "There are too many jobs to track one by one, so older jobs that begin to match meanwhile are included." : "Counting…");
  }

  function choose() {
    foreseen.outdate();
    if (checked().length === 0) changing = 0;
    draw();
    counting = counting.then(countAll).catch((failure) => fill(state, `Counting failed: ${failure.message}`));
  }

  /** The chosen jobs come first, because the preview needs their ids. */
  async function countAll() {
    bounded ??= await existing(filter);
    await countEach(checked);
    if (checked().length > 0) foreseen.show(routeOf(verb), request(), { ids: total()?.isAll ? total().ids : null });
    await countEach(() => [...checked(), ...statuses]);
  }

  async function countEach(wanted) {
    while (!isClosed) {
      const status = wanted().find((one) => !isCounted(one));
      if (!status) return;
      counts.set(status, await counted({ ...bounded, status }, checked().includes(status), isStopped));
      draw();
    }
  }

  choose();
  const group = filter.failing_with ?? filter.failure;
  if (group) nameFailure(group, error);
}

/** Show the task and the error of a group of failures, of which a filter has only the id. */
async function nameFailure(id, element) {
  const failures = await allOf("/failures", "failures").catch(() => []);
  const found = failures.find((one) => one.id === id);
  if (found) fill(element, `${found.type}: ${found.error || "No error text"}`);
}

/** The words before the number on a button. An incomplete preview may have missed jobs that will be skipped. */
function boundOf({ isAll }, changing) {
  if (!isAll) return "at least ";
  return changing === Infinity ? "up to " : "";
}

const shown = (found) => (found ? `${found.isAll ? "" : "at least "}${count(found.jobs)}` : "…");

const routeOf = (verb) => VERBS[verb].route ?? verb;
const requestOf = (verb, filter) => ({ filter, ...VERBS[verb].body?.(filter), ...(verb === "purge" && filter.statuses.includes("IN_PROGRESS") && { force: true }) });

/** Send the action until all jobs are done: each request takes a few seconds at most. */
async function run(verb, bodies, tell, isStopped) {
  const refused = {};
  let matched = 0;
  tell(matched);
  try {
    while (bodies.length > 0 && !isStopped()) {
      const [body] = bodies;
      const answer = await change("POST", `/jobs/${routeOf(verb)}`, body, { keyed: Boolean(body.ids) });
      matched += answer.matched ?? 0;
      addCounts(refused, answer.refused);
      for (const { code } of answer.results ?? []) {
        if (code) addCounts(refused, { [code]: 1 });
        else matched += 1;
      }
      tell(matched);
      if (body.ids || answer.done) bodies.shift();
      else if (answer.after) body.after = answer.after;
    }
    return { matched, refused, isDone: bodies.length === 0 };
  } catch (error) {
    if (matched) error.message += `. Before that, ${many(matched, "job was", "jobs were")} ${VERBS[verb].done}`;
    throw error;
  }
}
