/** What can be done to one job. */

import { answerButton, answersOf, replaceAnswer } from "./answers.js";
import { change, curl, looked } from "./api.js";
import { linesInput, openDialog, UNCHECKED } from "./dialog.js";
import { h } from "./dom.js";
import { failedSteps, isHandled } from "./failed-steps.js";
import { brief, count, many, stepLabel, words } from "./format.js";
import { isInternal, payloadFact, phaseOf, readJob, stateOfJob, stepsFact, waitsFact } from "./job-facts.js";
import { isFailing, mayGetMoreAttempts } from "./job-parts.js";
import { joined, member } from "./json.js";
import { plainConsent } from "./plain-values.js";
import { preview } from "./preview.js";
import { go } from "./router.js";
import { may } from "./session.js";
import { GATHERED } from "./step-parts.js";
import { attempt, button, copyButton, field, toast } from "./widgets.js";
import { enqueueButton, optionsOf, tagLines, tagsOf } from "./enqueue.js";

const WAITING = ["QUEUED", "SCHEDULED", "BLOCKED"];
const ENDED = ["DEAD", "CANCELLED", "EXPIRED"];
const CORRECTS = "edit the payload, and retry the job";

const canRedrive = ({ job, why }) => ENDED.includes(job.status) || (WAITING.includes(job.status) && Boolean(job.dead_letter_source)) || why.reasons.includes("parent_failed");
const nowWords = (job) => `the job is ${words(job.status).toLowerCase()} now`;

/** A button that corrects a job of a list, if the job has died or waits for a retry. A list lacks the whole payload. */
export function correctButton({ id, ...listed }, refresh) {
  const hasDied = listed.status === "DEAD" || (WAITING.includes(listed.status) && listed.dead_letter_source);
  const isOffered = hasDied ? may("POST /jobs/{id}/redrive", listed.queue) : listed.status === "SCHEDULED" && isFailing(listed) && may("POST /jobs/{id}/update", listed.queue);
  async function open() {
    const path = `/jobs/${id}`;
    const shown = await readJob(path, looked);
    if (canRedrive(shown) || WAITING.includes(shown.job.status)) restart(shown, path, refresh, true);
    else throw new Error("the job has run again meanwhile");
  }
  return isOffered && button("Correct…", () => attempt(`Correct job ${id}`, open), { kind: "small correct", title: CORRECTS, "aria-label": `Correct… job ${id}` });
}

/** Buttons for the actions that the job's status and the caller's roles allow. text: the job in JSON. why: its explanation. */
export function actions(job, why, text, path, refresh) {
  const act = (name, verb, body, message) => async () => (await attempt(`${name} job ${job.id}`, () => change("POST", `${path}/${verb}`, body), message)) && refresh();
  const isWaiting = WAITING.includes(job.status);
  const shown = stateOfJob({ json: job, text }, why);
  const canRestart = canRedrive(shown);
  const awaited = job.waiting_for && Object.hasOwn(why.gathers ?? {}, job.waiting_for) ? why.gathers[job.waiting_for] : null;
  const isRetry = why.reason === "step_retry" || Boolean(job.tries?.step);
  const needsDialog = stepsOf(job).length > 0 || job.cleanup_id || job.parent_id;
  return [
    may("POST /jobs/{id}/answer", job.queue) && answerButton(shown, path, refresh),
    may("POST /jobs/{id}/redrive", job.queue) && awaited?.failed > 0 && !canRestart && button("Redrive failed children", act("Redrive", "redrive", undefined, `The failed children of job ${job.id} are started again`)),
    may("POST /jobs/{id}/update", job.queue) && job.status === "SCHEDULED" && (!job.waiting_for || isRetry) && button("Run now", act("Run", "update", { run_now: true }, `Job ${job.id} is no longer delayed`)),
    may("POST /jobs/{id}/update", job.queue) && isWaiting && button("Change…", () => edit(shown, path, refresh)),
    may("POST /jobs/{id}/redrive", job.queue) && canRestart && (needsDialog ? button("Redrive…", () => restart(shown, path, refresh), { kind: "primary" }) : button("Redrive", act("Redrive", "redrive", undefined, `Job ${job.id} is started again`), { kind: "primary" })),
    may("POST /jobs/{id}/redrive", job.queue) && canRestart && !needsDialog && button("Correct…", () => restart(shown, path, refresh, true), { title: CORRECTS }),
    may("POST /jobs/{id}/redrive", job.queue) && (isWaiting || canRestart) && answersOf(job).length > 0 && button("Replace an answer…", () => replaceAnswer(shown, path, refresh)),
    may("POST /jobs/{id}/end-lease", job.queue) && job.status === "IN_PROGRESS" && button("End lease…", () => endLease(shown, path, refresh)),
    may("POST /jobs/{id}/cancel", job.queue) && (isWaiting || job.status === "IN_PROGRESS") && !job.cancel_requested && button("Cancel…", () => cancel(job, path, refresh), { kind: "danger-quiet" }),
    enqueueButton("Enqueue another", optionsOf(job), shown.payload),
    may("PUT /jobs/enqueue", job.queue) &&
      copyButton("Copy as curl", () => curl("PUT", "/jobs/enqueue", { body: joined(optionsOf(job), "payload", member(text, "payload", 0)) }), { kind: "", title: "a curl command that enqueues a copy of this job" }),
    may("POST /jobs/{id}/purge", job.queue) && button("Purge…", () => purge(shown, path), { kind: "danger-quiet" }),
  ];
}

/** The steps of a job and their errors, oldest first. */
export const stepsOf = (job) => [...(job.steps ?? []), ...(job.step_errors ?? [])].sort((one, other) => Date.parse(one.at) - Date.parse(other.at));

/** A field to choose the step at which a job begins again, the newest first. */
function firstStep(job) {
  const options = stepsOf(job).filter((step) => !isInternal(step)).map(({ name }) => h("option", { value: name }, stepLabel(name)));
  return h("select", { name: "from_step" }, h("option", { value: "" }, "where it stopped"), options.toReversed());
}

const FORGETS = "the chosen step and all later steps run again";

/** A field for the payload. `added(body)` is the body of a request, with the payload if that was changed. */
function payloadField(job, payload, hasFocus = false) {
  const text = h("textarea", { name: "payload", rows: 4, required: true, spellcheck: "false", class: "code", autofocus: hasFocus }, payload);
  return { element: [field("Payload", text, "any JSON value"), plainConsent(JSON.stringify(job), text)], added: (body) => (text.value === payload ? body : joined(body, "payload", text.value)) };
}

/** The task and the last error of a job, for the dialog in which the user corrects its payload. */
function lastError({ type, errors, tries }) {
  const error = tries?.error ?? errors?.at(-1).error;
  return Boolean(error) && h("p", { class: "error-line" }, `${type}: ${brief(error)}`);
}

/** Open the dialog that redrives a job. A correction also fits a job that waits for its next try. */
function restart(shown, path, refresh, isCorrection = false) {
  function facts(state) {
    const { job } = state;
    const cleanUp = [job.cleanup_id && `job ${job.cleanup_id} has started`, job.given_up_by && `job ${job.given_up_by} has given this job up`];
    return { Status: [phaseOf(job), canRedrive(state)], ...stepsFact(job), ...payloadFact(state), "Clean-up": cleanUp.filter(Boolean).join("; ") };
  }
  const formOf = (state) => (isCorrection && !canRedrive(state) ? retryForm : redriveForm)(state, path, refresh, isCorrection);
  openDialog({ shown, read: () => readJob(path), facts }, formOf);
}

function retryForm({ job, payload }, path, refresh) {
  const corrected = payloadField(job, payload, true);
  return {
    title: `Correct job ${job.id} and retry it`,
    fields: [lastError(job), corrected.element],
    submit: "Run now",
    obstacle: Boolean(job.finished_at) && nowWords(job),
    onSubmit: async () => {
      await change("POST", `${path}/update`, corrected.added({ run_now: true }));
      toast(`Job ${job.id} is ready to run`);
      refresh();
    },
  };
}

/** What happens to the children of a job if these steps run again. restarts: whether the other failed children do. */
function childrenLines({ job, why }, steps, restarts) {
  const isOpen = (name) => !job.steps?.some((step) => step.name === name + GATHERED) && !job.step_errors?.some((step) => step.name === name + GATHERED);
  return Object.entries(why.gathers ?? {}).map(([name, { total, concluded, failed }]) => {
    if (steps.has(name)) return `All children of ${name} run again: ${count(total)}, of which ${count(concluded)} ${concluded === 1 ? "has" : "have"} succeeded.`;
    return restarts && failed > 0 && isOpen(name) && `Only the failed children of ${name} run again: ${count(failed)} of ${count(total)}.`;
  });
}

function redriveForm(state, path, refresh, isCorrection) {
  const { job, payload, why } = state;
  const from = firstStep(job);
  const force = h("input", { name: "force", type: "checkbox" });
  const corrected = payloadField(job, payload, isCorrection);
  const foreseen = preview();
  const body = () => ({ ...(from.value && { from_step: from.value }), ...(force.checked && { force: true }) });
  const hasFailedSteps = failedSteps(job).length > 0;
  const finalSteps = failedSteps(job).filter((step) => isHandled(job, step)).map((step) => step.name);
  const moreLines = (steps) => childrenLines(state, steps, true);
  const show = () => foreseen.show("redrive", { ids: [job.id], ...body() }, { asksForHandled: false, hasFailedSteps, finalSteps, moreLines });
  from.onchange = force.onchange = show;
  return {
    title: isCorrection ? `Correct job ${job.id} and retry it` : `Redrive job ${job.id}?`,
    text: job.given_up_by ? `Job ${job.given_up_by}, an ancestor of this job, has given it up. Its work may no longer be wanted.` : job.parent_id && `This is a child of job ${job.parent_id}. If that job has continued without it, its work may no longer be wanted.`,
    fields: [
      lastError(job),
      stepsOf(job).length > 0 && field("Continue from", from, FORGETS),
      foreseen.element,
      corrected.element,
      (job.cleanup_id || job.given_up_by) && h("label", { class: "check" }, force, "Redrive even if a clean-up has started, and may have undone completed steps"),
    ],
    inputs: foreseen.inputs,
    submit: "Redrive",
    obstacle: !canRedrive(state) && nowWords(job),
    onOpen: () => (hasFailedSteps || why.gathers) && show(),
    onSubmit: async () => {
      const { skipped_children: skipped } = await change("POST", `${path}/redrive`, corrected.added({ ...body(), ...(await foreseen.choices()) }));
      toast(`Job ${job.id} is started again${skipped ? `; skipped ${many(skipped, "failed child job")} whose clean-up has started` : ""}`);
      refresh();
    },
  };
}

/** Open the form to change a waiting job. Only fields that differ are sent, so other clients' changes stay. */
function edit(shown, path, refresh) {
  function facts(state, { typed }) {
    const dependsOnSteps = ["from_step", "payload", "delay_seconds"].some((name) => typed.has(name));
    return { Status: phaseOf(state.job), ...(dependsOnSteps && stepsFact(state.job)), ...(typed.has("delay_seconds") && waitsFact(state.job)), ...(typed.has("from_step") && payloadFact(state)) };
  }
  openDialog({ shown, read: () => readJob(path), facts }, (state) => editForm(state, path, refresh));
}

function editForm(state, path, refresh) {
  const { job, payload } = state;
  const tagged = tagLines(job.tags);
  const priority = h("input", { name: "priority", type: "number", value: job.priority, min: 0, max: 1_000, required: true });
  const attempts = h("input", { name: "max_attempts", type: "number", value: mayGetMoreAttempts(job) ? null : job.max_attempts, min: Math.min(job.attempt + 1, 1_000), max: 1_000, placeholder: "unchanged" });
  // The job's first failure only reveals the number that was left out.
  attempts.conflicts = (old) => old !== "" || !job.errors;
  const delay = h("input", { name: "delay_seconds", type: "number", min: 0, max: 31_622_400, step: "any", placeholder: "unchanged" });
  const queue = h("input", { name: "queue", value: job.queue, maxlength: 128, required: true, spellcheck: "false" });
  const tags = linesInput({ name: "tags" }, tagged);
  const from = stepsOf(job).length > 0 && firstStep(job);
  const corrected = payloadField(job, payload);
  const foreseen = preview();
  const moreLines = (steps) => childrenLines(state, steps, false);
  if (from) from.onchange = () => foreseen.show("update", { ids: [job.id], changes: from.value ? { from_step: from.value } : { priority: job.priority } }, { moreLines });
  return {
    title: `Change job ${job.id}`,
    fields: [
      h(
        "div",
        { class: "fields" },
        field("Priority", priority, "0 is served first, 1000 last"),
        field("Attempts", attempts, "at most"),
        field("Delay", delay, "seconds from now; 0: run now"),
        field("Queue", queue, "change this to move the job"),
      ),
      from && field("Continue from", from, FORGETS),
      foreseen.element,
      corrected.element,
      field("Tags", tags, "name:value, one on each line"),
    ],
    inputs: foreseen.inputs,
    submit: "Save",
    obstacle: Boolean(job.finished_at) && nowWords(job),
    onSubmit: async () => {
      const body = await foreseen.choices();
      if (Number(priority.value) !== job.priority) body.priority = Number(priority.value);
      if (attempts.value && attempts.value !== attempts.defaultValue) body.max_attempts = Number(attempts.value);
      if (delay.value) body.delay_seconds = Number(delay.value);
      if (queue.value !== job.queue) body.queue = queue.value;
      if (from?.value) body.from_step = from.value;
      if (tags.value !== tagged) body.tags = tagsOf(tags.value);
      const sent = corrected.added(body);
      if (sent !== body || Object.keys(body).length) await change("POST", `${path}/update`, sent);
      toast(`Job ${job.id} is changed`);
      refresh();
    },
  };
}

/** For a job whose consumer is gone, although its lease may last for hours. */
function endLease(shown, path, refresh) {
  const facts = ({ job }) => ({ Lease: [job.status === "IN_PROGRESS" ? `a new one, of ${job.consumer ?? "a consumer"}` : "it has ended", job.lease_token] });
  openDialog({ shown, read: () => readJob(path), facts }, ({ job }) => ({
    title: `End the lease of job ${job.id}?`,
    text: `Do this if ${job.consumer ?? "its consumer"} is gone. The attempt counts as failed, and ${job.attempt < job.max_attempts ? "the job is retried after the backoff" : "the job becomes dead because it has no attempts left"}. If the consumer is still running, its reports on the job will be refused.`,
    submit: "End the lease",
    obstacle: job.status !== "IN_PROGRESS" && nowWords(job),
    onSubmit: async () => {
      await change("POST", `${path}/end-lease`, { lease_token: job.lease_token });
      toast(`The lease of job ${job.id} is ended`);
      refresh();
    },
  }));
}

function cancel(job, path, refresh) {
  const foreseen = preview();
  const text =
    job.status === "IN_PROGRESS"
      ? "The job's consumer is asked to stop. The job is cancelled when the attempt ends, whatever the outcome. If the consumer is gone, end the lease, too."
      : "The job is cancelled at once, with the jobs that depend on it. You can redrive them later.";
  // The user wants the job stopped, however far it has come meanwhile.
  openDialog(UNCHECKED, () => ({
    kind: "danger",
    title: `Cancel job ${job.id}?`,
    text,
    fields: foreseen.element,
    submit: "Cancel the job",
    onOpen: () => foreseen.show("cancel", { ids: [job.id] }),
    onSubmit: async () => {
      const { status, cancelled_dependents: others } = await change("POST", `${path}/cancel`);
      toast(status === "IN_PROGRESS" ? `The consumer of job ${job.id} is asked to stop` : `Job ${job.id} is cancelled${others ? `, and ${many(others, "dependent job")} with it` : ""}`);
      refresh();
    },
  }));
}

function purge(shown, path) {
  const facts = ({ job }) => ({ Status: job.status === "IN_PROGRESS" ? words(job.status) : phaseOf(job) });
  openDialog({ shown, read: () => readJob(path), facts }, ({ job }) => {
    const force = job.status === "IN_PROGRESS" ? { force: true } : undefined;
    const foreseen = preview();
    return {
      kind: "danger",
      title: `Purge job ${job.id}?`,
      text: `The job is deleted with its history${force ? ", although a consumer holds it. That consumer's reports will be refused" : ""}. This cannot be undone.`,
      fields: foreseen.element,
      submit: "Purge the job",
      onOpen: () => foreseen.show("purge", { ids: [job.id], ...force }),
      onSubmit: async () => {
        await change("POST", `${path}/purge`, force);
        toast(`Job ${job.id} is purged`);
        go(["jobs"]);
      },
    };
  });
}
