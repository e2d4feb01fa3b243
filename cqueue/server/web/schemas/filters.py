"""Filters that select jobs by their properties, and the changes that an update makes to waiting jobs.

Answer, cancel, redrive, purge and update accept a filter instead of ids.
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import Annotated, Any, Final, NamedTuple, get_args

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    BLOCKED,
    CANCELLED,
    CONCLUDED,
    DEAD,
    EXPIRED,
    FINISHED,
    IN_PROGRESS,
    STATUSES,
    WAITING,
    Status,
)
from cqueue.server.core.types.operations import AnswerStep, ById, Cancel, Changes, OfQueue, Purge, Redrive, Update
from cqueue.server.core.types.queries import JobKey, ListJobs
from cqueue.server.web.http import request_body
from cqueue.server.web.http.request_body import SHALLOW_BYTES
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.schemas import fields, parameters

ByIds = type[Cancel] | type[Redrive] | type[Purge]
Filterable = ByIds | type[AnswerStep] | type[Update]

STATUSES_OF: Final[dict[Filterable, tuple[Status, ...]]] = {
    AnswerStep: tuple(status for status in STATUSES if status != CONCLUDED),
    Cancel: tuple(status for status in STATUSES if status not in FINISHED),
    Redrive: (DEAD, CANCELLED, EXPIRED, BLOCKED),
    Purge: tuple(status for status in STATUSES if status != IN_PROGRESS),
    Update: tuple(status for status in STATUSES if status in WAITING),
}
"""The statuses that each action applies to. A filter may name only these, and without statuses means all of them.

Redrive is the exception: without statuses it takes only dead jobs and dead letters (`ListJobs.has_died`), because
cancelled and expired jobs may no longer be wanted.
"""

OneStatus = Annotated[str, fields.one_of(STATUSES)]
Statuses = Annotated[list[OneStatus], Meta(min_length=1, max_length=len(STATUSES))]


class FilterBody(Struct, forbid_unknown_fields=True):
    """A filter that selects jobs. It needs at least one condition, and a job must match all that are given."""

    queue: fields.QueueName | UnsetType = UNSET
    status: OneStatus | UnsetType = UNSET
    statuses: Statuses | UnsetType = UNSET
    type: fields.TypeName | UnsetType = UNSET
    types: fields.TypeNames | UnsetType = UNSET
    tags: fields.Tags | UnsetType = UNSET
    created_before: fields.Time | UnsetType = UNSET
    created_from: fields.Time | UnsetType = UNSET
    changed_from: fields.Time | UnsetType = UNSET
    changed_before: fields.Time | UnsetType = UNSET
    failed: fields.Flag = False
    text: fields.SearchText | UnsetType = UNSET
    consumer: fields.ConsumerName | UnsetType = UNSET
    tag_value: fields.TagValue | UnsetType = UNSET
    failure: fields.FailureId | UnsetType = UNSET
    dead_letter_source: fields.QueueName | UnsetType = UNSET
    waiting_for: fields.StepName | UnsetType = UNSET
    unique_key: fields.UniqueKey | UnsetType = UNSET
    fairness_key: fields.GroupKey | UnsetType = UNSET
    limit_key: fields.GroupKey | UnsetType = UNSET
    order_key: fields.GroupKey | UnsetType = UNSET
    shared_limit: fields.LimitName | UnsetType = UNSET
    transient: fields.Flag | UnsetType = UNSET
    died_from: fields.Time | UnsetType = UNSET
    asleep: fields.Flag = False
    retrying: fields.Flag = False
    failing: fields.Flag = False
    failing_with: fields.FailureId | UnsetType = UNSET
    parked: fields.Flag = False
    parent_failed: fields.Flag = False
    parent_id: fields.Id | UnsetType = UNSET
    gather: fields.StepName | UnsetType = UNSET


SomeFilter = Annotated[
    FilterBody,
    fields.not_both(("status", "statuses"), ("type", "types")),
    Meta(examples=[{"queue": "mail", "type": "receipt"}], extra_json_schema={"minProperties": 1}),
]


class LookupBody(NullableBody):
    """The unique keys whose jobs are wanted."""

    unique_keys: Annotated[list[fields.UniqueKey], Meta(max_length=constants.PAGE_JOBS_MAX, examples=[["order-17"]])]
    cursor: fields.Cursor | UnsetType = UNSET


def lookup_of(queue: str, body: LookupBody) -> ListJobs:
    """The query for the jobs of `queue` that hold the keys in `body`."""
    after = parameters.cursor_id(body.cursor)
    keys = tuple(fields.check_key(key, f"/unique_keys/{at}") for at, key in enumerate(body.unique_keys))
    return ListJobs(after, count=constants.PAGE_JOBS_MAX, queue=queue, held_keys=keys)


class Filter(Struct, frozen=True):
    """An action, such as cancel, and the query that finds the jobs to apply it to.

    operation: makes the operation for a list of job ids.
    jobs: the query for the first page of matching jobs.
    resumes: whether a repeated request can continue where this request stopped.
    is_dry_run: the request only asks what the action would do.
    """

    operation: Callable[[list[int]], ById]
    jobs: ListJobs
    resumes: bool = True
    is_dry_run: bool = False


class DryRun(NamedTuple):
    """A request that only asks what `operation` would do to the jobs with its ids."""

    operation: ById


_NO_FILTER: Final = FilterBody()


def plain_conditions(given: FilterBody | parameters.JobsParameters) -> ListJobs:
    """Convert the filters that need no further check, and so are the same in a body and in a query string."""
    return ListJobs(
        text=fields.given_or(given.text, ""),
        failure=fields.given_or(given.failure, ""),
        has_failed=given.failed,
        is_asleep=given.asleep,
        is_retrying=given.retrying,
        is_failing=given.failing,
        failing_with=fields.given_or(given.failing_with, ""),
        is_parked=given.parked,
        has_failed_parent=given.parent_failed,
        parent_id=fields.given_or(given.parent_id, 0),
        without_transient=given.transient is False,
        without_results=given.transient is UNSET and given.queue is UNSET,
    )


def jobs_of(verb: Filterable, body: FilterBody, pointer: str, after: int = 0, *, force: bool = False) -> ListJobs:
    """Convert the field `filter` at `pointer` to the query for its jobs with an id above `after`.

    force: whether a purge also deletes leased jobs.
    """
    if body.tags == {}:
        why = "expected at least one tag; to select jobs with any tags, omit this field"
        raise request_body.invalid_field(f"{pointer}/tags", why)
    if msgspec.structs.replace(body, transient=UNSET) == _NO_FILTER:
        raise request_body.invalid_field(
            pointer, "the filter is empty; to select all jobs, specify a queue or statuses"
        )
    if body.parked and verb is Redrive:
        why = "parked jobs have not failed, so they need no redrive: to try them now, update them with a delay of 0"
        raise request_body.invalid_field(f"{pointer}/parked", why)
    if body.gather and not body.parent_id:
        raise request_body.invalid_field(f"{pointer}/gather", "this field requires `parent_id`")
    statuses = fields.one_or_many(body.status, body.statuses, "status", "statuses", pointer)
    key = "" if body.unique_key is UNSET else fields.check_key(body.unique_key, f"{pointer}/unique_key")
    # An answer by key also reaches a concluded job, so that its sender learns whether the job has this answer.
    is_for_answer = verb is AnswerStep and bool(key)
    has_died = verb is Redrive and not statuses
    has_any_status = has_died or (is_for_answer and not statuses)
    # A cancel of many jobs would otherwise reach the clean-ups that it has just caused.
    without_cleanups = verb is Cancel and body.type is UNSET and body.types is UNSET

    def checked[T](name: str, check: Callable[[Any, str], T]) -> T | None:
        value = getattr(body, name)
        return None if value is UNSET else check(value, f"{pointer}/{name}")

    keys = {name: found for name in get_args(JobKey) if (found := checked(name, fields.check_key)) is not None}
    return msgspec.structs.replace(
        plain_conditions(body),
        after=after,
        queue=checked("queue", fields.check_queue),
        statuses=() if has_any_status else statuses_of(verb, statuses, force=force),
        has_died=has_died,
        types=fields.types_of(body.type, body.types, pointer),
        tags=fields.tags_of(body.tags, f"{pointer}/tags"),
        created_from_ms=_time_ms(body, "created_from", pointer),
        created_before_ms=_time_ms(body, "created_before", pointer),
        changed_from_ms=_time_ms(body, "changed_from", pointer),
        changed_before_ms=_time_ms(body, "changed_before", pointer),
        consumer=checked("consumer", fields.check_printable),
        tag_value=checked("tag_value", fields.check_key),
        dead_letter_source=checked("dead_letter_source", fields.check_queue),
        waiting_for=checked("waiting_for", fields.check_printable) or "",
        unique_key=key,
        is_for_answer=is_for_answer,
        died_from_ms=checked("died_from", fields.at_ms),
        without_cleanups=without_cleanups,
        gather=fields.given_or(body.gather, ""),
        keys=keys,
    )


def _time_ms(body: FilterBody, name: str, pointer: str) -> int:
    """The time in the filter's field `name`, in milliseconds since the Unix epoch; 0 if the field is not given."""
    time = getattr(body, name)
    return 0 if time is UNSET else fields.at_ms(time, f"{pointer}/{name}")


def statuses_of(verb: Filterable, named: Collection[tuple[str, str]], *, force: bool = False) -> tuple[Status, ...]:
    """Check that the action applies to each (status, JSON pointer) in `named`, and return the statuses.

    If `named` is empty, return all statuses that the action applies to. `force` allows every status.
    """
    allowed = STATUSES if force else STATUSES_OF[verb]
    return tuple(fields.check_one_of(status, allowed, place) for status, place in named) or allowed


class PurgeQueueBody(Struct, forbid_unknown_fields=True):
    """Which jobs of the queue to delete; by default the waiting jobs. `force` also deletes jobs in progress."""

    statuses: Statuses | UnsetType = UNSET
    force: fields.Flag = False


def purge_of(queue: str, body: PurgeQueueBody) -> Filter:
    """Make the filter that deletes a queue's jobs in the statuses of `body`, by default the waiting jobs."""
    statuses = fields.one_or_many(UNSET, body.statuses, "status", "statuses", "")
    chosen = statuses_of(Purge, statuses, force=body.force)
    if not statuses:
        chosen = tuple(status for status in chosen if status not in FINISHED)
    return Filter(
        partial(Purge, force=body.force, by_filter=True), ListJobs(queue=queue, statuses=chosen), resumes=False
    )


class RedriveQueueBody(Struct, forbid_unknown_fields=True):
    """`skip_handled` skips the jobs whose failure they or a parent have handled."""

    skip_handled: fields.Flag = True


def redrive_of(queue: str, body: RedriveQueueBody) -> Filter:
    """Make the filter that restarts a queue's dead jobs, including those moved to its dead-letter queue."""
    redrive = partial(Redrive, by_filter=True, skip_handled=body.skip_handled)
    return Filter(redrive, jobs_of(Redrive, FilterBody(queue=queue), ""), resumes=False)


class FilteredAnswer(Struct, omit_defaults=True):
    """The result of an action on all jobs that match a filter.

    matched: how many jobs were changed.
    after: if present, send this id as `after` in the repeated request.
    cancelled_dependents: how many other jobs were cancelled because they depend on the changed jobs.
    skipped_children: how many failed children were not redriven with their parent, because their clean-up started.
    repeated_answers: how many answers were ignored, because the job already had the same answer.
    kept_answers: with `from_step`, how many jobs keep a later answer, by the name of the answer.
    receivers: for an answer, how many jobs will read it, or have concluded with it.
    cancelled_descendants: in a dry run, how many children and grandchildren would be cancelled.
    started_cleanups: in a dry run, how many clean-ups would be added.
    left_descendants: for a purge, how many descendants, next jobs and clean-ups of the deleted jobs stay.
    repeated_steps: in a dry run, how many jobs would run a stored or failed step again, by the step's name.
    id: for a message by `unique_key`, the job that has accepted it.
    """

    matched: fields.Count
    done: fields.Flag
    after: fields.Id | UnsetType = UNSET
    refused: Annotated[dict[str, int], Meta(examples=[{"unique_key_taken": 1}])] = {}
    cancelled_dependents: fields.Count = 0
    skipped_children: fields.Count = 0
    repeated_answers: fields.Count = 0
    kept_answers: Annotated[dict[str, int], Meta(examples=[{"approval": 1}])] = {}
    receivers: fields.Count | UnsetType = UNSET
    cancelled_descendants: fields.Count = 0
    started_cleanups: fields.Count = 0
    left_descendants: fields.Count = 0
    repeated_steps: Annotated[dict[str, int], Meta(examples=[{"charge": 1}])] = {}
    id: fields.Id | UnsetType = UNSET


class ChangesBody(Struct, forbid_unknown_fields=True):
    """Changes to a waiting job. Send at least one field; omitted fields keep their value.

    A field that is null removes the job's own value, so that the setting of its queue applies.
    """

    priority: fields.Priority | UnsetType = UNSET
    run_at: fields.Time | UnsetType = UNSET
    delay_seconds: fields.Delay | UnsetType = UNSET
    payload: fields.Payload | UnsetType = UNSET
    tags: fields.Tags | UnsetType = UNSET
    expires_in_seconds: fields.Seconds | UnsetType | None = UNSET
    max_attempts: fields.Attempts | UnsetType | None = UNSET
    backoff: fields.BackoffBody | UnsetType | None = UNSET
    queue: fields.QueueName | UnsetType = UNSET
    lease_seconds: fields.LeaseSeconds | UnsetType | None = UNSET
    from_step: fields.StepName | UnsetType = UNSET
    drop_answers: fields.Flag = False
    run_now: fields.Flag = False


OneBody = Annotated[
    ChangesBody,
    fields.not_both(("run_at", "delay_seconds")),
    Meta(examples=[{"priority": 100}], extra_json_schema={"minProperties": 1}),
]


class UpdateManyBody(Struct, forbid_unknown_fields=True):
    """Changes to many jobs, chosen by `ids` or by `filter`. With `after`, the filter matches only higher ids.

    dry_run: change nothing, and respond with what the request would do.
    """

    changes: OneBody
    ids: Annotated[list[fields.Id], Meta(max_length=constants.SETTLE_JOBS_MAX)] | UnsetType = UNSET
    filter: SomeFilter | UnsetType = UNSET
    after: fields.Id | UnsetType = UNSET
    skip_handled: fields.Flag | UnsetType = UNSET
    dry_run: fields.Flag = False


ManyBody = Annotated[
    UpdateManyBody,
    Meta(
        examples=[{"ids": [1, 2], "changes": {"priority": 100}}],
        extra_json_schema={
            "oneOf": [{"required": ["ids"]}, {"required": ["filter"]}],
            "dependentRequired": {"after": ["filter"]},
        },
    ),
]

_NO_CHANGES: Final = ChangesBody()
_OF_QUEUE: Final[dict[str, OfQueue]] = {
    "lease_seconds": "lease_ms",
    "max_attempts": "max_attempts",
    "expires_in_seconds": "expires_in_ms",
    "backoff": "backoff",
}
"""The fields that an update may reset to the queue's setting with null, and their names in `cqueue.server.core`."""
_decode_one = msgspec.json.Decoder(ChangesBody).decode
_decode_many = msgspec.json.Decoder(UpdateManyBody).decode


def of_one(data: bytes, job_id: int) -> Update:
    """Decode the body of a request that updates the single job `job_id`."""
    body = request_body.decode(_decode_one, data)
    return Update([job_id], _changes(body, ""), "" if body.run_now else None, ends_retries=body.run_now)


def skips_handled(body: Any, *, repeats_steps: bool) -> bool:
    """Whether a request skips the jobs whose failure was handled. By default, only a request with a filter does.

    repeats_steps: whether the request lets jobs forget steps. Such a repair is meant for exactly those jobs.
    """
    chosen = getattr(body, "skip_handled", UNSET)
    if chosen is not UNSET:
        return bool(chosen)
    return getattr(body, "filter", UNSET) is not UNSET and not repeats_steps


def of_many(data: bytes) -> Update | Filter | DryRun:
    """Decode a request that updates many jobs: to an `Update` if it lists ids, or to a `Filter` if it has one."""
    body = request_body.decode(_decode_many, data)
    changes = _changes(body.changes, "/changes")
    run_now = body.changes.run_now
    skip_handled = skips_handled(body, repeats_steps=bool(changes.from_step))
    operation = partial(Update, changes=changes, skip_handled=skip_handled, ends_retries=run_now)
    if body.filter is UNSET:
        if body.ids is UNSET:
            raise request_body.invalid_field("", "one of the fields `ids` and `filter` is required")
        if body.after is not UNSET:
            raise request_body.invalid_field("/after", "this field requires `filter`")
        update = operation(body.ids, which_wait="" if run_now else None)
        return DryRun(update) if body.dry_run else update
    if body.ids is not UNSET:
        raise request_body.invalid_field("/filter", "cannot be combined with `ids`; send only one of them")
    after = 0 if body.after is UNSET else body.after
    jobs = jobs_of(Update, body.filter, "/filter", after)
    # A move takes the jobs that sleep along: the later jobs of their order keys must not overtake them.
    which_wait = None if changes == Changes(queue=changes.queue) else jobs.waiting_for
    operation = partial(operation, which_wait="" if run_now else which_wait, by_filter=True)
    return Filter(operation, jobs, is_dry_run=body.dry_run)


def _changes(body: ChangesBody, pointer: str) -> Changes:
    if body == _NO_CHANGES:
        raise request_body.invalid_field(pointer, "no changes given: send at least one field")
    if body.run_at is not UNSET and body.delay_seconds is not UNSET:
        raise request_body.invalid_field(
            f"{pointer}/run_at", "cannot be combined with `delay_seconds`; send only one of them"
        )
    if body.run_now:
        body = _without_delay(body, pointer)
    run_at_ms = None if body.run_at is UNSET else fields.at_ms(body.run_at, f"{pointer}/run_at")
    payload = payload_of(body.payload, pointer)
    tags = None if body.tags is UNSET else fields.tags_of(body.tags, f"{pointer}/tags") or {}
    expires_in_ms = _ms(body.expires_in_seconds, f"{pointer}/expires_in_seconds")
    backoff = fields.backoff_of(body.backoff, f"{pointer}/backoff") if body.backoff else None
    delay_ms = None if body.delay_seconds is UNSET else fields.delay_ms(body.delay_seconds)
    queue = None if body.queue is UNSET else fields.check_queue(body.queue, f"{pointer}/queue")
    of_queue = tuple(in_core for name, in_core in _OF_QUEUE.items() if getattr(body, name) is None)
    return Changes(
        priority=fields.given_or(body.priority, None),
        run_at_ms=run_at_ms,
        payload=payload,
        tags=tags,
        expires_in_ms=expires_in_ms,
        max_attempts=body.max_attempts or None,
        backoff=backoff,
        delay_ms=delay_ms,
        queue=queue,
        lease_ms=_ms(body.lease_seconds, f"{pointer}/lease_seconds"),
        of_queue=of_queue,
        from_step=from_step_of(body.from_step, pointer, drop_answers=body.drop_answers),
        drop_answers=body.drop_answers,
    )


def _without_delay(body: ChangesBody, pointer: str) -> ChangesBody:
    if (body.run_at, body.delay_seconds) != (UNSET, UNSET):
        why = "cannot be combined with `run_at` or `delay_seconds`; send only one of them"
        raise request_body.invalid_field(f"{pointer}/run_now", why)
    return msgspec.structs.replace(body, delay_seconds=0)


def from_step_of(name: str | UnsetType, pointer: str, *, drop_answers: bool) -> str:
    """Check the fields of a rewind in the object at `pointer`, and return its step, or "" without a rewind."""
    if name is UNSET and drop_answers:
        raise request_body.invalid_field(f"{pointer}/drop_answers", "this field requires `from_step`")
    return "" if name is UNSET else fields.check_printable(name, f"{pointer}/from_step")


def payload_of(raw: msgspec.Raw | UnsetType, pointer: str) -> bytes | None:
    """Check and return the new payload in the object at `pointer`, if there is one."""
    if raw is UNSET:
        return None
    payload = bytes(raw)
    if len(payload) > SHALLOW_BYTES:
        request_body.check_nesting(payload, pointer, "payload")
    return payload


def _ms(seconds: float | UnsetType | None, pointer: str) -> int | None:
    return None if seconds is UNSET or seconds is None else fields.thousandths(seconds, pointer)
