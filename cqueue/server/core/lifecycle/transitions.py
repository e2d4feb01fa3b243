"""Every change of the status or the queue of a job, with all the indexes that depend on it.

The handlers (`cqueue.server.core.handlers`) decide what happens; these functions carry it out. Each one
keeps ready jobs, timers, unique keys, counts and byte totals consistent.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast

from msgspec.structs import replace

from cqueue.server.core.lifecycle import (
    expiry,
    finished_lists,
    job_output,
    queue_limits,
    retention,
    returns,
    shared_time,
)
from cqueue.server.core.lifecycle.cleanups import new_cleanup
from cqueue.server.core.lifecycle.job_changes import JobChange, own_of, renew
from cqueue.server.core.lifecycle.steps import deliver_new_outcomes, end_waits
from cqueue.server.core.memory.job_memory import (
    BEYOND_SIZE_BYTES,
    RESERVED_FOR_NEW_BYTES,
    book,
    carried_by,
    keep_texts,
    memory_of,
    reserved,
    size,
)
from cqueue.server.core.memory.shared_pages import keep_utf8
from cqueue.server.core.state.children import Sweep, groups_of
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.grouping import by_queue, grouped
from cqueue.server.core.structures.ready_queue import ReadyJobs
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CANCELLED,
    CONCLUDED,
    DEAD,
    EXPIRED,
    FAILURES,
    FINISHED,
    IN_PROGRESS,
    QUEUED,
    REDRIVABLE,
    SCHEDULED,
    TRANSITIONS,
    WAITING,
    Details,
    Event,
    GroupKeys,
    Job,
    Own,
    Parking,
)
from cqueue.server.core.types.log_entry import PURGE_JOBS_MAX
from cqueue.server.core.types.operations import Conclusion

_ReadyIds = dict[tuple[str, str, int], list[int]]
"""{(queue, type, priority): ids} of new jobs without keys."""
_NO_KEYS = GroupKeys()


def add_jobs(state: State, ids: list[int], jobs: list[Job]) -> None:
    """Add new jobs, at least one, with the next ids: QUEUED, BLOCKED, or SCHEDULED until their `due_ms`.

    ids: the jobs' `id` objects, which all indexes share: each object takes 32 bytes.
    """
    ready: _ReadyIds = {}
    state.jobs.append(ids, jobs)
    # Hot path: with a function for each job, this takes three times as long.
    unusual = [job for job in jobs if job.details is not None or job.group_keys is not None]
    for name, of_queue in by_queue(jobs):
        account = state.queues[name].account
        account.grow(len(of_queue) * BEYOND_SIZE_BYTES, size=len(of_queue) * constants.JOB_BYTES + carried_by(of_queue))
        account.reserve(len(of_queue) * RESERVED_FOR_NEW_BYTES)
        if unusual:
            book(account, of_queue)
    if unusual:
        _index_details(state, unusual)
    # Consecutive jobs usually share type, queue and priority: add each such run at once.
    start, run = 0, jobs[0]
    for at, job in enumerate(jobs):
        if job.group_keys is not None or job.status != QUEUED:
            _collect(ready, run, ids[start:at])
            start, run = at + 1, job
            if job.status == QUEUED:
                # Fairness keys take turns in order of arrival: add the earlier jobs without keys first.
                _add_ready(state, ready)
                make_ready(state, _count_new(state, job), job)
            else:
                if job.due_ms:
                    add_delay(state, job, job.due_ms)
                _count_new(state, job)
        elif job.type is not run.type or job.queue is not run.queue or job.priority != run.priority:
            _collect(ready, run, ids[start:at])
            start, run = at, job
    state.next_id += len(jobs)
    _collect(ready, run, ids[start:])
    _add_ready(state, ready)
    if unusual:
        _index_tags(state, unusual)
    state.live += len(jobs)
    state.emit("enqueue", jobs)


def _collect(ready: _ReadyIds, like: Job, ids: list[int]) -> None:
    """Collect the ids of jobs that have the same queue, type and priority as `like`."""
    if ids:
        ready.setdefault((like.queue, like.type, like.priority), []).extend(ids)


def _add_ready(state: State, ready: _ReadyIds) -> None:
    """Add the collected ids of new jobs to the ready jobs of their queues, and empty `ready`."""
    for (name, kind, priority), ids in ready.items():
        queue = state.queues[name]
        queue.ready.append(kind, priority, ids)
        queue.ready_times.add(state.now_ms, len(ids))
        if queue.first_waits is not None:
            expiry.enter(state, queue, state.now_ms, state.jobs.some(ids))
        state.ready_now.add((name, kind))
        queue.counts[QUEUED] += len(ids)
        queue.totals["enqueue"] += len(ids)
        if state.statistics is not None:
            state.statistics.enqueued(name, kind, len(ids))
    ready.clear()


def _count_new(state: State, job: Job) -> Queue:
    queue = state.queues[job.queue]
    queue.count(job.status, job.type, 1)
    queue.totals["enqueue"] += 1
    if state.statistics is not None:
        state.statistics.enqueued(job.queue, job.type, 1)
    return queue


def _index_details(state: State, jobs: list[Job]) -> None:
    """Add new jobs to the indexes of children, next jobs, unique keys and expiries."""
    texts: list[object] = [job.group_keys for job in jobs]
    expiring: defaultdict[int, list[int]] = defaultdict(list)
    for job in jobs:
        if (details := job.details) is None:
            continue
        if details.tags or details.attributes:
            texts += (details.tags, details.attributes)
        if details.order is not None:
            texts.append(details.order.key)
        if details.origin is not None:
            state.children.note(job)
            if job.status == QUEUED and job.group_keys is None:  # `make_ready` counts the jobs with keys
                state.count_begun(state.queues[job.queue], job, 1)
        if details.creator_id:
            state.link_creator(job.id, details.creator_id)
        if details.unique is not None:
            texts.append(details.unique.key)
            state.uniques.take_for(job, details.unique, state.now_ms)
            for older in state.uniques.leased(job.queue, details.unique.key):
                state.jobs[older].with_details().superseded_by = job.id
        if details.expires_ms:
            expiring[details.expires_ms].append(job.id)
    for expires_ms, ids in expiring.items():
        state.expiries.add(expires_ms, ids)
    keep_utf8(texts)


def _index_tags(state: State, jobs: list[Job]) -> None:
    """Index new ready jobs by their tags, those with equal tags at once. `make_ready` indexes the jobs with keys."""
    tagged: dict[tuple[object, ...], tuple[Job, list[int]]] = {}
    for job in jobs:
        details = job.details
        if details is None or not details.tags:
            continue
        if job.group_keys is None and job.status == QUEUED:
            tagged.setdefault((job.queue, job.type, job.priority, *details.tags.items()), (job, []))[1].append(job.id)
    for like, ids in tagged.values():
        state.queues[like.queue].ready.append_tags(like, ids)
        state.mark_ready(like)


def add_delay(state: State, job: Job, due_ms: int) -> None:
    """Set the time at which a SCHEDULED job becomes ready. The job must have no timer."""
    state.drop_waiter(job)
    job.due_ms = due_ms
    state.due.add(due_ms, [job.id])
    state.queues[job.queue].demand.count_scheduled(job, 1)


def drop_timer(state: State, job: Job) -> None:
    """Remove the timer of a job's delay or lease, if it has one."""
    state.due.discard(job.due_ms, job.id)
    if job.status == SCHEDULED:
        state.queues[job.queue].demand.count_scheduled(job, -1)
        if job.id in state.margin.waiters:
            state.margin.note_awake(job.id)


def make_ready(state: State, queue: Queue, job: Job) -> None:
    """Add one job to the ready jobs of its queue."""
    may_age = queue.settings.ageing_ms or (job.group_keys is not None and job.group_keys.late_ms)
    if may_age and state.rules.ageing_starts_when_ready:
        _set_late(state, queue, job)
    queue.ready_times.add(job.ready_ms, 1)
    if job.details is not None:
        queue.count_ready(job, 1)
        state.count_begun(queue, job, 1)
    if queue.first_waits is not None:
        expiry.enter(state, queue, job.ready_ms, [job])
    ready = queue.ready if job.group_keys is None else queue.as_fair()
    if job.group_keys is not None and job.group_keys.shared:
        queue_limits.enter(state, queue, job.group_keys)
    ready.put_back(job)
    state.mark_ready(job)


def _set_late(state: State, queue: Queue, job: Job) -> None:
    """Set the job's `late_ms`, so that ageing improves its priority from its first ready time, not its creation.

    A job that was sent to the back of the queue ages from the time in its place instead.
    """
    group_keys = job.group_keys or _NO_KEYS
    may_be_late = queue.settings.ageing_ms and state.jobs.place_of(job) == job.id
    late_ms = job.ready_ms - job.created_ms if may_be_late else 0
    if late_ms != group_keys.late_ms and not (late_ms and job.with_details().is_taken):
        state.book(job, -1)
        group_keys = replace(group_keys, late_ms=late_ms)
        job.group_keys = None if group_keys == _NO_KEYS else group_keys
        state.book(job)


def take_out(state: State, queue: Queue, job: Job) -> None:
    """Remove one job from the ready jobs of its queue."""
    queue.ready.discard(job)
    queue.ready_times.remove(job.ready_ms, 1)
    if job.details is not None:
        queue.count_ready(job, -1)
        state.count_begun(queue, job, -1)
    if queue.first_waits is not None:
        expiry.leave(state, queue, [job])
    if job.group_keys is not None and job.group_keys.shared:
        queue_limits.leave(state, queue, job.group_keys)


@contextmanager
def unindexed(state: State, job: Job, *, is_ready: bool, keeps_turn: bool = True) -> Iterator[Details]:
    """Take a job out of the memory totals while its options change, and out of the ready jobs if `is_ready`.

    keeps_turn: the job's fairness key keeps its position in the rotation of keys.
    """
    queue, ready = state.queues[job.queue], state.queues[job.queue].ready
    is_ready = is_ready and job.status == QUEUED
    if is_ready:
        flow = ready.keys.flows[job.fairness_key] if isinstance(ready, FairQueue) and keeps_turn else None
        take_out(state, queue, job)
        if isinstance(ready, FairQueue) and flow is not None:
            ready.keys.keep(flow)
    state.book(job, -1, size(job))
    if job.status == SCHEDULED:
        queue.demand.count_scheduled(job, -1)
    yield job.with_details()
    keep_texts(job)
    state.book(job, 1, size(job))
    if job.status == SCHEDULED:
        queue.demand.count_scheduled(job, 1)
    if is_ready:
        make_ready(state, queue, job)


def hand_out(state: State, queue: Queue, jobs: list[Job], lease_ms: int, consumer: str | None) -> None:
    """Lease jobs that were already removed from the ready jobs. If `lease_ms` is 0, each gets its own lease time."""
    status = TRANSITIONS[QUEUED, "hand_out"]
    now_ms, index = state.now_ms, state.index
    allowed, ends_ms = queue.settings.max_attempts, now_ms + (lease_ms or queue.settings.lease_ms)
    _remove_ready_times(queue, jobs)
    if queue.first_waits is not None:
        expiry.leave(state, queue, jobs)
    cost = 0
    for token, job in enumerate(jobs, state.next_token):
        cost += job.cost
        if job.details is not None:
            _begin_lease(state, queue, job, job.details)
        job.status = status
        job.attempt += 1
        job.lease_token = token
        job.consumer = consumer
        job.started_ms = now_ms
        job.started_index = index
        job.attempts_allowed = allowed
        job.due_ms = ends_ms if lease_ms or not job.lease_ms else now_ms + job.lease_ms
    state.next_token += len(jobs)
    ids = [job.id for job in jobs]
    if lease_ms:
        state.due.add(ends_ms, ids)
    else:
        for due_ms, held in grouped([job.due_ms for job in jobs], ids):
            state.due.add(due_ms, held)
    for job_id in ids:
        queue.leased[job_id] = None
    queue.counts[QUEUED] -= len(jobs)
    queue.counts[status] += len(jobs)
    queue.totals["hand_out"] += len(jobs)
    if cost or queue.bucket is not None or queue.budget is not None:
        queue_limits.pay(state, queue, len(jobs), cost)
    if state.statistics is not None:
        state.statistics.handed_out(queue.name, consumer, len(jobs), now_ms)
    state.emit("hand_out", jobs)


def _remove_ready_times(queue: Queue, jobs: list[Job]) -> None:
    # Hot path: with the property `ready_ms`, this takes 1.8 times as long.
    since = [job.created_ms if job.details is None else job.details.ready_ms or job.created_ms for job in jobs]
    if since.count(since[0]) == len(jobs):
        queue.ready_times.remove(since[0], len(jobs))
    else:
        for ready_ms in since:
            queue.ready_times.remove(ready_ms, 1)


def _begin_lease(state: State, queue: Queue, job: Job, details: Details) -> None:
    if details.steps:
        deliver_new_outcomes(details, details.steps)
    if queue.gates.begun:
        state.count_begun(queue, job, -1)
    if details.has_step_errors or details.parking is not None or details.lost_leases:
        queue.count_ready(job, -1)
        queue.demand.count_leased(job, 1)
    if details.changes:
        state.mark_if_failed(job)
    if details.expires_ms or details.unique is not None:
        _stop_waiting(state, job, details)
        if details.unique is not None:
            details.superseded_by = 0
            state.uniques.lease(job, details.unique)
    if details.progress_ms:
        state.account_of(job).grow(size=-len(details.note or ""))
        details.percent = details.note = None
        details.progress_ms = details.overrun = 0
    if job.output_bytes:
        job_output.begin_lease(state, job)


def undo_hand_out(state: State, job: Job) -> None:
    """Release a job that no handler has begun, so that the job has used up nothing.

    The job's limits get its tokens and cost back, and its wait for a first consumer continues from the original start.
    """
    queue_limits.correct(state, job, 0, is_unbegun=True)
    if job.cancel_requested:
        finish(state, job, "cancel")
    else:
        requeue(state, job, "release", keeps_wait=True, parking=job.with_details().parking)
        job.attempt -= 1


def requeue(
    state: State,
    job: Job,
    event: Event,
    wait_ms: int = 0,
    error: str | None = None,
    *,
    keeps_wait: bool = False,
    parking: Parking | None = None,
) -> None:
    """Move a job to a waiting status, from IN_PROGRESS, DEAD, CANCELLED or another waiting one.

    If `event` leads to SCHEDULED, the job becomes ready `wait_ms` from now. keeps_wait: see `undo_hand_out`.
    parking: why a job that was leased is parked. Any other end of a lease also ends the parking.
    """
    before = job.status
    returns.count_if_return(state, job, event)
    queue = _change_status(state, job, event, error)
    details = job.with_details()
    if before not in WAITING:
        if parking is not details.parking:
            _set_parking(state, job, parking)
        details.throttles *= keeps_wait
        if not keeps_wait:
            _count_lost_leases(state, job, event)
        details.is_taken = details.is_taken or (before == IN_PROGRESS and not keeps_wait)
        if details.expires_ms:
            state.expiries.add(details.expires_ms, [job.id])
        state.uniques.take_again(job, state.now_ms)
    if job.status == SCHEDULED:
        add_delay(state, job, state.now_ms + wait_ms)
    elif job.status == QUEUED:
        if details.waits_for or details.waits:
            end_waits(state, job)
        if not keeps_wait:
            details.ready_ms = state.now_ms
        make_ready(state, queue, job)
    if before == IN_PROGRESS and details.superseded_by:
        cancel_if_superseded(state, job, details.superseded_by)


def _count_lost_leases(state: State, job: Job, event: Event) -> None:
    """Count an expired lease. Any other event starts the count again, and so does a step, as with the attempts."""
    details = job.with_details()
    if event == "lose_lease" and state.rules.suspects_start_apart:
        details.lost_leases = min(details.lost_leases + 1, job.counted_attempts)
        details.retry_ms = 0
    else:
        details.lost_leases = 0


def _set_parking(state: State, job: Job, parking: Parking | None) -> None:
    """Park a job that is in no index of waiting jobs, or with None, end its parking."""
    state.book(job, -1, size(job))
    job.with_details().parking = parking
    state.book(job, 1, size(job))


def cancel_if_superseded(state: State, job: Job, newer_id: int) -> None:
    """Cancel a waiting job whose unique key the job `newer_id` has taken, unless its work has to continue.

    Only an edit takes a key of the scope `unfinished`. Like any debounce, it replaces the job without a clean-up.
    """
    newer, details = state.jobs.get(newer_id), job.with_details()
    if newer is None or newer.status in {CANCELLED, EXPIRED} or not state.rules.newer_unique_job_supersedes:
        return
    is_debounce = newer.details is not None and newer.details.is_debounced
    if newer.type != job.type and not is_debounce and state.rules.keys_belong_to_types:
        return
    is_edited = details.unique is not None and details.unique.scope == "unfinished"
    has_begun = job.has_progress if is_edited else job.has_steps
    if has_begun or state.dependencies.is_needed(job.id):
        return
    if is_edited and job.cleanup.is_reserved:
        state.book(job, -1)
        details.cleanup = None
        state.book(job)
    finish(state, job, "cancel", f"job {newer_id}, which is newer, has taken its unique key")


def reopen(state: State, job: Job) -> None:
    """Undo the end of a DEAD or CANCELLED job, and what it caused. The caller then gives it another status."""
    if finished_lists.is_listed(state, job):
        finished_lists.exempt(state, job)
    job.finished_ms = job.finished_index = 0
    state.margin.forget_failure(job.id)
    state.account_of(job).reserve(reserved(job))
    if not job.is_dead_letter:
        state.dead_debounced.discard(job)
    if job.cancel_requested:
        job.with_details().cancel_requested_ms = 0
    job.with_details().waits_for = ""
    if job.result is not None:  # stored by a consumer that concluded the job despite a request to cancel
        state.account_of(job).grow(size=-len(job.result))
        job.result = None
    state.live += 1
    if job.parents is not None:
        retention.keep_parents(state, job.parents, was_redrivable=True)
    if job.details is not None and job.details.is_parent and state.rules.redrive_restores_dependents:
        state.dependencies.redriven(job.id)


def undo_failure(state: State, job: Job, lost_in: str | None) -> None:
    """Undo the failure by a lease that expired in the queue `lost_in`, so that a late conclusion counts in full."""
    if job.status == DEAD:
        reopen(state, job)
        if job.order_key:
            state.order_keys.enter(job)
    elif job.is_dead_letter and lost_in != job.queue and not job.with_details().was_dead_letter:
        state.dead_debounced.discard(job)
        with expiry.left(state, job):
            job.with_details().dead_letter_source = ""
        state.dependencies.redriven(job.id)


def finish(state: State, job: Job, event: Event, error: str | None = None, result: bytes | None = None) -> None:
    """Finish a job: CONCLUDED, DEAD, CANCELLED or EXPIRED, depending on `event`."""
    was_leased, queue = job.status == IN_PROGRESS, state.queues[job.queue]
    # A finished job has no reserved memory. Releasing it first saves correcting the amount for each change below.
    queue.account.reserve(-reserved(job))
    job.finished_ms, job.finished_index = state.now_ms, state.index
    if event == "conclude":
        # The job's own fields record its last lease and its conclusion.
        _set_status(state, job, event)
        state.emit(event, [job])
        state.mark_if_failed(job)
    else:
        _change_status(state, job, event, error)
        job.attempts_allowed = job.attempts_allowed or queue.settings.max_attempts
        if job.with_details().is_debounced and not job.is_dead_letter:
            state.dead_debounced.add(job)
        if event == "expire" and state.rules.queues_record_last_expiry:
            queue.expired_ms = state.now_ms
    if job.details is not None and job.details.parking is not None:
        _set_parking(state, job, None)
    if event == "conclude" and state.statistics is not None:
        state.statistics.concluded_one(job, was_leased=was_leased)
    if result is not None:
        job.result = result
        queue.account.grow(size=len(result))
    if job.has_steps:
        state.unread_answers.note(job, state.now_ms)
    if job.details is not None and job.details.steps and job.status != DEAD:
        groups = groups_of(job).values()
        state.children.plan("let_go" if job.status == CONCLUDED else "cancel", groups)
        if groups and job.status == CONCLUDED and state.rules.children_go_before_parent:
            state.children.add(Sweep("retire", job.id, job.id, job.id))
    _end(state, job, queue)
    retention.apply_to(state, job)


def dead_letter(state: State, job: Job, event: Event, error: str | None) -> None:
    """End a leased job in its queue as failed, and make it ready in the dead-letter queue of that queue."""
    source = _change_status(state, job, event, error)
    change_queue(state, job, source.settings.dead_letter_queue)
    job.with_details().dead_letter_source = source.name
    state.dead_debounced.add(job)
    requeue(state, job, "dead_letter")
    join_waitlist(state, job)
    _end(state, job, source, lives_on=True)


def _end(state: State, job: Job, queue: Queue, *, lives_on: bool = False) -> None:
    """Do all that follows when a job has ended in `queue`: it has finished, is purged, or `lives_on` as a dead letter.

    Only `conclude_all` and `purge_ready` end jobs without this function. Nothing else depends on their jobs.
    """
    state.live -= not lives_on
    state.finished_now.append(job.id)
    if (details := job.details) is None:
        return
    state.jobs.forget_place(job)
    if state.families or state.margin.loans or state.margin.waiters:
        _release_reserved(state, job)
    if job.output_bytes:
        job_output.plan_deletion(state, job, queue.settings.output_retention_ms)
    if not lives_on:
        _release_links(state, job, details)
    has_died = lives_on or (job.status == CONCLUDED and job.is_dead_letter)
    if has_died and state.rules.dead_letter_fails_dependents:
        state.dependencies.end(job.id, DEAD)
    elif details.is_parent and not lives_on:
        state.dependencies.end(job.id, job.status if job.status in FINISHED else None)
    if details.cleanup is None or not details.cleanup.is_reserved:
        return
    if lives_on or job.status in REDRIVABLE:
        _add_cleanup(state, job, queue.name)


def _release_reserved(state: State, job: Job) -> None:
    """Free what a job that ends has got for its family, of quotas and of the cluster's margin."""
    if job.id in state.families:
        state.family_bytes -= Counter(state.families.pop(job.id).granted)
    if job.id in state.margin.loans:
        state.margin.repay(job.id, keeps_children=job.status != CONCLUDED and state.children.is_parent(job.id))
    state.drop_waiter(job)


def _release_links(state: State, job: Job, details: Details) -> None:
    """Free the unique key, the order key and the parents of a job that ends."""
    if details.unique is not None:
        state.uniques.release(job)
    if details.order is not None:
        state.order_keys.leave(job)
    if details.parents is not None:
        retention.release_parents(state, job, details.parents)


def _add_cleanup(state: State, job: Job, queue: str) -> None:
    cleanup = new_cleanup(state, job, job.cleanup.type, queue)
    link_cleanup(state, job, cleanup.id)
    job.with_details().is_parent = True
    if cleanup.order_key:
        state.order_keys.enter(cleanup)
    add_jobs(state, [cleanup.id], [cleanup])
    state.dependencies.load(cleanup)
    state.children.parents_to_wake.add(job.id)


def link_cleanup(state: State, job: Job, cleanup_id: int) -> None:
    """Record which job is the clean-up of `job`. With 0, memory for a new clean-up is reserved again."""
    state.book(job, -1)
    job.with_details().cleanup = replace(job.cleanup, job_id=cleanup_id)
    state.book(job)


def ends_alone(state: State, job: Job, details: Details) -> bool:
    """Whether the conclusion of a leased job frees only its keys, and so is possible with `conclude_all`."""
    if details.parents is not None or details.is_parent or details.origin is not None:
        return False
    if details.steps or details.dead_letter_source or details.parking is not None:
        return False
    if details.cancel_requested_ms or job.output_bytes:
        return False
    return not (job.id in state.families or job.id in state.margin.loans or job.id in state.margin.waiters)


def conclude_all(state: State, jobs: list[Job], items: list[Conclusion]) -> None:
    """Conclude several distinct jobs, at least one, at a tenth of the cost of `finish`. `ends_alone` says which jobs.

    items: one for each job.
    """
    ids = [job.id for job in jobs]
    for end_ms, ending in grouped([job.due_ms for job in jobs], ids):
        state.due.discard_all(end_ms, ending)
    if state.grace.allowed_ms:
        for job_id in ids:
            state.grace.allowed_ms.pop(job_id, None)
    note_runs(state, items)
    _conclude_details(state, jobs)
    are_alike = _set_concluded(state, jobs, items)
    state.live -= len(jobs)
    state.finished_now += ids
    state.emit("conclude", jobs)
    if state.statistics is not None:
        state.statistics.concluded(jobs, are_alike=are_alike)
    groups = ((jobs[0].queue, jobs),) if are_alike else by_queue(jobs)
    for name, of_queue in groups:
        queue, concluded = state.queues[name], ids if are_alike else [job.id for job in of_queue]
        _book_concluded(queue, of_queue)
        queue.end_leases(of_queue)
        queue.counts[IN_PROGRESS] -= len(concluded)
        queue.counts[CONCLUDED] += len(concluded)
        queue.totals["conclude"] += len(concluded)
        queue.finished[0].add(concluded)
        if queue.is_limited:
            state.mark_open(queue)
        if isinstance(queue.ready, FairQueue):
            _release_keys(state, queue, of_queue)
        retention.keep_newest(state, queue, len(concluded))


def _release_keys(state: State, queue: Queue, jobs: list[Job]) -> None:
    """Charge the runs of concluded jobs to their fairness keys, and free their shares of limits."""
    for job in jobs:
        if queue.settings.fairness_by == "time":
            shared_time.charge(state, job, state.ran_now.get(job.id))
        if job.group_keys is not None:
            queue_limits.release(state, queue, job.group_keys)


def _conclude_details(state: State, jobs: list[Job]) -> None:
    """Free the keys of jobs that are about to be concluded, and correct their reserved memory to that of new jobs."""
    for job in jobs:
        if (details := job.details) is None:
            continue
        if details.unique is not None:
            state.uniques.end_lease(job, details.unique)
            state.uniques.release(job)
        if details.order is not None:
            state.order_keys.leave(job)
        if details.changes or details.waits or details.cleanup is not None:
            state.queues[job.queue].account.reserve(RESERVED_FOR_NEW_BYTES - reserved(job))
        if details.changes:
            state.mark_if_failed(job)
            state.queues[job.queue].demand.count_leased(job, -1)
        if details.changes or details.creator_id or details.unique is not None:  # a duplicate may unlink a next job
            state.jobs.forget_place(job)


def _book_concluded(queue: Queue, jobs: list[Job]) -> None:
    """Book the results of concluded jobs, and the memory of these jobs as deletable."""
    if result_bytes := sum([len(job.result) for job in jobs if job.result is not None]):
        queue.account.grow(size=result_bytes)
    queue.account.reserve(-len(jobs) * RESERVED_FOR_NEW_BYTES)
    queue.account.grow_finished(0, memory_of(jobs))


def note_runs(state: State, items: list[Conclusion]) -> None:
    """Pass on the run times that consumers report for jobs which are about to be concluded."""
    runs_ms = {item.id: item.run_ms for item in items if item.run_ms is not None}
    if runs_ms and state.rules.reports_give_run_times:
        state.ran_now.update(runs_ms)
        if state.statistics is not None:
            state.statistics.runs_ms.update(runs_ms)


def _set_concluded(state: State, jobs: list[Job], items: list[Conclusion]) -> bool:
    """Set the fields of concluded jobs. Returns whether these have the same queue and type and were leased together.

    The check compares by identity for speed, so it may return False for jobs whose values are equal.
    """
    status = TRANSITIONS[IN_PROGRESS, "conclude"]
    now_ms, index, first = state.now_ms, state.index, jobs[0]
    queue, kind, consumer, started_ms = first.queue, first.type, first.consumer, first.started_ms
    are_alike = True
    for job, item in zip(jobs, items, strict=True):
        job.status = status
        job.due_ms = 0
        job.finished_ms = now_ms
        job.finished_index = index
        job.result = item.result
        if job.started_ms is not started_ms or job.consumer is not consumer:
            are_alike = False
        if job.type is not kind or job.queue is not queue:
            are_alike = False
    return are_alike


def purge(state: State, job: Job) -> None:
    """Delete a job at a client's request. If it is leased, its consumer loses it."""
    state.emit("purge", [job])
    state.uniques.release(job, in_window=state.rules.purge_frees_unique_window)
    if job.status not in FINISHED:
        queue = state.queues[job.queue]
        queue.account.reserve(-RESERVED_FOR_NEW_BYTES)
        drop_timer(state, job)
        if job.status == QUEUED:
            take_out(state, queue, job)
        elif job.status == IN_PROGRESS:
            _release_limits(state, queue, job)
            if state.statistics is not None:
                state.statistics.lease_ended(job)
        if job.details is not None:
            _stop_waiting(state, job, job.details)
        _end(state, job, queue)
    retention.delete_job(state, job)


def purge_ready(state: State, queue: Queue, jobs: list[Job]) -> None:
    """Delete distinct QUEUED jobs of a queue that have no details, at a tenth of the cost of `purge`."""
    ids = [job.id for job in jobs]
    state.emit("purge", jobs)
    queue.account.reserve(-len(jobs) * RESERVED_FOR_NEW_BYTES)
    if queue.has_plain_index:
        cast("ReadyJobs", queue.ready).discard_plain(jobs)
        for created_ms, alike in grouped([job.created_ms for job in jobs], ids):
            queue.ready_times.remove(created_ms, len(alike))
    else:
        for job in jobs:
            take_out(state, queue, job)
    state.live -= len(jobs)
    state.finished_now += ids
    before_bytes = queue.account.bytes
    retention.delete_unlisted(state, queue, ids)
    is_last = len(jobs) < PURGE_JOBS_MAX or not queue.counts[QUEUED]
    state.purged.add(jobs, before_bytes - queue.account.bytes, is_last=is_last)


def _change_status(state: State, job: Job, event: Event, error: str | None = None) -> Queue:
    """Change a job's status and record the change in its history. The caller adds it to the new status's indexes."""
    was_leased = job.status == IN_PROGRESS
    queue = _set_status(state, job, event)
    state.record(job, event, error, was_leased=was_leased)
    if event in FAILURES and state.statistics is not None:
        state.statistics.failed(job, event, error, state.now_ms, state.rules)
    return queue


def _set_status(state: State, job: Job, event: Event) -> Queue:
    """Give a job its new status, and remove it from the indexes of its old one."""
    to = TRANSITIONS[job.status, event]
    queue = state.queues[job.queue]
    if job.due_ms:
        drop_timer(state, job)
        job.due_ms = 0
    if job.status == QUEUED:
        take_out(state, queue, job)
    if job.status == IN_PROGRESS:
        _release_limits(state, queue, job)
        if event != "conclude" and state.statistics is not None:
            state.statistics.lease_ended(job)
    elif job.status in WAITING and to not in WAITING and job.details is not None:
        _stop_waiting(state, job, job.details)
    queue.count(job.status, job.type, -1)
    queue.count(to, job.type, 1)
    queue.totals[event] += 1
    job.status = to
    if job.details is not None and job.details.origin is not None:
        state.children.note(job)
    return queue


def _release_limits(state: State, queue: Queue, job: Job) -> None:
    """Free the share that a leased job had in the concurrency limits of its queue and keys, as its lease ends."""
    state.grace.allowed_ms.pop(job.id, None)
    queue.end_leases((job,))
    if (details := job.details) is not None:
        if details.lost_leases:
            queue.demand.count_leased(job, -1)
        if details.unique is not None:
            state.uniques.end_lease(job, details.unique)
    if job.group_keys is not None:
        queue_limits.release(state, queue, job.group_keys)
    if queue.is_limited:
        state.mark_open(queue)


def _stop_waiting(state: State, job: Job, details: Details) -> None:
    """Remove a job from the expiries, and free its unique key if that is only for waiting jobs."""
    if details.expires_ms:
        state.expiries.discard(details.expires_ms, job.id)
    if details.unique is not None and details.unique.scope == "queued":
        state.uniques.release(job)


def change_queue(state: State, job: Job, name: str) -> None:
    """Move a job that is not leased to another queue, which is created if necessary.

    The job leaves all indexes of its old queue, except that a unique key with a time window stays taken there. In the
    new queue, the job does not take its unique key if another job holds that key.

    The caller records the move, and then lets the job join the waitlist of its order key (`join_waitlist`).
    """
    old, new, details = state.queues[job.queue], state.queue_of(name), job.with_details()
    change: JobChange = "dead letter" if job.status == DEAD else "move back" if job.is_dead_letter else "move"
    _move_links(state, job, new.name, change)
    if job.status == QUEUED:
        take_out(state, old, job)
    state.jobs.forget_place(job)
    state.drop_waiter(job)
    if job.order_key:
        state.order_keys.leave(job)
    old.count(job.status, job.type, -1)
    new.count(job.status, job.type, 1)
    arrivals = 1 if state.rules.moves_count_as_arrivals else 0
    new.totals["enqueue"] += arrivals
    if state.statistics is not None:
        state.statistics.enqueued(new.name, job.type, arrivals)  # also for its depth
    _book_whole(state, job, -1)
    job.queue, details.dead_letter_source = new.name, ""
    _book_whole(state, job, 1)
    renew(state, job, change)
    if change == "move back":
        state.children.note(job)
    if state.rules.moves_count_as_arrivals:
        details.ready_ms = state.now_ms
    if job.status == QUEUED:
        make_ready(state, new, job)
    if old.is_forgettable:
        retention.delete_queue(state, old)


def _move_links(state: State, job: Job, name: str, change: JobChange) -> None:
    """Before a job moves to the queue `name`, update its own values, its keys and its dependents."""
    rules, details = state.rules, job.with_details()
    if job.is_dead_letter:
        state.dead_debounced.discard(job)
    if rules.moves_keep_own_values:
        own = Own() if rules.jobs_follow_queue_settings else own_of(job, state.queues[job.queue].settings)
        details.own, details.was_dead_letter = details.own or own, job.is_dead_letter
    if rules.moves_keep_unique_window:
        state.uniques.follow(job, name, state.now_ms, returns=rules.left_unique_keys_are_tracked)
    else:
        state.uniques.release(job, in_window=True)
    if rules.left_unique_keys_are_tracked and details.unique is not None:
        state.uniques.leave(job.queue, details.unique.key, job.id)
    if change == "move back" and rules.dead_letter_fails_dependents:
        state.dependencies.redriven(job.id)


def _book_whole(state: State, job: Job, sign: int) -> None:
    state.account_of(job).grow(sign * BEYOND_SIZE_BYTES)
    state.account_of(job).reserve(sign * RESERVED_FOR_NEW_BYTES)
    state.book(job, sign, size(job))
    if job.status == SCHEDULED:
        state.queues[job.queue].demand.count_scheduled(job, sign)


def join_waitlist(state: State, job: Job) -> None:
    """Put a redriven or moved job on its order key's waitlist, ahead of a newer job that is unstarted or BLOCKED."""
    if not job.order_key or state.order_keys.enter(job):
        return
    first = state.jobs.get(state.order_keys.first(job))
    if first is not None and job.order_position < first.order_position and _gives_way(state, first):
        state.order_keys.overtake(job)
        job = state.writable(first)
    hold_back(state, job)


def _gives_way(state: State, first: Job) -> bool:
    """Whether the first job of an order key lets an older job pass."""
    if first.status == BLOCKED:  # It may depend on the older job; if it stayed first, neither would ever run.
        return True
    has_begun = first.attempt > 0 or first.has_steps
    return not has_begun and state.rules.older_job_overtakes_unbegun


def hold_back(state: State, job: Job) -> None:
    """Make a waiting job BLOCKED. Its delay continues meanwhile."""
    if job.status != BLOCKED:
        state.book(job, -1)
        job.with_details().run_at_ms = job.due_ms or job.with_details().run_at_ms
        state.book(job)
        state.drop_waiter(job)
        requeue(state, job, "hold_back")


def start_blocked(state: State, job: Job) -> None:
    """Make a BLOCKED job QUEUED, or SCHEDULED until its delay ends."""
    wait_ms = max(job.with_details().run_at_ms - state.now_ms, 0)
    requeue(state, job, "delay" if wait_ms else "unblock", wait_ms)
