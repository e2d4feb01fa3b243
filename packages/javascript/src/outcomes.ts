/** Calls the functions of a program, that is handlers and steps, and catches whatever they throw. */

/** How a function has ended. */
export type Outcome = { result: unknown } | { error: unknown };

/** The name of the frame of `outcomeOf` in stack traces. Minifiers keep the names of methods. */
export const CALLER = "cqueueOutcomeOf";
const FRAMES_MAX = 200;
/** Frames of Node.js that call back, such as those of emitters and streams. */
const CALLS_BACK = /[ (]node:(?!.*async_)/;
/** The frame that runs microtasks. The frames below it, such as those of another timer, have not called this code. */
const MICROTASKS = "node:internal/process/task_queues";

/** Call a function, and wait for it. This never rejects. */
export const { cqueueOutcomeOf: outcomeOf } = {
  async cqueueOutcomeOf(act: () => unknown): Promise<Outcome> {
    try {
      return { result: await act() };
    } catch (error) {
      return { error };
    }
  },
};

/**
 * Whether the calling code is a handler, a step, or a function that one of them awaits. In a callback of a timer or an
 * event it is not, and an error that is thrown there would end the process. In doubt, the answer is no.
 *
 * The answer comes from the asynchronous stack trace, so it costs nothing until it is needed. An `AsyncLocalStorage`
 * would not help, because callbacks inherit its store.
 */
export function isAwaitedByHandler(): boolean {
  const frames = framesUpToHandler();
  return frames !== undefined && !CALLS_BACK.test(frames.split(MICROTASKS)[0]!);
}

/** Whether the calling code may run beside other code of its handler, as in `Promise.all`. In doubt, it may. */
export function isInBranch(): boolean {
  return framesUpToHandler()?.includes("async Promise.") ?? true;
}

/** Like `isInBranch`, but never under Bun, whose stack traces end at the promise of a step, and so always leave doubt. */
export function isTracedToBranch(): boolean {
  return !process.versions.bun && isInBranch();
}

/** Whether `Promise.race` has called this code. */
export function isCalledByRace(): boolean {
  return framesUpToHandler()?.includes(".race (<anonymous>)") ?? false;
}

/** The stack trace between the calling code and its handler or step; undefined: the trace leads to none. */
function framesUpToHandler(): string | undefined {
  const limit = Error.stackTraceLimit;
  Reflect.set(Error, "stackTraceLimit", FRAMES_MAX); // an assignment would throw with `--frozen-intrinsics`
  const stack = String(new Error().stack);
  Reflect.set(Error, "stackTraceLimit", limit);
  const at = stack.indexOf(CALLER);
  return at < 0 ? undefined : stack.slice(0, at);
}
