/** The nodes: whether they can be written, which one leads, and how far each is. Each node describes itself. */

import { change, isElsewhere, look, lookLatest } from "./api.js";
import { openDialog } from "./dialog.js";
import { fill, h } from "./dom.js";
import { count } from "./format.js";
import { health, judged, views } from "./health.js";
import { keepFresh } from "./live.js";
import { may } from "./session.js";
import { badge, button, complain, facts, field, head, table, toast } from "./widgets.js";

const MODES = {
  memory: "In memory: a restart loses all jobs",
  "replicated-memory": "In the memory of all nodes: survives the loss of a minority of the nodes",
  durable: "On disk: survives the loss of a minority of the nodes, and a restart of all nodes",
};
const COLUMNS = [
  { title: "Node" },
  { title: "Role" },
  { title: "Connection", minor: true },
  { title: "Applied", number: true, minor: true },
  { title: "Lag", number: true },
  { title: "Free consumers", number: true, minor: true },
  { title: "Actions", unseen: true, number: true, minor: true },
];

export function show(main, { signal }) {
  let seen = null;

  function draw() {
    if (seen) fill(main, view(seen, refresh));
  }

  async function refresh() {
    try {
      seen = await look("/cluster");
      if (!signal.aborted) draw();
    } catch (error) {
      if (!signal.aborted) complain(error);
    }
  }

  fill(main, head("Cluster"));
  health.addEventListener("views", draw, { signal });
  keepFresh(refresh, { everyMs: 2_000, signal });
}

function view(seen, refresh) {
  const told = new Map(views().map((one) => [one.node, one]));
  told.set(seen.node, { url: "", ...told.get(seen.node), ...seen });
  const committed = Math.max(...[...told.values()].map((one) => one.commit_index));
  const known = seen.members.map(({ id }) => id);
  const ids = known.includes(seen.node) ? known : [seen.node, ...known];
  const canTransfer = may("POST /cluster/transfer") && seen.members.length > 1 && seen.leader !== null;
  const { kind, title, about, advice } = judged(seen);
  return [
    head("Cluster", {
      beside: [h("span", { class: "health", "data-health": kind }, h("b", {}, title), about)],
      actions: [canTransfer && button("Transfer leadership…", () => transfer("", seen, refresh))],
    }),
    // If it is worse, the banner has the advice.
    kind === "warn" && h("p", { class: "callout" }, advice),
    kind === "bad" && !seen.leader && h("p", { class: "callout" }, "If a majority of the nodes is lost for good, ", h("code", { class: "code" }, "cqueue cluster bootstrap"), " starts a new cluster from one surviving node. Jobs that this node has not stored are lost: read “A majority is lost” in the documentation first."),
    seen.change && h("p", { class: "callout" }, `Change in progress: ${seen.change.verb} ${seen.change.node ?? ""} (${seen.change.phase}).`),
    h(
      "section",
      { class: "card" },
      table("Nodes", canTransfer ? COLUMNS : COLUMNS.slice(0, -1), ids.map((id) => row(id, seen, told.get(id), { committed, canTransfer, refresh })), { isSteady: canTransfer }),
      told.size < ids.length && !isElsewhere() && h("p", { class: "hint foot-note" }, "Some nodes show no statistics because they are down or this browser cannot reach them. If they are running, check their addresses in --node-urls."),
    ),
    h(
      "section",
      { class: "card", "aria-label": "Log" },
      h("div", { class: "card-head" }, h("h2", {}, "Log")),
      facts([
        ["As seen by", seen.node],
        ["Leader", seen.leader ?? "none"],
        ["Term", count(seen.term)],
        ["Committed", count(committed)],
        ["Storage", MODES[seen.mode] ?? seen.mode],
      ]),
    ),
  ];
}

function row(id, seen, told, { committed, canTransfer, refresh }) {
  const role = id === seen.leader ? "LEADER" : told && told.role === "candidate" ? "CANDIDATE" : "FOLLOWER";
  const { state = "not a member", version } = seen.members.find((one) => one.id === id) ?? {};
  const isUp = told || state === "connected" || state === "self";
  return {
    key: id,
    cells: [
      [h("span", { class: "name" }, id), told?.url && !isElsewhere() && h("span", { class: "hint block" }, new URL(told.url).host)],
      badge(isUp ? role : "DISCONNECTED", isUp ? undefined : "Disconnected"),
      [state === "self" ? "this page" : state, version && h("span", { class: "hint block" }, `version ${version}`)],
      told ? count(told.applied_index) : "–",
      told ? count(Math.max(0, committed - told.applied_index)) : "–",
      told ? count(told.consumers_waiting) : "–",
      canTransfer && isUp && id !== seen.leader && button("Make leader…", () => transfer(id, seen, refresh), { kind: "small", "aria-label": `Make ${id} the leader` }),
    ].slice(0, canTransfer ? COLUMNS.length : -1),
  };
}

function transfer(id, shown, refresh) {
  const basis = { shown, read: () => lookLatest("/cluster"), facts: ({ leader }) => ({ Leader: leader }) };
  openDialog(basis, ({ members, leader }) => {
    const others = members.filter((one) => one.id !== leader).map((one) => h("option", { value: one.id, selected: one.id === id }, one.id));
    const to = h("select", { name: "to", "data-chosen": true }, h("option", { value: "" }, "The most up-to-date node"), others);
    return {
      title: "Transfer leadership?",
      text: `${leader ?? "No node"} leads now. Writes pause for a few milliseconds. No data is lost.`,
      fields: [field("To", to)],
      submit: "Transfer",
      onSubmit: async () => {
        const answer = await change("POST", "/cluster/transfer", to.value ? { to: to.value } : {}, { keyed: false });
        toast(`${answer.leader} leads`);
        refresh();
      },
    };
  });
}
