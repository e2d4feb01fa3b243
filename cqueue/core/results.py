"""The answers of the state machine to operations and queries, refusals included.

They are msgpack arrays that start with an integer tag. They are never written to the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeVar

import msgspec
from msgspec import Struct

from cqueue.core import limits
from cqueue.core.figures import FiguresFound
from cqueue.core.jobs import Change, Job, Status
from cqueue.core.schedules import Schedule
from cqueue.core.settings import LimitSettings, PushNote, QueueSettings


class Refusal(Struct, array_like=True, frozen=True, tag=1):
    """An operation or query was refused. `code`: see docs/errors.md."""

    code: str
    detail: str


class Enqueued(Struct, array_like=True, frozen=True, tag=2):
    """The job ids, in the order of the request.

    duplicates: positions (from 0) of jobs that were not added because their unique key was taken;
    their ids are those of the jobs that hold it. replaced: those of them whose payload and delay these jobs got.
    """

    ids: list[int]
    duplicates: list[int] = []
    replaced: list[int] = []


class Dequeued(Struct, array_like=True, frozen=True, tag=3):
    """The leased jobs, in the order in which they were taken; possibly none."""

    jobs: list[Job]


class Done(Struct, array_like=True, frozen=True, tag=2):
    """The status of one job after an operation. cancel_requested: its consumer should stop.

    dependents: how many other jobs are CANCELLED because this one was. enqueued: the ids of the jobs that a
    report has brought, in the order of the request.
    """

    status: Status
    cancel_requested: bool = False
    dependents: int = 0
    enqueued: tuple[int, ...] = ()


Outcome = Done | Refusal


class Settled(Struct, array_like=True, frozen=True, tag=4):
    """One outcome per job, in the order of the request.

    job: the job itself if the request named exactly one, it succeeded and the job is still stored.
    """

    outcomes: list[Outcome]
    job: Job | None = None


class Found(Struct, array_like=True, frozen=True, tag=5):
    """One job."""

    job: Job


class Stats(Struct, array_like=True, frozen=True, tag=6):
    """Statistics of the stored jobs.

    counts: jobs by status, over all queues. queues: the same for each queue, if requested. totals:
    number of events by name, over all existing queues. oldest_ms, ready_ms: as in `QueueState`.
    """

    counts: dict[Status, int]
    queues: dict[str, dict[Status, int]]
    totals: dict[str, int]
    oldest_ms: int
    ready_ms: int


class Page(Struct, array_like=True, frozen=True, tag=7):
    """Some jobs of a list.

    next: continue `after` this id; None: this is the last page. newest: the newest id given so far.
    The size of a page is limited like that of a dequeue answer
    (`limits.DEQUEUE_PAYLOAD_BYTES_MAX`). matched: number of jobs, if only that was asked for. gone: in a list of
    parents, the ids of all that are no longer kept; in a list of children, those among the ids of this page.
    unfinished: in a list of children, how many of them all are still to end.
    """

    jobs: list[Job]
    next: int | None
    newest: int = 0
    matched: int = 0
    gone: list[int] = []
    unfinished: int = 0


class History(Struct, array_like=True, frozen=True, tag=8):
    """The stored changes of a job, oldest first. forgotten: number of older changes that were dropped."""

    changes: list[Change]
    forgotten: int = 0


class Tally(Struct, array_like=True, frozen=True):
    """How the children of a job stand. Those that are no longer kept count only for `total`.

    first_failed: the lowest ids of the failed children.
    """

    total: int
    concluded: int
    failed: int
    unfinished: int
    first_failed: list[int]


class Explanation(Struct, array_like=True, frozen=True, tag=9):
    """Explains why a job is not running.

    reasons: codes listed in docs/api/jobs.md. until_ms: when the last of them ends by itself; 0:
    none does. ahead: number of jobs in its queue, of its type and with its keys, that are earlier.
    waits_for: ids of the jobs that block it. unset_limit: the shared limit that it names, if that does not exist.
    attended_ms: for a QUEUED job, until when a consumer may have had jobs of its queue. children: None: it has none.
    """

    status: Status
    reasons: list[str]
    until_ms: int = 0
    ahead: int = 0
    waits_for: tuple[int, ...] = ()
    unset_limit: str = ""
    attended_ms: int = 0
    children: Tally | None = None


class QueueState(Struct, array_like=True, frozen=True, tag=10):
    """The settings and statistics of a queue.

    totals: number of events since the queue was created, by name. recent: the same for the last
    `recent_ms`, which cover the current minute and the one before. oldest_ms: creation time of the
    oldest QUEUED job; 0: none. now_ms: the log's time now. push: state of the push target; None: no target,
    or nothing reported yet. ready_ms: since when that job is ready which became so first; 0: none.
    expired_ms: when a job last expired; 0: never.
    """

    queue: str
    settings: QueueSettings
    counts: dict[Status, int]
    totals: dict[str, int]
    recent: dict[str, int]
    recent_ms: int
    oldest_ms: int
    now_ms: int
    push: PushNote | None = None
    ready_ms: int = 0
    expired_ms: int = 0


class Queues(Struct, array_like=True, frozen=True, tag=11):
    """Some queues, by name. next: continue `after` this name; None: this is the last page."""

    queues: list[QueueState]
    next: str | None


class NamesInUse(Struct, array_like=True, frozen=True, tag=27):
    """names: of queues with ready jobs, and of schedules. later: of other queues with jobs that may still run."""

    names: list[str]
    later: list[str]


class LimitState(Struct, array_like=True, frozen=True, tag=20):
    """A limit that jobs of several queues share.

    in_use: units of the leased jobs. until_ms: when its rate allows the next unit; 0: now, or it has no rate. is_set:
    False: jobs name it, but it does not exist.
    """

    limit: str
    settings: LimitSettings
    in_use: int
    until_ms: int = 0
    is_set: bool = True


class Limits(Struct, array_like=True, frozen=True, tag=21):
    """Some shared limits, by name. next: continue `after` this name; None: this is the last page."""

    limits: list[LimitState]
    next: str | None


class Accepted(Struct, array_like=True, frozen=True, tag=12):
    """The operation was done; there is nothing to return."""


class Node(Struct, array_like=True, frozen=True):
    """One job of a graph.

    depends_on: the ids of the jobs that it depends on. parent_id: the job whose child it is; 0: none. Some of these
    jobs may not be in the graph.
    """

    id: int
    type: str
    status: Status
    queue: str
    depends_on: tuple[int, ...] = ()
    parent_id: int = 0
    children: Tally | None = None


class Graph(Struct, array_like=True, frozen=True, tag=19):
    """Connected jobs by ascending id: parents come before their children. is_whole: False if some were left out."""

    jobs: list[Node]
    is_whole: bool


class ScheduleFound(Struct, array_like=True, frozen=True, tag=16):
    """One schedule."""

    schedule: Schedule


class SchedulesFound(Struct, array_like=True, frozen=True, tag=17):
    """Some schedules, by name. next: continue `after` this name; None: this is the last page."""

    schedules: list[Schedule]
    next: str | None


class FailureGroup(Struct, array_like=True, frozen=True):
    """Failed attempts of one type with the same error, as `statistics.Failure`, in one or several queues."""

    id: str
    type: str
    error: str
    attempts: int
    dead: int
    first_ms: int
    last_ms: int
    queues: list[str]
    jobs: list[int]


class FailuresFound(Struct, array_like=True, frozen=True, tag=25):
    """Some groups of failures. next: continue `after` this place; None: this is the last page."""

    failures: list[FailureGroup]
    next: tuple[int, str] | None


class ConsumerState(Struct, array_like=True, frozen=True):
    """One consumer; the one without a name stands for all that give none.

    in_progress: number of jobs that it holds. since_ms: when it got the first of them; 0: it holds none. concluded,
    failed: number of jobs and of failed attempts since it is known. seen_ms: when it last got, extended, concluded or
    failed a job. Times are exact to the second.
    """

    name: str | None
    queues: list[str]
    in_progress: int
    since_ms: int
    concluded: int
    failed: int
    seen_ms: int


class ConsumersFound(Struct, array_like=True, frozen=True, tag=26):
    """The consumers."""

    consumers: list[ConsumerState]


class Left(Struct, array_like=True, frozen=True, tag=28):
    """The unfinished jobs in the queues of a dequeue.

    ready: the QUEUED jobs that the dequeue asks for, also if a limit holds them back. paused: the same in paused
    queues. The other numbers are those of all jobs in the queues.
    """

    ready: int
    paused: int
    scheduled: int
    blocked: int
    in_progress: int


StatisticsResult = FiguresFound | FailuresFound | ConsumersFound
QueryResult = (
    Found
    | Stats
    | Page
    | History
    | Explanation
    | Queues
    | NamesInUse
    | Left
    | Graph
    | SchedulesFound
    | Limits
    | StatisticsResult
)
Result = Refusal | Enqueued | Dequeued | Settled | QueueState | LimitState | ScheduleFound | Accepted | QueryResult


T = TypeVar("T")

_encode = msgspec.msgpack.Encoder().encode


class Room:
    """The room for items in one answer, of `limits.DEQUEUE_PAYLOAD_BYTES_MAX`."""

    __slots__ = ("_is_empty", "_left")

    def __init__(self) -> None:
        self._left = limits.DEQUEUE_PAYLOAD_BYTES_MAX
        self._is_empty = True

    def admits(self, item_bytes: int) -> bool:
        """Take the room for one more item. False: there is not enough. The first item always fits."""
        self._left -= item_bytes
        fits = self._left >= 0 or self._is_empty
        self._is_empty = False
        return fits


def first_page(
    items: Iterable[T], count: int = limits.PAGE_JOBS_MAX, size: Callable[[T], int] = lambda item: len(_encode(item))
) -> tuple[list[T], bool]:
    """Up to `count` of the first items, as many as fit into one answer, and whether there are more."""
    page: list[T] = []
    room = Room()
    for item in items:
        if len(page) == count or not room.admits(size(item)):
            return page, True
        page.append(item)
    return page, False
