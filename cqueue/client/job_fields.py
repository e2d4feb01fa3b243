"""The fields of a job: what an enqueue can set (`JobOptions`), and what answers show (`Job`).

This is the declaration for both sides: nodes make the structs of requests and answers from it, and `cqueue enqueue` its
options. `RunOptions` are those that a schedule's job has, too. A text that the queue only carries from the producer to
the consumer needs a line there with its length and an example, one in `Job`, and two in `cqueue.core.jobs`.

Times are aware datetimes in UTC; payloads and results are Python values. Fields that do not apply are None or empty.
Unknown fields are ignored, because a newer node may send more.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Annotated, Any, Final, Literal, TypedDict

import msgspec
from msgspec import Meta, Struct

from cqueue.client.request import Seconds, WholeSeconds

Status = Literal["SCHEDULED", "BLOCKED", "QUEUED", "IN_PROGRESS", "CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"]

FINISHED: Final[frozenset[str]] = frozenset(("CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"))
"""Final statuses; only a redrive leaves one of them."""


# -- requests --------------------------------------------------------------------------------------


class Attribute(Struct, frozen=True):
    """A value that the producer attached to a job; see `AttributeOptions`. That of `Binary` is Base64."""

    data_type: str
    value: str


class BackoffOptions(TypedDict, total=False):
    """How long a job waits after a failed attempt."""

    kind: Literal["fixed", "linear", "exponential"]
    """After the n-th failed attempt: `seconds`, n times `seconds`, or `seconds` doubled n-1 times."""
    seconds: Seconds
    """See `kind`; default 1."""
    cap_seconds: Seconds
    """The longest wait; default an hour."""
    jitter: Annotated[int, Meta(ge=0, le=100)]
    """Shortens the wait by up to this percentage; default 10."""


class AttributeOptions(TypedDict):
    """A value to attach to a job."""

    data_type: str
    """`String`, `Number` or `Binary`, also with a label, such as `Number.price`."""
    value: str | bytes
    """The value; of `Binary`, bytes or their Base64."""


TYPE_DEFAULT: Final = "NOT_TIME_CRITICAL"
"""The type of jobs without one."""


class Position(TypedDict):
    """Refers to an earlier job of the same request, by its position from 0."""

    position: int
    """Counted from 0."""


class RunOptions(TypedDict, total=False):
    """Options of a job, apart from its type, queue, priority and delay."""

    expires_in_seconds: Seconds
    """Expire the job after this time, unless a consumer holds it."""
    lease_seconds: WholeSeconds
    """Length of the lease, if the consumer sets none."""
    max_attempts: Annotated[int, Meta(ge=1, le=1_000)]
    """Maximum number of attempts, up to 1,000; default: that of the queue, 5."""
    backoff: BackoffOptions
    """Wait after a failed attempt."""
    unique_key: str
    """Add nothing while another job of the queue holds this key."""
    unique_scope: Literal["queued", "unfinished"]
    """How long the job holds its unique key: until it finishes, or until it is handed out; default: unfinished."""
    unique_seconds: Seconds
    """Hold the unique key for this time instead, whatever happens to the job."""
    tags: Mapping[str, str]
    """Tags to select the job by, up to 16."""
    fairness_key: str
    """Key for fair scheduling: jobs with different keys take turns."""
    shared_limit: str
    """Limit that the job shares with jobs of other queues."""
    limit_weight: Annotated[int, Meta(ge=1, le=1_000)]
    """Units of the shared limit that the job uses; default: 1."""
    limit_key: str
    """Key for the limits that a queue sets per key."""
    order_key: str
    """Key for strict order: jobs with the same key run one at a time."""
    attributes: Mapping[str, AttributeOptions | Attribute]
    """Attributes for the consumer beside the payload, up to 50."""


class _CommonOptions(RunOptions, total=False):
    type: str
    """Type of the job, by which consumers choose; jobs without one have the type NOT_TIME_CRITICAL."""
    queue: str
    """Queue of the job; default: default."""
    priority: int
    """Priority, 0 (first) to 1000; by default, as the queue sets for the type."""


class JobOptions(_CommonOptions, total=False):
    """Options of a new job, apart from its payload."""

    delay_seconds: Seconds
    """Delay before the job can run."""
    run_at: datetime | str
    """Earliest time to run the job (RFC 3339, with an offset)."""
    depends_on: Sequence[int | Position]
    """Jobs that have to be concluded first."""
    on_parent_failure: Literal["cancel", "run", "block"]
    """What to do if one of `depends_on` fails: cancel this job, run it, or keep it blocked; default: cancel."""
    unique_replace: bool
    """If a waiting job holds the unique key, give it this payload and delay."""
    unique_max_wait_seconds: Seconds
    """With `unique_replace`, longest time that such a job is delayed, from its creation."""


class NewJob(JobOptions, total=False):
    """One job for `enqueue_many`."""

    payload: Any
    """Any JSON value, or an object that msgspec can encode."""


class Template(_CommonOptions, total=False):
    """The job that a schedule enqueues for each slot."""

    payload: Any
    """Any JSON value, or an object that msgspec can encode."""


# -- answers ---------------------------------------------------------------------------------------


class Progress(Struct, frozen=True):
    """The progress that the consumer reported last."""

    at: datetime
    """When it was reported."""
    percent: int | None = None
    """0 to 100."""
    note: str | None = None
    """A description."""


class FailedAttempt(Struct, frozen=True):
    """How one attempt ended without success."""

    attempt: int
    """Its number, from 1."""
    event: str
    """How it ended, such as `retry` or `lose_lease`."""
    at: datetime
    """When it ended."""
    error: str | None = None
    """What the consumer reported."""
    consumer: str | None = None
    """The name of the consumer."""


class Step(Struct, frozen=True):
    """A named value that a job keeps, so that its next consumer goes on from there."""

    name: str
    """Its name."""
    value: Any
    """Any JSON value."""
    at: datetime
    """When it was stored."""
    attempt: int = 0
    """The attempt that stored it; 0: it is an answer, or the time to wait for it was over."""
    timed_out: bool = False
    """Whether the time to wait for an answer was over. The value is then null."""
    with_errors: bool = False
    """Whether the consumer that stored this result also stores the errors of steps."""
    has_children: bool = False
    """Whether the value has the ids of children, as pairs of a first and a last id."""

    @property
    def value_json(self) -> bytes:
        """The value as JSON, even where `value` raises `DecodeError`."""
        return msgspec.json.encode(self.value)


class StepError(Struct, frozen=True):
    """The error of a step, after which the consumer went on."""

    name: str
    """The name of the step."""
    error: Any
    """Any JSON value. Workers store an object with `class` and `message`."""
    at: datetime
    """When it was stored."""
    attempt: int
    """The attempt that stored it."""
    will_retry: bool = False
    """Whether the step runs again, because it has retries left."""


class Wait(Struct, frozen=True):
    """A sleep, or a wait for an answer, that has begun and not ended."""

    names: tuple[str, ...]
    """The first answer under one of these names ends the wait."""
    until: datetime
    """When it ends without an answer."""


class Job(Struct, frozen=True):
    """A job as it was when the node responded."""

    id: int
    """Counts jobs from 1, in the order in which they were accepted."""
    type: str
    """The kind of work, by which consumers choose jobs."""
    status: Status
    """CONCLUDED, DEAD, CANCELLED and EXPIRED jobs are finished."""
    queue: str
    """The queue that it is in."""
    priority: int
    """0 to 1,000; the lowest number is handed out first."""
    payload: Any
    """What the producer sent."""
    created_at: datetime
    """When it was accepted."""
    attempt: int
    """How often it was handed out, since its last redrive and without releases."""
    max_attempts: int
    """How often it may be handed out, apart from `uncounted_attempts`."""
    lease_token: int | None = None
    """Proves that you hold the job, and fences off earlier holders: it only grows."""
    lease_expires_at: datetime | None = None
    """Until when the consumer holds it."""
    consumer: str | None = None
    """The name of the consumer that holds it."""
    finished_at: datetime | None = None
    """When it finished."""
    result: Any = None
    """What the consumer returned."""
    run_at: datetime | None = None
    """When it can be handed out, at the earliest."""
    slot_at: datetime | None = None
    """The slot of the schedule that enqueued it."""
    expires_at: datetime | None = None
    """When it expires, unless a consumer holds it then."""
    cancel_requested: bool = False
    """Whether its consumer should stop."""
    unique_key: str | None = None
    """No other job of its queue holds this key."""
    tags: dict[str, str] = {}
    """Names and values to select jobs by."""
    progress: Progress | None = None
    """What the consumer reported last in this attempt."""
    errors: tuple[FailedAttempt, ...] = ()
    """The unsuccessful attempts, oldest first."""
    steps: tuple[Step, ...] = ()
    """The values that it keeps for its next consumer, in the order in which they were stored."""
    waiting_for: str | None = None
    """The step for which it waits, until `run_at` at the latest."""
    fairness_key: str | None = None
    """Jobs with different keys take turns."""
    limit_key: str | None = None
    """Groups jobs for the limits by key of their queue."""
    shared_limit: str | None = None
    """The limit that it shares with jobs of other queues."""
    limit_weight: int | None = None
    """How many units of the shared limit it uses."""
    depends_on: tuple[int, ...] = ()
    """Ids of the jobs that have to be concluded first."""
    on_parent_failure: Literal["cancel", "run", "block"] | None = None
    """What happens if one of these fails."""
    order_key: str | None = None
    """Jobs with the same key run one at a time, in order."""
    attributes: dict[str, Attribute] = {}
    """Values beside the payload, by name."""
    dead_letter_source: str | None = None
    """The queue that moved it to its dead-letter queue."""
    last_error: str | None = None
    """The line that names the newest error, in lists without payloads."""
    cancelled_dependents: int = 0
    """After a cancel: how many other jobs are cancelled because they depend on it."""
    step_errors: tuple[StepError, ...] = ()
    """The errors of steps after which its consumer went on."""
    waits: tuple[Wait, ...] = ()
    """All of its waits that have begun and not ended."""
    uncounted_attempts: int = 0
    """How many attempts no longer count for `max_attempts`, because a step has stored a result since."""
    parent_id: int | None = None
    """The job whose child it is."""
    enqueued: tuple[int, ...] = ()
    """After a report with `enqueue`: the ids of those jobs."""

    @property
    def payload_json(self) -> bytes:
        """The payload as JSON, even where `payload` raises `DecodeError`."""
        return msgspec.json.encode(self.payload)

    @property
    def result_json(self) -> bytes:
        """The result as JSON, even where `result` raises `DecodeError`."""
        return msgspec.json.encode(self.result)

    @property
    def is_finished(self) -> bool:
        """Whether the job has a final status: CONCLUDED, DEAD, CANCELLED or EXPIRED."""
        return self.status in FINISHED
