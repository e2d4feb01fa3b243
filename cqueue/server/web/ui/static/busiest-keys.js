/** The busiest limit keys and fairness keys of a queue, with the actions that hold back one limit key. */

import { change, look, lookLatest } from "./api.js";
import { openDialog } from "./dialog.js";
import { fill, h, heldKeys } from "./dom.js";
import { count, span, words } from "./format.js";
import { keepFresh } from "./live.js";
import { to } from "./router.js";
import { may } from "./session.js";
import { attempt, badge, button, card, changeExisting, complain, editedOver, field, table, toast } from "./widgets.js";

const COLUMNS = [
  { title: "Key", line: true },
  { title: "In progress", number: true },
  { title: "Queued", number: true },
  { title: "Longest wait", number: true, minor: true },
  { title: "Failing", number: true },
  { title: "Actions", unseen: true, number: true },
];
const PARTIAL = "From a sample: keys may be missing, and all figures but “Queued” may be too low";
const FAIRNESS_KEY = "fairness key; only a limit key can be paused or limited";
const ROWS_SHOWN = 5;
const EVERY_MS = 5_000;
/** A finger does not hover, so nothing shows that the user is about to press a button. */
const STEADY = navigator.maxTouchPoints > 0 ? "always" : true;
const jobsOf = (key) => key.in_progress + key.queued;

/** An element that keeps itself up to date; it is hidden without keys. path: that of the queue. */
export function busiestKeys(queue, path, signal) {
  const element = h("div", { "data-key": "keys", "data-own": true, hidden: true });
  let showsAll = false;

  function showAll() {
    showsAll = true;
    return refresh();
  }

  function sortAgain() {
    for (const shown of element.querySelectorAll("tbody tr")) shown.remove();
    return refresh();
  }

  async function refresh() {
    try {
      const { keys, is_partial: isPartial } = await look(`${path}/keys`);
      const needsAttention = (key) => key.paused || key.failing || limits(key);
      const held = heldKeys(element);
      const holdsMostSlots = (key) => key === keys[0] && key.in_progress > 1;
      const isTop = (key, at) => showsAll || at < ROWS_SHOWN || holdsMostSlots(key) || needsAttention(key);
      const sorted = keys.toSorted((one, other) => jobsOf(other) - jobsOf(one));
      const shown = sorted.filter((key, at) => isTop(key, at) || held.includes(idOf(key)));
      const isOutdated = STEADY === "always" && held.some((id, at) => id !== (shown[at] && idOf(shown[at])));
      const sort = isOutdated && button("Sort again", sortAgain, { kind: "small", "data-key": "sort" });
      const rows = shown.map((one) => row(one, queue, path, refresh));
      const more = shown.length < keys.length && button(`Show all ${keys.length}`, showAll, { kind: "small" });
      element.hidden = !keys.length;
      fill(
        element,
        keys.length > 0 &&
          card("Busiest keys", isPartial && PARTIAL, table("Keys", COLUMNS, rows, { isSteady: STEADY }), more, sort),
      );
    } catch (error) {
      // The queue may not exist.
      if (!signal.aborted && error.status !== 404) complain(error);
    }
  }

  if (may("GET /queues/{name}/keys")) keepFresh(refresh, { everyMs: EVERY_MS, signal });
  return element;
}

const idOf = ({ kinds, key }) => `${kinds[0]}/${key}`;

/** The limits that a key has of its own, in words; "" without any. */
function limits({ max_in_progress: most, rate_per_second: rate }) {
  const parts = [];
  if (most !== undefined) parts.push(`${most || "any number"} at a time`);
  if (rate !== undefined) parts.push(`${rate || "any number"} a second`);
  return parts.join(", ");
}

function row(one, queue, path, refresh) {
  const [kind] = one.kinds;
  const jobs = (filter) => to(["jobs"], { queue, [kind]: one.key, ...filter });
  const link = (number, filter) => (number ? h("a", { href: jobs(filter) }, count(number)) : "0");
  const mayChange = kind === "limit_key" && may("POST /queues/{name}/keys/pause", queue);
  const hint = h("span", { class: "hint" }, kind === "limit_key" ? limits(one) : FAIRNESS_KEY);
  return {
    key: idOf(one),
    cells: [
      [h("a", { class: "name", href: jobs({}) }, one.key), " ", one.paused && badge("PAUSED"), " ", hint],
      link(one.in_progress, { status: "IN_PROGRESS" }),
      link(one.queued, { status: "QUEUED" }),
      one.oldest_age_seconds === undefined ? "–" : span(one.oldest_age_seconds),
      link(one.failing, { failing: "true" }),
      mayChange && actions(one, path, refresh),
    ],
  };
}

function actions(one, path, refresh) {
  const verb = one.paused ? "resume" : "pause";
  const label = `${words(verb)} ${one.key}`;
  async function toggle() {
    const send = () => changeExisting(path, `keys/${verb}`, { limit_key: one.key });
    if (await attempt(label, send, `${one.key} is ${verb}d`)) await refresh();
  }
  return [
    button(words(verb), toggle, { kind: "small", "aria-label": label }),
    " ",
    button("Limit…", () => edit(one, path, refresh), { kind: "small", "aria-label": `Limit ${one.key}` }),
  ];
}

function edit(one, path, refresh) {
  async function read() {
    await lookLatest(path); // The change would create a queue that was deleted meanwhile.
    const { keys } = await lookLatest(`${path}/keys`);
    return keys.find((key) => idOf(key) === idOf(one)) ?? {};
  }
  openDialog({ shown: one, read }, (own) => {
    const number = (name, more) => h("input", { name, type: "number", min: 0, value: own[name], ...more });
    const [most, rate] = [number("max_in_progress"), number("rate_per_second", { step: "any" })];
    return {
      title: `Limit ${one.key}`,
      text: "If a field is empty, the queue's limit for each key applies. 0 means no limit.",
      fields: [h("div", { class: "fields" }, field("In progress at most", most), field("Delivered per second", rate))],
      submit: "Save",
      onSubmit: async (latest) => {
        await change("POST", `${path}/keys/limit`, { limit_key: one.key, ...editedOver(latest, [most, rate]) });
        toast(`The limits of ${one.key} are saved`);
        refresh();
      },
    };
  });
}
