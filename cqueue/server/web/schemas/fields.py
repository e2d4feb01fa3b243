"""Field types that several schemas share, and the checks that a type cannot express.

Refusals name the field with a JSON pointer. Pointers are built only on errors and for large values, to keep batches of
1,000 jobs fast.
"""

import binascii
import re
from collections.abc import Callable, Collection, Iterable
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from time import time_ns
from typing import Annotated, Any, Final, Literal, get_args

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType, defstruct

from cqueue.server.core.types import constants, jobs
from cqueue.server.core.types.jobs import BACKOFF_DEFAULT, Backoff
from cqueue.server.web.http import request_body
from cqueue.server.web.http.spellings import NullableBody
from cqueue.system import clock
from cqueue.text.formatting import PLAIN_TEXT, is_plain_text

ID_MAX: Final = 2**63 - 1
WAIT_S_MAX: Final = 60
RUN_AT_MAX: Final = datetime(9999, 1, 1, tzinfo=UTC)
"""`run_at` must be before this."""
SECONDS_MIN: Final = 0.001
"""The minimum of durations that must not be 0: time is counted in milliseconds."""

LEASE_S_MIN: Final = constants.LEASE_MS_MIN // 1000
LEASE_S_MAX: Final = constants.LEASE_MS_MAX // 1000
DELAY_S_MAX: Final = constants.DELAY_MS_MAX // 1000

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MS: Final = timedelta(milliseconds=1)
_LAST_S: Final = int(datetime.max.replace(tzinfo=UTC, microsecond=0).timestamp())
"""The last second with a year of four digits. Times that are computed from others may be later."""


_CONTROLS: Final = r"\x00-\x1f\x7f-\x9f"
"""The control characters, which patterns exclude. No portable pattern covers the rest of `str.isprintable`."""
PRINTABLE: Final = rf"^[^{_CONTROLS}]*$"
_TIME: Final = "2026-01-02T03:04:05.678Z"


def about(text: str | None, example: Any, schema: dict[str, Any] | None = None, **limits: Any) -> Meta:
    """Annotate a field type with its OpenAPI description and example, and the limits that requests must keep.

    `schema` is added to the type's JSON schema. `limits` are arguments of `msgspec.Meta`.
    """
    return Meta(description=text, examples=[example], extra_json_schema=schema, **limits)


def printable(chars_max: int, text: str, example: str) -> Meta:
    """Annotate a text of 1 to `chars_max` characters. Callers must still call `check_printable` or `check_key`."""
    return about(text, example, {"pattern": PRINTABLE}, min_length=1, max_length=chars_max)


def one_of(words: Iterable[str]) -> Meta:
    """Document the allowed values of a text. `check_one_of` enforces them, with a clearer error than msgspec's."""
    return Meta(extra_json_schema={"enum": [*words]})


Id = Annotated[int, about("a job's id", 1, ge=1, le=ID_MAX)]
LeaseToken = Annotated[
    int, about("the fencing token of this delivery; proves that the lease is still valid", 1, ge=1, le=ID_MAX)
]
Priority = Annotated[int, about("the priority; 0 is delivered first", 500, ge=0, le=constants.PRIORITY_MAX)]
Attempts = Annotated[int, about("the maximum number of attempts", 5, ge=1, le=constants.ATTEMPTS_MAX_MAX)]
LeaseSeconds = Annotated[int, about("how long a job is leased", 300, ge=LEASE_S_MIN, le=LEASE_S_MAX)]
Seconds = Annotated[float, about(None, 30, ge=0, le=DELAY_S_MAX)]
Delay = Annotated[float, about("seconds from now; a negative number means now", 30, le=DELAY_S_MAX)]
SecondsAboveZero = Annotated[float, about(None, 3600, ge=SECONDS_MIN, le=DELAY_S_MAX)]
Cost = Annotated[
    int, about("a cost, in the unit of the cost limits, such as tokens", 1_200, ge=0, le=constants.COST_MAX)
]
RunSeconds = Annotated[float, about("how long the handler ran under this lease", 0.05, ge=0, le=DELAY_S_MAX)]
WaitSeconds = Annotated[float, about("seconds to wait", 20, ge=0, le=WAIT_S_MAX)]
Percent = Annotated[int, about(None, 40, ge=0, le=100)]
Time = Annotated[clock.Time, about("RFC 3339 with an offset", _TIME, tz=True)]
TypeName = Annotated[str, printable(constants.TYPE_CHARS_MAX, "printable", "receipt")]
QueueName = Annotated[
    str,
    about(
        "printable characters except `/`; must not start with `$`, or be `.` or `..`",
        "mail",
        {"pattern": rf"^[^{_CONTROLS}/$][^{_CONTROLS}/]*$"},
        min_length=1,
        max_length=constants.QUEUE_CHARS_MAX,
    ),
]
TypeNames = Annotated[list[TypeName], Meta(min_length=1, max_length=constants.DEQUEUE_NAMES_MAX)]
Tags = Annotated[
    dict[str, str],
    about(
        f"{PLAIN_TEXT}; tag names must not contain `:`",
        {"shop": "north"},
        {
            "propertyNames": {"minLength": 1, "maxLength": constants.TAG_CHARS_MAX, "pattern": rf"^[^{_CONTROLS}:]*$"},
            "additionalProperties": {"type": "string", "maxLength": constants.TAG_CHARS_MAX, "pattern": PRINTABLE},
        },
        max_length=constants.TAGS_MAX,
    ),
]
LimitName = Annotated[QueueName, about("the name of a limit that jobs of several queues share", "payment-api")]
SearchText = Annotated[
    str,
    about(
        "text to search for in payloads and errors, case-insensitive",
        "order 4711",
        min_length=1,
        max_length=constants.SEARCH_CHARS_MAX,
    ),
]
ConsumerName = Annotated[str, printable(constants.CONSUMER_CHARS_MAX, "the job's most recent consumer", "mailer-1")]
TagValue = Annotated[
    str,
    about("a value to look for in all tags", "north", {"pattern": PRINTABLE}, max_length=constants.TAG_CHARS_MAX),
]
FailureId = Annotated[
    str, about("the failure group of the job's newest error", "9f2c4b7d1e0a8356", pattern="^[0-9a-f]{16}$")
]
StepName = Annotated[str, printable(constants.STEP_CHARS_MAX, "the name of a step", "approval")]
MessageId = Annotated[
    str, printable(constants.MESSAGE_ID_CHARS_MAX, "makes the answer a message, which counts once for this id", "m-17")
]
UniqueKey = Annotated[str, printable(constants.UNIQUE_KEY_CHARS_MAX, PLAIN_TEXT, "receipt-1017")]
GroupKey = Annotated[str, printable(constants.FAIRNESS_KEY_CHARS_MAX, PLAIN_TEXT, "customer-17")]
StepValue = Annotated[Raw, about("any JSON value", True)]
ErrorText = Annotated[str, about("what went wrong", "connection refused")]
Frames = Annotated[
    str, about("files, lines and functions", '  File "/app/tasks.py", line 12, in charge', max_length=10_000)
]
Note = Annotated[str, about("a progress note", "resizing", max_length=constants.NOTE_CHARS_MAX)]
ParkedReason = Annotated[
    str,
    about(
        "why the consumer's code cannot continue the job",
        "the value of the step charge does not fit its type",
        min_length=1,
        max_length=constants.NOTE_CHARS_MAX,
    ),
]
Payload = Annotated[Raw, about("any JSON value", {"to": "ada@example.org"})]
Result = Annotated[Raw, about("any JSON value", {"sent": True})]
Chunk = Annotated[Raw, about("any JSON value", "Hello")]
POSITION: Final = r"^([0-9]{1,15})\.([0-9]{1,9})(\.cut)?$"
OutputPosition = Annotated[str, about("the `position` of an output event", "1798000000000.8", pattern=POSITION)]
Flag = Annotated[bool, about(None, True)]
Cursor = Annotated[str, about("the pagination cursor: the `next` value of the previous page", "MTAw")]
EventId = Annotated[
    str,
    about(
        "`<log index>.<position>` of an event; 0.0 starts with the oldest event",
        "17.2",
        pattern=r"^[0-9]{1,18}\.[0-9]{1,9}$",
    ),
]

# Only in responses:
TimeText = Annotated[str, about("RFC 3339", _TIME, {"format": "date-time"})]
Count = Annotated[int, about("a count", 1, ge=0)]
ShownSeconds = Annotated[float, about("seconds", 300, ge=0)]
Consumer = Annotated[str, about("its `Consumer-Id`", "mailer-1")]
EventName = Annotated[str, about("what happened", "hand_out")]
JobPath = Annotated[
    str, about("the path of the job, if a single job was enqueued", "/jobs/1", pattern="^/jobs/[1-9][0-9]*$")
]
Waited = Annotated[str, about("the time limit applied to the wait, in seconds", "wait=20", pattern="^wait=[0-9]+$")]
FileName = Annotated[str, about(None, 'attachment; filename="cqueue-1234.backup"')]


def given(*names: str) -> dict[str, Any]:
    """The JSON schema of an object in which all these fields have a value other than null."""
    return {"required": [*names], "properties": {name: {"not": {"type": "null"}} for name in names}}


def not_both(*pairs: tuple[str, str], needs: dict[str, list[str]] | None = None) -> Meta:
    """Schema annotation for a struct: pairs of fields that exclude each other, and {field: fields it requires}."""
    exclude = {"not": {"anyOf": [given(*pair) for pair in pairs]}}
    # The keyword `dependentRequired` would also apply to a field that is null.
    return Meta(extra_json_schema=exclude | ({"x-requires": needs} if needs else {}))


def answer_of[Model: Struct](model: type[Model], name: str = "") -> type[Model]:
    """Derive a response struct from a model of the Python client. It omits fields that have their default."""
    answer: type[Model] = defstruct(  # type: ignore[assignment]
        name or f"{model.__name__}Answer",
        (),
        bases=(model,),
        module=__name__,
        namespace={"__doc__": model.__doc__},
        frozen=True,
        omit_defaults=True,
    )
    return answer


def ms(seconds: float | UnsetType) -> int:
    """Convert seconds to milliseconds; 0 if the field is not given."""
    return 0 if seconds is UNSET else round(seconds * 1000)


def delay_ms(seconds: float | UnsetType) -> int:
    """Convert a `Delay` to milliseconds. A delay that is computed from a past time is negative, and becomes 0."""
    if seconds is UNSET or seconds < 0:
        return 0
    return round(seconds * 1000)


def thousandths(value: float, pointer: str) -> int:
    """Multiply by 1,000 and round, as for seconds to milliseconds. Refuse a nonzero value that would become 0."""
    count = round(value * 1_000)
    if value and not count:
        raise request_body.invalid_field(pointer, "the number is too small: expected 0, or at least 0.001")
    return count


def at_ms(time: datetime, pointer: str) -> int:
    """Convert a time to milliseconds since the Unix epoch. Times before the epoch become 1."""
    if time >= RUN_AT_MAX:
        raise request_body.invalid_field(pointer, f"expected a time before the year {RUN_AT_MAX.year}")
    return max((time - _EPOCH) // _MS, 1)


def now_ms() -> int:
    """This node's clock, in milliseconds since the Unix epoch."""
    return time_ns() // 1_000_000


@lru_cache(maxsize=4096)
def time_text(ms: int) -> str:
    """Convert milliseconds since the Unix epoch to RFC 3339 in UTC. Cached: jobs of one log entry share their times."""
    seconds, rest_ms = divmod(ms, 1000)
    return f"{_second_text(seconds)}.{rest_ms:03d}Z"


shown_time: Final[Callable[[int], Any]] = time_text
"""`time_text`, typed for response structs: their time fields are declared as `datetime`, but are sent as text."""


def time_if(ms: int) -> Any:
    """Convert milliseconds since the Unix epoch to RFC 3339. For 0, return None, so that the field is omitted."""
    return time_text(ms) if ms else None


@lru_cache(maxsize=4096)
def _second_text(seconds: int) -> str:
    """Format a Unix time, capped at the year 9999. Cached, as most times in responses lie within a few seconds."""
    return f"{datetime.fromtimestamp(min(seconds, _LAST_S), UTC):%Y-%m-%dT%H:%M:%S}"


def place(position: int, array: str | None) -> str:
    """The JSON pointer to an element of `array`, or to the whole body if there is no array."""
    return "" if array is None else f"{array}/{position}"


@lru_cache(maxsize=1024)
def why_no_queue(name: str) -> str | None:
    """Return the reason why `name` is not allowed for a queue, or None if the name is valid."""
    if not 1 <= len(name) <= constants.QUEUE_CHARS_MAX:
        return f"expected 1 to {constants.QUEUE_CHARS_MAX} characters"
    if not name.isprintable():
        return "expected printable characters only"
    if "/" in name or name in {".", ".."}:
        return "the name must not contain `/`, or be `.` or `..`, because it is used in URLs"
    return "names that begin with `$` are reserved" if name[0] == "$" else None


def check_queue(name: str, pointer: str) -> str:
    """Check a queue's name."""
    why = why_no_queue(name)
    if why is not None:
        raise request_body.invalid_field(pointer, why)
    return name


def check_printable(text: str, pointer: str) -> str:
    """Return `text` if all its characters are printable, else refuse it. The length is not checked here."""
    if not text.isprintable():
        raise request_body.invalid_field(pointer, "expected printable characters only")
    return text


def check_key(text: str, pointer: str) -> str:
    """Return `text` if a key or a tag may have all its characters, else refuse it."""
    if not is_plain_text(text):
        raise request_body.invalid_field(pointer, f"expected {PLAIN_TEXT}")
    return text


def check_one_of[Word: str](value: str, allowed: Collection[Word], pointer: str) -> Word:
    """Return `value` if it is one of the allowed words, else refuse it."""
    for word in allowed:
        if word == value:
            return word
    raise request_body.invalid_field(pointer, f"expected one of {', '.join(allowed)}")


def one_or_many(
    one: str | UnsetType, many: list[str] | UnsetType, name: str, plural: str, pointer: str
) -> list[tuple[str, str]]:
    """Read a pair of alternative fields, such as `type` (one name) and `types` (an array); refuse both together.

    Returns (name, JSON pointer) for each name. The list is empty if neither field is given.
    """
    if one is UNSET:
        return [] if many is UNSET else [(each, f"{pointer}/{plural}/{at}") for at, each in enumerate(many)]
    if many is not UNSET:
        raise request_body.invalid_field(
            f"{pointer}/{plural}", f"cannot be combined with `{name}`; send only one of them"
        )
    return [(one, f"{pointer}/{name}")]


def types_of(one: str | UnsetType, many: list[str] | UnsetType, pointer: str) -> tuple[str, ...]:
    """Read the fields `type` and `types`."""
    if one is UNSET and many is not UNSET and "".join(many).isprintable():  # a worker sends hundreds with each dequeue
        return tuple(dict.fromkeys(many))
    names = one_or_many(one, many, "type", "types", pointer)
    return tuple(dict.fromkeys(check_printable(name, place) for name, place in names))


def tags_of(tags: dict[str, str] | UnsetType, pointer: str) -> dict[str, str] | None:
    """Check the field `tags` at `pointer`. Return the tags, or None if there are none."""
    if tags is UNSET or not tags:
        return None
    for name, value in tags.items():
        why = why_no_tag(name, value)
        if why is not None:
            raise request_body.invalid_field(f"{pointer}/{request_body.step(name)}", why)
    return tags


def why_no_tag(name: str, value: str) -> str | None:
    """Return the reason why a tag is not allowed, or None if the tag is valid."""
    if not 1 <= len(name) <= constants.TAG_CHARS_MAX or ":" in name:
        return f"a tag name must have 1 to {constants.TAG_CHARS_MAX} characters, and no `:`"
    if len(value) > constants.TAG_CHARS_MAX:
        return f"a tag value must have at most {constants.TAG_CHARS_MAX} characters"
    return None if is_plain_text(name + value) else f"expected {PLAIN_TEXT}"


Kind = Literal["fixed", "linear", "exponential"]

_KINDS: Final[tuple[Kind, ...]] = get_args(Kind)


class BackoffBody(NullableBody):
    """How long a job waits after a failed attempt. jitter: up to this percentage is taken off the delay."""

    kind: Annotated[str, one_of(_KINDS)] = BACKOFF_DEFAULT.kind
    seconds: Seconds = BACKOFF_DEFAULT.base_ms / 1000
    cap_seconds: Seconds | UnsetType = UNSET
    jitter: Percent = BACKOFF_DEFAULT.jitter_percent


class BackoffAnswer(Struct):
    """How long jobs wait after a failed attempt."""

    kind: Kind
    seconds: ShownSeconds
    cap_seconds: ShownSeconds
    jitter: Percent


def backoff_of(body: BackoffBody, pointer: str) -> Backoff:
    """Convert the field `backoff` at `pointer`."""
    kind = check_one_of(body.kind, _KINDS, f"{pointer}/kind")
    base_ms = ms(body.seconds)
    if body.cap_seconds is UNSET:
        cap_ms = max(base_ms, BACKOFF_DEFAULT.cap_ms)
    elif (cap_ms := ms(body.cap_seconds)) < base_ms:
        raise request_body.invalid_field(f"{pointer}/cap_seconds", "must not be less than `seconds`")
    return Backoff(kind, base_ms, cap_ms, body.jitter)


def backoff_answer(backoff: Backoff) -> BackoffAnswer:
    """Convert a backoff for a response."""
    return BackoffAnswer(
        backoff.kind, shown_seconds(backoff.base_ms), shown_seconds(backoff.cap_ms), backoff.jitter_percent
    )


def shown_seconds(ms: int) -> float:
    """Convert milliseconds to seconds, as an integer if possible."""
    return ms / 1000 if ms % 1000 else ms // 1000


CHARS_MAX: Final = 256
"""The maximum length of the name of a job's attribute, and of its data type."""

_DATA_TYPE: Final = re.compile(r"(String|Number|Binary)(\..+)?")
_NUMBER: Final = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")


class Attribute(Struct, forbid_unknown_fields=True, gc=False):
    """An attribute of a job: a value with its data type."""

    data_type: Annotated[
        str,
        about(
            "`String`, `Number` or `Binary`, or one of them with a label, such as `Number.price`",
            "String",
            {"pattern": r"^(String|Number|Binary)(\..+)?$"},
            max_length=CHARS_MAX,
        ),
    ]
    value: Annotated[str, about("the value; Base64-encoded for the type `Binary`", "de")]


Attributes = Annotated[
    dict[str, Attribute],
    about(
        "by name",
        {"language": {"data_type": "String", "value": "de"}},
        {"propertyNames": {"minLength": 1, "maxLength": CHARS_MAX, "pattern": PRINTABLE}},
        max_length=constants.ATTRIBUTES_MAX,
    ),
]


def attributes_of(given: dict[str, Attribute] | UnsetType, pointer: str) -> dict[str, jobs.Attribute] | None:
    """Check and convert the field `attributes` at `pointer`. Return None if the job has no attributes."""
    if given is UNSET or not given:
        return None
    for name, attribute in given.items():
        place = f"{pointer}/{request_body.step(name)}"
        if not 1 <= len(name) <= CHARS_MAX or not name.isprintable():
            raise request_body.invalid_field(place, f"the name must have 1 to {CHARS_MAX} printable characters")
        kind = _DATA_TYPE.fullmatch(attribute.data_type)
        if kind is None or not attribute.data_type.isprintable():
            what = "expected String, Number or Binary, optionally followed by a dot and a label"
            raise request_body.invalid_field(f"{place}/data_type", what)
        why = _why_no_value(kind[1], attribute.value)
        if why is not None:
            raise request_body.invalid_field(f"{place}/value", why)
    return {name: jobs.Attribute(attribute.data_type, attribute.value) for name, attribute in given.items()}


def _why_no_value(kind: str, value: str) -> str | None:
    if kind == "Number" and _NUMBER.fullmatch(value) is None:
        return "expected a number, as a string"
    if kind == "Binary":
        try:
            binascii.a2b_base64(value, strict_mode=True)
        except ValueError:
            return "expected Base64"
    return None


def shown_attributes(attributes: dict[str, jobs.Attribute] | None) -> dict[str, Attribute] | None:
    """Convert the attributes of a job for a response; None: it has none."""
    if not attributes:
        return None
    return {name: Attribute(attribute.data_type, attribute.value) for name, attribute in attributes.items()}


def size_of(attributes: dict[str, jobs.Attribute]) -> int:
    """Return how many bytes the attributes of a job take in the Raft log."""
    return len(msgspec.msgpack.encode(attributes))


def given_or[T, D](value: T | UnsetType, default: D) -> T | D:
    """The value of a field, or `default` if the request has omitted the field."""
    return default if isinstance(value, UnsetType) else value
