"""Defines all metrics, counts them in one process, and merges the counts of several.

`METRICS` is the table of names and labels; nothing is counted under other names. The number of label values is bounded:
by the routes, verbs and statuses that exist, and by a setting for queues and for pairs of queue and type, beyond which
all others share the label `OTHER`. Labels never contain job ids or consumer names, which are unbounded. The Prometheus
format is in `cqueue.server.web.routes.metrics`; docs/reference/metrics.md explains the metrics to operators.
"""

from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from typing import Final, Literal

import msgspec
from msgspec import Struct

Series = tuple[str, ...]
"""A metric's name and its label values, in the order of the table."""

SHORT_S: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Histogram bounds for operations of a node, in seconds."""
LONG_S: Final = (0.01, 0.1, 0.5, 1.0, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3_600.0, 21_600.0, 86_400.0)
"""Histogram bounds for jobs and consumers, in seconds."""
SNAPSHOT_S: Final = (0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0)
OPERATIONS: Final = (1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1_000.0)

LABELS_MAX_DEFAULT: Final = 1_000
"""How many queues, and how many pairs of queue and type, have their own labels."""
OTHER: Final = "other"
"""The label that all queues and types share once the limit on distinct labels is reached."""

FENCED_VERBS: Final = ("conclude", "end-lease", "extend", "fail", "progress", "release")
"""Operations that only the holder of a job's lease may perform."""
SLOT_OUTCOMES: Final = ("duplicate", "enqueued", "missed", "overlap", "refused")
"""What can happen when a scheduled time comes due; see `cqueue.server.core.types.schedules.Outcome`."""


@dataclass(frozen=True, slots=True)
class Metric:
    """The definition of one Prometheus metric.

    of: "queue" if the value comes from the replicated state and is the same on every node, otherwise "node".
    bounds: the upper bounds of a histogram's buckets, ascending; the last bucket is unbounded.
    known: the label values that are reported as 0 before anything is counted.
    """

    kind: Literal["counter", "gauge", "histogram"]
    help: str
    labels: tuple[str, ...] = ()
    of: Literal["queue", "node"] = "node"
    bounds: tuple[float, ...] = ()
    known: tuple[tuple[str, ...], ...] = ((),)


def _of_queues(kind: Literal["counter", "gauge"], text: str, *labels: str) -> Metric:
    return Metric(kind, text, ("queue", *labels), of="queue", known=())


def _of_jobs(text: str) -> Metric:
    return Metric("histogram", text, ("queue", "type"), bounds=LONG_S, known=())


METRICS: Final[dict[str, Metric]] = {
    "cqueue_jobs": _of_queues("gauge", "Jobs that are stored.", "state"),
    "cqueue_jobs_enqueued_total": _of_queues("counter", "Jobs that were enqueued."),
    "cqueue_jobs_dequeued_total": _of_queues("counter", "Jobs delivered to consumers, including redeliveries."),
    "cqueue_jobs_concluded_total": _of_queues("counter", "Jobs that were concluded."),
    "cqueue_jobs_failed_total": _of_queues("counter", "Attempts that consumers reported as failed."),
    "cqueue_jobs_retried_total": _of_queues("counter", "Attempts that ended without success and will be retried."),
    "cqueue_jobs_dead_total": _of_queues("counter", "Jobs that became DEAD."),
    "cqueue_leases_expired_total": _of_queues("counter", "Attempts whose lease expired."),
    "cqueue_queue_oldest_job_age_seconds": _of_queues("gauge", "Waiting time of the oldest ready job, or 0."),
    "cqueue_queue_runnable_jobs": _of_queues(
        "gauge", "Jobs that are running, or that could start within a minute given pauses and limits."
    ),
    "cqueue_queue_parked_jobs": _of_queues("gauge", "Jobs that wait because the workers' code cannot continue them."),
    "cqueue_queue_bytes": _of_queues("gauge", "Memory used by the jobs of the queue."),
    "cqueue_quota_used_bytes": Metric(
        "gauge",
        "Memory counted against a quota, excluding finished jobs that can be evicted.",
        ("quota",),
        of="queue",
        known=(),
    ),
    "cqueue_quota_allowed_bytes": Metric("gauge", "The size of a quota.", ("quota",), of="queue", known=()),
    "cqueue_queue_depth_allowed": _of_queues("gauge", "The `max_depth` of the queue, if it has one."),
    "cqueue_queue_paused": _of_queues("gauge", "Whether the queue is paused: 1 or 0."),
    "cqueue_queue_push_failing": _of_queues(
        "gauge", "1 if the queue's webhook is failing, has asked for a pause or is not in --push-hosts; otherwise 0."
    ),
    "cqueue_schedules": Metric(
        "gauge", "Number of schedules.", ("state",), of="queue", known=(("active",), ("paused",))
    ),
    "cqueue_schedule_oldest_slot_age_seconds": Metric(
        "gauge", "Age of the oldest overdue scheduled run, or 0.", of="queue"
    ),
    "cqueue_schedule_slots_total": Metric(
        "counter",
        "Scheduled runs that came due, by outcome.",
        ("outcome",),
        known=tuple((outcome,) for outcome in SLOT_OUTCOMES),
    ),
    "cqueue_fenced_total": Metric(
        "counter",
        "Calls refused because the lease had been lost.",
        ("op",),
        known=tuple((verb,) for verb in FENCED_VERBS),
    ),
    "cqueue_deduplicated_total": Metric(
        "counter",
        "Jobs not added because their unique key was taken, and requests deduplicated by their Idempotency-Key.",
        ("by",),
        known=(("idempotency_key",), ("unique_key",)),
    ),
    "cqueue_job_wait_seconds": _of_jobs("Time from when a job is ready until it is first delivered."),
    "cqueue_job_run_seconds": _of_jobs(
        "Run time of concluded jobs: as their consumer reported it, or else the time since the last delivery."
    ),
    "cqueue_job_consumer_wait_seconds": _of_jobs(
        "Time that concluded jobs were leased but not running; only for jobs whose consumer reported the run time."
    ),
    "cqueue_consumers_waiting": Metric(
        "gauge", "Consumers that wait for a job.", ("transport",), known=(("http",), ("websocket",))
    ),
    "cqueue_http_requests_total": Metric(
        "counter", "HTTP requests that were answered.", ("route", "method", "code"), known=()
    ),
    "cqueue_http_request_duration_seconds": Metric(
        "histogram",
        "Time from the request's headers to the response's headers, including waits.",
        ("route", "method"),
        bounds=SHORT_S,
        known=(),
    ),
    "cqueue_raft_is_leader": Metric("gauge", "Whether the node considers itself the leader: 1 or 0."),
    "cqueue_raft_has_leader": Metric("gauge", "Whether the node knows a leader: 1 or 0."),
    "cqueue_raft_term": Metric("gauge", "The Raft term."),
    "cqueue_raft_commit_index": Metric("gauge", "Index of the newest log entry known to be committed."),
    "cqueue_raft_applied_index": Metric("gauge", "Index of the newest log entry that the node has applied."),
    "cqueue_raft_leader_changes_total": Metric("counter", "Changes of the leader seen by the node."),
    "cqueue_raft_commit_seconds": Metric(
        "histogram", "Time from the proposal of a batch until it is applied.", bounds=SHORT_S
    ),
    "cqueue_raft_batch_operations": Metric(
        "histogram", "Number of operations in each batch that the node proposes to Raft.", bounds=OPERATIONS
    ),
    "cqueue_journal_sync_seconds": Metric("histogram", "Duration of a journal transaction.", bounds=SHORT_S),
    "cqueue_disk_free_bytes": Metric("gauge", "Free space of the file system with the data directory.", known=()),
    "cqueue_disk_size_bytes": Metric("gauge", "Size of the file system with the data directory.", known=()),
    "cqueue_node_excluded": Metric(
        "gauge", "Whether the node refuses requests because its data differs from the majority's: 1 or 0."
    ),
    "cqueue_members_differing": Metric(
        "gauge",
        "Members whose data differs from this node's: it has diverged, or comes from another cluster or backup.",
    ),
    "cqueue_disk_required_bytes": Metric(
        "gauge", "Free space needed for new jobs: the reserve plus the size of the next snapshot.", known=()
    ),
    "cqueue_disk_low": Metric("gauge", "Whether the node has too little free disk space for new jobs: 1 or 0."),
    "cqueue_accepts_jobs": Metric("gauge", "Whether enough nodes have free disk space for new jobs: 1 or 0."),
    "cqueue_capacity_used": Metric(
        "gauge",
        "Current usage of a capacity limit; requests are refused when the limit is reached.",
        ("limit",),
        known=(),
    ),
    "cqueue_capacity_allowed": Metric("gauge", "Maximum usage that a capacity limit allows.", ("limit",), known=()),
    "cqueue_clock_offset_seconds": Metric(
        "gauge", "How far the node's clock is ahead of the other members' clocks; negative if behind.", known=()
    ),
    "cqueue_certificate_expiry_timestamp_seconds": Metric(
        "gauge", "When the node's certificate for the port `http` or `raft` expires, as Unix time.", ("port",), known=()
    ),
    "cqueue_token_expiry_timestamp_seconds": Metric(
        "gauge",
        "When the next API token expires, as Unix time. Missing if no valid token has an expiry date.",
        known=(),
    ),
    "cqueue_problems": Metric(
        "gauge",
        "Number of problems that `cqueue status` reports for this node, by problem code.",
        ("code", "severity"),
        known=(),
    ),
    "cqueue_queue_problems": Metric(
        "gauge",
        "The problems of `cqueue_problems` that concern a queue, by queue. Missing if a queue has no problem.",
        ("queue", "code", "severity"),
        known=(),
    ),
    "cqueue_reload_failed": Metric("gauge", "Whether the last reload of certificates, tokens and keys failed: 1 or 0."),
    "cqueue_snapshot_seconds": Metric(
        "histogram", "Time taken to create a snapshot in the background.", bounds=SNAPSHOT_S
    ),
    "cqueue_build_info": Metric("gauge", "Always 1; the label contains the version.", ("version",), known=()),
}


class Histogram(Struct):
    """A histogram of values and their `sum`. `counts` is not cumulative, and has an extra bucket above `bounds`."""

    bounds: tuple[float, ...]
    counts: list[int]
    sum: float = 0.0

    @classmethod
    def of(cls, name: str) -> Histogram:
        """An empty histogram for the metric `name`."""
        bounds = METRICS[name].bounds
        return cls(bounds, [0] * (len(bounds) + 1))

    def observe(self, value: float, times: int = 1) -> None:
        """Count a value."""
        self.counts[bisect_left(self.bounds, value)] += times
        self.sum += value * times

    def observe_all(self, values: list[int], per_unit: int) -> None:
        """Count many values, each divided by `per_unit` (1,000 turns ms into seconds). May sort `values` in place."""
        self.sum += sum(values) / per_unit
        if len(values) < len(self.bounds):  # a search for each is faster
            for value in values:
                self.counts[bisect_left(self.bounds, value / per_unit)] += 1
            return
        values.sort()
        start = 0
        for bucket, bound in enumerate(self.bounds):
            end = bisect_right(values, bound * per_unit, start)
            self.counts[bucket] += end - start
            start = end
            if start == len(values):
                break
        self.counts[-1] += len(values) - start

    def add(self, other: Histogram) -> None:
        """Add the counts of another histogram of the same metric."""
        self.counts = [mine + its for mine, its in zip(self.counts, other.counts, strict=True)]
        self.sum += other.sum


class Tally(Struct):
    """The metrics that one process has recorded. `levels` holds gauges, such as the number of waiting consumers."""

    counts: dict[Series, int] = {}
    histograms: dict[Series, Histogram] = {}
    levels: dict[Series, int] = {}

    def count(self, series: Series, times: int = 1) -> None:
        """Count an event."""
        self.counts[series] = self.counts.get(series, 0) + times

    def observe(self, series: Series, value: float) -> None:
        """Record a value in the histogram of a series."""
        self.histogram(series).observe(value)

    def histogram(self, series: Series) -> Histogram:
        """The histogram of a series; creates it if necessary."""
        histogram = self.histograms.get(series)
        if histogram is None:
            histogram = self.histograms[series] = Histogram.of(series[0])
        return histogram

    def shift(self, series: Series, by: int) -> None:
        """Add `by`, which may be negative, to the gauge of a series."""
        self.levels[series] = self.levels.get(series, 0) + by

    def add(self, other: Tally) -> None:
        """Add the counters and histograms of another tally, but not its gauges (`levels`)."""
        for series, times in other.counts.items():
            self.count(series, times)
        for series, histogram in other.histograms.items():
            self.histogram(series).add(histogram)


encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Tally).decode
