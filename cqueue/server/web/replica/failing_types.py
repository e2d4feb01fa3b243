"""Decides which types of jobs are broken, so that a person has to act now. Does no I/O.

It counts jobs, and not attempts: each failing job counts once, at the time of its first failure. So the retries of a
few bad jobs never add up to an incident.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from itertools import takewhile
from typing import Final, NamedTuple

from cqueue.server.core.types.constants import RETRYING_ATTEMPTS
from cqueue.server.core.types.histograms import MINUTE_MS, MINUTES, PERIODS, FiguresFound
from cqueue.server.core.types.jobs import Job
from cqueue.server.web.schemas.statistics import NOW_MINUTES, QUIET_MINUTES, FailedJob

SPARE_JOBS: Final = 4
FAILING_RATIO: Final = 0.2
"""A type is broken if this share of its latest jobs fails, and `SPARE_JOBS` more: 5 of 5, 8 of 20, or 24 of 100."""
HEALED_JOBS: Final = 20
"""Failures no longer count once this many later jobs of their type were concluded."""
LOST_LEASES_MIN: Final = 3
"""Fewer lost leases in a row say nothing about a type, because one lost machine takes many jobs with it."""
SLEEPERS_READ_S: Final = 0.1
"""How long a status looks for sleeping jobs of the types that seem broken. Older jobs that it misses do not count."""

QueueAndType = tuple[str, str]


class Broken(NamedTuple):
    """The failing `jobs` of a broken type, and how many of its jobs were `concluded` in the same time."""

    jobs: list[FailedJob]
    concluded: int

    def text(self, *, names_type: bool) -> str:
        """Say what is wrong, without a full stop."""
        name = f"the type {self.jobs[0].type}" if names_type else "one type"
        if _are_too_many(len(self.jobs), self.concluded):
            return f"{len(self.jobs):,} of the last {len(self.jobs) + self.concluded:,} jobs of {name} have failed"
        return f"{sum([job.attempts for job in self.jobs]):,} scheduled attempts of {name} have failed in a row"


def candidates(jobs: Iterable[FailedJob]) -> dict[QueueAndType, list[FailedJob]]:
    """The failing jobs of each type that may be broken."""
    by_type: defaultdict[QueueAndType, list[FailedJob]] = defaultdict(list)
    for job in jobs:
        if job.attempts and (job.is_dead or not 0 < job.lost_leases < LOST_LEASES_MIN):
            by_type[job.queue, job.type].append(job)
    return {key: some for key, some in by_type.items() if _may_be_broken(some)}


def _may_be_broken(failing: list[FailedJob]) -> bool:
    return _are_too_many(len(failing), 0) or _has_scheduled(failing)


def with_replaced_attempts(jobs: list[FailedJob], hour: FiguresFound) -> list[FailedJob]:
    """Give the only failing job of a schedule the failures of the jobs that it has replaced since the last success."""
    job, *others = jobs
    if others or job.is_dead or job.attempts >= RETRYING_ATTEMPTS:
        return jobs
    numbers = {number for number, queue, kind in hour.names if (queue, kind) == (job.queue, job.type)}
    newest_first = sorted(hour.periods, key=lambda period: -period.number)
    numbered = (each for period in newest_first for each in period.figures())
    minutes = (figures for number, figures in numbered if number in numbers)
    without_success = list(takewhile(lambda figures: not figures.concluded, minutes))
    if sum(figures.enqueued for figures in without_success) <= 1:
        return jobs
    failures = sum(figures.failed + figures.step_tries for figures in without_success)
    return [job._replace(attempts=max(job.attempts, failures))]


def concluded_by_type(found: FiguresFound) -> dict[QueueAndType, Counter[int]]:
    """How many jobs were concluded in each period, for the types that have statistics of their own."""
    by_number: dict[int, Counter[int]] = {number: Counter() for number, _, _ in found.names}
    for period in found.periods:
        for number, figures in period.figures():
            if number in by_number:
                by_number[number][period.number] += figures.concluded
    return {(queue, kind): by_number[number] for number, queue, kind in found.names}


def last_day(minutes: Counter[int], half_hours: Counter[int], now_ms: int) -> dict[int, int]:
    """{start in ms: concluded jobs}, the newest first: by minute for the last two half hours, and then by half hour."""
    length, minute = MINUTES["day"], now_ms // MINUTE_MS
    border = minute // length - 1
    recent = {each * MINUTE_MS: minutes[each] for each in range(minute, border * length - 1, -1)}
    earlier = range(border - 1, minute // length - PERIODS["day"], -1)
    return recent | {each * length * MINUTE_MS: half_hours[each] for each in earlier}


def with_sleepers(periods: dict[int, int], sleepers: list[Job]) -> dict[int, int]:
    """Count healthy jobs that sleep or wait like concluded ones, each in the period in which it was enqueued.

    Scheduled jobs are left out: each new one would end its schedule's row of failures, only to fail after its sleep.
    """
    times_ms = [job.created_ms for job in sleepers if not job.with_details().slot_ms]
    counts: Counter[int] = Counter()
    for at_ms in times_ms:
        counts[next(start_ms for start_ms in periods if start_ms <= at_ms)] += 1
    return {start_ms: jobs + counts[start_ms] for start_ms, jobs in periods.items()}


def judge(jobs: list[FailedJob], periods: dict[int, int], now_ms: int) -> Broken | None:
    """Whether a type with these failing jobs is broken. It goes back through the `periods`, until the type was well."""
    older = sorted(jobs, key=lambda job: job.first_ms)
    failed: list[FailedJob] = []
    broken, concluded, since_failure = None, 0, 0
    for position, (start_ms, of_period) in enumerate(periods.items(), 1):
        before, is_in_a_row = len(failed), not concluded
        while older and older[-1].first_ms >= start_ms:
            failed.append(older.pop())
        concluded += of_period
        since_failure += of_period
        is_bad_period = len(failed) - before > FAILING_RATIO * of_period
        may_be_healed = not is_in_a_row and broken is None
        is_healed = may_be_healed and all(job.is_of_schedule for job in failed)
        is_suspect = is_bad_period and not is_healed
        if is_suspect and _are_too_many(len(failed), concluded) and _is_current(failed, now_ms):
            broken, since_failure = Broken(failed.copy(), concluded), 0
        elif len(failed) > before and is_in_a_row and _fails_its_schedule(failed):
            broken = Broken([job for job in failed if job.is_of_schedule], concluded)
        if since_failure >= HEALED_JOBS and position >= NOW_MINUTES:
            break
    return broken


def _are_too_many(failed: int, concluded: int) -> bool:
    return failed >= SPARE_JOBS + FAILING_RATIO * (failed + concluded)


def _has_scheduled(jobs: list[FailedJob]) -> bool:
    return any(job.is_of_schedule for job in jobs)


def _fails_its_schedule(jobs: list[FailedJob]) -> bool:
    return sum([job.attempts for job in jobs if job.is_of_schedule]) >= RETRYING_ATTEMPTS


def _is_current(jobs: list[FailedJob], now_ms: int) -> bool:
    """Whether the failures go on. They do not if all the jobs have long been dead, or have long been running again."""
    return any(job.is_waiting or job.at_ms > now_ms - QUIET_MINUTES * MINUTE_MS for job in jobs)
