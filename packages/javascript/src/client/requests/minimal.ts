/** The header `Prefer` of requests that download no steps. */

export const MINIMAL = "return=minimal";

/** The header for a read that needs all steps only if the job has failed or has no result, and else one message. */
export function preference(stepsIf: "failed" | "no-result" | undefined, messageId?: string): string {
  const parts = [MINIMAL];
  if (stepsIf) parts.push(`steps-if=${stepsIf}`);
  if (messageId) parts.push(`message=${encodeURIComponent(messageId)}`);
  return parts.join("; ");
}
