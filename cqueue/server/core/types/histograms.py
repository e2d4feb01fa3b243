"""Job statistics per minute or half hour: counts of enqueued, concluded and failed jobs, and histograms of times."""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import astuple, replace

from cqueue.server.core.types.fast_fields import fast_fields

Cells = dict[int, int]
"""A histogram of durations: {bucket ("cell"): number of jobs}; see `cell_of`."""

Range = Literal["hour", "day"]
MINUTE_MS: Final = 60_000
MINUTES: Final[dict[Range, int]] = {"hour": 1, "day": 30}
"""The length of one period in minutes, for the statistics of the last hour and of the last day."""
PERIODS: Final[dict[Range, int]] = {"hour": 60, "day": 48}
"""How many periods the statistics of the last hour and of the last day have, including the current period."""
OTHERS: Final = 0
"""The number of the catch-all series, for pairs of queue and type that have no series of their own."""


@fast_fields
class Figures(Struct, array_like=True, gc=False):
    """The counts and the histograms of durations of a set of jobs in one period.

    Attributes:
        failed: attempts that failed or whose lease ended.
        dead: jobs that had no attempts left.
        depth: waiting jobs at the end of the period.
        waits: how long jobs were ready until they were handed out. Of many jobs, a weighted sample is recorded.
        runs: how long jobs took from their hand-out until they were concluded, sampled like `waits`.
        sums: the same for the sums of all runs of those jobs. It stays empty as long as it would equal `runs`.
        step_tries: failed tries of steps.
        repeats: failed attempts and tries of jobs that had failed before.
        suspended: runs that ended in a sleep or wait, of jobs that were not failing.
    """

    enqueued: int = 0
    concluded: int = 0
    failed: int = 0
    dead: int = 0
    depth: int = 0
    waits: Cells = {}
    runs: Cells = {}
    sums: Cells = {}
    step_tries: int = 0
    repeats: int = 0
    suspended: int = 0

    @property
    def total_runs(self) -> Cells:
        """How long the concluded jobs ran in all their runs."""
        return self.sums or self.runs

    @property
    def failed_jobs(self) -> int:
        """How many jobs had their first failed try."""
        return self.failed + self.step_tries - self.repeats

    def packed(self) -> tuple[object, ...]:
        """The fields to encode: without the last four if these are empty, as versions before 1.4 encode them."""
        fields = astuple(self)
        return fields if any(fields[-4:]) else fields[:-4]

    @property
    def is_empty(self) -> bool:
        """Whether nothing happened, and no job waits."""
        return not any((self.enqueued, self.waits, self.concluded, self.failed, self.depth, self.step_tries))

    def condensed(self, depth: int) -> Figures:
        """A copy with the given `depth`, and with each histogram reduced to at most four buckets."""
        return replace(
            self, depth=depth, waits=condensed(self.waits), runs=condensed(self.runs), sums=condensed(self.sums)
        )

    def add(self, other: Figures) -> None:
        """Add the figures of other jobs, or of another period."""
        self.enqueued += other.enqueued
        self.concluded += other.concluded
        self.failed += other.failed
        self.dead += other.dead
        self.depth += other.depth
        self.step_tries += other.step_tries
        self.repeats += other.repeats
        self.suspended += other.suspended
        pairs = [(self.waits, other.waits), (self.runs, other.runs)]
        if self.sums or other.sums:
            self.sums = self.sums or dict(self.runs)
            pairs.append((self.sums, other.total_runs))
        for own, cells in pairs:
            for cell, jobs in cells.items():
                own[cell] = own.get(cell, 0) + jobs


class Period(Struct, array_like=True, frozen=True, gc=False):
    """The figures of one minute or half hour, in total and for each series (a pair of queue and type).

    number: counts the periods since the Unix epoch.
    rows: the encoded list of (series number, its `Figures`).
    """

    number: int
    total: Figures
    rows: bytes

    @classmethod
    def of(cls, number: int, rows: list[tuple[int, Figures]]) -> Period:
        """Build a period from (series number, figures) rows: drop the empty rows, sum up and encode the rest."""
        rows = [row for row in rows if not row[1].is_empty]
        total = Figures()
        for _, figures in rows:
            total.add(figures)
        return cls(number, total, _encode([(series, figures.packed()) for series, figures in rows]))

    def figures(self) -> list[tuple[int, Figures]]:
        """The number and figures of each series."""
        return _decode(self.rows)


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[tuple[int, Figures]]).decode


By = Literal["queue", "type"]
_PLACES: Final[dict[By, int]] = {"queue": 0, "type": 1}


class FiguresFound(Struct, array_like=True, frozen=True, tag=24):
    """The figures of the last hour or day; see `Report`.

    periods: the periods with log entries, oldest first; the last period is not over.
    names: (number, queue, type) of each series that the query asked for.
    is_whole: whether the query asked for all jobs, including those of the catch-all series.
    """

    over: Range
    periods: list[Period]
    names: list[tuple[int, str, str]]
    is_whole: bool


class Trend(Struct, gc=False):
    """For each period of a range: counts as in `Figures`, and the medians of the run times (0: none)."""

    concluded: list[int]
    failed: list[int]
    run_ms: list[int]
    step_tries: list[int]
    failed_jobs: list[int]
    total_run_ms: list[int]


class Report:
    """Sums up the figures of the last hour or day for an HTTP answer: by period, by queue or by type.

    Web processes compute the sums, so that the replica is not busy with them.

    Args:
        now_ms: this node's clock, as log time stands still while nothing happens.
    """

    def __init__(self, found: FiguresFound, now_ms: int) -> None:
        self.over = found.over
        self._found = found
        self._names = {number: names for number, *names in found.names}
        self.length_ms = MINUTES[found.over] * MINUTE_MS
        self._last = max([now_ms // self.length_ms, *[period.number for period in found.periods[-1:]]])
        self._first = self._last - PERIODS[found.over] + 1

    def periods(self) -> Iterator[tuple[int, Figures]]:
        """The start in ms and the figures of each period, oldest first. The last one is not over."""
        depth = 0
        known: dict[int, Period] = {}
        for period in self._found.periods:
            if period.number < self._first:
                depth = self._sum(period).depth
            known[period.number] = period
        for number in range(self._first, self._last + 1):
            # Nothing happened in the periods that are left out.
            figures = self._sum(known[number]) if number in known else Figures(depth=depth)
            depth = figures.depth
            yield number * self.length_ms, figures

    def _sum(self, period: Period) -> Figures:
        if self._found.is_whole:
            return period.total
        total = Figures()
        for number, figures in period.figures():
            if number in self._names:
                total.add(figures)
        return total

    def trends(self, by: By, pause: Callable[[], object] = int) -> dict[str | None, Trend]:
        """The course of each queue or type over the periods. The arguments and keys are those of `totals`."""
        trends: dict[str | None, Trend] = {}
        length = PERIODS[self.over]
        for period in [each for each in self._found.periods if each.number >= self._first]:
            sums: dict[str | None, Figures] = {}
            for name, figures in self._named(period, by):
                if name in sums:
                    sums[name].add(figures)
                else:
                    sums[name] = figures
            at = period.number - self._first
            for name, figures in sums.items():
                if name not in trends:
                    trends[name] = Trend(*[[0] * length for _ in Trend.__struct_fields__])
                trend = trends[name]
                trend.concluded[at], trend.failed[at] = figures.concluded, figures.failed
                trend.run_ms[at] = percentile(figures.runs, 50) if figures.runs else 0
                trend.step_tries[at], trend.failed_jobs[at] = figures.step_tries, figures.failed_jobs
                trend.total_run_ms[at] = percentile(figures.sums, 50) if figures.sums else trend.run_ms[at]
            pause()
        return trends

    def _named(self, period: Period, by: By) -> Iterator[tuple[str | None, Figures]]:
        """The figures of each wanted series of a period, with the name of its queue or type."""
        for number, figures in period.figures():
            names = self._names.get(number)
            if names is not None:
                yield names[_PLACES[by]], figures
            elif self._found.is_whole:
                yield None, figures

    def totals(self, by: By, pause: Callable[[], object] = int) -> dict[str | None, Figures]:
        """Sum the figures of each queue or type over all periods, with the present depth. The catch-all has key None.

        pause: called after each period. With a thousand queues, the sum takes a while.
        """
        totals: dict[str | None, Figures] = {}
        for period in self._found.periods:
            for total in totals.values():
                total.depth = 0
            for name, figures in self._named(period, by):
                total = totals.setdefault(name, Figures())
                if period.number >= self._first:
                    total.add(figures)
                else:
                    total.depth += figures.depth
            pause()
        return totals


_SHARES: Final = ((30, 15), (70, 50), (90, 80), (100, 95))
"""The buckets of a condensed histogram: (end of a range of percentiles, the percentile that represents the range)."""


def cell_of(ms: int) -> int:
    """The histogram bucket (cell) of a duration in ms. Buckets count from 0, and each ms below 8 has its own.

    There are four buckets for each power of two, so that a bucket's width is at most a quarter of its lower bound.
    """
    shift = ms.bit_length() - 3
    return ms if shift <= 0 else (shift << 2) + (ms >> shift)


def add_time(cells: Cells, ms: int, jobs: int) -> None:
    """Add `jobs` jobs that each took `ms` to the histogram `cells`."""
    cell = cell_of(ms)
    cells[cell] = cells.get(cell, 0) + jobs


def range_of(cell: int) -> tuple[int, int]:
    """The lower bound and the width of a histogram bucket, in ms."""
    shift = (cell >> 2) - 1
    return (cell, 1) if shift <= 0 else ((4 + (cell & 3)) << shift, 1 << shift)


def condensed(cells: Cells) -> Cells:
    """Reduce a histogram to at most four buckets, keeping its job count, its median and its 95th percentile."""
    if len(cells) <= len(_SHARES):
        return cells
    ascending = sorted(cells)
    up_to = list(accumulate([cells[cell] for cell in ascending]))
    jobs, counted, result = up_to[-1], 0, Cells()
    for until, percent in _SHARES:
        cell = ascending[bisect_left(up_to, -(-jobs * percent // 100))]
        result[cell] = result.get(cell, 0) + jobs * until // 100 - counted
        counted = jobs * until // 100
    return result


def percentile(cells: Cells, percent: int) -> int:
    """The duration in ms that `percent` % of the jobs did not exceed, interpolated within a histogram bucket.

    The histogram `cells` must not be empty.
    """
    ascending = sorted(cells)
    up_to = list(accumulate([cells[cell] for cell in ascending]))
    rank = max(-(-up_to[-1] * percent // 100), 1)
    at = bisect_left(up_to, rank)
    jobs = cells[ascending[at]]
    start_ms, width_ms = range_of(ascending[at])
    return start_ms + width_ms * (2 * (rank - up_to[at] + jobs) - 1) // (2 * jobs)
