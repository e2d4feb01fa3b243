"""Requests and responses about queues, their push targets (webhooks), and limits that several queues share.

The settings of a queue follow from the table in `types.settings.QueueSettings`. Only those that are neither a
number nor a flag are described here.
"""

import re
from base64 import b64decode
from collections.abc import Callable
from typing import Annotated, Any, Final, NamedTuple, get_args
from urllib.parse import urlsplit

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType, defstruct

from cqueue.client import models
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import WAITING
from cqueue.server.core.types.operations import SetLimit, SetQueue
from cqueue.server.core.types.results import Accepted, Limits, LimitState, QueueHealth, Queues, QueueState, Refusal
from cqueue.server.core.types.settings import (
    COUNT_MAX,
    RATE_MAX,
    RETRY_DEFAULTS,
    SETTABLE,
    FairnessBy,
    LimitSettings,
    QueueSettings,
    RetrySetting,
)
from cqueue.server.web.auth.push_hosts import Forbidden, PushHosts
from cqueue.server.web.http import request_body
from cqueue.server.web.schemas import fields
from cqueue.server.web.schemas.fields import about, answer_of, shown_seconds, shown_time, time_if

# -- push targets -----------------------------------------------------------------------------------


URL_CHARS_MAX: Final = 2_048
SECRET_BYTES_MIN: Final = 24
SECRET_BYTES_MAX: Final = 64
"""The size range of a secret that signs pushed jobs. Source: Standard Webhooks 1.0.0, "Signature scheme"."""

_URL: Final = r"https?://(?:[A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?(?:[/?][!-~]*)?"
_SECRET: Final = r"whsec_[A-Za-z0-9+/]{32,86}={0,2}"  # noqa: S105 - a pattern, not a secret

_Url = Annotated[
    str,
    about(
        "the URL that jobs are pushed to; empty disables pushing",
        "",
        {"pattern": rf"^({_URL})?$"},
        max_length=URL_CHARS_MAX,
    ),
]
_Secret = Annotated[
    str,
    about(
        "the secret that signs pushed jobs",
        "whsec_ojayVsdXdLHZ69nivUNkBikhg8Oe6HAB",
        {"pattern": f"^{_SECRET}$", "writeOnly": True},
    ),
]


PushAnswer = answer_of(models.Push)


def target_of(url: str | UnsetType, secret: str | UnsetType, hosts: PushHosts) -> tuple[str | None, str | None]:
    """Check the fields `push_url` and `push_secret`.

    A new URL requires a new secret, and removing the URL removes the secret.
    """
    if secret is not UNSET:
        _check_secret(secret)
    if url is UNSET:
        return None, None if secret is UNSET else secret
    if not url:
        return "", ""
    _check_url(url, hosts)
    if secret is UNSET:
        raise request_body.invalid_field("/push_secret", "the field is required when `push_url` is set")
    return url, secret


def _check_url(url: str, hosts: PushHosts) -> None:
    if re.fullmatch(_URL, url) is None or "\\" in url or "#" in url:
        raise request_body.invalid_field(
            "/push_url", "expected an https:// or http:// URL with a host and an optional path"
        )
    try:
        parts = urlsplit(url)
        if parts.port == 0:
            raise request_body.invalid_field("/push_url", "0 is not a valid port")
        hosts.check(parts.hostname or "")
    except (ValueError, Forbidden) as error:
        raise request_body.invalid_field("/push_url", str(error)) from error


def _check_secret(secret: str) -> None:
    try:
        key = b64decode(secret.removeprefix("whsec_")) if re.fullmatch(_SECRET, secret) else b""
    except ValueError:
        key = b""
    if not SECRET_BYTES_MIN <= len(key) <= SECRET_BYTES_MAX:
        why = (
            f"expected whsec_ followed by the Base64 encoding of {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} random bytes"
        )
        raise request_body.invalid_field("/push_secret", why)


# -- settings ---------------------------------------------------------------------------------------


SQS_LABEL: Final = "aws:"
"""The prefix of the queue labels that store SQS attributes; see `cqueue.server.web.sqs.queue_attributes`."""


class Setting(NamedTuple):
    """How one queue setting appears in the HTTP API.

    in_core: the setting's name in `QueueSettings`.
    taken, shown: its types in requests and in responses; `shown` is None if responses never have it.
    to_core: converts a value of a request, and takes its JSON pointer for errors.
    from_core: converts a stored value for a response.
    """

    in_core: str
    taken: Any
    shown: Any
    to_core: Callable[[Any, str], Any]
    from_core: Callable[[Any], Any]


def _same(value: Any, _pointer: str = "") -> Any:
    return value


def _numbers_by(
    what: str, chars_max: int, allowed: range, count_max: int, example: dict[str, int]
) -> tuple[Any, Any, Callable[[dict[str, int], str], dict[str, int]], Callable[[Any], Any]]:
    """Make the types and converters of a `Setting` that maps names to integers. Errors call such a name `what`."""
    schema = {
        "propertyNames": {"minLength": 1, "maxLength": chars_max},
        "additionalProperties": {"type": "integer", "minimum": allowed[0], "maximum": allowed[-1]},
    }
    kind = Annotated[dict[str, int], about(None, example, schema, max_length=count_max)]

    def check(numbers: dict[str, int], pointer: str) -> dict[str, int]:
        for name, number in numbers.items():
            place = f"{pointer}/{request_body.step(name)}"
            if not 1 <= len(name) <= chars_max:
                raise request_body.invalid_field(place, f"a {what} must have 1 to {chars_max} characters")
            fields.check_printable(name, place)
            if number not in allowed:
                raise request_body.invalid_field(place, f"expected a whole number from {allowed[0]} to {allowed[-1]}")
        return numbers

    return kind, kind, check, _same


def _dead_letter_queue(name: str, pointer: str) -> str:
    return fields.check_queue(name, pointer) if name else ""


def _fairness_by(word: str, pointer: str) -> str:
    allowed: tuple[str, ...] = get_args(FairnessBy)
    return fields.check_one_of(word, allowed, pointer)


def _labels(labels: dict[str, str | None], pointer: str) -> dict[str, str | None]:
    for name in labels:
        place = f"{pointer}/{request_body.step(name)}"
        if not 1 <= len(name) <= constants.LABEL_NAME_CHARS_MAX or not name.isprintable():
            raise request_body.invalid_field(
                place, f"the name must have 1 to {constants.LABEL_NAME_CHARS_MAX} printable characters"
            )
        if name.startswith(SQS_LABEL):
            raise request_body.invalid_field(
                place, f"labels that start with {SQS_LABEL} are reserved for the queue attributes of the SQS API"
            )
    if sum(len(name) + len(text) for name, text in labels.items() if text is not None) > constants.LABELS_CHARS_MAX:
        raise request_body.invalid_field(pointer, f"the labels exceed {constants.LABELS_CHARS_MAX} characters in total")
    return labels


_PRIORITIES: Final = _numbers_by(
    "type",
    constants.TYPE_CHARS_MAX,
    range(constants.PRIORITY_MAX + 1),
    constants.QUEUE_PRIORITIES_MAX,
    constants.PRIORITY_BY_TYPE,
)
_WEIGHTS: Final = _numbers_by(
    "key",
    constants.FAIRNESS_KEY_CHARS_MAX,
    range(1, constants.WEIGHT_MAX + 1),
    constants.FAIRNESS_WEIGHTS_MAX,
    {"customer-7": 3},
)
_QUEUE: Final = Annotated[str, Meta(max_length=constants.QUEUE_CHARS_MAX, examples=["mail-dead"])]
_FAIRNESS_BY: Final = Annotated[str, fields.one_of(get_args(FairnessBy))]
_LABEL_NAMES: Final = {"minLength": 1, "maxLength": constants.LABEL_NAME_CHARS_MAX, "pattern": fields.PRINTABLE}


def _labels_of(kind: Any, names: dict[str, Any]) -> Any:
    return Annotated[kind, about(None, {"team": "mail"}, {"propertyNames": names}, max_length=constants.LABELS_MAX)]


_NEW_LABELS: Final = _labels_of(
    dict[str, Annotated[str, Meta(max_length=constants.LABEL_CHARS_MAX)] | None],
    {**_LABEL_NAMES, "not": {"pattern": f"^{SQS_LABEL}"}},
)
_OTHERS: Final = {
    "backoff": Setting("backoff", fields.BackoffBody, fields.BackoffAnswer, fields.backoff_of, fields.backoff_answer),
    "priorities": Setting("priorities", *_PRIORITIES),
    "fairness_weights": Setting("fairness_weights", *_WEIGHTS),
    "fairness_by": Setting("fairness_by", _FAIRNESS_BY, _FAIRNESS_BY, _fairness_by, _same),
    "push_url": Setting("push_url", _Url, _Url, _same, _same),
    "push_secret": Setting("push_secret", _Secret, None, _same, _same),
    "dead_letter_queue": Setting("dead_letter_queue", _QUEUE, _QUEUE, _dead_letter_queue, _same),
    "labels": Setting("labels", _NEW_LABELS, _labels_of(dict[str, str], _LABEL_NAMES), _labels, _same),
}


def _setting(each: msgspec.structs.FieldInfo) -> tuple[str, Setting]:
    """Return the HTTP name and the `Setting` for one field of `QueueSettings`."""
    given = each.type.__metadata__[-1]
    text, low, high = Meta(description=given.description), given.extra["low"], given.extra["high"]
    if each.name in _OTHERS:
        other = _OTHERS[each.name]
        is_struct = each.name == "backoff"  # whose own description stands in the OpenAPI document
        if is_struct:
            return each.name, other
        taken, shown = (None if kind is None else Annotated[kind, text] for kind in (other.taken, other.shown))
        return each.name, other._replace(taken=taken, shown=shown)
    if isinstance(each.default, bool):
        flag = Annotated[bool, text, Meta(examples=[True])]
        return each.name, Setting(each.name, flag, flag, _same, _same)
    stem, _, unit = each.name.rpartition("_")
    if unit not in {"ms", "milli"}:
        number = Annotated[int, text, Meta(ge=low, le=high, examples=[each.default])]
        return each.name, Setting(each.name, number, number, _same, _same)
    example = Meta(examples=[fields.shown_seconds(each.default)])
    taken = Annotated[int if low else float, text, example, Meta(ge=low, le=high)]
    shown = Annotated[float, text, example, Meta(ge=0)]
    name = f"{stem}_{'seconds' if unit == 'ms' else 'per_second'}"
    return name, Setting(each.name, taken, shown, fields.thousandths, fields.shown_seconds)


SETTINGS: Final = dict(_setting(each) for each in SETTABLE)
"""{name over HTTP: setting}, in the order of the responses."""


def _taken(name: str) -> Any:
    """The type of a setting in a request. `null` unsets a retry setting."""
    kind = SETTINGS[name].taken | UnsetType
    return kind | None if name in RETRY_DEFAULTS else kind


QueueBody = defstruct(
    "QueueBody",
    [(name, _taken(name), UNSET) for name in SETTINGS],
    module=__name__,
    namespace={"__doc__": "Settings to change; omitted ones keep their value."},
    forbid_unknown_fields=True,
)
_SHOWN_TYPES: Final = {name: setting.shown for name, setting in SETTINGS.items() if setting.shown is not None}
SettingsAnswer = defstruct(
    "SettingsAnswer",
    [(name, shown) for name, shown in _SHOWN_TYPES.items() if name != "paused"],
    module=__name__,
    namespace={"__doc__": "The settings of a queue."},
)
_SHOWN: Final = [SETTINGS[name] for name in SettingsAnswer.__struct_fields__]
_decode_body = msgspec.json.Decoder(QueueBody).decode


def set_queue_of(data: bytes, queue: str, hosts: PushHosts) -> SetQueue:
    """Decode a request body to the operation that changes `queue`. `hosts` limits where `push_url` may point."""
    body: Any = request_body.decode(_decode_body, data)
    url, secret = target_of(body.push_url, body.push_secret, hosts)
    if body.dead_letter_queue == queue:
        raise request_body.invalid_field("/dead_letter_queue", "a queue cannot be its own dead-letter queue")
    changes = {}
    for name, setting in SETTINGS.items():
        value = getattr(body, name)
        if value is not UNSET and value is not None:
            changes[setting.in_core] = setting.to_core(value, f"/{name}")
    unset = {name: default for name, default in RETRY_DEFAULTS.items() if getattr(body, name) is None}
    target = {"push_url": url, "push_secret": secret}
    return SetQueue(queue, **changes | unset | target, set_to_default=defaults_among(changes))


def defaults_among(changes: dict[str, Any]) -> tuple[RetrySetting, ...]:
    """The retry settings that a client sets to their default values with these changes."""
    return tuple(sorted([name for name, default in RETRY_DEFAULTS.items() if changes.get(name) == default]))


def settings_answer(settings: QueueSettings) -> Any:
    """Convert the settings for a response."""
    return SettingsAnswer(*(setting.from_core(getattr(settings, setting.in_core)) for setting in _SHOWN))


# -- state ------------------------------------------------------------------------------------------


EVENTS: Final[dict[str, tuple[str, ...]]] = {
    "enqueued": ("enqueue",),
    "dequeued": ("hand_out",),
    "concluded": ("conclude",),
    "failed": ("retry", "retry_now", "give_up"),
    "released": ("release", "release_later"),
    "leases_lost": ("lose_lease", "lose_last_lease"),
    "died": ("give_up", "lose_last_lease"),
    "cancelled": ("cancel",),
    "expired": ("expire",),
    "redriven": ("redrive",),
}
"""The counters in `totals` and `rates`, and the events that each one counts."""


QueueAnswer = answer_of(models.Queue)
QueuesAnswer = answer_of(models.QueuePage, "QueuesAnswer")


decode_queue = msgspec.msgpack.Decoder(Refusal | QueueState).decode
decode_queues = msgspec.msgpack.Decoder(Refusal | Queues).decode
decode_dropped = msgspec.msgpack.Decoder(Refusal | Accepted).decode
_encode = msgspec.json.Encoder().encode


def queue_json(state: QueueState) -> bytes:
    """One queue."""
    return _encode(_queue_answer(state))


def queues_json(queues: list[QueueState], cursor: str | None) -> bytes:
    """One page of queues."""
    return _encode(QueuesAnswer(tuple(map(_queue_answer, queues)), cursor))


def _queue_answer(state: QueueState) -> models.Queue:
    note = state.push
    push = None if note is None else PushAnswer(note.state, time_if(note.until_ms), note.error, time_if(note.error_ms))
    depth = sum(count for status, count in state.counts.items() if status in WAITING)
    rates = {name: round(_count(state.recent, name) * 1000 / state.recent_ms, 3) for name in EVENTS}
    unset = [name for name in RETRY_DEFAULTS if not state.settings.is_set(name)]
    return QueueAnswer(
        name=state.queue,
        paused=state.settings.paused,
        settings=settings_answer(state.settings),
        jobs=state.counts,
        depth=depth,
        totals=totals_of(state.totals),
        rates=rates,
        oldest_created_at=time_if(state.oldest_ms),
        oldest_age_seconds=shown_seconds(state.now_ms - state.ready_ms) if state.ready_ms else None,
        push=push,
        bytes=state.bytes,
        cost_rate=round(max(state.recent.get("cost", 0), 0) * 1000 / state.recent_ms, 3) or 0,
        limited_by=limited_by(state),
        runnable=state.runnable,
        unset=tuple(unset),
    )


def limited_by(state: QueueState | QueueHealth) -> dict[str, Any]:
    """The limits that hold back the oldest ready job of a queue, each with its end if that is known."""
    return {reason: shown_time(end_ms) if end_ms else None for reason, end_ms in state.limited_by.items()}


def totals_of(by_event: dict[str, int]) -> dict[str, int]:
    """Convert event counts to the counters of a response."""
    return {name: _count(by_event, name) for name in EVENTS}


def _count(by_event: dict[str, int], name: str) -> int:
    return sum(by_event.get(event, 0) for event in EVENTS[name])


# -- shared limits ----------------------------------------------------------------------------------


class LimitBody(Struct, forbid_unknown_fields=True):
    """All settings of a limit that several queues share; they replace the previous settings.

    `max_in_progress` and the rate count units, of which each job uses its `limit_weight`. 0 means no limit.
    """

    max_in_progress: Annotated[int, about(None, 0, ge=0, le=COUNT_MAX)] = 0
    rate_per_second: Annotated[float, about(None, 0, ge=0, le=RATE_MAX)] = 0
    rate_burst: Annotated[int, about(None, 0, ge=0, le=RATE_MAX)] = 0
    cost_per_second: Annotated[float, about(None, 0, ge=0, le=constants.COST_MAX)] = 0
    cost_burst: Annotated[int, about(None, 0, ge=0, le=constants.COST_MAX)] = 0
    consumers_adjust: fields.Flag = False


_decode_limit_body = msgspec.json.Decoder(LimitBody).decode


def set_limit_of(data: bytes, limit: str) -> SetLimit:
    """Decode a request body to the operation that creates or replaces the shared limit named `limit`."""
    body = request_body.decode(_decode_limit_body, data)
    rate_milli = fields.thousandths(body.rate_per_second, "/rate_per_second")
    cost = fields.thousandths(body.cost_per_second, "/cost_per_second"), body.cost_burst, body.consumers_adjust
    return SetLimit(limit, LimitSettings(body.max_in_progress, rate_milli, body.rate_burst, *cost))


def shared_limit_of(
    limit: str | UnsetType, weight: int | UnsetType, limit_key: str | UnsetType, pointer: str
) -> tuple[str, int]:
    """Check and return a job's `shared_limit` and `limit_weight`. Return ("", 1) if the job has no shared limit."""
    if limit is UNSET:
        if weight is not UNSET:
            raise request_body.invalid_field(f"{pointer}/limit_weight", "this field requires `shared_limit`")
        return "", 1
    if limit_key is not UNSET:
        raise request_body.invalid_field(
            f"{pointer}/shared_limit", "cannot be combined with `limit_key`; send only one of them"
        )
    return fields.check_queue(limit, f"{pointer}/shared_limit"), 1 if weight is UNSET else weight


LimitAnswer = answer_of(models.Limit)
LimitsAnswer = answer_of(models.LimitPage, "LimitsAnswer")


decode_limit = msgspec.msgpack.Decoder(Refusal | LimitState).decode
decode_limits = msgspec.msgpack.Decoder(Refusal | Limits).decode


def limit_json(state: LimitState) -> bytes:
    """One limit."""
    return _encode(limit_answer(state))


def limits_json(states: list[LimitState], cursor: str | None) -> bytes:
    """One page of limits."""
    return _encode(LimitsAnswer(tuple(map(limit_answer, states)), cursor))


def limit_answer(state: LimitState) -> models.Limit:
    """A shared limit for a response."""
    settings = state.settings
    return LimitAnswer(
        name=state.limit,
        max_in_progress=settings.max_in_progress,
        rate_per_second=settings.rate_milli / 1_000,
        rate_burst=settings.rate_burst,
        in_use=state.in_use,
        waiting_until=time_if(state.until_ms),
        unset=not state.is_set,
        cost_per_second=settings.cost_milli / 1_000 or 0,
        cost_burst=settings.cost_burst,
        consumers_adjust=settings.consumers_adjust,
    )
