/** A job with its steps and children as one tree on one axis of time, and beside it the details of the selected row. */

import { fill, h, icon } from "./dom.js";
import { clock, many, span } from "./format.js";
import { remember } from "./router.js";
import { axisOf, ruler, track } from "./timeline-axis.js";
import { jobRow } from "./timeline-rows.js";

/** How many reads run at once. The browser's other connections stay free for the rest of the page. */
const READS_MAX = 4;
const COLOURS = {
  QUEUED: "Waiting for a worker",
  SCHEDULED: "Sleeping, waiting or delayed",
  BLOCKED: "Blocked",
  IN_PROGRESS: "Running",
  CONCLUDED: "Succeeded",
  DEAD: "Failed",
  RETRYING: "Waiting for a retry",
  UNKNOWN: "Not known",
};

/** Returns a function that draws {job, history, why}, always in the same card, which keeps what the user has unfolded. */
export function timeline(signal) {
  const card = h("section", { class: "card", "aria-label": "Timeline", "data-own": true });
  /** What the user had chosen before Back or a reload. */
  const before = history.state?.timeline ?? {};
  /** round: counts the updates of the page. limits: how many children a step shows, by the key of its row. */
  const tree = { read, round: 0, limits: new Map(before.limits) };
  const place = location.hash;
  const unfolded = new Map(before.unfolded);
  const reads = new Map();
  let reading = 0;
  let frame = 0;
  let found = null;
  let rows = [];
  let selected = before.selected ?? null;
  let focused = "root";

  /** The last value that `load` gave for `key`. A new `version` loads it again, and then draws the tree. */
  function read(key, version, load) {
    const known = reads.get(key) ?? {};
    const wanted = JSON.stringify(version);
    const isDue = known.version !== wanted && !known.isLoading && known.failedRound !== tree.round;
    if (isDue && reading < READS_MAX) {
      reads.set(key, { ...known, isLoading: true });
      reading += 1;
      load()
        .then((value) => reads.set(key, { value, version: wanted }))
        .catch(() => reads.set(key, { ...known, failedRound: tree.round }))
        .finally(() => {
          reading -= 1;
          if (!frame) frame = requestAnimationFrame(draw);
        });
    }
    return known.value;
  }

  function flattened(row, level, parent) {
    const isOpen = Boolean(row.below && (unfolded.get(row.key) ?? row.startsOpen));
    const below = isOpen ? row.below().flatMap((each) => flattened(each, level + 1, row.key)) : [];
    return [{ ...row, level, parent, isOpen }, ...below];
  }

  function draw() {
    frame = 0;
    if (signal.aborted) return;
    const hadFocus = document.activeElement?.matches(".lanes > li");
    rows = flattened(jobRow(found, tree), 1, null);
    if (!rows.some(({ key }) => key === focused)) focused = "root";
    if (focused === "root" && !hadFocus && rows.some(({ key }) => key === selected)) focused = selected;
    const bars = rows.flatMap((row) => row.bars);
    const axis = axisOf(Date.parse(found.job.created_at), bars);
    const chosen = rows.find(({ key, details }) => key === selected && details);
    const period = `${span((axis.endMs - axis.startMs) / 1000)} from ${clock(axis.startMs)}`;
    const lanes = rows.map((row) => lane(row, axis));
    fill(
      card,
      h("div", { class: "card-head" }, h("h2", {}, "Timeline"), h("span", { class: "hint" }, period)),
      h(
        "div",
        { class: "tree" },
        h(
          "div",
          { class: "tree-rows" },
          h("div", { class: "lane-axis" }, ruler(axis)),
          h("ol", { class: "lanes", role: "tree", "aria-label": "Steps and children", onkeydown }, lanes),
        ),
        chosen && panel(chosen),
      ),
      legend(bars, axis, found),
    );
    if (hadFocus) focus({ preventScroll: true });
  }

  const focus = (options) => card.querySelector('.lanes > [tabindex="0"]').focus(options);

  function lane(row, axis) {
    const attributes = {
      role: "treeitem",
      class: row.action && "lane-action",
      "data-key": row.key,
      "aria-level": row.level,
      "aria-expanded": Boolean(row.below) && String(row.isOpen),
      "aria-selected": String(row.key === selected),
      tabindex: row.key === focused ? "0" : "-1",
      onfocus: () => {
        focused = row.key; // A screen reader moves the focus without a key, and the next drawing has to keep it.
      },
      onclick: (event) => (row.below && event.target.closest(".lane-fold") ? fold(row) : activate(row)),
    };
    const name = [
      h("span", { class: "lane-fold" }, Boolean(row.below) && icon("next")),
      row.status && h("i", { "data-status": row.status }),
      h("span", { class: "lane-name", title: row.label }, row.label),
    ];
    const note = h("span", { class: "lane-note", title: row.note }, row.note);
    const head = h("span", { class: "lane-head" }, indentsOf(row), name);
    return h("li", attributes, head, track(row.bars, axis), note, valueLine(row));
  }

  function panel(row) {
    const closer = h(
      "button",
      { type: "button", class: "plain", "aria-label": "Close", onclick: close },
      icon("close"),
    );
    return h(
      "section",
      { class: "tree-details", "aria-label": "Selected row", "data-key": row.key, tabindex: "0" },
      h("div", { class: "card-head" }, h("h3", {}, row.label), closer),
      row.details(),
    );
  }

  /** "List all" has already gone to another entry of the history. */
  function rememberChoices() {
    if (location.hash === place)
      remember({ timeline: { limits: [...tree.limits], unfolded: [...unfolded], selected } });
  }

  /** Open details follow the focus. */
  function moveTo(key = focused) {
    focused = key;
    selected &&= key;
    rememberChoices();
    draw();
    focus();
  }

  function close() {
    selected = null;
    moveTo();
  }

  function fold(row) {
    unfolded.set(row.key, !row.isOpen);
    moveTo(row.key);
  }

  function activate(row) {
    row.action?.();
    const isSecondClick = row.key === selected || !row.details;
    unfolded.set(row.key, !(row.isOpen && isSecondClick));
    if (row.details) selected = row.key;
    moveTo(row.key);
  }

  function onkeydown(event) {
    const at = rows.findIndex(({ key }) => key === event.target.dataset.key);
    const row = rows[at];
    const act = {
      ArrowDown: () => moveTo(rows[at + 1]?.key),
      ArrowUp: () => moveTo(rows[at - 1]?.key),
      ArrowRight: () => row.below && (row.isOpen ? moveTo(rows[at + 1]?.key) : fold(row)),
      ArrowLeft: () => (row.isOpen ? fold(row) : moveTo(row.parent ?? row.key)),
      Home: () => moveTo("root"),
      End: () => moveTo(rows.at(-1).key),
      Enter: () => activate(row),
      " ": () => activate(row),
      Escape: close,
    }[event.key];
    if (!act || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    act();
  }

  return (newest) => {
    found = newest;
    tree.round += 1;
    draw();
    return card;
  };
}

/** The second line of a step's row, which is indented like the step's name. */
function valueLine(row) {
  const text = row.value?.();
  if (!text) return null;
  return h("span", { class: "lane-value" }, indentsOf(row), h("span", { class: "code" }, text));
}

const indentsOf = ({ level }) => Array.from({ length: level - 1 }, () => h("span", { class: "lane-indent" }));

const lacksDuration = (step) =>
  step.attempt && !step.has_children && !step.name.includes("#") && !("run_seconds" in step);

function legend(bars, { cuts }, { job, history }) {
  const used = Object.entries(COLOURS).filter(([status]) => bars.some((bar) => bar.status === status));
  const keys = used.map(([status, text]) =>
    h("span", { class: "legend-item" }, h("i", { "data-status": status }), text),
  );
  const notes = [
    cuts.length > 0 && "Shaded times are drawn shorter.",
    job.steps?.some(lacksDuration) && "The bar of a step without a reported duration begins at the event before it.",
    history.forgotten > 0 && `The oldest ${many(history.forgotten, "change")} are not kept.`,
  ];
  return h(
    "p",
    { class: "row lane-key foot-note" },
    keys,
    h("span", { class: "hint" }, notes.filter(Boolean).join(" ")),
  );
}
