"""After each log entry, applies changes of parent jobs to their children, and wakes parents whose children all ended.

    the parent                                  its children
    is cancelled, or expires                    are cancelled, with all unfinished descendants
    is redriven, or leaves a dead-letter queue  run again if they have failed, and are no longer asked to stop
    reaches the timeout of its wait for them    are cancelled, with all unfinished descendants
    is concluded                                are no longer kept for it, and retention deletes them before the parent
    is deleted, or forgets their step           are cancelled, given up, and no longer kept for it

An entry updates at most `State.due_max` children. The next entries update the remaining children.
"""

from msgspec.structs import replace

from cqueue.server.core.handlers.blocking import unblock
from cqueue.server.core.handlers.settle import settle_one
from cqueue.server.core.handlers.steps import change_steps, has_gathered
from cqueue.server.core.handlers.update import wake
from cqueue.server.core.lifecycle import retention
from cqueue.server.core.lifecycle.cleanups import mark_undone
from cqueue.server.core.lifecycle.steps import steps_of, waits_of
from cqueue.server.core.state.children import Action, groups_of
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import BLOCKED, FINISHED, IN_PROGRESS, WAITING, Job, Origin, Wait, has_failed
from cqueue.server.core.types.operations import Cancel, Redrive


def sweep_children(state: State) -> None:
    """Apply pending actions of parents, such as cancel or redrive, to at most `State.due_max` children."""
    for _ in range(state.due_max):
        if not state.children.sweeps:
            break
        sweep = state.children.sweeps[0]
        child = state.jobs.get(sweep.first)
        if sweep.action == "retire":
            state.children.retiring.discard(sweep.first)
            if child is not None:
                retention.apply_to(state, child)
        elif child is not None and child.origin is not None:
            _apply(state, child, child.origin, sweep.action)
        state.children.advance()


def _apply(state: State, child: Job, origin: Origin, action: Action) -> None:
    if action == "redrive":
        if child.status == IN_PROGRESS and child.cancel_requested:
            # Its consumer finishes it or gives it back, whether or not it has seen the request.
            state.writable(child).with_details().cancel_requested_ms = 0
        # A dead letter that has finished in its dead-letter queue cannot go back.
        if has_failed(child) and child.is_dead_letter != (child.status in FINISHED):
            settle_one(state, Redrive([child.id]), child.id, None)
        return
    if action != "let_go" and child.status not in FINISHED and not child.is_dead_letter:
        settle_one(state, Cancel([child.id]), child.id, None)
    elif action != "let_go" and state.rules.cancel_reaches_descendants:
        state.children.plan("cancel", groups_of(child).values())
    if action != "cancel" and origin.is_kept:
        child = state.writable(state.jobs[child.id])
        given_up_by = origin.parent_id if action != "let_go" and state.rules.families_give_up_work else 0
        child.with_details().origin = replace(origin, is_kept=False, given_up_by=given_up_by)
        if action == "undo":
            mark_undone(state, child)
        retention.apply_to(state, child)


def wake_parents(state: State) -> None:
    """End each wait of a parent for a group of children that have all ended, and wake the parent if it sleeps.

    Then start the clean-ups that have waited for these children.
    """
    parent_ids, state.children.parents_to_wake = sorted(state.children.parents_to_wake), set()
    cleanup_ids: set[int] = set()
    for job in filter(None, state.jobs.find(parent_ids)):
        left = tuple([wait for wait in waits_of(job) if not has_gathered(state, job, wait.names)])
        if left != waits_of(job):
            _wake(state, state.writable(job), left)
        cleanup_ids.update([each.cleanup.job_id for each in state.lineage(job)])
    for cleanup in filter(None, state.jobs.find(sorted(cleanup_ids - {0}))):
        if cleanup.status == BLOCKED:
            unblock(state, state.writable(cleanup))


def _wake(state: State, job: Job, waits_left: tuple[Wait, ...]) -> None:
    change_steps(state, job, steps_of(job), waits_left)
    details = job.with_details()
    was_asleep, details.waits_for = bool(details.waits_for), ""
    if was_asleep and job.status in WAITING:
        wake(state, job)
