"""Jobs that wait for others: for their parents, or for an earlier job with the same order key.

A job is BLOCKED until each parent is CONCLUDED. When one ends otherwise, or is purged while unfinished, `on_failure`
decides: the job is cancelled, runs all the same, or stays BLOCKED until the parent is redriven and concluded, or a
client cancels the job. Redriving a DEAD parent also brings back the jobs that its failure cancelled, unless another
parent has failed too, their unique key was taken since, or their clean-up has begun.

Dependents are notified in batches, over several log entries, and the parent may be redriven before all of them are.
Jobs that depended on the parent when it ended are still notified of that end; jobs added later are not.

A dead letter counts as failed, even if it is CONCLUDED in the dead-letter queue. Moving it out counts as a redrive.

Jobs of a queue with the same order key are handed out one at a time.
"""

from collections.abc import Collection

from msgspec.structs import replace

from cqueue.server.core.handlers import at_once
from cqueue.server.core.handlers.queries import out_of_reach
from cqueue.server.core.lifecycle import cleanups
from cqueue.server.core.lifecycle.job_changes import JobChange, renew
from cqueue.server.core.lifecycle.retention import keep_parents
from cqueue.server.core.lifecycle.transitions import finish, join_waitlist, link_cleanup, reopen, requeue, start_blocked
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CONCLUDED,
    DEAD,
    FINISHED,
    QUEUED,
    WAITING,
    Job,
    OrderKey,
    Parents,
    Status,
)
from cqueue.server.core.types.operations import NewJob, Reach, reaches
from cqueue.server.core.types.results import Refusal


def hold_back_new(state: State, added: list[Job], parents: dict[int, Parents]) -> None:
    """Before new jobs are stored, make those BLOCKED that have parents or must wait for their order key.

    `parents` maps job ids to their parents. A job with parents is BLOCKED even if all of them have already finished.
    """
    if not parents:
        # Hot path: with the property `order_key`, each job takes one more call.
        added = [job for job in added if job.details is not None and job.details.order]
    for job in added:
        if job.id in parents:
            job.with_details().parents = parents[job.id]
        key = job.order_key
        if (key and not state.order_keys.enter(job)) or job.id in parents:
            job.status, job.due_ms = BLOCKED, 0
        if key and job.status != QUEUED:
            job.with_details().order = OrderKey(key, job.status)


def redrive(state: State, job: Job, change: JobChange) -> None:
    """Make a DEAD job ready again. A CANCELLED or EXPIRED one is BLOCKED until its parents are checked."""
    reopen(state, job)
    renew(state, job, change)
    requeue(state, job, "redrive")
    join_waitlist(state, job)
    at_once.hold_back_returned(state, job)
    if not job.is_dead_letter:
        withdraw_cleanup(state, job)


def withdraw_cleanup(state: State, job: Job) -> None:
    """Cancel the clean-up of a job that runs again. The job gets a new clean-up if it fails again."""
    if cleanup_id := job.cleanup.job_id:
        link_cleanup(state, job, 0)
        cancel_cleanup(state, cleanup_id, f"job {job.id} was redriven")


def cancel_cleanup(state: State, cleanup_id: int, why: str) -> None:
    """Cancel a clean-up if it waits."""
    cleanup = state.jobs.get(cleanup_id)
    if cleanup is not None and cleanup.status in WAITING:
        finish(state, state.writable(cleanup), "cancel", why)


def start_next(state: State) -> None:
    """Unblock the next job of each order key whose first job has ended."""
    ended, state.order_keys.ended = state.order_keys.ended, []
    for name in ended:
        job_id = state.order_keys.advance(name)
        if job_id is not None:
            unblock(state, state.writable(state.jobs[job_id]))


def unblock(state: State, job: Job) -> None:
    """Make a BLOCKED job QUEUED, or SCHEDULED until its delay ends, unless it still waits for other jobs."""
    parents = job.parents
    is_held_back = job.needs_place or state.order_keys.is_held_back(job) or cleanups.waits_for_children(state, job)
    if (parents is None or not parents.waits_for) and not is_held_back:
        start_blocked(state, job)


def find_parents(
    state: State, news: list[NewJob], ids: list[int], known: dict[int, int], reach: Reach | None
) -> dict[int, Parents] | Refusal:
    """Resolve the parents of new jobs: {job id: parents}, or a refusal if one of them does not exist.

    ids: of all jobs in `news`. known: positions of jobs that are not added because their unique key
    is taken. reach: queues that the caller may access; None: all.
    """
    found: dict[int, Parents] = {}
    for position, new in enumerate(news):
        depends_on = new.options and new.options.depends_on
        if not depends_on or position in known:
            continue
        parent_ids = [ids[-named] if -position < named <= 0 else named for named in depends_on.parents]
        existing: dict[int, None] = {}
        for named, parent_id in zip(depends_on.parents, parent_ids, strict=True):
            job = state.jobs.get(parent_id)
            # Jobs of this request are not stored yet. They can be named by position only, not by their future id.
            if job is None and (named > 0 or parent_id < state.next_id):
                if named <= 0 < parent_id and state.rules.deleted_duplicate_is_no_parent:
                    continue  # It holds the unique key of the job that is meant, and was deleted since.
                return Refusal("parent_not_found", state.missing(parent_id).detail)
            if job is not None and not reaches(reach, job.queue):
                return Refusal("parent_not_found", out_of_reach(parent_id).detail)
            existing[parent_id] = None
        if existing:
            found[ids[position]] = Parents(tuple(existing), depends_on.on_failure, tuple(existing))
    return found


def register_parents(state: State, parents: dict[int, Parents]) -> None:
    """Evaluate the parents of new jobs: each job keeps waiting, goes on or is cancelled."""
    # Register all parents first: a parent that one job no longer needs could otherwise be deleted too early.
    for job_id, of_job in parents.items():
        state.dependencies.add(job_id, of_job)
        state.mark_if_failed(state.jobs[job_id])
        keep_parents(state, of_job)
    for job_id, of_job in parents.items():
        _evaluate(state, state.jobs[job_id], of_job, _ended(state, of_job))


def _ended(state: State, parents: Parents) -> dict[int, Status | None]:
    """The status of each awaited parent that has ended: DEAD for a dead letter, and None for a deleted parent."""
    ended: dict[int, Status | None] = {}
    for parent_id in parents.waits_for:
        parent = state.jobs.get(parent_id)
        status = None if parent is None else parent.status
        if parent is not None and parent.is_dead_letter and state.rules.dead_letter_fails_dependents:
            status = DEAD
        if status is None or status in FINISHED:
            ended[parent_id] = status
    return ended


def _evaluate(state: State, job: Job, parents: Parents, ended: dict[int, Status | None]) -> None:
    """Let a BLOCKED job keep waiting, go on or be cancelled after some of its parents have ended."""
    failed = {parent_id: status for parent_id, status in ended.items() if status != CONCLUDED}
    if parents.on_failure != "run" and any(map(_has_cleanup, state.jobs.stored(list(failed)))):
        cleanups.mark_undone(state, job)
    if failed and parents.on_failure == "cancel":
        parent_id, status = next(iter(failed.items()))
        why = "was purged" if status is None else f"is {status}"
        finish(state, job, "cancel", f"it depends on job {parent_id}, which {why}")
        return
    over = ended.keys() - failed.keys() if parents.on_failure == "block" else ended
    _wait_no_longer(job, parents, over)
    unblock(state, job)


def _has_cleanup(failed: Job) -> bool:
    return bool(failed.cleanup.job_id) or failed.cleanup.is_undone


def _wait_no_longer(job: Job, parents: Parents, over: Collection[int]) -> None:
    """Remove the ids in `over` from the parents that a job waits for."""
    waits_for = tuple([parent_id for parent_id in parents.waits_for if parent_id not in over])
    job.with_details().parents = replace(parents, waits_for=waits_for)


def notify_dependents(state: State) -> None:
    """Apply the end of jobs to their dependents, at most `State.due_max` of them for each log entry.

    Dependents that the end does not affect cost less, so up to `constants.LOOK_JOBS_MAX` dependents are examined.
    """
    pending = state.dependencies.ended
    while pending:
        ended = pending[0]
        for child_id in state.dependencies.to_notify(ended):
            if state.looked_now == constants.LOOK_JOBS_MAX and state.rules.dependent_scan_is_bounded:
                pending[0] = replace(ended, notified=child_id - 1)
                return
            state.looked_now += 1
            child = state.jobs.get(child_id)
            parents = child and child.parents
            if not child or not parents or ended.job_id not in parents.waits_for:
                continue
            state.mark_if_failed(child)
            if not (child.was_cancelled_by_parent if ended.status == QUEUED else child.status == BLOCKED):
                continue
            if state.notified_now == state.due_max:
                pending[0] = replace(ended, notified=child_id - 1) if state.rules.dependent_scan_is_bounded else ended
                return
            state.notified_now += 1
            ended = replace(ended, notified=child_id)
            if ended.status == QUEUED:
                _restore(state, state.writable(child), parents)
            else:
                _evaluate(state, state.writable(child), parents, {ended.job_id: ended.status})
        pending.popleft()


def _restore(state: State, child: Job, parents: Parents) -> None:
    ended = _ended(state, parents)
    is_free = state.uniques.other_holder(child, state.now_ms) is None
    if {CONCLUDED}.issuperset(ended.values()) and is_free and cleanups.check_redrive(state, child) is None:
        redrive(state, child, "parent returned")
        _evaluate(state, child, parents, ended)


def may_restart(state: State, job: Job) -> bool:
    """Whether a job can be redriven: it ended without success, or is BLOCKED by a parent that has ended."""
    if job.status in FINISHED:
        return job.status != CONCLUDED
    return job.status == BLOCKED and job.parents is not None and bool(_ended(state, job.parents))


def restart(state: State, job: Job) -> None:
    """Redrive a job for which `may_restart` is true. The job no longer waits for parents that have ended."""
    parents = job.parents
    ended = _ended(state, parents) if parents else {}
    if job.status in FINISHED:
        redrive(state, job, "redrive")
    if parents and ended:
        _wait_no_longer(job, parents, ended)
        state.mark_if_failed(job)
    if job.status == BLOCKED:
        unblock(state, job)


def cancelled_with(state: State, job_id: int, counted: set[int]) -> int:
    """Count the direct and indirect dependents that cancelling a job will cancel, except those in `counted`.

    Their ids are added to `counted`. Beyond `constants.LOOK_JOBS_MAX` dependents, the count may be too low.
    """
    pending, before = [job_id], len(counted)
    look_max = constants.LOOK_JOBS_MAX if state.rules.fan_outs_are_bounded else None
    while pending and len(counted) < constants.LOOK_JOBS_MAX:
        new_ids = [each for each in doomed_dependents(state, pending.pop(), look_max) if each not in counted]
        counted.update(new_ids)
        pending += new_ids
    return len(counted) - before


def doomed_dependents(state: State, job_id: int, look_max: int | None = None) -> list[int]:
    """The ids of the direct dependents that are cancelled if the job ends without success, of the first `look_max`."""
    doomed = []
    for job in state.jobs.stored(state.dependencies.children(job_id, look_max)):
        if job.status != BLOCKED or not job.parents:
            continue
        if job_id in job.parents.waits_for and job.parents.on_failure == "cancel":
            doomed.append(job.id)
    return doomed
