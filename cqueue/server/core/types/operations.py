"""The operations that change the state and are written to the log.

All of them are msgpack arrays that start with an integer tag, so that a replica can join encoded operations into one
log entry without decoding them. Never reuse a tag: old logs contain it. Queries are in `queries`, answers in `results`.

Operations on leased jobs carry a `lease_token`. An outdated token is refused (`lease_lost`). Without a token (None) the
operation is allowed while the job is IN_PROGRESS, unless its queue requires tokens (`token_required`).

The HTTP API (`web`) validates requests, with narrower limits. The limits here are those that the state machine
relies on: an entry with a value outside them cannot be decoded.
"""

from __future__ import annotations  # msgspec 0.20 evaluates the annotations of a struct as it is defined

from collections.abc import Iterable
from functools import lru_cache
from typing import TYPE_CHECKING, Annotated, Literal

from msgspec import Meta, Struct, defstruct

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DEFAULT_QUEUE, Amount, Backoff, Cost, Job, Options
from cqueue.server.core.types.settings import SETTABLE, KeyLimits, LimitSettings, PushState, RetrySetting, Weight
from cqueue.server.core.types.tag_hashes import TagHashes

Reach = tuple[str, ...]
"""The name patterns of the queues that a caller may access. In a pattern, `*` stands for any characters.

No other character is special, so that all versions match names alike. An empty tuple allows no queue; None in place of
a tuple allows all queues.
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


class KeyChange(Struct, array_like=True, frozen=True):
    """Pauses, resumes or limits one limit key; None keeps the current value."""

    limit_key: Annotated[str, Meta(min_length=1)]
    paused: bool | None = None
    limits: KeyLimits | None = None


if TYPE_CHECKING:

    class SetQueue(Struct, frozen=True):
        """Change settings of a queue. This stub is for type checkers; the real struct is built in the `else` branch."""

        queue: str
        paused: bool | None
        labels: dict[str, str | None] | None
        reach: Reach | None
        push_url: str | None
        dead_letter_queue: str | None
        must_exist: bool
        fairness_by: str | None
        key_change: KeyChange | None
        set_to_default: tuple[RetrySetting, ...]

        def __init__(self, queue: str, **changes: object) -> None: ...

else:
    _SETTINGS = [(each.name, each.type | None, None) for each in SETTABLE]
    _LABELS_AT = [name for name, _, _ in _SETTINGS].index("labels")
    _FAIRNESS_AT = [name for name, _, _ in _SETTINGS].index("fairness_by")
    SetQueue = defstruct(
        "SetQueue",
        [
            ("queue", QueueName),
            *_SETTINGS[:_LABELS_AT],
            ("labels", dict[str, str | None] | None, None),
            ("reach", Reach | None, None),
            *_SETTINGS[_LABELS_AT + 1 : _FAIRNESS_AT],
            ("must_exist", bool, False),
            ("key_change", KeyChange | None, None),
            *_SETTINGS[_FAIRNESS_AT : _FAIRNESS_AT + 1],
            ("set_to_default", tuple[RetrySetting, ...], ()),
            *_SETTINGS[_FAIRNESS_AT + 1 :],
        ],
        module=__name__,
        namespace={
            "__doc__": """Change settings of a queue, which is created if necessary; None keeps the current value.

            The fields are those of `QueueSettings`. labels: added to those of the queue; None as a value removes one.
            reach: queues that the caller may access, of which it has a share; None: all.
            must_exist: refuse with queue_not_found instead of creating the queue.
            set_to_default: the retry settings whose default value is a choice here. Otherwise that value unsets them.

            Answer: `QueueState`, or `Refusal` too_many_queues, too_many_limits, invalid_field (labels beyond a limit).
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


class ResumeLimit(Struct, array_like=True, frozen=True, tag=30):
    """End the pause of a shared limit. Answer: `LimitState`, or `Refusal` limit_not_found."""

    limit: str


class SetQuota(Struct, array_like=True, frozen=True, tag=28):
    """Limit the memory of all queues that match `pattern`, as in `Reach`; see `cqueue.server.core.lifecycle.eviction`.

    Answer: `Accepted`, or `Refusal` too_many_limits.
    """

    pattern: Annotated[str, Meta(min_length=1)]
    max_bytes: Amount


class DropQuota(Struct, array_like=True, frozen=True, tag=29):
    """Delete the quota with this pattern. Answer: `Accepted`, or `Refusal` not_found."""

    pattern: str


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

    max_jobs: the most unfinished jobs.
    max_bytes: the most memory that all jobs may take; see `cqueue.server.core.memory.job_memory`.
    first_id: this cluster's first job id if several clusters serve one API (`types.id_ranges`); otherwise 0.
    memory_bytes: the memory of the smallest member, which limits the idempotency keys; 0 sets no limit. Feature levels
    below 6 ignore it.
    """

    max_jobs: Amount
    max_bytes: Amount
    first_id: Amount = 0
    memory_bytes: Amount = 0


class Outage(Struct, array_like=True, frozen=True, tag=27):
    """The leader reports that the cluster served no requests for `length_ms`, up to the log time `ended_ms`.

    The operation is alone in its entry, and takes effect before the timers that are due; see `state.outages`.
    Answer: `Accepted`.
    """

    ended_ms: Amount
    length_ms: Amount


class ResumeAll(Struct, array_like=True, frozen=True, tag=32):
    """End the pause after a restore; see `handlers.recovery`. Safe to repeat. Answer: `Accepted`."""


class NoteArchiver(Struct, array_like=True, frozen=True, tag=33):
    """The leader notes that an archiver reads the log, or an operator retires the archiver. Answer: `Accepted`."""

    is_expected: bool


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
        """The jobs to add. `Spawn` has the same property, so that callers can treat both operations alike."""
        return self.jobs

    @property
    def has_parents(self) -> bool:
        """Whether a job depends on others."""
        return any(new.options is not None and new.options.depends_on is not None for new in self.jobs)


class DequeueKey(Struct, array_like=True, frozen=True, gc=False):
    """Lets a client repeat a dequeue whose answer was lost.

    name: chosen by the client for a series of consecutive dequeues.
    number: rises with each dequeue of the series.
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
    each job. key: see `cqueue.server.core.state.deduplication`; `Refusal` key_reused: a later request has used it.

    knows_step_errors: if False, the consumer gets no job with a failed step, because it would run that step again.
    If True, the consumer counts as a worker, for `cqueue.server.core.lifecycle.suspects`.
    by_priority: each job comes from the queue whose next job has the best priority; order or weights break ties.
    """

    count: Annotated[int, Meta(ge=0, le=constants.DEQUEUE_JOBS_MAX)]
    lease_ms: Amount = 0
    consumer: str | None = None
    queues: tuple[str, ...] = (DEFAULT_QUEUE,)
    types: tuple[str, ...] | None = None
    tags: dict[str, str] | None = None
    weights: tuple[Weight, ...] | None = None
    key: DequeueKey | None = None
    knows_step_errors: bool = False
    by_priority: bool = False


# -- jobs by id, many at once; answer: `Settled` ---------------------------------------------------


class Conclusion(Struct, array_like=True, frozen=True, gc=False):
    """One job to conclude, with its `result` (JSON text).

    run_ms: how long the handler ran under this lease, for the statistics; None: since the hand-out. Feature levels
    below 7 ignore it, and `used`.
    used: the cost that the job has really had under this lease, which replaces its estimate; None: the estimate stays.
    """

    id: int
    lease_token: int | None = None
    result: bytes | None = None
    run_ms: Amount | None = None
    used: Cost | None = None


class Conclude(Struct, array_like=True, frozen=True, tag=3):
    """Complete leased jobs: each becomes CONCLUDED, or CANCELLED if a client asked for that. Safe to repeat."""

    jobs: list[Conclusion]


class FailedAttempt(Struct, array_like=True, frozen=True, gc=False):
    """The report of one failed attempt.

    retry_in_ms: the delay before the retry; with None, the backoff decides. run_ms, used: see `Conclusion`.
    waits: the waits of other branches, which begin if the job is retried. None of them ends the delay.
    failures: the backoff follows this number if it is higher than the job's counted attempts.
    """

    id: int
    lease_token: int | None = None
    error: str | None = None
    retryable: bool = True
    retry_in_ms: Amount | None = None
    run_ms: Amount | None = None
    used: Cost | None = None
    waits: tuple[NewWait, ...] = ()
    failures: Amount = 0


class Fail(Struct, array_like=True, frozen=True, tag=5):
    """Each job is retried after its backoff, or becomes DEAD if it is not retryable or has no attempts left."""

    jobs: list[FailedAttempt]


class NewWait(Struct, array_like=True, frozen=True, gc=False):
    """Asks that a job wait for an outside answer under one of `names`, for at most `delay_ms`.

    If the job has already begun a wait for the same names, that wait continues.

    answers_seen: how many answers under these names the consumer has used. A further answer ends the wait at once.
    number: if higher than that of the running wait for the same names, this wait replaces it, with a new end time.
    """

    names: Annotated[tuple[Annotated[str, Meta(min_length=1)], ...], Meta(min_length=1)]
    delay_ms: Amount = 0
    answers_seen: Amount = 0
    number: Amount = 0


class Held(Struct, array_like=True, frozen=True, gc=False):
    """One leased job that its consumer gives back. It can be handed out again after `delay_ms`.

    waits: the job sleeps until the first of these waits ends.
    wait_for: unless empty, a short form for one more wait, with this name and `delay_ms`.

    is_unbegun: no handler has begun the job, so its hand-out is undone; see `transitions.undo_hand_out`. Such a job has
    neither a delay nor waits. Below feature level 6, this is an ordinary release.

    used, run_ms: see `Conclusion`. answers_read: see `Report`.
    pause_ms: unless 0, the job was throttled, and pauses its limit for this long; see `queue_limits.pause`. Such a job
    has neither a delay nor waits. pauses_queue: the pause is for the whole queue.

    parked: unless empty, the reason why the consumer's code cannot continue the job; see `handlers.parking`. Such a job
    has neither waits nor a pause, and `delay_ms`, unless 0, is the longest time until its next try.
    has_unfit_payload: see `Parking`.
    """

    id: int
    lease_token: int | None = None
    delay_ms: Amount = 0
    wait_for: str = ""
    waits: tuple[NewWait, ...] = ()
    is_unbegun: bool = False
    used: Cost | None = None
    pause_ms: Amount = 0
    pauses_queue: bool = False
    parked: str = ""
    run_ms: Amount | None = None
    answers_read: tuple[tuple[str, str], ...] = ()
    has_unfit_payload: bool = False


class Release(Struct, array_like=True, frozen=True, tag=6):
    """Give leased jobs back to their queues. The attempt does not count towards `max_attempts`."""

    jobs: list[Held]

    @classmethod
    def of_unbegun(cls, jobs: Iterable[Job]) -> Release:
        """Build the release of leased jobs that never reached a consumer, which undoes their hand-out."""
        return cls([Held(job.id, job.lease_token, is_unbegun=True) for job in jobs])


class Extension(Struct, array_like=True, frozen=True, gc=False):
    """One lease to extend: it then ends `lease_ms` from now, or after the job's own lease time if `lease_ms` is 0."""

    id: int
    lease_token: int | None = None
    lease_ms: Amount = 0


class Extend(Struct, array_like=True, frozen=True, tag=7):
    """Extend the lease of each job. omits_job: the result has no copy of the job, whose steps may be large."""

    jobs: list[Extension]
    omits_job: bool = False


class StepError(Struct, array_like=True, frozen=True, gc=False):
    """The error of a failed step of a job. `value` is JSON text, or None to remove the stored error.

    will_retry: the step runs again after a wait that has the step's name, or in the next attempt.
    """

    name: str
    value: bytes | None
    will_retry: bool = False


class Written(Struct, array_like=True, frozen=True, gc=False):
    """Chunks of a job's output, written in the step `step` or, with "", outside of steps.

    lines: the JSON of each chunk, followed by a line break. Without lines, the consumer has passed a stored step.
    """

    step: str
    lines: bytes


class Report(Struct, array_like=True, frozen=True, gc=False):
    """A progress report on one job. Where `percent` (0 to 100) or `note` is None, the job keeps the previous value.

    log: lines to add to the job's log.
    steps: names and results (JSON text) of steps to store.
    step_errors: errors of steps to store or remove; None if the consumer never stores such errors.
    output: see `lifecycle.job_output`. output_number: counts the reports with output under one lease from 1, so that
    a repeated report adds nothing; 0: the consumer does not count.
    used: the cost that the job has had under this lease so far.
    defaults: the options that the consumer's code declares for this type of job; see `handlers.defaults`.
    answers_read: the names of early answers that the program has read, each with the step that it had got before.
    step_times: how many ms the functions of `steps` and `step_errors` ran, by name. A step with a time whose error is
    removed has failed the attempt.
    running_steps: the steps that are running, each with its ms so far.
    tries_are_attempts: an error with `will_retry` is about to fail the attempt, and counts only as that failure. Any
    other error is final, and gives the job its attempts back.
    """

    id: int
    lease_token: int | None = None
    percent: Amount | None = None
    note: str | None = None
    log: tuple[str, ...] = ()
    steps: tuple[tuple[str, bytes], ...] = ()
    step_errors: tuple[StepError, ...] | None = None
    output: tuple[Written, ...] = ()
    output_number: Amount = 0
    used: Cost | None = None
    defaults: Options | None = None
    answers_read: tuple[tuple[str, str], ...] = ()
    step_times: tuple[tuple[str, Amount], ...] = ()
    running_steps: tuple[tuple[str, Amount], ...] = ()
    tries_are_attempts: bool = False

    @property
    def is_only_output(self) -> bool:
        """Whether the report has output, and nothing else."""
        if self.percent is not None or self.note is not None:
            return False
        has_more = self.log or self.steps or self.step_errors
        return bool(self.output) and not has_more


class Progress(Struct, array_like=True, frozen=True, tag=8):
    """Store the progress of each job; leases are not extended. Refusals: `step_exists`, `steps_full`."""

    jobs: list[Report]
    omits_job: bool = False


class Spawning(Struct, array_like=True, frozen=True, gc=False):
    """New jobs that a consumer enqueues atomically with its report on one leased job.

    step: the new jobs become children of the leased job under this step; if empty, they are independent.
    offset: how many children of the step come before these. Children that the step already has are not added again.
    if_unread: unless empty, the jobs from the position `if_unread_from` on are added only if the leased job has an
    unread message with one of these names.
    at_once: how many children of the step may be in flight; 0: all. A step with stored children keeps their number.
    """

    id: int
    lease_token: int
    jobs: Annotated[list[NewJob], Meta(min_length=1)]
    step: str = ""
    offset: Amount = 0
    conclusion: Conclusion | None = None
    held: Held | None = None
    if_unread: tuple[str, ...] = ()
    if_unread_from: Amount = 0
    at_once: Amount = 0


class Spawn(Struct, array_like=True, frozen=True, tag=26):
    """For each leased job, enqueue its new jobs and conclude or release it as requested, or do none of this.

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
    """Cancel jobs: a waiting job is CANCELLED at once; a leased job's consumer is asked to stop. Safe to repeat."""

    ids: list[int]


class Redrive(Struct, array_like=True, frozen=True, tag=10):
    """Restart jobs that ended without success, with fresh attempts, and unblock jobs whose parents have ended.

    A dead letter that waits goes back to the queue in which it failed. Refusals: `not_dead`, `unique_key_taken`,
    `step_not_found`, `cleanup_begun`.

    from_step, drop_answers, payload: see `Changes`.
    force: restart a job even if its clean-up has begun.
    by_filter: a filter has chosen the ids, so children that their family has given up are refused as `given_up`.
    skip_handled: children whose failure an ancestor has handled are refused as `handled`.
    failed_steps: the job forgets the error of every step that has no result, and keeps all its other steps.
    """

    ids: list[int]
    from_step: str = ""
    force: bool = False
    by_filter: bool = False
    skip_handled: bool = False
    drop_answers: bool = False
    payload: bytes | None = None
    failed_steps: bool = False


class Purge(Struct, array_like=True, frozen=True, tag=11):
    """Delete jobs. Unknown ids are refused as `gone` or `not_found`, leased jobs as `in_progress` unless `force`.

    Without `force`, a job whose clean-up has not ended is refused as `cleanup_pending`.

    by_filter: a filter has chosen the ids, so children that their parent still needs are refused as `needed_by_parent`.
    """

    ids: list[int]
    force: bool = False
    by_filter: bool = False


class EarlyEnd(Struct, array_like=True, frozen=True, gc=False):
    """One lease to shorten: it expires `in_ms` from now (at once if 0), unless it expires earlier anyway."""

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
    drop_answers: with `from_step`, the job also forgets the later answers.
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
    drop_answers: bool = False


class Update(Struct, array_like=True, frozen=True, tag=19):
    """Change each of these waiting jobs.

    which_wait: the name of the wait whose end a new delay moves. None selects the wait for which the job sleeps. With
    "", no wait may move, so a sleeping job is refused as `asleep`.
    ends_retries: with a delay of 0, the backoffs of the job's steps end now, even if `which_wait` is "".
    must_exist: refuse with `queue_not_found` instead of creating the queue to which the jobs move.
    by_filter, skip_handled: see `Redrive`. They apply to dead letters that move to another queue.

    Other refusals: `in_progress`, `already_finished`, `attempts_used`, `queue_full`, `step_not_found`.

    To another queue also `too_many_queues` and `unique_key_taken`. The caller must be allowed to enqueue there: the
    state machine does not check that.
    """

    ids: list[int]
    changes: Changes
    which_wait: str | None = None
    must_exist: bool = False
    by_filter: bool = False
    skip_handled: bool = False
    ends_retries: bool = False


class AnswerStep(Struct, array_like=True, frozen=True, tag=25):
    """Deliver an outside answer to each job, stored as the step `name` even before the job waits for it.

    `value` is JSON text. Repeating the operation is allowed. Refusals: `step_exists`, `already_finished`, `steps_full`.
    The names `NAME#1`, `NAME#2` and so on address one wait each.

    replace: correct the value of the stored answer `name` instead. Further refusals: `step_not_found`, `in_progress`.
    message_id: makes the answer a message; see `handlers.messages`. Further refusals: `mailbox_full`, `keys_full`.
    """

    ids: list[int]
    name: Annotated[str, Meta(min_length=1)]
    value: bytes
    replace: bool = False
    message_id: str = ""

    @property
    def first_wait(self) -> str:
        """`NAME` if the answer's name is `NAME#1`, and otherwise an empty string."""
        name, _, number = self.name.rpartition("#")
        return name if number == "1" and not self.message_id else ""


class SendMessage(Struct, array_like=True, frozen=True, tag=34):
    """Deliver a message to the unfinished job that holds a unique key. With `is_dry_run`, only find that job.

    Answer: `Settled` without the job, or `Refusal`: no_receiver, and those of `AnswerStep`.
    """

    queue: QueueName
    unique_key: str
    name: Annotated[str, Meta(min_length=1)]
    value: bytes
    message_id: Annotated[str, Meta(min_length=1)]
    is_dry_run: bool = False


OnHeldJob = Conclude | Fail | Release | Extend | Progress | EndLease | Spawn
"""The operations with which consumers report on the jobs that they have leased."""
ById = AnswerStep | Cancel | Redrive | Purge | Update
"""The operations of operators and producers, which name jobs by their ids alone."""
PerJob = OnHeldJob | ById


# -- schedules -------------------------------------------------------------------------------------


class Rule(Struct, array_like=True, frozen=True, gc=False):
    """When a schedule runs. Only `cqueue.server.node.cron` interprets it, not the state machine.

    every_ms: the schedule runs at each multiple of this interval since the Unix epoch. If it is 0, the schedule follows
    `cron` in the time zone `zone`.
    """

    cron: str = ""
    zone: str = ""
    every_ms: Amount = 0


Overlap = Literal["start", "skip", "replace"]
"""What a schedule does when it is due while its previous job is still unfinished."""


class ScheduleSettings(Struct, array_like=True, frozen=True, gc=False):
    """The settings of a schedule.

    job: the job that is enqueued at each occurrence, which is a time at which the schedule is due.
    missed_max: how many consecutive missed occurrences still get a job, counted from the first; with 0, none does.
    overlap: while the schedule's last job is unfinished, `start` another job, `skip` the occurrence, or `replace` the
    last job, which is cancelled once the new job is enqueued.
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
    """The next occurrences (run times) to add to one schedule, ascending.

    changed_index, after_ms: the state of the schedule for which they were computed; see `schedules.Schedule`.
    """

    name: str
    changed_index: int
    after_ms: int
    slots: Annotated[tuple[Amount, ...], Meta(min_length=1, max_length=constants.OCCURRENCES_PLANNED_MAX)]


class Plan(Struct, array_like=True, frozen=True, tag=18):
    """The leader appends the next occurrences (run times) to schedules. Answer: `Accepted`."""

    plans: list[Planned]


class Erase(Struct, array_like=True, frozen=True, tag=31):
    """Delete jobs in any status, with all jobs that derive from them; see `handlers.erasure`. Answer: `Accepted`.

    The operation may name deleted jobs, or none. It still makes all members drop their older snapshots and entries.

    tags: the tags by which the jobs were selected. The erasure stops at a job with another value of one of them.
    """

    ids: Annotated[list[Annotated[int, Meta(ge=1)]], Meta(max_length=constants.SETTLE_JOBS_MAX)]
    tags: TagHashes = ()


class Scoped(Struct, array_like=True, frozen=True, tag=15):
    """Apply `operation` only to jobs in the queues that the caller may access (`reach`); other jobs are `not_found`.

    Operations that name their queues do not need this: they are authorised before they reach the log. An enqueue needs
    it for dependencies, which name jobs by id, and if it may create queues, of which a caller has a share.
    """

    reach: Reach
    operation: PerJob | Enqueue


LimitOperation = SetLimit | DropLimit | ResumeLimit
SettingsOperation = SetQueue | DropQueue | LimitOperation | SetQuota | DropQuota | SetSchedule | ChangeSchedule
ClientOperation = Enqueue | Dequeue | PerJob | SendMessage | Scoped | SettingsOperation


class Idempotent(Struct, array_like=True, frozen=True, tag=4):
    """Do `operation` once under `key` (1 to 255 characters); later requests with the key get the same answer.

    fingerprint: SHA-256 of the encoded operation. caller: the owner of the key, without line breaks; "" without
    authentication. Feature levels 1 and 2 ignore the caller, so that all callers share their keys.

    awaited: for a key of a session, the lowest number whose answer the client still awaits; 0: the request does not
    say. See `cqueue.server.core.handlers.idempotency`. Levels below 6 ignore this field, so it needs no level.

    untraced: if new jobs have a trace, the fingerprint without it. Levels below 13 ignore this field.

    Answer: that of the operation, or `Refusal` key_reused (the key was used for another operation, or is no longer
    awaited) or keys_full. A retry does the operation again after a dequeue that found nothing, after queue_full, and,
    unless the key belongs to a session, after any other refusal of the whole operation.
    """

    key: str
    fingerprint: bytes
    operation: ClientOperation
    caller: str = ""
    awaited: Amount = 0
    untraced: bytes = b""

    @property
    def weight(self) -> int:
        """How much this key counts against `constants.KEYS_WEIGHT_MAX` up to feature level 5: 1, plus 1 per job."""
        operation = self.operation.operation if isinstance(self.operation, Scoped) else self.operation
        if isinstance(operation, Dequeue):
            return 1 + operation.count
        return 1 + len(getattr(operation, "ids", ()) or getattr(operation, "jobs", ()))


Operation = ClientOperation | Erase | NotePush | SetBounds | Outage | ResumeAll | NoteArchiver | Plan | Idempotent
