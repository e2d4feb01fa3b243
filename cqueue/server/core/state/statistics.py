"""Statistics of recent jobs, failures and consumers. They are replicated and bounded, and affect no job.

`transitions` reports to `Statistics`. The history has figures by queue and type for an hour and a day; failed attempts
are grouped by their error, and leased jobs by their consumer.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec import Struct

from cqueue.server.core.state.failure_groups import Failures, FailuresRecord
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.structures.grouping import by_queue, grouped
from cqueue.server.core.types import constants
from cqueue.server.core.types.fast_fields import fast_fields
from cqueue.server.core.types.histograms import MINUTES, OTHERS, PERIODS, Figures, Period, Range, add_time
from cqueue.server.core.types.jobs import DEAD, QUEUED, TRANSITIONS, Event, Job
from cqueue.server.core.types.rules import Rules

_LOST: Final = frozenset(("lose_lease", "lose_last_lease"))
_MAKE_READY: Final = frozenset(event for (_, event), status in TRANSITIONS.items() if status == QUEUED)
_COUNTED_MIN: Final = 50
"""Concluded jobs are collected, and added to the statistics once there are this many."""
_SAMPLE_BITS: Final = 5
"""Controls the sampling of durations within a minute, for each queue and type.

The first 32 concluded jobs are all recorded, then 16 jobs each time that their number doubles. Each sample also counts
for the jobs up to the next sample.
"""


class Series(Struct, array_like=True, gc=False):
    """The figures of the jobs of one queue and type.

    Attributes:
        number: identifies the series in `Period.rows`; never given again.
        now: the current minute; its depth is not kept.
        half_hour: the current half hour, without the current minute.
        use: how much happened lately; older events count less.
    """

    number: int
    queue: str = ""
    type: str = ""
    now: Figures = msgspec.field(default_factory=Figures)
    half_hour: Figures = msgspec.field(default_factory=Figures)
    use: int = 0


class HistoryRecord(Struct, array_like=True, frozen=True):
    """The history in a snapshot; see `History`."""

    minute: int
    last_number: int
    others: Series
    series: list[Series]
    minutes: list[Period]
    half_hours: list[Period]


class History:
    """The figures of all jobs, for each minute of the last hour and each half hour of the last day.

    Periods that are over are stored encoded, so that a thousand queues take a few MB and the garbage collector has
    nothing to visit. The most used pairs of queue and type have figures of their own; the others are counted together.

    Attributes:
        minute: the current one, since the Unix epoch.
        series: {queue: {type: its figures}}.
        _others: the figures of everything else.
        _minutes, _half_hours: the periods that are over, oldest first.
    """

    __slots__ = ("_half_hours", "_last_number", "_minutes", "_others", "_size", "minute", "series")

    def __init__(self, minute: int) -> None:
        self.minute = minute
        self.series: dict[str, dict[str, Series]] = {}
        self._size = self._last_number = OTHERS
        self._others = Series(OTHERS)
        self._minutes: deque[Period] = deque()
        self._half_hours: deque[Period] = deque()

    def now(self, queue: str, kind: str) -> Figures:
        """The mutable figures of a queue and type in the current minute. Creates their series, if the limit allows."""
        try:
            return self.series[queue][kind].now
        except KeyError:
            return self._add(queue, kind).now

    def _add(self, queue: str, kind: str) -> Series:
        if self._size >= constants.HISTORY_SERIES_MAX + constants.HISTORY_SERIES_NEW_MAX:
            return self._others
        self._last_number += 1
        series = Series(self._last_number, queue, kind)
        self._put(series)
        return series

    def _put(self, series: Series) -> None:
        self.series.setdefault(series.queue, {})[series.type] = series
        self._size += 1

    def __iter__(self) -> Iterator[Series]:
        """Every series of a queue and type."""
        return (series for by_type in self.series.values() for series in by_type.values())

    def begin_minute(self, minute: int, queues: dict[str, Queue]) -> None:
        """Close the current minute, and begin `minute`, which is the next minute with a log entry."""
        current = self._current(queues)
        self._minutes.append(Period.of(self.minute, [(series.number, figures) for series, figures in current]))
        for series, figures in current:
            events = figures.enqueued + figures.concluded + figures.failed + figures.step_tries
            series.use += events - ((series.use + 31) >> 5)
            if not figures.is_empty:
                series.half_hour.add(figures)
                series.now = Figures()
            series.half_hour.depth = figures.depth
        length = MINUTES["day"]
        if minute // length > self.minute // length:
            ended = [(series.number, series.half_hour.condensed(series.half_hour.depth)) for series, _ in current]
            self._half_hours.append(Period.of(self.minute // length, ended))
            for series, _ in current:
                series.half_hour = Figures()
        self.minute = minute
        _forget(self._minutes, minute - PERIODS["hour"])
        _forget(self._half_hours, minute // length - PERIODS["day"])
        if self._size > constants.HISTORY_SERIES_MAX:
            self._drop_least_used()

    def _current(self, queues: dict[str, Queue]) -> list[tuple[Series, Figures]]:
        """Every series with the figures of the current minute, and the present depth."""
        current: list[tuple[Series, Figures]] = []
        others = sum([queue.depth for queue in queues.values()])
        for name, by_type in self.series.items():
            queue = queues.get(name)
            for series in by_type.values():
                depth = 0 if queue is None else queue.depth_of(series.type)
                others -= depth
                current.append((series, series.now.condensed(depth)))
        return [(self._others, self._others.now.condensed(others)), *current]

    def _drop_least_used(self) -> None:
        """Drop the least used series beyond the limit. Their figures count for the catch-all series from now on."""
        by_use = sorted([(series.use, -series.number, series) for series in self], key=lambda row: row[:2])
        for _, _, series in by_use[: self._size - constants.HISTORY_SERIES_MAX]:
            self._others.half_hour.add(series.half_hour)
            del self.series[series.queue][series.type]
            if not self.series[series.queue]:
                del self.series[series.queue]
        self._size = constants.HISTORY_SERIES_MAX

    def periods(self, over: Range, queues: dict[str, Queue]) -> list[Period]:
        """The periods with log entries, up to the current one; the first may be older than the range."""
        current = self._current(queues)
        if over == "hour":
            return [*self._minutes, Period.of(self.minute, [(series.number, figures) for series, figures in current])]
        rows: list[tuple[int, Figures]] = []
        for series, figures in current:
            row = Figures()
            row.add(series.half_hour)
            row.add(figures)
            row.depth = figures.depth
            rows.append((series.number, row))
        return [*self._half_hours, Period.of(self.minute // MINUTES["day"], rows)]

    def attempts(self, over: Range) -> list[Period]:
        """Like `periods`, but much faster: the current period has no totals, and only its attempts are up to date."""
        rows = [(each.number, each.now) for each in self]
        rows += [(each.number, each.half_hour) for each in self if over == "day"]
        current = Period(self.minute // MINUTES[over], Figures(), _encode(rows))
        return [*(self._minutes if over == "hour" else self._half_hours), current]

    def dump(self) -> HistoryRecord:
        """The history for a snapshot."""
        periods = list(self._minutes), list(self._half_hours)
        return HistoryRecord(self.minute, self._last_number, self._others, list(self), *periods)

    @classmethod
    def load(cls, record: HistoryRecord) -> History:
        """Restore a history from a snapshot."""
        history = cls(record.minute)
        history._last_number, history._others = record.last_number, record.others
        for series in record.series:
            history._put(series)
        history._minutes += record.minutes
        history._half_hours += record.half_hours
        return history


def _forget(periods: deque[Period], until: int) -> None:
    """Delete the periods up to number `until`, except the last of them: its depth still holds for the time after it."""
    while len(periods) > 1 and periods[1].number <= until:
        periods.popleft()


SECOND_MS: Final = 1_000
_IDLE_SECONDS: Final = 86_400
"""A consumer that holds no jobs is forgotten when it was not seen for this many seconds."""


@fast_fields
class Consumer(Struct, array_like=True, gc=False):
    """What is known of one consumer and its jobs of one queue. Times are seconds of log time.

    Attributes:
        name: None: all consumers that give no name.
        seen: when it last got, extended, concluded or failed a job.
        concluded, failed: number of jobs that it concluded, and of its attempts that failed or whose lease ended.
        held: {second: number of jobs that the consumer got in that second and still holds}. A number is negative if
            leases ended that began before the consumer was known.
    """

    queue: str
    name: str | None
    seen: int = 0
    concluded: int = 0
    failed: int = 0
    held: dict[int, int] = {}

    def hold(self, second: int, jobs: int) -> None:
        """Add `jobs` to the number of held jobs that the consumer got in `second`. A negative number subtracts."""
        if jobs := jobs + self.held.get(second, 0):
            self.held[second] = jobs
        else:
            self.held.pop(second, None)


class Consumers:
    """The recently seen consumers. A consumer that was forgotten and returns is shown without its earlier jobs.

    by_queue: {queue: {name: consumer}}.
    """

    __slots__ = ("_size", "by_queue")

    def __init__(self, consumers: list[Consumer]) -> None:
        self._replace(consumers)

    def __iter__(self) -> Iterator[Consumer]:
        return (consumer for by_name in self.by_queue.values() for consumer in by_name.values())

    def _replace(self, consumers: list[Consumer]) -> None:
        self._size = 0
        self.by_queue: dict[str, dict[str | None, Consumer]] = {}
        for consumer in consumers:
            self._put(consumer)

    def _put(self, consumer: Consumer) -> None:
        self.by_queue.setdefault(consumer.queue, {})[consumer.name] = consumer
        self._size += 1

    def of(self, queue: str, name: str | None) -> Consumer:
        """The record of a consumer of a queue. For an unknown consumer, a throwaway record that is not stored."""
        try:
            return self.by_queue[queue][name]
        except KeyError:
            return Consumer(queue, name)

    def add(self, queue: str, name: str | None) -> None:
        """Add a consumer that is not known, unless there are too many."""
        if self._size < constants.CONSUMERS_MAX + constants.CONSUMERS_NEW_MAX:
            self._put(Consumer(queue, name))

    def forget(self, second: int) -> None:
        """Forget consumers idle for a day, and the least recent beyond the limit, first those without jobs."""
        known: list[Consumer] = []
        for consumer in self:
            consumer.held = {second: jobs for second, jobs in consumer.held.items() if jobs > 0}
            if consumer.held or consumer.seen > second - _IDLE_SECONDS:
                known.append(consumer)
        if len(known) > constants.CONSUMERS_MAX:
            known.sort(key=lambda each: (bool(each.held), each.seen), reverse=True)
            del known[constants.CONSUMERS_MAX :]
        if len(known) < self._size:
            self._replace(known)

    def dump(self) -> list[Consumer]:
        """The consumers for a snapshot, in a form that does not depend on when concluded jobs were counted."""
        for consumer in self:
            consumer.held = {second: jobs for second, jobs in sorted(consumer.held.items()) if jobs}
        return list(self)


class StatisticsRecord(Struct, array_like=True, frozen=True):
    """The statistics in a snapshot."""

    history: HistoryRecord
    failures: FailuresRecord
    consumers: list[Consumer]


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(StatisticsRecord).decode


class Statistics:
    """The history, failures and consumers of the cluster. They start with feature level 3, so that all nodes agree.

    Concluded jobs change no more, so they are counted later, many at once. When that happens makes no difference: sums
    do not depend on the order, and a new series or consumer is only added after all jobs before it are counted.

    Attributes:
        history, failures, consumers: without the jobs in `_concluded`; call `count` before reading them.
        runs_ms: {job id: how long its handler ran}, as reported with conclusions and failures that are not counted yet.
        _concluded: concluded jobs that are not counted yet.
    """

    __slots__ = ("_concluded", "consumers", "failures", "history", "runs_ms")

    def __init__(self, minute: int) -> None:
        self.history = History(minute)
        self.failures = Failures()
        self.consumers = Consumers([])
        self.runs_ms: dict[int, int] = {}
        self._concluded: list[Job] = []

    def begin_minute(self, minute: int, queues: dict[str, Queue], now_ms: int) -> None:
        """Begin another minute of log time, before anything happens in it."""
        self.count()
        self.history.begin_minute(minute, queues)
        self.consumers.forget(now_ms // SECOND_MS)

    def enqueued(self, queue: str, kind: str, jobs: int) -> None:
        """Count new jobs."""
        try:
            self.history.series[queue][kind].now.enqueued += jobs
        except KeyError:
            self.count()
            self.history.now(queue, kind).enqueued += jobs

    def handed_out(self, queue: str, consumer: str | None, jobs: int, now_ms: int) -> None:
        """Record that `consumer` has leased `jobs` jobs of a queue."""
        second = now_ms // SECOND_MS
        try:
            self.consumers.by_queue[queue][consumer].held[second] += jobs
        except KeyError:
            if consumer not in self.consumers.by_queue.get(queue, ()):
                self.count()
                self.consumers.add(queue, consumer)
            known = self.consumers.of(queue, consumer)
            known.seen = second
            known.hold(second, jobs)

    def lease_ended(self, job: Job) -> None:
        """Record that a consumer no longer holds a job. For a conclusion, call `concluded` instead."""
        self.consumers.of(job.queue, job.consumer).hold(job.started_ms // SECOND_MS, -1)

    def concluded(self, jobs: list[Job], *, are_alike: bool) -> None:
        """Record concluded jobs. are_alike: all have the same queue, type, consumer and start."""
        if are_alike and len(jobs) >= _COUNTED_MIN:
            self.count()
            self._count_figures(jobs[0].queue, jobs[0].type, jobs)
            self._count_leases(jobs[0].queue, jobs[0].consumer, jobs)
            return
        self._concluded += jobs
        if len(self._concluded) >= _COUNTED_MIN:
            self.count()

    def concluded_one(self, job: Job, *, was_leased: bool) -> None:
        """Record one concluded job. `was_leased` is False for a late conclusion, after the lease had expired."""
        if not was_leased:
            self.consumers.of(job.queue, job.consumer).hold(job.started_ms // SECOND_MS, 1)
        self.concluded([job], are_alike=True)

    def failed(self, job: Job, event: Event, error: str | None, now_ms: int, rules: Rules) -> None:
        """Record an attempt that has just failed, in the history, the failure groups and the consumer's record."""
        begun_ms = now_ms - run_ms_of(job, now_ms, self.runs_ms.pop(job.id, None))
        figures = self._figures_of(job)
        figures.failed += 1
        figures.dead += job.status == DEAD
        add_time(figures.waits, begun_ms - _ready_ms(job), 1)
        self.failures.add(job, error, now_ms, rules)
        consumer = self.consumers.of(job.queue, job.consumer)
        consumer.failed += 1
        if event not in _LOST:
            consumer.seen = now_ms // SECOND_MS

    def step_failed(self, job: Job, group: tuple[str, str], now_ms: int, rules: Rules) -> None:
        """Record a failed try of a step. group: see `Failures.add_step`."""
        self._figures_of(job).step_tries += 1
        self.failures.add_step(job, group, now_ms, rules)

    def failed_again(self, job: Job) -> None:
        """Record that a failed attempt or try is not the first of its job."""
        self._figures_of(job).repeats += 1

    def suspended(self, job: Job, now_ms: int, reported_ms: int | None, *, is_failing: bool) -> None:
        """Record a run that now ends in a sleep or wait, and how long the job has waited for that run."""
        begun_ms = now_ms - run_ms_of(job, now_ms, reported_ms)
        figures = self._figures_of(job)
        figures.suspended += not is_failing
        add_time(figures.waits, begun_ms - _ready_ms(job), 1)

    def _figures_of(self, job: Job) -> Figures:
        if self._concluded:
            self.count()
        return self.history.now(job.queue, job.type)

    def is_alive(self, job: Job, now_ms: int) -> None:
        """Record that the consumer of a job extended its lease or reported progress."""
        self.consumers.of(job.queue, job.consumer).seen = now_ms // SECOND_MS

    def count(self) -> None:
        """Add the collected concluded jobs to the statistics. Call this before reading the statistics."""
        if not self._concluded:
            return
        jobs, self._concluded = self._concluded, []
        groups: list[tuple[str, str, list[Job]]] = []
        for queue, of_queue in by_queue(jobs):
            groups += [(queue, *group) for group in grouped([job.type for job in of_queue], of_queue)]
            for name, of_consumer in grouped([job.consumer for job in of_queue], of_queue):
                for _, alike in grouped([job.started_ms for job in of_consumer], of_consumer):
                    self._count_leases(queue, name, alike)
        if len(groups) > 1 and not all(kind in self.history.series.get(queue, ()) for queue, kind, _ in groups):
            # The numbers of new series, and the sample of the catch-all series, must not depend on when this is called.
            groups = [(job.queue, job.type, [job]) for job in jobs]
        for group in groups:
            self._count_figures(*group)

    def _count_figures(self, queue: str, kind: str, jobs: list[Job]) -> None:
        figures = self.history.now(queue, kind)
        start = at = figures.concluded
        figures.concluded = end = start + len(jobs)
        while True:
            at += -at % _sample_step(at)
            if at >= end:
                break
            job, step = jobs[at - start], _sample_step(at)
            run_ms = run_ms_of(job, job.finished_ms, self.runs_ms.get(job.id))
            add_time(figures.waits, job.finished_ms - run_ms - _ready_ms(job), step)
            if job.details is not None or figures.sums:
                _add_sum(figures, job, run_ms, step)
            add_time(figures.runs, run_ms, step)
            at += 1
        if self.runs_ms:
            for job in jobs:
                self.runs_ms.pop(job.id, None)

    def _count_leases(self, queue: str, name: str | None, jobs: list[Job]) -> None:
        """Count concluded jobs that a consumer got at the same time."""
        consumer = self.consumers.of(queue, name)
        consumer.concluded += len(jobs)
        consumer.seen = max(consumer.seen, jobs[-1].finished_ms // SECOND_MS)
        consumer.hold(jobs[0].started_ms // SECOND_MS, -len(jobs))

    def dump(self) -> bytes:
        """The statistics for a snapshot, encoded."""
        self.count()
        return _encode(StatisticsRecord(self.history.dump(), self.failures.dump(), self.consumers.dump()))

    @classmethod
    def load(cls, data: bytes) -> Statistics:
        """Restore the statistics from a snapshot.

        Raises:
            msgspec.MsgspecError: they are damaged.
        """
        record = _decode(data)
        statistics = cls(record.history.minute)
        statistics.history = History.load(record.history)
        statistics.failures = Failures.load(record.failures)
        statistics.consumers = Consumers(record.consumers)
        return statistics


def _sample_step(position: int) -> int:
    """For how many concluded jobs the one at this position of its minute stands, if it is in the sample."""
    return 1 << max(position.bit_length() - _SAMPLE_BITS, 0)


def _add_sum(figures: Figures, job: Job, last_ms: int, jobs: int) -> None:
    """Add the sum of a concluded job's runs to `figures.sums`, before its last run is added to `figures.runs`."""
    tries = None if job.details is None else job.details.tries
    sum_ms = last_ms
    if tries is not None:
        sum_ms = tries.run_ms if tries.lease_token == job.lease_token else tries.run_ms + last_ms
    if figures.sums or sum_ms != last_ms:
        figures.sums = figures.sums or dict(figures.runs)
        add_time(figures.sums, sum_ms, jobs)


def run_ms_of(job: Job, ended_ms: int, reported_ms: int | None) -> int:
    """The run time of an attempt: as its consumer reported, but at most the time since the hand-out."""
    held_ms = ended_ms - job.started_ms
    return held_ms if reported_ms is None else min(reported_ms, held_ms)


def _ready_ms(job: Job) -> int:
    """When a job last became ready before its latest lease."""
    if job.details is None:
        return job.created_ms
    ready_ms = job.details.ready_ms or job.created_ms
    if job.details.tries is not None and ready_ms <= job.started_ms:  # after a late conclusion, it is later
        return ready_ms
    for change in reversed(job.details.changes):
        if change.event in _MAKE_READY and change.lease_token != job.lease_token:
            return change.at_ms
    return job.created_ms
