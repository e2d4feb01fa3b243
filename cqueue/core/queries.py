"""The queries that the state machine answers. They change nothing and are never written to the log.

Like operations they are msgpack arrays that start with an integer tag, and the two never share a
tag. The answers are in `results`.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from cqueue.core import limits
from cqueue.core.figures import Range
from cqueue.core.jobs import Amount, Status
from cqueue.core.operations import Dequeue, Reach

Count = Annotated[int, Meta(ge=1, le=limits.PAGE_JOBS_MAX)]


class GetJob(Struct, array_like=True, frozen=True, tag=65):
    """One job by id. Answer: `Found`, or `Refusal` not_found or gone.

    until_failed: a wait for its end is over too if it is a dead letter.
    """

    id: int
    until_failed: bool = False


class GetStats(Struct, array_like=True, frozen=True, tag=66):
    """Statistics of all jobs. by_queue: include the counts of each queue; there may be many. Answer: `Stats`."""

    by_queue: bool = True


class ListJobs(Struct, array_like=True, frozen=True, tag=67):
    """Jobs by ascending id, above `after` and up to `until` (0: the newest). Answer: `Page`.

    newest_first: by descending id instead, from `until` down, below `after` (0: no bound). queue,
    statuses, types, tags: filters; None or empty: any. created_from_ms, created_before_ms: at or
    after, and before. count: 1 to 1,000.

    text: in the payload or an error, in upper or lower case. consumer: to which the job was handed
    out last. tag_value: of any tag. failure: `error_lines.failure_id` of the newest error.
    dead_letter_source: the queue whose dead letters they are. has_failed: only jobs with a failed attempt.
    has_died: only DEAD jobs and waiting dead letters; then `queue` also stands for the one that they came from.
    waiting_for: only unfinished jobs with a wait for this name. unique_key: only jobs with this key.
    died_from_ms: only DEAD jobs and waiting dead letters that died at this time or later; then `queue` stands for the
    one in which they died. is_asleep: only jobs that sleep, or wait for an answer. has_failed_parent: only BLOCKED
    jobs that wait for a job which has ended without success, or was purged.

    is_for_answer: if a job of `queue` holds `unique_key`, only that job, which takes no search. Otherwise `queue` also
    stands for the one that waiting dead letters came from.

    show: `all`; `summary`: without payload, result and attributes, and with the newest error only;
    `ids`: nothing else that can be long; `count`: only `Page.matched`.

    A query reads at most `limits.LOOK_JOBS_MAX` ids and searches about `limits.SEARCH_BYTES_MAX`, so
    that a page may be short without being the last one.
    """

    after: int = 0
    until: int = 0
    count: Count = 100
    queue: str | None = None
    statuses: tuple[Status, ...] = ()
    types: tuple[str, ...] = ()
    tags: dict[str, str] | None = None
    created_from_ms: Amount = 0
    created_before_ms: Amount = 0
    newest_first: bool = False
    text: str = ""
    consumer: str | None = None
    tag_value: str | None = None
    failure: str = ""
    show: Literal["all", "summary", "ids", "count"] = "all"
    dead_letter_source: str | None = None
    has_failed: bool = False
    has_died: bool = False
    waiting_for: str = ""
    unique_key: str = ""
    is_for_answer: bool = False
    died_from_ms: Amount | None = None
    is_asleep: bool = False
    has_failed_parent: bool = False


class GetHistory(Struct, array_like=True, frozen=True, tag=68):
    """The changes of a job. Answer: `History`, or `Refusal` not_found or gone."""

    id: int


class Explain(Struct, array_like=True, frozen=True, tag=69):
    """Explains why a job is not running. Answer: `Explanation`, or `Refusal` not_found or gone."""

    id: int


class GetQueue(Struct, array_like=True, frozen=True, tag=70):
    """One queue by name. Answer: `QueueState`, or `Refusal` queue_not_found."""

    queue: str


class ListQueues(Struct, array_like=True, frozen=True, tag=71):
    """Queues by name, after `after`. count: 1 to 1,000. Answer: `Queues`."""

    after: str = ""
    count: Count = 100


class ListNamesInUse(Struct, array_like=True, frozen=True, tag=87):
    """The names of all queues with jobs that may still run, and of all schedules. Answer: `NamesInUse`."""


class GetParents(Struct, array_like=True, frozen=True, tag=76):
    """The jobs that a job depends on, in the order of its request. Answer: `Page`, or `Refusal` not_found or gone.

    after: continue after this id; 0: from the first. Deleted parents are in `Page.gone`.
    """

    id: int
    after: int = 0


class GetChildren(Struct, array_like=True, frozen=True, tag=89):
    """The children of a job, in the order of the requests that added them.

    Answer: `Page`, or `Refusal` not_found, gone or step_not_found.

    step: only those under this step; "": all. after: continue after this id; 0: from the first.
    """

    id: int
    step: str = ""
    after: int = 0
    count: Count = limits.PAGE_JOBS_MAX


class GetGraph(Struct, array_like=True, frozen=True, tag=77):
    """A job and all jobs connected to it as dependents or children. Answer: `Graph`, or `Refusal` not_found or gone."""

    id: int


JobQuery = GetJob | GetHistory | Explain | GetParents | GetChildren | GetGraph


class ScopedQuery(Struct, array_like=True, frozen=True, tag=72):
    """Answer `query` with only the queues that match `reach`; a job in another queue is `not_found`.

    Parents and children are shown in any queue: the client that named or added them had access to them.
    """

    reach: Reach
    query: JobQuery | GetStats | ListJobs | ListQueues


class GetSchedule(Struct, array_like=True, frozen=True, tag=73):
    """One schedule by name. Answer: `ScheduleFound`, or `Refusal` schedule_not_found.

    reach: queues that the caller may access; None: all.
    """

    name: str
    reach: Reach | None = None


class ListSchedules(Struct, array_like=True, frozen=True, tag=74):
    """Schedules by name, after `after`. count: 1 to 1,000. Answer: `SchedulesFound`.

    reach: only schedules whose jobs go to these queues; None: all.
    """

    after: str = ""
    count: Count = 100
    reach: Reach | None = None


class GetLimit(Struct, array_like=True, frozen=True, tag=78):
    """One shared limit by name. Answer: `LimitState`, or `Refusal` limit_not_found."""

    limit: str


class ListLimits(Struct, array_like=True, frozen=True, tag=79):
    """Shared limits by name, after `after`. count: 1 to 1,000. Answer: `Limits`.

    Also those that do not exist, but that ready or leased jobs name. reach: only in these queues; None: all.
    """

    after: str = ""
    count: Count = 100
    reach: Reach | None = None


class GetFigures(Struct, array_like=True, frozen=True, tag=84):
    """What happened to jobs over the last hour or day. Answer: `FiguresFound`.

    queue, kind: only of this queue and type; None: any. by_series: with the figures of each. reach: queues that the
    caller may access; None: all.
    """

    over: Range = "hour"
    queue: str | None = None
    kind: str | None = None
    by_series: bool = False
    reach: Reach | None = None


class ListFailures(Struct, array_like=True, frozen=True, tag=85):
    """Failed attempts, grouped by type and error. Answer: `FailuresFound`.

    by_attempts: those with most attempts first, not the most recent. after: continue after this place, as in
    `FailuresFound.next`. queue, kind: only of this queue and type; None: any. reach: queues that the caller may
    access; None: all.
    """

    count: Count = 100
    by_attempts: bool = False
    after: tuple[int, str] | None = None
    queue: str | None = None
    kind: str | None = None
    reach: Reach | None = None


class CountLeft(Struct, array_like=True, frozen=True, tag=88):
    """What a consumer leaves that ends after this dequeue has found nothing. Answer: `Left`."""

    dequeue: Dequeue


class ListConsumers(Struct, array_like=True, frozen=True, tag=86):
    """The consumers, those that hold jobs first. Answer: `ConsumersFound`.

    reach: only what they do in these queues; None: all.
    """

    reach: Reach | None = None


Query = (
    JobQuery
    | GetStats
    | ListJobs
    | GetQueue
    | ListQueues
    | ListNamesInUse
    | ScopedQuery
    | GetSchedule
    | ListSchedules
    | GetLimit
    | ListLimits
    | GetFigures
    | ListFailures
    | ListConsumers
    | CountLeft
)
