"""Answers of nodes as Python objects. docs/protocol.md has the fields.

Nodes make the structs of their answers from these, and describe them with these docstrings. The rules of `job_fields`
apply to all of them.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal, TypeVar

from msgspec import Struct

from cqueue.client import job_fields
from cqueue.client.job_fields import Status
from cqueue.client.queue_settings import QueueSettings

Job = job_fields.Job


class Enqueued(Struct, frozen=True):
    """An enqueued job.

    duplicate: nothing was added, as this job held the `unique_key`; replaced: it got the new payload and delay.
    """

    id: int
    duplicate: bool = False
    replaced: bool = False


class Outcome(Struct, frozen=True):
    """The outcome for one job of a batch: its new status, or the code of the error.

    cancel_requested: its consumer should stop. cancelled_dependents: how many other jobs are cancelled because they
    depend on it. enqueued: the ids of the jobs that a report has brought.
    """

    id: int
    status: Status | None = None
    code: str | None = None
    cancel_requested: bool = False
    cancelled_dependents: int = 0
    enqueued: tuple[int, ...] = ()


class Swept(Struct, frozen=True):
    """The result of an operation on all jobs that match a filter. done: none are left.

    matched: how many jobs were changed. refused: how many match but were not changed, by the error code.
    cancelled_dependents: as in `Outcome`.
    """

    matched: int
    done: bool
    refused: dict[str, int] = {}
    cancelled_dependents: int = 0


class Page(Struct, frozen=True):
    """One page of jobs. next: the cursor of the next page; None: this is the last one.

    gone: in a list of parents, the ids of all that are no longer kept; in a list of children, those that would be on
    this page. unfinished: in a list of children, how many of them all are still to end.
    """

    jobs: tuple[Job, ...]
    next: str | None
    gone: tuple[int, ...] = ()
    unfinished: int = 0


class Left(Struct, frozen=True):
    """The unfinished jobs in the queues of a dequeue.

    ready: the QUEUED jobs that the dequeue asks for, also if a limit holds them back. paused: the same in paused
    queues. The other numbers are those of all jobs in the queues.
    """

    ready: int
    paused: int
    scheduled: int
    blocked: int
    in_progress: int


class Change(Struct, frozen=True):
    """One change of a job.

    event: what happened, such as `hand_out`. index: the log entry that made the change. attempt, lease_token,
    consumer: of the hand-out that it belongs to. error: what the consumer reported.
    """

    event: str
    status: Status
    at: datetime
    index: int
    attempt: int = 0
    lease_token: int = 0
    consumer: str | None = None
    error: str | None = None


class History(Struct, frozen=True):
    """The changes of a job, oldest first. forgotten: how many older ones are no longer kept."""

    id: int
    changes: tuple[Change, ...]
    forgotten: int = 0


class LogLine(Struct, frozen=True):
    """One line of a job's log, with the attempt that logged it."""

    at: datetime
    attempt: int
    text: str


class JobLog(Struct, frozen=True):
    """The newest lines of a job's log, oldest first. forgotten: how many older ones are no longer kept."""

    lines: tuple[LogLine, ...]
    forgotten: int


class Tally(Struct, frozen=True):
    """How the children of a job stand. Those that are no longer kept count only for `total`.

    first_failed: the ids of the first ten that have failed.
    """

    total: int
    concluded: int
    failed: int
    unfinished: int
    first_failed: tuple[int, ...]

    def __str__(self) -> str:
        gone = self.total - self.concluded - self.failed - self.unfinished
        others = [f"{count:,} {what}" for count, what in ((self.failed, "failed"), (gone, "no longer kept")) if count]
        return ", ".join([f"{self.concluded:,} of {self.total:,} done", *others])


class Explanation(Struct, frozen=True):
    """Explains why a job is not running.

    reasons: such as `queue_paused`. until: when the reason ends by itself. ahead: how many jobs are handed out
    before it. waits_for: the jobs that block it. unset_limit: the shared limit that it names, but that does not
    exist: it limits nothing. children: how its children stand, if it has any.
    """

    id: int
    status: Status
    reasons: tuple[str, ...]
    until: datetime | None = None
    ahead: int = 0
    waits_for: tuple[int, ...] = ()
    unset_limit: str | None = None
    children: Tally | None = None


class Node(Struct, frozen=True):
    """One job of a graph. depends_on: the jobs that it depends on, also those that are no longer kept.

    parent_id: the job whose child it is. children: how its own children stand, if it has any.
    """

    id: int
    type: str
    status: Status
    queue: str
    depends_on: tuple[int, ...] = ()
    parent_id: int | None = None
    children: Tally | None = None


class Graph(Struct, frozen=True):
    """Jobs that are connected as dependents or children, by ascending id.

    id: of the job that was asked for. complete: there are no further jobs.
    """

    id: int
    jobs: tuple[Node, ...]
    complete: bool


class Stats(Struct, frozen=True):
    """Numbers of jobs, by status, and by queue and status.

    totals: counters of events, summed over the existing queues. oldest_created_at: when the oldest QUEUED job was
    created. oldest_ready_at: since when a job has been QUEUED; a delay or backoff before that does not count.
    """

    jobs: dict[Status, int]
    total: int
    queues: dict[str, dict[Status, int]]
    totals: dict[str, int] = {}
    oldest_created_at: datetime | None = None
    oldest_ready_at: datetime | None = None


class Push(Struct, frozen=True):
    """The state of a queue's push target: whether it takes jobs, or what stops it. until: when jobs are sent again."""

    state: Literal["taking", "failing", "backing_off", "refused"]
    until: datetime | None = None
    last_error: str | None = None
    last_error_at: datetime | None = None


class Queue(Struct, frozen=True):
    """A queue.

    jobs: their number by status. depth: waiting jobs: QUEUED, SCHEDULED and BLOCKED. totals: counters of events,
    since the queue exists; rates: the same per second, over the last minute or two. oldest_created_at: when its oldest
    QUEUED job was created; oldest_age_seconds: how long one has been QUEUED. push: the state of its push target.
    """

    name: str
    paused: bool
    settings: QueueSettings
    jobs: dict[Status, int]
    depth: int
    totals: dict[str, int]
    rates: dict[str, float]
    oldest_created_at: datetime | None = None
    oldest_age_seconds: float | None = None
    push: Push | None = None


class QueuePage(Struct, frozen=True):
    """One page of queues by name. next: the cursor of the next page; None: this is the last one."""

    queues: tuple[Queue, ...]
    next: str | None


class Limit(Struct, frozen=True):
    """A limit that jobs of several queues share, in units.

    in_use: units of the jobs in progress. waiting_until: when its rate allows the next unit; None: now. unset: only
    in lists: jobs name this limit, but it does not exist, and so limits nothing.
    """

    name: str
    max_in_progress: int
    rate_per_second: float
    rate_burst: int
    in_use: int
    waiting_until: datetime | None = None
    unset: bool = False


class LimitPage(Struct, frozen=True):
    """One page of shared limits by name. next: the cursor of the next page; None: this is the last one."""

    limits: tuple[Limit, ...]
    next: str | None


class LastJob(Struct, frozen=True):
    """The latest job of a schedule. slot_at: the slot that it is for, unless it was started by hand."""

    id: int
    slot_at: datetime | None = None


class SkippedSlot(Struct, frozen=True):
    """A slot for which no job was enqueued, because it was missed, or an earlier job was unfinished.

    duplicate: that job had the unique key; otherwise it was the last one of the schedule.
    """

    slot_at: datetime
    why: Literal["missed", "overlap"]
    duplicate: bool = False


class Schedule(Struct, frozen=True):
    """A schedule. next: the upcoming slots: ten, or one in a list; none while it is paused."""

    name: str
    paused: bool
    job: dict[str, Any]
    missed: Literal["skip", "once", "all"]
    overlap: Literal["start", "skip", "replace"]
    next: tuple[datetime, ...]
    cron: str | None = None
    time_zone: str | None = None
    every_seconds: float | None = None
    missed_max: int | None = None
    last: LastJob | None = None
    skipped: SkippedSlot | None = None


class SchedulePage(Struct, frozen=True):
    """One page of schedules by name. next: the cursor of the next page; None: this is the last one."""

    schedules: tuple[Schedule, ...]
    next: str | None


AnyPage = TypeVar("AnyPage", Page, QueuePage, SchedulePage)


class Event(Struct, frozen=True):
    """One change of one job; see `Change`. place: the position of the event, for `after`."""

    event: str
    id: int
    status: Status
    queue: str
    type: str
    at: datetime
    attempt: int = 0
    lease_token: int = 0
    consumer: str | None = None
    error: str | None = None
    place: str = ""


class Times(Struct, frozen=True):
    """How long jobs took, in seconds: half of them at most `median`, and 95 % at most `p95`."""

    median: float
    p95: float


class Figures(Struct, frozen=True, kw_only=True):
    """What happened to jobs. depth: waiting jobs at the end. wait_seconds, run_seconds: None if no job ended."""

    enqueued: int
    concluded: int
    failed: int
    dead: int
    depth: int
    wait_seconds: Times | None = None
    run_seconds: Times | None = None


class Bucket(Figures, frozen=True, kw_only=True):
    """The figures of the minute or half hour that begins at `at`."""

    at: datetime


class Series(Figures, frozen=True, kw_only=True):
    """The figures of one queue or type; both None: of all that are too rare to be kept apart."""

    queue: str | None = None
    type: str | None = None


class QueueHistory(Struct, frozen=True):
    """The last hour or day, oldest bucket first; the last one is not over. series: the worst first."""

    range: Literal["hour", "day"]
    step_seconds: int
    buckets: tuple[Bucket, ...]
    series: tuple[Series, ...] = ()


class Shared(Struct, frozen=True, kw_only=True):
    """What sets jobs apart from those that were concluded: {tag or consumer: how many of them have it}."""

    tags: dict[str, int] = {}
    consumers: dict[str, int] = {}


class FailedNow(Shared, frozen=True, kw_only=True):
    """The jobs whose last attempt failed with an error.

    dead: those that are DEAD; dead_letters: those in a dead-letter queue. minutes: how many failed last in each minute
    of the last hour. is_all: whether there are no older ones.
    """

    jobs: int
    dead: int
    dead_letters: int
    is_all: bool
    minutes: tuple[int, ...]


class Failing(Shared, frozen=True, kw_only=True):
    """A queue in which attempts fail now.

    ratio: the part of the attempts that failed. jobs: those that failed since then; dead: without attempts left.
    failure, error: the most frequent group of their errors, and the line that names its newest one.
    """

    queue: str
    since: datetime
    per_second: float
    ratio: float
    jobs: int
    dead: int
    failure: str | None = None
    error: str | None = None
    cluster: str | None = None


class Attention(Struct, frozen=True, kw_only=True):
    """Another queue that needs attention. dead: its jobs that died in the last hour; since: when the first did.

    ready, expired: its QUEUED and EXPIRED jobs, if a reason is about them. expired_at: when a job last expired.
    parent_failed: its BLOCKED jobs that wait for a job which has failed.
    """

    queue: str
    reasons: tuple[str, ...]
    depth: int
    dead: int
    since: datetime | None = None
    oldest_age_seconds: float | None = None
    ready: int = 0
    expired: int = 0
    expired_at: datetime | None = None
    parent_failed: int = 0
    cluster: str | None = None


class NearLimit(Struct, frozen=True):
    """A limit of the cluster or node of which at least 80 % are used. When all is used, requests are refused."""

    limit: str
    used: int
    allowed: int
    cluster: str | None = None


class CoveredCluster(Struct, frozen=True):
    """A cluster that a status is about. problem: why its queues are missing from the status."""

    name: str
    problem: str | None = None


class StatusReport(Struct, frozen=True):
    """Queues that fail, the worst first, and others that need attention.

    total: number of all queues. limits: those that are reached or near, the fullest first. refused: the code
    with which a limit has refused a request in the last ten seconds. clusters: with several, those that the report is
    about. dead_letters: the waiting ones in the first of them. is_partial: there may be more dead jobs than counted.
    """

    failing: tuple[Failing, ...]
    attention: tuple[Attention, ...]
    total: int
    limits: tuple[NearLimit, ...] = ()
    refused: str | None = None
    clusters: tuple[CoveredCluster, ...] = ()
    dead_letters: int = 0
    is_partial: bool = False


class Failure(Struct, frozen=True):
    """Failed attempts of one type whose errors differ only in ids, numbers and other values.

    error: the line that names the newest one. dead: how many left their job dead. jobs: ids of the newest ones. now: if
    requested.
    """

    id: str
    type: str
    error: str
    attempts: int
    dead: int
    first_at: datetime
    last_at: datetime
    queues: tuple[str, ...]
    jobs: tuple[int, ...]
    now: FailedNow | None = None


class FailurePage(Struct, frozen=True):
    """One page of failures. next: the cursor of the next page; None: this is the last one."""

    failures: tuple[Failure, ...]
    next: str | None


class Consumer(Struct, frozen=True):
    """A consumer; name None: all that give no name. since: when it got the first of the jobs that it holds.

    waits_in: queues in which it waits for a job now.
    """

    name: str | None
    in_progress: int
    concluded: int
    failed: int
    last_seen_at: datetime
    queues: tuple[str, ...]
    since: datetime | None = None
    waits_in: tuple[str, ...] = ()


class ConsumerList(Struct, frozen=True):
    """The consumers: those that have held a job for the longest time first, then those that wait for one."""

    consumers: tuple[Consumer, ...]


class Member(Struct, frozen=True):
    """A member of the cluster as the responding node sees it: `self` is that node."""

    id: str
    state: Literal["self", "connected", "disconnected"]


class ClusterChange(Struct, frozen=True):
    """A membership or leadership change in progress on the leader.

    verb: what is changed. node: the member that it concerns. phase: how far it is.
    """

    verb: str
    node: str | None
    phase: str


class Cluster(Struct, frozen=True):
    """The cluster as the responding node sees it.

    mode: how the node stores jobs. commit_index: the last log entry that a majority has; applied_index: the last
    one that this node has applied. level: the feature level of the log; level_max: the highest one that this node
    reads. consumers_waiting: at this node. accepts_jobs: whether enough nodes have free disk space for new jobs;
    disk_low: whether this node lacks it. clock_offset_seconds: how far its clock is ahead of those of the other
    nodes; None: unknown.

    last_index, last_term: of its log. One with a higher last term goes further; if the terms are equal, one with a
    higher last index.
    """

    node: str
    role: Literal["leader", "follower", "candidate"]
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    members: tuple[Member, ...]
    mode: str
    level: int = 1
    level_max: int = 1
    change: ClusterChange | None = None
    consumers_waiting: int = 0
    accepts_jobs: bool = True
    disk_low: bool = False
    clock_offset_seconds: float | None = None
    last_index: int = 0
    last_term: int = 0


class Members(Struct, frozen=True):
    """The members after a change, and the leader; None: there is none."""

    members: tuple[str, ...]
    leader: str | None


class MemberDigest(Struct, frozen=True):
    """The state digest of one member: 64 hexadecimal digits, or empty. state: whether it answered."""

    id: str
    state: str
    digest: str


class Verdict(Struct, frozen=True):
    """Whether all members hold the same state at a log index; `incomplete`: not all members answered."""

    index: int
    result: Literal["equal", "differ", "incomplete"]
    members: tuple[MemberDigest, ...]
