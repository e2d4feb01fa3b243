"""What happened in the last hour and day: figures over time, failures and consumers; and which queues fail now.

The page at /ui and `cqueue status` show what this module decides, so that both say the same.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple, get_args

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from cqueue.client import models
from cqueue.core.figures import MINUTES, PERIODS, By, Cells, Figures, FiguresFound, Report, percentile
from cqueue.core.jobs import BY_CONSUMERS, EXPIRED, IN_PROGRESS, QUEUED, WAITING
from cqueue.core.results import (
    ConsumersFound,
    ConsumerState,
    FailureGroup,
    FailuresFound,
    QueueState,
    Refusal,
)
from cqueue.core.structures.limiters import PARTS
from cqueue.web.schemas.fields import answer_of, shown_seconds, shown_time
from cqueue.web.schemas.job import UNATTENDED_MS

# -- jobs whose last attempt failed, and what they share --------------------------------------------


SHARED_RATIO: Final = 0.8
"""Jobs share what at least this part of them has, if less than this part of the concluded jobs has it."""
SHARED_MAX: Final = 5
MINUTE_MS: Final = 60_000

Trait = tuple[str, str]
"""("tag", "name:value") or ("consumer", name)."""


class FailedJob(NamedTuple):
    """A job whose last attempt failed.

    failure: the id of its group. queue: the one in which it failed. is_dead: no attempt follows. is_dead_letter: it
    was moved to a dead-letter queue. error: the line that names it. at_ms: when it failed last.
    """

    failure: str
    queue: str
    is_dead: bool
    is_dead_letter: bool
    error: str
    at_ms: int
    traits: tuple[Trait, ...]


class FailedJobs(NamedTuple):
    """What was read. usual: what most of the concluded jobs of a queue have. is_all: False if there are more.

    stuck: how many BLOCKED jobs of each queue wait for a job that has failed.
    """

    jobs: Sequence[FailedJob]
    usual: dict[str, frozenset[Trait]]
    is_all: bool
    at_index: int
    stuck: Counter[str]

    def shared(self, jobs: Sequence[FailedJob]) -> dict[Trait, int]:
        """What sets these jobs apart, with the number of those that have it."""
        usual = frozenset[Trait]().union(*[self.usual.get(queue, ()) for queue in {job.queue for job in jobs}])
        found = frequent([job.traits for job in jobs]) if len(jobs) > 1 else {}
        return dict([(trait, count) for trait, count in found.items() if trait not in usual][:SHARED_MAX])


def by_failure(jobs: Iterable[FailedJob]) -> dict[str, list[FailedJob]]:
    """The jobs of each group of failures."""
    groups: dict[str, list[FailedJob]] = {}
    for job in jobs:
        groups.setdefault(job.failure, []).append(job)
    return groups


def most_frequent_error(jobs: Sequence[FailedJob]) -> tuple[str, str]:
    """The id of the largest group among these jobs, and the line that names its newest error."""
    [(failure, _)] = Counter([job.failure for job in jobs]).most_common(1)
    newest = max([job for job in jobs if job.failure == failure], key=lambda job: job.at_ms)
    return failure, newest.error


def by_minute(jobs: Iterable[FailedJob], now_ms: int, minutes: int = 60) -> list[int]:
    """How many of these jobs failed last in each minute of the last hour, oldest first."""
    counts = [0] * minutes
    for job in jobs:
        ago = now_ms // MINUTE_MS - job.at_ms // MINUTE_MS
        if ago < minutes:
            counts[-1 - max(ago, 0)] += 1
    return counts


def frequent(each: Sequence[tuple[Trait, ...]]) -> dict[Trait, int]:
    """What most of them have, the most frequent first."""
    counts = Counter([trait for traits in each for trait in traits])
    return {trait: count for trait, count in counts.most_common() if count >= SHARED_RATIO * len(each)}


# -- figures, failures and consumers ----------------------------------------------------------------


class SeriesAnswer(models.Series, frozen=True, kw_only=True, omit_defaults=True):
    """The figures of a queue or type over the whole range; null: of all that are too rare to be kept apart."""

    queue: Any = UNSET
    type: Any = UNSET


class HistoryAnswer(models.QueueHistory, frozen=True, omit_defaults=True):
    """The last hour or day, oldest period first. The last one is not over. series: the worst first."""

    series: tuple[SeriesAnswer, ...] | UnsetType = UNSET  # type: ignore[assignment] # omitted unless it is requested


TimesAnswer = answer_of(models.Times)
BucketAnswer = answer_of(models.Bucket)
FailedNowAnswer = answer_of(models.FailedNow)
FailureAnswer = answer_of(models.Failure)
FailuresAnswer = answer_of(models.FailurePage, "FailuresAnswer")
ConsumerAnswer = answer_of(models.Consumer)
ConsumersAnswer = answer_of(models.ConsumerList, "ConsumersAnswer")


decode_figures: Final = msgspec.msgpack.Decoder(Refusal | FiguresFound).decode
decode_failures: Final = msgspec.msgpack.Decoder(Refusal | FailuresFound).decode
decode_consumers: Final = msgspec.msgpack.Decoder(Refusal | ConsumersFound).decode
encode: Final = msgspec.json.Encoder().encode


def history_json(report: Report, series: dict[str | None, Figures] | None, by: By | None) -> bytes:
    """A history. series: the figures of each queue or type, if requested."""
    buckets = [BucketAnswer(at=shown_time(at_ms), **_shown(figures)) for at_ms, figures in report.periods()]
    worst: tuple[SeriesAnswer, ...] | UnsetType = UNSET
    if series is not None and by is not None:
        rows = sorted(series.items(), key=lambda row: (*_goodness(row[1]), row[0] or ""))
        worst = tuple([SeriesAnswer(**{**_shown(figures), by: name}) for name, figures in rows])
    return encode(HistoryAnswer(report.over, report.length_ms // 1000, tuple(buckets), worst))


def _goodness(figures: Figures) -> tuple[int, ...]:
    """The order of series: most dead jobs first, then most failed attempts, then the deepest."""
    return -figures.dead, -figures.failed, -figures.depth, -figures.enqueued


def _shown(figures: Figures) -> dict[str, Any]:
    """The fields of `FiguresAnswer`."""
    counts = {name: getattr(figures, name) for name in ("enqueued", "concluded", "failed", "dead", "depth")}
    return {**counts, "wait_seconds": _times(figures.waits), "run_seconds": _times(figures.runs)}


def _times(cells: Cells) -> models.Times | None:
    return TimesAnswer(shown_seconds(percentile(cells, 50)), shown_seconds(percentile(cells, 95))) if cells else None


def failures_json(failures: list[FailureGroup], cursor: str | None, found: FailedJobs | None, now_ms: int) -> bytes:
    """One page of failures. found: the jobs whose last attempt failed, if requested."""
    by_group = by_failure(found.jobs if found else ())
    answers = [
        FailureAnswer(
            group.id,
            group.type,
            group.error,
            group.attempts,
            group.dead,
            shown_time(group.first_ms),
            shown_time(group.last_ms),
            tuple(group.queues),
            tuple(group.jobs),
            found and _failed_now(found, by_group.get(group.id, []), now_ms),
        )
        for group in failures
    ]
    return encode(FailuresAnswer(tuple(answers), cursor))


def _failed_now(found: FailedJobs, jobs: list[FailedJob], now_ms: int) -> models.FailedNow:
    letters = sum([job.is_dead_letter for job in jobs])
    return FailedNowAnswer(
        jobs=len(jobs),
        dead=sum([job.is_dead for job in jobs]) - letters,
        dead_letters=letters,
        is_all=found.is_all,
        minutes=tuple(by_minute(jobs, now_ms)),
        **shared(found, jobs),
    )


def shared(found: FailedJobs, jobs: list[FailedJob]) -> dict[str, dict[str, int]]:
    """The fields of `models.Shared`."""
    traits = found.shared(jobs)
    return {f"{kind}s": {name: count for (one, name), count in traits.items() if one == kind} for kind in KINDS}


KINDS: Final = ("tag", "consumer")


def consumers_json(consumers: list[ConsumerState], waits: Iterable[tuple[str | None, str]], at_ms: int) -> bytes:
    """All consumers: those with jobs, then those that wait for one, then the others. waits: see `ipc.Waits`."""
    waits_in: dict[str | None, list[str]] = {}
    for name, queue in waits:
        waits_in.setdefault(name, []).append(queue)
    known = {state.name for state in consumers}
    new = [ConsumerState(name, [], 0, 0, 0, 0, 0) for name in waits_in if name not in known]
    found = sorted([*consumers, *new], key=lambda state: (not state.in_progress, state.name not in waits_in))
    return encode(ConsumersAnswer(tuple([_consumer(state, waits_in.get(state.name, ()), at_ms) for state in found])))


def _consumer(state: ConsumerState, waits_in: Sequence[str], at_ms: int) -> models.Consumer:
    return ConsumerAnswer(
        state.name,
        state.in_progress,
        state.concluded,
        state.failed,
        shown_time(at_ms if waits_in else state.seen_ms),
        tuple(state.queues),
        shown_time(state.since_ms) if state.in_progress else None,
        tuple(waits_in),
    )


# -- queues that fail now, or need attention: paused, full, late, or with jobs that died lately -----


FAILING_RATIO: Final = 0.05
"""A queue fails if at least this part of the attempts that ended lately failed."""
NOW_MINUTES: Final = 2
"""What happened lately: in the current minute and the one before."""
QUIET_MINUTES: Final = 10
"""If nothing ended in that time, the last minute before in which something did counts, unless it is older than this."""
OVER_MS_MIN: Final = 10_000
"""Rates of a shorter time would say little."""
LATE_MS: Final = 300_000
"""A queue is late if a job has been ready for this long."""
LATELY_MS: Final = 3_600_000
"""Jobs that died or expired within this time need attention."""

Reason = Literal["dead", "expired", "parent_failed", "full", "nearly_full", "paused", "late", "no_consumer"]
REASONS: Final[tuple[Reason, ...]] = get_args(Reason)
NEAR: Final = 0.8
"""From this share of a limit on, the status names it."""

Ended = Mapping[int, tuple[int, int]]
"""{number of a period: (failed attempts, all attempts that ended)}; periods without any are left out."""


class Failing(NamedTuple):
    """A queue that fails.

    since_ms: the start of the first period of the failures. failed, ended: attempts in the last `over_ms`.
    """

    queue: str
    since_ms: int
    failed: int
    ended: int
    over_ms: int


def ended_by_queue(found: FiguresFound) -> dict[str, dict[int, tuple[int, int]]]:
    """How many attempts failed and ended, by queue and period."""
    names = {number: queue for number, queue, _ in found.names}
    queues: dict[str, dict[int, tuple[int, int]]] = {}
    for period in found.periods:
        for number, figures in period.figures():
            if number in names and (figures.failed or figures.concluded):
                periods = queues.setdefault(names[number], {})
                failed, ended = periods.get(period.number, (0, 0))
                periods[period.number] = failed + figures.failed, ended + figures.failed + figures.concluded
    return queues


def failing(queue: str, minutes: Ended, now_ms: int) -> Failing | None:
    """Whether the queue fails now, from its figures of the last hour."""
    now = now_ms // MINUTE_MS
    first = now - NOW_MINUTES + 1
    last = max([minute for minute in minutes if minute <= now], default=0)
    if last <= now - QUIET_MINUTES:
        return None
    counted = [minutes[minute] for minute in minutes if minute >= min(first, last)]
    failed, ended = (sum(column) for column in zip(*counted, strict=True))
    if failed < max(1, FAILING_RATIO * ended):
        return None
    newest = max([minute for minute, (some, _) in minutes.items() if some and minute <= now])
    since = _start(minutes, newest, QUIET_MINUTES)
    over_ms = now_ms - max(min(first, last), since) * MINUTE_MS
    return Failing(queue, since * MINUTE_MS, failed, ended, max(over_ms, OVER_MS_MIN))


def is_from_before(found: Failing, now_ms: int) -> bool:
    """Whether the failures may have begun before the last hour."""
    return found.since_ms // MINUTE_MS <= now_ms // MINUTE_MS - PERIODS["hour"] + 1


def since_yesterday(found: Failing, half_hours: Ended) -> Failing:
    """The same with an earlier start, if the failures are older than an hour."""
    length_ms = MINUTES["day"] * MINUTE_MS
    start_ms = _start(half_hours, found.since_ms // length_ms, 1) * length_ms
    return found._replace(since_ms=min(found.since_ms, start_ms))


def _start(periods: Ended, at: int, gap: int) -> int:
    """The first period of the failures that go on in `at`. In up to `gap` periods in between, no attempt ended."""
    start = at
    for number in sorted([number for number in periods if number < at], reverse=True):
        failed, ended = periods[number]
        if start - number > gap or failed < max(1, FAILING_RATIO * ended):
            break
        start = number
    return start


def reasons(state: QueueState, died: int, stuck: int, *, takes_dead_letters: bool, now_ms: int) -> list[Reason]:
    """Why a queue needs attention. died: its jobs that died lately and are still dead. stuck: see `FailedJobs`."""
    waiting, settings = depth_of(state), state.settings
    # Dead letters wait until a person looks at them.
    needs_consumer = state.counts[QUEUED] > 0 and not settings.paused and not takes_dead_letters
    has_expired = state.counts[EXPIRED] > 0 or settings.retention_ms < LATELY_MS  # else they were redriven or purged
    given: dict[Reason, bool] = {
        "dead": died > 0,
        "expired": has_expired and state.expired_ms > max(now_ms - LATELY_MS, 0),
        "parent_failed": stuck > 0,
        "full": 0 < settings.max_depth <= waiting,
        "nearly_full": NEAR * settings.max_depth <= waiting < settings.max_depth,
        "paused": settings.paused,
        "late": needs_consumer and 0 < state.ready_ms <= now_ms - LATE_MS,
        "no_consumer": needs_consumer and state.ready_ms <= now_ms - UNATTENDED_MS and not _may_be_attended(state),
    }
    return [reason for reason in REASONS if given[reason]]


def _may_be_attended(state: QueueState) -> bool:
    """Whether a consumer may have had a job of the queue within the last minute, or may wait for a slow rate limit."""
    settings = state.settings
    is_slow = any(0 < rate_milli * MINUTE_MS < PARTS for rate_milli in (settings.rate_milli, settings.key_rate_milli))
    if state.counts[IN_PROGRESS] or settings.push_url or is_slow:
        return True
    # The recent events are those of two minutes at most. The rest of `recent_ms` has passed without any.
    return state.recent_ms < 2 * MINUTE_MS + UNATTENDED_MS and any(state.recent.get(event) for event in BY_CONSUMERS)


def depth_of(state: QueueState) -> int:
    """The number of waiting jobs."""
    return sum([count for status, count in state.counts.items() if status in WAITING])


def died_lately(jobs: Iterable[FailedJob], now_ms: int) -> dict[str, list[FailedJob]]:
    """The dead jobs and dead letters of the last hour, by the queue in which they died."""
    queues: dict[str, list[FailedJob]] = {}
    for job in jobs:
        if job.is_dead and job.at_ms > now_ms - LATELY_MS:
            queues.setdefault(job.queue, []).append(job)
    return queues


def candidates(states: Sequence[QueueState], jobs: Iterable[FailedJob], now_ms: int) -> set[str]:
    """The queues that may fail now: only for them is the history read."""
    lately_ms = now_ms - (QUIET_MINUTES + 1) * MINUTE_MS
    return {state.queue for state in states if any(event in state.recent for event in _FAILED)} | {
        job.queue for job in jobs if job.at_ms > lately_ms
    }


_FAILED: Final = ("retry", "retry_now", "give_up", "lose_lease", "lose_last_lease")


class FailingAnswer(models.Failing, frozen=True, omit_defaults=True):
    """A queue in which attempts fail now.

    since: when that began. per_second: failed attempts over the last one to two minutes; ratio: their part of all that
    ended. jobs: those whose last attempt failed since then, with what they share; dead: those without attempts left.
    failure, error: the most frequent group of their errors, and the line that names its newest one.
    """


class AttentionAnswer(models.Attention, frozen=True, omit_defaults=True):
    """Another queue that needs attention.

    dead: its jobs that died within the last hour and are still dead; since: when the first of them did. ready,
    expired: its QUEUED and EXPIRED jobs, if a reason is about them. expired_at: when a job last expired.
    parent_failed: its BLOCKED jobs that wait for a job which has failed.
    """


NearLimitAnswer = answer_of(models.NearLimit, "NearLimitAnswer")
CoveredClusterAnswer = answer_of(models.CoveredCluster, "CoveredClusterAnswer")
StatusAnswer = answer_of(models.StatusReport, "StatusAnswer")


def of_clusters(reports: Mapping[str, models.StatusReport | str]) -> bytes:
    """One status from those of several clusters, the own one first. A text says why a cluster has given none."""
    known = {name: report for name, report in reports.items() if not isinstance(report, str)}

    def joined(part: str, kind: Any) -> list[Any]:
        found = [replace(each, cluster=name) for name, report in known.items() for each in getattr(report, part)]
        return [kind(**msgspec.structs.asdict(each)) for each in found]

    answer = StatusAnswer(
        tuple(sorted(joined("failing", FailingAnswer), key=lambda each: -each.per_second)),
        tuple(sorted(joined("attention", AttentionAnswer), key=lambda each: _place_of(each.reasons[0]))),
        sum([report.total for report in known.values()]),
        tuple(sorted(joined("limits", NearLimitAnswer), key=lambda each: each.allowed / (each.used or 1))),
        next((report.refused for report in known.values() if report.refused), None),
        tuple([CoveredClusterAnswer(name, None if name in known else str(reports[name])) for name in reports]),
        next(iter(known.values())).dead_letters,
        any(report.is_partial for report in known.values()),
    )
    return encode(answer)


def _place_of(reason: Any) -> int:
    """The position of a reason in `REASONS`. A cluster of a later version may know others."""
    return REASONS.index(reason) if reason in REASONS else len(REASONS)
