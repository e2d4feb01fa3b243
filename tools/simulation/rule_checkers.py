"""Checks rules of the queue at each position of the log by counting, without using the code of the queue."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from copy import copy
from itertools import groupby, takewhile
from operator import itemgetter

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DEAD, FINISHED, IN_PROGRESS, QUEUED, GroupKeys, Job
from cqueue.server.core.types.operations import (
    Conclude,
    Dequeue,
    DropLimit,
    DropQuota,
    Fail,
    Idempotent,
    Operation,
    Plan,
    Planned,
    Release,
    Scoped,
    SetLimit,
    SetQueue,
    Spawn,
    Update,
)
from cqueue.server.core.types.results import Dequeued, Result
from cqueue.server.core.types.settings import NO_OVERRIDE, QueueSettings
from cqueue.server.node import cron

TAG = "schedule"
"""The tag of jobs from schedules; its value is the schedule's name."""

Operations = Sequence[Operation]
Results = Sequence[Result]
"""The results of the log entry that was just applied; empty if the entry was skipped as a repetition."""


class Slots:
    """Checks that each planned run time ("slot") of a schedule gets exactly one job, unless a policy skips it.

    first_id: the first job id that the next entry can assign. _seen: (schedule, slot) of all slots that had a job.
    _planned: all plans seen; a repeated one is ignored.
    """

    def __init__(self) -> None:
        self.first_id = 1
        self._seen: set[tuple[str, int]] = set()
        self._planned: set[Planned] = set()

    def check(self, machine: StateMachine, operations: Operations, _results: Results) -> Iterator[str]:
        """Yield the violations of an entry with these operations, which was just applied."""
        first_id, self.first_id = self.first_id, machine.state.next_id
        for job_id in machine.state.jobs.ids(first_id, self.first_id):
            job = machine.state.jobs.get(job_id)
            if job is not None and TAG in job.tags and job.details is not None and job.details.slot_ms:
                slot = job.tags[TAG], job.details.slot_ms
                if slot in self._seen:
                    yield f"job {job_id} is the second one of slot {slot}"
                self._seen.add(slot)
        for operation in operations:
            for planned in operation.plans if isinstance(operation, Plan) else ():
                if planned not in self._planned:
                    self._planned.add(planned)
                    yield from _left_out(machine, planned)


def _left_out(machine: StateMachine, planned: Planned) -> Iterator[str]:
    """Yield violations for a plan's run times: only missed runs beyond the schedule's `missed_max` may be left out."""
    schedule, last_ms = machine.state.schedules.get(planned.name), planned.slots[-1]
    if schedule is None or (schedule.changed_index, schedule.planned_ms) != (planned.changed_index, last_ms):
        return
    settings = schedule.settings
    of_rule = list(takewhile(lambda slot_ms: slot_ms <= last_ms, cron.slots(settings.rule, planned.after_ms)))
    if not set(planned.slots) <= set(of_rule):
        yield f"schedule {planned.name} has slots that its rule does not have: {planned}"
    for slot_ms in sorted(set(of_rule) - set(planned.slots)):
        row_ms = schedule.came_up_ms if slot_ms > schedule.came_up_ms else 0
        made_up_for = schedule.missed_before(slot_ms) + sum(row_ms < each < slot_ms for each in planned.slots)
        if slot_ms + constants.OCCURRENCE_LATE_MS >= machine.now_ms or made_up_for < settings.missed_max:
            yield f"schedule {planned.name} leaves out its slot {slot_ms}: {planned}"


class OrderChecker:
    """Checks that jobs with the same order key are handed out one at a time, by id.

    A job whose attempt failed, or whose lease expired, holds back the others until it has finished or left the queue;
    one that was released does not. Redriven and moved jobs join at any time, so newer ones may be handed out earlier.

    _begun: {(queue, order key): the unfinished job that was handed out last}.
    """

    def __init__(self) -> None:
        self._begun: dict[tuple[str, str], int] = {}

    def check(self, machine: StateMachine, operations: Operations, results: Results) -> Iterator[str]:
        """Yield the violations of an entry with these operations and results, which was just applied."""
        plain = [each.operation if isinstance(each, Idempotent) else each for each in operations]
        moved = {job_id for each in plain if isinstance(each, Update) and each.changes.queue for job_id in each.ids}
        gone = moved.union(machine.state.finished_now)
        self._begun = {
            (queue, key): job_id
            for (queue, key), job_id in self._begun.items()
            if job_id not in gone and machine.state.jobs[job_id].queue == queue and machine.state.jobs[job_id].attempt
        }
        for operation, result in zip(operations, results, strict=True):
            if isinstance(result, Dequeued) and not isinstance(operation, Idempotent):
                for job in result.jobs:
                    if job.order_key:
                        yield from self._hand_out(machine, job)
        self._forget_erased(machine)

    def _forget_erased(self, machine: StateMachine) -> None:
        """An erasure takes effect at the end of its entry, so it can delete a job that this entry has delivered."""
        self._begun = {key: job_id for key, job_id in self._begun.items() if machine.state.jobs.get(job_id)}

    def _hand_out(self, machine: StateMachine, job: Job) -> Iterator[str]:
        key = job.queue, job.order_key
        begun = self._begun.get(key, job.id)
        if begun != job.id:
            yield f"job {job.id} was delivered before job {begun} with the order key {key} had finished"
        if key not in self._begun:
            alike = [other for other in machine.state.jobs if (other.queue, other.order_key) == key]
            place = job.cleanup.failed_id or job.id  # a clean-up takes the place of the job that has failed
            earlier = [other.id for other in alike if other.id < place and other.status not in FINISHED]
            skipped = [job_id for job_id in earlier if not _joined_later(machine.state.jobs[job_id])]
            if skipped:
                yield f"job {job.id} with the order key {key} was delivered before the jobs {skipped}"
        self._begun[key] = job.id


def _joined_later(job: Job) -> bool:
    """Whether a job was redriven or may have been moved, as far as its history still tells."""
    details = job.details
    return details is not None and (
        details.changes_forgotten > 0
        or any(each.event in {"redrive", "dead_letter", "update"} for each in details.changes)
    )


class Unfinished:
    """Checks that jobs which change their queue are never lost.

    - A job that is not finished stays in the queue, until an entry finishes or purges it.
    - A job dies only in a queue without a dead-letter queue, or if that cannot be created.
    - A consumer gets jobs only from the queues that it named.

    _ids: the jobs that were not finished after the previous entry.
    """

    def __init__(self) -> None:
        self._ids: set[int] = set()

    def check(self, machine: StateMachine, operations: Operations, results: Results) -> Iterator[str]:
        """Yield the violations of an entry with these operations and results, which was just applied."""
        jobs = list(machine.state.jobs)
        unfinished = {job.id for job in jobs if job.status not in FINISHED}
        for job_id in sorted(self._ids - unfinished - set(machine.state.finished_now)):
            yield f"job {job_id} was lost before it finished"
        self._ids = unfinished
        plain = [each.operation if isinstance(each, Idempotent) else each for each in operations]
        # The entry may have set the dead-letter queue just now, or deleted the quota that kept the job out.
        if not any(isinstance(each, SetQueue | DropQuota) for each in plain):
            for job in jobs:
                if (
                    job.status == DEAD
                    and job.finished_index == machine.applied_index
                    and not (job.cleanup.failed_id or (job.cleanup.job_id and job.is_dead_letter))  # these never move
                    and _could_move(machine, job)
                    and not _meets_other_quota(machine, job)
                ):
                    yield f"job {job.id} is dead in the queue {job.queue}, which has a dead-letter queue"
        for operation, result in zip(plain, results, strict=True):
            if isinstance(operation, Dequeue) and isinstance(result, Dequeued):
                queues = operation.queues
                others = [job for job in result.jobs if job.queue not in queues]
                yield from (f"job {job.id} of {job.queue} was delivered to a consumer of {queues}" for job in others)


def _meets_other_quota(machine: StateMachine, job: Job) -> bool:
    """Whether the job's dead-letter queue has a quota that may keep the job out. The model checks whether it did."""
    accounts, target = machine.state.accounts, machine.state.queues[job.queue].settings.dead_letter_queue
    return not set(accounts.quotas_of(target)) <= set(accounts.quotas_of(job.queue))


def _could_move(machine: StateMachine, job: Job) -> bool:
    queues = machine.state.queues
    next_of = {name: queue.settings.dead_letter_queue for name, queue in queues.items()}
    name = next_of[job.queue]
    passed = [name]
    while (following := next_of.get(passed[-1], "")) not in passed:
        passed.append(following)
    comes_back = job.queue in passed and machine.state.rules.dead_letter_cycles_are_refused
    return name not in {"", job.queue} and not comes_back and (name in queues or len(queues) < constants.QUEUES_MAX)


class SharedLimits:
    """Checks limits that jobs of several queues share, by counting units.

    - When a job is handed out, no more units of its limit are in use than allowed, unless no other job uses any.
    - In any period, no more units are handed out than the rate allows, plus one burst. The last job may be heavier.

    _paid: {limit: (time, units) of each job since its settings changed}; a refund has negative units.
    """

    def __init__(self) -> None:
        self._paid: dict[str, list[tuple[int, int]]] = {}

    def refund(self, now_ms: int, group_keys: GroupKeys) -> None:
        """Refund a job's units to its shared limit, because the job was released before a handler began it."""
        self._paid.setdefault(group_keys.shared, []).append((now_ms, -group_keys.weight))

    def check(
        self, machine: StateMachine, operations: Sequence[Operation], leased: list[Job], new: list[Job]
    ) -> Iterator[str]:
        """Yield an entry's violations. `leased` has all leased jobs, and `new` those that it handed out, in order."""
        changed = {each.limit for each in operations if isinstance(each, SetLimit | DropLimit)}
        self._paid = {name: paid for name, paid in self._paid.items() if name not in changed}
        for job in new:
            group_keys = job.group_keys
            limit = None if group_keys is None else machine.state.shared_limits.defined.get(group_keys.shared)
            if group_keys is None or limit is None or limit.name in changed:
                continue
            most, rate_milli = limit.settings.max_in_progress, limit.settings.rate_milli
            weights = [
                each.group_keys.weight
                for each in leased
                if each.group_keys is not None and each.group_keys.shared == limit.name
            ]
            if 0 < most < sum(weights) and len(weights) > 1:
                yield f"{sum(weights)} units of the shared limit {limit.name} are in use, the limit is {most}"
            burst = limit.settings.rate_burst or max(1, rate_milli // 1_000)
            paid = self._paid.setdefault(limit.name, [])
            for since_ms, units in _too_fast(
                [*paid, (machine.now_ms, min(group_keys.weight, burst))], rate_milli, burst
            ):
                yield f"{units} units of the shared limit {limit.name} were delivered since {since_ms}"
            paid.append((machine.now_ms, group_keys.weight))


def _too_fast(paid: list[tuple[int, int]], rate_milli: int, burst: int) -> Iterator[tuple[int, int]]:
    """Yield (start time, units) for each period up to the last (time, units) in `paid` that exceeds the rate limit."""
    now_ms, units = paid[-1][0], 0
    for since_ms, at_once in groupby(reversed(paid), itemgetter(0)) if rate_milli else ():
        units += sum(each for _, each in at_once)
        if units > burst + (now_ms - since_ms) * rate_milli // 1_000_000:
            yield since_ms, units


Whose = tuple[str, str | None]
"""The jobs that a limit covers: (queue, limit key), or (queue, None) for all jobs of the queue."""


class Policies:
    """Checks after each log entry that jobs were handed out within the concurrency limits, rate limits and fairness.

    - When a job is handed out, no more jobs of its queue or limit key are leased than allowed.
    - In any period, no more jobs are handed out than the rate allows, plus one burst and the jobs that were given back
      as not begun.
    - Limits that jobs of several queues share are kept.
    - A key that always has a ready job is not starved: until it is served, no other key is served more often than their
      weights allow. Where the keys share time, only the model checks their turns. A job does not count as ready while a
      full cluster holds back its type.

    _handed_out: (time, 1) of each job since the settings of its queue changed; a refund has -1.
    _leased: the jobs that were leased before the entry, by lease token.
    _waiting: the ready jobs, as {(id, last lease token): (queue, fairness key)}.
    _passed: for each waiting fairness key, how often each other key was served while it waited.
    _changing: the queues in which a change of the limits had not reached all keys before the entry.
    """

    def __init__(self) -> None:
        self._handed_out: dict[Whose, list[tuple[int, int]]] = {}
        self._leased: dict[int, Job] = {}
        self._passed: dict[tuple[str, str], Counter[str]] = {}
        self._waiting: dict[tuple[int, int], tuple[str, str]] = {}
        self._shared_limits = SharedLimits()
        self._changing: set[str] = set()

    def check(self, machine: StateMachine, operations: Operations, _results: Results) -> Iterator[str]:
        """Yield the violations of an entry with these operations, which was just applied."""
        plain = [each.operation if isinstance(each, Idempotent) else each for each in operations]
        for name in {each.queue for each in plain if isinstance(each, SetQueue)} | self._changing:
            self._reset(name)
        jobs = list(machine.state.jobs)
        leased = [job for job in jobs if job.status == IN_PROGRESS]
        index = machine.applied_index
        new = sorted((job for job in leased if job.started_index == index), key=lambda job: job.lease_token)
        self._note_refunds(machine, plain, leased)
        if new and not self._changing and not any(isinstance(each, SetQueue) for each in plain):
            yield from self._limits(machine, leased, new)
        if machine.state.erased_index == index:  # an erasure refills the buckets of limit keys
            self._handed_out = {whose: times for whose, times in self._handed_out.items() if whose[1] is None}
        self._changing = {queue.name for queue in machine.state.queues.values() if queue.unreached_keys}
        yield from self._shared_limits.check(machine, plain, leased, new)
        ready = [job for job in jobs if job.status == QUEUED and not job.limiter_key]
        ready = [job for job in ready if machine.state.queues[job.queue].settings.fairness_by == "jobs"]
        ready = [job for job in ready if job.type not in machine.state.queues[job.queue].gates.closed_types()]
        dequeues = [each for each in plain if isinstance(each, Dequeue)]
        if not all(each.knows_step_errors for each in dequeues):  # such a consumer must not get jobs with errors
            ready = [job for job in ready if job.ready_type == job.type]
        is_filtered = any(each.types or each.tags for each in dequeues)
        yield from self._turns(machine, ready, new, is_filtered=is_filtered)

    def _note_refunds(self, machine: StateMachine, operations: Operations, leased: list[Job]) -> None:
        """If the entry may have released jobs that no handler began, refund rate tokens for every lease it ended."""
        before, self._leased = self._leased, {job.lease_token: copy(job) for job in leased}
        if not machine.state.rules.unbegun_jobs_use_nothing or not any(map(_may_refund, operations)):
            return
        for job in [job for token, job in before.items() if token not in self._leased]:
            for whose in _all_of(job):
                self._handed_out.setdefault(whose, []).append((machine.now_ms, -1))
            if job.group_keys is not None:
                self._shared_limits.refund(machine.now_ms, job.group_keys)

    def _reset(self, queue: str) -> None:
        self._handed_out = {whose: times for whose, times in self._handed_out.items() if whose[0] != queue}
        self._passed = {who: counts for who, counts in self._passed.items() if who[0] != queue}

    def _limits(self, machine: StateMachine, leased: list[Job], new: list[Job]) -> Iterator[str]:
        held = Counter(whose for job in leased for whose in _all_of(job))
        for job in new:
            if machine.state.queues[job.queue].settings.key_overrides.get(job.limit_key, NO_OVERRIDE).paused:
                yield f"job {job.id} was delivered although its limit key is paused"
            for whose in _all_of(job):
                most, rate_milli, burst = _limits_of(machine.state.queues[job.queue].settings, whose)
                if 0 < most < held[whose]:
                    yield f"{held[whose]} jobs of {whose} are leased, the limit is {most}"
                paid = self._handed_out.setdefault(whose, [])
                paid.append((machine.now_ms, 1))
                for since_ms, jobs in _too_fast(paid, rate_milli, burst):
                    yield f"{jobs} jobs of {whose} were delivered since {since_ms}"

    def _turns(self, machine: StateMachine, ready: list[Job], new: list[Job], *, is_filtered: bool) -> Iterator[str]:
        waiting = {(job.id, job.lease_token): (job.queue, job.fairness_key) for job in ready}
        still_waiting = {who for job, who in waiting.items() if self._waiting.get(job) == who}
        self._waiting = waiting
        self._passed = {who: self._passed[who] if who in self._passed else Counter() for who in still_waiting}
        for job in new:
            self._passed.pop((job.queue, job.fairness_key), None)
            weights = machine.state.queues[job.queue].settings.fairness_weights
            for (queue, key), passed in self._passed.items():
                if queue == job.queue and not is_filtered:
                    passed[job.fairness_key] += 1
                    if passed[job.fairness_key] > weights.get(job.fairness_key, 1) // weights.get(key, 1) + 1:
                        yield f"{job.fairness_key!r} was served again before {key!r} in the queue {queue}"


class Balances:
    """Checks that no job is handed out while one of its limits on cost must be in debt.

    Before each hand-out, the estimates that were paid in any period are at most one burst and the rate of that period.
    An estimate counts as refunded if its lease ended in an entry whose reports may have corrected it.
    From feature level 8 on, a refund may exceed the burst, so it also counts for later periods.

    _paid: (time, cost) of the payments to each limit since any limit was last changed.
    _leased: the jobs that were leased before the entry, by lease token.
    _refunds: the sum of the whole refunds to each limit.
    _was_changing: whether a change of limits had not reached all keys before the entry.
    """

    def __init__(self) -> None:
        self._paid: dict[tuple[str, ...], list[tuple[int, int]]] = {}
        self._leased: dict[int, Job] = {}
        self._was_changing = False
        self._refunds: Counter[tuple[str, ...]] = Counter()

    def check(self, machine: StateMachine, operations: Operations, _results: Results) -> Iterator[str]:
        """Yield the violations of an entry with these operations, which was just applied."""
        plain = [each.operation if isinstance(each, Idempotent | Scoped) else each for each in operations]
        before = self._leased
        self._leased = {job.lease_token: copy(job) for job in machine.state.jobs if job.status == IN_PROGRESS}
        was_changing = self._was_changing
        self._was_changing = any(queue.unreached_keys for queue in machine.state.queues.values())
        refunded = [job for token, job in before.items() if token not in self._leased and any(map(_may_correct, plain))]
        for job in refunded if machine.state.rules.refunds_are_whole else ():
            self._refunds.update(dict.fromkeys(_cost_limits(machine, job), job.cost))
        has_erased = machine.state.erased_index == machine.applied_index  # which refills the balances of limit keys
        if was_changing or has_erased or any(isinstance(each, SetQueue | SetLimit | DropLimit) for each in plain):
            self._paid = {}
            return
        for job in () if machine.state.rules.refunds_are_whole else refunded:
            for name in _cost_limits(machine, job):
                self._paid.setdefault(name, []).append((machine.now_ms, -job.cost))
        for token, job in sorted(self._leased.items()):
            for name, (rate_milli, burst) in _cost_limits(machine, job).items() if token not in before else ():
                paid = self._paid.setdefault(name, [])
                saved = (burst or rate_milli // 1_000) + self._refunds[name]
                for since_ms, cost in _too_fast([*paid, (machine.now_ms, 0)], rate_milli, saved):
                    yield f"job {job.id} was delivered although {name} has paid {cost} since {since_ms}"
                paid.append((machine.now_ms, job.cost))


def _cost_limits(machine: StateMachine, job: Job) -> dict[tuple[str, ...], tuple[int, int]]:
    """The rate in 1,000 s and the burst of each limit on cost that covers a job."""
    queue = machine.state.queues.get(job.queue)
    settings = QueueSettings() if queue is None else queue.settings
    found: dict[tuple[str, ...], tuple[int, int]] = {("queue", job.queue): (settings.cost_milli, settings.cost_burst)}
    if job.limit_key:
        found["key", job.queue, job.limit_key] = settings.key_cost_milli, settings.key_cost_burst
    if job.group_keys is not None and (limit := machine.state.shared_limits.defined.get(job.group_keys.shared)):
        found["shared", limit.name] = limit.settings.cost_milli, limit.settings.cost_burst
    return found


def _may_correct(operation: Operation) -> bool:
    operation = operation.operation if isinstance(operation, Scoped) else operation
    if isinstance(operation, Conclude | Fail):
        return any(each.used is not None for each in operation.jobs)
    return isinstance(operation, Release | Spawn) or _may_refund(operation)


def _may_refund(operation: Operation) -> bool:
    operation = operation.operation if isinstance(operation, Scoped) else operation
    if isinstance(operation, Release):
        return any(each.is_unbegun for each in operation.jobs)
    if isinstance(operation, Spawn):
        return any(each.held is not None and each.held.is_unbegun for each in operation.jobs)
    return isinstance(operation, Dequeue) and operation.key is not None


def _all_of(job: Job) -> tuple[Whose, ...]:
    return ((job.queue, None), (job.queue, job.limit_key)) if job.limit_key else ((job.queue, None),)


def _limits_of(settings: QueueSettings, whose: Whose) -> tuple[int, int, int]:
    """The (maximum of leased jobs, rate per 1,000 s, burst) that applies to a queue or to one of its limit keys."""
    if whose[1] is None:
        most, rate_milli, burst = settings.max_in_progress, settings.rate_milli, settings.rate_burst
    else:
        most, rate_milli, burst = settings.key_max_in_progress, settings.key_rate_milli, settings.key_rate_burst
        own = settings.key_overrides.get(whose[1], NO_OVERRIDE).limits
        if own.max_in_progress is not None:
            most = own.max_in_progress
        if own.rate_milli is not None:
            rate_milli, burst = own.rate_milli, 0
    return most, rate_milli, burst or max(1, rate_milli // 1_000)
