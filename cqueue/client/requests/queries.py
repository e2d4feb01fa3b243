"""Builds the requests that read jobs and statistics. The functions become methods of the clients.

Reads are linearizable unless `consistency="stale"` is given. `min_index` is the log index of an earlier response
(`Client.index`): the result is at least as new.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Literal, Self, TypedDict, Unpack

import msgspec
from msgspec import Struct

from cqueue.client.job_fields import Status
from cqueue.client.job_reader import read_job, read_page
from cqueue.client.models import (
    ConsumerList,
    Explanation,
    FailurePage,
    Graph,
    History,
    Job,
    JobLog,
    OutputEvent,
    OutputTicket,
    Page,
    QueueHistory,
    Stats,
    StatusReport,
)
from cqueue.client.requests.options import Criteria, WhichJob, id_of
from cqueue.client.requests.request import Request, Seconds, encode_fields, path, query, reader
from cqueue.client.values.decoders import convert

OUTPUT_WAIT_S: Final = 20
"""How long a request waits for more output: less than the time after which proxies give up."""


class Freshness(TypedDict, total=False):
    """How fresh the result of a read must be."""

    consistency: Literal["linearizable", "stale"]
    """`linearizable` (default) sees every acknowledged write; `stale` reads one node's state, which may lag."""
    min_index: int
    """Wait until the node has applied the log up to this index, such as `Client.index`."""


class JobFilter(Criteria, total=False):
    """Which jobs to list."""

    status: Status | Sequence[Status]
    """Only jobs with this status, or with one of several."""
    type: str | Sequence[str]
    """Only jobs of this type, or of one of several."""
    died: bool
    """With True, list only DEAD jobs and jobs that wait in a dead-letter queue, which `redrive_where` would start."""
    order: Literal["oldest", "newest"]
    """Which jobs come first; default `oldest`."""
    limit: int
    """Jobs on a page, up to 1,000; default 100."""
    payload: bool
    """With False, omit payloads, results and attributes, and return `last_error` instead of `errors`."""
    consistency: Literal["linearizable", "stale"]
    """`linearizable` (default) sees every acknowledged write; `stale` reads one node's state, which may lag."""


class _Count(Struct):
    matched: int
    next: str | None


class _Output(Struct):
    events: list[OutputEvent]


class _Unfinished(int):
    """A partial count of jobs. The next request continues counting at `cursor`."""

    def __new__(cls, matched: int, cursor: str) -> Self:
        made = super().__new__(cls, matched)
        made.cursor = cursor
        return made

    cursor: str


def get(job: WhichJob, **freshness: Unpack[Freshness]) -> Request[Job]:
    """Read one job."""
    return Request("GET", query(path("jobs", id_of(job)), freshness), read_job)


def history(job: WhichJob, **freshness: Unpack[Freshness]) -> Request[History]:
    """Read the recorded changes of a job."""
    return Request("GET", query(path("jobs", id_of(job), "history"), freshness), reader(History))


def log(job: WhichJob, **freshness: Unpack[Freshness]) -> Request[JobLog]:
    """Read the lines that the consumers of a job have logged."""
    return Request("GET", query(path("jobs", id_of(job), "log"), freshness), reader(JobLog))


def read_output(job: WhichJob, after: str | None = None, *, wait: float = 0) -> Request[list[OutputEvent]]:
    """Read the events of a job's output that follow the position `after`. Wait up to `wait` seconds for the first."""
    target = query(path("jobs", id_of(job), "output"), {"after": after, "wait": wait or None})
    return Request("GET", target, _read_events, wait_s=wait)


def _read_events(body: bytes) -> list[OutputEvent]:
    try:
        return reader(_Output)(body).events
    except msgspec.DecodeError:  # A number such as 1e400 must not stop the reader.
        with suppress(ValueError, msgspec.ValidationError):
            return convert(json.loads(body), _Output).events
        raise


def output_ticket(job: WhichJob, seconds: Seconds = 3_600) -> Request[OutputTicket]:
    """Create a ticket that allows its holder to read the output of this job for `seconds`, and nothing else."""
    target = path("jobs", id_of(job), "output-ticket")
    return Request("POST", target, reader(OutputTicket), encode_fields({"seconds": seconds}))


def explain(job: WhichJob, **freshness: Unpack[Freshness]) -> Request[Explanation]:
    """Explain why a job is not running."""
    return Request("GET", query(path("jobs", id_of(job), "explain"), freshness), reader(Explanation))


def parents(job: WhichJob, *, cursor: str | None = None, **freshness: Unpack[Freshness]) -> Request[Page]:
    """List one page of the jobs that a job depends on, with their results. Pass the previous `next` as `cursor`."""
    return Request("GET", query(path("jobs", id_of(job), "parents"), {**freshness, "cursor": cursor}), read_page)


def children(
    job: WhichJob,
    name: str | None = None,
    *,
    cursor: str | None = None,
    limit: int | None = None,
    **freshness: Unpack[Freshness],
) -> Request[Page]:
    """List one page of a job's children, with their results. With `name`, list only the children of that step."""
    parameters = {**freshness, "name": name, "cursor": cursor, "limit": limit}
    return Request("GET", query(path("jobs", id_of(job), "children"), parameters), read_page)


def graph(job: WhichJob, **freshness: Unpack[Freshness]) -> Request[Graph]:
    """Read a job and all jobs connected to it as dependents or children."""
    return Request("GET", query(path("jobs", id_of(job), "graph"), freshness), reader(Graph))


def list_jobs(*, cursor: str | None = None, **which: Unpack[JobFilter]) -> Request[Page]:
    """List one page of jobs in the order in which they were enqueued. Pass the previous page's `next` as `cursor`."""
    return Request("GET", query("/jobs", _parameters(which, cursor)), read_page)


def count_jobs(**which: Unpack[JobFilter]) -> Request[int]:
    """Count all matching jobs. A node searches for a second per request, so a long search takes several requests."""
    return _count(which, None, 0)


def _count(which: JobFilter, cursor: str | None, before: int) -> Request[int]:
    """Build the request that continues a count at `cursor`. Earlier requests have counted `before` jobs."""

    def read(body: bytes) -> int:
        part = reader(_Count)(body)
        matched = before + part.matched
        return matched if part.next is None else _Unfinished(matched, part.next)

    def then(matched: int, _seconds: float) -> Request[int] | None:
        return _count(which, matched.cursor, matched) if isinstance(matched, _Unfinished) else None

    return Request("GET", query("/jobs/count", _parameters(which, cursor)), read, then=then)


def _parameters(which: JobFilter, cursor: str | None) -> dict[str, object]:
    parameters: dict[str, object] = {**which, "cursor": cursor}
    tags = which.get("tags", {})
    parameters.pop("tags", None)
    parameters["tag"] = [f"{name}:{value}" for name, value in tags.items()]
    return parameters


def stats(**freshness: Unpack[Freshness]) -> Request[Stats]:
    """Count jobs by status and queue."""
    return Request("GET", query("/jobs/stats", freshness), reader(Stats))


class HistoryFilter(Freshness, total=False):
    """Which job statistics `queue_history` returns.

    `range` is the last hour in steps of a minute, or the last day in steps of half an hour. With `by`, the result also
    has the sums of each queue or type, and with `trend` also the course of each over the steps.
    """

    range: Literal["hour", "day"]
    queue: str
    type: str
    by: Literal["queue", "type"]
    trend: bool


class FailureFilter(TypedDict, total=False):
    """Which groups of failed attempts to list.

    `order` puts the most recent or the most frequent groups first. With `now`, each group also describes the jobs whose
    latest attempt has its error. `limit` is the page size.
    """

    queue: str
    type: str
    order: Literal["recent", "frequent"]
    now: bool
    limit: int
    consistency: Literal["linearizable", "stale"]


def status(**freshness: Unpack[Freshness]) -> Request[StatusReport]:
    """Read which queues fail now, and which others need attention."""
    return Request("GET", query("/status", freshness), reader(StatusReport))


def queue_history(**which: Unpack[HistoryFilter]) -> Request[QueueHistory]:
    """Read how many jobs were enqueued, concluded and so on in the last hour or day, and how long they took."""
    return Request("GET", query("/history", which), reader(QueueHistory))


def failures(*, cursor: str | None = None, **which: Unpack[FailureFilter]) -> Request[FailurePage]:
    """List one page of failed attempts, grouped by type and error. Pass the previous page's `next` as `cursor`."""
    return Request("GET", query("/failures", {**which, "cursor": cursor}), reader(FailurePage))


def consumers(*, type: str | Sequence[str] = (), **freshness: Unpack[Freshness]) -> Request[ConsumerList]:  # noqa: A002 - as the field of a job
    """List the consumers, with the number of jobs that they hold. `type` limits `waits_in` to waits for these types."""
    return Request("GET", query("/consumers", {**freshness, "type": type}), reader(ConsumerList))
