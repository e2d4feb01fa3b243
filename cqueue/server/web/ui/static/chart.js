/** Lines over time, drawn by uPlot (uplot.js). No other module uses it; it is loaded with the first figures. */

import { fill, h } from "./dom.js";

let Plot = null;
const HEIGHT = 184;
/** A shorter move of the pressed pointer is a click. */
const DRAG_PX_MIN = 6;
/** Steps of an axis with times, in seconds, so that each label has one unit. */
const SECONDS = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 60, 120, 300, 600, 1_200, 3_600, 7_200, 18_000, 36_000, 86_400, 172_800, 432_000, 864_000];
const UNITS = [[86_400, "d"], [3_600, "h"], [60, "min"], [1, "s"], [0.001, "ms"]];
const STEPS = Array.from({ length: 12 }, (_, power) => [1, 2, 5].map((times) => times * 10 ** power)).flat();
const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const FONT = '11px Inter, system-ui, "Segoe UI", Roboto, Helvetica, Arial, sans-serif';

/** Positions of values without a neighbour: no line shows them, so they get a point. */
function alone(plot, series) {
  const values = plot.data[series];
  const at = (position) => values[position] ?? null;
  return values.map((_, position) => position).filter((position) => at(position) !== null && at(position - 1) === null && at(position + 1) === null);
}

const aloneOrLast = (plot, series) => [...alone(plot, series), plot.data[0].length - 1].filter((position) => plot.data[series][position] !== null);

/** The gaps of a line in pixels, and one more before the last value. */
const withLastGap = (plot, _series, _first, _last, gaps) => (gaps.length ? gaps : [plot.data[0].slice(-2).map((time) => Math.round(plot.valToPos(time, "x", true)))]);

/** Seconds in the unit of the step between two labels: short enough for the axis. */
function inUnitOf(step, seconds) {
  const [size, unit] = UNITS.find(([size]) => step >= size) ?? UNITS.at(-1);
  return seconds ? `${Math.round(seconds / size)} ${unit}` : "0";
}

/** The label of a number on an axis. Small numbers are exact, because a rounded 0.15 would repeat the label 0.1. */
const label = (value, format) => (value < 100 ? String(Number(value.toPrecision(4))) : format(value));

/**
 * A chart whose legend shows the values under the pointer, or the last ones.
 * series: [{name, title, colour: a custom property, area}]; format: makes texts of values; whole: they are counts;
 * isTime: they are seconds; isDay: half an hour passes between two values, not a minute; hasNote: there is a line of text below.
 * isLastOpen: the last values still grow, so they are dots, to which no line falls.
 * onPeriod: gets the start and the end, in seconds, of the period that the user has clicked or dragged over.
 */
export function chart(title, series, { format, whole = false, isTime = false, isDay = false, hasNote = false, isLastOpen = false, onPeriod, signal }) {
  const stepS = isDay ? 1_800 : 60;
  const heading = h("h2", {}, title);
  const canvas = h("div", { class: onPeriod ? "plot touchable" : "plot", role: "img", "data-own": true });
  const legend = h("div", { class: "legend" });
  const note = hasNote && h("p", { class: "hint chart-note" });
  const element = h("figure", { class: "card chart" }, h("figcaption", {}, heading, legend), canvas, note);
  let plot = null;
  let data = null;

  function tell(position) {
    const values = series.map((one) => position === undefined ? data?.[one.name].findLast((value) => value !== null) : data[one.name][position]);
    const said = values.map((value) => (value === undefined || value === null ? "–" : format(value)));
    fill(
      legend,
      position !== undefined && h("span", { class: "legend-item" }, CLOCK.format(data.time[position] * 1000)),
      series.map((one, number) =>
        h("span", { class: "legend-item", "data-key": one.name }, h("i", { css: { "--of": `var(${one.colour})` } }), one.title, " ", h("b", {}, said[number])),
      ),
    );
    if (position === undefined) {
      canvas.setAttribute("aria-label", `${heading.textContent}: ${series.map((one, number) => `${one.title} ${said[number]}`).join(", ")}`);
    }
  }

  function make() {
    plot?.destroy();
    const style = getComputedStyle(document.documentElement);
    const colour = (name) => style.getPropertyValue(name).trim();
    const axis = { stroke: colour("--faint"), font: FONT, ticks: { show: false }, grid: { stroke: colour("--line"), width: 1 } };
    plot = new Plot(
      {
        width: canvas.clientWidth,
        height: HEIGHT,
        legend: { show: false },
        padding: [8, 16, 0, 0],
        cursor: { y: false, drag: { x: Boolean(onPeriod), y: false, setScale: false, dist: DRAG_PX_MIN, click: () => {} }, points: { size: 7 } },
        scales: { y: { range: (_, low, high) => [Math.min(0, low ?? 0), Math.max(whole || !high ? 1 : 0, (high ?? 0) * 1.15)] } },
        axes: [
          { ...axis, size: 28, grid: { show: false }, space: 70, incrs: isDay ? [3_600, 7_200, 14_400, 21_600] : [120, 300, 600, 900], values: "{HH}:{mm}" },
          { ...axis, size: isTime ? 60 : 46, space: 36, ...((whole || isTime) && { incrs: whole ? STEPS : SECONDS }), values: (_, values, _axis, _space, step) => values.map((value) => (isTime ? inUnitOf(step, value) : label(value, format))) },
        ],
        series: [
          {},
          ...series.map((one) => ({
            stroke: colour(one.colour),
            width: 2,
            fill: one.area ? `${colour(one.colour)}1f` : undefined,
            points: { show: false, filter: isLastOpen ? aloneOrLast : alone, size: 5, fill: colour(one.colour) },
            ...(isLastOpen && { gaps: withLastGap }),
          })),
        ],
        hooks: { setCursor: [(self) => tell(self.cursor.idx ?? undefined)], setSelect: [chooseDragged] },
      },
      columns(),
      canvas,
    );
    plot.over.onclick = ({ offsetX }) => plot.select.width || choose(offsetX, offsetX);
  }

  function chooseDragged({ select: { left, width } }) {
    if (width > 0) choose(left, left + width);
  }

  /** Tell the period between the points nearest to these positions. A point is drawn at the start of its step. */
  function choose(leftPx, rightPx) {
    const [first, last] = [leftPx, rightPx].map((px) => plot.posToIdx(px));
    const isLastIncluded = first === last || last === data.time.length - 1;
    onPeriod?.(data.time[first], data.time[last] + (isLastIncluded ? stepS : 0));
  }

  const columns = () => ["time", ...series.map((one) => one.name)].map((name) => data?.[name] ?? []);

  const size = new ResizeObserver(() => plot?.setSize({ width: canvas.clientWidth, height: HEIGHT }));
  size.observe(canvas);
  addEventListener("theme", () => plot && make(), { signal });
  signal.addEventListener("abort", () => (size.disconnect(), plot?.destroy()));
  tell();

  return {
    element,
    /** Draw these columns: {time, [name]: values}; null leaves a gap. text: a line below. name: the title from now on. */
    draw(next, text = "", name = title) {
      if (!Plot) {
        import("./uplot.js").then((module) => {
          Plot = module.default;
          if (!signal.aborted) this.draw(next, text, name);
        }, () => {}); // No node answers: the next figures try again.
        return;
      }
      data = next;
      heading.textContent = name;
      if (note) note.textContent = text;
      if (plot === null) {
        fill(canvas);
        make();
      } else {
        plot.setData(columns());
      }
      if (plot.cursor.idx === null || plot.cursor.idx === undefined || plot.cursor.left < 0) tell();
    },
  };
}
