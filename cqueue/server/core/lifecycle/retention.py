"""Checks the capacity for new jobs, and deletes finished jobs by age or by number; `eviction` does so for memory.

A queue keeps as many finished jobs, and as long, as its settings say. Jobs that others depend on are kept regardless,
because those may read their results: for unfinished jobs always, and for redrivable jobs while there is memory. The
children of a job are kept for the same reason, until the job is concluded or deleted, and are then deleted before it.

The number is enforced at the end of a log entry, so that no job disappears while a transition or a request uses it.

To free the share that is reserved for the newest concluded jobs, cancelled and expired jobs are deleted, but dead jobs
are not.
"""

from itertools import islice

from cqueue.server.core.lifecycle.cleanups import drop_action
from cqueue.server.core.lifecycle.finished_lists import (
    COUNTED,
    FAILURES,
    STOPPED,
    SUCCESSES,
    exempt,
    has_empty_list,
    is_listed,
    make_deletable,
    oldest_of_each,
    rebuild,
)
from cqueue.server.core.memory.job_memory import BEYOND_SIZE_BYTES, book, carried_by, labels_bytes, memory_of
from cqueue.server.core.state.children import groups_of
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.grouping import by_queue, grouped
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    CONCLUDED,
    DEAD,
    REDRIVABLE,
    WAITING,
    Details,
    Job,
    Parents,
)
from cqueue.server.core.types.operations import NewJob, Reach, reaches
from cqueue.server.core.types.results import Refusal


def apply_to(state: State, job: Job) -> None:
    """Let retention delete a finished job from now on, unless another job needs it, and enforce `retention_jobs`."""
    if is_listed(state, job):
        make_deletable(state, job)
        keep_newest(state, state.queues[job.queue], 1)


def keep_newest(state: State, queue: Queue, added: int) -> None:
    """After `added` jobs were listed, have at most that many deleted while the queue exceeds `retention_jobs`."""
    if sum(queue.counts.values()) > queue.settings.retention_jobs:
        over = min(queue.kept - queue.settings.retention_jobs, added)
        if over > 0 and state.rules.retention_follows_operations:
            state.surplus_now[queue.name] = state.surplus_now.get(queue.name, 0) + over
        elif over > 0:
            _delete_at_once(state, queue, over)
    if not queue.retention_due_ms:
        plan_check(state, queue, only_by_age=state.rules.retention_follows_operations)


def delete_surplus(state: State) -> None:
    """At the end of a log entry, delete the jobs that its finished jobs have pushed beyond `retention_jobs`."""
    surplus, state.surplus_now = state.surplus_now, {}
    for name in sorted(surplus):
        if (queue := state.queues.get(name)) is None:
            continue
        left = surplus[name]
        for rank, count in _surplus_of(state, queue).items():
            deleted = min(count, left)
            left -= deleted
            # Only successes go in one batch: the deletion of a redrivable job may list its dependencies.
            batches = [deleted] if rank == SUCCESSES else [1] * deleted
            for batch in batches:
                _delete_first(state, queue, rank, batch)


def _surplus_of(state: State, queue: Queue) -> dict[int, int]:
    """How many jobs of each list exceed `retention_jobs`. Lists without such jobs are left out.

    The newest successes keep a share. It displaces cancelled and expired jobs, but beside DEAD jobs it comes on top.
    """
    most = queue.settings.retention_jobs
    successes, stopped, dead = map(len, queue.finished)
    share = -(-most // constants.SUCCESSES_SHARE) if state.rules.successes_keep_share else 0
    capacity = most - stopped - dead
    if capacity >= share:
        return {SUCCESSES: successes - capacity} if successes > capacity else {}
    stopped_max = max(most - dead - min(successes, share), 0)
    surplus = {SUCCESSES: successes - share, STOPPED: stopped - stopped_max, FAILURES: dead - most}
    return {rank: count for rank, count in surplus.items() if count > 0}


def _delete_first(state: State, queue: Queue, rank: int, count: int) -> None:
    if count:
        ids = queue.retention_lists[rank].take(count)
        jobs = state.jobs.some(ids)
        queue.account.grow_finished(rank, -memory_of(jobs))
        if rank == FAILURES:
            state.note_early_deletion(jobs, "retention_jobs")
        _delete(state, ids, queue)


def _delete_at_once(state: State, queue: Queue, over: int) -> None:
    """Below feature level 13, delete `over` jobs in the middle of the transition that has listed another job."""
    for rank in COUNTED:
        count = min(over, len(queue.retention_lists[rank]))
        ids = list(islice(queue.retention_lists[rank], count))
        if len(set(ids)) < count or not all(state.jobs.find(ids)):
            rebuild(state, queue)
            keep_newest(state, queue, over)
            return
        _delete_first(state, queue, rank, count)
        over -= count
        if not over:
            return


def plan_check(state: State, queue: Queue, *, only_by_age: bool = False) -> None:
    """Schedule the next check of the finished jobs of `queue`, according to its settings.

    If its oldest finished job is deleted before that, the check finds nothing to do and schedules the next one.
    """
    due_ms = 0
    if ends_ms := [job.finished_ms for job in oldest_of_each(state, queue).values()]:
        is_over = not only_by_age and _surplus_of(state, queue)
        due_ms = state.now_ms if is_over else min(ends_ms) + queue.settings.retention_ms
    queue.retention_due_ms = state.retention.move(queue.name, queue.retention_due_ms, due_ms)


def first_deletion_of_dead(state: State, queue: Queue) -> int:
    """When a queue's list for DEAD jobs loses its first job by age; 0 if the queue has no such job to delete."""
    failures = queue.retention_lists[FAILURES]
    first = state.jobs.get(failures.first) if queue.counts[DEAD] and failures else None
    return 0 if first is None else first.finished_ms + queue.settings.retention_ms


def check(state: State, queue: Queue) -> None:
    """Delete the finished jobs that are too old or too many, up to `constants.SWEEP_JOBS_MAX`."""
    too_old_ms = state.now_ms - queue.settings.retention_ms
    for _ in range(constants.SWEEP_JOBS_MAX):
        firsts, surplus = oldest_of_each(state, queue), _surplus_of(state, queue)
        job = _first_beyond_retention(firsts, surplus, too_old_ms)
        if job is None:
            break
        if job.finished_ms > too_old_ms:
            state.note_early_deletion([job], "retention_jobs")
        delete_job(state, job)
    if queue.name in state.queues:
        plan_check(state, queue)


def _first_beyond_retention(firsts: dict[int, Job], surplus: dict[int, int], too_old_ms: int) -> Job | None:
    """Of the oldest jobs of the retention lists, the first that is too old, or whose list has too many."""
    for rank, job in firsts.items():
        if rank in surplus or job.finished_ms <= too_old_ms:
            return job
    return None


def keep_parents(state: State, parents: Parents, *, was_redrivable: bool = False) -> None:
    """Exempt an unfinished job's parents from retention. `was_redrivable` is True if the job is being redriven."""
    for parent_id in parents.ids:
        parent = state.jobs.get(parent_id)
        if parent is not None and is_listed(state, parent):
            exempt(state, parent)
        state.dependencies.count(parent_id, 1, -was_redrivable)
        if parent is not None and (parent.details is None or not parent.details.is_parent):
            state.writable(parent).with_details().is_parent = True


def release_parents(state: State, job: Job, parents: Parents) -> None:
    """After `job` ended, subject its parents to retention again, unless other unfinished jobs depend on them."""
    for parent_id in parents.ids:
        state.dependencies.count(parent_id, -1, job.status in REDRIVABLE)
        parent = state.jobs.get(parent_id)
        if parent is not None:
            apply_to(state, parent)


def _stop_sparing(state: State, parents: Parents) -> None:
    """After a redrivable job was deleted, return to normal retention the parents that were kept only for that job."""
    for parent_id in parents.ids:
        parent = state.jobs.get(parent_id)
        is_last = state.rules.redrivable_jobs_keep_parents and state.dependencies.redrivable(parent_id) == 1
        is_spared = parent is not None and is_last and is_listed(state, parent)
        if parent is None or not is_spared or _is_ending(state, parent):
            state.dependencies.count(parent_id, 0, -1)
            continue
        exempt(state, parent)
        state.dependencies.count(parent_id, 0, -1)
        make_deletable(state, parent)
        # The check deletes it later. Deleting it here could go on through a chain of any length.
        plan_check(state, state.queues[parent.queue])


def _is_ending(state: State, job: Job) -> bool:
    """Whether a finished job has yet to join its empty list. Only below feature level 13 is a job deleted so early."""
    if has_empty_list(state, job):
        rebuild(state, state.queues[job.queue])
    return has_empty_list(state, job)


def delete_job(state: State, job: Job) -> None:
    """Delete a finished or purged job, and also its queue if that is left without jobs and has default settings."""
    queue = state.queues[job.queue]
    if is_listed(state, job):
        exempt(state, job)
    delete_unlisted(state, queue, [job.id])


def delete_unlisted(state: State, queue: Queue, job_ids: list[int]) -> None:
    """Like `delete_job`, for jobs of one queue that are in no retention list."""
    _delete(state, job_ids, queue)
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
    queue.account.grow(later=-labels_bytes(queue.settings.labels))
    del state.queues[queue.name]
    state.accounts.grow(queue.name)
    state.settings_changed(queue)


def _delete(state: State, job_ids: list[int], queue: Queue) -> None:
    """Delete jobs that were removed from all other indexes."""
    deleted = state.jobs.take(job_ids)
    for status, alike in grouped([job.status for job in deleted], deleted):
        queue.count(status, alike[0].type, -len(alike))  # SCHEDULED and BLOCKED jobs come one at a time
    queue.account.grow(-len(deleted) * BEYOND_SIZE_BYTES)
    book(queue.account, deleted, -1, len(deleted) * constants.JOB_BYTES + carried_by(deleted))
    for job in deleted:
        if job.finished_index == state.index:
            state.gone_now[job.id] = job
        if job.details is not None:
            if state.margin.failed:
                state.margin.forget_failure(job.id)
            _forget_links(state, job, job.details)
            state.mark_if_failed(job)


def _forget_links(state: State, job: Job, details: Details) -> None:
    """Remove a deleted job from the indexes of unique keys, children and dependencies, and delete its output."""
    state.erasure_notes.forget(job.id)
    if details.unique is not None and state.rules.left_unique_keys_are_tracked:
        state.uniques.leave(job.queue, details.unique.key, job.id)
    if job.output_bytes:
        state.output_ends.discard(state.outputs.pop(job.id).due_ms, job.id)
    if details.is_debounced:
        state.dead_debounced.discard(job)
    if details.origin is not None:
        state.children.note(job, is_deleted=True)
    if details.creator_id:
        state.unlink_creator(job.id, details.creator_id)
    if details.steps and job.status != CONCLUDED:
        state.children.plan(drop_action(state, job), groups_of(job).values())
    if details.origin is not None and state.children.is_parent(job.id):
        state.children.parents_to_wake.add(details.origin.parent_id)  # a clean-up may wait for its children
    if details.parents is not None:
        if job.status in REDRIVABLE:
            _stop_sparing(state, details.parents)
        state.dependencies.forget(job.id, details.parents)


def check_capacity(
    state: State,
    news: list[NewJob],
    keys: int,
    replaced: Job | None,
    reach: Reach | None = None,
    *,
    ignores_depth: bool = False,
    percent: int = 100,
) -> Refusal | None:
    """Return a refusal if the new jobs would exceed a limit on jobs, queues or unique keys; otherwise None.

    keys: how many of the new jobs take a unique key.
    replaced: a job that leaves its queue, and so frees capacity for the new jobs.
    reach: the queues that the caller may access. With None, the caller's share of all queues is not checked.
    ignores_depth: skip `max_depth`, as for children and the jobs that they enqueue. Otherwise the jobs that wait for
    them could fill a queue for good.
    percent: how much of the cluster's limit of jobs the new jobs may fill.
    """
    leaves = replaced.queue if replaced is not None and replaced.status in WAITING else None
    if state.live - (leaves is not None) + len(news) > state.max_jobs * percent // 100:
        return Refusal("queue_full", f"the cluster holds its maximum of {state.max_jobs} jobs that are not finished")
    names = []
    for name, alike in by_queue(news):
        queue = state.queues.get(name)
        if queue is None:
            names.append(name)
        elif not ignores_depth and 0 < queue.settings.max_depth < queue.depth - (leaves == name) + len(alike):
            return Refusal("queue_full", f"the queue {name} holds its maximum of {queue.settings.max_depth} jobs")
    if names and (refusal := check_queues(state, names, reach)) is not None:
        return refusal
    if keys and len(state.uniques) + keys > constants.UNIQUE_KEYS_MAX:
        return Refusal("queue_full", f"{constants.UNIQUE_KEYS_MAX} unique keys are taken, the most there may be")
    return None


def check_queues(state: State, names: list[str], reach: Reach | None) -> Refusal | None:
    """Return a refusal if creating these queues would exceed the cluster's limit or the caller's share; else None."""
    most, few = constants.QUEUES_MAX, constants.QUEUES_MAX // constants.SHARE
    queues = len(state.queues) + len(names)
    if queues > most:
        return Refusal("too_many_queues", f"there are {most} queues, no more can be made")
    if reach is None or queues <= most - most // constants.RESERVE or not state.rules.queues_have_reserve:
        return None
    if len(names) + sum([reaches(reach, name) for name in state.queues]) > few:
        detail = f"nearly {most} queues exist: the last ones are for callers with at most {few}"
        return Refusal("too_many_queues", detail)
    return None
