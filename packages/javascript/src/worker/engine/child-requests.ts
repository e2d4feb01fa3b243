/** Adds the children of a job in as many reports as it takes, and reads how they have ended. `Steps.gather` decides when. */
import type { EnqueueBody } from "../../api.js";
import type { Client } from "../../client/client.js";
import type { Job } from "../../jobs.js";
import { type Child, REPORT_JOBS_MAX } from "../steps/child-pages.js";
import type { Gathering } from "../steps/children.js";
import type { Request } from "./reports.js";

/** Half of a node's default limit for a request. */
const REPORT_BYTES_MAX = 524_288;

/** `Reports.insist`, for the attempt of the job. what: names the request in the error of the job. */
type Insist = <Answer>(what: string, request: Request<Answer>, parts?: number) => Promise<Answer | undefined>;

/** Add the children that a job lacks, and return all of them; undefined: some are still to end. */
export async function gather(
  client: Client,
  job: Job,
  wanted: Gathering,
  insist: Insist,
): Promise<Child[] | undefined> {
  const { name, jobs, stored } = wanted;
  if (stored === jobs.length) return read(client, job, wanted, insist);
  // Positions count within one request, so children that name each other cannot be divided.
  const isLinked = jobs.some((each) => (JSON.parse(each) as EnqueueBody).depends_on);
  for (let offset = stored, countMax = REPORT_JOBS_MAX; offset < jobs.length;) {
    const part = isLinked ? jobs.slice(offset) : firstPart(jobs.slice(offset, offset + countMax));
    if (offset === 0 && (part.length < jobs.length || part.length === REPORT_JOBS_MAX)) await wanted.storeLength?.();
    const what = `the children of the step ${name}, from position ${offset} on, were`;
    const add: Request<boolean> = (how) =>
      client.bring(job, "progress", { children: name, offset, at_once: wanted.atOnce }, part, how).then(() => true);
    if (await insist(what, add, isLinked ? 1 : part.length)) offset += part.length;
    else countMax = Math.floor(part.length / 2);
  }
  return undefined;
}

async function read(client: Client, job: Job, { name, jobs, mustRead, pages }: Gathering, insist: Insist) {
  const children: Child[] = [];
  let cursor: string | undefined;
  do {
    // Most reads before the end only find out that the job has to wait again.
    const limit = cursor || mustRead || jobs.length <= REPORT_JOBS_MAX ? REPORT_JOBS_MAX : 1;
    const what = `the request for the children of the step ${name} was`;
    const which = pages ? { cursor: pages.cursor, limit: pages.limit } : { name, cursor, limit };
    // biome-ignore lint/style/noNonNullAssertion: a request of one part is never divided
    const page = (await insist(what, (how) => client.childrenPage(job, which, how, mustRead)))!;
    if (page.unfinished && !mustRead) return undefined;
    const erased = new Set(page.erased);
    const gone = (page.gone ?? []).map((id) => ({ id, isErased: erased.has(id) }));
    const found = [...page.jobs.map((job) => ({ id: job.id, job })), ...gone];
    children.push(...found.sort((one, other) => one.id - other.id));
    cursor = page.next ?? undefined;
  } while (cursor !== undefined && !pages);
  pages?.add(children, cursor);
  return children;
}

/** As many of the first jobs as fit into one request, and at least one. */
function firstPart(jobs: readonly string[]): string[] {
  let bytes = 0;
  return jobs.filter((job, at) => {
    bytes += Buffer.byteLength(job);
    return at === 0 || bytes <= REPORT_BYTES_MAX;
  });
}
