/** Shows what a change of jobs would do (a dry run), and asks for the choices that only a person can make. */

import { change } from "./api.js";
import { fill, h } from "./dom.js";
import { stepsWithFallback } from "./failed-steps.js";
import { count, many } from "./format.js";
import { consent, field } from "./widgets.js";

const PREVIEW_MS = 5_000;
const OTHER_JOBS = {
  cancelled_descendants: (jobs) => `${many(jobs, "descendant")} will be cancelled as well.`,
  cancelled_dependents: (jobs) => `${many(jobs, "dependent job")} will be cancelled as well.`,
  started_cleanups: (jobs) => `${many(jobs, "clean-up")} will start.`,
};
const REASONS = {
  asleep: "sleeps, or waits for an answer or for children",
  given_up: "given up by an ancestor, for example a cancelled one",
  handled: "the job or its parent has continued after the failure",
  needed_by_parent: "still needed by a parent job",
  cleanup_begun: "a clean-up has started",
  cleanup_pending: "a clean-up has yet to succeed",
  in_progress: "held by a consumer",
};

/** Add the counts in `part` to those in `total`. Both are objects such as `refused` in a response. */
export function addCounts(total, part = {}) {
  for (const [name, jobs] of Object.entries(part)) total[name] = (total[name] ?? 0) + jobs;
}

/** "2 jobs (a clean-up has started)" for each code in `refused`. */
export const skippedWords = (refused) => Object.entries(refused).map(([code, jobs]) => `${many(jobs, "job")} (${REASONS[code] ?? code})`);

/** A field without a default, which is hidden until `offer(true)`. options: {value: text}. */
function choice(name, label, options, hint) {
  const select = h("select", { name, required: true }, h("option", { value: "" }, "choose…"), Object.entries(options).map(([value, text]) => h("option", { value }, text)));
  const labelled = field(label, select, hint);
  const element = h("div", {});
  const chosen = () => (element.hasChildNodes() ? select.value : "");
  return { element, select, chosen, offer: (isOffered) => fill(element, isOffered && labelled) };
}

const nothingFound = () => ({ matched: 0, refused: {}, others: {}, answers: new Set(), steps: new Set(), isAll: false });

/** The counts of a dry run. isAll: false if the time ran out, or a request failed. The action itself reports errors. */
async function dryRun(route, body) {
  const total = nothingFound();
  const begunMs = performance.now();
  for (let after; !total.isAll && performance.now() - begunMs < PREVIEW_MS; ) {
    const part = await change("POST", `/jobs/${route}`, { ...body, after, dry_run: true }, { keyed: false }).catch(() => null);
    if (!part) break;
    total.matched += part.matched ?? 0;
    addCounts(total.refused, part.refused);
    for (const name of Object.keys(OTHER_JOBS)) addCounts(total.others, { [name]: part[name] ?? 0 });
    for (const { code, kept_answers: names = [], repeated_steps: steps = [] } of part.results ?? []) {
      if (code) addCounts(total.refused, { [code]: 1 });
      else total.matched += 1;
      for (const name of names) total.answers.add(name);
      for (const name of steps) total.steps.add(name);
    }
    for (const name of Object.keys(part.repeated_steps ?? {})) total.steps.add(name);
    total.isAll = part.done ?? true;
    after = part.after;
  }
  return total;
}

/** What to ask before these failed steps run again; "" if the jobs have used no fallback for any of them. */
async function fallbackQuestion(ids, steps) {
  const found = await stepsWithFallback(ids);
  if (found?.length === 0) return "";
  const names = (found ?? [...steps]).join(", ") || "the failed steps";
  const fact = found ? "A later step has succeeded" : "A later step may have succeeded";
  return `Run ${names} again all the same. ${fact}, perhaps as a fallback, so the work may be done twice.`;
}

/** What to ask before a redrive that leaves these steps failed for good; "" without such steps. */
function plainRedriveQuestion(names) {
  if (names.length === 0) return "";
  return `Redrive without running ${names.join(", ")} again. The job gets the stored error, and fails as before unless its code has changed.`;
}

/** found: the dry run that skips handled jobs. all: the one that includes them. */
function linesOf(found, all, body) {
  const { handled = 0, ...refused } = found.refused;
  const others = Object.entries(found.others).filter(([, jobs]) => jobs > 0);
  return [
    ...others.map(([name, jobs]) => OTHER_JOBS[name](jobs)),
    ...skippedWords(refused).map((text) => `Will be skipped: ${text}.`),
    handled > 0 && `Jobs whose failure was handled: ${count(handled)}.`,
    handled > 0 && !body.failed_steps && "If such a job runs again without its failed steps, it gets their stored errors.",
    all.steps.size > 0 && `Steps that will run again: ${[...all.steps].join(", ")}.`,
    all.steps.size > 0 && body.failed_steps && "A step runs again even if the handler has caught its error, and has used a fallback or has refunded the work.",
    found.answers.size > 0 && `Answers that were sent after that step: ${[...found.answers].join(", ")}.`,
    !found.isAll && "This preview is incomplete.",
  ].filter(Boolean);
}

/**
 * The part of a dialog that shows a dry run. Call `show(route, body)` whenever the request changes. `await choices()`
 * gives the further fields of the request, or throws if the operator has yet to choose, or if the request would now
 * do more than was shown.
 *
 * onCount: gets how many jobs the request would change with the present choices; Infinity if the dry run cannot tell,
 * and null until it is back. Call `outdate()` if the request has changed, but cannot be shown yet.
 */
export function preview(onCount = () => {}) {
  const lines = h("div", { class: "hint", "aria-live": "polite" });
  const handled = choice("skip_handled", "Handled jobs", { skip: "skip them", include: "run them again" }, "they or their parent have continued after the failure, perhaps with a refund");
  const answers = choice("drop_answers", "Later answers", { keep: "keep them", drop: "drop them, and wait for new answers" }, "a kept answer still counts if the repeated steps give other results");
  const failedSteps = h("input", { name: "failed_steps", type: "checkbox" });
  const failedStepsField = h("div", {});
  const failedStepsLabel = h("label", { class: "check" }, failedSteps, "Run the failed steps again, and keep all completed steps");
  const question = consent();
  const element = [failedStepsField, lines, question.element, handled.element, answers.element];
  let round = 0;
  let shown = null;
  let skipsByDefault = false;
  /** Repeats the dry run, shows it, and returns whether it has new consequences; null if it cannot have any. */
  let hasGrown = null;

  /** Offer the checkbox for failed steps, or withdraw it. The element stays if it is there, so it keeps the focus. */
  function offerFailedSteps(isOffered) {
    failedSteps.checked &&= isOffered;
    fill(failedStepsField, isOffered && failedStepsLabel);
  }

  function outdate() {
    round += 1;
    failedSteps.onchange = handled.select.onchange = null;
    onCount(null);
  }

  function show(route, request, options) {
    outdate();
    failedSteps.onchange = () => show(route, request, options);
    shown = draw(route, request, options);
  }

  /**
   * hasFailedSteps: whether the dialog's one job has such steps. finalSteps: the names of those that a plain redrive
   * does not run again. ids: the jobs that a filter matches, if they are known. moreLines: gets the steps that will run again.
   */
  async function draw(route, request, options = {}) {
    const { asksForHandled = true, hasFailedSteps = false, finalSteps = [], ids = request.ids, moreLines = () => [] } = options;
    const own = round;
    const fromStep = (request.changes ?? request).from_step;
    if (fromStep) offerFailedSteps(false);
    const body = { ...request, ...(failedSteps.checked && { failed_steps: true }) };
    const restarts = asksForHandled && (route === "redrive" || Boolean(body.changes?.queue));
    skipsByDefault = restarts && Boolean(body.filter) && !body.failed_steps && !fromStep;
    const found = await dryRun(route, { ...body, ...(restarts && { skip_handled: true }) });
    const mayHaveHandled = restarts && (found.refused.handled > 0 || !found.isAll);
    const all = found.refused.handled > 0 ? await dryRun(route, { ...body, skip_handled: false }) : found;
    const asked = body.failed_steps ? await fallbackQuestion(ids, all.steps) : plainRedriveQuestion(fromStep ? [] : finalSteps);
    if (own !== round) return;
    fill(lines, [...linesOf(found, all, body), ...moreLines(all.steps).filter(Boolean)].map((text) => h("p", {}, text)));
    question.ask(asked);
    offerFailedSteps(route === "redrive" && !fromStep && (hasFailedSteps || failedSteps.checked || mayHaveHandled));
    handled.offer(mayHaveHandled);
    answers.offer(found.answers.size > 0 || (!found.isAll && Boolean(fromStep)));
    handled.select.onchange = () => tellCount(handled.chosen() === "include" ? all : found);
    handled.select.onchange();
    const consequences = [...all.steps, ...found.answers, asked, mayHaveHandled && !skipsByDefault].filter(Boolean);
    const mayGrow = found.isAll && (fromStep || body.failed_steps || (restarts && !skipsByDefault));
    hasGrown = mayGrow ? async () => ((await draw(route, request, options)) ?? []).some((one) => !consequences.includes(one)) : null;
    return consequences;
  }

  const tellCount = ({ matched, isAll }) => onCount(isAll ? matched : Infinity);

  async function choices() {
    await shown;
    if (await hasGrown?.()) throw new Error("what this would do was changed meanwhile, so nothing was done. Check the new preview, and confirm again");
    if (element.some((part) => part.querySelector(":invalid"))) throw new Error("make the choice above first");
    const skipHandled = handled.chosen() ? handled.chosen() === "skip" : skipsByDefault || undefined;
    return { ...(skipHandled !== undefined && { skip_handled: skipHandled }), ...(answers.chosen() === "drop" && { drop_answers: true }), ...(failedSteps.checked && { failed_steps: true }) };
  }

  return { element, inputs: [failedSteps, handled.select, answers.select], show, outdate, choices };
}
