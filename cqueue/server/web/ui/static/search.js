/** Searches and counts the kept jobs. A request searches for half a second, so a view can show what is found while it goes on. */

import { look } from "./api.js";

/** After this time, a search begins no further request. */
const SEARCH_MS = 1_250;
const COUNT_MS = 5_000;
/** Of more jobs in one status, the ids are not read. An action then leaves out only the jobs that were created later. */
const IDS_MAX = 20_000;
const PAGE_JOBS = 1_000;
const BATCHES_MAX = 20;

/**
 * The first `query.limit` jobs that match, or fewer if time runs out: {jobs, next}.
 *
 * onPart: gets the jobs that are found so far, before each further request.
 * untilFoundMs: how long to search while nothing is found.
 */
export async function searchJobs(query, { signal, onPart, untilFoundMs = SEARCH_MS }) {
  const begunMs = performance.now();
  let found = { jobs: [], next: query.cursor };
  for (;;) {
    const page = await look("/jobs", { ...query, limit: query.limit - found.jobs.length, cursor: found.next });
    found = { jobs: [...found.jobs, ...page.jobs], next: page.next };
    const isWhole = !found.next || found.jobs.length === query.limit;
    const isLate = performance.now() - begunMs > (found.jobs.length ? SEARCH_MS : untilFoundMs);
    if (isWhole || isLate || signal.aborted) return found;
    onPart?.(found);
  }
}

export const justAfter = (time) => new Date(Date.parse(time) + 1).toISOString();

/** The filter, limited to the jobs that exist now. */
export async function existing(filter) {
  const { jobs } = await look("/jobs", { queue: filter.queue, order: "newest", limit: 1, payload: false });
  const end = jobs[0] && justAfter(jobs[0].created_at);
  return !end || Date.parse(filter.created_before) < Date.parse(end) ? filter : { ...filter, created_before: end };
}

async function listed(query, isStopped) {
  const jobs = [];
  let cursor = null;
  do {
    const page = await look("/jobs", { ...query, payload: false, limit: PAGE_JOBS, cursor });
    jobs.push(...page.jobs);
    cursor = page.next;
  } while (cursor && !isStopped());
  return jobs;
}

/** {jobs, isAll, ids}. Without `isAll`, there may be more jobs. `ids` are read only if the user has chosen the jobs. */
export async function counted(query, isChosen, isStopped) {
  const begunMs = performance.now();
  let jobs = 0;
  let cursor = null;
  do {
    const { matched, next } = await look("/jobs/count", { ...query, cursor });
    jobs += matched;
    cursor = next;
  } while (cursor && !isStopped() && performance.now() - begunMs < COUNT_MS);
  if (cursor || jobs > IDS_MAX) return { jobs, isAll: false };
  if (!isChosen) return { jobs, isAll: true };
  const ids = jobs ? (await listed(query, isStopped)).map((job) => job.id) : [];
  return { jobs: ids.length, isAll: true, ids };
}

/** Only a request with a filter spares a sleeping job, or a job that its family needs or has given up. */
const needsFilter = (job) => job.parent_id || job.cleanup_of || job.waiting_for;

/**
 * The bodies of requests for those of the counted `ids` that still match; null: the jobs have to be counted again.
 *
 * A job that needs a filter is selected with its batch: the jobs that were created in the same millisecond.
 */
export async function planned({ filter, ...options }, query, ids, isStopped) {
  const known = new Set(ids);
  const jobs = await listed(query, isStopped);
  const isKnown = (job) => known.has(job.id);
  const times = new Set(jobs.filter((job) => isKnown(job) && needsFilter(job)).map((job) => job.created_at));
  if (times.size > BATCHES_MAX && jobs.every(isKnown)) return [{ ...options, filter }];
  const batched = jobs.filter((job) => times.has(job.created_at));
  if (!batched.every(isKnown)) return null;
  const bodies = [...Map.groupBy(batched, (job) => job.created_at)].map(([time, [first]]) => ({
    ...options,
    filter: { ...filter, created_from: time, created_before: justAfter(time) },
    after: first.id - 1 || undefined,
  }));
  const plain = jobs.filter((job) => isKnown(job) && !times.has(job.created_at)).map((job) => job.id);
  for (let at = 0; at < plain.length; at += PAGE_JOBS)
    bodies.push({ ...options, ids: plain.slice(at, at + PAGE_JOBS) });
  return bodies;
}
