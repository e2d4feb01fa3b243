"""Decodes requests for actions on jobs, such as conclude, fail or cancel. `outcomes` has the responses.

`VERBS` has one entry per action: the schema of its request, and how that becomes an operation. The HTTP routes, the
WebSocket and the OpenAPI document all use that table.
"""

from collections.abc import Callable, Collection
from functools import cache, partial
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DEFAULT_QUEUE
from cqueue.server.core.types.operations import (
    AnswerStep,
    ById,
    Cancel,
    Conclude,
    Conclusion,
    EarlyEnd,
    EndLease,
    Extend,
    Extension,
    Fail,
    FailedAttempt,
    Held,
    PerJob,
    Progress,
    Purge,
    Redrive,
    Release,
    Report,
    SendMessage,
)
from cqueue.server.web.http import request_body
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.schemas import dequeue, fields, filters, spawn
from cqueue.server.web.schemas.filters import ByIds, DryRun, Filter, SomeFilter, jobs_of
from cqueue.server.web.schemas.reports import (
    ConcludeBody,
    EndLeaseBody,
    ExtendBody,
    FailBody,
    HeldBody,
    ProgressBody,
    ReleaseBody,
    StepBody,
    conclusion,
    early_end,
    extension,
    failed,
    held,
    report,
    step_of,
)

_IDS_OR_JOBS: Final = Meta(
    examples=[{"ids": [1, 2]}], extra_json_schema={"oneOf": [fields.given("ids"), fields.given("jobs")]}
)
_IDS_JOBS_OR_FILTER: Final = Meta(
    examples=[{"ids": [1, 2]}],
    extra_json_schema={
        "oneOf": [fields.given(name) for name in ("ids", "jobs", "filter")],
        "x-requires": {"after": ["filter"]},
    },
)
_MANY: Final = Meta(max_length=constants.SETTLE_JOBS_MAX)


class NothingBody(Struct, forbid_unknown_fields=True, gc=False):
    """A request without options: it only names the job, queue or schedule."""


class PurgeBody(NothingBody):
    """`force` deletes a job even if its clean-up needs it or a consumer holds it. The consumer then gets `gone`."""

    force: fields.Flag = False


class RedriveBody(NothingBody):
    """With `from_step`, the job forgets that stored step and all later steps, except answers sent to the job."""

    from_step: fields.StepName | UnsetType = UNSET
    drop_answers: fields.Flag = False
    force: fields.Flag = False
    payload: fields.Payload | UnsetType = UNSET
    failed_steps: fields.Flag = False


class AnswerBody(StepBody):
    """An answer: a `value` that the job stores as its step `name`. With `replace`, it corrects a stored answer."""

    replace: fields.Flag = False
    message_id: fields.MessageId | UnsetType = UNSET

    @classmethod
    def refuses_null(cls, _given: Collection[str]) -> Collection[str]:
        """Without its id, a message would be a plain answer, which is dropped if it equals an earlier answer."""
        return ("message_id",)


class ManyBody(NullableBody):
    """The jobs to act on: either `ids`, or `jobs`, in which each entry has an id and its own fields."""

    ids: Annotated[list[fields.Id], _MANY] | UnsetType = UNSET
    jobs: Annotated[list[Any], _MANY] | UnsetType = UNSET


class ManyOrFilterBody(ManyBody):
    """The jobs to act on: one of `ids`, `jobs` and `filter`. With `after`, the filter matches only higher ids.

    dry_run: change nothing, and respond with what the request would do.
    """

    filter: SomeFilter | UnsetType = UNSET
    after: fields.Id | UnsetType = UNSET
    dry_run: fields.Flag = False

    @classmethod
    def refuses_null(cls, _given: Collection[str]) -> Collection[str]:
        """Without its ids, or an option such as `dry_run`, the request would change more than was meant."""
        return {*cls.__struct_fields__} - {"filter", "after"}


class AnswerManyBody(Struct, forbid_unknown_fields=True):
    """An answer to send to jobs: a `value` that each job stores as its step `name`, and may be waiting for.

    Choose the jobs by `ids`, by `queue` and `unique_key`, or by `filter`. With `after`, only higher ids match.
    With `dry_run`, nothing is stored, and the response says what the request would do.
    With `message_id` and `unique_key`, only the unfinished job that holds the key gets the message.
    """

    name: fields.StepName
    value: fields.StepValue
    message_id: fields.MessageId | UnsetType = UNSET
    ids: Annotated[list[fields.Id], _MANY] | UnsetType = UNSET
    queue: fields.QueueName | UnsetType = UNSET
    unique_key: fields.UniqueKey | UnsetType = UNSET
    filter: SomeFilter | UnsetType = UNSET
    after: fields.Id | UnsetType = UNSET
    dry_run: fields.Flag = False


_IDS_KEY_OR_FILTER: Final = Meta(
    examples=[{"queue": "orders", "unique_key": "order-4711", "name": "paid", "value": True}],
    extra_json_schema={
        "oneOf": [{"required": [name]} for name in ("ids", "unique_key", "filter")],
        "dependentRequired": {"queue": ["unique_key"]},
        "not": {"required": ["ids", "after"]},
    },
)


# -- the table of verbs ----------------------------------------------------------------------------


class Settling(NamedTuple):
    """A decoded action on jobs by id. `next` is the JSON of a dequeue to run afterwards, or None if there is none."""

    ids: list[int]
    operation: PerJob
    next: bytes | None = None


class ConsumerVerb[S: HeldBody]:
    """An action by the consumer that holds the job's lease.

    Args:
        meaning: a sentence for the documentation.
        operation: makes the operation from a list of items.
        item: makes the operation's entry for a job of which the request gives only the id.
        body: the schema of the request for one job.
        make: (id, request, array, position) → item. array: pointer to the array that holds the request, if any.
        codes: possible refusals, beyond those of all actions of consumers.
        takes_next: whether the request may have the field `next`, as the consumer holds the job no longer.
        brings: the fields with which the request for one job may also enqueue new jobs; see `spawn`.
    """

    def __init__(
        self,
        meaning: str,
        operation: Callable[[Any], PerJob],
        item: Callable[[int], Any],
        body: type[S],
        make: Callable[[int, S, str | None, int], Any],
        *codes: str,
        takes_next: bool = False,
        brings: tuple[spawn.Field, ...] = (),
    ) -> None:
        self.meaning, self.takes_next, self._brings = meaning, takes_next, bool(brings)
        self.codes = ("lease_lost", "not_in_progress", "token_required", *codes, *(spawn.CODES if brings else ()))
        self._operation, self._item, self._make = operation, item, make
        one, many = _extended(body, *brings) if brings else body, _many(ManyBody, body)
        self.body_of_one, self.body_of_many = one, Annotated[many, _IDS_OR_JOBS]
        if takes_next:
            self.body_of_one = _with_next(one, dequeue.Body)
            self.body_of_many = Annotated[_with_next(many, dequeue.Body), _IDS_OR_JOBS]
            # `cqueue.server.web.schemas.dequeue.read` decodes it.
            one, many = _with_next(one, Raw), _with_next(many, Raw)
        self._one: msgspec.json.Decoder[S] = msgspec.json.Decoder(one)
        self._many: msgspec.json.Decoder[ManyBody] = msgspec.json.Decoder(many)

    def of_one(self, data: bytes, job_id: int) -> Settling:
        """Decode the body of a request for this action on the single job `job_id`."""
        body = request_body.decode(self._one.decode, data)
        item = self._make(job_id, body, None, 0)
        spawning = spawn.operation_of(body, item) if self._brings else None
        following = self._next(body)
        if spawning and following:
            raise request_body.invalid_field(
                "/next", "cannot be combined with `enqueue`; dequeue in a separate request"
            )
        return Settling([job_id], spawning or self._operation([item]), following)

    def of_many(self, data: bytes) -> Settling:
        """Decode a request for this action on the jobs that its body lists."""
        body = request_body.decode(self._many.decode, data)
        ids, jobs = _ids_or_jobs(body, "`ids` and `jobs`")
        if jobs is None:
            items = [self._item(job_id) for job_id in ids]
        else:
            make = self._make
            items = [make(job.id, job, "/jobs", position) for position, job in enumerate(jobs)]
        return Settling(ids, self._operation(items), self._next(body))

    def _next(self, body: Any) -> bytes | None:
        if not self.takes_next or body.next is UNSET:
            return None
        following = bytes(body.next)
        return None if following == b"null" else following


class OperatorVerb:
    """An action by an operator. It takes no lease token, and accepts a filter instead of ids.

    Args:
        meaning: a sentence for the documentation.
        operation: makes the operation from a list of ids.
        codes: possible refusals, beyond those common to all actions.
        body: the schema of the request for one job. Its fields are arguments of the operation.
    """

    def __init__(self, meaning: str, operation: ByIds, *codes: str, body: type[NothingBody] = NothingBody) -> None:
        self.meaning, self.codes = meaning, codes
        self._operation = operation
        one, many = body, _ids_or_filter(body)
        self.body_of_one: Any = one
        self.body_of_many: Any = Annotated[many, _IDS_JOBS_OR_FILTER]
        self._one, self._many = msgspec.json.Decoder(one), msgspec.json.Decoder(many)

    def of_one(self, data: bytes, job_id: int) -> Settling:
        """Decode the body of a request for this action on the single job `job_id`."""
        options = self._options_of(request_body.decode(self._one.decode, data))
        return Settling([job_id], self._operation([job_id], **options))

    def of_many(self, data: bytes) -> Settling | Filter | DryRun:
        """Decode a request for this action on many jobs. Return a `Filter` if it has a filter instead of ids."""
        body = request_body.decode(self._many.decode, data)
        options = self._options_of(body)
        operation: Callable[[list[int]], ById] = partial(self._operation, **options)
        if body.filter is not UNSET:
            for name, value in (("ids", body.ids), ("jobs", body.jobs)):
                if value is not UNSET:
                    raise request_body.invalid_field(
                        "/filter", f"cannot be combined with `{name}`; send only one of them"
                    )
            for name in ("force", "payload"):
                if self._operation is Redrive and name in options:
                    why = f"cannot be combined with `filter`; to redrive with `{name}`, list the jobs in `ids`"
                    raise request_body.invalid_field(f"/{name}", why)
            jobs = jobs_of(self._operation, body.filter, "/filter", body.after or 0, force="force" in options)
            by_filter: dict[str, Any] = {} if self._operation is Cancel else {"by_filter": True}
            return Filter(partial(operation, **by_filter), jobs, is_dry_run=body.dry_run)
        if body.after is not UNSET:
            raise request_body.invalid_field("/after", "this field requires `filter`")
        ids, _ = _ids_or_jobs(body, "`ids`, `jobs` and `filter`")
        return DryRun(operation(ids)) if body.dry_run else Settling(ids, operation(ids))

    def _options_of(self, body: Any) -> dict[str, Any]:
        """Return the options that the request sets, such as `force`, as keyword arguments of the operation."""
        options = {name: getattr(body, name, False) for name in ("force", "drop_answers")}
        if self._operation is Redrive:
            options["from_step"] = filters.from_step_of(body.from_step, "", drop_answers=body.drop_answers)
            options["payload"] = filters.payload_of(body.payload, "")
            options["failed_steps"] = body.failed_steps
            repeats_steps = bool(body.failed_steps or options["from_step"])
            options["skip_handled"] = filters.skips_handled(body, repeats_steps=repeats_steps)
            if body.failed_steps and options["from_step"]:
                why = "cannot be combined with `from_step`; send only one of them"
                raise request_body.invalid_field("/failed_steps", why)
        return {name: value for name, value in options.items() if value}


class UpdateVerb(OperatorVerb):
    """The action `update`, which changes waiting jobs. `filters` decodes its requests, which hold the new values."""

    def __init__(self, meaning: str, *codes: str) -> None:
        self.meaning, self.codes = meaning, codes
        self.body_of_one, self.body_of_many = filters.OneBody, filters.ManyBody

    def of_one(self, data: bytes, job_id: int) -> Settling:
        """Decode the body of a request for this action on the single job `job_id`."""
        return Settling([job_id], filters.of_one(data, job_id))

    def of_many(self, data: bytes) -> Settling | Filter | DryRun:
        """Decode a request for this action on many jobs. Return a `Filter` if it has a filter instead of ids."""
        request = filters.of_many(data)
        return request if isinstance(request, Filter | DryRun) else Settling(request.ids, request)


class AnswerVerb:
    """The action `answer`: a producer or operator stores a named value in jobs, even if a consumer holds them."""

    body_of_one: Final = AnswerBody
    body_of_many: Final[Any] = Annotated[AnswerManyBody, _IDS_KEY_OR_FILTER]
    _decode_one = msgspec.json.Decoder(AnswerBody).decode
    _decode_many = msgspec.json.Decoder(AnswerManyBody).decode

    def __init__(self, meaning: str, *codes: str) -> None:
        self.meaning, self.codes = meaning, codes

    def of_one(self, data: bytes, job_id: int) -> Settling:
        """Decode the body of a request for this action on the single job `job_id`."""
        body = request_body.decode(self._decode_one, data)
        message_id = _message_id_of(body)
        if message_id and body.replace:
            raise request_body.invalid_field("/replace", "cannot be combined with `message_id`")
        return Settling([job_id], AnswerStep([job_id], *step_of(body.name, body.value), body.replace, message_id))

    def of_many(self, data: bytes) -> Settling | Filter | DryRun | SendMessage:
        """Decode an answer for many jobs. By unique key, a plain answer is a `Filter`, and a message is not."""
        body = request_body.decode(self._decode_many, data)
        name, value = step_of(body.name, body.value)
        message_id = _message_id_of(body)
        if [body.ids, body.unique_key, body.filter].count(UNSET) != 2:  # noqa: PLR2004
            raise request_body.invalid_field(
                "", "exactly one of the fields `ids`, `unique_key` and `filter` is required"
            )
        if body.queue is not UNSET and body.unique_key is UNSET:
            raise request_body.invalid_field("/queue", "this field requires `unique_key`")
        if body.ids is not UNSET:
            if body.after is not UNSET:
                raise request_body.invalid_field("/after", "this field requires `filter` or `unique_key`")
            answer = AnswerStep(body.ids, name, value, message_id=message_id)
            return DryRun(answer) if body.dry_run else Settling(body.ids, answer)
        if message_id and body.unique_key is not UNSET:
            if body.after is not UNSET:
                raise request_body.invalid_field("/after", "a message by `unique_key` has one receiver; omit `after`")
            key = fields.check_printable(body.unique_key, "/unique_key")
            return SendMessage(
                queue=body.queue or DEFAULT_QUEUE,
                unique_key=key,
                name=name,
                value=value,
                message_id=message_id,
                is_dry_run=body.dry_run,
            )
        if body.filter is UNSET:
            by_key = filters.FilterBody(queue=body.queue or DEFAULT_QUEUE, unique_key=body.unique_key)
            jobs = jobs_of(AnswerStep, by_key, "", body.after or 0)
        else:
            jobs = jobs_of(AnswerStep, body.filter, "/filter", body.after or 0)
        return Filter(partial(AnswerStep, name=name, value=value, message_id=message_id), jobs, is_dry_run=body.dry_run)


def _message_id_of(body: AnswerBody | AnswerManyBody) -> str:
    """Check the name, the value and the id of a message, and return the id. A plain answer has the id ""."""
    if body.message_id is UNSET:
        return ""
    if "#" in body.name or len(body.name) > constants.MESSAGE_NAME_CHARS_MAX:
        why = f"the name of a message has at most {constants.MESSAGE_NAME_CHARS_MAX} characters, and no `#`"
        raise request_body.invalid_field("/name", why)
    if bytes(body.value) == b"null" and not getattr(body, "dry_run", False):
        raise request_body.invalid_field("/value", "a message cannot be null, which a wait returns after its timeout")
    return fields.check_printable(body.message_id, "/message_id")


def _many[B: ManyBody](base: type[B], body: type[Struct]) -> type[B]:
    """Derive the schema for many jobs: `base`, with an array `jobs` of `body` plus an id."""
    each = msgspec.defstruct(
        f"{body.__name__}OfMany",
        [("id", fields.Id)],
        bases=(body,),
        namespace={"__doc__": body.__doc__},
        kw_only=True,
        forbid_unknown_fields=True,
        gc=False,
    )
    jobs = Annotated[list[each], _MANY] | UnsetType  # type: ignore[valid-type]
    namespace = {"__doc__": base.__doc__}
    many: type[B] = msgspec.defstruct(  # type: ignore[assignment]
        body.__name__.replace("Body", "ManyBody"),
        [("jobs", jobs, UNSET)],
        bases=(base,),
        namespace=namespace,
        forbid_unknown_fields=True,
    )
    return many


def _with_next[T: Struct](body: type[T], kind: Any) -> type[T]:
    """Derive a struct from `body` that also has the optional field `next`, of type `kind`."""
    return _extended(body, ("next", kind | UnsetType, UNSET))


def _extended[T: Struct](body: type[T], *added: spawn.Field) -> type[T]:
    """Derive a struct from `body` that has the same name and docstring, and the `added` fields."""
    extended: type[T] = msgspec.defstruct(  # type: ignore[assignment]
        body.__name__,
        added,
        bases=(body,),
        namespace={"__doc__": body.__doc__},
        forbid_unknown_fields=True,
    )
    return extended


def _ids_or_jobs(body: ManyBody, choices: str) -> tuple[list[int], list[Any] | None]:
    ids, jobs = body.ids, body.jobs
    if ids is UNSET:
        if jobs is UNSET:
            raise request_body.invalid_field("", f"one of the fields {choices} is required")
        return [job.id for job in jobs], jobs
    if jobs is not UNSET:
        raise request_body.invalid_field("/jobs", "cannot be combined with `ids`; send only one of them")
    return ids, None


@cache
def _ids_or_filter(body: type[NothingBody]) -> type[ManyOrFilterBody]:
    """Derive the schema for many jobs or a filter, with the fields of `body` for all of them."""
    if body is NothingBody:
        return _many(ManyOrFilterBody, NothingBody)
    options = [(each.name, each.type, each.default) for each in msgspec.structs.fields(body)]
    doc = f"Ids, jobs, or a filter. With `dry_run`, nothing is changed. {body.__doc__}"
    if body is RedriveBody:
        options.append(("skip_handled", fields.Flag | UnsetType, UNSET))
        doc += "skip_handled: skip the jobs whose failure they or a parent have handled."
    many: type[ManyOrFilterBody] = msgspec.defstruct(  # type: ignore[assignment]
        body.__name__.replace("Body", "ManyBody"),
        options,
        bases=(_ids_or_filter(NothingBody),),
        namespace={"__doc__": doc},
        forbid_unknown_fields=True,
    )
    return many


VERBS: Final[dict[str, ConsumerVerb[Any] | OperatorVerb | AnswerVerb]] = {
    "conclude": ConsumerVerb(
        "Concludes a job.", Conclude, Conclusion, ConcludeBody, conclusion, takes_next=True, brings=spawn.NEXT_JOBS
    ),
    "fail": ConsumerVerb("Fails the current attempt.", Fail, FailedAttempt, FailBody, failed, takes_next=True),
    "release": ConsumerVerb(
        "Returns a job to its queue; the attempt does not count.",
        Release,
        Held,
        ReleaseBody,
        held,
        "steps_full",
        "step_exists",
        takes_next=True,
        brings=spawn.CHILDREN,
    ),
    "extend": ConsumerVerb("Extends a lease.", Extend, Extension, ExtendBody, extension),
    "end-lease": ConsumerVerb("Ends a lease early.", EndLease, EarlyEnd, EndLeaseBody, early_end),
    "progress": ConsumerVerb(
        "Reports the progress of a job.",
        Progress,
        Report,
        ProgressBody,
        report,
        "step_exists",
        "steps_full",
        brings=spawn.CHILDREN,
    ),
    "answer": AnswerVerb(
        "Sends an answer to a job. The answer is stored as a step, even if the job is not waiting for it yet.",
        "step_exists",
        "steps_full",
        "already_finished",
        "queue_full",
        "step_not_found",
        "in_progress",
        "mailbox_full",
    ),
    "cancel": OperatorVerb("Cancels a job, or asks its consumer to stop.", Cancel, "already_finished"),
    "redrive": OperatorVerb(
        "Restarts a job that ended without success, and resets its attempt count.",
        Redrive,
        "not_dead",
        "unique_key_taken",
        "too_many_queues",
        "queue_full",
        "step_not_found",
        "cleanup_begun",
        "cleanup_pending",
        body=RedriveBody,
    ),
    "purge": OperatorVerb("Deletes a job.", Purge, "in_progress", "cleanup_pending", body=PurgeBody),
    "update": UpdateVerb(
        "Changes a waiting job.",
        "in_progress",
        "already_finished",
        "asleep",
        "attempts_used",
        "unique_key_taken",
        "too_many_queues",
        "queue_full",
        "step_not_found",
        "cleanup_begun",
        "cleanup_pending",
    ),
}
