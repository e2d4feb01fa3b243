/** Lets a workflow wait for a unique key. See `parked_for_taken_key` in cqueue/worker/outcomes.py. */
import { isNativeError } from "node:util/types";
import { Parked, Refused } from "../../errors.js";

/** Begins one refusal with the code `unique_key_taken`. Waiting does not resolve the others. */
const KEY_OF_OTHER_TYPE = "a job of another type holds the unique key";

/** The error that parks a workflow, if a job of another type has the unique key of a job that it enqueues. */
export function parkedForTakenKey(error: unknown): Parked | undefined {
  if (!isNativeError(error)) return undefined; // `instanceof` throws for a revoked proxy.
  if (!(error instanceof Refused) || !error.message.startsWith(KEY_OF_OTHER_TYPE)) return undefined;
  return new Parked(`the job waits until it can enqueue its call, because ${error.message}`);
}
