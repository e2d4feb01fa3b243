"""The queries that the state machine answers. They change nothing and are never written to the log.

Like operations they are msgpack arrays that start with an integer tag, and the two never share a
tag. The answers are in `results`.
"""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from cqueue.server.core.types import constants
from cqueue.server.core.types.histograms import Range
from cqueue.server.core.types.jobs import Amount, Status
from cqueue.server.core.types.log_entry import PURGE_JOBS_MAX
from cqueue.server.core.types.operations import ById, Dequeue, Reach
from cqueue.server.core.types.tag_hashes import TagHashes

Count = Annotated[int, Meta(ge=1, le=constants.PAGE_JOBS_MAX)]
JobKey = Literal["fairness_key", "limit_key", "order_key", "shared_limit"]


class WantedSteps(Struct, array_like=True, frozen=True):
    """Which steps the client of a `GetJob` needs. The replica leaves out the others, which may take megabytes.

    all_if: the client needs all steps of a job that has `failed`, or of any job with `no-result`; "": of no job.
    message_id: the client needs the message with this id.
    """

    all_if: Literal["", "failed", "no-result"] = ""
    message_id: str = ""


class GetJob(Struct, array_like=True, frozen=True, tag=65):
    """One job by id. Answer: `Found`, or `Refusal` not_found or gone.

    until_failed: a client that waits for the job to end is also answered when the job becomes a dead letter.
    steps: None means all steps.
    """

    id: int
    until_failed: bool = False
    steps: WantedSteps | None = None


class GetStats(Struct, array_like=True, frozen=True, tag=66):
    """Statistics of all jobs. by_queue: include the counts of each queue; there may be many. Answer: `Stats`."""

    by_queue: bool = True


class ListJobs(Struct, array_like=True, frozen=True, tag=67):
    """List the jobs that match all given filters, by ascending id. Answer: `Page`.

    A filter that is None or empty matches every job. A query reads at most `constants.LOOK_JOBS_MAX` ids and searches
    about `constants.SEARCH_BYTES_MAX`, so a page may be short without being the last one.

    after, until: list the ids above `after` and up to `until`. If `until` is 0, list up to the newest job.
    newest_first: list by descending id instead, from `until` down, and below `after` unless that is 0.
    count: the most jobs in the page. Only a purge asks for more than 1,000.
    created_from_ms, created_before_ms: jobs created at or after the first time, and before the second.
    changed_from_ms, changed_before_ms: jobs whose history has a change in this period; with `has_failed`, an error.
    text: jobs with this text in the payload or in an error, in upper or lower case.
    consumer: jobs that were last handed out to this consumer.
    tag_value: jobs that have a tag of any name with this value.
    failure: jobs whose newest error has this `error_lines.failure_id`.
    is_failing: jobs that are failing; see `cqueue.server.core.state.failing`.
    failing_with: jobs that are failing with an error of this group, or have died of one.
    dead_letter_source: dead letters that came from this queue.
    has_failed: jobs with a failed attempt; with `or_failing`, also the jobs that are failing in a step.
    has_died: DEAD jobs and waiting dead letters. `queue` then also matches the queue that a dead letter came from.
    died_from_ms: DEAD jobs and waiting dead letters that died at this time or later, in `queue` if that is given.
    waiting_for: unfinished jobs that wait for an answer with this name.
    unique_key: jobs with this unique key.
    is_asleep: jobs that sleep, or wait for an answer.
    is_retrying: SCHEDULED jobs that wait for their next attempt after a failure.
    is_parked: jobs that wait because the code of their consumers cannot continue them.
    has_failed_parent: BLOCKED jobs that wait for a job which has ended without success, or was purged.
    without_cleanups: leave out the clean-ups of failed jobs.
    without_transient: leave out the jobs of transient queues.
    without_results: leave out the stored results of Celery.
    held_keys: only the jobs of `queue` that hold one of these unique keys; they are found without a search.
    ids: only the jobs with these ids; they are found without a search.
    keys: jobs with all of these keys.
    results_of: the jobs in which `cqueue.celery.store` keeps the results of the Celery tasks with these ids.
    parent_id: the children of this job; with `gather`, only the children under the step of that name.
    is_for_answer: if a job of `queue` holds `unique_key`, list only that job, without a search. Otherwise `queue` also
    matches the queue that a waiting dead letter came from.
    show: `all` returns whole jobs. `summary` omits payload, result, attributes and all errors but the newest. `ids`
    returns only `Page.ids`, and `count` only `Page.matched`. `preview` is a summary with the start of the
    payload as a string. `result` omits payloads and details, and leaves out the jobs that have failed for good.
    """

    after: int = 0
    until: int = 0
    count: Annotated[int, Meta(ge=1, le=PURGE_JOBS_MAX)] = 100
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
    show: Literal["all", "summary", "preview", "ids", "count", "result"] = "all"
    dead_letter_source: str | None = None
    has_failed: bool = False
    has_died: bool = False
    waiting_for: str = ""
    unique_key: str = ""
    is_for_answer: bool = False
    died_from_ms: Amount | None = None
    is_asleep: bool = False
    has_failed_parent: bool = False
    parent_id: int = 0
    gather: str = ""
    without_cleanups: bool = False
    without_transient: bool = False
    keys: dict[JobKey, str] = {}
    is_parked: bool = False
    without_results: bool = False
    held_keys: tuple[str, ...] = ()
    results_of: frozenset[str] = frozenset()
    is_retrying: bool = False
    changed_from_ms: Amount = 0
    changed_before_ms: Amount = 0
    is_failing: bool = False
    failing_with: str = ""
    or_failing: bool = False
    ids: tuple[int, ...] = ()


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
    """List up to `count` (1 to 1,000) queues whose names sort after `after`. Answer: `Queues`."""

    after: str = ""
    count: Count = 100


class ListKeys(Struct, array_like=True, frozen=True, tag=95):
    """The busiest limit keys and fairness keys of a queue. Answer: `KeysFound`, or `Refusal` queue_not_found."""

    queue: str


class ListNamesInUse(Struct, array_like=True, frozen=True, tag=87):
    """The names of all queues with jobs that may still run, and of all schedules. Answer: `NamesInUse`."""


class GetPlacement(Struct, array_like=True, frozen=True, tag=97):
    """What this cluster has of the queues that the caller may access (`reach`; None: all). Answer: `Placement`."""

    reach: Reach | None = None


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
    count: Count = constants.PAGE_JOBS_MAX


class GetGraph(Struct, array_like=True, frozen=True, tag=77):
    """A job and all jobs connected to it as dependents or children. Answer: `Graph`, or `Refusal` not_found or gone."""

    id: int


class Position(Struct, array_like=True, frozen=True, gc=False):
    """How far a reader has got in the output of a job. It means the same on every node; see `core.state.output`.

    drop: the number of the last drop that the reader knows. offset: the bytes of the lines that the reader has.
    knows_cut: whether the reader was told that the output is cut.
    """

    drop: Amount = 0
    offset: Amount = 0
    knows_cut: bool = False


class GetOutput(Struct, array_like=True, frozen=True, tag=91):
    """The output of a job after a position. Answer: `OutputFound`, or `Refusal` not_found or gone.

    created_ms: unless 0, only a job that was created at this time. A cluster that has lost its data gives ids again.
    """

    id: int
    after: Position = Position()
    created_ms: Amount = 0


JobQuery = GetJob | GetHistory | Explain | GetParents | GetChildren | GetGraph | GetOutput


class ScopedQuery(Struct, array_like=True, frozen=True, tag=72):
    """Answer `query` for a caller that may access only the queues matching `reach`; other jobs are `not_found`.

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
    """List up to `count` (1 to 1,000) schedules whose names sort after `after`. Answer: `SchedulesFound`.

    reach: only schedules whose jobs go to these queues; None: all.
    """

    after: str = ""
    count: Count = 100
    reach: Reach | None = None


class GetLimit(Struct, array_like=True, frozen=True, tag=78):
    """One shared limit by name. Answer: `LimitState`, or `Refusal` limit_not_found."""

    limit: str


class ListLimits(Struct, array_like=True, frozen=True, tag=79):
    """List up to `count` (1 to 1,000) shared limits whose names sort after `after`. Answer: `Limits`.

    The list includes undefined limits that ready or leased jobs name, if those jobs are in queues that the caller may
    access (`reach`; None allows all queues).
    """

    after: str = ""
    count: Count = 100
    reach: Reach | None = None


class ListQuotas(Struct, array_like=True, frozen=True, tag=90):
    """List the quotas. reach: only those whose pattern lies within these patterns; None: all. Answer: `Quotas`."""

    reach: Reach | None = None


class GetFigures(Struct, array_like=True, frozen=True, tag=84):
    """Get the job counts and durations of the last hour or day. Answer: `FiguresFound`.

    queue, kind: count only jobs of this queue and type; None matches any.
    by_series: also return the figures of each pair of queue and type.
    attempts_of: unless None, get only the failed and concluded attempts of these queues, which takes less time.
    reach: the queues that the caller may access; None allows all.
    """

    over: Range = "hour"
    queue: str | None = None
    kind: str | None = None
    by_series: bool = False
    reach: Reach | None = None
    attempts_of: frozenset[str] | None = None


class ListFailures(Struct, array_like=True, frozen=True, tag=85):
    """Failed attempts, grouped by type and error. Answer: `FailuresFound`.

    by_attempts: sort the groups with the most attempts first, instead of the most recent groups.
    after: the `FailuresFound.next` of the previous page.
    queue, kind: list only failures of this queue and type; None matches any.
    reach: the queues that the caller may access; None allows all.
    """

    count: Count = 100
    by_attempts: bool = False
    after: tuple[int, str] | None = None
    queue: str | None = None
    kind: str | None = None
    reach: Reach | None = None


class CountLeft(Struct, array_like=True, frozen=True, tag=88):
    """Count the unfinished jobs in the queues of `dequeue`, for a consumer that exits when idle. Answer: `Left`."""

    dequeue: Dequeue


class ListConsumers(Struct, array_like=True, frozen=True, tag=86):
    """List the consumers, starting with those that hold jobs. Answer: `ConsumersFound`.

    reach: count only activity in the queues that match these patterns; None counts all queues.
    """

    reach: Reach | None = None


class Diagnose(Struct, array_like=True, frozen=True, tag=92):
    """Find what is wrong with the queues that the caller may access (`reach`; None: all). Answer: `Diagnosis`."""

    reach: Reach | None = None


class Preview(Struct, array_like=True, frozen=True, tag=93):
    """Find out what `operation` would do, for a dry run. Answer: `Previewed`, or `Refusal` not_upgraded.

    revived: the parent jobs that earlier operations of the same dry run would have started again.
    reach: the queues that the caller may access; None allows all.
    """

    operation: ById
    revived: frozenset[int] = frozenset()
    reach: Reach | None = None


class TraceJobs(Struct, array_like=True, frozen=True, tag=94):
    """Find the jobs that an erasure of these jobs would delete, for a caller with all queues. Answer: `Traced`."""

    ids: list[int]
    tags: TagHashes = ()


Query = (
    JobQuery
    | GetStats
    | ListJobs
    | GetQueue
    | ListQueues
    | ListKeys
    | ListNamesInUse
    | GetPlacement
    | ScopedQuery
    | GetSchedule
    | ListSchedules
    | GetLimit
    | ListLimits
    | ListQuotas
    | GetFigures
    | ListFailures
    | ListConsumers
    | CountLeft
    | Diagnose
    | Preview
    | TraceJobs
)
