/** The selector of a cluster, in the header; without `--clusters` there is none. */

import { choose, cluster, look, wire } from "./api.js";
import { fill, h } from "./dom.js";
import { go, place } from "./router.js";
import { may } from "./session.js";

const EVERY_MS = 10_000;
/** The ids of the jobs of a cluster begin with its number. */
const IDS_EACH = 1e14;
const selector = document.getElementById("clusters");
let seen = { clusters: [] };

/** Show the selector, and keep it up to date. */
export async function showClusters() {
  if (!may("GET /clusters")) return;
  const found = await look("/clusters").catch(() => null);
  if (found && !found.clusters.length) return;
  seen = found ?? seen;
  draw();
  wire.dispatchEvent(new Event("clusters"));
  setTimeout(showClusters, EVERY_MS);
}

/** Let the views be about the cluster of a job: what its view links to is there. */
export function chooseThatOf(id) {
  const found = seen.clusters.find(({ number }) => number === Math.floor(id / IDS_EACH));
  if (found) choose(found.name);
}

/** Let the views be about another cluster that has this; returns whether there is one. */
export async function chooseThatHas(path) {
  for (const { name } of seen.clusters) {
    if (name !== cluster() && (await look(path, { cluster: name }).catch(() => null))) {
      choose(name);
      return true;
    }
  }
  return false;
}

/** Say that a list or an action leaves out the other clusters, with a link to the same view of each. */
export function otherClusters() {
  const others = seen.clusters.filter(({ name }) => name !== cluster());
  const links = others.flatMap(({ name }) => [" ", h("a", { href: `${location.pathname}?chosen=${name}${location.hash}` }, name)]);
  return others.length > 0 && h("p", { class: "hint foot-note" }, `This covers only the cluster ${cluster()}. Other clusters:`, links);
}

function draw() {
  const { clusters } = seen;
  if (!clusters.length) return;
  const isWell = clusters.every((one) => one.problem === null);
  const select = h(
    "select",
    {
      "aria-label": "Cluster",
      title: isWell ? "All clusters are healthy" : clusters.filter((one) => one.problem).map((one) => `${one.name}: ${one.problem}`).join("\n"),
      onchange: ({ target }) => {
        // From one job or queue to the list of those in the other cluster.
        if (place().parts.length > 1) go(place().parts.slice(0, 1));
        choose(target.value);
      },
    },
    clusters.map((one) => h("option", { value: one.name }, one.problem === null ? one.name : `${one.name} (down)`)),
  );
  fill(selector, select);
  selector.firstChild.value = cluster();
}

wire.addEventListener("chosen", draw);
