/** Keyboard shortcuts, and the dialog that lists them. They can be switched off for users whose tools type single keys. */

import { openDialog, UNCHECKED } from "./dialog.js";
import { h } from "./dom.js";
import { go } from "./router.js";

const SETTING = "cqueue.keys";
const SEQUENCE_MS = 1_500;
const PLACES = {
  o: ["Overview", []],
  t: ["Tasks", ["tasks"]],
  f: ["Failures", ["failures"]],
  j: ["Jobs", ["jobs"]],
  q: ["Queues", ["queues"]],
  w: ["Consumers", ["consumers"]],
  s: ["Schedules", ["schedules"]],
  c: ["Cluster", ["cluster"]],
};
const ROW = "main tbody a, main .failure > a";

let begunMs = -SEQUENCE_MS;

/** Listen for the keys. */
export function listen() {
  addEventListener("keydown", (event) => {
    const isTyping = event.target.closest?.("input, textarea, select, dialog, [contenteditable]");
    if (isTyping || event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented || !isOn()) return;
    const isSequence = performance.now() - begunMs < SEQUENCE_MS;
    begunMs = -SEQUENCE_MS;
    if (isSequence && event.key in PLACES) go(PLACES[event.key][1]);
    else if (event.key === "g") begunMs = performance.now();
    else if (event.key === "/") search();
    else if (event.key === "?") showKeys();
    else if (event.key === "j") step(1);
    else if (event.key === "k") step(-1);
    else return;
    event.preventDefault();
  });
}

/** Focus the search field of this view; without one, that of the Jobs page. */
function search() {
  const focus = () => document.querySelector("main input[type=search]")?.select();
  if (document.querySelector("main input[type=search]")) focus();
  else {
    addEventListener("shown", focus, { once: true });
    go(["jobs"]);
  }
}

/** Focus the first link of the next or previous row. */
function step(by) {
  const rows = [...new Set([...document.querySelectorAll(ROW)].map((link) => link.closest("tr, li")))];
  const at = rows.findIndex((row) => row.contains(document.activeElement));
  const next = rows[at < 0 ? 0 : Math.min(rows.length - 1, Math.max(0, at + by))];
  next?.querySelector("a")?.focus();
}

/** Show all keys. */
export function showKeys() {
  const box = h("input", { type: "checkbox", checked: isOn(), onchange: () => set(box.checked) });
  const row = (keys, meaning) => h("div", {}, h("dt", {}, keys.map((key) => [h("kbd", {}, key), " "])), h("dd", {}, meaning));
  // It shows nothing of the cluster.
  openDialog(UNCHECKED, () => ({
    title: "Keys",
    fields: [
      h(
        "dl",
        { class: "facts keys" },
        row(["/"], "Search"),
        row(["j", "k"], "Next and previous row; Enter opens it"),
        row(["↑", "↓", "←", "→"], "In a timeline: move, fold and unfold; Enter shows a row's details"),
        Object.entries(PLACES).map(([key, [title]]) => row(["g", key], title)),
        row(["?"], "This list"),
      ),
      h("label", { class: "check" }, box, "Use these keys"),
    ],
    submit: "Close",
    dismiss: null,
    onSubmit: () => {},
  }));
}

function isOn() {
  try {
    return localStorage.getItem(SETTING) !== "off";
  } catch {
    return true;
  }
}

function set(on) {
  try {
    if (on) localStorage.removeItem(SETTING);
    else localStorage.setItem(SETTING, "off");
  } catch {
    // Without storage the keys stay on.
  }
}
