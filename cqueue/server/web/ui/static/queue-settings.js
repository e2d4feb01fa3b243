/** The form with the settings of a queue. Only those that the user changes are sent. */

import { change, invalid, lookLatest } from "./api.js";
import { linesInput, openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { objectIn } from "./json.js";
import { field, toast } from "./widgets.js";

const COUNT_MAX = 1_000_000_000;
const SECONDS_MAX = 31_622_400;
const whole = (min, max) => ({ type: "number", min, max, required: true });
const decimal = (max) => ({ ...whole(0, max), step: "any" });
const OFF_IF_EMPTY = { required: false, placeholder: "0" };

/** Groups of numbers: [title, [[setting, label, attributes, hint]]]. */
const NUMBERS = [
  [
    "Limits",
    [
      ["max_in_progress", "In progress at most", whole(0, COUNT_MAX), "jobs; 0: no limit"],
      ["rate_per_second", "Delivered per second", decimal(1_000_000), "jobs at most; 0: no limit"],
      ["rate_burst", "Burst", whole(0, 1_000_000), "jobs at once after an idle period; 0: one second's worth"],
      ["key_max_in_progress", "In progress, by key", whole(0, COUNT_MAX), "for each limit key; 0: no limit"],
      ["key_rate_per_second", "Per second, by key", decimal(1_000_000), "for each limit key; 0: no limit"],
      ["key_rate_burst", "Burst, by key", whole(0, 1_000_000), "for each limit key; 0: one second's worth"],
      ["cost_per_second", "Cost per second", decimal(COUNT_MAX), "at most; 0: no limit"],
      ["cost_burst", "Cost burst", whole(0, COUNT_MAX), "cost allowed at once after an idle period; 0: one second's worth"],
      ["key_cost_per_second", "Cost per second, by key", decimal(COUNT_MAX), "for each limit key; 0: no limit"],
      ["key_cost_burst", "Cost burst, by key", whole(0, COUNT_MAX), "for each limit key; 0: one second's worth"],
      ["max_depth", "Waiting at most", whole(0, COUNT_MAX), "jobs; 0: no limit"],
    ],
  ],
  [
    "Defaults for jobs",
    [
      ["max_attempts", "Attempts", { ...whole(1, 1_000), required: false, placeholder: "not set" }, "at most; if empty, workers decide"],
      ["lease_seconds", "Lease", whole(1, 86_400), "seconds"],
      ["delay_seconds", "Delay", decimal(SECONDS_MAX), "seconds"],
      ["expires_in_seconds", "Expiry", decimal(SECONDS_MAX), "seconds; 0: never"],
    ],
  ],
  [
    "Consumers and finished jobs",
    [
      ["wait_seconds", "Consumers wait", decimal(60), "seconds, unless the dequeue sets a wait"],
      ["max_steps_bytes", "Steps of a job", whole(1, 25_165_824), "bytes at most"],
      ["retention_jobs", "Finished jobs kept", whole(1, COUNT_MAX), "at most"],
      ["retention_seconds", "Finished jobs stay", decimal(316_224_000), "seconds"],
      ["output_retention_seconds", "Their output stays", decimal(316_224_000), "seconds"],
    ],
  ],
];
/** Settings with inputs of their own. A number or flag that is in none of these tables is shown by its name. */
const TEXTS = ["backoff", "priorities", "fairness_weights", "fairness_by", "push_url", "dead_letter_queue", "labels"];
const SHARES = { jobs: "The number of jobs", time: "The workers' time" };
const BACKOFF = { "": "Not set", exponential: "Exponential", linear: "Linear", fixed: "Fixed" };

/** Open the form. queue: as GET /queues/{name} returns it. */
export function configure(shown, path, refresh) {
  // Reading fails for a queue that was deleted meanwhile, which the change would create.
  openDialog({ shown, read: () => lookLatest(path), facts }, (queue) => formOf(queue, path, refresh));
}

/** A request replaces the whole backoff, and a secret belongs to its URL. */
function facts({ settings: { backoff, push_url: url }, unset = [] }, { typed }) {
  const setsBackoff = [...typed.keys()].some((name) => name.startsWith("backoff/"));
  const text = `${backoff.kind}, ${backoff.seconds} to ${backoff.cap_seconds} seconds, jitter ${backoff.jitter} %`;
  return { ...(setsBackoff && { Backoff: unset.includes("backoff") ? "not set" : text }), ...(typed.has("push_secret") && { URL: url }) };
}

function formOf(queue, path, refresh) {
  const isUnset = (name) => queue.unset?.includes(name);
  const set = { ...queue.settings, ...(isUnset("max_attempts") && { max_attempts: null }) };
  const kindBefore = isUnset("backoff") ? "" : set.backoff.kind;
  const inputs = {};
  const flags = {};
  const number = (source, name, attributes) => (inputs[name] = h("input", { name, ...attributes, value: source[name] }));
  const flag = (name, label) => h("label", { class: "check" }, (flags[name] = h("input", { name, type: "checkbox", checked: set[name] })), label);
  const group = ([title, fields]) => section(title, fields.map(([name, label, attributes, hint]) => field(label, number(set, name, { ...attributes, ...(hint.includes("0: ") && OFF_IF_EMPTY) }), hint)));
  const [limits, defaults, rest] = NUMBERS.map(group);
  const text = (value, attributes = {}) => h("input", { value, spellcheck: "false", autocomplete: "off", ...attributes });
  const area = (name, value, placeholder) => linesInput({ name, placeholder }, value);

  const kind = h("select", { name: "backoff/kind" }, Object.entries(BACKOFF).map(([value, title]) => h("option", { value, selected: value === kindBefore }, title)));
  const backoff = ["seconds", "cap_seconds", "jitter"].map((name) => h("input", { name: `backoff/${name}`, ...decimal(name === "jitter" ? 100 : SECONDS_MAX), ...(name === "jitter" && { step: 1 }), value: set.backoff[name] }));
  for (const input of backoff) input.addEventListener("input", () => (kind.value ||= set.backoff.kind));
  const priorities = area("priorities", pairLines(set.priorities), "receipt: 100");
  const weights = area("fairness_weights", pairLines(set.fairness_weights), "customer-7: 3");
  const shares = h("select", { name: "fairness_by" }, Object.entries(SHARES).map(([value, title]) => h("option", { value, selected: value === set.fairness_by }, title)));
  const labels = Object.assign(area("labels", JSON.stringify(set.labels ?? {}, null, 2), '{"team": "mail"}'), { merge: mergedLabels, conflicts: labelsConflict });
  const url = text(set.push_url, { name: "push_url", type: "url", maxlength: 2_048, placeholder: "https://example.org/jobs" });
  const secret = text("", { name: "push_secret", maxlength: 100, pattern: "whsec_.+", title: "“whsec_” and then a key in Base64", placeholder: set.push_url ? "unchanged" : "whsec_…" });
  const dead = text(set.dead_letter_queue ?? "", { name: "dead_letter_queue", maxlength: 128, placeholder: "none" });

  const known = [
    limits,
    defaults,
    section("Retries", [
      field("Backoff", kind, "how the wait between attempts grows"),
      field("First wait", backoff[0], "seconds"),
      field("Longest wait", backoff[1], "seconds"),
      field("Jitter", backoff[2], "maximum random reduction of a wait, in %"),
      field("Dead-letter queue", dead, "receives the jobs that have no attempts left"),
    ]),
    section("Order", [
      field("Priorities", priorities, "one “type: priority” per line, from 0 (first) to 1000; the default is 500"),
      field("Weights", weights, "one “fairness key: weight” per line; the default is 1"),
      set.fairness_by && field("Fairness keys share", shares),
      field("Ageing", number(set, "ageing_seconds", decimal(86_400)), "seconds of waiting after which a job's priority improves by one; 0: never"),
    ]),
    section("Push", [
      field("URL", url, "where jobs are pushed; leave empty to turn pushing off"),
      field("Secret", secret, "signs the jobs; a new URL needs a new secret"),
      field("Timeout", number(set, "push_timeout_seconds", whole(1, 3_600)), "seconds for each job"),
      field("Concurrency", number(set, "push_concurrency", whole(1, 1_000)), "jobs at a time"),
    ]),
    rest,
    field("Labels", labels, "metadata about the queue, as a JSON object"),
    flag("require_lease_token", "Consumers must send the lease token of a job"),
    flag("accept_late_conclude", "Jobs can be concluded after their lease has expired"),
  ];
  const others = Object.keys(set).filter((name) => !(name in inputs || name in flags || TEXTS.includes(name)));

  return {
    isLarge: true,
    title: `Settings of ${queue.name}`,
    fields: [
      ...known,
      ...others.map((name) => (typeof set[name] === "boolean" ? flag(name, name) : field(name, number(set, name, decimal(COUNT_MAX))))),
    ],
    submit: "Save",
    onSubmit: async () => {
      const body = {};
      const add = (name, value) => {
        if (JSON.stringify(value) !== JSON.stringify(set[name])) body[name] = value;
      };
      for (const [name, input] of Object.entries(inputs)) add(name, input.value === "" && input.placeholder !== OFF_IF_EMPTY.placeholder ? null : Number(input.value));
      const [seconds, cap, jitter] = backoff.map((input) => Number(input.value));
      if (!kind.value) {
        if (kindBefore) body.backoff = null;
      } else if (kind.value !== kindBefore || seconds !== set.backoff.seconds || cap !== set.backoff.cap_seconds || jitter !== set.backoff.jitter) {
        body.backoff = { kind: kind.value, seconds, cap_seconds: cap, jitter };
      }
      if (priorities.value !== pairLines(set.priorities)) body.priorities = numbersOf(priorities);
      if (weights.value !== pairLines(set.fairness_weights)) body.fairness_weights = numbersOf(weights);
      if (set.fairness_by) add("fairness_by", shares.value);
      Object.assign(body, labelsOf(labels.value, set.labels ?? {}));
      if (url.value !== set.push_url) body.push_url = url.value;
      if (secret.value) body.push_secret = secret.value;
      if (dead.value !== (set.dead_letter_queue ?? "")) body.dead_letter_queue = dead.value;
      for (const [name, input] of Object.entries(flags)) add(name, input.checked);
      if (Object.keys(body).length) await change("PATCH", path, body);
      toast(`The settings of ${queue.name} are saved`);
      refresh();
    },
  };
}

const section = (title, fields) => h("fieldset", {}, h("legend", {}, title), h("div", { class: "fields" }, fields));

const pairLines = (numbers) => Object.entries(numbers).map(([name, value]) => `${name}: ${value}`).join("\n");

/** Lines of "name: number" → an object. Names may contain colons. */
function numbersOf(input) {
  const lines = input.value.split("\n").map((one) => one.trim()).filter(Boolean);
  return Object.fromEntries(
    lines.map((line) => {
      const [, name, number] = /^(.+):\s*(\d+)$/.exec(line) ?? [];
      if (!name) throw invalid(input.name, `“${line}” is not in the form “name: number”`);
      return [name.trim(), Number(number)];
    }),
  );
}

/** A request has only the labels that the user has changed. */
function labelsConflict(old, typed, latest) {
  const [before, after] = [old, latest].map((text) => JSON.parse(text));
  return Object.keys(labelsOf(typed, before).labels ?? {}).some((name) => before[name] !== after[name]);
}

/** The latest labels with the user's changes; null if the input is no JSON object. */
function mergedLabels(old, typed, latest) {
  try {
    const all = Object.entries({ ...JSON.parse(latest), ...labelsOf(typed, JSON.parse(old)).labels });
    return JSON.stringify(Object.fromEntries(all.filter(([, value]) => value !== null)), null, 2);
  } catch {
    return null;
  }
}

/** {labels} with what is new or different, and null for those that are removed; {} if nothing changed. */
function labelsOf(text, before) {
  const after = objectIn("labels", text);
  const changed = Object.entries(after).filter(([name, value]) => before[name] !== value);
  const removed = Object.keys(before).filter((name) => !(name in after)).map((name) => [name, null]);
  return changed.length || removed.length ? { labels: Object.fromEntries([...changed, ...removed]) } : {};
}
