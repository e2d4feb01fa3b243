/** The form for a new schedule, or to change one. */

import { change, invalid, lookLatest } from "./api.js";
import { h, icon } from "./dom.js";
import { joined } from "./json.js";
import { plainConsent } from "./plain-values.js";
import { go } from "./router.js";
import { may } from "./session.js";
import { button, field, openDialog, toast } from "./widgets.js";

const JOB = '{\n  "queue": "default",\n  "payload": {}\n}';
const MISSED = { skip: "No job", once: "One job", all: "A job for each" };
const OVERLAP = { start: "Enqueue anyway", skip: "Skip the run", replace: "Cancel and replace that job" };
const SETTINGS = ["cron", "time_zone", "every_seconds", "missed", "missed_max", "overlap", "job"];

/** A button that opens the form for a new schedule; nothing if the caller may not create one. */
export const scheduleButton = (text = "New schedule", name = "") =>
  may("PUT /schedules/{name}") && button([icon("plus"), text], () => make(name), { kind: "primary" });

function make(given) {
  const name = h("input", { name: "name", value: given, required: true, maxlength: 128, spellcheck: "false" });
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  open({ title: "New schedule", above: field("Name", name), schedule: { time_zone: zone, missed: "once", overlap: "start" }, job: JOB }, async (said) => {
    // The name becomes a part of the request's path, so the node's refusal would not be about this field.
    if (/\/|^\$|^\.\.?$/.test(name.value)) throw invalid("name", "a name must not contain “/”, start with “$”, or be “.” or “..”");
    const path = `/schedules/${encodeURIComponent(name.value)}`;
    if (await latestOf(path)) throw invalid("name", `a schedule named ${name.value} already exists`);
    await change("PUT", path, said);
    toast(`${name.value} is created`);
    go(["schedules", name.value]);
  });
}

/** Open the form for an existing schedule. job: its job as JSON text. */
export const changeSchedule = (schedule, job, refresh) =>
  open({ title: `Settings of ${schedule.name}`, schedule, job }, async (said) => {
    const path = `/schedules/${encodeURIComponent(schedule.name)}`;
    const latest = await latestOf(path);
    if (!latest) throw new Error(`the schedule ${schedule.name} was deleted meanwhile`);
    // The request replaces all settings.
    if (SETTINGS.some((name) => JSON.stringify(latest[name]) !== JSON.stringify(schedule[name])))
      throw new Error(`the schedule ${schedule.name} was changed meanwhile, so nothing was saved. Close this dialog, and open it again`);
    await change("PUT", path, said);
    toast(`The settings of ${schedule.name} are saved`);
    refresh();
  });

/** The schedule as the leader has it now; null if there is none. */
async function latestOf(path) {
  try {
    return await lookLatest(path);
  } catch (error) {
    if (error.code === "schedule_not_found") return null;
    throw error;
  }
}

/** The form. onSubmit: gets the schedule as JSON text. */
function open({ title, above, schedule, job }, onSubmit) {
  const choice = (name, words) => h("select", { name }, Object.entries(words).map(([value, text]) => h("option", { value, selected: value === schedule[name] }, text)));
  const cron = h("input", { name: "cron", value: schedule.cron ?? "", placeholder: "0 3 * * *", spellcheck: "false" });
  const zone = h("input", { name: "time_zone", value: schedule.time_zone ?? "UTC", list: "time-zones", spellcheck: "false" });
  const every = h("input", { name: "every_seconds", type: "number", value: schedule.every_seconds, min: 1, max: 31_622_400, step: "any" });
  const missed = choice("missed", MISSED);
  const most = h("input", { name: "missed_max", type: "number", value: schedule.missed_max, min: 1, max: 1_000, placeholder: "100" });
  const overlap = choice("overlap", OVERLAP);
  const template = h("textarea", { name: "job", rows: 7, spellcheck: "false", class: "code" }, job);
  openDialog({
    title,
    fields: [
      h("datalist", { id: "time-zones" }, Intl.supportedValuesOf("timeZone").map((value) => h("option", { value }))),
      above,
      h(
        "div",
        { class: "fields" },
        field("Cron", cron, "minute, hour, day, month, weekday"),
        field("Time zone", zone, "of the cron expression"),
        field("Or every", every, "seconds, instead of cron"),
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
      if (cron.value) Object.assign(said, { cron: cron.value, time_zone: zone.value });
      if (every.value) said.every_seconds = Number(every.value);
      if (missed.value === "all" && most.value) said.missed_max = Number(most.value);
      return onSubmit(joined(said, "job", template.value));
    },
  });
}
