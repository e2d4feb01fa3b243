"""Says which child jobs must not run again by accident, because of what their ancestors have done since.

    given up    an ancestor is cancelled, has expired or has a clean-up, or has replaced or lost its link to the child
    handled     an ancestor has seen the failure and has continued, as with a refund, or has concluded; or the job or
                an ancestor has continued after a failure, and has then ended with that failure

Only a person can tell whether a handled child is still wanted, so a request chooses whether to skip such children.
"""

from collections.abc import Container
from itertools import zip_longest

from msgspec.structs import replace

from cqueue.server.core.lifecycle.steps import outcomes_of, steps_of
from cqueue.server.core.state.children import open_groups
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import CANCELLED, CONCLUDED, EXPIRED, Job
from cqueue.server.core.types.operations import Redrive, Update
from cqueue.server.core.types.results import Refusal
from cqueue.step_parts import HANDLED


def given_up_by(state: State, job: Job, revived: Container[int] = ()) -> int:
    """The id of the nearest ancestor that has given a job up, or 0. The jobs in `revived` count as running again."""
    for each in state.lineage(job):
        has_stopped = each.status in {CANCELLED, EXPIRED} or each.cancel_requested or each.cleanup.job_id
        if has_stopped and each is not job and each.id not in revived:
            return each.id
        if each.origin is not None and each.origin.given_up_by:
            return each.origin.given_up_by
    return 0


def with_given_up_by(state: State, job: Job) -> Job:
    """The job as shown to clients: if its family has given it up, a copy that names the ancestor."""
    if job.origin is None or not (ancestor_id := given_up_by(state, job)):
        return job
    return replace(job, details=replace(job.with_details(), origin=replace(job.origin, given_up_by=ancestor_id)))


def is_handled(state: State, job: Job) -> bool:
    """Whether a job or one of its ancestors has handled a failure, or is a child that is no longer awaited."""
    lineage = state.lineage(job)
    for child, parent in zip_longest(lineage, lineage[1:]):
        if _has_handled_failure(child):
            return True
        awaited = open_groups(parent).values() if parent is not None and parent.status != CONCLUDED else ()
        if child.origin is not None and child.origin.group not in [ranges[0][0] for ranges in awaited]:
            return True
    return False


def _has_handled_failure(job: Job) -> bool:
    """Whether a job has run other steps after the failure of a step, which still has no result."""
    steps = steps_of(job)
    return any(name.endswith(HANDLED) and not outcomes_of(steps, name.removesuffix(HANDLED)) for name in steps)


def _restarts_handled_job(state: State, job: Job) -> bool:
    """Whether a job has handled a failure among the failed descendants that would run again with `job`."""
    parents = [job]
    while parents:
        failed = state.jobs.some(state.children.failed(open_groups(parents.pop()).values()))
        if any(map(_has_handled_failure, failed)):
            return True
        parents += failed
    return False


def check_wanted(state: State, job: Job, operation: Redrive | Update, revived: Container[int] = ()) -> Refusal | None:
    """Refuse to run a child again that the operation has to skip. revived: see `given_up_by`."""
    if isinstance(operation, Update) and (not job.is_dead_letter or operation.changes.queue in {None, job.queue}):
        return None
    if operation.by_filter and state.rules.families_give_up_work and (ancestor_id := given_up_by(state, job, revived)):
        return Refusal("given_up", f"job {ancestor_id} has given up its descendant, job {job.id}")
    if operation.skip_handled and (is_handled(state, job) or _restarts_handled_job(state, job)):
        return Refusal("handled", f"job {job.id} or a job of its family has continued after the failure")
    return None
