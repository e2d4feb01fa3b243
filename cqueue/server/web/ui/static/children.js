/** Chooses which of a step's children the timeline shows. */

import { look } from "./api.js";

/** The first children of a step. If there are more, those in trouble come first, and then the running ones. */
export async function childrenOf(filter, { total, failed, unfinished }, limit) {
  const list = async (which) => (await look("/jobs", { ...filter, ...which, limit, payload: false })).jobs;
  if (total <= limit) return list({});
  const wanted = [
    unfinished > 0 && [{ failing: true }, { parked: true }],
    failed > 0 && [{ died: true }, { status: ["CANCELLED", "EXPIRED"] }],
    unfinished > 0 && { status: "IN_PROGRESS" },
  ];
  const first = wanted.filter(Boolean).flat().map(list);
  const jobs = (await Promise.all([...first, list({})])).flat();
  return [...new Map(jobs.map((job) => [job.id, job])).values()].slice(0, limit);
}
