"""Generates random logs with all features. The simulator's clients choose most of the operations."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import asdict, replace

from cqueue.core.types import constants, log_entry
from cqueue.core.types import operations as ops
from cqueue.core.types.feature_level import ADDITIONS, LEVEL, V0_7, level_of
from cqueue.core.types.jobs import IN_PROGRESS, DependsOn, GroupKeys, Options
from cqueue.core.types.operations import Redrive
from cqueue.core.types.queries import ListJobs
from cqueue.simulation.mutations import replaced
from cqueue.simulation.workload import QUEUES, STEPS, UNIQUES, VALUES, OperationGenerator
from tests.core.driver import Driver, encode

SMALL_CONSTANTS: Final = {
    "CHANGES_KEPT_MAX": 5,
    "DUE_JOBS_MAX": 1,
    "FAILURES_MAX": 4,
    "INDEX_JOBS_MAX": 1,
    "KEYS_WEIGHT_MAX": 120,
    "LOOK_JOBS_MAX": 1,
    "OLD_ERROR_CHARS_MAX": 8,
    "QUEUES_MAX": 4,
    "RESERVE": 2,
    "SCHEDULES_MAX": 2,
    "SHORT_ERROR_CHARS_MAX": 4,
    "SWEEP_JOBS_MAX": 2,
    "UNSEEN_ANSWERS_MAX": 3,
}
"""Limits that a short log can reach. Each log lowers about half of them."""
REACHES: Final = (("*",), ("default",), ("d*", "b"), ("a",))


class Log(NamedTuple):
    """Stamped entries from index 1 on, and the lowered constants with which they are applied."""

    constants: dict[str, int]
    entries: list[bytes]


def random_log(seed: int, levels: Sequence[int], length: int, features: int = LEVEL) -> Log:
    """A log of `length` entries, of which each of `levels` stamps an equal part, in that order.

    features: the level whose operations and fields the log uses, whatever the level of an entry is.
    """
    clients = _Clients(Random(seed))  # noqa: S311 - a seed has to repeat its log
    rng, queue = clients.rng, clients.queue
    lowered = {name: value for name, value in SMALL_CONSTANTS.items() if rng.random() < 0.5}
    if "OLD_ERROR_CHARS_MAX" in lowered:  # Quotas rely on the short form of an error being the shortest.
        lowered["SHORT_ERROR_CHARS_MAX"] = SMALL_CONSTANTS["SHORT_ERROR_CHARS_MAX"]
    with replaced(constants, **lowered):
        for at in range(length):
            queue.level = levels[at * len(levels) // length]
            queue.now_ms += 61_000 if rng.random() < 0.01 else rng.choice((0, 0, 1, 20, 100, 600))
            operations = [_as_of(features, operation) for operation in clients.operations()]
            if queue.level < V0_7:
                operations = list(map(_without_redriven_payload, operations))
            operations.sort(key=log_entry.rank)
            for result in queue.perform(*[each for each in operations if level_of(each) <= features]):
                clients.generator.learn(result)
            clients.generator.learn(queue.machine.query(ListJobs(count=12, newest_first=True)))
    return Log(lowered, queue.log)


def _without_redriven_payload(operation: Any) -> Any:
    """Nodes refuse that payload below level 9. Up to level 6, making room for it could delete the job itself."""
    if isinstance(operation, Redrive):
        return replace(operation, payload=None)
    if hasattr(operation, "operation"):
        return replace(operation, operation=_without_redriven_payload(operation.operation))
    return operation


def fields_after(level: int, kind: type) -> list[str]:
    """The names of the fields that later levels have added to a struct."""
    return [name for added in ADDITIONS if added.kind is kind and added.level > level for name in added.names.split()]


def _as_of(level: int, value: Any) -> Any:
    """An operation, or a part of one, without the fields of later levels."""
    if isinstance(value, list):
        return [_as_of(level, each) for each in value]
    if not isinstance(value, Struct):
        return value
    later = fields_after(level, type(value))
    known = type(value)(**{name: _as_of(level, part) for name, part in asdict(value).items() if name not in later})
    return None if isinstance(known, GroupKeys) and known == GroupKeys() else known


class _Clients:
    """Adds what the simulator's clients lack: the leader's operations, restricted callers, and long lives of a job."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.queue = Driver()
        self.generator = OperationGenerator(rng, with_quotas=rng.random() < 0.3)
        self._number = 0
        self._keyed: list[ops.Operation] = []

    def operations(self) -> list[ops.Operation]:
        """The operations of the next entry."""
        kinds = (self._requests, self._alike, self._about_one_job, self._of_leader, self._limit)
        return self.rng.choices(kinds, (45, 15, 30, 7, 3))[0]()

    def _requests(self) -> list[ops.Operation]:
        return [self._request() for _ in range(self.rng.choice((1, 1, 2, 4)))]

    def _request(self) -> ops.Operation:
        rng, generator, client = self.rng, self.generator, self.rng.randrange(2)
        if self._keyed and rng.random() < 0.04:
            return rng.choice(self._keyed[-5:])
        self._number += 1
        operation = generator.in_session(generator.operation(self._number), client, self._number, is_retry=False)
        if isinstance(operation, ops.Idempotent):
            self._keyed.append(operation)
        # The first client misses all responses to its dequeues, and repeats each dequeue many times.
        number, seen_index = (self._number, len(self.queue.log)) if client else (self._number // 60 * 2, 0)
        return self._restricted(generator.with_key(operation, client, number, seen_index), 0.2)

    def _restricted(self, operation: ops.Operation, share: float) -> ops.Operation:
        if self.rng.random() >= share:
            return operation
        reach = self.rng.choice(REACHES)
        if isinstance(operation, ops.SetQueue | ops.SetSchedule):
            return replace(operation, reach=reach)
        has_scope = isinstance(operation, ops.PerJob) or (isinstance(operation, ops.Enqueue) and self.queue.level > 1)
        return ops.Scoped(reach, operation) if has_scope else operation

    def _alike(self) -> list[ops.Operation]:
        """Several plain operations of one type, which the state machine can apply as one batch."""
        rng, queue = self.rng, self.rng.choice(QUEUES)
        held = [job for job in self.queue.machine.state.jobs if job.status == IN_PROGRESS and job.details is None]
        items = [ops.Conclusion(job.id, job.lease_token, b"1", rng.choice((None, 5))) for job in held[:4]]
        enqueues, dequeues = [ops.Enqueue([ops.NewJob("A", b"1", queue)])], [ops.Dequeue(1, 3_000, None, (queue,))]
        alike = rng.choice(
            (enqueues * 3, dequeues * 3, [ops.Conclude([item]) for item in items], [ops.Conclude(items)])
        )
        share = rng.choice((0, 0, 1))
        alike = [self._restricted(operation, share) for operation in alike]
        return [self._with_key(operation) for operation in alike] if rng.random() < 0.4 else alike

    def _with_key(self, operation: ops.ClientOperation) -> ops.Idempotent:
        """Most keys are new. Some are repeated, or outdated by an earlier request of their session."""
        self._number += 1
        number = max(1, self._number - self.rng.choice((0, 0, 0, 0, 0, 0, 1, 3)))
        return ops.Idempotent(f"{'b' * 16}.{number}", encode(operation), operation, "ann", self.rng.choice((0, number)))

    def _about_one_job(self) -> list[ops.Operation]:
        """An operation that suits the status of a job. Jobs with a history, steps or relatives are preferred."""
        rng = self.rng
        jobs = [job for job in self.queue.machine.state.jobs if job.details and job.status != "CONCLUDED"]
        if not jobs:
            return []
        weights = [1 + 5 * (job.has_steps + job.is_dead_letter + (job.status == IN_PROGRESS)) for job in jobs]
        [job] = rng.choices(jobs, weights)
        ids, lease, step = [job.id], (job.id, job.lease_token), rng.choice((*STEPS[:1], *(job.details.steps or ())))
        unique = job.details.unique or rng.choice(UNIQUES)
        rival = ops.NewJob(rng.choice("ABC"), b"2", job.queue, Options(unique=unique, debounce_ms=0))
        dependent = ops.NewJob("A", b"3", job.queue, Options(depends_on=DependsOn((rng.choice((0, job.id)),))))
        choices = [
            ops.Enqueue([rival, dependent]),
            ops.AnswerStep(ids, step, rng.choice(VALUES)),
            self._restricted(ops.Conclude([ops.Conclusion(*lease, b'"a result"')]), 0.5),
        ]
        if job.status == IN_PROGRESS:
            error = rng.choice(("the disk is full", "the host is unknown"))
            choices += [ops.Fail([ops.FailedAttempt(*lease, error, retryable)]) for retryable in (True, False)]
            choices += [ops.EndLease([ops.EarlyEnd(*lease)]), ops.Release([ops.Held(*lease, 900, step)])]
        else:
            choices += [ops.Redrive(ids), ops.Redrive(ids, step), ops.Cancel(ids)]
            choices += [ops.Update(ids, ops.Changes(from_step=step)), ops.Update(ids, ops.Changes(queue="a"))]
            choices += [ops.Dequeue(3, 3_000, None, (job.queue,), (job.type,), knows_step_errors=True)] * 3
        return [rng.choice(choices)]

    def _of_leader(self) -> list[ops.Operation]:
        if self.rng.random() < 0.1:
            self.queue.now_ms += 4_000
            return [ops.Outage(self.queue.now_ms, 4_000)]
        plans = [
            ops.Planned(
                each.name, each.changed_index, each.planned_ms, (max(each.planned_ms, self.queue.now_ms) + 700,)
            )
            for each in self.queue.machine.state.schedules
        ]
        return [ops.Plan(plans)] if plans else [self._restricted(self.generator._schedule(), 0.3)]

    def _limit(self) -> list[ops.Operation]:
        """Fill the cluster's memory or free it again, or give a queue a dead-letter queue."""
        max_bytes = self.queue.machine.state.taken_bytes + self.rng.choice((0, 2_000, 1_000_000))
        return [self.rng.choice((ops.SetBounds(1_000, max_bytes), self.generator._set_dead_letter_queue()))]
