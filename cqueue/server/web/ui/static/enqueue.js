/** The form to enqueue a job: a new one, or one with all options of another job. */

import { change, invalid } from "./api.js";
import { openDialog, UNCHECKED } from "./dialog.js";
import { h, icon } from "./dom.js";
import { UNTYPED } from "./format.js";
import { joined, objectIn } from "./json.js";
import { plainConsent } from "./plain-values.js";
import { go } from "./router.js";
import { firstQueue, may } from "./session.js";
import { suggestions } from "./suggestions.js";
import { field, toast } from "./widgets.js";

/** Fields of a job that an enqueue does not take. Others without a field in the form are shown as JSON. */
const STATE = new Set(["id", "status", "payload", "created_at", "attempt", "lease_token", "lease_expires_at", "consumer", "finished_at", "result", "run_at", "slot_at", "expires_at", "cancel_requested", "progress", "errors", "steps", "step_errors", "waits", "uncounted_attempts", "waiting_for", "dead_letter_source", "last_error", "cancelled_dependents", "parent_id", "payload_updated", "enqueued", "cleanup_id", "cleanup_of", "parked", "own_values", "skipped_children", "repeated_answers", "given_up_by", "kept_answers", "started_at", "reason", "tries", "successor_id", "excused_steps", "rewound_at"]);
const IN_FORM = new Set(["queue", "type", "priority", "max_attempts", "tags", "unique_key", "order_key"]);

/** A button that opens the form; nothing if the caller may not enqueue. given: fields of an enqueue; payload: JSON text. */
export const enqueueButton = (text = "Enqueue", given = {}, payload = "{}") =>
  may("PUT /jobs/enqueue", given.queue) && h("button", { type: "button", class: "button", onclick: () => open(given, payload) }, icon("plus"), text);

/** The fields of an enqueue for a job like this one, except its payload. */
export function optionsOf(job) {
  const options = { queue: job.queue, ...Object.fromEntries(Object.entries(job).filter(([name]) => !STATE.has(name))) };
  if (job.expires_at) options.expires_in_seconds = Math.round((Date.parse(job.expires_at) - Date.parse(job.created_at)) / 1000);
  return options;
}

/** The outcome of an enqueue, as a message. */
export const added = ({ id, duplicate }) => (duplicate ? `Nothing was added: job ${id} already has that unique key` : `Job ${id} is enqueued`);

function open(given, text) {
  const others = Object.fromEntries(Object.entries(given).filter(([name]) => !IN_FORM.has(name)));
  const queue = h("input", { name: "queue", value: given.queue ?? firstQueue("PUT /jobs/enqueue"), required: true, maxlength: 128, list: "queue-names", spellcheck: "false" });
  const type = h("input", { name: "type", value: given.type, maxlength: 128, placeholder: `none: ${UNTYPED}`, list: "type-names", spellcheck: "false" });
  const payload = h("textarea", { name: "payload", rows: 6, spellcheck: "false", class: "code" }, text);
  const delay = h("input", { name: "delay_seconds", type: "number", min: 0, max: 31_622_400, step: "any", placeholder: "queue default" });
  const priority = h("input", { name: "priority", type: "number", value: given.priority, min: 0, max: 1_000, placeholder: "by type" });
  const attempts = h("input", { name: "max_attempts", type: "number", value: given.max_attempts, min: 1, max: 1_000, placeholder: "queue default" });
  const tags = h("textarea", { name: "tags", rows: 2, placeholder: "campaign:spring", spellcheck: "false" }, tagLines(given.tags));
  const unique = h("input", { name: "unique_key", value: given.unique_key, maxlength: 255, spellcheck: "false" });
  const order = h("input", { name: "order_key", value: given.order_key, maxlength: 128, spellcheck: "false" });
  const more = h("textarea", { name: "*", rows: 3, spellcheck: "false", placeholder: '{"fairness_key": "customer-7"}' }, Object.keys(others).length ? JSON.stringify(others, null, 2) : "");

  // A new job depends only on the input.
  openDialog(UNCHECKED, () => ({
    title: "Enqueue a job",
    fields: [
      suggestions("queue", "queue-names"),
      suggestions("type", "type-names"),
      h("div", { class: "fields" }, field("Queue", queue), field("Type", type)),
      field("Payload", payload, "any JSON value"),
      plainConsent(text, payload),
      h(
        "details",
        { open: Object.keys(given).some((name) => name !== "queue" && name !== "type") },
        h("summary", {}, "More"),
        h(
          "div",
          { class: "fields" },
          field("Delay", delay, "seconds"),
          field("Priority", priority, "0 is served first, 1000 last"),
          field("Attempts", attempts, "at most"),
          field("Unique key", unique, "only one unfinished job can have this key"),
          field("Order key", order, "jobs with the same key run one at a time"),
        ),
        field("Tags", tags, "name:value, one on each line"),
        field("Other fields", more, "additional enqueue options, as a JSON object"),
      ),
    ],
    submit: "Enqueue",
    onSubmit: async () => {
      const body = { queue: queue.value };
      if (type.value) body.type = type.value;
      if (delay.value) body.delay_seconds = Number(delay.value);
      if (priority.value) body.priority = Number(priority.value);
      if (attempts.value) body.max_attempts = Number(attempts.value);
      if (unique.value) body.unique_key = unique.value;
      if (order.value) body.order_key = order.value;
      if (tags.value.trim()) body.tags = tagsOf(tags.value);
      const further = objectIn("*", more.value);
      const twice = Object.keys(further).find((name) => name === "payload" || Object.hasOwn(body, name));
      if (twice) throw invalid("*", `\`${twice}\` has its own field, so remove it here`);
      const answer = await change("PUT", "/jobs/enqueue", joined({ ...further, ...body }, "payload", payload.value));
      toast(added(answer));
      go(["jobs", String(answer.id)]);
    },
  }));
  payload.focus();
}

/** Tags as lines of name:value. */
export const tagLines = (tags = {}) => Object.entries(tags).map((pair) => pair.join(":")).join("\n");

/** Lines of name:value → tags. */
export function tagsOf(text) {
  const pairs = text.split("\n").map((one) => one.trim()).filter(Boolean);
  return Object.fromEntries(
    pairs.map((pair) => {
      const at = pair.indexOf(":");
      if (at < 1) throw invalid("tags", `“${pair}” is not in the form name:value`);
      return [pair.slice(0, at).trim(), pair.slice(at + 1).trim()];
    }),
  );
}
