"""Groups failed tries by their error. The groups are a part of the replicated statistics."""

from collections import Counter
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final

from msgspec import Struct

from cqueue.server.core.types import constants
from cqueue.server.core.types.fast_fields import fast_fields
from cqueue.server.core.types.jobs import DEAD, Job
from cqueue.server.core.types.rules import Rules
from cqueue.text.error_lines import id_of_line, last_line

JOBS_KEPT: Final = 5
_READ_MAX: Final = 100
"""Up to feature level 12, so many errors a second were parsed to find their group, and then one in `_READ_EVERY`."""
_READ_EVERY: Final = 64


REMOVED: Final = "[removed]"
"""Replaces the error of a group of failures if the job that reported this error was purged or erased."""


@fast_fields
class Failure(Struct, array_like=True, gc=False, omit_defaults=True):
    """Failed tries of the jobs of one queue and type with equal errors, except for ids and other values.

    Attributes:
        id: see `error_lines.failure_id`.
        error: the line that names the newest error; "": the lease ended, or the consumer sent no text.
        attempts, dead: number of failed attempts, and of those that were the last one of their job.
        first_ms, last_ms: when the first and the newest happened.
        jobs: ids of the newest ones, newest first.
        source_id: the job that reported `error`, or 0 if that was before feature level 9.
        step_tries: number of failed tries of steps, which are no attempts.
    """

    id: str
    queue: str
    type: str
    error: str = ""
    attempts: int = 0
    dead: int = 0
    first_ms: int = 0
    last_ms: int = 0
    jobs: tuple[int, ...] = ()
    source_id: int = 0
    step_tries: int = 0


@lru_cache(maxsize=1)
def _read_error(kind: str, error: str, *, by_status: bool = True) -> tuple[str, str]:
    """The id of an error's group, and the line that names the error. In an outage, most errors repeat the last one."""
    line = last_line(error)
    return id_of_line(kind, line, by_status=by_status), line


class FailuresRecord(Struct, array_like=True, frozen=True):
    """The failures in a snapshot, the least recent first. second, count: see `Failures`."""

    failures: list[Failure]
    second: int
    count: int


class Failures:
    """The most recent groups of failed attempts. A group has the equal errors of one queue and job type.

    They are part of the replicated state: `error_lines` must give the same id on all nodes, for as long as nodes of
    both versions may apply the same entry.

    Attributes:
        _by_id: {(id, queue): group}, the least recent first.
        _newest: {(queue, type): its most recent group}.
        _sizes: {queue: the number of its groups}.
        _second, _count: the last second of log time with an error, and the number of errors in it.
    """

    __slots__ = ("_by_id", "_count", "_newest", "_second", "_sizes")

    def __init__(self) -> None:
        self._by_id: dict[tuple[str, str], Failure] = {}
        self._newest: dict[tuple[str, str], Failure] = {}
        self._sizes: Counter[str] = Counter()
        self._second = self._count = 0

    def __iter__(self) -> Iterator[Failure]:
        """All groups, the least recent first."""
        return iter(self._by_id.values())

    def add(self, job: Job, error: str | None, now_ms: int, rules: Rules) -> None:
        """Count an attempt that has just failed. `error` is the whole error text, or None if there is none."""
        if rules.each_error_finds_its_group:
            group_id, line = _read_error(job.type, error or "")
            failure = self._take(job, group_id, line, now_ms, rules)
        else:
            failure = self._take_sampled(job, error, now_ms, rules)
        failure.attempts += 1
        failure.dead += job.status == DEAD
        self._mark_recent(failure, job, now_ms, rules)

    def add_step(self, job: Job, group: tuple[str, str], now_ms: int, rules: Rules) -> None:
        """Count a failed try of a step. group: the id of its group, and the line that names its error."""
        failure = self._take(job, *group, now_ms, rules)
        failure.step_tries += 1
        self._mark_recent(failure, job, now_ms, rules)

    def _mark_recent(self, failure: Failure, job: Job, now_ms: int, rules: Rules) -> None:
        """Put a group back as the most recent one, and drop another group if there are too many."""
        failure.last_ms = now_ms
        others = failure.jobs
        if job.id in others:
            others = tuple([job_id for job_id in others if job_id != job.id])
        failure.jobs = (job.id, *others)[:JOBS_KEPT]
        self._put(failure)
        if len(self._by_id) > constants.FAILURES_MAX:
            has_share = rules.failure_groups_have_shares
            key = self._key_to_evict() if has_share else next(iter(self._by_id))
            oldest = self._by_id.pop(key)
            self._sizes[oldest.queue] -= 1
            if not self._sizes[oldest.queue]:
                del self._sizes[oldest.queue]
            if self._newest[oldest.queue, oldest.type] is oldest:
                del self._newest[oldest.queue, oldest.type]

    def forget_errors(self, matches: Callable[[int], bool]) -> None:
        """Remove the error of each group that has it from a job for whose id `matches` is true. The counts stay.

        An error of an unknown job counts as that of the id 0, and as that of the newest job.
        """
        for failure in self:
            if not failure.error:
                continue
            source_ids = [failure.source_id] if failure.source_id else [0, *failure.jobs[:1]]
            if any(map(matches, source_ids)):
                failure.error = REMOVED

    def _key_to_evict(self) -> tuple[str, str]:
        """The key of the group to drop: the oldest of a queue with more than its share, or else the oldest of all."""
        most = constants.FAILURES_MAX // constants.SHARE
        return next((key for key in self._by_id if self._sizes[key[1]] > most), next(iter(self._by_id)))

    def _take_sampled(self, job: Job, error: str | None, now_ms: int, rules: Rules) -> Failure:
        """Up to feature level 12, take the group of a failed attempt, or in a burst the newest group of its type."""
        newest = self._newest.get((job.queue, job.type))
        if error and not self._is_sampled(now_ms) and newest is not None:
            return self._by_id.pop((newest.id, newest.queue))
        return self._take(job, *_read_error(job.type, error or "", by_status=False), now_ms, rules)

    def _take(self, job: Job, group_id: str, line: str, now_ms: int, rules: Rules) -> Failure:
        """Find or create a group, and take it out of the index until the caller puts it back."""
        failure = self._by_id.pop((group_id, job.queue), None)
        if failure is None:
            failure = Failure(group_id, job.queue, job.type, first_ms=now_ms)
            self._sizes[job.queue] += 1
        failure.error = line
        failure.source_id = job.id if rules.purge_removes_errors else 0
        return failure

    def _is_sampled(self, now_ms: int) -> bool:
        if now_ms // 1000 != self._second:
            self._second = now_ms // 1000
            self._count = 0
        self._count += 1
        return self._count <= _READ_MAX or self._count % _READ_EVERY == 0

    def _put(self, failure: Failure) -> None:
        self._by_id[failure.id, failure.queue] = failure
        self._newest[failure.queue, failure.type] = failure

    def dump(self) -> FailuresRecord:
        """The groups for a snapshot."""
        return FailuresRecord(list(self._by_id.values()), self._second, self._count)

    @classmethod
    def load(cls, record: FailuresRecord) -> Failures:
        """Restore the groups from a snapshot."""
        failures = cls()
        for failure in record.failures:
            failures._put(failure)
            failures._sizes[failure.queue] += 1
        failures._second = record.second
        failures._count = record.count
        return failures
