/** Limits and quotas that several queues share: how much of each is in use, and a form to change a limit. */

import { change, look, lookLatest } from "./api.js";
import { openDialog } from "./dialog.js";
import { fill, h } from "./dom.js";
import { count, size } from "./format.js";
import { keepFresh } from "./live.js";
import { allOf } from "./listing.js";
import { ALL_QUEUES, may } from "./session.js";
import { button, complain, editedOver, field, table, toast } from "./widgets.js";

const COLUMNS = [{ title: "Limit", line: true }, { title: "In use", number: true }, { title: "Per second", number: true }, { title: "Cost per second", number: true }, { title: "Actions", unseen: true, number: true }];

/** An element that keeps itself up to date; it is empty without limits. */
export function sharedLimits(signal) {
  const element = h("section", { class: "card", "aria-label": "Shared limits", "data-own": true, hidden: true });

  async function refresh() {
    try {
      const limits = await allOf("/limits", "limits");
      if (signal.aborted) return;
      element.hidden = !limits.length;
      fill(element, h("div", { class: "card-head" }, h("h2", {}, "Shared limits")), table("Shared limits", COLUMNS, limits.map((limit) => row(limit, refresh)), { isSteady: true }));
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  keepFresh(refresh, { signal });
  return element;
}

const QUOTA_COLUMNS = [{ title: "Queues" }, { title: "Quota", number: true }, { title: "Used", number: true }, { title: "In finished jobs", number: true }, { title: "Reserved", number: true }];

/** An element that keeps itself up to date; it is empty without quotas. */
export function quotas(signal) {
  const element = h("section", { class: "card", "aria-label": "Quotas", "data-own": true, hidden: true });
  const rowOf = (one) => ({ key: one.pattern, cells: [h("span", { class: "name" }, one.pattern), size(one.max_bytes), size(one.bytes), size(one.deletable_bytes), size(one.reserved_bytes)] });

  async function refresh() {
    try {
      const found = (await look("/quotas")).quotas;
      if (signal.aborted) return;
      element.hidden = !found.length;
      fill(element, found.length > 0 && [h("div", { class: "card-head" }, h("h2", {}, "Quotas")), table("Quotas", QUOTA_COLUMNS, found.map(rowOf))]);
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  keepFresh(refresh, { signal });
  return element;
}

const row = (limit, refresh) => ({
  key: limit.name,
  cells: [
    h("span", { class: "name" }, limit.name),
    `${count(limit.in_use)} of ${limit.max_in_progress ? count(limit.max_in_progress) : "any number"}`,
    limit.unset ? h("span", { class: "bad-text" }, "Not set, but jobs refer to it") : limit.rate_per_second ? String(limit.rate_per_second) : "any number",
    limit.cost_per_second ? count(limit.cost_per_second) : "any amount",
    may("PUT /limits/{name}", ALL_QUEUES) && button(limit.unset ? "Set…" : "Change…", () => edit(limit, refresh), { kind: "small", "aria-label": `${limit.unset ? "Set" : "Change"} ${limit.name}` }),
  ],
});

function edit(shown, refresh) {
  const path = `/limits/${encodeURIComponent(shown.name)}`;
  // The change would create a limit that was deleted meanwhile.
  const read = () => lookLatest(path).catch((error) => (shown.unset && error.code === "limit_not_found" ? shown : Promise.reject(error)));
  openDialog({ shown, read }, (limit) => formOf(limit, path, refresh));
}

function formOf(limit, path, refresh) {
  const number = (name, attributes) => h("input", { name, type: "number", min: 0, required: true, value: limit[name] ?? 0, ...attributes });
  const inputs = {
    max_in_progress: number("max_in_progress", { max: 1_000_000_000 }),
    rate_per_second: number("rate_per_second", { max: 1_000_000, step: "any" }),
    rate_burst: number("rate_burst", { max: 1_000_000 }),
    cost_per_second: number("cost_per_second", { max: 1_000_000_000, step: "any" }),
    cost_burst: number("cost_burst", { max: 1_000_000_000 }),
  };
  const adjust = h("input", { name: "consumers_adjust", type: "checkbox", checked: limit.consumers_adjust });
  return {
    title: `Change ${limit.name}`,
    text: "0: no limit. The change applies at once.",
    fields: [h("div", { class: "fields" }, field("In progress at most", inputs.max_in_progress, "units"), field("Delivered per second", inputs.rate_per_second, "units"), field("Burst", inputs.rate_burst, "units at once after an idle period"), field("Cost per second", inputs.cost_per_second, "at most"), field("Cost burst", inputs.cost_burst, "cost allowed at once after an idle period")), h("label", { class: "check" }, adjust, "Consumers may pause deliveries when they are throttled, and report the actual cost of their jobs")],
    submit: "Save",
    onSubmit: async (latest) => {
      // Omitted settings are off.
      const given = Object.entries(editedOver(latest, [...Object.values(inputs), adjust])).filter(([, value]) => value);
      await change("PUT", path, Object.fromEntries(given));
      toast(`The limit ${limit.name} is changed`);
      refresh();
    },
  };
}
