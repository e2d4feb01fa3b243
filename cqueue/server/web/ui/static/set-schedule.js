/** The form for a new schedule, or to change one. */

import { change, invalid, lookedLatest } from "./api.js";
import { openDialog, UNCHECKED } from "./dialog.js";
import { h, icon } from "./dom.js";
import { joined, member } from "./json.js";
import { plainConsent } from "./plain-values.js";
import { go } from "./router.js";
import { firstQueue, may } from "./session.js";
import { button, field, toast } from "./widgets.js";

const MISSED = { skip: "No job", once: "One job", all: "A job for each" };
const OVERLAP = { start: "Enqueue anyway", skip: "Skip the run", replace: "Cancel and replace that job" };
const SETTINGS = { cron: "Cron", time_zone: "Time zone", every_seconds: "Or every", missed: "For missed runs", missed_max: "In a row", overlap: "While the last job is unfinished" };

/** A button that opens the form for a new schedule; nothing if the caller may not create one. */
export const scheduleButton = (text = "New schedule", name = "") =>
  may("PUT /schedules/{name}") && button([icon("plus"), text], () => make(name), { kind: "primary" });

function make(given) {
  const name = h("input", { name: "name", value: given, required: true, maxlength: 128, spellcheck: "false" });
  const job = JSON.stringify({ queue: firstQueue("PUT /schedules/{name}"), payload: {} }, null, 2);
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  // A new schedule depends only on the input, and on its name being free.
  openDialog(UNCHECKED, () => formOf({ title: "New schedule", above: field("Name", name), schedule: { time_zone: zone, missed: "once", overlap: "start" }, job }, async (said) => {
    // The name becomes a part of the request's path, so the node's refusal would not be about this field.
    if (/\/|^\$|^\.\.?$/.test(name.value)) throw invalid("name", "a name must not contain “/”, start with “$”, or be “.” or “..”");
    const path = `/schedules/${encodeURIComponent(name.value)}`;
    if (await latestOf(path)) throw invalid("name", `a schedule named ${name.value} already exists`);
    await change("PUT", path, said);
    toast(`${name.value} is created`);
    go(["schedules", name.value]);
  }));
}

/** Open the form for an existing schedule. shown: {json, text}. */
export function changeSchedule(shown, refresh) {
  const { name } = shown.json;
  const path = `/schedules/${encodeURIComponent(name)}`;
  const read = async () => (await latestOf(path)) ?? Promise.reject(new Error(`the schedule ${name} was deleted meanwhile`));
  async function save(said) {
    await change("PUT", path, said);
    toast(`The settings of ${name} are saved${appOf(shown.json) ? ", until the next worker starts" : ""}`);
    refresh();
  }
  openDialog({ shown, read, facts }, ({ json: schedule, text }) => formOf({ title: `Settings of ${name}`, schedule, job: member(text, "job") }, save));
}

/** Tasks give the jobs of their schedules this tag. */
const appOf = (schedule) => schedule.job?.tags?.app;

/** A warning for a schedule that the code declares; otherwise nothing. effect: what the next worker does. */
export const declaredNote = (schedule, effect) =>
  appOf(schedule) && h("p", { class: "callout" }, `The code of the app “${appOf(schedule)}” has declared this schedule. As long as it does, the next worker that starts ${effect}.`);

/** The request replaces all settings. */
const facts = ({ json, text }) => ({ ...Object.fromEntries(Object.entries(SETTINGS).map(([name, label]) => [label, String(json[name] ?? "")])), Job: member(text, "job") });

/** The schedule as the leader has it now, {json, text}; null if there is none. */
async function latestOf(path) {
  try {
    return await lookedLatest(path);
  } catch (error) {
    if (error.code === "schedule_not_found") return null;
    throw error;
  }
}

/** The form. onSubmit: gets the schedule as JSON text. */
function formOf({ title, above, schedule, job }, onSubmit) {
  const choice = (name, words) => h("select", { name }, Object.entries(words).map(([value, text]) => h("option", { value, selected: value === schedule[name] }, text)));
  const cron = h("input", { name: "cron", value: schedule.cron ?? "", placeholder: "0 3 * * *", spellcheck: "false" });
  const zone = h("input", { name: "time_zone", value: schedule.every_seconds ? "" : schedule.time_zone, placeholder: "UTC", list: "time-zones", spellcheck: "false" });
  const every = h("input", { name: "every_seconds", type: "number", value: schedule.every_seconds, min: 1, max: 31_622_400, step: "any" });
  let isZoneTyped = false;
  zone.oninput = () => (isZoneTyped = true);
  every.oninput = () => isZoneTyped || (zone.value = every.value ? "" : zone.defaultValue);
  const missed = choice("missed", MISSED);
  const most = h("input", { name: "missed_max", type: "number", value: schedule.missed_max, min: 1, max: 1_000, placeholder: "100" });
  const overlap = choice("overlap", OVERLAP);
  const template = h("textarea", { name: "job", rows: 7, spellcheck: "false", class: "code" }, job);
  return {
    title,
    fields: [
      h("datalist", { id: "time-zones" }, Intl.supportedValuesOf("timeZone").map((value) => h("option", { value }))),
      declaredNote(schedule, "resets these settings. To keep a change, make it in the code. A pause stays"),
      above,
      h(
        "div",
        { class: "fields" },
        field("Cron", cron, "minute, hour, day, month, weekday"),
        field("Time zone", zone, "of the cron expression"),
        field("Or every", every, "seconds, instead of cron; counted in UTC"),
      ),
      field("Job", template, "the job to enqueue, as the JSON of an enqueue request"),
      plainConsent(job, template),
      h(
        "details",
        {},
        h("summary", {}, "More"),
        h("div", { class: "fields" }, field("While the last job is unfinished", overlap), field("For missed runs", missed), field("In a row", most, "maximum number of missed runs to catch up on")),
      ),
    ],
    submit: "Save",
    onSubmit: () => {
      const said = { missed: missed.value, overlap: overlap.value };
      if (every.value && !cron.value && !["", "UTC"].includes(zone.value)) throw invalid("time_zone", "it applies only to a cron expression. Use cron, or leave the time zone empty");
      if (missed.value !== "all" && most.value && most.value !== most.defaultValue) throw invalid("missed_max", `it applies only with “${MISSED.all}”`);
      if (cron.value) Object.assign(said, { cron: cron.value, time_zone: zone.value || "UTC" });
      if (every.value) said.every_seconds = Number(every.value);
      if (missed.value === "all" && most.value) said.missed_max = Number(most.value);
      return onSubmit(joined(said, "job", template.value));
    },
  };
}
