"""The request and response of enqueue: one job, or an array of jobs; and the jobs of schedules.

Which fields a job can have is declared in `cqueue.client.job_fields`. Here are their types on the wire, and how they
become the options in the log.
"""

from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count, repeat
from typing import Annotated, Any, Final, Literal, get_args, get_origin, get_type_hints

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType, ValidationError, defstruct, field
from msgspec.structs import astuple, replace

from cqueue.client import models
from cqueue.client.job_fields import TYPE_DEFAULT, JobOptions, RunOptions
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DEFAULT_QUEUE, DependsOn, GroupKeys, OnParentFailure, Options, Unique
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.core.types.results import Enqueued, Refusal
from cqueue.server.web.http import request_body
from cqueue.server.web.http.request_body import SHALLOW_BYTES
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.schemas import fields
from cqueue.server.web.schemas.fields import about, answer_of, attributes_of, printable, shown_attributes
from cqueue.server.web.schemas.queues import shared_limit_of

_ON_FAILURE: Final[tuple[OnParentFailure, ...]] = get_args(OnParentFailure)
_SCOPES: Final[tuple[Literal["queued", "unfinished"], ...]] = ("queued", "unfinished")


class PlainBody(NullableBody):
    """The fields that most jobs use. `Type` is another spelling of `type`."""

    type: fields.TypeName | UnsetType = UNSET
    type_original: fields.TypeName | UnsetType = field(default=UNSET, name="Type")
    payload: fields.Payload | UnsetType = UNSET
    queue: fields.QueueName | UnsetType = UNSET


class PositionBody(Struct, forbid_unknown_fields=True, gc=False):
    """An earlier job of the same array, by its position from 0."""

    position: Annotated[int, Meta(ge=0, le=constants.ENQUEUE_JOBS_MAX - 1, examples=[0])]


TYPES: Final[dict[str, Any]] = {
    "priority": fields.Priority,
    "on_failure": fields.TypeName,
    "cleanup_max_attempts": fields.Attempts,
    "cleanup_backoff": fields.BackoffBody,
    "cost": fields.Cost,
    "expires_in_seconds": fields.SecondsAboveZero,
    "lease_seconds": fields.LeaseSeconds,
    "max_attempts": fields.Attempts,
    "backoff": fields.BackoffBody,
    "unique_key": fields.UniqueKey,
    "unique_seconds": fields.SecondsAboveZero,
    "tags": fields.Tags,
    "fairness_key": Annotated[
        str,
        printable(
            constants.FAIRNESS_KEY_CHARS_MAX,
            "jobs with different fairness keys are delivered in turn",
            "customer-7",
        ),
    ],
    "shared_limit": fields.LimitName,
    "limit_weight": Annotated[
        int, about("how many units of the shared limit the job uses", 1, ge=1, le=constants.WEIGHT_MAX)
    ],
    "limit_key": Annotated[
        str,
        printable(
            constants.LIMIT_KEY_CHARS_MAX,
            "jobs with the same limit key share the queue's per-key limits",
            "api.example.org",
        ),
    ],
    "order_key": Annotated[
        str,
        printable(
            constants.ORDER_KEY_CHARS_MAX,
            "jobs with the same order key are delivered one at a time, in id order",
            "account-7",
        ),
    ],
    "attributes": fields.Attributes,
    "delay_seconds": fields.Delay,
    "run_at": fields.Time,
    "depends_on": Annotated[list[fields.Id | PositionBody], Meta(max_length=constants.PARENTS_MAX)],
    "unique_replace": fields.Flag,
    "unique_max_wait_seconds": fields.SecondsAboveZero,
}
"""The request types of those job fields that are neither plain text nor a choice of words."""
_HINTS: Final = get_type_hints(JobOptions, include_extras=True)
_TEXT: Final = Meta(min_length=1, extra_json_schema={"pattern": fields.PRINTABLE})


def kind_of(option: str) -> Any:
    """Return the type, with its limits, that a request must use for the job option named `option`."""
    hint = _HINTS[option]
    if get_origin(hint) is Literal:
        return Annotated[str, fields.one_of(get_args(hint))]
    return TYPES.get(option) or Annotated[hint, _TEXT]


def _body(name: str, base: type[Struct], options: Iterable[str], doc: str) -> Any:
    """Make a request struct that has the fields of `base` and one optional field for each of the job `options`."""
    return defstruct(
        name,
        [(option, kind_of(option) | UnsetType, UNSET) for option in options if option not in base.__struct_fields__],
        bases=(base,),
        module=__name__,
        namespace={"__doc__": doc},
        forbid_unknown_fields=True,
        gc=False,
    )


TemplateBody: Final = _body(
    "TemplateBody",
    PlainBody,
    ("priority", "on_failure", "cleanup_max_attempts", "cleanup_backoff", *RunOptions.__annotations__),
    "The job that a schedule enqueues. The schedule determines when it runs.",
)
EnqueueBody: Final = _body(
    "EnqueueBody",
    TemplateBody,
    JobOptions.__annotations__,
    """A job to add. unique_replace: replace the payload and delay of a waiting job with the same unique key.

    unique_max_wait_seconds: the longest time after its creation that replacements may delay a job.
    """,
)


_MANY: Final = Meta(max_length=constants.ENQUEUE_JOBS_MAX)
OneBody = Annotated[
    EnqueueBody,  # type: ignore[valid-type] # made from a table
    fields.not_both(
        ("type", "Type"),
        ("run_at", "delay_seconds"),
        ("unique_scope", "unique_seconds"),
        ("limit_key", "shared_limit"),
        needs={
            "limit_weight": ["shared_limit"],
            "unique_scope": ["unique_key"],
            "unique_seconds": ["unique_key"],
            "on_parent_failure": ["depends_on"],
            "unique_replace": ["unique_key"],
            "unique_max_wait_seconds": ["unique_key", "unique_replace"],
        },
    ),
    Meta(examples=[{"queue": "mail", "type": "receipt", "payload": {"to": "ada@example.org"}, "max_attempts": 3}]),
]
ManyBody = Annotated[list[OneBody], _MANY]
_plain_many: msgspec.json.Decoder[list[PlainBody]] = msgspec.json.Decoder(Annotated[list[PlainBody], _MANY])
_full_many = msgspec.json.Decoder(ManyBody)
_UNKNOWN: Final = '; data for the consumer goes into `payload`, as in {"payload": {"to": "ada"}}'
_decode_plain_one = msgspec.json.Decoder(PlainBody).decode
_decode_one = msgspec.json.Decoder(EnqueueBody).decode


_NO_OPTIONS: Final = Options()
_PLAIN_FIELDS: Final = len(PlainBody.__struct_fields__)
_AT_ONCE_MS: Final = 1
"""A `run_at_ms` in the past, which makes a job ready at once even if its queue has a default delay."""
_BEFORE_JSON: Final = b" \t\r\n" + BOM_UTF8


def operation_of(data: bytes) -> tuple[Enqueue, bool]:
    """Decode the body of an enqueue. Return the operation, and whether the body was an array of jobs."""
    if data.lstrip(_BEFORE_JSON)[:1] == b"[":
        return Enqueue(request_body.decode(_read_many, data, ManyBody, _UNKNOWN)), True
    return Enqueue(request_body.decode(_read_one, data, EnqueueBody, _UNKNOWN)), False


# Checking a dozen options on each of 10,000 plain jobs costs more than everything else. So decode them as plain jobs,
# and again with options if that fails, which it does at the first job that has any.


def _read_one(data: bytes) -> list[NewJob]:
    try:
        return _new_jobs([_decode_plain_one(data)], (None,), _alone)
    except ValidationError:
        new = _decode_one(data)
        return _new_jobs([new], [_options_of_job(new, "", 0)], _alone)


def _read_many(data: bytes) -> list[NewJob]:
    try:
        return _new_jobs(_plain_many.decode(data), repeat(None), _in_array)
    except ValidationError:
        return jobs_of(_full_many.decode(data), "")


def jobs_of(news: list[Any], pointer: str) -> list[NewJob]:
    """Convert an array of jobs, which is at `pointer` in the body."""
    options: list[Options | None] = []
    before = converted = None
    for position, new in enumerate(news):
        # The calls of one task have the same options, which are checked once. Only their tags usually differ.
        untagged = new if new.tags is UNSET else replace(new, tags=UNSET)
        given = astuple(untagged)[_PLAIN_FIELDS:]
        if given != before or new.attributes is not UNSET:  # equal dictionaries may differ in their order
            before, converted = given, _options_of_job(untagged, f"{pointer}/{position}", position)
        if untagged is not new and (tags := fields.tags_of(new.tags, f"{pointer}/{position}/tags")):
            options.append(replace(converted or _NO_OPTIONS, tags=tags))
        else:
            options.append(converted)
    _check_parents(options, pointer)
    return _new_jobs(news, options, partial(fields.place, array=pointer))


def template_of(new: Any, pointer: str) -> NewJob:
    """Convert the job of a schedule. `new` is at `pointer` in the body."""
    [job] = _new_jobs([new], [_options(new, pointer)], lambda _: pointer)
    return job


_alone: Final = partial(fields.place, array=None)
_in_array: Final = partial(fields.place, array="")


def _new_jobs(
    news: Sequence[PlainBody], options_of_each: Iterable[Options | None], place: Callable[[int], str]
) -> list[NewJob]:
    """Check decoded job bodies and convert them to `NewJob`s. `place` makes the JSON pointer for a position."""
    jobs: list[NewJob] = []
    for position, new, options in zip(count(), news, options_of_each):
        type_name, raw, queue = new.type, new.payload, new.queue
        if new.type_original is not UNSET:
            if type_name is not UNSET:
                pointer = f"{place(position)}/Type"
                raise request_body.invalid_field(pointer, "`Type` is an alias of `type`; send only one of them")
            type_name = new.type_original
        if type_name is UNSET:
            type_name = TYPE_DEFAULT
        elif not type_name.isprintable():
            name = "type" if new.type_original is UNSET else "Type"
            fields.check_printable(type_name, f"{place(position)}/{name}")
        payload = b"null" if raw is UNSET else bytes(raw)
        if len(payload) > SHALLOW_BYTES:
            request_body.check_nesting(payload, place(position), "payload")
        if queue is UNSET:
            queue = DEFAULT_QUEUE
        elif fields.why_no_queue(queue) is not None:
            fields.check_queue(queue, f"{place(position)}/queue")
        jobs.append(NewJob(type_name, payload, queue, options))
    return jobs


def _options_of_job(new: Any, pointer: str, position: int) -> Options | None:
    run_at_ms = 0
    if new.run_at is not UNSET:
        if new.delay_seconds is not UNSET:
            raise request_body.invalid_field(
                f"{pointer}/run_at", "cannot be combined with `delay_seconds`; send only one of them"
            )
        run_at_ms = fields.at_ms(new.run_at, f"{pointer}/run_at")
    delay_ms = 0
    if new.delay_seconds is not UNSET:
        delay_ms = fields.delay_ms(new.delay_seconds)
        run_at_ms = 0 if delay_ms else _AT_ONCE_MS
    depends_on, debounce_ms = _depends_on(new, pointer, position), _debounce_ms(new, pointer)
    return _options(new, pointer, delay_ms, run_at_ms, depends_on=depends_on, debounce_ms=debounce_ms)


def _options(
    new: Any,
    pointer: str,
    delay_ms: int = 0,
    run_at_ms: int = 0,
    *,
    depends_on: DependsOn | None = None,
    debounce_ms: int | None = None,
) -> Options | None:
    # Hot path: with keywords, a job with a priority takes 7 % more instructions from its enqueue to its end. With a
    # function for each field that may be absent, this line takes 1.4 times as long.
    options = Options(
        None if new.priority is UNSET else new.priority,
        delay_ms,
        run_at_ms,
        0 if new.expires_in_seconds is UNSET else fields.ms(new.expires_in_seconds),
        0 if new.lease_seconds is UNSET else fields.ms(new.lease_seconds),
        0 if new.max_attempts is UNSET else new.max_attempts,
        None if new.backoff is UNSET else fields.backoff_of(new.backoff, f"{pointer}/backoff"),
        _unique(new, pointer),
        None if new.tags is UNSET else fields.tags_of(new.tags, f"{pointer}/tags"),
        _group_keys(new, pointer),
        depends_on,
        debounce_ms,
        "" if new.order_key is UNSET else fields.check_key(new.order_key, f"{pointer}/order_key"),
        None if new.attributes is UNSET else attributes_of(new.attributes, f"{pointer}/attributes"),
        "" if new.on_failure is UNSET else fields.check_printable(new.on_failure, f"{pointer}/on_failure"),
        0 if new.cost is UNSET else new.cost,
        0 if new.cleanup_max_attempts is UNSET else new.cleanup_max_attempts,
        None if new.cleanup_backoff is UNSET else fields.backoff_of(new.cleanup_backoff, f"{pointer}/cleanup_backoff"),
        debounce_ms is not None and _has_default_scope(new),
        new.unique_scope == "unfinished",
    )
    return None if options == _NO_OPTIONS else options


def _has_default_scope(new: Any) -> bool:
    return new.unique_scope is UNSET and new.unique_seconds is UNSET


def _group_keys(new: Any, pointer: str) -> GroupKeys | None:
    has_shared = new.shared_limit is not UNSET or new.limit_weight is not UNSET
    if new.fairness_key is UNSET and new.limit_key is UNSET and not has_shared:
        return None
    shared, weight = ("", 1)
    if has_shared:
        shared, weight = shared_limit_of(new.shared_limit, new.limit_weight, new.limit_key, pointer)
    return GroupKeys(
        "" if new.fairness_key is UNSET else fields.check_key(new.fairness_key, f"{pointer}/fairness_key"),
        "" if new.limit_key is UNSET else fields.check_key(new.limit_key, f"{pointer}/limit_key"),
        shared,
        weight,
    )


def _unique(new: Any, pointer: str) -> Unique | None:
    scope, seconds = new.unique_scope, new.unique_seconds
    if new.unique_key is UNSET:
        if scope is not UNSET or seconds is not UNSET:
            name = "unique_seconds" if scope is UNSET else "unique_scope"
            raise request_body.invalid_field(f"{pointer}/{name}", "this field requires `unique_key`")
        return None
    key = fields.check_key(new.unique_key, f"{pointer}/unique_key")
    if seconds is not UNSET:
        if scope is not UNSET:
            raise request_body.invalid_field(
                f"{pointer}/unique_seconds", "cannot be combined with `unique_scope`; send only one of them"
            )
        return Unique(key, "window", fields.ms(seconds))
    if scope is UNSET:
        return Unique(key)
    return Unique(key, fields.check_one_of(scope, _SCOPES, f"{pointer}/unique_scope"))


def _debounce_ms(new: Any, pointer: str) -> int | None:
    if new.unique_replace is not UNSET and new.unique_key is UNSET:
        raise request_body.invalid_field(f"{pointer}/unique_replace", "this field requires `unique_key`")
    if new.unique_replace is True:
        return fields.ms(new.unique_max_wait_seconds)
    if new.unique_max_wait_seconds is not UNSET:
        where = f"{pointer}/unique_max_wait_seconds"
        raise request_body.invalid_field(where, "this field requires `unique_replace` to be true")
    return None


def _depends_on(new: Any, pointer: str, position: int) -> DependsOn | None:
    if new.depends_on is UNSET:
        if new.on_parent_failure is not UNSET:
            raise request_body.invalid_field(f"{pointer}/on_parent_failure", "this field requires `depends_on`")
        return None
    parents: list[int] = []
    for at, named in enumerate(new.depends_on):
        if isinstance(named, PositionBody):
            if named.position >= position:
                where = f"{pointer}/depends_on/{at}/position"
                raise request_body.invalid_field(where, "a job can only depend on earlier jobs in the same array")
            parents.append(-named.position)
        else:
            parents.append(named)
    on_failure = _ON_FAILURE[0]
    if new.on_parent_failure is not UNSET:
        on_failure = fields.check_one_of(new.on_parent_failure, _ON_FAILURE, f"{pointer}/on_parent_failure")
    return DependsOn(tuple(parents), on_failure) if parents else None


def _check_parents(options: list[Options | None], pointer: str) -> None:
    """Refuse an array whose jobs have too many dependencies in total, at the job that exceeds the limit."""
    counted = 0
    for position, each in enumerate(options):
        if each is not None and each.depends_on is not None:
            counted += len(each.depends_on.parents)
            if counted > constants.ENQUEUE_PARENTS_MAX:
                what = (
                    f"the jobs of one request may have at most {constants.ENQUEUE_PARENTS_MAX:,} dependencies in total"
                )
                raise request_body.invalid_field(f"{pointer}/{position}/depends_on", what)


EnqueuedAnswer = answer_of(models.Enqueued)


class EnqueuedManyAnswer(Struct, omit_defaults=True):
    """The ids of the jobs, in the order of the request.

    duplicates: the positions, from 0, of the jobs that already existed.
    replaced: the positions of the duplicates whose existing job got the new payload and delay.
    other_types: by position, the type that an existing job had, if that is not the type of its duplicate.
    """

    ids: list[fields.Id]
    duplicates: list[fields.Count] = []
    replaced: list[fields.Count] = []
    other_types: dict[str, str] = {}


decode = msgspec.msgpack.Decoder(Refusal | Enqueued).decode
_encode = msgspec.json.Encoder().encode
NO_IDS: Final = _encode(EnqueuedManyAnswer([]))


def answer(enqueued: Enqueued, *, many: bool) -> tuple[int, bytes]:
    """The status and body of the response: 201 if a job was added, and 200 otherwise."""
    status = 201 if len(enqueued.duplicates) < len(enqueued.ids) else 200
    if many:
        others = {str(at): kind for at, kind in enqueued.other_types.items()}
        return status, _encode(EnqueuedManyAnswer(enqueued.ids, enqueued.duplicates, enqueued.replaced, others))
    return status, _encode(
        EnqueuedAnswer(enqueued.ids[0], bool(enqueued.duplicates), bool(enqueued.replaced), enqueued.other_types.get(0))
    )


def template_fields(job: NewJob) -> dict[str, Any]:
    """Return the fields of a schedule's job for a response. A field that the job does not set is None."""
    options = job.options or _NO_OPTIONS
    unique, keys = options.unique or Unique(""), options.group_keys or GroupKeys()
    always = {"queue": job.queue, "type": job.type, "payload": Raw(job.payload), "priority": options.priority}
    is_scope_set = options.shares_key or unique.scope == "queued"
    backoff = options.backoff and fields.backoff_answer(options.backoff)
    cleanup_backoff = options.cleanup_backoff and fields.backoff_answer(options.cleanup_backoff)
    unless_empty = {
        "expires_in_seconds": fields.shown_seconds(options.expires_in_ms),
        "lease_seconds": fields.shown_seconds(options.lease_ms),
        "max_attempts": options.max_attempts,
        "backoff": backoff,
        "unique_key": unique.key,
        "unique_scope": unique.scope if is_scope_set else None,
        "unique_seconds": fields.shown_seconds(unique.window_ms),
        "fairness_key": keys.fairness,
        "shared_limit": keys.shared,
        "limit_weight": keys.weight if keys.shared else None,
        "limit_key": keys.limit,
        "tags": options.tags,
        "order_key": options.order_key,
        "attributes": shown_attributes(options.attributes),
        "on_failure": options.on_failure,
        "cleanup_max_attempts": options.cleanup_max_attempts,
        "cleanup_backoff": cleanup_backoff,
        "cost": options.cost,
    }
    return always | {name: value or None for name, value in unless_empty.items()}
