"""Receipts: what `cqueue.server.core.handlers.idempotency` stores instead of the answer to a request.

A receipt is enough to rebuild the answer from the jobs, without a copy of their payloads.
"""

from functools import partial
from itertools import repeat
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cqueue.server.core.handlers.defaults import with_chosen_attempts
from cqueue.server.core.handlers.queries import find_limit, queue_state
from cqueue.server.core.lifecycle.expiry import as_answer
from cqueue.server.core.lifecycle.given_up import with_given_up_by
from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import IN_PROGRESS, Details, Job
from cqueue.server.core.types.operations import ClientOperation, Dequeue, Scoped, SetLimit, SetSchedule, reaches
from cqueue.server.core.types.results import (
    Accepted,
    Dequeued,
    Enqueued,
    LimitState,
    Outcome,
    QueueState,
    Refusal,
    Result,
    ScheduleFound,
    Settled,
)
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.core.types.settings import LimitSettings

ID_BYTES: Final = 40
"""The memory of each number in the receipt of an enqueue with duplicates, or of new jobs or kept answers."""
LEASE_BYTES: Final = 200
"""The memory of each job in the receipt of a dequeue."""
OUTCOME_BYTES: Final = 60
REFUSAL_BYTES: Final = 220
"""The bytes counted for each job in the receipt of an operation by id: `OUTCOME_BYTES` if done, this if refused."""

_NO_DETAILS: Final = Details()
_NO_CAPACITY_FOR_MESSAGE: Final = frozenset(("mailbox_full", "keys_full"))
_NO_CAPACITY: Final = _NO_CAPACITY_FOR_MESSAGE | {"queue_full"}


class Added(Struct, array_like=True, frozen=True, gc=False, tag=1):
    """The receipt of an enqueue that added all its jobs: `count` jobs, with the ids from `first` on."""

    first: int
    count: int


class HandedOut(Struct, array_like=True, frozen=True, gc=False, tag=2):
    """The receipt of a dequeue: (id, attempt, lease token, end of lease in ms) of each job, and the consumer.

    receives_before: `Details.receives_before` of each job; empty if all values are 0.
    """

    jobs: list[tuple[int, int, int, int]]
    consumer: str | None
    started_ms: int
    started_index: int
    receives_before: list[int] = []


class SettledJobs(Struct, array_like=True, frozen=True, gc=False, tag=3):
    """The receipt of an operation on jobs by id. `job_id` is the job that the answer included, or 0 if it had none."""

    outcomes: list[Outcome]
    job_id: int


class AddedSome(Struct, array_like=True, frozen=True, gc=False, tag=4):
    """The receipt of an enqueue that skipped some jobs because their unique keys were taken."""

    ids: list[int]
    duplicates: list[int]
    replaced: list[int] = []


class Changed(Struct, array_like=True, frozen=True, gc=False, tag=5):
    """The receipt of a change of a queue; a retry gets the queue's current state, or `Accepted` if `queue` is empty."""

    queue: str


class Rescheduled(Struct, array_like=True, frozen=True, gc=False, tag=6):
    """The receipt of a change of a schedule; a retry gets the schedule's current state."""

    schedule: str


class ChangedLimit(Struct, array_like=True, frozen=True, gc=False, tag=7):
    """The receipt of a change of a shared limit; a retry gets the limit's current state."""

    limit: str


class Declined(Struct, array_like=True, frozen=True, gc=False, tag=8):
    """The receipt of an operation that was refused as a whole; a retry gets the same error code.

    The message is not stored, because members of different versions must have the same state.
    """

    code: str


Receipt = Added | HandedOut | SettledJobs | AddedSome | Changed | Rescheduled | ChangedLimit | Declined


def listed_bytes(receipt: Receipt) -> int:
    """The memory of the lists in a receipt. An enqueue without duplicates has none, however many jobs it added."""
    if isinstance(receipt, AddedSome):
        return (len(receipt.ids) + len(receipt.duplicates) + len(receipt.replaced)) * ID_BYTES
    if isinstance(receipt, HandedOut):
        return len(receipt.jobs) * LEASE_BYTES
    if isinstance(receipt, SettledJobs):
        done = [each for each in receipt.outcomes if not isinstance(each, Refusal)]
        ids_bytes = sum([len(each.enqueued) + len(each.kept_answers) for each in done]) * ID_BYTES
        return len(done) * OUTCOME_BYTES + (len(receipt.outcomes) - len(done)) * REFUSAL_BYTES + ids_bytes
    return 0


def receipt_of(result: Result, *, keeps_refusal: bool) -> Receipt | None:
    """The receipt of a result; None if a repeated request should be done again.

    `queue_full` is never kept, because clients retry it under the same key until there is capacity. The same holds
    if one job had no capacity for a message: the other jobs of the request recognise the message by its id.
    """
    if isinstance(result, Refusal):
        return Declined(result.code) if keeps_refusal and result.code not in _NO_CAPACITY else None
    if isinstance(result, Enqueued):
        if result.duplicates:
            return AddedSome(result.ids, result.duplicates, result.replaced)
        return Added(result.ids[0], len(result.ids))
    if isinstance(result, Dequeued) and result.jobs:
        first = result.jobs[0]
        taken = [(job.id, job.attempt, job.lease_token, job.due_ms) for job in result.jobs]
        before = [job.receives - job.attempt for job in result.jobs]
        return HandedOut(taken, first.consumer, first.started_ms, first.started_index, before if any(before) else [])
    if isinstance(result, Settled):
        return _receipt_of_outcomes(result)
    return _receipt_of_settings(result)


def _receipt_of_outcomes(result: Settled) -> Receipt | None:
    for outcome in result.outcomes:
        if type(outcome) is Refusal and outcome.code in _NO_CAPACITY_FOR_MESSAGE:
            return None
    return SettledJobs(result.outcomes, 0 if result.job is None else result.job.id)


def _receipt_of_settings(result: Result) -> Receipt | None:
    if isinstance(result, QueueState):
        return Changed(result.queue)
    if isinstance(result, ScheduleFound):
        return Rescheduled(result.schedule.name)
    if isinstance(result, LimitState):
        return ChangedLimit(result.limit)
    return Changed("") if isinstance(result, Accepted) else None


def replay_result(state: State, receipt: Receipt, operation: ClientOperation) -> Result:
    """Rebuild the result of `operation` from its receipt.

    Jobs that were deleted since, or moved to a queue that the operation does not cover, are left out, or None.
    """
    if isinstance(receipt, Declined):
        return Refusal(receipt.code, f"this request was already refused with the code {receipt.code}")
    if isinstance(receipt, Added):
        return Enqueued(list(range(receipt.first, receipt.first + receipt.count)))
    if isinstance(receipt, AddedSome):
        return Enqueued(receipt.ids, receipt.duplicates, receipt.replaced)
    if isinstance(receipt, HandedOut):
        jobs = map(
            partial(_as_handed_out, state, receipt), receipt.jobs, receipt.receives_before or repeat(0), strict=False
        )
        covered = [job for job in filter(None, jobs) if _covers(operation, job)]
        return Dequeued([with_chosen_attempts(state, job) for job in covered])
    if isinstance(receipt, SettledJobs):
        state.shown.add(receipt.job_id)
        job = state.jobs.get(receipt.job_id)
        return Settled(receipt.outcomes, as_answer(state, job) if job is not None and _covers(operation, job) else None)
    return _replay_settings(state, receipt, operation)


def _covers(operation: ClientOperation, job: Job) -> bool:
    """Whether the caller of an operation named the queue of a job, or may access it."""
    if isinstance(operation, Dequeue):
        return job.queue in operation.queues
    return not isinstance(operation, Scoped) or reaches(operation.reach, job.queue)


def _replay_settings(state: State, receipt: Changed | Rescheduled | ChangedLimit, operation: ClientOperation) -> Result:
    """The current state of what the operation has changed. If that was deleted since, what the operation had set."""
    if isinstance(receipt, Rescheduled):
        schedule = state.schedules.get(receipt.schedule)
        if schedule is None and isinstance(operation, SetSchedule):
            schedule = Schedule(operation.name, operation.settings, state.index, state.now_ms)
        if schedule is None:
            # Nothing remains of a pause or resume once the schedule is deleted.
            return Refusal("schedule_not_found", f"the schedule {receipt.schedule} has been deleted")
        return ScheduleFound(schedule)
    if isinstance(receipt, ChangedLimit):
        limit = find_limit(state, receipt.limit)
        settings = operation.settings if isinstance(operation, SetLimit) else LimitSettings()
        return LimitState(receipt.limit, settings, 0, is_set=False) if isinstance(limit, Refusal) else limit
    if not receipt.queue:
        return Accepted()
    return queue_state(state, state.queues.get(receipt.queue) or state.new_queue(receipt.queue))


def _as_handed_out(state: State, receipt: HandedOut, taken: tuple[int, int, int, int], before: int) -> Job | None:
    job_id, attempt, token, due_ms = taken
    job = state.jobs.get(job_id)
    if job is None:
        return None
    details = job.details and with_given_up_by(state, job).details
    if details is not None:
        # Restore the job as it was handed out, without later changes of its status.
        changes = tuple(change for change in details.changes if change.lease_token < token)
        details = replace(details, changes=changes, percent=None, note=None, progress_ms=0, cancel_requested_ms=0)
        details.receives_before, details.ready_ms, details.is_taken, details.superseded_by = before, 0, False, 0
        details = None if details == _NO_DETAILS else details
    return replace(
        job,
        details=details,
        status=IN_PROGRESS,
        attempt=attempt,
        lease_token=token,
        due_ms=due_ms,
        consumer=receipt.consumer,
        started_ms=receipt.started_ms,
        started_index=receipt.started_index,
        finished_ms=0,
        finished_index=0,
        result=None,
    )
