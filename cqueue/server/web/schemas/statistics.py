"""Builds the responses about job statistics, failures and consumers, and decides which queues are failing."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, Literal, NamedTuple, get_args

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import asdict, replace

from cqueue.client import models
from cqueue.server.core.types.constants import LATELY_MS, RETRYING_ATTEMPTS
from cqueue.server.core.types.histograms import (
    MINUTES,
    PERIODS,
    By,
    Cells,
    Figures,
    FiguresFound,
    Report,
    Trend,
    percentile,
)
from cqueue.server.core.types.results import (
    ConsumersFound,
    ConsumerState,
    Diagnosis,
    FailureGroup,
    FailuresFound,
    Refusal,
)
from cqueue.server.node.ipc import Slots, Waits
from cqueue.server.web.schemas.fields import answer_of, shown_seconds, shown_time
from cqueue.status_problems import problems_in, with_problems
from cqueue.system import clock

# -- jobs whose last attempt failed, and what they share --------------------------------------------


SHARED_RATIO: Final = 0.8
"""A tag or consumer sets failed jobs apart if at least this share of them has it, but less of the concluded jobs."""
SHARED_MAX: Final = 5
MINUTE_MS: Final = 60_000
DAY_MS: Final = 86_400_000

Trait = tuple[str, str]
"""A property that failed jobs may have in common: ("tag", "name:value") or ("consumer", name)."""


class FailedJob(NamedTuple):
    """A job with one of its failed tries.

    failure: the id of the group of similar errors that its error belongs to.
    queue, at_ms: where and when the job failed last.
    is_dead, is_dead_letter: whether no attempt follows, and whether the job was moved to a dead-letter queue.
    error: the line of the error text that names the error.
    cleanup_id: the job's own id if it is a clean-up; otherwise 0.
    attempts, first_ms: how many of its tries have failed in a row, and when the first of them did. `attempts` is 0
        if the job polls, or has made progress since.
    lost_leases: how many leases it has lost in a row.
    is_of_schedule, is_waiting, is_parked: whether a schedule has added it, and whether it waits, or is parked.
    """

    failure: str
    queue: str
    is_dead: bool
    is_dead_letter: bool
    error: str
    at_ms: int
    traits: tuple[Trait, ...]
    cleanup_id: int = 0
    id: int = 0
    type: str = ""
    attempts: int = 0
    first_ms: int = 0
    lost_leases: int = 0
    is_of_schedule: bool = False
    is_waiting: bool = False
    is_parked: bool = False

    def has_died_lately(self, now_ms: int) -> bool:
        """Whether the job died within an hour. After long retries that is a day, so rare deaths make one warning."""
        lately_ms = DAY_MS if self.attempts > RETRYING_ATTEMPTS else LATELY_MS
        return self.is_dead and self.at_ms > now_ms - lately_ms


class FailedJobs(NamedTuple):
    """The failed jobs, as read from the replica.

    jobs: those that are failing or have died.
    erred: those with a failed attempt, even if they have recovered since. The fields `now` and `failing` count these.
    usual: by queue, the tags and consumers that most concluded jobs have.
    is_all: False if the read stopped before it had found all failed jobs.
    stuck: by queue, how many BLOCKED jobs wait for a job that has failed.
    """

    jobs: Sequence[FailedJob]
    usual: dict[str, frozenset[Trait]]
    is_all: bool
    at_index: int
    stuck: Counter[str]
    erred: Sequence[FailedJob] = ()

    def shared(self, jobs: Sequence[FailedJob]) -> dict[Trait, int]:
        """Return the tags and consumers that most of `jobs` have but most concluded jobs lack, with job counts."""
        usual = frozenset[Trait]().union(*[self.usual.get(queue, ()) for queue in {job.queue for job in jobs}])
        found = frequent([job.traits for job in jobs]) if len(jobs) > 1 else {}
        return dict([(trait, count) for trait, count in found.items() if trait not in usual][:SHARED_MAX])


def by_failure(jobs: Iterable[FailedJob]) -> dict[str, list[FailedJob]]:
    """Group failed jobs by their failure id, which jobs of one type with similar errors share."""
    groups: dict[str, list[FailedJob]] = {}
    for job in jobs:
        groups.setdefault(job.failure, []).append(job)
    return groups


def most_frequent_error(jobs: Sequence[FailedJob]) -> tuple[str, str]:
    """Return the most common failure id among `jobs`, and the error line of the newest job with that id."""
    [(failure, _)] = Counter([job.failure for job in jobs]).most_common(1)
    newest = max([job for job in jobs if job.failure == failure], key=lambda job: (job.at_ms, job.id))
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
    """Count the tags and consumers that at least `SHARED_RATIO` of the jobs have, the most frequent first.

    `each` has one tuple of tags and consumers for each job.
    """
    counts = Counter([trait for traits in each for trait in traits])
    return {trait: count for trait, count in counts.most_common() if count >= SHARED_RATIO * len(each)}


# -- figures, failures and consumers ----------------------------------------------------------------


class SeriesAnswer(models.Series, frozen=True, kw_only=True, omit_defaults=True):
    """The statistics of one queue or job type over the whole range.

    The entry whose `queue` or `type` is null sums up all that are too rare to be counted separately.
    """

    queue: Any = UNSET
    type: Any = UNSET


class StatisticsHistoryAnswer(models.QueueHistory, frozen=True, omit_defaults=True):
    """Job statistics of the last hour or day, oldest period first. The last period is not over yet.

    series: the totals of each queue or type, those with the most dead jobs and failed attempts first.
    """

    series: tuple[SeriesAnswer, ...] | UnsetType = UNSET  # type: ignore[assignment] # omitted unless it is requested


TimesAnswer = answer_of(models.Times)
TrendAnswer = answer_of(models.Trend)
BucketAnswer = answer_of(models.Bucket)
FailedNowAnswer = answer_of(models.FailedNow)
FailureAnswer = answer_of(models.Failure)
FailuresAnswer = answer_of(models.FailurePage, "FailuresAnswer")
ConsumerAnswer = answer_of(models.Consumer)
ConsumersAnswer = answer_of(models.ConsumerList, "ConsumersAnswer")


decode_diagnosis: Final = msgspec.msgpack.Decoder(Refusal | Diagnosis).decode
decode_figures: Final = msgspec.msgpack.Decoder(Refusal | FiguresFound).decode
decode_failures: Final = msgspec.msgpack.Decoder(Refusal | FailuresFound).decode
decode_consumers: Final = msgspec.msgpack.Decoder(Refusal | ConsumersFound).decode
encode: Final = msgspec.json.Encoder().encode


def history_json(report: Report, by: By | None, pause: Callable[[], object], *, has_trends: bool) -> bytes:
    """Encode the response of `GET /history`. `pause` lets other requests go on while a thousand queues are added up."""
    buckets = [BucketAnswer(at=shown_time(at_ms), **_shown(figures)) for at_ms, figures in report.periods()]
    worst: tuple[SeriesAnswer, ...] | UnsetType = UNSET
    if by is not None:
        rows = sorted(report.totals(by, pause).items(), key=lambda row: (*_goodness(row[1]), row[0] or ""))
        trends = report.trends(by, pause) if has_trends else {}
        worst = tuple(
            [SeriesAnswer(**{**_shown(figures), by: name, "trend": _trend(trends.get(name))}) for name, figures in rows]
        )
    return encode(StatisticsHistoryAnswer(report.over, report.length_ms // 1000, tuple(buckets), worst))


def _trend(trend: Trend | None) -> models.Trend | None:
    if trend is None:
        return None
    return TrendAnswer(
        concluded=tuple(trend.concluded),
        failed=tuple(trend.failed),
        run_seconds=tuple(map(shown_seconds, trend.run_ms)),
        step_tries=tuple(trend.step_tries),
        failed_jobs=tuple(trend.failed_jobs),
        total_run_seconds=tuple(map(shown_seconds, trend.total_run_ms)),
    )


def _goodness(figures: Figures) -> tuple[int, ...]:
    """The sort key of a queue or type: most dead jobs first, then most failed attempts, then most waiting jobs."""
    return -figures.dead, -figures.failed - figures.step_tries, -figures.depth, -figures.enqueued


def _shown(figures: Figures) -> dict[str, Any]:
    """Return the counts and the wait and run times in `figures`, as fields of a response."""
    names = ("enqueued", "concluded", "failed", "dead", "depth", "step_tries", "failed_jobs", "suspended")
    times = {"wait_seconds": figures.waits, "run_seconds": figures.runs, "total_run_seconds": figures.total_runs}
    return {name: getattr(figures, name) for name in names} | {name: _times(cells) for name, cells in times.items()}


def _times(cells: Cells) -> models.Times | None:
    return TimesAnswer(shown_seconds(percentile(cells, 50)), shown_seconds(percentile(cells, 95))) if cells else None


def failures_json(failures: list[FailureGroup], cursor: str | None, found: FailedJobs | None, now_ms: int) -> bytes:
    """One page of failures. found: the jobs whose last attempt failed, if requested."""
    erred = by_failure(found.erred if found else ())
    current = by_failure(found.jobs if found else ())

    def failed_now(jobs: Mapping[str, list[FailedJob]], group: FailureGroup) -> Any:
        return found and _failed_now(found, jobs.get(group.id, []), now_ms)

    answers = [
        FailureAnswer(
            id=group.id,
            type=group.type,
            error=group.error,
            attempts=group.attempts,
            dead=group.dead,
            first_at=shown_time(group.first_ms),
            last_at=shown_time(group.last_ms),
            queues=tuple(group.queues),
            jobs=tuple(group.jobs),
            now=failed_now(erred, group),
            current=failed_now(current, group),
            step_tries=group.step_tries,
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
    """Return the response fields `tags` and `consumers`: those that set these failed jobs apart, with job counts."""
    by_kind: dict[str, dict[str, int]] = {f"{kind}s": {} for kind in KINDS}
    for (kind, name), count in found.shared(jobs).items():
        by_kind[f"{kind}s"][name] = count
    return by_kind


KINDS: Final = ("tag", "consumer")


def consumers_json(consumers: list[ConsumerState], waits: Waits, workers: list[Slots], at_ms: int) -> bytes:
    """Encode all consumers: first those that hold jobs, then those that wait for a job, then the idle consumers.

    `waits` has a pair (consumer, queue) for each queue in which a consumer waits.
    """
    waits_in: dict[str | None, list[str]] = {}
    for name, queue in waits:
        waits_in.setdefault(name, []).append(queue)
    named: dict[str | None, list[Slots]] = {}
    for worker in workers:
        named.setdefault(worker.consumer, []).append(worker)
    known = {state.name for state in consumers}
    new = [
        ConsumerState(name=name, queues=[], in_progress=0, since_ms=0, concluded=0, failed=0, seen_ms=0)
        for name in waits_in
        if name not in known
    ]
    found = sorted([*consumers, *new], key=lambda state: (not state.in_progress, state.name not in waits_in))
    answers = [_consumer(state, waits_in.get(state.name, ()), named.get(state.name, ()), at_ms) for state in found]
    return encode(ConsumersAnswer(tuple(answers)))


def _consumer(state: ConsumerState, waits_in: Sequence[str], workers: Sequence[Slots], at_ms: int) -> models.Consumer:
    slots = busy = None
    if workers:
        slots = sum(each.slots for each in workers)
        busy = sum(each.busy for each in workers)
    return ConsumerAnswer(
        name=state.name,
        in_progress=state.in_progress,
        concluded=state.concluded,
        failed=state.failed,
        last_seen_at=shown_time(at_ms if waits_in else state.seen_ms),
        queues=tuple(state.queues),
        since=shown_time(state.since_ms) if state.in_progress else None,
        waits_in=tuple(waits_in),
        slots=slots,
        busy=busy,
    )


# -- queues that fail now, or need attention: paused, full, late, or with jobs that died lately -----


FAILING_RATIO: Final = 0.05
"""A queue counts as failing if at least this share of its recently ended attempts failed."""
NOW_MINUTES: Final = 2
"""How many minutes count as recent for deciding whether a queue fails: the current minute and the one before."""
QUIET_MINUTES: Final = 10
"""If no attempt ended recently, a queue is judged by its last active minute, up to this many minutes ago."""
OVER_MS_MIN: Final = 10_000
"""A failure rate is computed over at least this time, because a shorter time would give an unreliable rate."""

Reason = Literal["dead", "expired", "parent_failed", "full", "nearly_full", "paused", "late", "limited", "no_consumer"]
REASONS: Final[tuple[Reason, ...]] = get_args(Reason)

Ended = Mapping[int, tuple[int, int]]
"""{number of a period: (failed attempts, all attempts that ended)}; periods without any are left out."""


class Failing(NamedTuple):
    """A queue in which too many attempts are failing.

    `since_ms` is when the failures began. In the last `over_ms`, `ended` attempts ended, of which `failed` failed.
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
    """Return since when and how often the queue fails, judged by its last hour, or None if it is not failing now."""
    now = now_ms // MINUTE_MS
    first = now - NOW_MINUTES + 1
    last = max([minute for minute in minutes if minute <= now], default=0)
    if last <= now - QUIET_MINUTES:
        return None
    counted = [minutes[minute] for minute in minutes if minute >= min(first, last)]
    failed, ended = (sum(column) for column in zip(*counted, strict=True))
    if failed < max(1, FAILING_RATIO * ended):
        return None
    with_failures = [minute for minute, (some, _) in minutes.items() if some]
    newest = max([minute for minute in with_failures if minute <= now])
    since = _start(minutes, newest, QUIET_MINUTES)
    over_ms = now_ms - max(min(first, last), since) * MINUTE_MS
    return Failing(queue, since * MINUTE_MS, failed, ended, max(over_ms, OVER_MS_MIN))


def is_from_before(found: Failing, now_ms: int) -> bool:
    """Whether the failures may have begun before the last hour."""
    return found.since_ms // MINUTE_MS <= now_ms // MINUTE_MS - PERIODS["hour"] + 1


def since_yesterday(found: Failing, half_hours: Ended) -> Failing:
    """Return `found` with its start moved back to where the failures begin in the last day's half-hour counts."""
    length_ms = MINUTES["day"] * MINUTE_MS
    start_ms = _start(half_hours, found.since_ms // length_ms, 1) * length_ms
    return found._replace(since_ms=min(found.since_ms, start_ms))


def _start(periods: Ended, at: int, gap: int) -> int:
    """Return the first period of the run of failures that includes period `at`.

    The run ends at a period with few failures, or where two periods with attempts are more than `gap` apart.
    """
    start = at
    for number in sorted([number for number in periods if number < at], reverse=True):
        failed, ended = periods[number]
        if start - number > gap or failed < max(1, FAILING_RATIO * ended):
            break
        start = number
    return start


def died_lately(jobs: Iterable[FailedJob], now_ms: int) -> dict[str, list[FailedJob]]:
    """The recent dead jobs and dead letters, by the queue in which they died."""
    queues: dict[str, list[FailedJob]] = {}
    for job in jobs:
        if job.has_died_lately(now_ms):
            queues.setdefault(job.queue, []).append(job)
    return queues


def candidates(diagnosis: Diagnosis, jobs: Iterable[FailedJob]) -> set[str]:
    """Return the queues that may be failing. Only these are checked against the last hour's statistics."""
    lately_ms, queues = diagnosis.now_ms - (QUIET_MINUTES + 1) * MINUTE_MS, diagnosis.queues
    names = {each.queue for each in queues if each.failed}
    names |= {job.queue for job in jobs if job.at_ms > lately_ms}
    if diagnosis.minute == diagnosis.now_ms // MINUTE_MS:
        names -= {each.queue for each in queues if each.failed < FAILING_RATIO * (each.failed + each.concluded)}
    return names


class FailingAnswer(models.Failing, frozen=True, omit_defaults=True):
    """A queue in which attempts are currently failing.

    since: when the failures began.
    per_second: the rate of failed attempts over the last one to two minutes.
    ratio: the share of failed attempts among all attempts that ended in that time.
    """


class AttentionAnswer(models.Attention, frozen=True, omit_defaults=True):
    """A queue that needs attention for reasons other than currently failing attempts.

    expired_at: when a job last expired.
    """


NearLimitAnswer = answer_of(models.NearLimit, "NearLimitAnswer")
CoveredClusterAnswer = answer_of(models.CoveredCluster, "CoveredClusterAnswer")
StatusProblemAnswer = answer_of(models.StatusProblem)
StatusAnswer = answer_of(models.StatusReport, "StatusAnswer")


def status_json(report: models.StatusReport) -> bytes:
    """Encode the response of `GET /status`."""
    problems = [
        StatusProblemAnswer(**asdict(each) | {"since": shown_time(round(each.since.timestamp() * 1000))})
        for each in report.problems
    ]
    return encode(replace(report, problems=tuple(problems)))


def of_clusters(reports: Mapping[str, models.StatusReport | str]) -> models.StatusReport:
    """Merge the status reports of several clusters into one response.

    This node's cluster comes first in `reports`. A string in place of a report says why that cluster sent none.
    """
    known = {name: report for name, report in reports.items() if not isinstance(report, str)}

    def joined(part: str, kind: Any) -> list[Any]:
        found = [replace(each, cluster=name) for name, report in known.items() for each in getattr(report, part)]
        return [kind(**asdict(each)) for each in found]

    failing = sorted(joined("failing", FailingAnswer), key=lambda each: -each.per_second)
    attention = sorted(joined("attention", AttentionAnswer), key=lambda each: _place_of(each.reasons[0]))
    limits = sorted(joined("limits", NearLimitAnswer), key=lambda each: each.allowed / (each.used or 1))
    refused = next((report.refused for report in known.values() if report.refused), None)
    covered = [CoveredClusterAnswer(name, None if name in known else str(reports[name])) for name in reports]
    is_partial = any(report.is_partial for report in known.values())
    kept_until = _earliest([report.dead_kept_until for report in known.values()])
    notes = [f"{note} ({name})" for name, report in known.items() for note in report.notes]
    answer = StatusAnswer(
        failing=tuple(failing),
        attention=tuple(attention),
        total=sum([report.total for report in known.values()]),
        limits=tuple(limits),
        refused=refused,
        clusters=tuple(covered),
        dead_letters=next(iter(known.values())).dead_letters,
        is_partial=is_partial,
        dead=sum([report.dead for report in known.values()]),
        dead_kept_until=kept_until,
        notes=tuple(notes),
    )
    now = datetime.now(UTC)
    problems = list(problems_in(models.StatusReport((), (), 0, clusters=answer.clusters), now))
    for name, report in known.items():
        problems += [replace(each, cluster=name) for each in report.problems]
    return with_problems(answer, problems)


def _earliest(times: list[Any]) -> Any:
    """The earliest of these times, if any. Those of this cluster are strings, and those of others were decoded."""
    return min(filter(None, times), key=lambda at: msgspec.convert(at, clock.Time), default=None)


def _place_of(reason: Any) -> int:
    """The position of a reason in `REASONS`. A cluster of a later version may know others."""
    return REASONS.index(reason) if reason in REASONS else len(REASONS)
