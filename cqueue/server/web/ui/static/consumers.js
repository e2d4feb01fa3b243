/** The consumers: which jobs they hold, since when, how their jobs ended, and where they wait for one. */

import { look } from "./api.js";
import { fill, h } from "./dom.js";
import { count } from "./format.js";
import { keepFresh } from "./live.js";
import { listing, most } from "./listing.js";
import { to } from "./router.js";
import { complain, empty, head, meter, since, table } from "./widgets.js";

const COLUMNS = [
  { title: "Consumer", by: "name" },
  { title: "In progress", by: "running", number: true },
  { title: "Slots in use", by: "busy", number: true },
  { title: "Since", by: "longest", number: true, minor: true },
  { title: "Concluded", by: "concluded", number: true, minor: true },
  { title: "Failed", by: "failed", number: true },
  { title: "Last seen", by: "seen", number: true, minor: true },
  { title: "Queues", minor: true },
  { title: "Waits in", minor: true },
];

/** All consumers without a Consumer-Id. */
const NAMELESS = "without a name";
const heldMs = (one) => (one.since ? Date.parse(one.since) : Infinity);
const ORDERS = {
  longest: { title: "Longest in progress", compare: (a, b) => (heldMs(a) === heldMs(b) ? 0 : heldMs(a) - heldMs(b)) },
  name: { title: "By name", compare: () => 0 },
  running: { title: "Most in progress", compare: most((one) => one.in_progress) },
  busy: { title: "Most slots in use", compare: most((one) => (one.slots ? one.busy / one.slots : -1)) },
  concluded: { title: "Most concluded", compare: most((one) => one.concluded) },
  failed: { title: "Most failed", compare: most((one) => one.failed) },
  waiting: { title: "Waiting first", compare: most((one) => (one.waits_in ?? []).length) },
  seen: { title: "Last seen", compare: most((one) => Date.parse(one.last_seen_at)) },
};

export function show(main, { query, signal, kept }) {
  const list = listing({
    one: "consumer",
    parts: ["consumers"],
    query,
    kept,
    orders: ORDERS,
    name: (consumer) => consumer.name ?? NAMELESS,
    rows: (consumers, sorting) => table("Consumers", COLUMNS, consumers.map((consumer) => ({ key: consumer.name ?? NAMELESS, faded: consumer.isGone, cells: cells(consumer) })), sorting),
    none: () => empty("No consumers yet", "A consumer appears here once it waits for a job or gets one. Its name comes from the header Consumer-Id, which cqueue workers send."),
  });
  fill(main, head("Consumers"), list.element);

  async function refresh() {
    try {
      const { consumers } = await look("/consumers");
      if (!signal.aborted) list.update(consumers);
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  keepFresh(refresh, { filter: {}, signal });
}

const cells = (consumer) => [
  consumer.name === null ? NAMELESS : h("a", { class: "name", href: to(["jobs"], { consumer: consumer.name }) }, consumer.name),
  consumer.in_progress && consumer.name !== null ? h("a", { href: to(["jobs"], { consumer: consumer.name, status: "IN_PROGRESS" }) }, count(consumer.in_progress)) : count(consumer.in_progress),
  consumer.slots ? [meter("Slots in use", consumer.busy, consumer.slots), `${count(consumer.busy)} of ${count(consumer.slots)}`] : "–",
  consumer.since ? since(consumer.since) : "–",
  count(consumer.concluded),
  consumer.failed ? h("span", { class: "bad-text" }, count(consumer.failed)) : "0",
  since(consumer.last_seen_at),
  links(consumer.queues),
  consumer.waits_in ? links(consumer.waits_in) : "–",
];

const links = (queues) => queues.map((name, at) => [at > 0 && ", ", h("a", { class: "plain-link", href: to(["queues", name]) }, name)]);
