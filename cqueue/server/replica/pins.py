"""Replaces the large values in a result by references, so that a response needs no copy of them until it is sent.

The values are immutable, so a web process gets them as they were, however the jobs change meanwhile. The state stays
as it is. `cqueue.server.node.ipc` describes the protocol.
"""

import secrets
from collections.abc import Mapping, Sized
from typing import Final

import msgspec
from msgspec.structs import replace

from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.memory.job_memory import carried, carried_by
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import Change, Details, Job, Step
from cqueue.server.core.types.queries import GetChildren, ListJobs, Query
from cqueue.server.core.types.results import Dequeued, Found, Page, Result, Settled
from cqueue.server.node import ipc, spool
from cqueue.server.node.spool import SMALL_BYTES
from cqueue.server.replica.requests import Request

COPIED_BYTES_MAX: Final = 2 * 1024 * 1024
"""A result with more data gets references. A page ends where its data without the referenced values has this size."""
LARGE_VALUE_BYTES: Final = 64 * 1024
"""References cost no more than copies for values of this average size, so that smaller results get them, too."""
PLAIN_PAYLOAD_BYTES_MAX: Final = 1024
"""Even the largest dequeue of such payloads stays below `COPIED_BYTES_MAX`."""
VALUE_BYTES_MIN: Final = 128
"""A smaller value is hardly longer than its reference."""
ITEM_BYTES: Final = 128
"""What a page counts for each step and each change of a job, besides their texts."""


class Pin:
    """The values to which the reply to one request refers.

    secret: a part of each reference, and newer than the jobs, so that no text of a job can look like a reference.
    values: by their numbers. job_ids: for each number, the job that the value belongs to.
    is_unread: whether no value was fetched since the last call of `drop_unread`.

    Args:
        backlog: the large replies that are waiting for the web process. While there are any, fewer bytes are copied.
    """

    __slots__ = ("_backlog", "is_unread", "job_ids", "secret", "values")

    def __init__(self, backlog: Sized) -> None:
        self._backlog = backlog
        self.secret = ""
        self.values: dict[int, bytes | str] = {}
        self.job_ids: list[int] = []
        self.is_unread = False

    def encode(self, result: Result, request: Request) -> bytes:
        """Encode the result of a request, with references if it is large."""
        if type(result) is Dequeued:
            size = carried_by(result.jobs) if self._backlog else _bytes_of_leased(result.jobs)
            if size > SMALL_BYTES and self._are_large(result.jobs, size):
                result = Dequeued(self._in_jobs(result.jobs))
        elif type(result) is Settled or type(result) is Found:
            job = result.job
            if job is not None and (size := carried(job)) > SMALL_BYTES and self._are_large([job], size):
                result = replace(result, job=self._in_job(job))
        elif type(result) is Page:
            result = self._in_page(result, getattr(request.body, "query", request.body))
        return ipc.encode(result)

    def _are_large(self, jobs: list[Job], size: int) -> bool:
        if size > COPIED_BYTES_MAX:
            return True
        if size <= (SMALL_BYTES if self._backlog else ipc.PIECE_BYTES):
            return False
        if spool.of_process.is_over_budget:  # A copy would wait in memory, too.
            return True
        steps = sum([len(steps_of(job)) for job in jobs])
        return size >= (len(jobs) + steps) * LARGE_VALUE_BYTES

    def _in_page(self, page: Page, query: Query) -> Page:
        # The web process reads the errors of summaries.
        has_summaries = type(query) is ListJobs and query.show in {"summary", "preview"}
        if not has_summaries and self._are_large(page.jobs, carried_by(page.jobs)):
            page = replace(page, jobs=self._in_jobs(page.jobs))
        count = _count_fitting(page.jobs)
        if count == len(page.jobs):
            return page
        last_id = page.jobs[count - 1].id
        page = replace(page, jobs=page.jobs[:count], next=last_id)
        if type(query) is GetChildren:
            gone = [each for each in page.gone if each < last_id]
            erased = [each for each in page.erased if each < last_id]
            page = replace(page, gone=gone, erased=erased)
        return page

    def _in_jobs(self, jobs: list[Job]) -> list[Job]:
        """Copy jobs with references, and without their logs, which no response with several jobs shows."""
        copies = list(map(self._in_job, jobs))
        for copy in copies:
            if copy.details is not None:
                copy.details.log = None
        return copies

    def _in_job(self, job: Job) -> Job:
        result = None if job.result is None else self._in_json(job.result)
        details = None if job.details is None else self._in_details(job.details)
        payload = self._in_json(job.payload)
        self.job_ids += [job.id] * (len(self.values) - len(self.job_ids))
        return replace(job, payload=payload, result=result, details=details)

    def _in_details(self, details: Details) -> Details:
        steps = details.steps and {name: self._in_step(step) for name, step in details.steps.items()}
        return replace(details, steps=steps, changes=tuple(map(self._in_change, details.changes)))

    def _in_step(self, step: Step) -> Step:
        if step.is_error or len(step.value) < VALUE_BYTES_MIN:  # The web process reads the errors of steps.
            return step
        return replace(step, value=self._in_json(step.value))

    def _in_change(self, change: Change) -> Change:
        if change.error is None or len(change.error) < VALUE_BYTES_MIN:
            return change
        return replace(change, error=self._refer_to(change.error))

    def _in_json(self, value: bytes) -> bytes:
        return value if len(value) < VALUE_BYTES_MIN else f'"{self._refer_to(value)}"'.encode()

    def _refer_to(self, value: bytes | str) -> str:
        if not self.values:
            self.secret = secrets.token_hex(ipc.SECRET_CHARS // 2)
        number = len(self.values)
        self.values[number] = value
        return f"{ipc.REFERENCE_PREFIX}{self.secret}:{number}:{len(_json_of(value))}"

    def drop_unread(self, state: State) -> None:
        """Drop the values of deleted jobs if the reader has taken nothing since the previous call."""
        if self.is_unread:
            jobs = state.jobs.find(self.job_ids)
            self.values = {number: value for number, value in self.values.items() if jobs[number] is not None}
        self.is_unread = True


def assemble(template: bytes, pins: Mapping[int, Pin]) -> bytes | None:
    """The bytes that the encoded `ipc.Template` of a FETCH stands for; None if it is invalid, or a value is gone."""

    def bytes_of(part: bytes | tuple[int, int, int, int]) -> bytes | memoryview:
        if isinstance(part, bytes):
            return part
        request_id, number, start, end = part
        pins[request_id].is_unread = False
        return memoryview(_json_of(pins[request_id].values[number]))[start:end]

    try:
        return b"".join(map(bytes_of, ipc.decode_template(template)))
    except LookupError, msgspec.MsgspecError:
        return None


def _json_of(value: bytes | str) -> bytes:
    return value if isinstance(value, bytes) else msgspec.json.encode(value)


def _bytes_of_leased(jobs: list[Job]) -> int:
    """The size of the leased jobs that have a larger payload, steps or errors. Counting all would slow batches down."""
    # Hot path: with a loop and a named condition, each job takes 8 to 11 more bytecodes.
    notable = [
        job
        for job in jobs
        if len(job.payload) > PLAIN_PAYLOAD_BYTES_MAX
        or (job.details is not None and (job.details.steps or len(job.details.changes) > 1))
    ]
    return carried_by(notable) if notable else 0


def _count_fitting(jobs: list[Job]) -> int:
    """How many of the first jobs fit into `COPIED_BYTES_MAX`. The first job always fits."""
    size = 0
    for count, job in enumerate(jobs):
        size += carried(job)
        if job.details is not None:
            size += ITEM_BYTES * (len(job.details.steps or ()) + len(job.details.changes))
        if size > COPIED_BYTES_MAX and count:
            return count
    return len(jobs)
