/** The dialogs that send a value to a waiting job, or replace one. A value goes only to the wait that the user saw. */

import { change, look, lookLatest } from "./api.js";
import { h } from "./dom.js";
import { clock, stepLabel } from "./format.js";
import { joined } from "./json.js";
import { plainConsent } from "./plain-values.js";
import { button, field, openDialog, toast } from "./widgets.js";

/** What a value does to each kind of wait. The nodes store a sleep like a wait for one answer with a timeout. */
const KINDS = {
  answer: {
    verb: "Answer",
    text: () => "is waiting for an answer (a signal). The job continues with the value that you send.",
  },
  asleep: {
    verb: "Wake or answer",
    text: ({ until }) =>
      `sleeps or waits until ${clock(until)}. If this step is a sleep, any value ends it now. ` +
      "If it waits for an answer, the job continues with the value that you send.",
  },
  retry: {
    verb: "Enter a result",
    text: () => "waits for the next try of this failed step. Your value becomes its result, and it does not run again.",
  },
};
/** Refusals of `NAME#1` that may be about the number: an old cluster, a long name, or an earlier wait for any name. */
const OF_THE_NUMBER = ["not_upgraded", "invalid_field", "step_exists"];
/** A job with one of these statuses still has its waits, and stores an answer for a redrive. */
const ENDED = ["DEAD", "CANCELLED", "EXPIRED"];

export const answersOf = (job) => (job.steps ?? []).filter((step) => !step.attempt && !step.timed_out);
const hasStep = (job, name) => (job.steps ?? []).some((step) => step.name === name);

/** A wait that began before feature level 6 has only its name. */
const waitsOf = (job) => job.waits ?? (job.waiting_for ? [{ names: [job.waiting_for], until: job.run_at }] : []);

/** The number under which the job stores the next answer or timeout of a name. */
function nextNumber(job, name) {
  let number = 1;
  while (hasStep(job, number === 1 ? name : `${name}#${number}`)) number += 1;
  return number;
}

function kindOf(job, why, { names }) {
  if (job.step_errors?.some((step) => step.name === names[0] && step.will_retry)) return KINDS.retry;
  // The reason is about the wait that ends first. If that one has no timeout, neither have the others.
  const first = waitsOf(job).find((wait) => wait.names.includes(job.waiting_for));
  const hasNoTimeout = why.reason === "answer" && first?.names.length === 1;
  return names.length > 1 || hasNoTimeout ? KINDS.answer : KINDS.asleep;
}

/** Each name that would end a wait, except those of children: [{name, wait, kind}]. */
function openNames(job, why) {
  const waits = waitsOf(job).filter(({ names }) => !Object.hasOwn(why.gathers ?? {}, names[0]));
  return waits.flatMap((wait) => wait.names.map((name) => ({ name, wait, kind: kindOf(job, why, wait) })));
}

const verbOf = (open) => (open.every(({ kind }) => kind === open[0].kind) ? open[0].kind : KINDS.asleep).verb;

/** The button for a job that waits for a value; otherwise nothing. why: the job's explanation. */
export function answerButton(job, why, path, refresh) {
  const open = job.waiting_for ? openNames(job, why) : [];
  if (open.length === 0) return null;
  const isAsking = open.some(({ kind }) => kind === KINDS.answer);
  async function ask() {
    const view = location.href;
    const note = await latestNote(job, path);
    if (location.href === view) answer(job, open, note, path, refresh);
  }
  return button(`${verbOf(open)}…`, ask, { kind: isAsking ? "primary" : "" });
}

/**
 * The job's note, which often has its question, unless the note might belong to another wait.
 *
 * It is not the note of an earlier wait: each delivery clears the note, and workers clear one that a replay repeats.
 * But after an update, it may describe a payload that the job no longer has.
 */
async function latestNote(job, path) {
  if (!job.progress?.note || waitsOf(job).length > 1) return null;
  const history = await look(`${path}/history`).catch(() => null);
  if (!history) return h("p", { class: "callout" }, "The job's note is left out, because its history did not load.");
  const last = history.changes.findLast(({ event }) => ["hand_out", "update"].includes(event));
  if (last?.event === "update")
    return h("p", { class: "callout" }, "The job was changed after its note, which is left out. Check its payload.");
  const note = h("p", { class: "callout latest-note" }, job.progress.note);
  return h("div", { class: "field" }, h("span", {}, "Latest note"), note);
}

const valueInput = (attributes) =>
  h("textarea", { name: "value", rows: 3, required: true, spellcheck: "false", class: "code", ...attributes });

function answer(job, open, note, path, refresh) {
  const hasChoice = open.length > 1;
  const labelOf = ({ name }) => stepLabel(`${name}#${nextNumber(job, name)}`.replace(/#1$/, ""));
  const options = open.map((one) => h("option", { value: one.name }, labelOf(one)));
  const names = h("select", { name: "name", required: true }, h("option", { value: "" }, "choose…"), options);
  const chosen = () => open[hasChoice ? names.selectedIndex - 1 : 0];
  const about = h("span", {});
  const describe = () => {
    const text = chosen()?.kind.text(chosen().wait) ?? "waits for several names. Choose the one that you mean.";
    about.textContent = `Job ${job.id} ${text}`;
  };
  const value = valueInput({ placeholder: "true" });
  names.onchange = describe;
  describe();
  openDialog({
    title: hasChoice ? `${verbOf(open)}: job ${job.id}` : `${verbOf(open)}: ${labelOf(open[0])}`,
    text: about,
    fields: [
      note,
      hasChoice && field("Name", names, "the job learns which name you chose, even if the value is false"),
      field("Value", value, 'any JSON value, such as true, 3 or "a string"'),
      plainConsent(JSON.stringify(job), value),
    ],
    submit: verbOf(open),
    onSubmit: async () => {
      const { status } = await sendTo(chosen(), value.value, job, path).finally(refresh);
      const sent = `The value for ${labelOf(chosen())} was sent to job ${job.id}`;
      if (ENDED.includes(status)) toast(`${sent}, but that job has ended. A redrive would use the value`, "bad");
      else toast(sent);
    },
  });
}

/** Send a value to one wait. With the number of that wait, the node refuses the value once the wait has ended. */
async function sendTo({ name, wait }, value, job, path) {
  const send = async (as) => {
    const body = joined({ name: as }, "value", value);
    await checkStillOpen(wait, job, path);
    return change("POST", `${path}/answer`, body);
  };
  const number = nextNumber(job, name);
  if (number > 1) return send(`${name}#${number}`);
  try {
    const answered = await send(`${name}#1`);
    // A node of version 1.7 stores the number as a part of the name, which ends no wait.
    if (hasStep(answered, name)) return answered;
  } catch (error) {
    if (!OF_THE_NUMBER.includes(error.code)) throw error;
  }
  return send(name);
}

/**
 * A number does not show that another name of the same wait was answered, that a redrive has asked anew, or that the
 * job has ended or has another payload.
 */
async function checkStillOpen(wait, shown, path) {
  const job = await lookLatest(path);
  const isThere = waitsOf(job).some(({ names, until }) => until === wait.until && `${names}` === `${wait.names}`);
  const hasSameNumbers = wait.names.every((name) => nextNumber(job, name) === nextNumber(shown, name));
  if (ENDED.includes(job.status) || job.cancel_requested) throw notSent("the job was cancelled or has ended");
  if (!isThere || !hasSameNumbers) throw notSent("this wait has ended or changed");
  if (JSON.stringify(job.payload) !== JSON.stringify(shown.payload)) throw notSent("the job's payload has changed");
}

const notSent = (why) => new Error(`${why} meanwhile, so nothing was sent. Close this dialog, and check the job`);

/** The form to correct a stored answer, such as one that does not fit the type that the job expects. */
export function replaceAnswer(job, path, refresh) {
  const options = answersOf(job).map(({ name }) => h("option", { value: name }, stepLabel(name)));
  const name = h("select", { name: "name" }, options.toReversed());
  const value = valueInput();
  openDialog({
    title: `Replace an answer of job ${job.id}`,
    text:
      "A waiting job runs again at once. A failed job also needs a redrive. " +
      "Steps that have used the old value do not run again.",
    fields: [
      field("Stored answer", name),
      field("Value", value, "any JSON value"),
      plainConsent(JSON.stringify(job), value),
    ],
    submit: "Replace",
    onSubmit: async () => {
      await change("POST", `${path}/answer`, joined({ name: name.value, replace: true }, "value", value.value));
      toast(`The answer ${stepLabel(name.value)} of job ${job.id} is replaced`);
      refresh();
    },
  });
}
