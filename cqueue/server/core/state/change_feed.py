"""The change feed: recent changes of all jobs, in log order.

It is not part of the replicated state. Each node records the entries that it applied itself; changes contained in a
snapshot cannot be recovered. The position of a change, (log index, position in the entry), is the same on all nodes.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import astuple

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import RESULTS, ChangeEvent, Job, Status
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.results import ResponseBudget

ERROR_BYTES_MAX: Final = 64 * 1024 * 1024
"""The most bytes that all error texts in the feed may take. Beyond that, the feed drops its oldest changes."""

Place = tuple[int, int]
"""(log index, position in the entry, from 1). (index, 0) is before the first change of an entry."""

FeedEvent = ChangeEvent | Literal["extend", "progress", "purge"]


class _Row(Struct, array_like=True, gc=False):
    """The fields of a job right after a change. A struct, as Python would keep freed tuples allocated: see `_Run`."""

    id: int
    queue: str
    type: str
    status: Status
    attempt: int
    lease_token: int
    consumer: str | None


_Run = tuple[int, int, int, FeedEvent, int, int, bytes]
"""Changes of one kind in a row: (log index, position of the first change, count, event, at_ms, job id, encoded rows).

The job id is 0, unless the change has an error in `Feed.errors`.

Rows are encoded because Python returns memory only in blocks of a megabyte. An object for each change would end up
among the jobs of a growing backlog, and keep their blocks in use after the jobs are gone.
"""
_encode_rows: Final = msgspec.msgpack.Encoder().encode
_decode_rows: Final = msgspec.msgpack.Decoder(list[_Row]).decode


class Changed(Struct, array_like=True, frozen=True, gc=False):
    """One change: the event, and the job right after it."""

    index: int
    position: int
    event: FeedEvent
    id: int
    queue: str
    type: str
    status: Status
    at_ms: int
    attempt: int
    lease_token: int
    consumer: str | None
    error: str | None


class ChangeFilter(Struct, array_like=True, frozen=True):
    """Selects the changes that a client follows. A filter that is None or empty matches every change.

    after: the feed position after which to start; None starts from now.
    reach: the queues that the caller may access; None allows all.
    """

    after: Place | None = None
    count: Annotated[int, Meta(ge=1, le=constants.FEED_CHANGES_MAX)] = constants.FEED_CHANGES_MAX
    queue: str | None = None
    types: tuple[str, ...] = ()
    statuses: tuple[Status, ...] = ()
    id: int | None = None
    reach: Reach | None = None

    def has(self, changed: Changed) -> bool:
        """Whether this change matches. Celery's results match only a filter that names their queue or their job."""
        if self.queue is not None and changed.queue != self.queue:
            return False
        if self.queue is None and self.id is None and changed.queue.endswith(RESULTS):
            return False
        if self.types and changed.type not in self.types:
            return False
        if self.statuses and changed.status not in self.statuses:
            return False
        return self.id in {None, changed.id} and reaches(self.reach, changed.queue)


class Followed(Struct, array_like=True, frozen=True):
    """One answer of the change feed: the matching changes in order, and the position `after` which to continue."""

    changes: list[Changed]
    after: Place


decode_wanted = msgspec.msgpack.Decoder(ChangeFilter).decode
decode_followed = msgspec.msgpack.Decoder(Followed).decode


class Feed:
    """A bounded buffer of the newest job changes. It has every change after the position `since`.

    _runs: changes of the same kind in a row. They are converted to `Changed` only when read, as
    most never are. _size: number of changes in all runs. _error_bytes: the length of their errors.
    errors: {job id: {position of a change: its error}}, apart from the runs, so that a purge finds them.
    The feed does not refer to jobs, so that deleted ones are freed.

    Args:
        changes_max: how many changes to keep, at least.
        index: the index of the last log entry that the feed does not record.
    """

    __slots__ = ("_changes_max", "_error_bytes", "_index", "_position", "_runs", "_size", "errors", "since")

    def __init__(self, changes_max: int, index: int) -> None:
        self._runs: deque[_Run] = deque()
        self.errors: dict[int, dict[Place, str]] = {}
        self._size = self._error_bytes = 0
        self._changes_max = changes_max
        self._index = index
        self._position = 0
        self.since: Place = (index, 0)

    @property
    def last(self) -> Place:
        """The position of the newest change, or the start of the feed if no change was recorded yet."""
        return self._index, self._position

    def record(self, index: int, at_ms: int, event: FeedEvent, jobs: list[Job], error: str | None = None) -> None:
        """Record the same change for several jobs, made by the entry at `index`. With an error, there is one job."""
        first = self._position + 1 if index == self._index else 1
        rows = []
        for job in jobs:  # a comprehension costs a call, and most changes are of one job
            # Hot path: with keywords, creating a row takes 1.2 times as long.
            rows.append(_Row(job.id, job.queue, job.type, job.status, job.attempt, job.lease_token, job.consumer))  # noqa: PERF401
        runs, count, failed_id = self._runs, len(rows), 0
        self._index, self._position = index, first + count - 1
        self._size += count
        if error is not None:
            failed_id = jobs[0].id
            self.errors.setdefault(failed_id, {})[index, first] = error
            self._error_bytes += len(error)
        runs.append((index, first, count, event, at_ms, failed_id, _encode_rows(rows)))
        while self._size - runs[0][2] >= self._changes_max or self._error_bytes > ERROR_BYTES_MAX:
            index, first, count, _, _, job_id, _ = runs.popleft()
            self._size -= count
            if job_id in self.errors:
                self._error_bytes -= len(self.errors[job_id].pop((index, first), ""))
                if not self.errors[job_id]:
                    del self.errors[job_id]
            self.since = index, first + count - 1

    def forget_errors(self, job_ids: Iterable[int]) -> None:
        """Remove the errors from the changes of these jobs."""
        for job_id in job_ids:
            self._error_bytes -= sum(map(len, self.errors.pop(job_id, {}).values()))

    def look(self, wanted: ChangeFilter, after: Place) -> tuple[list[Changed], Place]:
        """The matching changes after a position, which must not be before `since`, and where to continue.

        It reads at most `constants.LOOK_JOBS_MAX` changes, and returns as many as fit into one answer.
        """
        found: list[Changed] = []
        budget = ResponseBudget()
        for changed in islice(self._after(after), constants.LOOK_JOBS_MAX):
            if wanted.has(changed):
                if not budget.admits(len(changed.error or "")):
                    break
                found.append(changed)
            after = changed.index, changed.position
            if len(found) == wanted.count:
                break
        return found, after

    def _after(self, place: Place) -> Iterator[Changed]:
        """All changes after a position."""
        later: list[_Run] = []
        # Search backwards, since most clients follow the newest changes.
        for run in reversed(self._runs):
            if (run[0], run[1] + run[2] - 1) <= place:
                break
            later.append(run)
        for index, first, _, event, at_ms, failed_id, rows in reversed(later):
            error = self.errors.get(failed_id, {}).get((index, first))
            skipped = max(place[1] - first + 1, 0) if index == place[0] else 0
            for position, row in enumerate(_decode_rows(rows)[skipped:], first + skipped):
                job_id, queue, kind, status, attempt, token, consumer = astuple(row)
                yield Changed(
                    index=index,
                    position=position,
                    event=event,
                    id=job_id,
                    queue=queue,
                    type=kind,
                    status=status,
                    at_ms=at_ms,
                    attempt=attempt,
                    lease_token=token,
                    consumer=consumer,
                    error=error,
                )
