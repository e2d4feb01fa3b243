"""Adds the child jobs of `Context.gather`, in as many requests as it takes, and reads how they have ended.

`Steps.gather` decides when, and docs/steps.md is the guide. packages/javascript/src/children.ts has the same rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import msgspec

from cqueue import logs
from cqueue.client import jobs, queries
from cqueue.client.job_fields import TYPE_DEFAULT, NewJob
from cqueue.client.job_reader import JobFailed
from cqueue.client.models import Job
from cqueue.client.request import encode_fields
from cqueue.client.retry import FOREIGN, NOT_UPGRADED
from cqueue.error_lines import last_line
from cqueue.errors import CqueueError
from cqueue.worker.outcomes import Cancelled, Dead, GivenBack, code_of, is_decided, summary_of

if TYPE_CHECKING:
    from cqueue.client.async_client import AsyncClient
    from cqueue.worker.context import Attempt

log = logs.of(__name__)

CHILDREN_MAX: Final = 10_000
REPORT_JOBS_MAX: Final = 1_000
"""The maximum number of new jobs in one report on a job. Source: docs/api/jobs.md#new-jobs-with-a-report."""
REPORT_BYTES_MAX: Final = 524_288
"""The size limit of the child jobs in one request: half of a node's default limit for a request."""
NAMED_MAX: Final = 5
"""How many failed children the message of `ChildrenFailed` names."""
NOTE_CHARS: Final = 500
TRY_S: Final = 5.0
"""How long the client retries one request, before the worker checks whether it still holds the job."""
PAUSE_S: Final = 1.0
NO_ROOM_S: Final = 5.0
"""How long a job is delayed before it runs again, if the queue had no room for the jobs that it adds."""
NO_ROOM: Final = frozenset(("queue_full", "disk_full", NOT_UPGRADED))
"""The codes with which the queue refuses new jobs for the time being."""
LOST: Final = frozenset(("lease_lost", "gone", "not_found"))
"""The error codes with which the queue refuses a report because the worker no longer holds the job."""
_TOO_LARGE: Final = frozenset(("body_too_large", f"{FOREIGN}413"))

T = TypeVar("T")


class ChildFailed(Dead):
    """Describes one child job of `gather` that has ended without a result.

    id: the id of the child job.
    position: the child's index in the list that `gather` got, from 0.
    job: the child job as it is now, or None if it was purged.
    """

    def __init__(self, id: int, position: int, job: Job | None) -> None:  # noqa: A002 - as the field of a job
        state, _, error = str(JobFailed(job)).partition(":") if job else (f"job {id} is no longer kept", "", "")
        if (
            job is not None
            and job.status in {"SCHEDULED", "QUEUED", "IN_PROGRESS", "CONCLUDED"}
            and not job.dead_letter_source
        ):
            state = f"job {id} had failed, and was redriven since"
        super().__init__(f"{state}: {last_line(error).strip()}" if error else state)
        self.id, self.position, self.job = id, position, job

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.id, self.position, self.job)


class ChildrenFailed(Dead):
    """Raised by `gather` if children have ended without a result. Unless the handler catches it, the job is `DEAD`.

    results: for each child, its result or its `ChildFailed`.
    errors: only the `ChildFailed` items of `results`.
    """

    def __init__(self, name: str, results: Sequence[Any]) -> None:
        self.name, self.results = name, list(results)
        self.errors = [each for each in results if isinstance(each, ChildFailed)]
        named = "; ".join(map(str, self.errors[:NAMED_MAX]))
        more = f"; and {len(self.errors) - NAMED_MAX} more" if len(self.errors) > NAMED_MAX else ""
        super().__init__(f"{len(self.errors)} of {len(results)} children of the step {name} have failed: {named}{more}")

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.name, self.results)


class FailedPositions(Exception):
    """Which children had failed when the handler went on. It is stored as the error of a step.

    An operator may redrive such a child later, but the handler has to take the same branch again. The arguments are a
    text for people, and a hexadecimal number with a bit for each position, which fits into a stored error.
    """

    def __str__(self) -> str:
        return str(self.args[0])

    @property
    def bits(self) -> int:
        """Bit n is set if the child at position n had failed."""
        return int(self.args[1], 16)


class Child(NamedTuple):
    """A child job as it was read from the queue. `job` is None if the queue no longer keeps the job."""

    id: int
    job: Job | None

    @property
    def has_result(self) -> bool:
        """Whether the child has succeeded. A child in a dead-letter queue has not, whatever its status."""
        return self.job is not None and self.job.status == "CONCLUDED" and self.job.dead_letter_source is None


class Gathering(NamedTuple):
    """The child jobs that one call of `gather` needs added or read.

    jobs: the JSON of each child.
    stored: how many of the children were added already.
    must_read: whether the handler has seen their outcomes before. If so, they are read even if one was redriven since.
    """

    name: str
    jobs: Sequence[bytes]
    stored: int
    must_read: bool


def encoded(news: Iterable[NewJob], count_max: int) -> list[bytes]:
    """The JSON of each new job.

    Raises:
        Dead: there are too many, or one cannot be encoded. Another attempt would not change that.
    """
    listed = list(news)
    if len(listed) > count_max:
        raise Dead(f"expected up to {count_max:,} new jobs, but got {len(listed):,}")
    try:
        return [encode_fields(new) for new in listed]
    except Exception as error:  # encoding runs code of the payload
        raise Dead(f"a new job cannot be encoded: {summary_of(error)}") from error


def check_all(children: Sequence[Child]) -> None:
    """Raise `FailedPositions` if a child has no result."""
    failed = [at for at, child in enumerate(children) if not child.has_result]
    if failed:
        raise FailedPositions(f"{len(failed)} of {len(children)} failed", f"{sum(1 << at for at in failed):x}")


def check_same(name: str, news: Sequence[bytes], children: Sequence[Child]) -> None:
    """Raise `Dead` if the jobs that a handler passes to `gather` differ in type or payload from the stored children."""
    for at, (new, (child_id, job)) in enumerate(zip(map(_decode_new, news), children, strict=True)):
        if job is not None and (job.type, job.payload) != (new.type, new.payload):
            raise Dead(
                f"the child at position {at} of the step {name} now has another type or payload than job {child_id}:"
                " let an earlier step make the list, or redrive the job from this step"
            )


class _New(msgspec.Struct):
    """The fields of a new job that the worker reads, to compare children and to find dependencies between them."""

    type: Any = TYPE_DEFAULT
    payload: Any = None
    depends_on: Any = None


_decode_new: Final = msgspec.json.Decoder(_New).decode


def outcomes_of(name: str, children: Sequence[Child], failed: FailedPositions | None) -> list[Any]:
    """The result or the `ChildFailed` of each child, as the handler got them the first time.

    Raises:
        Dead: a child that is stored as successful has no result. It was purged, or a client has answered the step.
    """
    outcomes, bits = [], 0 if failed is None else failed.bits
    for at, child in enumerate(children):
        if bits >> at & 1:
            outcomes.append(ChildFailed(child.id, at, child.job))
        elif child.job is None or not child.has_result:
            raise Dead(f"job {child.id}, a child of the step {name}, has no result: redrive the job from this step")
        else:
            outcomes.append(child.job.result)
    return outcomes


class Gatherer:
    """Sends the requests that add and read the children of one job, while `is_held` says that the job is leased."""

    def __init__(self, client: AsyncClient, attempt: Attempt, is_held: Callable[[], bool]) -> None:
        self._client, self._attempt, self._job, self._is_held = client, attempt, attempt.job, is_held

    async def gather(self, wanted: Gathering) -> list[Child] | None:
        """Add the children that the job lacks. Returns all children once they have ended, and until then None.

        Raises:
            Cancelled: the attempt is over.
            Dead: the queue has refused the children.
            GivenBack: the queue has no room for them now.
        """
        if wanted.stored == len(wanted.jobs):
            return await self._read(wanted)
        # Positions count within one request, so children that name each other cannot be divided.
        is_linked = any(b'"depends_on":' in job and _decode_new(job).depends_on for job in wanted.jobs)
        offset = wanted.stored
        while offset < len(wanted.jobs):
            part = wanted.jobs[offset:] if is_linked else _first_part(wanted.jobs[offset : offset + REPORT_JOBS_MAX])
            offset += await self._add(wanted.name, offset, part, may_divide=not is_linked)
        return None

    async def _add(self, name: str, offset: int, part: Sequence[bytes], *, may_divide: bool) -> int:
        """Add these children, or only a first part if the request is too large. Returns how many were added."""
        news: Any = list(map(msgspec.Raw, part))
        call = jobs.progress(self._job, enqueue=news, children=name, offset=offset)
        try:
            await self._until_decided(lambda: self._client.run(call._replace(timeout_s=TRY_S, final_code="queue_full")))
        except CqueueError as error:
            if error.code in _TOO_LARGE and may_divide and len(part) > 1:
                return await self._add(name, offset, part[: len(part) // 2], may_divide=True)
            raise Dead(
                f"the children of the step {name}, from position {offset} on, were refused: {error.detail}"
            ) from error
        return len(part)

    async def _read(self, wanted: Gathering) -> list[Child] | None:
        children: list[Child] = []
        cursor = None
        while True:
            # Most reads before the end only find out that the job has to wait again.
            limit = REPORT_JOBS_MAX if cursor or wanted.must_read or len(wanted.jobs) <= REPORT_JOBS_MAX else 1
            call = queries.children(self._job, wanted.name, cursor=cursor, limit=limit)._replace(timeout_s=TRY_S)
            page = await self._until_decided(partial(self._client.run, call))
            if page.unfinished and not wanted.must_read:
                return None
            found = [*(Child(job.id, job) for job in page.jobs), *(Child(job_id, None) for job_id in page.gone)]
            children += sorted(found, key=lambda child: child.id)
            if (cursor := page.next) is None:
                return children

    async def _until_decided(self, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat a request while no node answers, as long as the worker holds the job."""
        while self._is_held():
            try:
                return await request()
            except (CqueueError, msgspec.MsgspecError) as error:
                code = code_of(error)
                if code in LOST:
                    break
                if code in NO_ROOM:
                    raise given_back(self._attempt, error) from error
                if is_decided(error):
                    raise
                log.warning("gathering_failed", id=self._job.id, code=code)
                await asyncio.sleep(PAUSE_S)
        raise Cancelled("lease_lost")


def given_back(attempt: Attempt, refusal: Exception) -> GivenBack:
    """Return the exception that delays a job whose new jobs the queue cannot take now, and note why in its progress."""
    job, why = attempt.job, getattr(refusal, "detail", "")
    log.warning("new_jobs_refused", id=job.id, type=job.type, why=why, again_in_seconds=NO_ROOM_S)
    with suppress(Cancelled):
        attempt.context.progress(note=f"its new jobs were refused: {why}"[:NOTE_CHARS])
    return GivenBack(NO_ROOM_S)


def _first_part(news: Sequence[bytes]) -> Sequence[bytes]:
    """As many of the first jobs as fit into one request, and at least one."""
    sizes = accumulate(map(len, news))
    return news[: max(sum(size <= REPORT_BYTES_MAX for size in sizes), 1)]
