/** The page: its header with the cluster's health, its views, and messages when nodes come and go. */

import { node, nodes, wire } from "./api.js";
import { showClusters } from "./clusters.js";
import { fill, h, icon } from "./dom.js";
import { words } from "./format.js";
import { health, healthNow, watch } from "./health.js";
import { listen, showKeys } from "./keys.js";
import { groupsIn, handOver, provider } from "./oidc.js";
import { go, memory, place, remember, to } from "./router.js";
import { begin, caller, hasToken, may, ownToken, session, signOut, signOutButton } from "./session.js";
import { follow, status, statusNow } from "./status.js";
import { copyButton, empty, head, toast } from "./widgets.js";

const AGAIN_MS = 2_000;
/** When the other views are loaded at the latest: they must not delay the first one. */
const OTHERS_MS = 3_000;
/** How long the cluster must be in trouble before a banner appears: most elections are over sooner. */
const NOTICE_MS = 2_000;
/** How long a view may take to grow until the scroll position before Back can be restored. */
const RESTORE_MS = 5_000;
/**
 * The views, each with the route that it needs. They are loaded after the first one is shown, so that the page opens fast
 * and still works if its node dies.
 */
const VIEWS = [
  { name: "Overview", parts: [], views: [{ route: "GET /jobs/stats", load: () => import("./overview.js") }] },
  { name: "Tasks", parts: ["tasks"], views: [{ route: "GET /history", load: () => import("./tasks.js") }, { route: "GET /history", load: () => import("./task.js") }] },
  { name: "Failures", parts: ["failures"], views: [{ route: "GET /failures", load: () => import("./failures.js") }] },
  {
    name: "Jobs",
    parts: ["jobs"],
    views: [
      // Callers that may not list jobs can still open one by its id.
      { route: "GET /jobs/{id}", load: () => import("./jobs.js") },
      { route: "GET /jobs/{id}", load: () => import("./job.js") },
    ],
  },
  { name: "Queues", parts: ["queues"], views: [{ route: "GET /queues", load: () => import("./queues.js") }, { route: "GET /queues/{name}", load: () => import("./queue.js") }] },
  { name: "Consumers", parts: ["consumers"], views: [{ route: "GET /consumers", load: () => import("./consumers.js") }] },
  { name: "Schedules", parts: ["schedules"], views: [{ route: "GET /schedules", load: () => import("./schedules.js") }, { route: "GET /schedules/{name}", load: () => import("./schedule.js") }] },
  { name: "Cluster", parts: ["cluster"], views: [{ route: "GET /cluster", load: () => import("./cluster.js") }] },
];

const main = document.getElementById("main");
const notice = document.getElementById("notice");
const finder = document.getElementById("find");
let shown = new AbortController();
let shownPath = null;
/** What belongs to the shown entry of the browser's history. */
let kept = null;

/** The entry of an address in the navigation, and its view. */
function viewAt(parts) {
  const at = VIEWS.find((one) => one.parts[0] === parts[0]);
  return { at, view: at?.views[Math.max(0, parts.length - 1)] };
}

/** A caller who may not see the overview starts at the first view that the token allows. */
function avoidForbiddenStart() {
  const first = VIEWS.find(({ views }) => may(views[0].route));
  if (place().parts.length === 0 && first?.parts.length > 0) history.replaceState(history.state, "", to(first.parts));
}

/** Show the view of the current address; then the window gets the event "shown". */
async function showView() {
  avoidForbiddenStart();
  const { parts, query } = place();
  const { at, view } = viewAt(parts);
  const path = location.hash.split("?")[0];
  if (kept) kept.y = scrollY;
  kept = memory();
  shown.abort();
  shown = new AbortController();
  const { signal } = shown;
  const isOther = path !== shownPath;
  const isFirst = shownPath === null;
  shownPath = path;
  if (isOther) fill(main);
  fill(document.getElementById("nav"), links(at));
  finder.hidden = !may("GET /jobs");
  if (!view) fill(main, head("Not found"), empty("This page does not exist", "", h("a", { href: to([]) }, "Go to the overview")));
  else if (!may(view.route)) fill(main, head(at.name), empty("Not permitted", `Your token does not allow ${view.route}.`));
  else {
    const module = await view.load().catch(() => null);
    if (signal.aborted) return;
    if (module) module.show(main, { parts, query, kept, signal });
    else fill(main, head(at.name), empty("This view could not be loaded", "Reload the page when a node is available."));
  }
  viewName = (parts.length ? main.querySelector("h1")?.textContent : null) ?? at?.name;
  drawTab();
  // Screen readers announce the heading of the new view; on the first one they announce the page.
  if (isOther && !isFirst) main.querySelector("h1")?.focus({ preventScroll: true });
  if (kept.y) scrollBack(kept.y, signal);
  else if (isOther || scrollY > innerHeight) scrollTo(0, 0);
  dispatchEvent(new Event("shown"));
}

/** Scroll to where the user was, as soon as the view is long enough, unless the user scrolls first. */
function scrollBack(y, signal) {
  const untilMs = performance.now() + RESTORE_MS;
  const size = new ResizeObserver(() => {
    const isReached = document.documentElement.scrollHeight >= y + innerHeight;
    if (isReached) scrollTo(0, y);
    if (isReached || performance.now() > untilMs) size.disconnect();
  });
  size.observe(main);
  for (const what of ["wheel", "touchstart", "pointerdown", "keydown"]) addEventListener(what, () => size.disconnect(), { once: true, signal });
  signal.addEventListener("abort", () => size.disconnect());
}

const links = (at) =>
  VIEWS.filter(({ views }) => may(views[0].route)).map((one) => h("a", { href: to(one.parts), "aria-current": one === at && "page" }, one.name));

function drawTools() {
  const chosen = window.theme.chosen;
  fill(
    document.getElementById("tools"),
    h(
      "button",
      {
        type: "button",
        class: "plain",
        id: "theme",
        "aria-label": `Colours: ${chosen}`,
        title: `Colours: ${chosen}`,
        onclick: () => {
          window.theme.turn();
          drawTools();
        },
      },
      icon({ auto: "auto", light: "sun", dark: "moon" }[chosen]),
    ),
    provider && hasToken() && copyButton("", ownToken, { class: "plain", "aria-label": "Copy token", title: "Copy token, for CQUEUE_TOKEN" }),
    hasToken() &&
      h(
        "button",
        { type: "button", class: "who", "aria-label": `Sign out ${caller().name}`, title: "Sign out", onclick: signOut },
        h("span", { class: "who-name" }, caller().name, " ", h("span", { class: "hint" }, caller().roles.map(words).join(", "))),
        icon("out"),
      ),
  );
}

/** The state of the cluster in the header, and what to do about it in a banner at the bottom, where it moves nothing. */
function drawHealth() {
  const { kind, title, about, advice } = healthNow();
  const inside = [
    h("b", {}, title),
    about && h("span", { class: "wide" }, about),
    nodes.length > 1 && h("span", { class: "node wide", title: "the connected node" }, new URL(node()).host),
  ];
  const attributes = { class: "health", "data-health": kind, title: advice || "The cluster accepts writes" };
  fill(document.getElementById("health"), may("GET /cluster") ? h("a", { ...attributes, href: to(["cluster"]) }, inside) : h("span", attributes, inside));
  clearTimeout(noticing);
  if (kind !== "bad") fill(notice);
  else noticing = setTimeout(() => fill(notice, h("p", {}, h("b", {}, `${title}. `), advice)), notice.firstChild ? 0 : NOTICE_MS);
}

let noticing = 0;
let viewName = "";

/** The title and icon of the browser's tab: first what is wrong, as tabs are narrow. */
function drawTab() {
  const { kind, title } = healthNow();
  const isCritical = statusNow()?.problems?.[0]?.severity === "critical";
  const trouble = kind === "bad" ? title : isCritical ? statusNow().summary : "";
  document.title = [trouble, viewName, "cqueue"].filter(Boolean).join(" – ");
  const icon = `ui/${trouble ? "icon-alarm" : "icon"}.svg`;
  const link = document.getElementById("icon");
  if (link.getAttribute("href") !== icon) link.setAttribute("href", icon);
}

health.addEventListener("change", drawHealth);
health.addEventListener("change", drawTab);
status.addEventListener("change", drawTab);
wire.addEventListener("node", () => {
  toast(`Connected to ${new URL(node()).host}`);
  drawHealth();
});

finder.onsubmit = (event) => {
  event.preventDefault();
  const text = finder.elements.sought.value.trim();
  finder.reset();
  if (/^#[1-9][0-9]*$/.test(text)) go(["jobs", text.slice(1)]);
  else go(["jobs"], { text });
};

const skip = document.getElementById("skip");
skip.onclick = (event) => {
  event.preventDefault();
  main.focus();
};

async function run() {
  // Meanwhile the node says who the caller is, and what is wrong: over a slow connection each round trip counts.
  viewAt(place().parts).view?.load().catch(() => {});
  const hasStatus = new Promise((settle) => status.addEventListener("change", settle, { once: true }));
  for (let isFirst = true; ; isFirst = false) {
    try {
      const known = begin();
      if (isFirst) follow();
      await known;
      break;
    } catch (error) {
      if (error.status === 403 && hasToken()) {
        const why = error.message.includes("/whoami") ? "none of your groups has a role here" : error.message;
        fill(main, empty("No access", `You are signed in, but ${why}. Ask an administrator for access. ${groupsIn(ownToken())}`, signOutButton()));
        return;
      }
      fill(main, empty("The page cannot start yet", `Loading failed: ${error.message}. The page retries every two seconds.`, hasToken() && signOutButton()));
      await new Promise((settle) => setTimeout(settle, AGAIN_MS));
    }
  }
  drawTools();
  session.addEventListener("change", drawTools);
  drawHealth();
  history.scrollRestoration = "manual";
  addEventListener("hashchange", showView);
  // Some browsers ignore a change of the history once a reload has begun.
  for (const what of ["scrollend", "pagehide"]) addEventListener(what, () => remember({ y: scrollY }));
  document.getElementById("keys").onclick = showKeys;
  listen();
  wire.addEventListener("chosen", () => {
    shownPath = null;
    showView();
  });
  showClusters();
  await showView();
  watch();
  await Promise.race([hasStatus, new Promise((settle) => setTimeout(settle, OTHERS_MS))]);
  for (const { views } of VIEWS) for (const { load } of views) load().catch(() => {});
}

if (handOver()) fill(main, empty("You can close this window", "The sign-in continues in the page that opened it.", h("a", { href: "ui" }, "Or sign in on this node")));
else run();
