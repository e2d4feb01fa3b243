"""Handles the end of the pause that `cqueue restore --pause-all` begins, and notes whether there is an archiver.

Only a restore sets `State.paused_ms`. Until `ResumeAll`, no job is delivered, and no timer of a job or a schedule runs.
All other operations work, so that an operator can repeat the answers and erasures that the restore has taken back.

Afterwards, the timers that are overdue run at once. Two kinds of deadlines do not count the pause, because the pause
has kept the workers from meeting them: the timeout of a gather, and the expiry of a queue.
"""

from msgspec.structs import replace

from cqueue.server.core.lifecycle import expiry
from cqueue.server.core.lifecycle.steps import waits_of
from cqueue.server.core.lifecycle.transitions import add_delay, drop_timer
from cqueue.server.core.state.children import groups_of
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import SCHEDULED, Job
from cqueue.server.core.types.operations import NoteArchiver, ResumeAll
from cqueue.server.core.types.results import Accepted


def note_archiver(state: State, operation: NoteArchiver) -> Accepted:
    """Store whether the cluster expects an archiver."""
    state.has_archiver, state.archiver_ms = operation.is_expected, state.now_ms
    return Accepted()


def resume_all(state: State, _operation: ResumeAll) -> Accepted:
    """End the pause after a restore. Queues and schedules with a pause of their own stay paused."""
    paused_ms, state.paused_ms = state.paused_ms, 0
    if not paused_ms:
        return Accepted()
    for parent in filter(None, state.jobs.find(sorted(state.children.by_parent))):
        if waits_of(parent):
            _postpone_gathers(state, state.writable(parent), state.now_ms - paused_ms)
    for queue in state.queues.values():
        _record_pause(state, queue, paused_ms)
        state.mark_open(queue)
    return Accepted()


def _postpone_gathers(state: State, job: Job, by_ms: int) -> None:
    details, groups = job.with_details(), groups_of(job).keys()
    waits = waits_of(job)
    details.waits = tuple(
        [wait if groups.isdisjoint(wait.names) else replace(wait, ends_ms=wait.ends_ms + by_ms) for wait in waits]
    )
    if job.status == SCHEDULED and details.waits_for:
        first = min(details.waits, key=lambda wait: wait.ends_ms)
        drop_timer(state, job)
        details.waits_for = first.names[0]
        add_delay(state, job, first.ends_ms)


def _record_pause(state: State, queue: Queue, paused_ms: int) -> None:
    """Merge the time since `paused_ms` with the queue's own pauses, during which its expiry stands still."""
    earlier = [pause for pause in queue.pauses if 0 < pause[1] < paused_ms]
    begin_ms = min([paused_ms, *(begin_ms for begin_ms, _ in queue.pauses[len(earlier) :])])
    queue.pauses = [*earlier, (begin_ms, 0)]
    expiry.follow_pauses(state, queue)
    expiry.plan(state, queue)
