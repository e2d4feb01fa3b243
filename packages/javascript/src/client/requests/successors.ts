/**
 * Follows a message from the job that has accepted it to the successor that has got it.
 * cqueue/tasks/successors.py has the same rules.
 */
import type { OutputEventAnswer } from "../../api.js";
import type { Job } from "../../jobs.js";

/** A position in the output of the n-th successor. It has no job id, so that a forged one reaches no other workflow. */
const POSITION = /^([1-9][0-9]{0,8})\/(.*)$/;

/** For each object that `send` has returned, the id of its message. */
export const messageIds = new WeakMap<object, string>();

type JobId = Job["id"] | bigint;
/** Reads a job with only the message that is followed. */
type Read = (id: JobId) => Promise<Job>;
type Output = (id: JobId, after: string | undefined) => AsyncIterable<OutputEventAnswer>;

/** The id of the job of the same type to which `job` has passed the message, if there is one. */
export async function successorOf(job: Job, messageId: string, read: Read): Promise<JobId | undefined> {
  const hasMessage = ({ steps }: Job) => steps?.some((step) => step.message_id === messageId);
  if (!job.successor_id || hasMessage(job)) return undefined;
  const successor = await read(job.successor_id);
  const mayHaveGotMessage = hasMessage(successor) || successor.successor_id;
  return successor.type === job.type && mayHaveGotMessage ? successor.id : undefined;
}

/** The output of a job. If a successor has got the message, a `drop` leads over to the output of that successor. */
export async function* outputAcross(
  first: JobId,
  position: string | undefined,
  messageId: string,
  { read, output }: { read: Read; output: Output },
): AsyncGenerator<OutputEventAnswer, void> {
  const found = POSITION.exec(position ?? "");
  const firstNumber = Number(found?.[1] ?? 0);
  let after = found ? found[2] || undefined : position;
  let id = first;
  const nextId = async () => successorOf(await read(id), messageId, read);
  for (let number = 0; number < firstNumber; number++) {
    const next = await nextId();
    if (next === undefined) throw new RangeError("after: this position is not in the output of this message's jobs");
    id = next;
  }
  for (let number = firstNumber; ; number++) {
    const prefix = number > 0 ? `${number}/` : "";
    let next: JobId | undefined;
    for await (const event of output(id, after)) {
      if (event.kind === "end" && event.status === "CONCLUDED") next = await nextId();
      if (next === undefined) yield { ...event, position: prefix + event.position };
    }
    if (next === undefined) return;
    id = next;
    after = undefined;
    yield { kind: "drop", position: `${number + 1}/`, keep: 0 };
  }
}
