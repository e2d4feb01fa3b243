"""The operations that change the state and are written to the log.

All of them are msgpack arrays that start with an integer tag, so that a replica can join encoded operations into one
log entry without decoding them. Never reuse a tag: old logs contain it. Queries are in `queries`, answers in `results`.

Operations on leased jobs carry a `lease_token`. An outdated token is refused (`lease_lost`). Without a token (None) the
operation is allowed while the job is IN_PROGRESS, unless its queue requires tokens (`token_required`).

The HTTP API (`cqueue.web`) validates requests, with narrower limits. The limits here are those that the state machine
relies on: an entry with a value outside them cannot be decoded.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import TYPE_CHECKING, Annotated, Literal

from msgspec import Meta, Struct, defstruct
from msgspec.structs import fields

from cqueue.core import limits
from cqueue.core.jobs import DEFAULT_QUEUE, Amount, Backoff, Job, Options
from cqueue.core.settings import LimitSettings, PushState, QueueSettings, Weight

Reach = tuple[str, ...]
"""Which queues a caller may access: its patterns, in which `*` stands for any characters, or none.

No other character is special, so that all versions match names alike. None instead: all queues.
"""


@lru_cache(maxsize=10_000)
def reaches(reach: Reach | None, queue: str) -> bool:
    """Whether a caller may access a queue."""
    return reach is None or any(_fits(pattern, queue) for pattern in reach)


def _fits(pattern: str, name: str) -> bool:
    start, *parts = pattern.split("*")
    if not parts:
        return pattern == name
    if not name.startswith(start):
        return False
    at = len(start)
    for part in parts[:-1]:
        at = name.find(part, at)
        if at < 0:
            return False
        at += len(part)
    # The last part must not overlap with characters that earlier parts matched.
    return name.endswith(parts[-1], at)


# -- queues, shared limits and the cluster ---------------------------------------------------------

QueueName = Annotated[str, Meta(min_length=1)]


if TYPE_CHECKING:

    class SetQueue(Struct, frozen=True):
        """See below."""

        queue: str
        labels: dict[str, str | None] | None
        reach: Reach | None
        push_url: str | None
        dead_letter_queue: str | None

        def __init__(self, queue: str, **changes: object) -> None: ...

else:
    _SETTINGS = [each for each in fields(QueueSettings) if each.name not in {"is_explicit", "labels"}]
    SetQueue = defstruct(
        "SetQueue",
        [
            ("queue", QueueName),
            *((each.name, each.type | None, None) for each in _SETTINGS),
            ("labels", dict[str, str | None] | None, None),
            ("reach", Reach | None, None),
        ],
        module=__name__,
        namespace={
            "__doc__": """Change settings of a queue, which is created if necessary; None keeps the current value.

            The fields are those of `QueueSettings`. labels: added to those of the queue; None as a value removes one.
            reach: queues that the caller may access, of which it has a share; None: all.

            Answer: `QueueState`, or `Refusal` too_many_queues, invalid_field (too many or too large labels).
            """
        },
        array_like=True,
        frozen=True,
        tag=12,
    )


class SetLimit(Struct, array_like=True, frozen=True, tag=21):
    """Define a limit that jobs of several queues share, or replace its settings.

    Answer: `LimitState`, or `Refusal` too_many_limits.
    """

    limit: Annotated[str, Meta(min_length=1)]
    settings: LimitSettings


class DropLimit(Struct, array_like=True, frozen=True, tag=22):
    """Delete a shared limit: it no longer limits any job. Answer: `Accepted`, or `Refusal` limit_not_found."""

    limit: str


class DropQueue(Struct, array_like=True, frozen=True, tag=13):
    """Delete a queue, its settings and its finished jobs.

    Answer: `Accepted`, or `Refusal` queue_not_found, queue_not_empty.
    """

    queue: QueueName


class NotePush(Struct, array_like=True, frozen=True, tag=24):
    """The node that pushes the jobs of a queue reports the state of the target.

    Answer: `Accepted`, even if the queue has no target. error: None keeps the last one.
    """

    queue: QueueName
    state: PushState
    until_ms: Amount = 0
    error: str | None = None


class SetBounds(Struct, array_like=True, frozen=True, tag=14):
    """The leader sets the limits of the cluster. Answer: `Accepted`.

    max_jobs: unfinished jobs. max_bytes: memory taken by all jobs; see `cqueue.core.job_history`. first_id: the first
    job id of a cluster that answers together with others (`cqueue.core.id_ranges`); 0: it is alone.
    memory_bytes: the memory of the smallest member, which limits the keys; 0: no limit. Levels below 6 ignore it.
    """

    max_jobs: Amount
    max_bytes: Amount
    first_id: Amount = 0
    memory_bytes: Amount = 0


# -- enqueue and dequeue ---------------------------------------------------------------------------


class NewJob(Struct, array_like=True, frozen=True, gc=False):
    """One job to add. `payload` is JSON text."""

    type: str
    payload: bytes
    queue: QueueName = DEFAULT_QUEUE
    options: Options | None = None


class Enqueue(Struct, array_like=True, frozen=True, tag=1):
    """Add all of `jobs` or none of them.

    Answer: `Enqueued`, or `Refusal` queue_full, too_many_queues, parent_not_found. A job whose
    unique key is taken is not added; the answer has the id of the job that holds the key.
    """

    jobs: Annotated[list[NewJob], Meta(min_length=1)]

    @property
    def new_jobs(self) -> list[NewJob]:
        """The jobs to add, under the name that `Spawn` has for them."""
        return self.jobs

    @property
    def has_parents(self) -> bool:
        """Whether a job depends on others."""
        return any(new.options is not None and new.options.depends_on is not None for new in self.jobs)


class DequeueKey(Struct, array_like=True, frozen=True, gc=False):
    """Lets a client repeat a dequeue whose answer was lost.

    name: chosen by the client for requests that follow each other. number: rises with each of them.
    seen_index: log index of the last answer that the client has received; 0: none.
    """

    name: str
    number: Amount
    seen_index: Amount


class Dequeue(Struct, array_like=True, frozen=True, tag=2):
    """Lease up to `count` jobs (1 to 1,000; 0 with a key). Answer: `Dequeued`.

    queues: in order of preference: a later one is used only when those before have no more jobs.
    weights: one for each queue; the jobs are then divided between the queues in proportion. types:
    only these; None: any. tags: only jobs that have all of these. lease_ms: 0: the lease time of
    each job. key: see `cqueue.core.deduplication`; `Refusal` key_reused: a later request has used it.

    knows_step_errors: without this, the consumer gets no job with errors of steps, since it would run those again.
    """

    count: Annotated[int, Meta(ge=0, le=limits.DEQUEUE_JOBS_MAX)]
    lease_ms: Amount = 0
    consumer: str | None = None
    queues: tuple[str, ...] = (DEFAULT_QUEUE,)
    types: tuple[str, ...] | None = None
    tags: dict[str, str] | None = None
    weights: tuple[Weight, ...] | None = None
    key: DequeueKey | None = None
    knows_step_errors: bool = False


# -- jobs by id, many at once; answer: `Settled` ---------------------------------------------------


class Conclusion(Struct, array_like=True, frozen=True, gc=False):
    """One job to conclude, with its `result` (JSON text)."""

    id: int
    lease_token: int | None = None
    result: bytes | None = None


class Conclude(Struct, array_like=True, frozen=True, tag=3):
    """Each job becomes CONCLUDED, or CANCELLED if that was requested. Repeating it after success is allowed."""

    jobs: list[Conclusion]


class FailedAttempt(Struct, array_like=True, frozen=True, gc=False):
    """One failed attempt. retry_in_ms: overrides the backoff; None: use the backoff."""

    id: int
    lease_token: int | None = None
    error: str | None = None
    retryable: bool = True
    retry_in_ms: Amount | None = None


class Fail(Struct, array_like=True, frozen=True, tag=5):
    """Each job is retried after its backoff, or becomes DEAD if it is not retryable or has no attempts left."""

    jobs: list[FailedAttempt]


class NewWait(Struct, array_like=True, frozen=True, gc=False):
    """A wait for the first answer under one of `names`, for `delay_ms` at most. If it has begun before, it goes on.

    answers_seen: how many answers under these names the consumer has used. A further one ends the wait at once.
    number: a wait with a higher one replaces the wait for the same names that has begun, and has its own end.
    """

    names: Annotated[tuple[Annotated[str, Meta(min_length=1)], ...], Meta(min_length=1)]
    delay_ms: Amount = 0
    answers_seen: Amount = 0
    number: Amount = 0


class Held(Struct, array_like=True, frozen=True, gc=False):
    """One leased job. delay_ms: how long it waits before it can be handed out again.

    wait_for: a name; with `delay_ms`, it is short for one of `waits`. "": none. waits: the job sleeps until the first
    of them ends.

    is_unbegun: no handler has begun the job, so its hand-out is undone; see `transitions.undo_hand_out`. Such a job has
    neither a delay nor waits. Below feature level 6, this is an ordinary release.
    """

    id: int
    lease_token: int | None = None
    delay_ms: Amount = 0
    wait_for: str = ""
    waits: tuple[NewWait, ...] = ()
    is_unbegun: bool = False


class Release(Struct, array_like=True, frozen=True, tag=6):
    """Each job waits again, and the attempt does not count."""

    jobs: list[Held]

    @classmethod
    def of_unbegun(cls, jobs: Iterable[Job]) -> Release:
        """The release of leased jobs that have not reached a consumer."""
        return cls([Held(job.id, job.lease_token, is_unbegun=True) for job in jobs])


class Extension(Struct, array_like=True, frozen=True, gc=False):
    """Let the lease of one job end `lease_ms` from now; 0: the lease time of the job."""

    id: int
    lease_token: int | None = None
    lease_ms: Amount = 0


class Extend(Struct, array_like=True, frozen=True, tag=7):
    """Extend the lease of each job."""

    jobs: list[Extension]


class StepError(Struct, array_like=True, frozen=True, gc=False):
    """The error of a step, as JSON text; None removes it. will_retry: the step runs again after a wait for its name."""

    name: str
    value: bytes | None
    will_retry: bool = False


class Report(Struct, array_like=True, frozen=True, gc=False):
    """The progress of one job. percent: 0 to 100. None keeps the previous value. log: lines to add to its log.

    steps: names and values (JSON text) of steps to store. step_errors: None: the consumer never stores any.
    """

    id: int
    lease_token: int | None = None
    percent: Amount | None = None
    note: str | None = None
    log: tuple[str, ...] = ()
    steps: tuple[tuple[str, bytes], ...] = ()
    step_errors: tuple[StepError, ...] | None = None


class Progress(Struct, array_like=True, frozen=True, tag=8):
    """Store the progress of each job; leases are not extended. Refusals: `step_exists`, `steps_full`."""

    jobs: list[Report]


class Spawning(Struct, array_like=True, frozen=True, gc=False):
    """New jobs that the consumer of one job brings.

    step: the jobs are children under this step; "": they are independent. offset: how many children come before these.
    Children that the step has already are not added again.

    conclusion, held: the job is also concluded, or released; with neither, its lease goes on.
    """

    id: int
    lease_token: int
    jobs: Annotated[list[NewJob], Meta(min_length=1)]
    step: str = ""
    offset: Amount = 0
    conclusion: Conclusion | None = None
    held: Held | None = None


class Spawn(Struct, array_like=True, frozen=True, tag=26):
    """For each leased job, add its new jobs and apply the report, or do neither.

    A repeated conclusion adds nothing, and neither does a report that ends the lease of a job which is to be cancelled.
    The caller must be allowed to enqueue the jobs: the state machine does not check that.

    Refusals: those of `Enqueue`, `step_exists`, `steps_full`, `invalid_field` (an option that children cannot have).
    """

    jobs: list[Spawning]

    @property
    def new_jobs(self) -> list[NewJob]:
        """The jobs to add."""
        return [new for item in self.jobs for new in item.jobs]


class Cancel(Struct, array_like=True, frozen=True, tag=9):
    """A waiting job is CANCELLED at once; the consumer of one in progress is asked to stop. Repeating it is allowed."""

    ids: list[int]


class Redrive(Struct, array_like=True, frozen=True, tag=10):
    """Start each job again, with all its attempts, that ended without success or that waits for one which ended.

    A dead letter that waits goes back to the queue in which it failed. from_step: see `Changes`. Refusals: `not_dead`,
    `unique_key_taken`, `step_not_found`.
    """

    ids: list[int]
    from_step: str = ""


class Purge(Struct, array_like=True, frozen=True, tag=11):
    """Delete each job. Unknown ids are `gone` or `not_found`. force: also if it is leased; otherwise `in_progress`."""

    ids: list[int]
    force: bool = False


class EarlyEnd(Struct, array_like=True, frozen=True, gc=False):
    """Let the lease of one job run out `in_ms` from now, unless it does so earlier; 0: at once."""

    id: int
    lease_token: int | None = None
    in_ms: Amount = 0


class EndLease(Struct, array_like=True, frozen=True, tag=20):
    """Let the lease of each job run out early: the attempt counts, without an error."""

    jobs: list[EarlyEnd]


OfQueue = Literal["lease_ms", "max_attempts", "expires_in_ms", "backoff"]


class Changes(Struct, array_like=True, frozen=True, gc=False):
    """New values for the options of a waiting job; None keeps the current one.

    run_at_ms: when it becomes ready, since the Unix epoch; a time in the past means at once. payload:
    JSON text. tags: all of them. expires_in_ms: from now; 0: never. queue: where to move it; there, its
    attempts count from 0. of_queue: fields that the job no longer has of its own, so that its queue decides.
    from_step: the job forgets this step, the later ones that are no answers, and its waits.
    """

    priority: Amount | None = None
    run_at_ms: Amount | None = None
    payload: bytes | None = None
    tags: dict[str, str] | None = None
    expires_in_ms: Amount | None = None
    max_attempts: Annotated[int, Meta(ge=1)] | None = None
    backoff: Backoff | None = None
    delay_ms: Amount | None = None
    queue: QueueName | None = None
    lease_ms: Amount | None = None
    of_queue: tuple[OfQueue, ...] = ()
    from_step: str = ""


class Update(Struct, array_like=True, frozen=True, tag=19):
    """Change each of these waiting jobs.

    which_wait: the name of the wait whose end a new delay moves. None: the wait for which the job sleeps. "": none, so
    that a job which sleeps is refused as `asleep`.

    Other refusals: `in_progress`, `already_finished`, `attempts_used`, `queue_full`, `step_not_found`.

    To another queue also `too_many_queues` and `unique_key_taken`. The caller must be allowed to enqueue there: the
    state machine does not check that.
    """

    ids: list[int]
    changes: Changes
    which_wait: str | None = None


class Answer(Struct, array_like=True, frozen=True, tag=25):
    """Store a step of each job, which need not wait for it yet. value: JSON text.

    Repeating it is allowed. Refusals: `step_exists`, `already_finished`, `steps_full`.
    """

    ids: list[int]
    name: Annotated[str, Meta(min_length=1)]
    value: bytes


OnHeldJob = Conclude | Fail | Release | Extend | Progress | EndLease | Spawn
"""What consumers report on the jobs that they hold."""
PerJob = Answer | OnHeldJob | Cancel | Redrive | Purge | Update


# -- schedules -------------------------------------------------------------------------------------


class Rule(Struct, array_like=True, frozen=True, gc=False):
    """When a schedule runs. Only `cqueue.cron` interprets it, not the state machine.

    every_ms: at each multiple of it since the Unix epoch; 0: as given by `cron`, in the time zone `zone`.
    """

    cron: str = ""
    zone: str = ""
    every_ms: Amount = 0


Overlap = Literal["start", "skip", "replace"]
"""What a slot does while the last job of its schedule is unfinished."""


class ScheduleSettings(Struct, array_like=True, frozen=True, gc=False):
    """The settings of a schedule.

    job: enqueued for each slot. missed_max: how many consecutive missed slots are caught up on, counted from the first;
    0: none. overlap: while the schedule's last job is unfinished, `start` another one, `skip` the slot, or `replace`
    the last job, which is cancelled once the new one is enqueued.
    """

    rule: Rule
    job: NewJob
    missed_max: Amount = 1
    overlap: Overlap = "start"


class SetSchedule(Struct, array_like=True, frozen=True, tag=16):
    """Create a schedule or change its settings. reach: queues that the caller may access; None: all.

    Answer: `ScheduleFound`, or `Refusal` too_many_schedules, insufficient_scope.
    """

    name: Annotated[str, Meta(min_length=1)]
    settings: ScheduleSettings
    reach: Reach | None = None


class ChangeSchedule(Struct, array_like=True, frozen=True, tag=17):
    """Pause, resume, run or delete a schedule. reach: queues that the caller may access; None: all.

    Answer: `ScheduleFound` for pause and resume, `Enqueued` for run, `Accepted` for drop; or
    `Refusal` schedule_not_found. Run may also be refused as last_unfinished, or like an enqueue.
    """

    name: str
    verb: Literal["pause", "resume", "run", "drop"]
    reach: Reach | None = None


class Planned(Struct, array_like=True, frozen=True, gc=False):
    """Slots to add to a schedule, ascending.

    changed_index, after_ms: the state of the schedule for which they were computed; see `schedules.Schedule`.
    """

    name: str
    changed_index: int
    after_ms: int
    slots: Annotated[tuple[Amount, ...], Meta(min_length=1, max_length=limits.SLOTS_PLANNED_MAX)]


class Plan(Struct, array_like=True, frozen=True, tag=18):
    """The leader adds the next slots of schedules. Answer: `Accepted`."""

    plans: list[Planned]


class Scoped(Struct, array_like=True, frozen=True, tag=15):
    """Do `operation` only for jobs in queues that match `reach`; the others are `not_found`.

    Operations that name their queues do not need this: they are authorised before they reach the log. An enqueue needs
    it for dependencies, which name jobs by id, and if it may create queues, of which a caller has a share.
    """

    reach: Reach
    operation: PerJob | Enqueue


SettingsOperation = SetQueue | DropQueue | SetLimit | DropLimit | SetSchedule | ChangeSchedule
ClientOperation = Enqueue | Dequeue | PerJob | Scoped | SettingsOperation


class Idempotent(Struct, array_like=True, frozen=True, tag=4):
    """Do `operation` once under `key` (1 to 255 characters); later requests with the key get the same answer.

    fingerprint: SHA-256 of the encoded operation. caller: the owner of the key, without line breaks; "" without
    authentication. Feature levels 1 and 2 ignore the caller, so that all callers share their keys.

    awaited: for a key of a session, the lowest number whose answer the client still awaits; 0: the request does not
    say. See `cqueue.core.idempotency`. Levels below 6 ignore this field, so it needs no level.

    Answer: that of the operation, or `Refusal` key_reused (the key was used for another operation, or is no longer
    awaited) or keys_full. A dequeue that found nothing and a refusal of the whole operation are not stored, so that a
    retry does the operation again.
    """

    key: str
    fingerprint: bytes
    operation: ClientOperation
    caller: str = ""
    awaited: Amount = 0

    @property
    def weight(self) -> int:
        """Up to feature level 5, its share of `limits.KEYS_WEIGHT_MAX`: one, plus one for every job it may affect."""
        operation = self.operation.operation if isinstance(self.operation, Scoped) else self.operation
        if isinstance(operation, Dequeue):
            return 1 + operation.count
        return 1 + len(getattr(operation, "ids", ()) or getattr(operation, "jobs", ()))


Operation = ClientOperation | NotePush | SetBounds | Plan | Idempotent
