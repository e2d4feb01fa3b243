"""The data of a job, and the table of its status changes.

`TRANSITIONS` is the rule: a missing key means that the event is not allowed. The diagram in docs/reference/api/jobs.md
and an exhaustive test are generated from it. Only `lifecycle.transitions` changes the status of a stored job.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from cqueue.server.core.types import constants
from cqueue.server.core.types.fast_fields import fast_fields

Status = Literal["SCHEDULED", "BLOCKED", "QUEUED", "IN_PROGRESS", "CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"]
Event = Literal[
    "become_due",
    "unblock",
    "delay",
    "hand_out",
    "conclude",
    "retry",
    "retry_now",
    "give_up",
    "release",
    "release_later",
    "lose_lease",
    "lose_last_lease",
    "cancel",
    "expire",
    "redrive",
    "hold_back",
    "dead_letter",
]

SCHEDULED: Final = "SCHEDULED"
BLOCKED: Final = "BLOCKED"
QUEUED: Final = "QUEUED"
IN_PROGRESS: Final = "IN_PROGRESS"
CONCLUDED: Final = "CONCLUDED"
DEAD: Final = "DEAD"
CANCELLED: Final = "CANCELLED"
EXPIRED: Final = "EXPIRED"

STATUSES: Final[tuple[Status, ...]] = (SCHEDULED, BLOCKED, QUEUED, IN_PROGRESS, CONCLUDED, DEAD, CANCELLED, EXPIRED)
FINISHED: Final[frozenset[Status]] = frozenset((CONCLUDED, DEAD, CANCELLED, EXPIRED))
REDRIVABLE: Final[frozenset[Status]] = frozenset((DEAD, CANCELLED, EXPIRED))
WAITING: Final[frozenset[Status]] = frozenset((SCHEDULED, BLOCKED, QUEUED))
"""The statuses of jobs not yet handed out. They count for a queue's depth, and can be cancelled, purged or expire."""

TRANSITIONS: Final[dict[tuple[Status, Event], Status]] = {
    (SCHEDULED, "become_due"): QUEUED,
    (SCHEDULED, "cancel"): CANCELLED,
    (SCHEDULED, "expire"): EXPIRED,
    (BLOCKED, "unblock"): QUEUED,
    (BLOCKED, "delay"): SCHEDULED,
    (BLOCKED, "cancel"): CANCELLED,
    (BLOCKED, "expire"): EXPIRED,
    (QUEUED, "hand_out"): IN_PROGRESS,
    (QUEUED, "cancel"): CANCELLED,
    (QUEUED, "expire"): EXPIRED,
    # A client has changed the delay of the job.
    (QUEUED, "delay"): SCHEDULED,
    # Redriven or moved while another job with its order key is unfinished, or redriven as a child with `at_once`.
    (SCHEDULED, "hold_back"): BLOCKED,
    (QUEUED, "hold_back"): BLOCKED,
    # The job's lease had expired, and its queue accepts late conclusions.
    (BLOCKED, "conclude"): CONCLUDED,
    (QUEUED, "conclude"): CONCLUDED,
    (DEAD, "conclude"): CONCLUDED,
    (IN_PROGRESS, "conclude"): CONCLUDED,
    (IN_PROGRESS, "retry"): SCHEDULED,
    (IN_PROGRESS, "retry_now"): QUEUED,
    (IN_PROGRESS, "give_up"): DEAD,
    (IN_PROGRESS, "release"): QUEUED,
    (IN_PROGRESS, "release_later"): SCHEDULED,
    (IN_PROGRESS, "lose_lease"): QUEUED,
    (IN_PROGRESS, "lose_last_lease"): DEAD,
    (IN_PROGRESS, "cancel"): CANCELLED,
    (DEAD, "redrive"): QUEUED,
    # In the same operation: the job is QUEUED in the dead-letter queue, and has not finished.
    (DEAD, "dead_letter"): QUEUED,
    # The job stays BLOCKED until it is certain that it waits for no other job.
    (CANCELLED, "redrive"): BLOCKED,
    (EXPIRED, "redrive"): BLOCKED,
}

FAILURES: Final[frozenset[str]] = frozenset(("retry", "retry_now", "give_up", "lose_lease", "lose_last_lease"))
"""Events that end an attempt without success."""

BY_CONSUMERS: Final[frozenset[Event]] = frozenset(
    ("hand_out", "conclude", "retry", "retry_now", "give_up", "release", "release_later")
)
"""Events that show that a queue has a consumer."""

DEFAULT_QUEUE: Final = "default"
TRANSIENT: Final = ".transient"
"""Ends the names of queues whose jobs may expire without a consumer, such as the broadcasts and replies of Celery."""
RESULTS: Final = f"celery-results{TRANSIENT}"
"""Ends the names of queues whose jobs are no work, but the values of Celery's result backend."""


AMOUNT_MAX: Final = 2**53
Amount = Annotated[int, Meta(ge=0, le=AMOUNT_MAX)]
"""A time, a duration or a count. The limit is low enough to add several of them within 64 bits."""
Cost = Annotated[int, Meta(ge=0, le=constants.COST_MAX)]
"""What a job uses of the limits on cost, in a unit that its user chooses, such as the tokens of a language model."""


class Backoff(Struct, array_like=True, frozen=True, gc=False):
    """How long a job waits after its n-th failed attempt, in ms.

    kind: `fixed`: base; `linear`: base x n; `exponential`: base x 2^(n-1); at most `cap_ms`.

    jitter_percent: 0 to 100, the share of the wait that may be subtracted. The amount is derived
    from the job's id and attempt, so that all replicas compute the same.
    """

    kind: Literal["fixed", "linear", "exponential"]
    base_ms: Amount
    cap_ms: Amount
    jitter_percent: Annotated[int, Meta(ge=0, le=100)] = 0


BACKOFF_DEFAULT: Final = Backoff("exponential", 1_000, 3_600_000, 10)
_MASK = (1 << 64) - 1
_DOUBLINGS_MAX = 62


def delay_ms(backoff: Backoff, job_id: int, attempt: int) -> int:
    """The wait in ms after failed attempt number `attempt` (from 1); the same on every replica."""
    if backoff.kind == "fixed":
        wait_ms = backoff.base_ms
    elif backoff.kind == "linear":
        wait_ms = backoff.base_ms * attempt
    else:
        wait_ms = backoff.base_ms << min(attempt - 1, _DOUBLINGS_MAX)
    wait_ms = min(wait_ms, backoff.cap_ms)
    jitter_ms = wait_ms * backoff.jitter_percent // 100
    return wait_ms - (_mixed(job_id, attempt) % (jitter_ms + 1))


def _mixed(job_id: int, attempt: int) -> int:
    """A deterministic pseudo-random number. Source: the finalizer of SplitMix64 (Steele, Lea, Flood 2014)."""
    mixed = (job_id * 0x9E3779B97F4A7C15 + attempt) & _MASK
    mixed = ((mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    mixed = ((mixed ^ (mixed >> 27)) * 0x94D049BB133111EB) & _MASK
    return mixed ^ (mixed >> 31)


class Unique(Struct, array_like=True, frozen=True, gc=False):
    """The unique key of a job: at most one job of a queue holds the key at a time.

    `scope` says how long the job holds the key. `queued`: while the job waits; `unfinished`: until the job is finished;
    `window`: for `window_ms` after its enqueue or redrive, whatever its status, unless the job is purged.
    """

    key: str
    scope: Literal["queued", "unfinished", "window"] = "unfinished"
    window_ms: Amount = 0


class GroupKeys(Struct, array_like=True, frozen=True, gc=False):
    """The keys that group jobs within a queue. An empty string means that the job has no such key.

    fairness: jobs with different fairness keys are handed out in turns.
    limit: the queue's per-key limits (`key_*` in `QueueSettings`) apply to all jobs with the same limit key.
    shared: the name of a limit that jobs of several queues share; it replaces a limit key.
    weight: how many units of the shared limit the job uses.
    late_ms: in a queue with ageing, how long after its creation the job became ready. No client sets this.
    """

    fairness: str = ""
    limit: str = ""
    shared: str = ""
    weight: Annotated[int, Meta(ge=1, le=1_000)] = 1
    late_ms: Amount = 0


def shared_key(limit: str, weight: int) -> str:
    """The key of the limiter that a queue keeps for its jobs with this shared limit and weight.

    The result never equals a client's limit key, because limit keys contain no control characters.
    """
    return f"{limit}\0{weight}"


NEVER: Final = -1
"""Stored instead of an expiry time in ms: the job never expires, even if its queue has an expiry."""

CHOSEN: Final = -1
"""Stored instead of the time of a retry: the job's consumer has chosen the delay."""

OnParentFailure = Literal["cancel", "run", "block"]
"""What happens to a BLOCKED job when a parent ends without being CONCLUDED; see `core.handlers.blocking`."""


class Parents(Struct, array_like=True, frozen=True, gc=False):
    """The jobs that a job depends on, in the order of the request.

    waits_for: the parents that keep the job BLOCKED, or that still did so when the job ended.
    """

    ids: tuple[int, ...]
    on_failure: OnParentFailure
    waits_for: tuple[int, ...]


ChangeEvent = Event | Literal["answer", "enqueue", "request_cancel", "update"]


class Change(Struct, array_like=True, frozen=True, gc=False):
    """One change in the history of a job: the event, the resulting status, the time and the log index.

    attempt, lease_token, consumer: describe the lease during or after which the change happened.
    error: the text that the consumer reported with `fail`, or why the job was cancelled or has to wait.
    """

    event: ChangeEvent
    status: Status
    at_ms: int
    index: int
    attempt: int = 0
    lease_token: int = 0
    consumer: str | None = None
    error: str | None = None


class OrderKey(Struct, array_like=True, frozen=True, gc=False):
    """The order key of a job: jobs of a queue with the same key are handed out one at a time, by id.

    first_status: the status in which the job was enqueued, kept for its history.
    """

    key: str
    first_status: Status = QUEUED


class LogLine(Struct, array_like=True, frozen=True, gc=False):
    """A line that the consumer of a job logged, with its time and attempt."""

    at_ms: int
    attempt: int
    text: str


class JobLog(Struct, array_like=True, frozen=True, gc=False):
    """The newest `constants.LOG_LINES_MAX` lines, oldest first. forgotten: number of older lines that were dropped."""

    lines: tuple[LogLine, ...] = ()
    forgotten: int = 0


class Step(Struct, array_like=True, frozen=True, gc=False):
    """A named checkpoint stored with a job, so that the next attempt resumes there; see `handlers.steps`.

    value: JSON text.
    attempt: the attempt that stored the step; 0 for an outside answer or for the timeout of a wait.

    kind: `retry` is an error after which the step runs again. "": the step was stored before feature level 6, or it is
    a result of a consumer that stores no errors. `children` has the ids of jobs: see `core.state.children`.

    wait: for an answer or a timeout, the names of the wait that it has ended; empty if an answer came before its wait.
    follows: for an answer that was not stored in its place, the step that comes before it in the program. That is an
    answer that a rewind has kept, or one that came early and that a consumer has reported as read (`is_read`).
    wait_number: for an answer that a rewind has set aside, which of the waits for these names it belongs to, from 1.
    `cqueue.server.core.lifecycle.rewinds` uses these fields.

    former: the first value of an answer that an operator has replaced. Its sender may still repeat that value.
    retries: how many failed tries of the step have led to a retry.
    is_new: whether the step is an answer or a timeout that has arrived since the job's last lease began.
    message_id: unless empty, the answer is a message; see `cqueue.server.core.lifecycle.mailbox`.
    run_ms: how long the step's function ran, if its consumer has reported that.
    is_excused: whether a replay may skip the step; see `cqueue.server.core.lifecycle.repairs`.
    """

    value: bytes
    at_ms: int
    attempt: int = 0
    kind: Literal["", "result", "error", "retry", "answer", "timeout", "children"] = ""
    wait: tuple[str, ...] = ()
    follows: str = ""
    wait_number: int = 0
    is_read: bool = False
    former: bytes = b""
    retries: int = 0
    is_new: bool = False
    message_id: str = ""
    run_ms: int | None = None
    is_excused: bool = False

    @property
    def wait_chars(self) -> int:
        """The length of the names in `wait` and `follows`, of the `former` value, and of the `message_id`."""
        return sum(map(len, self.wait)) + len(self.follows) + len(self.former) + len(self.message_id)

    @property
    def was_awaited(self) -> bool:
        """Whether the step is an answer whose wait the program has reached. After a rewind, it has yet to reach it."""
        if self.message_id or self.is_read:  # Consumers report each answer that they read without this mark.
            return self.is_read
        return self.is_answer and bool(self.wait) and not self.follows

    @property
    def is_error(self) -> bool:
        """Whether the step has failed, and the value describes the error."""
        return self.kind in {"error", "retry"}

    @property
    def is_timeout(self) -> bool:
        """Whether a wait has ended without an answer. Before feature level 6, an answer `null` looked the same."""
        if self.kind:
            return self.kind == "timeout"
        return not self.attempt and self.value == b"null"

    @property
    def is_answer(self) -> bool:
        """Whether the step is an answer to the job, stored by an outside client and not by the job's consumer."""
        return not self.attempt and not self.is_timeout


class Wait(Struct, array_like=True, frozen=True, gc=False):
    """A job's running wait for an outside answer. It ends with the first answer under one of `names`, or at `ends_ms`.

    is_of_dead_letter: the wait began in a dead-letter queue, whose consumers run another program.
    number: a wait for the same names with a higher number replaces this wait.
    is_excused: as for a step. The outcome of the wait inherits it.
    """

    names: tuple[str, ...]
    ends_ms: int
    is_of_dead_letter: bool = False
    number: int = 0
    is_excused: bool = False


class Parking(Struct, array_like=True, frozen=True, gc=False):
    """Why, and since when, the code of a job's consumers cannot continue the job; see `handlers.parking`.

    has_unfit_payload: the code rejects the payload, so a new call with the job's unique key may replace it.
    """

    reason: str
    since_ms: int
    has_unfit_payload: bool = False


class OpenStep(Struct, array_like=True, frozen=True, gc=False):
    """A step that was started under the lease `lease_token`, and has no stored outcome.

    run_ms: set if the step's error has ended the attempt. Otherwise the step runs, or ran until its lease ended.
    """

    name: str
    lease_token: int
    started_ms: int
    run_ms: int | None = None


class Tries(Struct, array_like=True, frozen=True, gc=False):
    """What a job remembers of its tries, for which its history is too short; see `cqueue.server.core.state.failing`.

    run_ms, lease_token: the sum of its runs, up to the run under this lease.
    is_partial: the sum lacks runs from before feature level 13, which the history had already dropped.
    has_failed, is_failing: whether a try has ever failed, and whether one has since the job's last progress.
    failures, since_ms: how many tries have failed in a row, and when the first did. A move starts this count again.
    step: the step whose try has failed last; "" if an attempt has.
    by_status: how the error of its last attempt was grouped; see `error_lines.id_of_line`.
    open_steps: the steps that have run for some seconds, or have failed an attempt.
    """

    run_ms: int = 0
    lease_token: int = 0
    is_partial: bool = False
    has_failed: bool = False
    is_failing: bool = False
    failures: int = 0
    since_ms: int = 0
    step: str = ""
    by_status: bool = False
    open_steps: tuple[OpenStep, ...] = ()


class Origin(Struct, array_like=True, frozen=True, gc=False):
    """Links a child job to the parent job that started it.

    group: the id of the first child that the parent started under the same step.
    is_kept: the parent may still read the child's outcome, so retention must not delete the child.
    is_updated: a client has replaced the child's payload, so the parent cannot recognize the child by that payload.
    given_up_by: the ancestor that has given the child up; see `lifecycle.given_up`. It is stored only if the parent has
    replaced the child or was deleted. Otherwise it is computed for each response.
    at_once: how many children of the group may be in flight; 0: all. See `handlers.at_once`.
    """

    parent_id: int
    group: int
    is_kept: bool = True
    is_updated: bool = False
    given_up_by: int = 0
    at_once: int = 0


class Cleanup(Struct, array_like=True, frozen=True, gc=False):
    """Links a job to the job that undoes its work if it fails; see `cqueue.server.core.lifecycle.cleanups`.

    type: the type of the job's clean-up, from its option `on_failure`. job_id: that clean-up; 0 until the job fails.
    failed_id: in a clean-up, the job that has failed.
    is_undone: the job was a part of work with a clean-up, and was given up: as a child, by a parent that was deleted or
    has replaced it, or as a dependent, because of a failed parent.
    max_attempts, backoff: the retries that the job's clean-up gets; 0 and None mean the defaults.
    """

    type: str = ""
    job_id: int = 0
    failed_id: int = 0
    is_undone: bool = False
    max_attempts: int = 0
    backoff: Backoff | None = None

    @property
    def is_reserved(self) -> bool:
        """Whether the job gets a clean-up if it fails now."""
        return bool(self.type) and not self.job_id


NO_CLEANUP: Final = Cleanup()

WITH_ERRORS: Final = "\0"
"""The suffix of `Job.ready_type` for jobs with a failed step. No real type contains a control character."""


class Attribute(Struct, array_like=True, frozen=True, gc=False):
    """A value that a producer attaches to a job, as SQS clients do. value: Base64 if `data_type` begins with Binary."""

    data_type: str
    value: str


class DependsOn(Struct, array_like=True, frozen=True, gc=False):
    """The jobs that have to be CONCLUDED before a new one runs.

    parents: ids; 0 and below: minus the position (from 0) of an earlier job in the same enqueue.
    """

    parents: Annotated[tuple[int, ...], Meta(min_length=1, max_length=constants.PARENTS_MAX)]
    on_failure: OnParentFailure = "cancel"


class Options(Struct, array_like=True, frozen=True, gc=False):
    """Optional settings of a new job. Where a field is None or 0, the default of the job's queue applies.

    delay_ms: from now; run_at_ms: since the Unix epoch. The later of both applies, and a time in
    the past means at once. expires_in_ms: from now.

    debounce_ms: if a waiting job holds the unique key, it gets the payload, delay and most options of the new job. Its
    delay ends at most this long after its creation; 0 sets no such limit. With None, the waiting job is unchanged.
    order_key: see `OrderKey`; empty if the job has none. attributes: see `Attribute`. on_failure: see `Cleanup`.
    follows_run: a debounce is added even if the holder of its unique key has begun; see `handlers.edits`.
    shares_key: the unique key is a lock, so the job may be the duplicate of a job of another type.
    """

    priority: Amount | None = None
    delay_ms: Amount = 0
    run_at_ms: Amount = 0
    expires_in_ms: Amount = 0
    lease_ms: Amount = 0
    max_attempts: Amount = 0
    backoff: Backoff | None = None
    unique: Unique | None = None
    tags: dict[str, str] | None = None
    group_keys: GroupKeys | None = None
    depends_on: DependsOn | None = None
    debounce_ms: Amount | None = None
    order_key: str = ""
    attributes: dict[str, Attribute] | None = None
    on_failure: str = ""
    cost: Cost = 0
    cleanup_max_attempts: Amount = 0
    cleanup_backoff: Backoff | None = None
    follows_run: bool = False
    shares_key: bool = False

    @property
    def may_meet_other_type(self) -> bool:
        """Whether the job is a lock, a debounce or a throttle. An edit may have lost its `debounce_ms`."""
        is_throttle = self.unique is not None and self.unique.scope == "window"
        is_debounce = self.debounce_ms is not None or self.follows_run
        return self.shares_key or is_debounce or is_throttle

    @property
    def is_ready_at_once(self) -> bool:
        """Whether a job with these options neither has a time to start nor waits for others."""
        has_start = self.delay_ms or self.run_at_ms
        return not (has_start or self.depends_on or self.order_key)


class Own(Struct, array_like=True, frozen=True, gc=False):
    """Up to feature level 4: the options of a moved job that differed from the settings of its first queue.

    If `lease_ms` or `max_attempts` is 0, or `expires_in_ms` is None, the job uses the setting of its queue. If
    `expires_in_ms` is 0, the job never expires.
    """

    lease_ms: int = 0
    max_attempts: int = 0
    expires_in_ms: int | None = None


@fast_fields
class Details(Struct, array_like=True, gc=False):
    """The rarely used fields of a job, kept apart from `Job` so that most jobs need no memory for them.

    Attributes:
        backoff: the job's own backoff; None if it uses the backoff of its queue.
        run_at_ms: end of the delay that its request or an update has set; 0: none.
        expires_ms: its own deadline, after which it is not handed out; 0: none.
        changes: up to `constants.CHANGES_KEPT_MAX` changes, oldest first, without those that the job's own fields
            record: enqueue, last lease and conclusion.
        changes_forgotten: number of older changes that were dropped.
        percent, note, progress_ms: the last progress report (0 to 100, text, time).
        cancel_requested_ms: when a client asked to cancel the job during its lease; 0: never.
        parents: the jobs it depends on.
        is_parent: whether other jobs depend, or did, on this one.
        slot_ms: the occurrence (run time) for which a schedule enqueued the job; 0 for other jobs.
        expires_in_ms: how long after its request the deadline is; 0: its queue decides when it expires; `NEVER`.
        order: its order key, if any.
        log: what its consumers logged; None: nothing.
        attributes: {name: value} that its producer attached.
        dead_letter_source: the queue in which it used up its attempts, before it was moved to that
            queue's dead-letter queue; "": none.
        was_dead_letter: whether the job was already a dead letter in the queue that it left last.
        own: see `Own`; None if the job has never left a queue.
        receives_before: how often it was handed out before `Job.attempt` last started again.
        ready_ms: since when it is QUEUED, or was when it was handed out; 0: since its creation.
        is_taken: whether a consumer has had it since `Job.attempt` last started again.
        superseded_by: a newer job that took its unique key during its lease; 0: none.
        steps: its steps and their errors by name, in the order in which they were stored; None: none.
        waits_for: while it sleeps, the first name of the wait that ends first; "": it does not sleep.
        waits: all waits that have begun and not ended, also while it runs or is finished.
        has_step_errors: whether one of `steps` is an error.
        uncounted_attempts: attempts that no longer count, because a later attempt stored a result of a step, or
            because new work brought them forward.
        is_postponed: whether it was enqueued without a delay, and has `run_at_ms` from an update.
        is_debounced: whether its request would have replaced a waiting job with its unique key.
        origin: the job whose child it is; None: it is no child.
        cleanup: the link to its clean-up, or to the job whose clean-up it is; None: neither.
        throttles: how many of its leases in a row were throttled, since a step last stored a result.
        overrun: what progress reports under its last lease have paid beyond its estimated cost.
        parking: set if its last lease ended by parking it, also while a consumer tries it again.
        creator_id: for a next job, the job with whose report it came; 0 for other jobs, and once others ask for it.
        lost_leases: how many of its leases in a row have expired, since a step last stored a result.
        retry_ms: when its last backoff ends, if new work may bring that retry forward; otherwise `CHOSEN` or 0.
        tries: None until a try has failed, or a lease has ended without a conclusion.
        successor_id: the next job that took over its unique key, and its unread messages, as it concluded; 0: none.
        earlier_types: for a successor, the first distinct types of the jobs that have passed the unique key on.
        rewound_ms: when it was last rewound, or got a debounced call after a run; 0: never. It only rises.
    """

    tags: dict[str, str] | None = None
    backoff: Backoff | None = None
    unique: Unique | None = None
    run_at_ms: int = 0
    expires_ms: int = 0
    changes: tuple[Change, ...] = ()
    changes_forgotten: int = 0
    percent: int | None = None
    note: str | None = None
    progress_ms: int = 0
    cancel_requested_ms: int = 0
    parents: Parents | None = None
    is_parent: bool = False
    slot_ms: int = 0
    expires_in_ms: int = 0
    order: OrderKey | None = None
    log: JobLog | None = None
    attributes: dict[str, Attribute] | None = None
    dead_letter_source: str = ""
    own: Own | None = None
    receives_before: int = 0
    was_dead_letter: bool = False
    ready_ms: int = 0
    is_taken: bool = False
    superseded_by: int = 0
    steps: dict[str, Step] | None = None
    waits_for: str = ""
    waits: tuple[Wait, ...] = ()
    has_step_errors: bool = False
    uncounted_attempts: int = 0
    is_postponed: bool = False
    is_debounced: bool = False
    origin: Origin | None = None
    cleanup: Cleanup | None = None
    throttles: int = 0
    overrun: int = 0
    parking: Parking | None = None
    creator_id: int = 0
    lost_leases: int = 0
    retry_ms: int = 0
    tries: Tries | None = None
    successor_id: int = 0
    earlier_types: tuple[str, ...] = ()
    rewound_ms: int = 0

    def has_expired(self, now_ms: int) -> bool:
        """Whether the job, if it still waits, has reached its expiry time."""
        return 0 < self.expires_ms <= now_ms


@fast_fields
class Job(Struct, array_like=True, gc=False):
    """One job: in memory, in snapshots and in answers.

    Times are integer milliseconds since the Unix epoch, in log time. Each `*_index` is the index of the log entry that
    made the change. `payload` and `result` are JSON text exactly as sent by the client.

    Attributes:
        priority: lower is handed out first.
        lease_ms: lease time if the consumer does not choose one; 0: its queue decides.
        max_attempts: how often it may be handed out; 0: its queue decides.
        due_ms: SCHEDULED: when it becomes QUEUED; IN_PROGRESS: when its lease ends; otherwise 0.
        attempt: number of the current or last attempt, from 1; 0: never handed out.
        lease_token: fencing token of the last lease; 0: never handed out. Kept after the end, so
            that a consumer can repeat its conclude.
        consumer, started_ms, started_index: of the last lease.
        group_keys: fairness and limit key, and shared limit; None: none of them.
        attempts_allowed: the queue's `max_attempts` when the job was last handed out or, if it never was, when it
            ended. Only shown to clients.
        cost: the estimate that it pays to its limits on cost each time that it is handed out.
        output_bytes: the memory of its output, see `cqueue.server.core.lifecycle.job_output`; 0: it has none.
    """

    id: int
    type: str
    status: Status
    queue: str
    priority: int
    payload: bytes
    created_ms: int
    created_index: int
    max_attempts: int
    lease_ms: int
    due_ms: int = 0
    attempt: int = 0
    lease_token: int = 0
    consumer: str | None = None
    started_ms: int = 0
    started_index: int = 0
    finished_ms: int = 0
    finished_index: int = 0
    result: bytes | None = None
    details: Details | None = None
    group_keys: GroupKeys | None = None
    attempts_allowed: int = 0
    cost: int = 0
    output_bytes: int = 0

    @property
    def tags(self) -> dict[str, str]:
        """Its tags; empty for most jobs."""
        return (self.details and self.details.tags) or {}

    @property
    def fairness_key(self) -> str:
        """The job's fairness key, or "" if it has none. All jobs without a key are served as if they shared one key."""
        return "" if self.group_keys is None else self.group_keys.fairness

    @property
    def limit_key(self) -> str:
        """The key by which the queue's per-key rate and concurrency limits group the job, or "" if it has none."""
        return "" if self.group_keys is None else self.group_keys.limit

    @property
    def shared_limit(self) -> str:
        """The name of the job's shared limit, or "" if it has none."""
        return "" if self.group_keys is None else self.group_keys.shared

    @property
    def limiter_key(self) -> str:
        """The key of the job's limiter, made from its shared limit or its limit key; "" if the job has neither."""
        group_keys = self.group_keys
        if group_keys is None:
            return ""
        return shared_key(group_keys.shared, group_keys.weight) if group_keys.shared else group_keys.limit

    @property
    def order_key(self) -> str:
        """The job's order key, or "" if it has none. Jobs with the same order key run one at a time."""
        return "" if self.details is None or self.details.order is None else self.details.order.key

    @property
    def order_position(self) -> tuple[int, int]:
        """Sorts the jobs of an order key: by id, but with each clean-up directly after the job that has failed."""
        return self.cleanup.failed_id or self.id, self.id

    @property
    def ready_ms(self) -> int:
        """The time at which the job last became QUEUED. Handing the job out does not change this time."""
        return (self.details and self.details.ready_ms) or self.created_ms

    @property
    def awaits_first_consumer(self) -> bool:
        """Whether the queue's expiry applies to the QUEUED job: it had no consumer yet, and has no own deadline."""
        details = self.details
        if details is None:
            return True
        has_own_deadline = details.expires_in_ms and not details.dead_letter_source
        return not (details.is_taken or has_own_deadline)

    @property
    def receives(self) -> int:
        """How often the job was handed out, over all its queues. Leases that the consumer released do not count."""
        return self.attempt + (self.details.receives_before if self.details else 0)

    @property
    def is_dead_letter(self) -> bool:
        """Whether the job was moved to a dead-letter queue after it failed, and has not been moved out since."""
        return self.details is not None and bool(self.details.dead_letter_source)

    @property
    def parents(self) -> Parents | None:
        """The jobs it depends on; None for most jobs."""
        return None if self.details is None else self.details.parents

    @property
    def origin(self) -> Origin | None:
        """The link to the parent job that started this job; None if the job is not a child."""
        return None if self.details is None else self.details.origin

    @property
    def needs_place(self) -> bool:
        """Whether the job is a child that runs only in one of the `at_once` places of its step."""
        origin = self.origin
        return origin is not None and origin.at_once > 0 and not self.is_dead_letter

    @property
    def cleanup(self) -> Cleanup:
        """The link to the job's clean-up, or to the job whose clean-up it is. It is empty for most jobs."""
        return (self.details and self.details.cleanup) or NO_CLEANUP

    @property
    def has_steps(self) -> bool:
        """Whether the job has stored steps or waits from which it resumes. No newer job may replace such a job."""
        details = self.details
        if details is None:
            return False
        return bool(details.steps or details.waits_for or details.waits)

    @property
    def has_progress(self) -> bool:
        """Whether the job waits, or has stored anything but the errors of steps."""
        details = self.details
        if details is None:
            return False
        if details.waits_for or details.waits:
            return True
        steps = (details.steps or {}).values()
        return not all(step.is_error for step in steps)

    @property
    def has_step_errors(self) -> bool:
        """Whether the job has stored the error of a step."""
        return self.details is not None and self.details.has_step_errors

    @property
    def parking(self) -> Parking | None:
        """Why the job is parked; None if it is not. A job does not count as parked while a consumer tries it again."""
        return self.details.parking if self.details is not None and self.status in {SCHEDULED, QUEUED} else None

    @property
    def is_polling(self) -> bool:
        """Whether its consumer has chosen the delay of its last retry. Celery does that after real errors, too."""
        return self.details is not None and self.details.retry_ms == CHOSEN and "task_id" not in self.tags

    @property
    def suspect_round(self) -> int:
        """From 1 for a job that keeps losing its worker, and 0 for other jobs; see `lifecycle.suspects`."""
        if self.details is None or self.details.lost_leases < constants.SUSPECT_LEASES:
            return 0
        return min(self.details.lost_leases - constants.SUSPECT_LEASES + 1, len(constants.SUSPECT_SPANS_MS))

    @property
    def ready_type(self) -> str:
        """The job's type in the ready index, with a suffix if a step failed: not all consumers may get such a job."""
        return self.type + WITH_ERRORS if self.details is not None and self.details.has_step_errors else self.type

    @property
    def counted_attempts(self) -> int:
        """The attempts that count for `max_attempts` and the backoff: those since a step last stored a result."""
        return self.attempt if self.details is None else self.attempt - self.details.uncounted_attempts

    @property
    def was_cancelled_by_parent(self) -> bool:
        """Whether it was CANCELLED because a parent failed."""
        if self.status != CANCELLED or self.details is None or self.details.parents is None:
            return False
        return bool(self.details.parents.waits_for) and self.details.changes[-1].error is not None

    @property
    def cancel_requested(self) -> bool:
        """Whether a client asked to cancel it during its lease."""
        return self.details is not None and self.details.cancel_requested_ms > 0

    def with_details(self) -> Details:
        """Return the job's `Details`, and create them first if the job has none."""
        details = self.details
        if details is None:
            details = self.details = Details()
        return details


def has_failed(parent: Job | None) -> bool:
    """Whether a parent ended without being CONCLUDED, is a dead letter, or was deleted (`parent` is None)."""
    if parent is None or parent.is_dead_letter:
        return True
    return parent.status in FINISHED and parent.status != CONCLUDED
