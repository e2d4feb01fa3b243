/** Filters of jobs: in the address of the Jobs page, in the query of a list, and in the body of an action. */

import { clock, minute, words } from "./format.js";

const SEVERAL = ["status", "type", "tag"];
export const KEYS = ["fairness_key", "limit_key", "order_key", "shared_limit"];
export const TIMES = ["created_from", "created_before", "changed_from", "changed_before"];
const FLAGS = ["failed", "failing", "retrying", "asleep", "parked", "parent_failed"];
const SINGLE = [...KEYS, "text", "queue", "consumer", "tag_value", "failure", "failing_with", "dead_letter_source", ...TIMES, "died_from", "waiting_for", ...FLAGS, "parent_id", "gather"];

/** As `died_from`: all dead jobs and dead letters. */
export const EVER = "1970-01-01T00:00:00Z";

/** In the order of a job's life. */
export const STATUSES = ["QUEUED", "SCHEDULED", "BLOCKED", "IN_PROGRESS", "CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"];

/** The filter in an address. Its names are those of the query of GET /jobs. */
export function filterOf(query) {
  const filter = {};
  for (const name of SEVERAL) if (query.has(name)) filter[name] = query.getAll(name);
  for (const name of SINGLE) if (query.get(name)) filter[name] = query.get(name);
  return filter;
}

/** The field `filter` of an action on the jobs that match and have one of these statuses. */
export function bodyOf(filter, statuses) {
  const body = { statuses };
  for (const name of SINGLE) if (filter[name]) body[name] = filter[name];
  for (const name of FLAGS) if (filter[name]) body[name] = true;
  if (filter.transient === "false") body.transient = false;
  if (filter.parent_id) body.parent_id = Number(filter.parent_id);
  if (filter.type?.length) body.types = filter.type;
  if (filter.tag?.length) body.tags = Object.fromEntries(filter.tag.map((tag) => [tag.slice(0, tag.indexOf(":")), tag.slice(tag.indexOf(":") + 1)]));
  return body;
}

const time = (text) => (Date.parse(text) % 60_000 ? clock(text) : minute(text));

const WORDED = {
  ...Object.fromEntries(KEYS.map((name) => [name, (value) => `with the ${name.replace("_", " ")} ${value}`])),
  text: (value) => `with “${value}”`,
  queue: (value) => `in ${value}`,
  consumer: (value) => `of consumer ${value}`,
  tag_value: (value) => `tagged ${value}`,
  failure: () => "that last failed with the same error, even if they have recovered",
  failing_with: () => "that retry or died with the same error",
  failing: () => "that are retrying",
  dead_letter_source: (value) => `that died in ${value}`,
  died_from: (value) => (value === EVER ? "that are dead or dead letters" : `that died at ${time(value)} or later`),
  waiting_for: (value) => `that wait for ${value}`,
  failed: () => "that have failed",
  retrying: () => "that wait for a retry",
  asleep: () => "that wait at a step",
  parked: () => "that are parked",
  parent_failed: () => "with a failed dependency",
  parent_id: (value) => `that are children of job ${value}`,
  gather: (value) => `of the step ${value}`,
  created_from: (value) => `created at ${time(value)} or later`,
  created_before: (value) => `created before ${time(value)}`,
  changed_from: (value, { failed }) => `${failed ? "failed" : "active"} at ${time(value)} or later`,
  changed_before: (value, { failed }) => `${failed ? "failed" : "active"} before ${time(value)}`,
  type: (values) => `of type ${values.join(" or ")}`,
  tag: (values) => `tagged ${values.join(" and ")}`,
};

/** "of type receipt, in mail"; the statuses are left out. */
export const worded = (filter, names = Object.keys(WORDED)) => names.filter((name) => filter[name]?.length).map((name) => WORDED[name](filter[name], filter)).join(", ");

/** "queued or dead" */
export const statusWords = (statuses) => statuses.map((status) => words(status).toLowerCase()).join(" or ");
