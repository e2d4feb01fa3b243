"""The invariants of the state machine, each described in words and checked in code.

The checks read the whole state and are slow: they are for tests and the simulator, never for the path of a request. A
violation is a bug in cqueue; it is reported, not repaired.
"""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from itertools import chain, pairwise
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import astuple

from cqueue.server.core.handlers.idempotency import SESSION_BYTES, weight_max
from cqueue.server.core.handlers.receipts import listed_bytes
from cqueue.server.core.lifecycle import cleanups
from cqueue.server.core.lifecycle.steps import awaited_names
from cqueue.server.core.memory import job_memory
from cqueue.server.core.memory.accounts import RETENTION_LISTS, Account, Usage
from cqueue.server.core.memory.job_memory import carried, carried_by_ready, size
from cqueue.server.core.state.children import groups_of, ids_in
from cqueue.server.core.state.queues import DEFAULTS, Queue
from cqueue.server.core.state.relations import name_of
from cqueue.server.core.state.state import State
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.structures import id_sets
from cqueue.server.core.structures.demand import Demand
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.id_sets import each_of, ids_of
from cqueue.server.core.structures.keyed_jobs import KeyedJobs, TypeQueue, What
from cqueue.server.core.structures.limiters import KeyLimiter
from cqueue.server.core.structures.ranking import Rank
from cqueue.server.core.structures.ready_queue import PriorityLists, ReadyJobs
from cqueue.server.core.structures.searches import Tag, tags_of
from cqueue.server.core.structures.sharded import Sharded
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.structures.timers import NEVER_MS
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_6
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CANCELLED,
    CONCLUDED,
    FINISHED,
    IN_PROGRESS,
    QUEUED,
    SCHEDULED,
    STATUSES,
    WAITING,
    WITH_ERRORS,
    GroupKeys,
    Job,
    Status,
    has_failed,
)
from cqueue.server.core.types.operations import reaches


def check(machine: StateMachine) -> list[str]:
    """One sentence for each violated invariant of `machine`; empty if there is none."""
    return [sentence for invariant in INVARIANTS for sentence in invariant(machine)]


# -- jobs and their indexes ------------------------------------------------------------------------


def _ids_ascend(machine: StateMachine) -> Iterator[str]:
    """Jobs are ordered by id, all ids are below `next_id`, and each job is found by its id."""
    state = machine.state
    for before, after in pairwise((0, *(job.id for job in state.jobs), state.next_id)):
        if before >= after:
            yield f"id {before} is listed before id {after}"
    for job in state.jobs:
        if state.jobs.get(job.id) is not job:
            yield f"job {job.id} is not found under its id"


def _counts_add_up(machine: StateMachine) -> Iterator[str]:
    """The counters of jobs, by queue and status and in total, equal a recount."""
    state = machine.state
    counted = Counter((job.queue, job.status) for job in state.jobs)
    kept = Counter({(queue.name, status): n for queue in state.queues.values() for status, n in queue.counts.items()})
    for name, status in sorted(counted.keys() | kept.keys()):
        is_n, says_n = counted[name, status], kept[name, status]
        if is_n != says_n:
            yield f"queue {name} has {is_n} jobs {status}, its count says {says_n}"
    for queue in state.queues.values():
        if tuple(queue.counts) != STATUSES:
            yield f"queue {queue.name} counts {', '.join(queue.counts)} instead of every status once"
    live = sum(job.status not in FINISHED for job in state.jobs)
    ready = [job for job in state.jobs if job.status == QUEUED]
    for what, is_n, says_n in (
        ("jobs", sum(1 for _ in state.jobs), len(state.jobs)),
        ("jobs that are not finished", live, state.live),
        ("bytes", sum(map(size, state.jobs)), state.bytes),
        ("bytes in ready jobs", sum(map(carried, ready)), sum(carried_by_ready(ready))),
    ):
        if is_n != says_n:
            yield f"there are {is_n} {what}, but the counter says {says_n}"


def _memory_adds_up(machine: StateMachine) -> Iterator[str]:
    """The memory counted for options, histories and indexes equals a recount."""
    counted = Usage()
    ready = [job for job in machine.state.jobs if job.status == QUEUED]
    for job in machine.state.jobs:
        counted.bytes += job_memory.BEYOND_SIZE_BYTES
        job_memory.book(Account(counted), [job])
    counted.bytes += len(machine.state.uniques) * job_memory.UNIQUE_KEY_BYTES
    counted.bytes -= sum(job.group_keys is not None for job in ready) * job_memory.GROUP_KEYS_BYTES
    expiring = [q for q in machine.state.queues.values() if q.first_waits is not None]
    waits = {job.id for q in expiring for job in ready if job.queue == q.name and q.expiry_applies_to(job)}
    counted.bytes += len(waits) * job_memory.TIME_BYTES
    tags = Counter((job.queue, job.group_keys is None, tag) for job in ready for tag in job.tags.items())
    counted.bytes += len(tags) * job_memory.TAG_KEY_BYTES
    fairness = {(job.queue, job.fairness_key) for job in ready if job.fairness_key}
    counted.bytes += len(fairness) * job_memory.FAIRNESS_KEY_BYTES
    limited = [job for job in machine.state.jobs if job.status in {QUEUED, IN_PROGRESS} and job.group_keys]
    counted.bytes += len({(job.queue, job.limit_key) for job in limited if job.limit_key}) * job_memory.LIMIT_KEY_BYTES
    shared = {(job.queue, job.limiter_key) for job in limited if job.group_keys and job.group_keys.shared}
    counted.bytes += len(shared) * job_memory.SHARED_LIMIT_BYTES
    rows = {(job.queue, job.group_keys, tag) for job in ready if job.group_keys for tag in job.tags.items()}
    counted.bytes += sum(tags[name, False, tag] > id_sets.FEW_MAX for name, _, tag in rows) * job_memory.TAG_ROW_BYTES
    counted.bytes += len(list(order_lines(machine.state))) * job_memory.ORDER_KEY_BYTES
    counted.later_bytes += sum([job_memory.labels_bytes(q.settings.labels) for q in machine.state.queues.values()])
    for name in ("bytes", "histories", "later_bytes"):
        taken, said = getattr(counted, name), getattr(machine.state.usage, name)
        if taken != said:
            yield f"beyond their size, the jobs take {taken} {name}, but the counter says {said}"


def _indexes_match(machine: StateMachine) -> Iterator[str]:
    """Every index and timer has exactly the entries that follow from the jobs, queues, keys and schedules.

    QUEUED jobs are in the ready index, by type and by each tag. SCHEDULED and IN_PROGRESS jobs have exactly one timer,
    so a leased job has one lease. Waiting jobs with a deadline have an expiry timer. Finished jobs are in their queue's
    list of finished jobs, unless an unfinished job depends on them.
    """
    found, expected = Counter(entries(machine.state)), Counter(expected_entries(machine.state))
    yield from (f"unexpected entry: {entry}" for entry in found - expected)
    yield from (f"missing entry: {entry}" for entry in expected - found)


def _ready_jobs_are_ordered(machine: StateMachine) -> Iterator[str]:
    """Each list of ready jobs is ordered by priority, then by place, and the number of ready jobs is right."""
    for queue in machine.state.queues.values():
        in_all = 0
        lines: list[PriorityLists | KeyedJobs] = []
        for ready in parts_of(queue):
            if isinstance(ready, FairQueue):
                lines += [row for alike in (ready._others, *ready.types.values()) for row in alike.rows.values()]
            else:
                lines += ready.lists()
        for line in lines:
            order = list(line)
            in_all += len(order)
            for before, after in pairwise(order):
                if not before < after:
                    yield f"(priority, place) {before} is to be delivered before {after}"
            if len(order) != len(line):
                yield f"a line of queue {queue.name} has {len(order)} jobs, but the counter says {len(line)}"
        if in_all != len(queue.ready):
            yield f"{in_all} jobs of queue {queue.name} are ready, but the counter says {len(queue.ready)}"
        if queue.with_step_errors != sum(map(queue.ready.size_of, filter(_has_errors, queue.ready.all_types()))):
            yield f"the number of ready jobs with step errors is wrong in queue {queue.name}"


def _open_keys_hold_back_nothing(machine: StateMachine) -> Iterator[str]:
    """A limit key that is below its limits has returned all its jobs to the order of delivery."""
    for queue in machine.state.queues.values():
        if not isinstance(queue.ready, FairQueue):
            continue
        for limiter in queue.ready.keys.limiters.values():
            if limiter.available and limiter.held_back:
                yield f"the open limit key {limiter.key!r} holds back jobs in queue {queue.name}"


def _sorted_lists_ascend(machine: StateMachine) -> Iterator[str]:
    """Each sorted list inside an index is in order. Below feature level 12, the lists of fairness keys may not be."""
    for items in _sorted_lists(machine.state) if machine.state.rules.late_turns_join_the_end else ():
        for before, after in pairwise(items):
            if not before < after:
                yield f"a sorted list is out of order: it has {before!s:.40} before {after!s:.40}"


def _sorted_lists(state: State) -> Iterator[SortedList[Any]]:
    """Find the sorted lists by following all references, so that a new index cannot be forgotten."""
    pending: list[object] = [state]
    seen = {id(state.statistics), id(state.feed), id(state.jobs)}
    while pending:
        value = pending.pop()
        if id(value) in seen:
            continue
        seen.add(id(value))
        if isinstance(value, SortedList):
            yield value
        parts = astuple(value) if isinstance(value, Struct) else gc.get_referents(value)
        pending += [part for part in parts if _may_hold_index(part.__class__)]


@cache
def _may_hold_index(kind: type) -> bool:
    is_collection = issubclass(kind, dict | list | tuple | set)
    return is_collection or kind.__module__.startswith(("cqueue.server.core.state.", "cqueue.server.core.structures."))


def _parked_jobs_are_indexed(machine: StateMachine) -> Iterator[str]:
    """Each queue knows its parked jobs."""
    state = machine.state
    indexed = {(name, job_id) for name, queue in state.queues.items() for job_id in queue.demand.parked}
    if wrong := indexed ^ {(job.queue, job.id) for job in state.jobs if job.parking}:
        yield f"the index of parked jobs is wrong for {sorted(wrong)}"


def _suspects_are_counted(machine: StateMachine) -> Iterator[str]:
    """Each queue knows how many of its jobs keep losing their worker."""
    lost = [job for job in machine.state.jobs if job.details and job.details.lost_leases]
    for queue in machine.state.queues.values():
        counts = Counter([(job.status, job.suspect_round) for job in lost if job.queue == queue.name])
        rounds = range(len(queue.demand.suspects))
        scheduled = [counts["SCHEDULED", each] for each in rounds]
        every = [scheduled[each] + counts["QUEUED", each] + counts["IN_PROGRESS", each] for each in rounds]
        ready = sum([counts["QUEUED", each] for each in rounds[1:]])
        if (every, scheduled, ready) != (queue.demand.suspects, queue.demand.scheduled_suspects, queue.ready_suspects):
            yield f"the numbers of suspects are wrong in queue {queue.name}"
        suspects = [job for job in lost if job.queue == queue.name and job.suspect_round]
        if queue.demand.put_off != {job.id for job in suspects if job.status == "SCHEDULED"}:
            yield f"the suspects that were put off are wrong in queue {queue.name}"


def _margin_adds_up(machine: StateMachine) -> Iterator[str]:
    """Only unfinished jobs hold a loan or wait for one, and the gates of each queue equal a recount."""
    state, margin = machine.state, machine.state.margin
    unfinished = {job.id: job for job in state.jobs if job.status not in FINISHED}
    if ended := {*margin.loans, *margin.waiters} - unfinished.keys():
        yield f"the jobs {sorted(ended)} have ended, but use the margin or wait for it"
        return
    asleep = [(each.rank, job_id) for job_id, each in margin.waiters.items() if unfinished[job_id].status == SCHEDULED]
    if list(margin.asleep) != sorted(asleep):
        yield f"the sleeping waiters are {sorted(asleep)}, but {list(margin.asleep)} are listed"
    for name, queue in state.queues.items():
        recounted = state.new_queue(name)
        for job in [job for job in unfinished.values() if job.queue == name]:
            if job.status == QUEUED and job.details is not None:
                state.count_begun(recounted, job, 1)
            if waiter := margin.waiters.get(job.id):
                recounted.gates.count_waiter(waiter.type, waiter.weight, waiter.steps_ppm)
        found, expected = queue.gates, recounted.gates
        if (found.begun, found.waiting, found.steps) != (expected.begun, expected.waiting, expected.steps):
            yield f"the gates of queue {name} miscount the jobs that have begun, or those that wait for room"


def _has_errors(ready_type: str) -> bool:
    return ready_type.endswith(WITH_ERRORS)


# -- fields of a job -------------------------------------------------------------------------------


def _tokens_are_unique(machine: StateMachine) -> Iterator[str]:
    """Each lease token belongs to one job and is below `next_token`; each job in progress has one.

    Fencing depends on this: a higher token means a later lease.
    """
    jobs = list(machine.state.jobs)
    for token, n in Counter(job.lease_token for job in jobs if job.lease_token).items():
        if n > 1:
            yield f"{n} jobs have the lease token {token}"
        if not 0 < token < machine.state.next_token:
            yield f"lease token {token} was never given, the next one is {machine.state.next_token}"
    for job in jobs:
        if job.status == IN_PROGRESS and not job.lease_token:
            yield f"job {job.id} is IN_PROGRESS without a lease token"


def _attempts_are_bounded(machine: StateMachine) -> Iterator[str]:
    """A job with `max_attempts` of its own is handed out at most so often, and does not wait after its last attempt.

    A queue's `max_attempts` is not checked: it may have been higher when the job was handed out or retried.
    """
    for job in machine.state.jobs:
        last = job.max_attempts - (job.status in WAITING) if job.max_attempts else job.attempt
        if not 0 <= job.counted_attempts <= last:
            yield f"job {job.id} is {job.status} on attempt {job.attempt} of {job.max_attempts}"


def _times_have_passed(machine: StateMachine) -> Iterator[str]:
    """No change is later than the current log time, and only finished jobs have an end and a result."""
    now_ms, index = machine.now_ms, machine.applied_index
    for job in machine.state.jobs:
        if max(job.created_ms, job.started_ms, job.finished_ms) > now_ms:
            yield (
                f"job {job.id} has the timestamps {job.created_ms}, {job.started_ms} and {job.finished_ms}, later "
                f"than {now_ms}"
            )
        if max(job.created_index, job.started_index, job.finished_index) > index:
            yield f"job {job.id} was changed by an entry above {index}"
        if (job.status in FINISHED) != (job.finished_index > 0):
            yield f"job {job.id} is {job.status}, but it {'has an' if job.finished_index else 'is without'} end"
        if job.result is not None and job.status not in {CONCLUDED, CANCELLED}:
            yield f"job {job.id} is {job.status}, but it has a result"


def _due_times_match_status(machine: StateMachine) -> Iterator[str]:
    """Only SCHEDULED and IN_PROGRESS jobs have a due time, and all of them have one."""
    for job in machine.state.jobs:
        if (job.due_ms > 0) != (job.status in {SCHEDULED, IN_PROGRESS}):
            yield f"job {job.id} is {job.status}, but it is due at {job.due_ms}"


def _grace_is_for_leased_jobs(machine: StateMachine) -> Iterator[str]:
    """Only leased jobs have a record of the time that outages may add, and no grace period exceeds its limit."""
    state = machine.state
    for job_id, (allowed_ms, _) in state.grace.allowed_ms.items():
        job = state.jobs.get(job_id)
        if job is None or job.status != IN_PROGRESS or allowed_ms < 0:
            yield f"outages may prolong the lease of job {job_id} by {allowed_ms} ms, but it has no such lease"
    if state.grace.ends_ms > state.now_ms + constants.GRACE_MS_MAX:
        yield f"the grace period ends at {state.grace.ends_ms}, too long after {state.now_ms}"


def _cancel_requests_are_for_leased_jobs(machine: StateMachine) -> Iterator[str]:
    """A job with a cancel request is still leased, or CANCELLED."""
    for job in machine.state.jobs:
        if job.cancel_requested and job.status not in {IN_PROGRESS, CANCELLED}:
            yield f"job {job.id} has a cancel request, but it is {job.status}"


def _histories_are_bounded(machine: StateMachine) -> Iterator[str]:
    """The stored changes of a job are in log order, and within the limit."""
    for job in machine.state.jobs:
        changes = job.details.changes if job.details is not None else ()
        if len(changes) > constants.CHANGES_KEPT_MAX:
            yield f"job {job.id} has {len(changes)} changes, the limit is {constants.CHANGES_KEPT_MAX}"
        for before, after in pairwise(changes):
            if before.index > after.index or before.at_ms > after.at_ms:
                yield f"job {job.id} has {before.event} of {before.index} before {after.event} of {after.index}"


def _dead_letters_have_moved(machine: StateMachine) -> Iterator[str]:
    """A dead letter is in another queue than the one in which it used up its attempts."""
    for job in machine.state.jobs:
        if job.details is not None and job.details.dead_letter_source == job.queue:
            yield f"job {job.id} is a dead letter of its own queue {job.queue}"


# -- dependencies ----------------------------------------------------------------------------------


def _jobs_wait_for_their_parents(machine: StateMachine) -> Iterator[str]:
    """A job is BLOCKED exactly while it waits for others."""
    for job in machine.state.jobs:
        waits_for = job.parents.waits_for if job.parents and job.status not in FINISHED else ()
        is_held_back = job.status not in FINISHED and machine.state.order_keys.is_held_back(job)
        if job.status == BLOCKED:
            is_held_back = is_held_back or job.needs_place or cleanups.waits_for_children(machine.state, job)
        if (job.status == BLOCKED) != (bool(waits_for) or is_held_back):
            held_back = " and for its turn" if is_held_back else ""
            yield f"job {job.id} is {job.status}, but it waits for {len(waits_for)} jobs{held_back}"


def _failed_jobs_have_one_cleanup(machine: StateMachine) -> Iterator[str]:
    """A job with `on_failure` has a clean-up exactly while it counts as failed, and no obsolete clean-up waits."""
    for job in machine.state.jobs:
        if job.cleanup.type and not job.is_dead_letter and has_failed(job) != bool(job.cleanup.job_id):
            yield f"job {job.id} is {job.status}, but its clean-up is job {job.cleanup.job_id}"
        failed = machine.state.jobs.get(job.cleanup.failed_id)
        if failed is not None and job.status not in FINISHED and failed.cleanup.job_id != job.id:
            yield f"job {job.id} would clean up after job {failed.id}, which was redriven"


def _order_keys_have_one_line(machine: StateMachine) -> Iterator[str]:
    """Each unfinished job with an order key is exactly once in that key's waiting line, which has a first job.

    If the first job is BLOCKED, all other jobs of the line are newer, because the first job may depend on older jobs.
    """
    keys = machine.state.order_keys
    found = Counter((name, job_id) for name, first, others in order_lines(machine.state) for job_id in (first, *others))
    unfinished = (job for job in machine.state.jobs if job.order_key and job.status not in FINISHED)
    expected = Counter((f"{job.queue}\0{job.order_key}", job.id) for job in unfinished)
    if found != expected or keys.ended:
        yield f"the lines of order keys have {sorted(found.items())}, the jobs say {sorted(expected.items())}"
    for name, first, others in order_lines(machine.state):
        if list(others) != sorted(others):
            yield f"the line {name!r} is out of order: {others}"
        job = machine.state.jobs.get(first)
        if job is not None and job.status == BLOCKED and others and others[0] < job.order_position[0]:
            yield f"job {others[0]} waits for job {first}, which is newer and BLOCKED"


def _parents_will_notify(machine: StateMachine) -> Iterator[str]:
    """No job stays BLOCKED by mistake: each awaited dependency is unfinished, about to notify it, or redrivable."""
    jobs, dependencies = machine.state.jobs, machine.state.dependencies
    pending = {(ended.job_id, job_id) for ended in dependencies.ended for job_id in dependencies.to_notify(ended)}
    for job in jobs:
        for parent_id in job.parents.waits_for if job.parents and job.status == BLOCKED else ():
            parent = jobs.get(parent_id)
            is_over = parent is None or parent.status in FINISHED
            may_return = has_failed(parent) and job.parents and job.parents.on_failure == "block"
            if is_over and not may_return and (parent_id, job.id) not in pending:
                yield f"job {job.id} waits for job {parent_id}, but will not be notified of its end"


def _places_of_children_are_used(machine: StateMachine) -> Iterator[str]:
    """A step with `at_once` has at most so many children in flight, and exactly so many while a child is BLOCKED.

    Places may stay free only while the next log entry continues an erasure, or an action on the step's children.
    """
    changing = {sweep.group for sweep in machine.state.children.sweeps if sweep.action != "retire"}
    statuses: dict[tuple[int, int], list[Status]] = {}
    for job in machine.state.jobs:
        if job.origin is not None and job.needs_place and job.status not in FINISHED:
            statuses.setdefault((job.origin.group, job.origin.at_once), []).append(job.status)
    for (group, at_once), unfinished in statuses.items():
        in_flight = len(unfinished) - unfinished.count(BLOCKED)
        may_pause = bool(machine.state.erasing) or group in changing
        if in_flight > at_once or (in_flight < min(at_once, len(unfinished)) and not may_pause):
            yield f"the group {group} has {in_flight} of {len(unfinished)} children in flight, but {at_once} places"


def _children_and_parents_go_on(machine: StateMachine) -> Iterator[str]:
    """No job waits for children that have all ended, and a child is kept exactly while its parent may read it."""
    state = machine.state
    planned = {child_id for sweep in state.children.sweeps for child_id in range(sweep.first, sweep.last + 1)}
    needed: set[int] = set()
    for job in state.jobs:
        for name, ranges in groups_of(job).items():
            needed.update(ids_in(ranges) if job.status != CONCLUDED else ())
            if name in awaited_names(job) and not state.children.unfinished(ranges):
                yield f"job {job.id} waits for its children under the step {name}, which have all ended"
    for job in state.jobs:
        is_kept = job.origin is not None and job.origin.is_kept
        if is_kept != (job.id in needed) and not (is_kept and job.id in planned):
            yield f"job {job.id} is {'still' if is_kept else 'not'} kept for its parent"


# -- queues, keys and deadlines --------------------------------------------------------------------


def _queues_are_needed(machine: StateMachine) -> Iterator[str]:
    """Each queue is stored under its name, and has jobs or changed settings; each job's queue is stored."""
    for name, queue in machine.state.queues.items():
        if name != queue.name:
            yield f"queue {queue.name} is stored under the name {name}"
        if not any(queue.counts.values()) and queue.settings == DEFAULTS:
            yield f"queue {queue.name} is stored although it is unused"
    for name in sorted({job.queue for job in machine.state.jobs} - machine.state.queues.keys()):
        yield f"queue {name} has jobs, but it is not stored"


def _finished_jobs_are_ordered(machine: StateMachine) -> Iterator[str]:
    """The finished jobs of a queue are in the order in which they finished, and their next check is scheduled."""
    for queue in machine.state.queues.values():
        for line in queue.finished:
            ended = [job for job_id in line if (job := machine.state.jobs.get(job_id)) is not None]
            # A parent is listed from the time at which no unfinished job depended on it any more, and a child from
            # when it was no longer kept. The parent of such children is listed after them.
            ended = [job for job in ended if not groups_of(job)]
            ended = [job for job in ended if not (job.details and (job.details.is_parent or job.details.origin))]
            for before, after in pairwise(ended):
                if before.finished_index > after.finished_index or before.finished_ms > after.finished_ms:
                    yield f"job {before.id} is listed before job {after.id}, but finished later"
        if queue.kept and not queue.retention_due_ms:
            yield f"queue {queue.name} has finished jobs, but no check of them is scheduled"


def _deletable_bytes_add_up(machine: StateMachine) -> Iterator[str]:
    """The memory counted for the finished jobs that may be deleted equals a recount."""
    state = machine.state
    listed = state.jobs.find([job_id for queue in state.queues.values() for job_id in queue.finished_ids()])
    taken = job_memory.memory_of([job for job in listed if job is not None])
    if taken != state.deletable_bytes:
        yield f"deletable jobs take {taken} bytes, but the counter says {state.deletable_bytes}"


def _accounts_add_up(machine: StateMachine) -> Iterator[str]:
    """The bytes of all queues add up to those of the cluster, and those of a quota's queues to the quota's."""
    state = machine.state
    accounts = state.accounts.by_queue
    taken = sum(account.bytes for account in accounts.values())
    if state.rules.level >= V0_6 and taken != state.taken_bytes:
        yield f"the queues take {taken} bytes, the cluster says {state.taken_bytes}"
    for name, account in accounts.items():
        lines: Sequence[Iterable[int]] = [()] * RETENTION_LISTS
        if name in state.queues:
            lines = state.queues[name].retention_lists
        listed = [job_memory.memory_of([job for job in state.jobs.find(list(line)) if job]) for line in lines]
        if listed != account.finished_bytes or not (account.bytes or name in state.queues):
            yield f"the account of queue {name} has {account.finished_bytes} bytes of finished jobs, not {listed}"
    for pattern, quota in state.accounts.quotas.items():
        own = [account for name, account in accounts.items() if reaches((pattern,), name)]
        taken = sum(account.bytes for account in own)
        taken += sum(job_memory.reserved(job) for job in state.jobs if reaches((pattern,), job.queue))
        taken += sum(size for name, size in state.schedules.memory() if reaches((pattern,), name))
        finished = [sum(account.finished_bytes[line] for account in own) for line in range(RETENTION_LISTS)]
        if (taken, finished, len(own)) != (quota.bytes, quota.finished_bytes, len(quota.queues)):
            yield f"the queues of the quota {pattern} take {taken} bytes, but the counter says {quota.bytes}"


def _places_are_current(machine: StateMachine) -> Iterator[str]:
    """Only unfinished jobs have returned, each index has a job at its place, and moved jobs are listed by id."""
    state = machine.state
    for job_id, _ in state.jobs.places:
        if (job := state.jobs.get(job_id)) is None or job.status in FINISHED:
            yield f"job {job_id} has ended, but still has a place"
    for queue in state.queues.values():
        for ready in parts_of(queue):
            for _, _, (_, place) in places_in(ready):
                if (job := state.jobs.get(int(place))) is not None and place != state.jobs.place_of(job):
                    yield f"job {job.id} is indexed at {place}, but its place is {state.jobs.place_of(job)}"
        ids = [job.id for job in state.jobs if job.status == QUEUED and job.queue == queue.name]
        has_moved = any(state.jobs.place_of(state.jobs[job_id]) != job_id for job_id in ids)
        if has_moved and (list(queue.ready.ids()) != ids or queue.ready.oldest() != ids[0]):
            yield f"queue {queue.name} does not list its ready jobs {ids} in the order of their ids"


def _searches_are_current(machine: StateMachine) -> Iterator[str]:
    """Each cached search among a queue's ready jobs holds exactly the jobs that match the search now."""
    for queue in machine.state.queues.values():
        ready = [job for job in machine.state.jobs if job.status == QUEUED and job.queue == queue.name]
        for part in parts_of(queue):
            keyed = isinstance(part, FairQueue)
            for search, index in (part.tags if isinstance(part, FairQueue) else part).searches.indexes.items():
                ranks: list[Any] = []
                for each in index.parts.values():
                    ranks += each if isinstance(each, PriorityLists) else chain(*each.rows.values())
                expected = [job.id for job in ready if search.fits(job) and (job.group_keys is not None) == keyed]
                if index.seen is None and sorted([int(place) for _, place in ranks]) != expected:
                    yield f"a search for {search} in queue {queue.name} does not match the expected jobs {expected}"


def _rate_limits_hold(machine: StateMachine) -> Iterator[str]:
    """A queue has a token bucket if it has a rate limit; buckets are never overdrawn, and refilled in time."""
    for queue in machine.state.queues.values():
        if (queue.bucket is not None) != (queue.settings.rate_milli > 0):
            yield f"queue {queue.name} has {'no' if queue.bucket is None else 'a'} token bucket, against its settings"
        if queue.bucket is not None and queue.bucket.parts < 0:
            yield f"queue {queue.name} has delivered more than its rate allows"
        if queue.refill_due_ms != queue.opens_ms:
            yield f"queue {queue.name} may deliver again at another time than {queue.refill_due_ms}"
    for queue, limiter in limiters(machine.state):
        if limiter.is_forgettable:
            yield f"limit key {limiter.key} of queue {queue.name} is stored although it is unused"
        if limiter.bucket is not None and limiter.bucket.parts < 0:
            yield f"limit key {limiter.key} of queue {queue.name} has delivered more than its rate allows"


def _balances_are_bounded(machine: StateMachine) -> Iterator[str]:
    """No balance of cost has a surplus or a debt of more than an hour's rate, and no pause is longer than that."""
    state = machine.state
    for owner in (*state.queues.values(), *state.shared_limits, *(limiter for _, limiter in limiters(state))):
        budget = owner.budget
        surplus_max = budget.rate_milli * constants.DEBT_MS_MAX if budget and state.rules.refunds_are_whole else 0
        if budget is not None and (
            budget.spent < -surplus_max or budget.opens_ms > state.now_ms + constants.DEBT_MS_MAX
        ):
            yield f"{budget} is out of bounds"


def _shared_limits_hold(machine: StateMachine) -> Iterator[str]:
    """For each queue and job weight, a shared limit's gate follows its line or, before level 8, its room."""
    for limit in machine.state.shared_limits:
        for weight, queue, limiter in limit.places:
            has_room = not any(limit.reasons(weight, machine.now_ms))
            if machine.state.rules.limits_give_permits:
                has_room = not machine.state.waitlists.hides(limit.name, queue, weight)
            if has_room != (limiter.available > 0):
                held_back = "holds back" if has_room else "lets through"
                yield f"shared limit {limit.name} {held_back} jobs with weight {weight} of queue {queue}"


def _push_targets_are_current(machine: StateMachine) -> Iterator[str]:
    """The index `state.pushed` has the current settings of exactly the queues with a push URL."""
    settings = {name: queue.settings for name, queue in machine.state.queues.items() if queue.settings.push_url}
    if machine.state.pushed != settings:
        yield f"the push targets are of {sorted(settings)}, but {sorted(machine.state.pushed)} are recorded"


def _unique_keys_have_holders(machine: StateMachine) -> Iterator[str]:
    """Each taken unique key without a time window belongs to a job that has the key and a status in the key's scope.

    A key with a window may outlive its job, and stay behind when the job moves to another queue.
    """
    held_in: dict[str, frozenset[Status]] = {"queued": WAITING, "unfinished": WAITING | {IN_PROGRESS}}
    for taken in machine.state.uniques.entries():
        job = machine.state.jobs.get(taken.job_id)
        unique = job.details.unique if job is not None and job.details is not None else None
        if taken.until_ms:
            continue
        if job is None or unique is None or (job.queue, unique.key) != (taken.queue, taken.key):
            yield f"unique key {taken.key} is taken by job {taken.job_id}, which does not name it"
        elif job.status not in held_in.get(unique.scope, ()):
            yield f"unique key {taken.key} ({unique.scope}) is taken by job {job.id}, which is {job.status}"


def _slots_ascend(machine: StateMachine) -> Iterator[str]:
    """A schedule's planned run times ascend up to `planned_ms`, and the first has a timer; a paused one has none."""
    for schedule in machine.state.schedules:
        name, slots = schedule.name, schedule.slots
        if list(slots) != sorted(set(slots)) or (slots and slots[-1] != schedule.planned_ms):
            yield f"schedule {name} has the slots {slots}, planned up to {schedule.planned_ms}"
        if schedule.paused and slots:
            yield f"schedule {name} is paused, but has slots"
        if bool(slots) != (schedule.due_ms > 0) or (slots and schedule.due_ms < slots[0]):
            yield f"schedule {name} has the slots {slots}, but it is due at {schedule.due_ms}"


def _next_due_is_the_earliest(machine: StateMachine) -> Iterator[str]:
    """`next_due_ms` is the earliest of all deadlines, apart from those that the pause after a restore stops."""
    state = machine.state
    stopped = (state.due, state.expiries, state.queue_expiries, state.schedules.due) if state.paused_ms else ()
    times = [due_ms for each in state.timers if each not in stopped for due_ms, _ in each]
    times += [machine.now_ms for _ in (*state.dependencies.ended, *state.switching, *state.children.sweeps)]
    times += [machine.now_ms] if state.erasing or 0 < state.erased_index == state.index else []
    earliest_ms = min(times, default=None)
    if machine.due_from_ms() > (earliest_ms or NEVER_MS) or machine.next_due_ms() != earliest_ms:
        yield f"the next change is due at {machine.next_due_ms()}, the earliest at {earliest_ms}"


def _labels_are_bounded(machine: StateMachine) -> Iterator[str]:
    """The labels of each queue are within the limits for their number and total length."""
    for queue in machine.state.queues.values():
        labels = queue.settings.labels
        chars = sum(len(name) + len(value) for name, value in labels.items())
        if len(labels) > constants.LABELS_MAX or chars > constants.LABELS_CHARS_MAX:
            yield f"queue {queue.name} has {len(labels)} labels with {chars} characters"


# -- limits and deduplication ----------------------------------------------------------------------


def _limits_hold(machine: StateMachine) -> Iterator[str]:
    """Queues, schedules and sessions are within their limits."""
    for n, n_max, what in (
        (len(machine.state.queues), constants.QUEUES_MAX, "queues are kept"),
        (len(machine.state.schedules), constants.SCHEDULES_MAX, "schedules are kept"),
        (len(machine.state.shared_limits.defined), constants.SHARED_LIMITS_MAX, "shared limits are kept"),
        (len(machine.sessions.dump()), constants.SESSIONS_MAX, "sessions are remembered"),
    ):
        if n > n_max:
            yield f"{n} {what}, the limit is {n_max}"


def _sessions_are_consistent(machine: StateMachine) -> Iterator[str]:
    """A session lists each applied batch once, and none below `done_below`."""
    for session in machine.sessions.dump():
        for number, n in Counter(session.applied).items():
            if n > 1:
                yield f"session {session.id} has applied batch {number} twice"
            if number < session.done_below:
                yield f"session {session.id} lists batch {number}, all below {session.done_below} are settled"


def _idempotency_keys_are_ordered(machine: StateMachine) -> Iterator[str]:
    """Idempotency-Keys are ordered by age, those of a session by number, and their total weight equals a recount.

    The limit may be exceeded only by the last key's session and stored response, whose size was not known in advance.
    Keys stay when the limit is lowered, so from level 6 on this checks its upper bound, and the model checks the rest.
    """
    remembered, sessions = machine.keys.dump(), machine.keys.dump_sessions()
    for before, after in pairwise(remembered):
        if before.since_ms > after.since_ms:
            yield f"key {before.key} is listed before the older key {after.key}"
    for session in sessions:
        numbers = [session.awaited, *(each.number for each in session.keys)]
        if numbers != sorted(numbers):
            yield f"session {session.name} awaits answers from {numbers[0]} on, and has the keys {numbers[1:]}"
        remembered += session.keys
    weight = sum(each.weight for each in remembered) + len(sessions) * SESSION_BYTES
    if weight != machine.keys.weight:
        yield f"keys weigh {weight}, but are counted as {machine.keys.weight}"
    unknown = max([listed_bytes(each.receipt) for each in remembered], default=0) + SESSION_BYTES * bool(sessions)
    most = constants.KEYS_BYTES_MAX if machine.state.rules.idempotency_counts_bytes else weight_max(machine.state)
    if weight - unknown > most:
        yield f"keys weigh {weight}, more than {most}"


# -- indexes in words ------------------------------------------------------------------------------
# The entries of all indexes and timers, as they are and as they should be.


def entries(state: State) -> Iterator[str]:
    """Describe each actual entry of the state's indexes and timers as a line of text, for comparison."""
    for queue in state.queues.values():
        for ready in parts_of(queue):
            for what, group_keys, (priority, place) in places_in(ready):
                yield f"job {int(place)} ready in {queue.name} at {priority} by {_index_name(what, group_keys)}"
        yield from (f"job {job_id} finished in {queue.name}" for line in queue.finished for job_id in line)
        yield from (f"job {job_id} spared in {queue.name}" for line in queue.spared for job_id in line)
    yield from (f"job {job_id} due at {due_ms}" for due_ms, job_id in state.due)
    yield from (f"job {job_id} expires at {due_ms}" for due_ms, job_id in state.expiries)
    for queue in state.queues.values():
        waits = queue.first_waits or ()
        yield from (f"job {job_id} of queue {queue.name} has waited since {ready_ms}" for ready_ms, job_id in waits)
        yield from (
            f"{jobs} jobs of queue {queue.name} are ready since {at_ms}"
            for span in queue.ready_times._spans.values()
            for at_ms, jobs in span.items()
        )
        yield from _demand_entries(queue.name, queue.demand)
        yield from (f"job {job_id} is leased in queue {queue.name}" for job_id in queue.leased)
    yield from (f"queue {name} expires a job at {due_ms}" for due_ms, name in state.queue_expiries)
    yield from (f"queue {name} checked at {due_ms}" for due_ms, name in state.retention)
    yield from (f"queue {name} refilled at {due_ms}" for due_ms, name in state.refills)
    yield from (f"limit key {key} of queue {name} refilled at {due_ms}" for due_ms, (name, key) in state.key_refills)
    yield from (f"schedule {name} due at {due_ms}" for due_ms, name in state.schedules.due)
    yield from (f"unique key {name!r} until {due_ms}" for due_ms, name in state.uniques.windows)
    for queue, limiter in limiters(state):
        if limiter.has_jobs:
            yield _of_limit_key(queue.name, limiter.key, limiter.held, sum(limiter.ready.values()))
    yield from (f"shared limit {name} refilled at {due_ms}" for due_ms, name in state.shared_limits.refills)
    for limit in state.shared_limits:
        yield _of_shared_limit(limit.name, limit.in_use, {each[:2]: each[2].jobs for each in limit.places})
    yield from _relations(state)


def _demand_entries(queue: str, demand: Demand) -> Iterator[str]:
    yield from (f"{jobs} jobs of queue {queue} are due in slot {slot}" for slot, jobs in demand.due.items())
    yield from (f"queue {queue} has {share} of shared limit {name}" for name, share in demand.shares.items())


def _expected_demands(state: State) -> dict[str, Demand]:
    """Count the jobs of each queue anew."""
    demands = {name: Demand() for name in state.queues}
    for job in state.jobs:
        if job.status == SCHEDULED:
            demands[job.queue].count_scheduled(job, 1)
        elif job.status in {QUEUED, IN_PROGRESS} and job.group_keys is not None and job.group_keys.shared:
            demands[job.queue].count_shared(job.group_keys, 1).leased += job.status == IN_PROGRESS
    return demands


def _relations(state: State) -> Iterator[str]:
    for parent_id, _ in state.dependencies._children:
        yield from (f"job {job_id} depends on job {parent_id}" for job_id in state.dependencies.children(parent_id))
        if state.dependencies.is_needed(parent_id):
            yield f"job {parent_id} needed"
    for name, group in state.children._groups.items():
        for kind in ("unfinished", "concluded", "failed"):
            yield from (f"job {job_id} {kind} in the group {name}" for job_id in getattr(group, kind))
        for kind in ("in_flight", "blocked") if group.window else ():
            yield from (f"job {job_id} {kind} in the group {name}" for job_id in getattr(group.window, kind))


def expected_entries(state: State) -> Iterator[str]:
    """Describe each entry that the state's indexes and timers should have as a line of text, for comparison."""
    for job in state.jobs:
        yield from _expected_of(state, job)
    held = Counter((job.queue, job.limit_key) for job in state.jobs if job.status == IN_PROGRESS and job.limit_key)
    ready = Counter((job.queue, job.limit_key) for job in state.jobs if job.status == QUEUED and job.limit_key)
    yield from (_of_limit_key(*of, held[of], ready[of]) for of in held.keys() | ready.keys())
    yield from _expected_limits(state)
    unfinished = [job.parents for job in state.jobs if job.parents and job.status not in FINISHED]
    yield from (f"job {parent_id} needed" for parent_id in {each for parents in unfinished for each in parents.ids})
    queues = state.queues.values()
    yield from (f"queue {each.name} checked at {each.retention_due_ms}" for each in queues if each.retention_due_ms)
    yield from (f"queue {each.name} refilled at {each.refill_due_ms}" for each in queues if each.refill_due_ms)
    yield from (f"queue {each.name} expires a job at {each.expiry_due_ms}" for each in queues if each.expiry_due_ms)
    since = Counter((job.queue, job.ready_ms) for job in state.jobs if job.status == QUEUED)
    yield from (f"{jobs} jobs of queue {name} are ready since {at_ms}" for (name, at_ms), jobs in since.items())
    for name, demand in _expected_demands(state).items():
        yield from _demand_entries(name, demand)
    yield from (f"job {job.id} is leased in queue {job.queue}" for job in state.jobs if job.status == IN_PROGRESS)
    for queue, limiter in limiters(state):
        if limiter.due_ms:
            yield f"limit key {limiter.key} of queue {queue.name} refilled at {limiter.due_ms}"
    yield from (f"schedule {each.name} due at {each.due_ms}" for each in state.schedules if each.due_ms)
    taken = [(name_of(each.queue, each.key), each.until_ms) for each in state.uniques.entries()]
    yield from (f"unique key {name!r} until {until_ms}" for name, until_ms in taken if until_ms)


def _expected_limits(state: State) -> Iterator[str]:
    units: Counter[str] = Counter()
    places: dict[str, Counter[tuple[int, str]]] = {name: Counter() for name in state.shared_limits.defined}
    for job in state.jobs:
        if job.group_keys is not None and job.group_keys.shared and job.status in {QUEUED, IN_PROGRESS}:
            units[job.group_keys.shared] += job.group_keys.weight if job.status == IN_PROGRESS else 0
            places.setdefault(job.group_keys.shared, Counter())[job.group_keys.weight, job.queue] += 1
    yield from (_of_shared_limit(name, units[name], dict(sorted(places[name].items()))) for name in places)
    due = [(each.name, each.due_ms) for each in state.shared_limits]
    yield from (f"shared limit {name} refilled at {due_ms}" for name, due_ms in due if due_ms)


def _expected_of(state: State, job: Job) -> Iterator[str]:
    if job.status == QUEUED:
        queue = state.queues[job.queue]
        if queue.first_waits is not None and queue.expiry_applies_to(job):
            yield f"job {job.id} of queue {job.queue} has waited since {job.ready_ms}"
        found_by: list[What] = [job.ready_type, *tags_of(job)]
        for what in found_by:
            yield f"job {job.id} ready in {job.queue} at {job.priority} by {_index_name(what, job.group_keys)}"
    elif job.status in FINISHED:
        is_retiring = any(sweep.action == "retire" and sweep.first == job.id for sweep in state.children.sweeps)
        if not (state.dependencies.is_needed(job.id) or (job.origin and job.origin.is_kept) or is_retiring):
            children = (
                state.jobs.some(state.dependencies.children(job.id)) if state.rules.redrivable_jobs_keep_parents else []
            )
            is_spared = any(child.status != CONCLUDED for child in children)
            yield f"job {job.id} {'spared' if is_spared else 'finished'} in {job.queue}"
    elif job.status != BLOCKED:
        yield f"job {job.id} due at {job.due_ms}"
    if job.status in WAITING and job.details is not None and job.details.expires_ms:
        yield f"job {job.id} expires at {job.details.expires_ms}"
    if job.origin is not None:
        yield from (f"job {job.id} {kind} in the group {job.origin.group}" for kind in _kinds_of_child(job))
    for parent_id in job.parents.ids if job.parents else ():
        yield f"job {job.id} depends on job {parent_id}"


def _kinds_of_child(job: Job) -> list[str]:
    """The names of the indexes of its group that have a child."""
    if has_failed(job):
        return ["failed"]
    if job.status == CONCLUDED:
        return ["concluded"]
    if not job.needs_place:
        return ["unfinished"]
    return ["unfinished", "blocked" if job.status == BLOCKED else "in_flight"]


def _index_name(what: What, group_keys: GroupKeys | None) -> str:
    name = f"{what.name}={what.value}" if isinstance(what, Tag) else what
    if group_keys is None:
        return f"{name}"
    shared = f" and {group_keys.weight} units of {group_keys.shared}" if group_keys.shared else ""
    return f"{name} with the keys {group_keys.fairness}, {group_keys.limit}{shared}"


def _of_limit_key(queue: str, key: str, held: int, ready: int) -> str:
    return f"limit key {key} of queue {queue} with {held} leased and {ready} ready jobs"


def _of_shared_limit(name: str, in_use: int, jobs: dict[tuple[int, str], int]) -> str:
    """Describe a shared limit's usage as text. `jobs` counts its ready and leased jobs by (weight, queue)."""
    return f"shared limit {name} with {in_use} units in use and the jobs {jobs}"


def parts_of(queue: Queue) -> tuple[ReadyJobs | FairQueue, ...]:
    """The queue's indexes of ready jobs: one for jobs without group keys and, if present, one for jobs with them."""
    return (queue.ready.plain, queue.ready) if isinstance(queue.ready, FairQueue) else (queue.ready,)


def places_in(ready: ReadyJobs | FairQueue) -> Iterator[tuple[What, GroupKeys | None, Rank]]:
    """Every index entry of ready jobs: (type or tag, group_keys, `(priority, place)`)."""
    jobs = ready.plain.jobs if isinstance(ready, FairQueue) else ready.jobs
    tags: Sharded[Tag, Any] = ready.tags._by_tag if isinstance(ready, FairQueue) else ready.tags
    found: Iterable[tuple[What, Any]] = chain(ready.types.items(), ready._few.items(), tags.items())
    for what, held in found:
        if isinstance(held, TypeQueue):
            yield from ((what, row.group_keys, rank) for row in held.rows.values() for rank in row)
        elif isinstance(held, PriorityLists):
            yield from ((what, None, rank) for rank in held)
        else:
            yield from (
                (what, job.group_keys, (job.priority, jobs.place_of(job))) for job in jobs.some(list(ids_of(held)))
            )


def order_lines(state: State) -> Iterator[tuple[str, int, tuple[int, ...]]]:
    """Yield the waiting line of each order key, as (name, id of the first job, ids of the jobs behind it)."""
    lines = state.order_keys._waitlists.items()
    return ((name, line.first, tuple(each_of(line.others))) for name, line in lines)


def limiters(state: State) -> Iterator[tuple[Queue, KeyLimiter]]:
    """Every limiter of a limit key, with its queue."""
    for queue in state.queues.values():
        if isinstance(queue.ready, FairQueue):
            yield from ((queue, limiter) for limiter in queue.ready.keys.limiters.values())


INVARIANTS: Final[tuple[Callable[[StateMachine], Iterator[str]], ...]] = (
    _ids_ascend,
    _counts_add_up,
    _memory_adds_up,
    _indexes_match,
    _ready_jobs_are_ordered,
    _open_keys_hold_back_nothing,
    _sorted_lists_ascend,
    _places_are_current,
    _parked_jobs_are_indexed,
    _suspects_are_counted,
    _margin_adds_up,
    _tokens_are_unique,
    _attempts_are_bounded,
    _times_have_passed,
    _due_times_match_status,
    _grace_is_for_leased_jobs,
    _cancel_requests_are_for_leased_jobs,
    _histories_are_bounded,
    _dead_letters_have_moved,
    _jobs_wait_for_their_parents,
    _failed_jobs_have_one_cleanup,
    _order_keys_have_one_line,
    _parents_will_notify,
    _places_of_children_are_used,
    _children_and_parents_go_on,
    _queues_are_needed,
    _finished_jobs_are_ordered,
    _deletable_bytes_add_up,
    _accounts_add_up,
    _searches_are_current,
    _rate_limits_hold,
    _balances_are_bounded,
    _shared_limits_hold,
    _push_targets_are_current,
    _unique_keys_have_holders,
    _slots_ascend,
    _next_due_is_the_earliest,
    _labels_are_bounded,
    _limits_hold,
    _sessions_are_consistent,
    _idempotency_keys_are_ordered,
)
