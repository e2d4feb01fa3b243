/** The output of a job, as it is written. The card stays hidden while the job has none. */

import { look } from "./api.js";
import { fill, h } from "./dom.js";
import { count, described } from "./format.js";
import { copyButton, SHOWN_CHARS_MAX } from "./widgets.js";

/** How soon to ask again after new events, and after none. */
const BUSY_MS = 250;
const QUIET_MS = 1_500;

export function output(id, signal) {
  const card = h("section", { class: "card", "aria-label": "Output", "data-own": true, hidden: true });
  const texts = [];
  let after = "";
  let isCut = false;

  function take({ kind, position, value, keep, cut = false }) {
    if (kind === "chunk") texts.push(typeof value === "string" ? described(value) : `${JSON.stringify(value)}\n`);
    if (kind === "drop") texts.length = keep;
    isCut = kind === "end" ? cut : kind === "cut" || position.endsWith("cut");
    after = position;
  }

  async function refresh() {
    // The view of the job reports errors. A job that has ended may be redriven, so the card goes on asking.
    const { events } = document.hidden ? { events: [] } : await look(`/jobs/${encodeURIComponent(id)}/output`, { after }).catch(() => ({ events: [] }));
    if (signal.aborted) return;
    const before = after;
    events.forEach(take);
    if (after !== before) {
      card.hidden = texts.length === 0 && !isCut;
      const text = texts.join("");
      const isLong = text.length > SHOWN_CHARS_MAX;
      const notes = [isCut && "incomplete: chunks are missing", isLong && `the last ${count(SHOWN_CHARS_MAX)} of ${count(text.length)} characters`].filter(Boolean);
      fill(
        card,
        h("div", { class: "card-head" }, h("h2", {}, "Output"), h("span", { class: "hint" }, notes.join("; ")), isLong && copyButton("Copy", () => text, { "aria-label": "Copy the whole output" })),
        h("div", { class: "log from-end", role: "group", tabindex: "0", "aria-label": "Text" }, h("div", { class: "code" }, text.slice(-SHOWN_CHARS_MAX).toWellFormed())),
      );
    }
    setTimeout(refresh, after === before ? QUIET_MS : BUSY_MS);
  }

  refresh();
  return card;
}
