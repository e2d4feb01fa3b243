"""Whether there is room for jobs, and which finished ones are deleted.

A queue keeps as many finished jobs, and as long, as its settings say. The parents of unfinished jobs are kept
regardless, since those jobs may read their results.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Final

from cqueue.core import limits
from cqueue.core.feature_level import V0_3, V0_4, V0_5
from cqueue.core.job_history import BASE_BYTES, BEYOND_SIZE_BYTES, carried, labels_bytes, memory_of, options_needed
from cqueue.core.jobs import CANCELLED, CONCLUDED, DEAD, EXPIRED, FINISHED, WAITING, Job, Parents, Status
from cqueue.core.operations import NewJob, Reach, reaches
from cqueue.core.queues import Finished, Queue
from cqueue.core.results import Refusal
from cqueue.core.state import State
from cqueue.core.structures.containers import grouped
from cqueue.core.structures.fair_queue import FairQueue

_LINES: Final[dict[Status, int]] = {CONCLUDED: 0, CANCELLED: 1, EXPIRED: 1, DEAD: 2}
"""What succeeded is deleted first, and what failed last."""


def _line_of(state: State, job: Job) -> Finished:
    """Those of `Queue.finished` among which a finished job is."""
    return state.queues[job.queue].finished[_LINES[job.status] if state.rules >= V0_5 else 0]


def make_deletable(state: State, job: Job) -> None:
    """Subject a finished job to retention, after all others. From now on, change the job only while `resized`."""
    _line_of(state, job).add([job.id])
    state.deletable_bytes += memory_of([job])


def exempt(state: State, job: Job) -> None:
    """Undo `make_deletable`."""
    _line_of(state, job).discard(job.id)
    state.deletable_bytes -= memory_of([job])


@contextmanager
def resized(state: State, job: Job) -> Iterator[None]:
    """While the size of a job changes, which may be a deletable one."""
    before_bytes = memory_of([job])
    yield
    is_deletable = job.status in FINISHED and not state.dependencies.is_needed(job.id)
    state.deletable_bytes += memory_of([job]) - before_bytes if is_deletable else 0


def load_finished(state: State, job_ids: list[int]) -> None:
    """Add finished jobs of a queue, in the order in which they finished."""
    for job in state.jobs.some(job_ids):
        make_deletable(state, job)


def plan_check(state: State, queue: Queue) -> None:
    """Schedule the next check of the finished jobs of `queue`, according to its settings.

    If its oldest finished job is deleted before that, the check finds nothing to do and schedules the next one.
    """
    due_ms = 0
    if oldest := [state.jobs[line.first].finished_ms for line in queue.finished if line]:
        is_over = queue.kept > queue.settings.retention_jobs
        due_ms = state.now_ms if is_over else min(oldest) + queue.settings.retention_ms
    queue.retention_due_ms = state.retention.move(queue.name, queue.retention_due_ms, due_ms)


def check(state: State, queue: Queue) -> None:
    """Delete the finished jobs that are too old or too many, up to `limits.SWEEP_JOBS_MAX`."""
    settings = queue.settings
    left = limits.SWEEP_JOBS_MAX
    for line in queue.finished:
        for job in state.jobs.some(list(islice(line, left))):
            if queue.kept <= settings.retention_jobs and job.finished_ms + settings.retention_ms > state.now_ms:
                break
            delete_job(state, job)
            left -= 1
    if queue.name in state.queues:
        plan_check(state, queue)


def keep_newest(state: State, queue: Queue, added: int) -> None:
    """After `added` jobs finished, delete up to as many of the first while the queue exceeds `retention_jobs`."""
    over = 0
    if sum(queue.counts.values()) > queue.settings.retention_jobs:
        over = min(queue.kept - queue.settings.retention_jobs, added)
    for line in queue.finished if over > 0 else ():
        if ids := line.take(min(over, len(line))):
            state.deletable_bytes -= memory_of(state.jobs.some(ids))
            _delete(state, ids, queue)
            over -= len(ids)
    if not queue.retention_due_ms:
        plan_check(state, queue)


def make_room(state: State, added_bytes: int, *, only_concluded: bool = False) -> bool:
    """Delete finished jobs until `added_bytes` fit: the least important first, of the queue that has most of them.

    Returns whether they fit. Gives up after about `limits.ROOM_JOBS_MAX` jobs.

    only_concluded: for results and errors, which are worth less than a job that can be redriven.
    """
    if state.taken_bytes + added_bytes <= state.max_bytes:
        return True
    if len(state.jobs) == state.live:
        return False
    deleted = 0
    queues, lines = state.queues.values(), 1 if only_concluded else None
    fullest = sorted(
        [
            (-at, len(line), queue.name)
            for queue in queues
            for at, line in enumerate(list(queue.finished)[:lines])
            if line
        ]
    )
    while state.taken_bytes + added_bytes > state.max_bytes and deleted < limits.ROOM_JOBS_MAX and fullest:
        at, _, name = fullest.pop()
        line = state.queues[name].finished[-at]
        for job_id in list(islice(line, limits.SWEEP_JOBS_MAX)):
            if state.taken_bytes + added_bytes <= state.max_bytes:
                break
            delete_job(state, state.jobs[job_id])
            deleted += 1
        if line:
            insort(fullest, (at, len(line), name))
    return state.taken_bytes + added_bytes <= state.max_bytes


def keep_parents(state: State, parents: Parents) -> None:
    """Exempt the parents of an unfinished job from retention."""
    for parent_id in parents.ids:
        parent = state.jobs.get(parent_id)
        if parent is not None and parent.status in FINISHED and not state.dependencies.is_needed(parent_id):
            exempt(state, parent)
        state.dependencies.need(parent_id)
        if parent is not None and (parent.details is None or not parent.details.is_parent):
            state.writable(parent).with_details().is_parent = True


def release_parents(state: State, job: Job) -> None:
    """After `job` ended, subject its parents to retention again, unless other unfinished jobs depend on them."""
    for parent_id in job.parents.ids if job.parents else ():
        state.dependencies.release(parent_id)
        parent = state.jobs.get(parent_id)
        if parent is not None and parent.status in FINISHED and not state.dependencies.is_needed(parent_id):
            make_deletable(state, parent)
            keep_newest(state, state.queues[parent.queue], 1)


def delete_job(state: State, job: Job) -> None:
    """Delete a finished job, or one that `transitions.purge` ended, and its queue if that is no longer of use."""
    queue = state.queues[job.queue]
    if job.status in FINISHED and not state.dependencies.is_needed(job.id):
        exempt(state, job)
    _delete(state, [job.id], queue)
    if queue.is_forgettable:
        delete_queue(state, queue)


def delete_queue(state: State, queue: Queue) -> None:
    """Delete a queue that has no jobs."""
    state.retention.discard(queue.retention_due_ms, queue.name)
    state.refills.discard(queue.refill_due_ms, queue.name)
    state.queue_expiries.discard(queue.expiry_due_ms, queue.name)
    state.switching.discard(queue.name)
    if isinstance(queue.ready, FairQueue):
        for limiter in queue.ready.keys.limiters.values():
            state.key_refills.discard(limiter.planned_ms, (queue.name, limiter.key))
    state.usage.later_bytes -= labels_bytes(queue.settings.labels)
    del state.queues[queue.name]
    state.settings_changed(queue)


def _delete(state: State, job_ids: list[int], queue: Queue) -> None:
    """Delete jobs that were removed from all other indexes."""
    deleted = state.jobs.take(job_ids)
    for status, alike in grouped([job.status for job in deleted], deleted):
        queue.count(status, alike[0].type, -len(alike))  # unfinished jobs are deleted one at a time
    state.bytes -= len(deleted) * limits.JOB_BYTES + sum([len(job.payload) for job in deleted])
    state.bytes -= sum([len(job.result) for job in deleted if job.result is not None])
    state.usage.bytes -= len(deleted) * BEYOND_SIZE_BYTES
    for job in deleted:
        if job.details is not None or job.group_keys is not None:
            state.usage.add(job, -1)
        if job.finished_index == state.index:
            state.gone_now[job.id] = job
        if job.details is not None:
            if job.details.unique is not None and state.rules >= V0_5:
                state.uniques.leave(job.queue, job.details.unique.key, job.id)
            state.bytes -= carried(job) - len(job.payload) - len(job.result or b"")
            if job.parents is not None:
                state.dependencies.forget(job.id, job.parents)


def check_capacity(
    state: State, news: list[NewJob], keys: int, replaced: Job | None, reach: Reach | None = None
) -> Refusal | None:
    """The refusal if there are too many jobs, queues or keys, or None.

    keys: how many of the jobs take a unique key. replaced: a job that leaves its queue for the new ones. reach: queues
    that the caller may access; None: all, or those of few jobs.
    """
    leaves = replaced.queue if replaced is not None and replaced.status in WAITING else None
    if state.live - (leaves is not None) + len(news) > state.max_jobs:
        return Refusal("queue_full", f"the cluster holds its maximum of {state.max_jobs} jobs that are not finished")
    names = []
    for name, alike in grouped([new.queue for new in news], news):
        queue = state.queues.get(name)
        if queue is None:
            names.append(name)
        elif 0 < queue.settings.max_depth < queue.depth - (leaves == name) + len(alike):
            return Refusal("queue_full", f"the queue {name} holds its maximum of {queue.settings.max_depth} jobs")
    if names and (refusal := check_queues(state, names, reach)) is not None:
        return refusal
    if keys and len(state.uniques) + keys > limits.UNIQUE_KEYS_MAX:
        return Refusal("queue_full", f"{limits.UNIQUE_KEYS_MAX} unique keys are taken, the most there may be")
    return None


def check_queues(state: State, names: list[str], reach: Reach | None) -> Refusal | None:
    """The refusal if these new queues would be too many, or None. reach: see `check_capacity`."""
    most, few = limits.QUEUES_MAX, limits.QUEUES_MAX // limits.SHARE
    queues = len(state.queues) + len(names)
    if queues > most:
        return Refusal("too_many_queues", f"there are {most} queues, no more can be made")
    if reach is None or queues <= most - most // limits.RESERVE or state.rules < V0_4:
        return None
    if len(names) + sum([reaches(reach, name) for name in state.queues]) > few:
        detail = f"nearly {most} queues exist: the last ones are for callers with at most {few}"
        return Refusal("too_many_queues", detail)
    return None


def check_memory(state: State, news: list[NewJob], *, has_options: bool) -> Refusal | None:
    """The refusal if the jobs would take too much memory, or None. Deletes finished jobs to make room."""
    added_bytes = needed(state, news)
    if has_options and state.rules >= V0_3:
        added_bytes += options_needed(news)
    if state.taken_bytes + added_bytes > state.max_bytes and not make_room(state, added_bytes):
        return Refusal("queue_full", f"the jobs of the cluster take up {state.max_bytes} bytes, the most they may")
    return None


def needed(state: State, news: list[NewJob]) -> int:
    """Memory that new jobs will take without their options, in bytes."""
    job_bytes = BASE_BYTES if state.rules >= V0_3 else limits.JOB_BYTES
    return len(news) * job_bytes + sum([len(new.payload) for new in news])
