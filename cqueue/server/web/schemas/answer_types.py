"""Describes answers for the OpenAPI document. Only `cqueue.server.web.serving.openapi` imports this module.

The server's struct of an answer is a subclass of the client's struct, and inherits its annotations. There, a time is a
`datetime` and a payload a value; on the wire they are text and any JSON. `_TYPES` has the types on the wire by the name
of the field, with their ranges and examples.
"""

from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin, get_type_hints

from msgspec import NODEFAULT, UNSET, Struct, UnsetType, defstruct
from msgspec.structs import FieldInfo
from msgspec.structs import fields as fields_of

from cqueue.server.core.types.jobs import Status
from cqueue.server.core.types.operations import NewJob
from cqueue.server.core.types.settings import PushState
from cqueue.server.node.ipc import Index
from cqueue.server.web.schemas import enqueue, fields, schedules, statistics
from cqueue.server.web.schemas.fields import about
from cqueue.server.web.schemas.queues import EVENTS, SettingsAnswer
from cqueue.system.clock import Time


def _like(kind: Any, text: str | None, example: Any, **limits: Any) -> Any:
    return Annotated[kind, about(text, example, **limits)]


_AS_TIME: Final = {"format": "date-time"}
_BY_STATUS: Final = _like(dict[Status, int], "by status", {"QUEUED": 1, "CONCLUDED": 40})
_LIMITED_BY: Final = _like(dict[str, fields.Time | None], None, {"throttled": "2026-01-01T12:00:20.000Z"})
_CANCELLED: Final = _like(int, "how many other jobs were cancelled because they depend on this job", 1, ge=0)
_CONSUMERS: Final = _like(dict[str, int], None, {"mailer-1": 420})
_FAILURE: Final = _like(str, "the id of a failure group", "9f2c0b1d6e5a4f30", pattern="^[0-9a-f]{16}$")
_REASON: Final = _like(str, "why a SCHEDULED job waits", "backing_off")
_SLOT: Final = _like(
    str, "the scheduled run time for which the job was enqueued (RFC 3339)", "2026-01-02T02:00:00.000Z", schema=_AS_TIME
)
_TAGS: Final = _like(dict[str, int], None, {"release:2.41.0": 420})

_PLAIN: Final[dict[Any, Any]] = {
    Time: fields.TimeText,
    int: fields.Count,
    bool: fields.Flag,
    float: fields.ShownSeconds,
}
_TYPES: Final[dict[str, Any]] = {
    **enqueue.TYPES,
    "unique_scope": enqueue.kind_of("unique_scope"),
    **dict.fromkeys(("expires_in_seconds", "lease_seconds", "unique_seconds"), fields.ShownSeconds),
    "backoff": fields.BackoffAnswer,
    "cleanup_backoff": fields.BackoffAnswer,
    "cluster": _like(str, "the name of a cluster, if there are several", "south"),
    "code": _like(str, "the stable name of an error", "lease_lost"),
    "consumer": fields.Consumer,
    "cron": schedules.Cron,
    "depends_on": fields.Id,
    "error": fields.ErrorText,
    "event": fields.EventName,
    "every_seconds": schedules.EverySeconds,
    "failure": _FAILURE,
    "first_failed": fields.Id,
    "refused": _like(str, "the code of an error", "queue_full"),
    "given_up_by": fields.Id,
    "id": fields.Id,
    "index": Index,
    "kept_answers": fields.StepName,
    "repeated_steps": fields.StepName,
    "last_error": fields.ErrorText,
    "lease_token": fields.LeaseToken,
    "missed_max": schedules.MissedMax,
    "name": fields.QueueName,
    "next": fields.Cursor,
    "note": fields.Note,
    "parent_id": fields.Id,
    "pattern": _like(fields.QueueName, "matches names of queues; `*` stands for any characters", "shop-*"),
    "payload": fields.Payload,
    "percent": fields.Percent,
    "queue": fields.QueueName,
    "queues": fields.QueueName,
    "waits_in": fields.QueueName,
    "rate_per_second": _like(float, None, 0, ge=0),
    "result": fields.Result,
    "run_at": fields.TimeText,
    "settings": SettingsAnswer,
    "slot_at": _SLOT,
    "time_zone": schedules.TimeZone,
    "totals": _like(dict[str, int], None, dict.fromkeys(EVENTS, 43)),
    "type": fields.TypeName,
    "other_type": fields.TypeName,
    "waits_for": fields.Id,
    # Where a name means something else:
    "AttentionAnswer.reasons": Annotated[str, fields.one_of(statistics.REASONS)],
    "ChangeAnswer.lease_token": fields.Count,
    "ConsumerAnswer.name": fields.Consumer,
    "CoveredClusterAnswer.problem": _like(str, None, "the cluster does not respond, or has no leader"),
    "ExplanationAnswer.reasons": _like(str, "why the job is not running", "behind"),
    "ExplanationAnswer.busy_with": fields.TypeName,
    "ExplanationAnswer.busy_limit_key": fields.GroupKey,
    "ExplanationAnswer.busy_fairness_key": fields.GroupKey,
    "ExplanationAnswer.held_by": fields.Id,
    "ExplanationAnswer.refusal": _like(str, None, "the quota 'shop-*' of 1000000 bytes is used up"),
    "ExplanationAnswer.parked": fields.ParkedReason,
    "ExplanationAnswer.paused_queues": fields.QueueName,
    "ExplanationAnswer.unset_limit": fields.LimitName,
    "LocationAnswer.frames": fields.Frames,
    "LocationAnswer.age_seconds": fields.ShownSeconds,
    "FailingChildAnswer.error": _like(str, None, "order 4711 not found"),
    "ExplanationAnswer.reason": _like(str, "what a job that is asleep certainly waits for", "answer"),
    "JobAnswer.reason": _REASON,
    "NodeAnswer.reason": _REASON,
    "FailedNowAnswer.consumers": _CONSUMERS,
    "FailedNowAnswer.tags": _TAGS,
    "FailingAnswer.consumers": _CONSUMERS,
    "FailingAnswer.error": _like(str, None, "order 4711 not found"),
    "FailingAnswer.per_second": _like(float, None, 1.7, ge=0),
    "FailingAnswer.ratio": _like(float, None, 0.98, gt=0, le=1),
    "FailingAnswer.tags": _TAGS,
    "FailureAnswer.error": _like(str, "the summary line of the newest error", "order 4711 not found"),
    "FailureAnswer.id": _FAILURE,
    "FailureAnswer.jobs": fields.Id,
    "StatisticsHistoryAnswer.range": _like(str, None, "hour"),
    "JobAnswer.cancelled_dependents": _CANCELLED,
    "JobAnswer.cleanup_id": fields.Id,
    "JobAnswer.cleanup_of": fields.Id,
    "JobAnswer.cost": fields.Cost,
    "JobAnswer.dead_letter_source": _like(fields.QueueName, "the queue that this dead letter came from", "mail"),
    "JobAnswer.enqueued": fields.Id,
    "JobAnswer.excused_steps": fields.StepName,
    "JobAnswer.last_error": _like(
        str, "the summary line of the job's newest error; empty if the error has no text", "ValueError: no address"
    ),
    "JobAnswer.on_failure": fields.TypeName,
    "JobAnswer.own_values": _like(str, None, "max_attempts"),
    "JobAnswer.skipped_children": fields.Count,
    "JobAnswer.repeated_answers": fields.Count,
    "JobAnswer.successor_id": fields.Id,
    "JobAnswer.waiting_for": fields.StepName,
    "KeyAnswer.key": fields.GroupKey,
    "LimitAnswer.name": fields.LimitName,
    "LineAnswer.text": _like(str, None, "page 1 of 3"),
    "NearLimitAnswer.limit": _like(str, "which limit; docs/reference/operations.md lists them", "jobs"),
    "NearLimitAnswer.largest": _like(dict[str, int], "bytes by queue", {"mail": 4096}),
    "ParkingAnswer.reason": fields.ParkedReason,
    "QuotaAnswer.warnings": _like(str, None, "the quotas with their margins add up to more than the cluster holds"),
    "PushAnswer.state": _like(PushState, None, "taking"),
    "QueueAnswer.jobs": _BY_STATUS,
    "QueueAnswer.limited_by": _LIMITED_BY,
    "AttentionAnswer.limited_by": _LIMITED_BY,
    "QueueAnswer.rates": _like(dict[str, float], None, dict.fromkeys(EVENTS, 0.35)),
    "ResultAnswer.cancelled_dependents": _CANCELLED,
    "ResultAnswer.enqueued": fields.Id,
    "ResultAnswer.skipped_children": fields.Count,
    "ResultAnswer.repeated_answers": fields.Count,
    "ScheduleAnswer.next": _SLOT,
    "SeriesAnswer.queue": fields.QueueName | None | UnsetType,
    "SeriesAnswer.type": fields.TypeName | None | UnsetType,
    "SkippedAnswer.why": Annotated[str, fields.one_of(("missed", "overlap"))],
    "StatsAnswer.jobs": _BY_STATUS,
    "StatusAnswer.summary": _like(str, None, "Paused: mail"),
    "StatusAnswer.notes": _like(str, None, "The feature level is held at 9 of 10 by --hold-level"),
    "StatusProblemAnswer.advice": _like(str, None, "Resume the queue when the pause is no longer needed."),
    "StatusProblemAnswer.code": _like(str, None, "queue_paused"),
    "StatusProblemAnswer.command": _like(str, None, "cqueue resume mail"),
    "StatusProblemAnswer.jobs": _like(dict[str, list[str]], None, {"queue": ["mail"]}),
    "StatusProblemAnswer.message": _like(str, None, "3 jobs are waiting, and the queue is paused."),
    "StatusProblemAnswer.scope": _like(str, None, "queue"),
    "StatusProblemAnswer.subject": _like(str, None, "mail"),
    "StatusProblemAnswer.type": fields.TypeName,
    "StepAnswer.name": _like(str, "a step's name; later outcomes of the same step end in `#2`, `#3`, etc.", "approval"),
    "StepAnswer.message_id": fields.MessageId,
    "OpenStepAnswer.name": fields.StepName,
    "StepErrorAnswer.error": fields.StepValue,
    "StepErrorAnswer.name": fields.StepName,
    "TriesAnswer.step": fields.StepName,
    "TriesAnswer.error": _like(str, None, "order 4711 not found"),
    "WaitAnswer.names": fields.StepName,
    "StepAnswer.value": fields.StepValue,
    "StatsAnswer.queues": _like(
        dict[str, dict[Status, int]], "job counts by queue and status", {"mail": {"QUEUED": 1}}
    ),
}
_TYPES["ScheduleAnswer.job"] = defstruct(
    "TemplateAnswer",
    [
        (name, _TYPES[name]) if name in {"queue", "type", "payload"} else (name, _TYPES[name] | UnsetType, UNSET)
        for name in enqueue.template_fields(NewJob("", b""))
    ],
    namespace={
        "__doc__": "The job that is enqueued for each scheduled run. Omitted fields follow the settings of its queue."
    },
)
_REQUIRED: Final = frozenset(("StatsAnswer.totals",))
"""Fields that answers always have, although the client's public model may be built without them."""
_NULLABLE: Final = frozenset(
    (
        "ChangeAnswer.consumer",
        "ChangeAnswer.error",
        "ErrorAnswer.consumer",
        "ErrorAnswer.error",
        "ExplanationAnswer.until",
        "ProgressAnswer.note",
        "ProgressAnswer.percent",
        "ResultAnswer.code",
        "ResultAnswer.status",
    )
)
"""Fields that the OpenAPI document allows to be null, although today's nodes omit them instead."""


def on_wire(kind: Any, name: str = "", struct: str = "") -> Any:
    """Return the type that describes `kind` in JSON. `name` and `struct` identify the field that has this type."""
    origin, parts = get_origin(kind), get_args(kind)
    if (origin is Annotated and kind != Time) or kind in {None, NoneType, UnsetType}:
        return kind
    if origin in {Union, UnionType}:
        return Union[tuple([on_wire(part, name, struct) for part in parts])]  # noqa: UP007
    if origin in {tuple, list} or (origin is dict and isinstance(parts[1], type(Struct))):
        item: Any = on_wire(parts[1] if origin is dict else parts[0], name, struct)
        return dict[str, item] if origin is dict else list[item]
    if isinstance(kind, type) and issubclass(kind, Struct):
        if not kind.__module__.startswith("cqueue.client."):
            return _struct(kind)
        for answer in kind.__subclasses__():  # The routes have imported the server's subclass by now.
            if answer.__module__.startswith("cqueue.server.web."):
                return _struct(answer)
    return _TYPES.get(f"{struct}.{name}") or _TYPES.get(name) or _PLAIN.get(kind, kind)


@cache
def _struct(answer: type[Struct]) -> Any:
    """Make a copy of an answer struct whose fields have their JSON types. Other structs are returned unchanged."""
    if not (answer.__module__.startswith("cqueue.server.web.schemas.") and answer.__name__.endswith("Answer")):
        return answer
    hints = get_type_hints(answer, include_extras=True)
    made = [_field(answer.__name__, each, hints[each.name]) for each in fields_of(answer)]
    doc = {"__doc__": (answer.__doc__ or "").replace("None", "null")}
    return defstruct(answer.__name__, made, module=answer.__module__, namespace=doc, kw_only=True)


def _field(struct: str, field: FieldInfo, hint: Any) -> tuple[str, Any] | tuple[str, Any, Any]:
    """A field for `defstruct`. Fields that are omitted when they are None are never null."""
    kind = on_wire(hint, field.name, struct)
    default = field.default if field.default_factory is NODEFAULT else field.default_factory()
    if f"{struct}.{field.name}" in _REQUIRED or default is NODEFAULT:
        return field.name, kind
    if default is None and f"{struct}.{field.name}" not in _NULLABLE:
        default = UNSET
        if get_origin(kind) in {Union, UnionType}:
            kind = Union[tuple([part for part in get_args(kind) if part is not NoneType])]  # noqa: UP007
    if default is UNSET or struct == "JobAnswer":  # A job's response omits each field that has its default.
        return field.name, kind | UnsetType, UNSET
    return field.name, kind, default
