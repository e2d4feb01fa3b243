/** Words the hints of errors: the option that was probably meant, and why a job waits. The tables are in `api.ts`. */
import { type ExplanationAnswer, INSTEAD, OURS, REASONS, REMARKS } from "./api.js";
import type { Job } from "./jobs.js";

const SIMILARITY_MIN = 0.75;

const lettersOf = (name: string) => name.replace(/[-_ ]/g, "").toLowerCase();
const rowOf = (table: Record<string, string>, key: string) => (Object.hasOwn(table, key) ? table[key] : undefined);

/** The end of an error about an unknown option, as in cqueue/text/hints.py. It may be empty. */
export function hintFor(name: string, known: readonly string[]): string {
  const letters = lettersOf(name);
  for (const ours of [name, ...(rowOf(OURS, letters)?.split(" ") ?? [])]) {
    const meant = known.find((each) => lettersOf(each) === lettersOf(ours));
    if (meant) return `; did you mean ${meant}? ${rowOf(REMARKS, letters) ?? ""}`.trimEnd();
  }
  const instead = rowOf(INSTEAD, letters);
  if (instead) return `: ${instead}`;
  const scores = known.map((each) => similarityOf(letters, lettersOf(each)));
  const best = Math.max(...scores);
  return best >= SIMILARITY_MIN ? `; did you mean ${known[scores.indexOf(best)]}?` : "";
}

/** Whether a handler calls its second parameter as the callback `done`, which Bull has and cqueue has not. */
export function callsDone(handler: (...given: never[]) => unknown): boolean {
  const source = Function.prototype.toString.call(handler);
  return /^[^(]*\([^()]*,\s*done\s*\)/.test(source) && /\bdone\(/.test(source);
}

/** The share of two names that their common start and end cover, from 0 to 1. */
function similarityOf(one: string, other: string): number {
  const most = Math.min(one.length, other.length);
  let start = 0;
  let end = 0;
  while (start < most && one[start] === other[start]) start++;
  while (start + end < most && one.at(-1 - end) === other.at(-1 - end)) end++;
  return (2 * (start + end)) / (one.length + other.length);
}

/** Why a job is not running, in the words of `cqueue explain`. */
export function whyWaiting(found: ExplanationAnswer, job: Job): string {
  const limit = job.shared_limit ?? job.limit_key ?? job.queue;
  const values: Record<string, unknown> = { ...job, ...found, limit, last: found.waits_for?.at(-1) };
  const specific = found.reasons.filter((name) => name !== "next" && name !== "behind");
  const textOf = (name: string) =>
    name === "parked" ? "the job is parked, because {parked}" : (REASONS[name] ?? name);
  const texts = (specific.length > 0 ? specific : found.reasons).map(textOf);
  if (found.busy_with && specific.includes("key_in_progress_limit")) texts.push(textOf("busy_type_of_key"));
  else if (found.busy_with && !specific.includes("failing_type"))
    texts.push("jobs of the type {busy_with} hold their slots");
  if (found.busy_limit_key) texts.push(textOf("busy_limit_key"));
  else if (found.busy_fairness_key) texts.push(textOf("busy_fairness_key"));
  const text = texts.join("; ");
  return text.replace(/\{(?:job\.)?(\w+)\}/g, (_, name: string) => String(values[name]));
}
