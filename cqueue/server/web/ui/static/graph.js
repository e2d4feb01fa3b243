/**
 * The jobs that a job is connected with, drawn from left to right: each is right of its parent and of those it depends on.
 *
 * Jobs have places in layers. A line that crosses a layer has a place there, too, so that it goes past the jobs and not
 * behind them. Of large graphs only the jobs nearest to this one are drawn. Children are drawn only on the way to this job:
 * timeline.js shows the others.
 */

import { look } from "./api.js";
import { fill, h, svg } from "./dom.js";
import { count, jobsNamed, tallied } from "./format.js";
import { stateBadge, stateOf, taskLink } from "./job-parts.js";
import { keepFresh } from "./live.js";
import { to } from "./router.js";

const DRAWN_MAX = 200;
const WIDTH = 240;
const HEIGHT = 58;
const GAP = 14;
const BETWEEN = 42;

/** A card that keeps itself up to date. It is hidden if the job is connected with no other. */
export function graph(id, signal) {
  const card = h("section", { class: "card", "aria-label": "Dependencies", "data-own": true, hidden: true });

  async function refresh() {
    try {
      const { jobs, complete } = await look(`/jobs/${encodeURIComponent(id)}/graph`);
      if (signal.aborted) return;
      const wasHidden = card.hidden;
      const drawn = nearest(jobs, Number(id));
      const hasChildren = drawn.some((job) => job.parent_id);
      fill(card, h("div", { class: "card-head" }, h("h2", {}, hasChildren ? "Parents" : "Dependencies"), h("span", { class: "hint" }, about(drawn, jobs, complete))), drawing(drawn, Number(id)));
      card.hidden = drawn.length < 2;
      if (wasHidden && !card.hidden) centre(card.querySelector(".graph"));
    } catch {
      // The view of the job, which asks as often, reports errors.
    }
  }
  keepFresh(refresh, { everyMs: 2_000, signal });
  return card;
}

/** The ids of the jobs that are drawn left of this one. */
const leftOf = (job) => [...(job.depends_on ?? []), ...(job.parent_id ? [job.parent_id] : [])];

function about({ length: drawn }, jobs, complete) {
  if (jobs.some((job) => job.parent_id)) return `The nearest ${count(drawn)} jobs; arrows lead to children and dependents`;
  if (complete && drawn === jobs.length) return `${count(drawn)} jobs; arrows lead to dependents`;
  return `The nearest ${count(drawn)} of ${complete ? "" : "more than "}${count(jobs.length)} jobs`;
}

/** As many jobs as are drawn, by ascending id. */
function nearest(jobs, id) {
  const beside = new Map(jobs.map((job) => [job.id, []]));
  for (const job of jobs) {
    for (const parent of leftOf(job)) {
      if (job.depends_on?.includes(parent)) beside.get(parent)?.push(job.id);
      if (beside.has(parent)) beside.get(job.id).push(parent);
    }
  }
  // Iterating over a set also visits what is added meanwhile.
  const met = new Set([id]);
  for (const one of met) {
    for (const other of beside.get(one)) if (met.size < DRAWN_MAX) met.add(other);
  }
  return jobs.filter((job) => met.has(job.id));
}

/** Layers of places: {job, layer, parents, y}, `y` being that of its middle, and 0 the middle of all. jobs: by ascending id. */
function layersOf(jobs) {
  const layers = [];
  const places = new Map();
  const put = (place) => {
    (layers[place.layer] ??= []).push(place);
    return place;
  };
  const before = (place, layer) => {
    while (place.layer < layer - 1) place = place.passing ??= put({ layer: place.layer + 1, parents: [place] });
    return place;
  };
  for (const job of jobs) {
    const parents = leftOf(job).map((parent) => places.get(parent)).filter(Boolean);
    const layer = Math.max(0, ...parents.map((parent) => parent.layer + 1));
    places.set(job.id, put({ job, layer, parents: parents.map((parent) => before(parent, layer)) }));
  }
  for (const layer of layers) {
    const pull = new Map(layer.map((place) => [place, place.parents.reduce((sum, parent) => sum + parent.y, 0) / (place.parents.length || 1)]));
    layer.sort((one, other) => pull.get(one) - pull.get(other));
    let y = -heightOf(layer) / 2;
    for (const place of layer) {
      place.y = y + room(place) / 2;
      y += room(place);
    }
  }
  return layers;
}

const room = (place) => (place.job ? HEIGHT : 0) + GAP;
const heightOf = (layer) => layer.reduce((sum, place) => sum + room(place), 0);

function drawing(jobs, id) {
  const layers = layersOf(jobs);
  const places = layers.flat();
  const height = Math.max(...layers.map(heightOf));
  const x = (place) => place.layer * (WIDTH + BETWEEN);
  const y = (place) => place.y + height / 2;
  const line = (from, place) => {
    const [start, end, half] = [x(from) + WIDTH, x(place), BETWEEN / 2];
    const tip = place.job ? `m-6-4 6 4-6 4` : `h${WIDTH}`;
    return `M${start} ${y(from)}C${start + half} ${y(from)} ${end - half} ${y(place)} ${end} ${y(place)}${tip}`;
  };
  return h(
    "div",
    { class: "graph" },
    svg(
      "svg",
      { width: layers.length * (WIDTH + BETWEEN) - BETWEEN, height, role: "list", "aria-label": "Jobs" },
      svg("path", { d: places.flatMap((place) => place.parents.map((parent) => line(parent, place))).join(""), "aria-hidden": "true" }),
      places
        .filter((place) => place.job)
        .map((place) => svg("foreignObject", { "data-key": place.job.id, x: x(place), y: y(place) - HEIGHT / 2, width: WIDTH, height: HEIGHT, role: "listitem" }, node(place.job, id))),
    ),
  );
}

/** The link that the whole box is, except for the name of the task. */
const boxLink = (job, id) =>
  h(
    "a",
    {
      class: "whole",
      href: to(["jobs", String(job.id)]),
      "aria-current": job.id === id && "true",
      title: `${job.type} in ${job.queue}${job.depends_on ? `, depends on ${jobsNamed(job.depends_on)}` : ""}${job.children ? `; children: ${tallied(job.children)}` : ""}`,
    },
    `#${job.id}`,
  );

const node = (job, id) =>
  h(
    "div",
    { class: "graph-box", "data-status": stateOf(job)[0] },
    h("span", { class: "graph-name" }, boxLink(job, id), " ", taskLink(job.type, { class: "plain-link" })),
    h("span", { class: "row" }, stateBadge(job), job.children && h("span", { class: "hint" }, `${Math.floor((100 * job.children.concluded) / job.children.total)} %`)),
  );

/** Scroll to the shown job if the graph is larger than its frame. */
function centre(frame) {
  const shown = frame.querySelector(".graph-box:has([aria-current])").getBoundingClientRect();
  const around = frame.getBoundingClientRect();
  frame.scrollBy(shown.x + shown.width / 2 - around.x - around.width / 2, shown.y + shown.height / 2 - around.y - around.height / 2);
}
