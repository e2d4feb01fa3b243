/** The dialogs that send a value to a waiting job, or replace one. A value goes only to the wait that the user saw. */

import { change, look } from "./api.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { clock, described, stepLabel } from "./format.js";
import { payloadFact, phaseOf, readJob, stepsFact } from "./job-facts.js";
import { joined } from "./json.js";
import { plainConsent } from "./plain-values.js";
import { button, field, shortened, toast } from "./widgets.js";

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
/** Refusals of `NAME#1` that may be about the number: a long name, or an earlier wait for any name. */
const OF_THE_NUMBER = ["invalid_field", "step_exists"];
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
function openNames({ job, why }) {
  const waits = waitsOf(job).filter(({ names }) => !Object.hasOwn(why.gathers ?? {}, names[0]));
  return waits.flatMap((wait) => wait.names.map((name) => ({ name, wait, kind: kindOf(job, why, wait) })));
}

const verbOf = (open) => (open.every(({ kind }) => kind === open[0].kind) ? open[0]?.kind : KINDS.asleep)?.verb;

/** The button for a job that waits for a value; otherwise nothing. shown: as `readJob` returns it. */
export function answerButton(shown, path, refresh) {
  const open = shown.job.waiting_for ? openNames(shown) : [];
  if (open.length === 0) return null;
  const isAsking = open.some(({ kind }) => kind === KINDS.answer);
  const withNote = async (state) => ({ ...state, note: await latestNote(state.job, path) });
  const read = async () => withNote(await readJob(path));
  async function ask() {
    const view = location.href;
    const basis = { shown: await withNote(shown), read, facts: factsOfWait };
    if (location.href === view) openDialog(basis, (state) => answerForm(state, path, refresh));
  }
  return button(`${verbOf(open)}…`, ask, { kind: isAsking ? "primary" : "" });
}

/** The number of a wait does not show that another of its names was answered, or that a redrive has asked anew. */
function factsOfWait(state, { typed, shown }) {
  const { job } = state;
  const name = typed.get("name") ?? openNames(shown)[0]?.name;
  const waits = waitsOf(job).filter(({ names }) => !name || names.includes(name));
  const details = waits.map(({ names, until }) => [names, until, names.map((each) => nextNumber(job, each))]);
  return {
    Wait: ["the wait that you saw has ended or changed", details],
    Status: job.cancel_requested ? "Being cancelled" : phaseOf(job),
    ...payloadFact(state),
  };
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

function answerForm(state, path, refresh) {
  const { job, note } = state;
  const open = openNames(state);
  const isOver = ENDED.includes(job.status) || job.cancel_requested;
  const value = valueInput({ placeholder: "true" });
  const valueFields = [
    field("Value", value, 'any JSON value, such as true, 3 or "a string"'),
    plainConsent(JSON.stringify(job), value),
  ];
  if (isOver || open.length === 0) {
    const obstacle = isOver ? "the job was cancelled or has ended" : "the job waits for no value now";
    return { title: `Answer job ${job.id}`, fields: valueFields, submit: "Answer", obstacle };
  }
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
  names.onchange = describe;
  describe();
  return {
    title: hasChoice ? `${verbOf(open)}: job ${job.id}` : `${verbOf(open)}: ${labelOf(open[0])}`,
    text: about,
    fields: [
      note,
      hasChoice && field("Name", names, "the job learns which name you chose, even if the value is false"),
      valueFields,
    ],
    submit: verbOf(open),
    onSubmit: async (_latest, check) => {
      const { status } = await sendTo(chosen().name, value.value, job, path, check).finally(refresh);
      const sent = `The value for ${labelOf(chosen())} was sent to job ${job.id}`;
      if (ENDED.includes(status)) toast(`${sent}, but that job has ended. A redrive would use the value`, "bad");
      else toast(sent);
    },
  };
}

/** Send a value to one wait. With the number of that wait, the node refuses the value once the wait has ended. */
async function sendTo(name, value, job, path, check) {
  const send = (as) => change("POST", `${path}/answer`, joined({ name: as }, "value", value));
  const number = nextNumber(job, name);
  if (number > 1) return send(`${name}#${number}`);
  try {
    const answered = await send(`${name}#1`);
    // If the job has a step or a wait that is itself named `NAME#1`, the node keeps the number as a part of the name.
    if (hasStep(answered, name)) return answered;
  } catch (error) {
    if (!OF_THE_NUMBER.includes(error.code)) throw error;
  }
  await check();
  return send(name);
}

/** The form to correct a stored answer, such as one that does not fit the type that the job expects. */
export function replaceAnswer(shown, path, refresh) {
  openDialog({ shown, read: () => readJob(path), facts: factsOfAnswer }, ({ job }) => {
    const options = answersOf(job).map(({ name }) => h("option", { value: name }, stepLabel(name)));
    const name = h("select", { name: "name", "data-chosen": true }, options.toReversed());
    const value = valueInput();
    return {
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
    };
  });
}

/** A step that has run meanwhile has used the old value. */
function factsOfAnswer({ job }, { typed }) {
  const answer = answersOf(job).find(({ name }) => name === typed.get("name"));
  const value = answer && shortened(described(JSON.stringify(answer.value)));
  return { "Its value": [value, answer], Status: phaseOf(job), ...stepsFact(job) };
}
