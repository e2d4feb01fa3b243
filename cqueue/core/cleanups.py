"""The rules for clean-ups: jobs that the queue adds when a job with `on_failure` has failed, to undo its work.

    the job                                          its clean-up
    is DEAD, CANCELLED, EXPIRED or a dead letter     is added to the queue in which the job failed, as BLOCKED
    has no unfinished children or grandchildren      becomes QUEUED
    is redriven, or leaves a dead-letter queue       is cancelled. If it has begun, the redrive needs `force`
    is purged, which needs `force` until then        is cancelled

A clean-up depends on its job, so retention keeps the job. `transitions.add_cleanup` adds clean-ups, and
`handlers.blocking` starts and cancels them.
"""

from __future__ import annotations

from cqueue.core import limits
from cqueue.core.children import open_groups
from cqueue.core.families import ancestors_of, has_unfinished_descendants
from cqueue.core.jobs import BLOCKED, FINISHED, IN_PROGRESS, NEVER, Cleanup, Details, Job, Parents
from cqueue.core.results import Refusal
from cqueue.core.state import State


def new_cleanup(state: State, failed: Job, kind: str, queue: str) -> Job:
    """Make the clean-up of a failed job, with the next id. It has the job's attributes, and never expires."""
    details = Details(
        parents=Parents((failed.id,), "run", ()),
        expires_in_ms=NEVER,
        attributes=failed.with_details().attributes,
        cleanup=Cleanup(failed_id=failed.id),
    )
    priority = state.queues[queue].settings.priorities.get(kind, limits.PRIORITY_DEFAULT)
    payload, kind = b'{"job_id":%d}' % failed.id, state.type_name(kind)
    return Job(state.next_id, kind, BLOCKED, queue, priority, payload, state.now_ms, state.index, 0, 0, details=details)


def waits_for_children(state: State, job: Job) -> bool:
    """Whether a job is a clean-up whose failed job still has unfinished descendants."""
    return bool(job.cleanup.failed_id) and has_unfinished_descendants(state, job.cleanup.failed_id)


def check_redrive(state: State, job: Job, *, force: bool = False) -> Refusal | None:
    """Refuse to run a job again if a clean-up may have undone its work, or if it is a clean-up that is obsolete."""
    if failed_id := job.cleanup.failed_id:
        failed = state.jobs.get(failed_id)
        if failed is None or failed.cleanup.job_id != job.id:
            return Refusal(
                "not_dead", f"job {job.id} was to clean up after job {failed_id}, which was redriven or deleted"
            )
    # A finished dead letter runs again in its dead-letter queue, and stays failed.
    if job.is_dead_letter and job.status in FINISHED:
        return None
    for failed in [each for each in (job, *ancestors_of(state, job)) if each.cleanup.job_id]:
        cleanup = state.jobs.get(failed.cleanup.job_id)
        what = f"the clean-up of job {failed.id}, job {failed.cleanup.job_id},"
        if cleanup is not None and cleanup.status == IN_PROGRESS:
            return Refusal("cleanup_begun", f"{what} is running: wait for its end, and then redrive with `force`")
        if not force and (cleanup is None or cleanup.lease_token):
            return Refusal("cleanup_begun", f"{what} may have undone its work: a redrive needs `force`")
        if not force and failed is not job and cleanup is not None and cleanup.status != BLOCKED:
            return Refusal("cleanup_begun", f"{what} no longer waits for job {job.id}: redrive job {failed.id} instead")
    return None


def skipped_children(state: State, job: Job) -> int:
    """How many failed children do not run again with a job that was redriven, because of a clean-up."""
    children = state.jobs.some(state.children.failed(open_groups(job).values()))
    return len([child for child in children if check_redrive(state, child)])


def check_purge(state: State, job: Job) -> Refusal | None:
    """Refuse to delete a job that its clean-up still needs."""
    cleanup = state.jobs.get(job.cleanup.job_id) if job.cleanup.job_id else None
    if cleanup is None or cleanup.status in FINISHED:
        return None
    return Refusal("cleanup_pending", f"job {job.id} is kept until its clean-up, job {cleanup.id}, has ended")
