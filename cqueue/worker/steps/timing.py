"""The timing constants of the workflow engine, each with the race that it decides.

Each constant is a guess about how fast a handler's branches are; DESIGN.md says why the engine has as few as possible.
packages/javascript/src/worker/steps/timing.ts has the constants of Node.js.
"""

from typing import Final

POLL_S: Final = 0.02
"""How often a branch looks at the other branches while it waits for them.

A thread that is starting races against the branch that is about to suspend the job, and gets this much time.
"""

# -- which outcome the handler gets first ----------------------------------------------------------

REACTION_ITERATIONS: Final = 8
"""The iterations of the event loop in which a handler can react to one outcome before it gets the next one.

The cancellation of a race's loser races against the outcome of that loser.
"""
REACTION_S: Final = 0.0002
"""The same race for threads: how long one thread can react to its outcome before another thread gets the next one."""
REACTIONS_MAX: Final = 16
"""How often the time to react is prolonged because tasks have started or ended, as nested task groups do in turn.

A long reaction races against the next outcome. Without this limit, a task that keeps starting tasks would always win.
"""
IDLE_S_MAX: Final = 1.0
"""How long an outcome waits for earlier stored work that no branch has asked for.

A branch that reads data before its step races against the later outcomes. Changed code may never ask for that step.
"""
READS_SHARE_OF_LIMIT: Final = 0.25
"""A time limit restarts whenever these waits have taken this share of the limit.

The reads of many branches, which a replay takes in turn, race against the time limit.
"""

# -- when the job sleeps ---------------------------------------------------------------------------

LOST_RACE_S: Final = 1.0
"""How long a wait that was already open lets other branches reach their next step before the job sleeps again.

The wait may have lost a race against a step, and then must not suspend the handler.
"""
BUSY_BRANCH_S: Final = 1.0
"""How much time a busy branch gets to reach its next step. It races against a long wait, which would stop it, too.

The retry of a step stops the other branches as such a wait does. It also gives their running steps only this time.
"""
LONG_WAIT_S: Final = 60.0
"""A wait above this length counts as long. A shorter wait wins the race against a busy branch at once."""
CHECK_QUIET_S: Final = 0.25
"""In `cqueue check`, how long other branches get to come to stored work, before a new step or wait ends the replay.

It is counted in polls, and not by the clock, because a busy machine stalls the other branches, too.
"""

# -- whether a step runs ---------------------------------------------------------------------------

ASKED_S: Final = 1.0
"""How long a new step or marker waits for other branches to come to the steps that have to be replayed first.

If the other branches lose this race, the job is parked, or `patched` chooses the old path.
"""
CANCELLED_WITHIN_S: Final = 1.0
"""A step that the handler once cancelled waits this much longer for the same cancellation, and then runs again.

The handler's own timer, such as `asyncio.timeout`, races against that second run.
"""
SPREAD_ITERATIONS: Final = 32
"""How many loop iterations nested task groups get to cancel their tasks after a failure. Each group needs up to 3.

A cancellation within this time lets a running step finish. A later cancellation interrupts the step.
"""
