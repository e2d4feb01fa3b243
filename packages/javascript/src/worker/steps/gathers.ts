/** `Gathers`: adds the children of one call of a handler, and waits for them. children.ts compares and reads them. */
import type { Json, StepAnswer, WaitBody } from "../../api.js";
import { SECONDS_MAX } from "../../checks.js";
import { FailedPositions } from "../../errors.js";
import { encode } from "../../jobs.js";
import { ERASED, GATHERED, LENGTH, TIMEOUT } from "../../step-parts.js";
import { type Child, ChildPages, REPORT_JOBS_MAX } from "./child-pages.js";
import { checkAll, checkSame, hasResult, outcomesOf, REASONS_BYTES_MAX } from "./children.js";
import type { Flow } from "./flow.js";
import type { StepSender } from "./step-sender.js";
import type { StepTries } from "./step-tries.js";
import { partName } from "./stored-steps.js";
import type { Waits } from "./waits.js";

type RunStep = (name: string, act: () => unknown) => Promise<Json>;
type Limits = { timeoutSeconds: number | undefined; atOnce: number | undefined };
type Parse = (result: Json) => unknown;

/**
 * Invariants:
 * - Each child is added once. The job is parked if the handler passes another list on replay.
 * - The handler gets the outcomes only after the step `NAME#gathered` has recorded which children have failed.
 */
export class Gathers {
  readonly #flow: Flow;
  readonly #sender: StepSender;
  readonly #waits: Waits;
  readonly #tries: StepTries;
  readonly #runStep: RunStep;
  #pages: ChildPages | undefined;

  constructor(flow: Flow, sender: StepSender, waits: Waits, tries: StepTries, runStep: RunStep) {
    this.#tries = tries;
    this.#flow = flow;
    this.#sender = sender;
    this.#waits = waits;
    this.#runStep = runStep;
  }

  /** The `parsed` result or the `ChildFailed` of each of these children. cause: the stored error, if some failed. */
  async gather(
    name: string,
    jobs: readonly string[],
    { timeoutSeconds: seconds, atOnce }: Limits,
    parsed: Parse,
  ): Promise<{ outcomes: unknown[]; cause?: unknown }> {
    const flow: Flow = this.#flow;
    const { stored } = flow;
    if (flow.refusesCalls) return flow.refuse();
    flow.begin([name]);
    const gathered = partName(name, GATHERED);
    const timeout = partName(name, TIMEOUT);
    const names = seconds === undefined ? [name] : [name, timeout];
    const wait = { names, seconds: Math.max(seconds ?? SECONDS_MAX, 0) };
    const children = await this.#children(name, jobs, wait, atOnce);
    // A check ends at the new step `NAME#gathered`, so it parses the results so far.
    if (flow.check) parseResults(children, parsed);
    const roomBytes = REASONS_BYTES_MAX - Buffer.byteLength(encode([...stored.errors.values()]));
    let cause: unknown;
    try {
      // Without `outcomeOf`, at whose frame the search for a `Promise.all` would end.
      await this.#runStep(gathered, () => checkAll(children, stored.results.get(timeout)?.at, roomBytes));
    } catch (error) {
      cause = error;
    }
    flow.throwIfEnding();
    if (cause !== undefined && !(cause instanceof FailedPositions)) {
      flow.park(`cannot replay the step ${name}: its failed children were recorded by a worker in another language`);
    }
    return { outcomes: this.#outcomes(name, children, cause, parsed), cause };
  }

  #outcomes(name: string, children: readonly Child[], cause: FailedPositions | undefined, parsed: Parse): unknown[] {
    const { stored } = this.#flow;
    try {
      const substitute = stored.results.get(partName(name, ERASED));
      const outcomes = outcomesOf(name, children, cause, parsed, substitute);
      if (substitute && !substitute.was_awaited) stored.noteRead(substitute.name);
      return outcomes;
    } catch (error) {
      throw this.#flow.endWith(error as Error);
    }
  }

  /** Add the children that the job lacks, and leave the handler until its `wait` has ended. */
  async #children(name: string, jobs: readonly string[], wait: WaitBody, atOnce: number | undefined): Promise<Child[]> {
    const flow = this.#flow;
    const { host, job, order } = flow;
    const step = flow.stored.results.get(name);
    flow.claimName(name, "gather");
    this.#tries.noteCall(name);
    if (step) order.hold(step.position)(); // Later outcomes have waited for the handler to come here.
    const stored = countOfChildren(step);
    const position = this.#positionOfOutcomes(name);
    const wasSeen = position !== undefined;
    this.#checkLength(name, jobs.length, stored, wasSeen);
    if (jobs.length === 0) return [];
    let children: Child[] | undefined;
    flow.beginWork();
    const release = wasSeen ? order.hold(position) : undefined;
    try {
      if (!step) await flow.checkNew(wait.names);
      if (stored > 0 && stored < jobs.length) {
        const earlier = { name, jobs: jobs.slice(0, stored), stored, mustRead: true };
        checkSame(name, jobs, (await host.gather(job, earlier)) ?? []);
      }
      const mustRead = wasSeen || flow.stored.results.has(partName(name, TIMEOUT));
      const length = { name: lengthName(name, jobs.length), value: jobs.length };
      const storeLength = () => this.#sender.store(length.name, { steps: [length], step_errors: [] });
      if (await this.#sender.storeErrors()) {
        children = await this.#readAhead(name);
        children ??= await host.gather(job, { name, jobs, stored, mustRead, storeLength, atOnce });
      }
      checkSame(name, jobs, children ?? []);
    } catch (error) {
      throw flow.endWith(error as Error);
    } finally {
      flow.endWork();
      release?.();
    }
    if (stored < jobs.length) this.#sender.noteNewChildren();
    return children ?? this.#waits.leave(wait);
  }

  /** The position at which the handler has got the outcomes of these children before; undefined: it has not. */
  #positionOfOutcomes(name: string): number | undefined {
    const { stored } = this.#flow;
    const gathered = partName(name, GATHERED);
    const record = stored.errors.get(gathered);
    return record ? stored.positionOf(record) : stored.results.get(gathered)?.position;
  }

  /** Park the job unless the handler passes as many children as before, or continues a list that it has begun. */
  #checkLength(name: string, length: number, storedCount: number, wasSeen: boolean): void {
    const { stored } = this.#flow;
    const lengths = stored.lengths.filter(
      (each) => typeof each.value === "number" && each.name === lengthName(name, each.value),
    );
    stored.reach(...lengths.map((each) => each.name), partName(name, TIMEOUT));
    if (storedCount === length) return;
    // Version 0.6 stored no length, and added children in full requests.
    let isBegun = storedCount % REPORT_JOBS_MAX === 0;
    if (lengths.length > 0) isBegun = stored.results.has(lengthName(name, length));
    const mayAddMore = !wasSeen && (storedCount === 0 || isBegun);
    if (storedCount < length && mayAddMore) return;
    this.#flow.park(
      `the step ${name} has ${storedCount} children, but the handler now passes ${length} on replay. Build the` +
        " list of child jobs in an earlier step, so that it cannot change",
    );
  }

  /** The children of a replayed gather, from pages that serve later gathers, too; undefined: the pages lack them. */
  async #readAhead(name: string): Promise<Child[] | undefined> {
    const { stored, host, job, hasBranches, check } = this.#flow;
    const step = stored.results.get(name);
    if (hasBranches || check || !step || !stored.wasGathered(name)) return undefined;
    this.#pages ??= new ChildPages([...stored.results.values()].filter((each) => stored.wasGathered(each.name)));
    const pages = this.#pages;
    while (pages.lacks(step)) await host.gather(job, { name, jobs: [], stored: 0, mustRead: true, pages });
    return pages.take(step);
  }
}

/** The name of the step that stores the length of a list of children. */
function lengthName(name: string, length: number): string {
  return partName(name, `${LENGTH}${length}`);
}

/** How many children the job has in a stored gather, whose value lists the ranges of their ids. */
function countOfChildren(gather: StepAnswer | undefined): number {
  const ranges = (gather?.value ?? []) as [number, number][];
  return ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0);
}

function parseResults(children: readonly Child[], parsed: Parse): void {
  for (const { job } of children) {
    if (hasResult(job)) parsed(job.exact.result ?? null);
  }
}
