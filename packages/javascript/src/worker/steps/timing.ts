/**
 * The timing constants of the workflow engine. A handler does not say what its branches are about to do, so each
 * constant decides a race between those branches. cqueue/worker/steps/timing.py has the constants of Python.
 *
 * cqueue/worker/steps/DESIGN.md says why the engine has as few constants as possible.
 */

/**
 * The race between a wait that leaves the handler and a branch that is about to call a step: the branch gets at least
 * this time. The engine also checks at this interval whether steps still run, and delays a refused call by this time.
 */
export const POLL_MS = 20;

/**
 * The race between a new step or marker and a branch that is on its way to stored work. After this time without an
 * outcome, the stored work counts as skipped.
 */
export const ASKED_MS = 1_000;

/**
 * The race between a stored outcome and a branch that has not asked for an earlier stored outcome yet. After this time,
 * the later outcome goes first.
 */
export const IDLE_MS_MAX = 1_000;

/**
 * The race between the reads of many branches, which a replay takes in turn, and the time limit. The limit restarts
 * whenever the waits for these reads have taken this share of the limit.
 */
export const READS_SHARE_OF_LIMIT = 0.25;

/**
 * The race between a wait from an earlier call, which may have lost a `Promise.race`, and a handler that reads between
 * two steps. After this time without an outcome, the wait leaves the handler.
 */
export const LOST_RACE_MS = 1_000;

/**
 * The race between a long wait and a branch that is busy outside of steps. After this time without an outcome, the wait
 * leaves the handler, and the branch continues only when the job does.
 */
export const BUSY_BRANCH_MS = 1_000;

/** Only a longer wait enters the race of `BUSY_BRANCH_MS`, because a shorter wait delays the busy branch little. */
export const LONG_WAIT_SECONDS = 60;

/**
 * In a check, the race between a wait or new step and a branch that is on its way to stored work. After this time
 * without an outcome, the check reports that work as unreached.
 */
export const CHECK_QUIET_MS = 250;
