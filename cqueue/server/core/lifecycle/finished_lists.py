"""Keeps the retention lists of each queue: which finished jobs may be deleted, and in which order.

`retention` and `eviction` decide when to delete them.

Below feature level 13, a deletion in the middle of a job's end could list that job twice, and remove it from a list
that lacked it. Old log entries still do that, because version 1.3 did. Where that version then raised, and when level
13 begins, `rebuild` repairs the lists.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Final

from cqueue.server.core.memory.job_memory import memory_of
from cqueue.server.core.state.children import has_passed_failures
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import CANCELLED, CONCLUDED, DEAD, EXPIRED, FINISHED, Job, Status

SUCCESSES, SPARED_SUCCESSES, STOPPED, FAILURES, SPARED_FAILURES = range(5)
"""The positions of the lists in `Queue.retention_lists`. The jobs of earlier lists are deleted first."""
COUNTED: Final = (SUCCESSES, STOPPED, FAILURES)
"""The lists of `Queue.finished`, to which `retention_jobs` and `retention_ms` apply."""
_BY_STATUS: Final[dict[Status, int]] = {CONCLUDED: SUCCESSES, CANCELLED: STOPPED, EXPIRED: STOPPED, DEAD: FAILURES}


def is_listed(state: State, job: Job) -> bool:
    """Whether a job belongs in a retention list: it is finished, and no other job still needs it.

    A job is needed by the workflow that has added it as a child, by its own children until it has let go of them
    (`retiring`), and by the jobs that name it in `depends_on` (`is_parent`).
    """
    details = job.details
    if details is None or job.status not in FINISHED:
        return job.status in FINISHED
    is_kept_by_parent = details.origin is not None and details.origin.is_kept
    if is_kept_by_parent or job.id in state.children.retiring:
        return False
    return not (details.is_parent and state.dependencies.is_needed(job.id))


def _rank_of(state: State, job: Job) -> int:
    """The index in `Queue.retention_lists` of the list for a job that `is_listed`.

    A job is *spared* while a job that depends on it has ended without success, because an operator may run that again.
    """
    rules = state.rules
    details = job.details
    if details is not None:
        if details.is_parent and rules.redrivable_jobs_keep_parents and state.dependencies.redrivable(job.id):
            return SPARED_SUCCESSES if job.status == CONCLUDED else SPARED_FAILURES
        if job.status == CONCLUDED and rules.partial_success_stays_longer and has_passed_failures(job):
            # The job has succeeded in spite of failed children, which would otherwise push its result out.
            return FAILURES
    return _BY_STATUS[job.status] if rules.successes_are_deleted_first else SUCCESSES


def has_empty_list(state: State, job: Job) -> bool:
    """Whether the list to which a finished job belongs is empty, which shows that the job is not in it."""
    return not state.queues[job.queue].retention_lists[_rank_of(state, job)]


def make_deletable(state: State, job: Job) -> None:
    """Append a finished job to its retention list, so that it can be deleted. Change its size only inside `resized`."""
    queue = state.queues[job.queue]
    rank = _rank_of(state, job)
    queue.retention_lists[rank].add([job.id])
    queue.account.grow_finished(rank, memory_of([job]))


def exempt(state: State, job: Job) -> None:
    """Remove a finished job from its retention list, so that retention does not delete it."""
    queue = state.queues[job.queue]
    rank = _rank_of(state, job)
    if not queue.retention_lists[rank]:
        # Only an old log gets here, where version 1.3 raised; see the top of this file.
        rebuild(state, queue)
    queue.retention_lists[rank].discard(job.id)
    queue.account.grow_finished(rank, -memory_of([job]))


@contextmanager
def resized(state: State, job: Job) -> Iterator[None]:
    """Wrap a change of a job's size, to keep the memory of its retention list correct if the job is deletable."""
    before_bytes = memory_of([job])
    yield
    if is_listed(state, job):
        state.account_of(job).grow_finished(_rank_of(state, job), memory_of([job]) - before_bytes)


def oldest(state: State, queue: Queue, rank: int, count: int) -> list[Job]:
    """The first `count` jobs of a list, or as many as it has. None of them comes twice."""
    ids = list(dict.fromkeys(islice(queue.retention_lists[rank], count)))
    jobs = state.jobs.some(ids)
    if all(jobs):
        return jobs
    rebuild(state, queue)
    return oldest(state, queue, rank, count)


def oldest_of_each(state: State, queue: Queue) -> dict[int, Job]:
    """The first job of each counted list that has any, by the list's position."""
    firsts = {
        rank: state.jobs.get(queue.retention_lists[rank].first) for rank in COUNTED if queue.retention_lists[rank]
    }
    stored = {rank: job for rank, job in firsts.items() if job is not None}
    if len(stored) == len(firsts):
        return stored
    rebuild(state, queue)
    return oldest_of_each(state, queue)


def load_finished(state: State, job_ids: list[int]) -> None:
    """Append these jobs to their lists, in the order in which they finished. Skips deleted and redriven jobs."""
    for job in state.jobs.find(job_ids):
        if job is not None and job.status in FINISHED:
            make_deletable(state, job)


def rebuild(state: State, queue: Queue) -> None:
    """List each deletable job of a queue's lists once, in the same order, and count their memory anew."""
    ids = list(dict.fromkeys(queue.finished_ids()))
    for rank, retention_list in enumerate(queue.retention_lists):
        retention_list.clear()
        queue.account.grow_finished(rank, -queue.account.finished_bytes[rank])
    for job in state.jobs.find(ids):
        if job is not None and job.queue == queue.name and is_listed(state, job):
            make_deletable(state, job)


def rebuild_if_damaged(state: State, queue: Queue) -> None:
    """Rebuild the lists of a queue if they miscount, or have a job twice or one that must not be deleted."""
    ids = queue.finished_ids()
    are_counted = len(ids) == len(set(ids)) == sum(map(len, queue.retention_lists))
    are_listed = (job is not None and is_listed(state, job) for job in state.jobs.find(ids))
    if not are_counted or not all(are_listed):
        rebuild(state, queue)


def rank_again(state: State, queue: Queue) -> None:
    """After a change of the feature level, move each finished job to the retention list that the new rules give it."""
    for rank, retention_list in zip(COUNTED, queue.finished, strict=True):
        with_details = [job for job in state.jobs.stored(list(retention_list)) if job.details]
        others = [job for job in with_details if _rank_of(state, job) != rank]
        for job in others:
            retention_list.discard(job.id)
            queue.account.grow_finished(rank, -memory_of([job]))
            make_deletable(state, job)
