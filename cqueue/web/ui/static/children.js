/** The children of a job: one group for each step that has added some, with a bar of their outcomes. */

import { look } from "./api.js";
import { h } from "./dom.js";
import { count, described, tallied } from "./format.js";
import { jobLink, stateBadge, taskLink } from "./job-parts.js";
import { to } from "./router.js";
import { may } from "./session.js";

const LISTED_MAX = 5;
/** Only the newest groups list children, as that takes two requests for each group. */
const GROUPS_LISTED_MAX = 4;
const FAILED = ["DEAD", "CANCELLED", "EXPIRED"];
const OTHERS = ["QUEUED", "SCHEDULED", "BLOCKED", "IN_PROGRESS", "CONCLUDED"];

/** The groups of the job `id`: {name, tally, filter, jobs}, where `jobs` has a few children, the failed ones first. */
export function groupsOf(id, { gathers = {} }, steps = []) {
  const names = steps.map(({ name }) => name).filter((name) => Object.hasOwn(gathers, name));
  return Promise.all(
    names.map(async (name, at) => {
      const [tally, filter] = [gathers[name], { parent_id: id, gather: name }];
      const list = async (which) => (await look("/jobs", { ...filter, ...which, limit: LISTED_MAX, payload: false })).jobs;
      if (at < names.length - GROUPS_LISTED_MAX || !may("GET /jobs")) return { name, tally, filter, jobs: [] };
      // Of a large group, a few arbitrary children would say nothing.
      const isSmall = tally.total <= LISTED_MAX;
      const [failed, others] = await Promise.all([tally.failed > 0 ? list({ status: FAILED }) : [], isSmall || tally.unfinished > 0 ? list(isSmall ? { status: OTHERS } : { retrying: true }) : []]);
      return { name, tally, filter, jobs: [...failed, ...others] };
    }),
  );
}

export const children = (groups) =>
  groups.length > 0 && h("section", { class: "card", "aria-label": "Children" }, h("div", { class: "card-head" }, h("h2", {}, "Children")), groups.map(group));

function group({ name, tally, filter, jobs }) {
  const { total, concluded, failed, unfinished } = tally;
  const parts = { DEAD: failed, CONCLUDED: concluded, QUEUED: unfinished, CANCELLED: total - failed - concluded - unfinished };
  const link = (more, text) => h("a", { href: to(["jobs"], { ...filter, ...more }) }, text);
  return h(
    "div",
    { class: "gather", "data-key": name },
    h(
      "div",
      { class: "row" },
      h("b", {}, name),
      h("span", { class: "hint" }, tallied(tally), unfinished > 0 && `, ${count(unfinished)} unfinished`),
      may("GET /jobs") && h("span", { class: "actions" }, failed > LISTED_MAX && link({ status: FAILED }, "List failed children"), link({}, `List all ${count(total)}`)),
    ),
    h("div", { class: "outcomes", "aria-hidden": "true" }, Object.entries(parts).map(([status, number]) => number > 0 && share(status, number))),
    jobs.length > 0 && h("ul", {}, jobs.map(child)),
  );
}

function share(status, number) {
  const part = h("span", { "data-key": `${status}-${number}`, "data-status": status });
  part.style.flexGrow = number;
  return part;
}

const child = (job) =>
  h(
    "li",
    { "data-key": job.id },
    jobLink(job.id),
    taskLink(job.type, { class: "plain-link" }),
    stateBadge(job),
    job.status !== "CONCLUDED" && job.last_error && h("span", { class: "code", title: job.last_error }, described(job.last_error)),
  );
