"""Counts a node's metrics since it started: the replica's own, and those its web workers report.

Counts of a worker that has died are kept; its gauges, such as the number of waiting consumers, are dropped. Events of
jobs are counted on the node that received the request, when the batch is applied. Each batch is thus counted once,
whichever node leads, and entries applied again after a restart are not counted. Occurrences belong to no request,
and are counted by the leader. So the sum over all nodes is correct. Nothing depends on these numbers.
"""

from collections.abc import Hashable
from typing import Final

from cqueue.server.core.state.schedules import Schedules
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.structures.grouping import grouped
from cqueue.server.core.types.jobs import CONCLUDED, Job
from cqueue.server.core.types.log_entry import inner_of
from cqueue.server.core.types.operations import EndLease
from cqueue.server.core.types.results import Dequeued, Enqueued, Refusal, Result, Settled
from cqueue.server.core.types.schedules import Outcome
from cqueue.server.node import ipc, metrics
from cqueue.server.node.metrics import LABELS_MAX_DEFAULT, OTHER, Histogram, Series, Tally
from cqueue.server.raft.pysyncobj_base import Epoch
from cqueue.server.replica.proposals import Batch
from cqueue.server.replica.requests import decode_request

_LEADERS: Final[Series] = ("cqueue_raft_leader_changes_total",)
_BY_KEY: Final[Series] = ("cqueue_deduplicated_total", "idempotency_key")
_BY_UNIQUE_KEY: Final[Series] = ("cqueue_deduplicated_total", "unique_key")

_WAITS: Final = "cqueue_job_wait_seconds"
_RUNS: Final = "cqueue_job_run_seconds"
_CONSUMER_WAITS: Final = "cqueue_job_consumer_wait_seconds"
_OTHER: Final = (OTHER, OTHER)


class ReplicaMetrics:
    """The node's metrics.

    _levels: {web worker: its gauges}. _leader: the last known term and leader.
    _of_jobs: {(queue, job type): histograms of waiting and running times}, for the first `labels_max` combinations. All
        later combinations share one pair of histograms.
    """

    def __init__(self) -> None:
        self.labels_max = LABELS_MAX_DEFAULT
        self._of_jobs: dict[tuple[str, str], tuple[Histogram, Histogram]] = {}
        self._counted = Tally()
        self._levels: dict[Hashable, dict[Series, int]] = {}
        self._leader: Epoch | None = None
        self._commits, self._batches, self.journal_syncs, snapshots = (
            self._counted.histogram((name,))
            for name in (
                "cqueue_raft_commit_seconds",
                "cqueue_raft_batch_operations",
                "cqueue_journal_sync_seconds",
                "cqueue_snapshot_seconds",
            )
        )
        self.journal_synced = self.journal_syncs.observe
        self.snapshot_made = snapshots.observe

    def report(self, worker: Hashable, tally: bytes) -> None:
        """Add what a worker has counted since its last report.

        Raises:
            InvalidRequest: `tally` cannot be decoded, or has unknown metrics.
        """
        reported: Tally = decode_request(ipc.REPORT, tally)
        self._counted.add(reported)
        self._levels[worker] = reported.levels

    def forget(self, worker: Hashable) -> None:
        """Drop the gauges of a worker that has disconnected."""
        self._levels.pop(worker, None)

    def encoded(self, schedules: Schedules, now_ms: int) -> bytes:
        """Encode all metrics, including those computed from the schedules now."""
        self._counted.levels = _of_schedules(schedules, now_ms)
        for levels in self._levels.values():
            for series, level in levels.items():
                self._counted.shift(series, level)
        return metrics.encode(self._counted)

    def observe_leader(self, epoch: Epoch) -> None:
        """Count a change of leader. The first known leader is no change; the same leader in a new term is a change."""
        if epoch == self._leader or epoch.leader is None:
            return
        if self._leader is not None:
            self._counted.count(_LEADERS)
        self._leader = epoch

    def count_occurrences(self, outcomes: list[Outcome]) -> None:
        """Count, by outcome, the scheduled runs that became due in an entry that this node applied as the leader."""
        for outcome in outcomes:
            self._counted.count(("cqueue_schedule_slots_total", outcome))

    def batch_applied(self, batch: Batch, results: list[Result], machine: StateMachine, now_s: float) -> None:
        """Count the effects of one of this node's batches, which was just applied."""
        self._commits.observe(now_s - batch.begun_s)
        self._batches.observe(len(batch.operations))
        if machine.keys.repeated:
            self._counted.count(_BY_KEY, machine.keys.repeated)
        has_fenced = False
        handed_out: list[Job] = []
        for result in results:
            if isinstance(result, Settled):
                # `result.job` is set only if the operation was about one job, and was not refused.
                has_fenced = has_fenced or (result.job is None and _fenced(result) > 0)
            elif isinstance(result, Dequeued):
                handed_out += result.jobs
            elif isinstance(result, Enqueued) and result.duplicates:
                self._counted.count(_BY_UNIQUE_KEY, len(result.duplicates))
        if handed_out:
            self._count_waits(handed_out, machine.applied_index)
        if machine.state.finished_now:
            self._count_runs(machine)
        if has_fenced:
            self._count_fenced(batch, results)

    def _count_waits(self, jobs: list[Job], index: int) -> None:
        # A retry has not waited since its enqueue, and a repeated answer (idempotency key) hands out no job again.
        plain: list[Job] = []
        for job in jobs:
            if job.attempt != 1 or job.started_index != index:
                continue
            if (details := job.details) is None or not (details.changes or details.run_at_ms):
                plain.append(job)
            elif not any(change.event == "hand_out" for change in details.changes):
                unblocked = (change.at_ms for change in details.changes if change.event == "unblock")
                since_ms = next(unblocked, details.run_at_ms or job.created_ms)
                self._of(job.queue, job.type)[0].observe((job.started_ms - since_ms) / 1000)
        for (queue, kind), alike in _by_kind(plain):
            self._of(queue, kind)[0].observe_all([job.started_ms - job.created_ms for job in alike], 1000)

    def _count_runs(self, machine: StateMachine) -> None:
        # The entry was this batch, so all jobs it finished were finished by the batch.
        found = machine.state.jobs.stored(machine.state.finished_now)
        concluded = [job for job in found if job.status == CONCLUDED]
        reported_ms = machine.state.ran_now
        for (queue, kind), alike in _by_kind(concluded):
            runs_ms = [job.finished_ms - job.started_ms for job in alike]
            if reported_ms:
                waits_ms = []
                for position, job in enumerate(alike):
                    if (run_ms := reported_ms.get(job.id)) is not None:
                        held_ms = runs_ms[position]
                        runs_ms[position] = run_ms = min(run_ms, held_ms)
                        waits_ms.append(held_ms - run_ms)
                labels = self._labels(queue, kind)
                self._counted.histogram((_CONSUMER_WAITS, *labels)).observe_all(waits_ms, 1000)
            self._of(queue, kind)[1].observe_all(runs_ms, 1000)

    def _labels(self, queue: str, kind: str) -> tuple[str, str]:
        """The labels of a queue and job type: their own, unless too many pairs have labels already."""
        return (queue, kind) if (queue, kind) in self._of_jobs or len(self._of_jobs) < self.labels_max else _OTHER

    def _of(self, queue: str, kind: str) -> tuple[Histogram, Histogram]:
        """The histograms of waiting time and of running time for the jobs of this queue and job type."""
        found = self._of_jobs.get((queue, kind))
        if found is None:
            given = self._labels(queue, kind)
            waits, runs = (self._counted.histogram((name, *given)) for name in (_WAITS, _RUNS))
            found = self._of_jobs[given] = waits, runs
        return found

    def _count_fenced(self, batch: Batch, results: list[Result]) -> None:
        for operation, result in zip(batch.operations, results, strict=True):
            times = _fenced(result)
            if times:
                inner = inner_of(operation)
                verb = "end-lease" if isinstance(inner, EndLease) else type(inner).__name__.lower()
                self._counted.count(("cqueue_fenced_total", verb), times)


def _by_kind(jobs: list[Job]) -> list[tuple[tuple[str, str], list[Job]]]:
    """Group jobs by queue and type."""
    if len(jobs) == 1:
        return [((jobs[0].queue, jobs[0].type), jobs)]
    groups = []
    for kind, of_type in grouped([job.type for job in jobs], jobs):
        by_queue = grouped([job.queue for job in of_type], of_type)
        groups += [((queue, kind), alike) for queue, alike in by_queue]
    return groups


def _of_schedules(schedules: Schedules, now_ms: int) -> dict[Series, int]:
    """Gauges of the active and paused schedules, and of the seconds by which the most overdue scheduled run is late."""
    paused = sum([schedule.paused for schedule in schedules])
    first_ms = min([schedule.slots[0] for schedule in schedules if schedule.slots], default=now_ms)
    return {
        ("cqueue_schedules", "active"): len(schedules) - paused,
        ("cqueue_schedules", "paused"): paused,
        ("cqueue_schedule_oldest_slot_age_seconds",): max(now_ms - first_ms, 0) // 1000,
    }


def _fenced(result: Result) -> int:
    """How many jobs a result refuses because their lease was lost."""
    if not isinstance(result, Settled) or Refusal not in set(map(type, result.outcomes)):
        return 0
    return sum([outcome.code == "lease_lost" for outcome in result.outcomes if isinstance(outcome, Refusal)])
