"""The answers of the state machine to operations and queries, refusals included.

They are msgpack arrays that start with an integer tag. They are never written to the log.
"""

from collections.abc import Callable, Iterable

import msgspec
from msgspec import Struct

from cqueue.server.core.types import constants
from cqueue.server.core.types.histograms import FiguresFound
from cqueue.server.core.types.jobs import Change, Job, Status
from cqueue.server.core.types.queries import Position
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.core.types.settings import KeyOverride, LimitSettings, PushNote, QueueSettings


class Refusal(Struct, array_like=True, frozen=True, tag=1):
    """An operation or query was refused. `code`: see docs/reference/errors.md."""

    code: str
    detail: str


class Enqueued(Struct, array_like=True, frozen=True, tag=2):
    """The answer to an enqueue: the job ids, in the order of the request.

    duplicates: positions (from 0) of jobs that were not added because their unique key was taken. At these positions,
    `ids` has the job that holds the key.
    replaced: positions of the duplicates whose payload and options were given to the job that holds the key.
    other_types: by position, the type that the job with the key had, if the duplicate has another. No receipt keeps it.
    """

    ids: list[int]
    duplicates: list[int] = []
    replaced: list[int] = []
    other_types: dict[int, str] = {}


class Dequeued(Struct, array_like=True, frozen=True, tag=3):
    """The leased jobs, in the order in which they were taken; possibly none."""

    jobs: list[Job]


class Done(Struct, array_like=True, frozen=True, tag=2):
    """The status of one job after a successful operation on it.

    cancel_requested: a client asked to cancel the job, so its consumer should stop.
    dependents: how many other jobs are CANCELLED because this job was.
    skipped: after a redrive, how many failed children do not run again because of a clean-up.
    repeated: 1 if an answer was ignored, because the job already had it.
    enqueued: the ids of the new jobs that the consumer sent with its report, in the order of the request.
    given_up_by: after a redrive, the ancestor that had given the job up; 0: none.
    kept_answers: after a rewind, the names of the later answers that the job still has.
    is_unread: the job has stored an answer, but will not read it unless the job is redriven.
    receiver_id: for a message by unique key, the job that has accepted it.
    """

    status: Status
    cancel_requested: bool = False
    dependents: int = 0
    enqueued: tuple[int, ...] = ()
    skipped: int = 0
    repeated: int = 0
    given_up_by: int = 0
    kept_answers: tuple[str, ...] = ()
    is_unread: bool = False
    receiver_id: int = 0


Outcome = Done | Refusal


class Settled(Struct, array_like=True, frozen=True, tag=4):
    """The answer to an operation on jobs by id, such as conclude or cancel: one outcome per job, in request order.

    job: the job itself if the request named exactly one, it succeeded and the job is still stored.
    """

    outcomes: list[Outcome]
    job: Job | None = None


class Previewed(Struct, array_like=True, frozen=True, tag=32):
    """What an operation on jobs by id would do. Each outcome has the status that its job has now.

    descendants, dependents: the ids of the jobs that would be cancelled along with the named jobs.
    with_cleanups: the ids of the jobs that would get a clean-up.
    revived: the ids of the parent jobs that would run again; see `queries.Preview`.
    repeated_steps: for a repair, the names of the steps that would run again, by the id of their job.
    """

    outcomes: list[Outcome]
    descendants: list[int]
    dependents: list[int]
    with_cleanups: list[int]
    revived: list[int]
    repeated_steps: dict[int, tuple[str, ...]] = {}


class Traced(Struct, array_like=True, tag=33):
    """A part of the jobs that an erasure would delete: at most `constants.PAGE_JOBS_MAX`, with these `ids`.

    running: those of them that are leased. task_ids: their tags `task_id`, which the tasks of Celery have.
    parents, dependents: the jobs that still need them as children, and that their deletion cancels.
    left: the ids that the next queries have to trace.
    spared: the jobs at which the erasure stops, because of their tags.
    gathers: the id and the step of each parent that has to be told what replaces the result of its child.
    chords: the ids of the chords of Celery that need one of the jobs.
    """

    ids: list[int] = []
    running: list[int] = []
    task_ids: list[str] = []
    parents: list[int] = []
    dependents: list[int] = []
    left: list[int] = []
    spared: list[int] = []
    gathers: list[tuple[int, str]] = []
    chords: list[str] = []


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
    """One page of a list of jobs, limited in size by `constants.DEQUEUE_PAYLOAD_BYTES_MAX`.

    next: the id to pass as `after` for the next page; None on the last page.
    newest: the newest job id given so far.
    matched: the number of matching jobs, if the query asked only for a count.
    gone: the ids of deleted jobs: all deleted parents in a list of parents, those of this page in a list of children.
    unfinished: in a list of children, how many children of all pages are unfinished.
    ids: the ids of the matching jobs instead of `jobs`, if the query asked only for ids.
    erased: in a list of children, those of `gone` that were erased.
    reasons: in a list of summaries, by id, why each SCHEDULED job, or child under `at_once`, waits; see `Explanation`.
    """

    jobs: list[Job]
    next: int | None
    newest: int = 0
    matched: int = 0
    gone: list[int] = []
    unfinished: int = 0
    ids: list[int] = []
    erased: list[int] = []
    reasons: dict[int, str] = {}


class History(Struct, array_like=True, frozen=True, tag=8):
    """The stored changes of a job, oldest first. forgotten: number of older changes that were dropped."""

    changes: list[Change]
    forgotten: int = 0


class Tally(Struct, array_like=True, frozen=True):
    """The number of a job's children, by outcome. Children that were deleted count only in `total`.

    first_failed: the lowest ids of the failed children.
    cancelled: how many of the failed children are CANCELLED. Only the answers to queries count them.
    """

    total: int
    concluded: int
    failed: int
    unfinished: int
    first_failed: list[int]
    cancelled: int = 0


class FailingChild(Struct, array_like=True, frozen=True):
    """A child or later descendant for which a job waits. error: that of its last try, or why it is parked."""

    id: int
    type: str
    status: Status
    attempt: int
    error: str


class Explanation(Struct, array_like=True, frozen=True, tag=9):
    """Explains why a job is not running.

    reasons: codes listed in docs/reference/api/jobs.md.
    until_ms: when the last of the reasons ends by itself; 0 if none ends by itself.
    ahead: the number of earlier jobs in the same queue with the same type and keys.
    waits_for: ids of the jobs that block this job.
    unset_limit: the shared limit that the job names, if that limit does not exist.
    attended_ms: for a QUEUED job, the latest time at which a consumer may have held jobs of its queue.
    children: the job's children by outcome; None if it has no children.
    gathers: the same for each step with children, by the name of the step.
    paused_queues: the paused queues in which the children wait that the job waits for.
    held_by: ids of the oldest running jobs that use up the concurrency limit at which the job waits.
    refusal: why the jobs that this job adds were refused.
    parked: why the job is parked.
    busy_with: the type that holds most slots of the job's busy workers. The replica adds it, not the state machine.
    reason: for a SCHEDULED job, the kind of its wait, as lists and graphs name it.
    busy_limit_key, busy_fairness_key: the keys of other jobs that hold most slots. The replica adds them, too.
    frames, frames_age_ms: where the code of a running job was, and how long ago. The replica adds them as well.
    """

    status: Status
    reasons: list[str]
    until_ms: int = 0
    ahead: int = 0
    waits_for: tuple[int, ...] = ()
    unset_limit: str = ""
    attended_ms: int = 0
    children: Tally | None = None
    gathers: dict[str, Tally] = {}
    paused_queues: tuple[str, ...] = ()
    held_by: tuple[int, ...] = ()
    refusal: str = ""
    parked: str = ""
    busy_with: str = ""
    failing_child: FailingChild | None = None
    reason: str = ""
    busy_limit_key: str = ""
    busy_fairness_key: str = ""
    frames: str = ""
    frames_age_ms: int = 0


class Finding(Struct, array_like=True, frozen=True, gc=False):
    """A problem before it is worded; `cqueue.status_problems` has the codes. `since_ms` is 0 if unknown."""

    code: str
    subject: str
    since_ms: int = 0
    job_id: int = 0
    detail: str = ""


class QueueHealth(Struct, array_like=True, frozen=True, gc=False):
    """What the status needs of a `QueueState`.

    reasons: why the queue needs attention. paused_ms: when its last pause began.
    failed, concluded: its attempts in `Diagnosis.minute` and in the minute before.
    dead_until_ms: when retention deletes its first DEAD job; 0 if it deletes none.
    behind_retries: how many jobs wait for the order keys of jobs that keep failing.
    last_dead_id: the DEAD job that died last, among those that no parent or dependent keeps; 0 if there is none.
    """

    queue: str
    reasons: list[str]
    depth: int
    ready: int
    blocked: int
    expired: int
    failed: int
    concluded: int
    bytes: int
    ready_ms: int
    expired_ms: int
    paused_ms: int
    limited_by: dict[str, int]
    dead: int
    dead_until_ms: int
    behind_retries: int
    last_dead_id: int


class Diagnosis(Struct, array_like=True, frozen=True, tag=31):
    """The health of the queues at `now_ms`.

    minute: that of the last log entry. failed_ranges: where failed jobs may be; see `Jobs.marked`.
    error_bytes: near a limit on memory, an estimate of what the errors of each queue's unfinished jobs take.
    """

    now_ms: int
    minute: int
    queues: list[QueueHealth]
    findings: list[Finding]
    failed_ranges: list[tuple[int, int, int]]
    error_bytes: dict[str, int] = {}


class QueueState(Struct, array_like=True, frozen=True, tag=10):
    """The settings and statistics of a queue.

    totals: the number of events since the queue was created, by name.
    recent: the number of events in the last `recent_ms`, which cover the current minute and the one before.
    oldest_ms: the creation time of the oldest QUEUED job; 0 if no job is QUEUED.
    now_ms: the current log time.
    push: the state of the push target; None without a target, or before the first report.
    ready_ms: the earliest time at which one of the QUEUED jobs became ready; 0 if no job is QUEUED.
    expired_ms: when a job last expired; 0 if none ever did.
    bytes: the memory that the queue takes.
    limited_by: {reason: end, or 0} for the limits that hold back the oldest QUEUED job; see `Explanation`.
    runnable: how many jobs run now or could start within a minute; see `cqueue.server.core.state.runnable`.
    secret_digest: the SHA-256 of the push secret in hexadecimal, which `settings` lacks; empty if there is no secret.
    parked: how many of its jobs are parked.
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
    bytes: int = 0
    limited_by: dict[str, int] = {}
    runnable: int = 0
    secret_digest: str = ""
    parked: int = 0


class Queues(Struct, array_like=True, frozen=True, tag=11):
    """One page of queues, by name. Pass `next` as `after` to get the next page; it is None on the last page."""

    queues: list[QueueState]
    next: str | None


class KeyState(Struct, array_like=True, gc=False):
    """The jobs of a queue that have one key; see `cqueue.client.models.Key`.

    ready_ms: the earliest time at which one of its QUEUED jobs became ready; 0: none, or unknown.
    """

    key: str
    is_limit_key: bool
    is_fairness_key: bool
    in_progress: int = 0
    queued: int = 0
    failing: int = 0
    ready_ms: int = 0
    override: KeyOverride = KeyOverride()


class KeysFound(Struct, array_like=True, frozen=True, tag=34):
    """The busiest keys of a queue at `now_ms`. is_partial: not all of its jobs were examined."""

    keys: list[KeyState]
    is_partial: bool
    now_ms: int


class NamesInUse(Struct, array_like=True, frozen=True, tag=27):
    """The names of the queues and schedules that are in use in this cluster.

    names: the queues with ready jobs.
    later: the other queues with jobs that may still run.
    """

    names: list[str]
    later: list[str]
    schedules: list[str]


class QueuePlacement(Struct, array_like=True, frozen=True):
    """A queue in one of several clusters.

    limits: the names of its limits. has_keys: whether its jobs have order keys or unique keys.
    paused_keys, limited_keys: the limit keys that an operator has paused or limited.
    settings: the names of its limits and other settings that differ from the defaults.
    """

    unfinished: int
    is_paused: bool
    limits: list[str]
    has_keys: bool
    shared_limits: list[str]
    paused_keys: list[str] = []
    limited_keys: list[str] = []
    settings: list[str] = []


class Placement(Struct, array_like=True, frozen=True, tag=36):
    """The queues of this cluster, and the queue of each schedule, by their names."""

    queues: dict[str, QueuePlacement]
    schedules: dict[str, str]


class LimitState(Struct, array_like=True, frozen=True, tag=20):
    """The settings and current use of a rate or concurrency limit that jobs of several queues share.

    in_use: the sum of the weights (units) of the leased jobs.
    until_ms: when the rate, the balance of cost and a pause allow the next unit; 0 if they do so now.
    is_set: False if jobs name the limit although it was not defined.
    """

    limit: str
    settings: LimitSettings
    in_use: int
    until_ms: int = 0
    is_set: bool = True


class Limits(Struct, array_like=True, frozen=True, tag=21):
    """One page of shared limits, by name. Pass `next` as `after` to get the next page; it is None on the last page."""

    limits: list[LimitState]
    next: str | None


class QuotaState(Struct, array_like=True, frozen=True):
    """A quota and its use; see `cqueue.client.models.Quota`."""

    pattern: str
    max_bytes: int
    bytes: int
    deletable_bytes: int
    reserved_bytes: int


class Quotas(Struct, array_like=True, frozen=True, tag=29):
    """Quotas by pattern. max_bytes: the limit of the cluster."""

    quotas: list[QuotaState]
    max_bytes: int


class Accepted(Struct, array_like=True, frozen=True, tag=12):
    """The operation was done; there is nothing to return."""


class Node(Struct, array_like=True, frozen=True):
    """One job in a graph of jobs that are connected by dependencies or as parent and child.

    depends_on: the ids of the jobs that it depends on. parent_id: the job whose child it is; 0: none. Some of these
    jobs may not be in the graph. reason: why a SCHEDULED job waits; see `Explanation`.
    """

    id: int
    type: str
    status: Status
    queue: str
    depends_on: tuple[int, ...] = ()
    parent_id: int = 0
    children: Tally | None = None
    reason: str = ""


class Graph(Struct, array_like=True, frozen=True, tag=19):
    """Connected jobs by ascending id: parents come before their children. is_whole: False if some were left out."""

    jobs: list[Node]
    is_whole: bool


class ScheduleFound(Struct, array_like=True, frozen=True, tag=16):
    """One schedule."""

    schedule: Schedule


class SchedulesFound(Struct, array_like=True, frozen=True, tag=17):
    """One page of schedules, by name. Pass `next` as `after` to get the next page; it is None on the last page."""

    schedules: list[Schedule]
    next: str | None


class FailureGroup(Struct, array_like=True, frozen=True):
    """Failed attempts of one type with the same error, as `failure_groups.Failure`, in one or several queues."""

    id: str
    type: str
    error: str
    attempts: int
    dead: int
    first_ms: int
    last_ms: int
    queues: list[str]
    jobs: list[int]
    step_tries: int = 0


class FailuresFound(Struct, array_like=True, frozen=True, tag=25):
    """One page of failure groups. Pass `next` as `after` to get the next page; it is None on the last page."""

    failures: list[FailureGroup]
    next: tuple[int, str] | None


class ConsumerState(Struct, array_like=True, frozen=True):
    """The activity of one consumer. All consumers that give no name are counted together, with `name` None.

    in_progress: the number of jobs that the consumer holds.
    since_ms: when the consumer got the first of these jobs; 0 if it holds none. Times are exact to the second.
    concluded, failed: the number of concluded jobs and of failed attempts since the consumer is known.
    seen_ms: when the consumer last got, extended, concluded or failed a job.
    """

    name: str | None
    queues: list[str]
    in_progress: int
    since_ms: int
    concluded: int
    failed: int
    seen_ms: int


class ConsumersFound(Struct, array_like=True, frozen=True, tag=26):
    """The answer to `ListConsumers`: the activity of each known consumer."""

    consumers: list[ConsumerState]


class Left(Struct, array_like=True, frozen=True, tag=28):
    """The number of unfinished jobs that remain in the queues that a dequeue names, by status.

    ready: the QUEUED jobs that the dequeue asks for, also if a limit holds them back. paused: the same in paused
    queues, or with paused limit keys. The other numbers are those of all jobs in the queues.
    """

    ready: int
    paused: int
    scheduled: int
    blocked: int
    in_progress: int


class OutputFound(Struct, array_like=True, frozen=True, tag=30):
    """What follows a reader's position in the output of a job.

    start: the position before `lines`. keep: unless None, the reader first drops all but so many of its chunks.
    is_cut: whether chunks are missing. status: how the job has ended; None while more output may follow.
    """

    start: Position
    keep: int | None
    lines: bytes
    is_cut: bool
    status: Status | None

    @property
    def has_news(self) -> bool:
        """Whether there is anything to tell the reader."""
        has_changed = self.keep is not None or self.is_cut > self.start.knows_cut
        return bool(self.lines or self.status or has_changed)


StatisticsResult = FiguresFound | FailuresFound | ConsumersFound
QueryResult = (
    Found
    | Stats
    | Page
    | History
    | Explanation
    | Queues
    | KeysFound
    | NamesInUse
    | Placement
    | Left
    | Graph
    | SchedulesFound
    | Limits
    | Quotas
    | Diagnosis
    | OutputFound
    | Previewed
    | Traced
    | StatisticsResult
)
Result = Refusal | Enqueued | Dequeued | Settled | QueueState | LimitState | ScheduleFound | Accepted | QueryResult


_encode = msgspec.msgpack.Encoder().encode


class ResponseBudget:
    """Tracks how many bytes are left in one answer, which may have `constants.DEQUEUE_PAYLOAD_BYTES_MAX`."""

    __slots__ = ("_is_empty", "_left")

    def __init__(self) -> None:
        self._left = constants.DEQUEUE_PAYLOAD_BYTES_MAX
        self._is_empty = True

    def admits(self, item_bytes: int) -> bool:
        """Subtract the bytes of one more item, and return whether the item fits. The first item always fits."""
        self._left -= item_bytes
        fits = self._left >= 0 or self._is_empty
        self._is_empty = False
        return fits


def first_page[T](
    items: Iterable[T], count: int = constants.PAGE_JOBS_MAX, size: Callable[[T], int] = lambda item: len(_encode(item))
) -> tuple[list[T], bool]:
    """Up to `count` of the first items, as many as fit into one answer, and whether there are more."""
    page: list[T] = []
    budget = ResponseBudget()
    for item in items:
        if len(page) == count or not budget.admits(size(item)):
            return page, True
        page.append(item)
    return page, False
