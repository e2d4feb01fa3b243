"""The rules for clean-ups: jobs that the queue adds when a job with `on_failure` has failed, to undo its work.

    the job                                          its clean-up
    is DEAD, CANCELLED, EXPIRED or a dead letter     is added to the queue in which the job failed, as BLOCKED
    has no unfinished children or grandchildren      becomes QUEUED
    is redriven, also from a dead-letter queue       is cancelled. If it has begun, the redrive needs `force`
    is purged, which needs `force` until then        is cancelled

A clean-up depends on its job, so retention keeps the job. `transitions` adds clean-ups, and
`handlers.blocking` starts and cancels them.

A clean-up starts only when no worker holds its job. It gets the job's attributes and its place in the order, but no
tags, delay, expiry or other keys. It never becomes a dead letter, and has no clean-up itself. It is added even beyond
`max_depth`, quotas and the cluster's limits, so each job with `on_failure` reserves memory for it. It does not wait for
the jobs of `enqueue_next`.

Only a redrive by id accepts `force`; a filter counts such jobs in `refused`. A job with a clean-up cannot be concluded
late. As a dead letter, it can move only to the queue where it failed, and becomes DEAD if it fails again. A worker
makes it DEAD without calling its handler; a fallback handler can report the failure, but cannot run new steps.
"""

from msgspec.structs import replace

from cqueue.server.core.state.children import Action, open_groups
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CANCELLED,
    CONCLUDED,
    FINISHED,
    IN_PROGRESS,
    NEVER,
    Cleanup,
    Details,
    GroupKeys,
    Job,
    OrderKey,
    Parents,
    has_failed,
)
from cqueue.server.core.types.operations import Changes, Report, Spawning
from cqueue.server.core.types.results import Refusal


def new_cleanup(state: State, failed: Job, kind: str, queue: str) -> Job:
    """Make the clean-up of a failed job, with the next id. It has the job's attributes, and never expires."""
    details = Details(
        parents=Parents((failed.id,), "run", ()),
        expires_in_ms=NEVER,
        attributes=failed.with_details().attributes,
        cleanup=Cleanup(failed_id=failed.id),
    )
    priority = state.queues[queue].settings.priorities.get(kind, constants.PRIORITY_DEFAULT)
    payload, kind = b'{"job_id":%d}' % failed.id, state.type_name(kind)
    job = Job(
        id=state.next_id,
        type=kind,
        status=BLOCKED,
        queue=queue,
        priority=priority,
        payload=payload,
        created_ms=state.now_ms,
        created_index=state.index,
        max_attempts=0,
        lease_ms=0,
        details=details,
    )
    if state.rules.cleanups_take_place_of_job:
        settings = state.queues[queue].settings
        job.max_attempts = failed.cleanup.max_attempts or max(settings.max_attempts, constants.CLEANUP_ATTEMPTS_DEFAULT)
        details.backoff = failed.cleanup.backoff
        details.order = OrderKey(failed.order_key, BLOCKED) if failed.order_key else None
        job.group_keys = GroupKeys(failed.fairness_key) if failed.fairness_key else None
        # A job that has started was ahead of the backlog. But a better priority would take the turns of other keys.
        is_ahead = failed.lease_token > 0 and not failed.fairness_key
        job.priority = settings.priorities.get(kind, max(failed.priority - is_ahead, 0))
    return job


def waits_for_children(state: State, job: Job) -> bool:
    """Whether a job is a clean-up whose failed job still has unfinished descendants."""
    return bool(job.cleanup.failed_id) and state.children.has_unfinished_descendants(job.cleanup.failed_id)


def continues_undone_job(state: State, job: Job, report: object) -> bool:
    """Whether a consumer's report brings steps or children for a dead letter whose work a clean-up undoes."""
    has_steps = type(report) is Report and report.steps
    has_children = type(report) is Spawning and report.step
    continues = has_steps or has_children
    return bool(continues and job.cleanup.job_id and state.rules.undone_jobs_do_not_continue)


def check_redrive(state: State, job: Job, *, force: bool = False) -> Refusal | None:
    """Refuse to run a job again if a clean-up may have undone its work, or if it is a clean-up that is obsolete."""
    if failed_id := job.cleanup.failed_id:
        failed = state.jobs.get(failed_id)
        if failed is None or failed.cleanup.job_id != job.id:
            return Refusal(
                "not_dead", f"job {job.id} was to clean up after job {failed_id}, which was redriven or deleted"
            )
    # A finished dead letter runs again in its dead-letter queue, and stays failed.
    return None if job.is_dead_letter and job.status in FINISHED else _check_not_undone(state, job, force=force)


def check_move(state: State, job: Job, queue: str, *, force: bool) -> Refusal | None:
    """Refuse to move a dead letter to `queue` if it may be undone, or if that would cancel its clean-up in vain."""
    refusal = check_redrive(state, job, force=force)
    if refusal is None and job.cleanup.job_id and queue != job.with_details().dead_letter_source:
        why = f"job {job.id} has a clean-up, and can only return to the queue in which it has failed"
        return Refusal("cleanup_pending", why)
    return refusal


def _check_not_undone(state: State, job: Job, *, force: bool) -> Refusal | None:
    lineage = state.lineage(job)
    undone = next((each for each in lineage if _is_undone(state, each)), None)
    if undone and not force:
        why = f"job {undone.id} is a part of work that has failed, and that a clean-up may have undone"
        return Refusal("cleanup_begun", f"{why}: a redrive needs `force`")
    for failed in [each for each in lineage if each.cleanup.job_id]:
        cleanup = state.jobs.get(failed.cleanup.job_id)
        what = f"the clean-up of job {failed.id}, job {failed.cleanup.job_id},"
        if cleanup is not None and cleanup.status == IN_PROGRESS:
            return Refusal("cleanup_begun", f"{what} is running: wait for its end, and then redrive with `force`")
        if force:
            continue
        if cleanup is None or cleanup.lease_token:
            return Refusal("cleanup_begun", f"{what} may have undone its work: a redrive needs `force`")
        if failed is not job and cleanup.status != BLOCKED:
            return Refusal("cleanup_begun", f"{what} no longer waits for job {job.id}: redrive job {failed.id} instead")
    return None


def _is_undone(state: State, job: Job) -> bool:
    """Whether a job is marked as undone, and is still without its parent, or without a job that it depends on."""
    if not job.cleanup.is_undone:
        return False
    awaited = state.jobs.find(list(job.parents.waits_for)) if job.parents else []
    return (job.origin is not None and not job.origin.is_kept) or any(map(has_failed, awaited))


def mark_undone(state: State, job: Job) -> None:
    """Record that a job is a part of work that a clean-up undoes. The job must be in no retention list."""
    state.book(job, -1)
    job.with_details().cleanup = replace(job.cleanup, is_undone=True)
    state.book(job)


def drop_action(state: State, job: Job) -> Action:
    """What happens to the children that a job gives up, because it is deleted or starts again from an earlier step."""
    is_undone = any(each.cleanup.type or each.cleanup.is_undone for each in state.lineage(job))
    return "undo" if is_undone else "drop"


def skipped_children(state: State, job: Job) -> int:
    """How many failed children do not run again with a job that was redriven, because of a clean-up."""
    children = state.jobs.some(state.children.failed(open_groups(job).values()))
    return len([child for child in children if check_redrive(state, child)])


def check_expiry(job: Job, changes: Changes) -> Refusal | None:
    """Refuse an update that would let a clean-up expire."""
    if job.cleanup.failed_id and (changes.expires_in_ms or "expires_in_ms" in changes.of_queue):
        return Refusal("cleanup_pending", f"job {job.id} is a clean-up, which never expires")
    return None


def check_purge(state: State, job: Job, *, by_filter: bool) -> Refusal | None:
    """Refuse to delete a job that a clean-up may still need, or by a filter, a clean-up that is still owed."""
    if by_filter and job.cleanup.failed_id and job.status not in {CONCLUDED, CANCELLED}:
        return Refusal("cleanup_pending", f"job {job.id} has yet to clean up after job {job.cleanup.failed_id}")
    owner = next((each for each in state.lineage(job)[1:] if each.cleanup.type), None)
    if owner is not None and state.children.has_unfinished_descendants(job.id):
        return Refusal(
            "cleanup_pending", f"a clean-up of job {owner.id} would not wait for the children of job {job.id}"
        )
    return _check_cleaned_up(state, job, f"job {job.id} is kept")


def check_rewind(state: State, job: Job, *, loses_steps: bool) -> Refusal | None:
    """Refuse to delete steps that a clean-up has yet to read, for a job that stays in its dead-letter queue."""
    if not (loses_steps and job.is_dead_letter and state.rules.cleanups_keep_steps):
        return None
    return _check_cleaned_up(state, job, f"the steps of job {job.id} are kept")


def _check_cleaned_up(state: State, job: Job, what: str) -> Refusal | None:
    cleanup = state.jobs.get(job.cleanup.job_id) if job.cleanup.job_id else None
    if cleanup is None or cleanup.status in {CONCLUDED, CANCELLED}:
        return None
    return Refusal("cleanup_pending", f"{what} until its clean-up, job {cleanup.id}, has succeeded")
