/** The axis of a timeline, and the drawing of bars on it. A bar is {from, to, status, name, isWork, isOpen}, in ms. */

import { svg } from "./dom.js";
import { clock, span } from "./format.js";

/** If a job's life is this many times longer than its work, its long waits are drawn shorter. */
const IDLE_RATIO_MAX = 20;
const WIDTH = 1_000;
const BAR_WIDTH_MIN = 5;
/** Leaves room for the label of each tick, also on a phone. */
const TICK_GAP_MIN = 230;
const TICKS_MS = [
  [1, [1, 2, 5, 10, 20, 50, 100, 200, 500]],
  [1_000, [1, 2, 5, 10, 15, 30]],
  [60_000, [1, 2, 5, 10, 15, 30]],
  [3_600_000, [1, 2, 3, 6, 12]],
  [86_400_000, [1, 2, 5, 10, 20, 50, 100, 365]],
].flatMap(([unitMs, counts]) => counts.map((count) => count * unitMs));

const lengthOf = (bars) => bars.reduce((total, { from, to }) => total + to - from, 0);
export const spanOf = (bars) => span(lengthOf(bars) / 1000);

/** {startMs, endMs, cuts, place, ticks}. `place` turns a time into a position, and `cuts` are the shortened times. */
export function axisOf(startMs, bars) {
  const endMs = bars.reduce((latest, bar) => Math.max(latest, bar.to), startMs);
  const work = bars.filter((bar) => bar.isWork).sort((a, b) => a.from - b.from);
  const idle = [];
  let reachedMs = startMs;
  for (const { from, to } of [...work, { from: endMs, to: endMs }]) {
    if (from > reachedMs) idle.push({ from: reachedMs, to: from });
    reachedMs = Math.max(reachedMs, to);
  }
  const workMs = endMs - startMs - lengthOf(idle);
  const isMostlyIdle = workMs > 0 && endMs - startMs > IDLE_RATIO_MAX * workMs;
  const cutMs = workMs / 3;
  const cuts = isMostlyIdle ? idle.filter(({ from, to }) => to - from > cutMs) : [];
  const savedMs = (ms, { from, to }) => Math.min(Math.max(ms - from, 0), to - from) * (1 - cutMs / (to - from));
  const drawnMs = (ms) => cuts.reduce((left, cut) => left - savedMs(ms, cut), ms - startMs);
  const wholeMs = drawnMs(endMs) || 1;
  const axis = { startMs, endMs, cuts, place: (ms) => ((WIDTH - BAR_WIDTH_MIN) * drawnMs(ms)) / wholeMs };
  return { ...axis, ticks: ticksOf(axis, wholeMs) };
}

/** [{x, label}]: round times up to the first cut, and from there on the edges of the cuts. */
function ticksOf({ startMs, endMs, cuts, place }, wholeMs) {
  const stepMs = TICKS_MS.find((ms) => (WIDTH - BAR_WIDTH_MIN) * ms > TICK_GAP_MIN * wholeMs) ?? wholeMs;
  const times = [];
  for (let ms = startMs; ms <= (cuts[0]?.from ?? endMs); ms += stepMs) times.push(ms);
  const ticks = [];
  for (const ms of [...times, ...cuts.flatMap(({ from, to }) => [from, to])]) {
    const tick = { x: place(ms), label: span((ms - startMs) / 1000) };
    const last = ticks.at(-1);
    if (!last || (tick.x - last.x >= TICK_GAP_MIN && tick.label !== last.label)) ticks.push(tick);
  }
  return ticks;
}

/** The labels of the ticks: the time since the job was enqueued. */
export function ruler({ ticks }) {
  const labelOf = ({ x, label }) => svg("text", { x: `${(100 * x) / WIDTH}%`, y: 17 }, label);
  return svg("svg", { "aria-hidden": "true" }, ticks.map(labelOf));
}

/** The bars of one row. */
export function track(bars, { cuts, place, ticks }) {
  const box = ({ from, to }) => ({ x: place(from), width: Math.max(BAR_WIDTH_MIN, place(to) - place(from)) });
  function drawn(bar) {
    const height = bar.isWork || bar.from === bar.to ? 12 : 5;
    const shape = { ...box(bar), y: 12 - height / 2, height, "data-status": bar.status, class: bar.isOpen && "open" };
    return svg("rect", shape, svg("title", {}, `${bar.name}: ${spanOf([bar])}, from ${clock(bar.from)}`));
  }
  // Of many bars, those that would lie exactly on another one are left out.
  const visible = new Map(bars.map((bar) => [[bar.status, ...Object.values(box(bar)).map(Math.round)].join(), bar]));
  return svg(
    "svg",
    { viewBox: `0 0 ${WIDTH} 24`, preserveAspectRatio: "none", "aria-hidden": "true" },
    cuts.map((cut) => svg("rect", { ...box(cut), height: 24, class: "cut" })),
    svg("path", { d: ticks.map(({ x }) => `M${x} 0v24`).join("") }),
    [...visible.values()].sort((a, b) => Boolean(a.isWork) - Boolean(b.isWork)).map(drawn),
  );
}
