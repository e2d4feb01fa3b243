"""Decodes and checks the query strings of requests, and headers such as `Idempotency-Key` and `Consumer-Id`.

Query strings are decoded into structs, as bodies are, and unknown parameters are refused. They have no JSON pointer, so
the error message names the parameter.
"""

import binascii
import re
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Iterable
from functools import cache
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal
from urllib.parse import parse_qsl

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType, field

from cqueue.errors import Refused
from cqueue.server.core.handlers.idempotency import SESSION_KEY
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import fingerprint
from cqueue.server.core.types.jobs import STATUSES, Status
from cqueue.server.core.types.operations import Dequeue, DequeueKey, Idempotent, Operation, Scoped
from cqueue.server.core.types.traces import untraced_fingerprint
from cqueue.server.web.auth.authenticator import Ticket
from cqueue.server.web.auth.output_tickets import OutputTicket
from cqueue.server.web.auth.principal import CallerOperation, principal_of
from cqueue.server.web.http import request_body
from cqueue.server.web.schemas import fields
from cqueue.server.web.schemas.fields import about
from cqueue.text import hints
from cqueue.text.formatting import PLAIN_TEXT, is_plain_text

if TYPE_CHECKING:
    from _typeshed.wsgi import WSGIEnvironment


LIMIT_DEFAULT: Final = 100

Statuses = Annotated[list[Status], Meta(description="only jobs with one of these statuses; repeatable")]
Types = Annotated[
    list[fields.TypeName],
    Meta(max_length=constants.DEQUEUE_NAMES_MAX, description="only jobs of one of these types; repeatable"),
]
Tags = Annotated[
    list[Annotated[str, about(None, "shop:north", pattern="^[^:]+:")]],
    Meta(
        max_length=constants.TAGS_MAX, description="only jobs with all of these tags, each as `name:value`; repeatable"
    ),
]
Limit = Annotated[int, about("the size of a page", 100, ge=1, le=constants.PAGE_JOBS_MAX)]
MinIndex = Annotated[int, about("wait until this node has applied this log index", 3, ge=0, le=fields.ID_MAX)]
Until = Annotated[Literal["finished"], about("the condition to wait for; requires `wait`", "finished")]


class QueryParameters(Struct, forbid_unknown_fields=True):
    """Parameters of every read, which say how up to date the response must be."""

    consistency: Annotated[
        Literal["linearizable", "stale"], Meta(description="stale: respond immediately from this node's own state")
    ] = "linearizable"
    min_index: MinIndex | UnsetType = UNSET


class JobParameters(QueryParameters):
    """Parameters of `GET /jobs/{id}`."""

    wait: fields.WaitSeconds | UnsetType = UNSET
    until: Until | UnsetType = UNSET

    @property
    def wait_ms(self) -> int:
        """How long to wait for the condition in `until`, in milliseconds."""
        if self.wait is UNSET and self.until is not UNSET:
            raise Refused("the query parameter `until` requires the query parameter `wait`")
        return fields.ms(self.wait)


class ParentsParameters(QueryParameters):
    """Parameters of `GET /jobs/{id}/parents`."""

    cursor: fields.Cursor | UnsetType = UNSET


class StatsParameters(QueryParameters):
    """Parameters of `GET /jobs/stats`."""

    by_queue: Annotated[bool, about("include the counts of each queue", True)] = True


class PageParameters(QueryParameters):
    """Parameters of a paged list."""

    limit: Limit = LIMIT_DEFAULT
    cursor: fields.Cursor | UnsetType = UNSET


class ChildrenParameters(PageParameters):
    """Parameters of `GET /jobs/{id}/children`. `name` selects the children that the step of this name added."""

    name: fields.StepName | UnsetType = UNSET


Transient = Annotated[bool, about("false: exclude the jobs of transient queues; true: include Celery's results", False)]


class JobsParameters(PageParameters):
    """Parameters of `GET /jobs` and `GET /jobs/count`. A job must match all filters that are given."""

    queue: fields.QueueName | UnsetType = UNSET
    status: Statuses = []
    type: Types = []
    tag: Tags = []
    created_from: fields.TimeText | UnsetType = UNSET
    created_before: fields.TimeText | UnsetType = UNSET
    changed_from: fields.TimeText | UnsetType = UNSET
    changed_before: fields.TimeText | UnsetType = UNSET
    failed: Annotated[bool, about("only jobs that have an error, from the period of changes if given", True)] = False
    order: Annotated[Literal["oldest", "newest"], Meta(description="the order of the jobs")] = "oldest"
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
    transient: Transient | UnsetType = UNSET
    died: Annotated[bool, about("only `DEAD` jobs and waiting dead letters", True)] = False
    died_from: fields.TimeText | UnsetType = UNSET
    asleep: Annotated[bool, about("only jobs that sleep, or wait for an answer", True)] = False
    retrying: Annotated[bool, about("only jobs that have failed, and wait for their next attempt", True)] = False
    failing: Annotated[bool, about("only unfinished jobs without progress since a failed try", True)] = False
    failing_with: fields.FailureId | UnsetType = UNSET
    parked: Annotated[bool, about("only parked jobs, which the code of their consumers cannot continue", True)] = False
    parent_failed: Annotated[bool, about("only jobs that are BLOCKED by a failed dependency", True)] = False
    parent_id: fields.Id | UnsetType = UNSET
    gather: fields.StepName | UnsetType = UNSET
    payload: Annotated[bool, about("false: return `null` for payloads, and omit results and attributes", False)] = True
    preview: Annotated[bool, about("like `payload=false`, but with the start of each payload", True)] = False


class HistoryParameters(QueryParameters):
    """Parameters of `GET /history`."""

    range: Annotated[
        Literal["hour", "day"], Meta(description="the last hour by minute, or the last day by half hour")
    ] = "hour"
    queue: fields.QueueName | UnsetType = UNSET
    type: fields.TypeName | UnsetType = UNSET
    by: (
        Annotated[Literal["queue", "type"], Meta(description="also return statistics for each queue or type")]
        | UnsetType
    ) = UNSET
    trend: Annotated[bool, about("with `by`: also return the course of each queue or type", True)] = False


class ConsumersParameters(QueryParameters):
    """Parameters of `GET /consumers`. With `type`, `waits_in` counts only the waits for jobs of these types."""

    type: Types = []


class FailuresParameters(PageParameters):
    """Parameters of `GET /failures`."""

    queue: fields.QueueName | UnsetType = UNSET
    type: fields.TypeName | UnsetType = UNSET
    order: Annotated[Literal["recent", "frequent"], Meta(description="the order of the failures")] = "recent"
    now: Annotated[bool, about("include the jobs that currently have this error", True)] = False


class TicketParameters(Struct, forbid_unknown_fields=True):
    """A ticket: a short-lived credential for browser APIs that cannot send headers. `Admission` has checked it."""

    ticket: Ticket | UnsetType = UNSET


class EventsParameters(TicketParameters, forbid_unknown_fields=True):
    """Parameters of `GET /events`. An event must match all filters that are given."""

    after: fields.EventId | UnsetType = UNSET
    queue: fields.QueueName | UnsetType = UNSET
    type: Types = []
    status: Statuses = []
    job: fields.Id | UnsetType = UNSET


class OutputEventsParameters(Struct, forbid_unknown_fields=True):
    """Parameters of the routes that read the output of a job. The route's handler checks the ticket."""

    after: fields.OutputPosition | UnsetType = UNSET
    ticket: OutputTicket | UnsetType = UNSET


class OutputParameters(OutputEventsParameters, forbid_unknown_fields=True):
    """Parameters of `GET /jobs/{id}/output`."""

    wait: fields.WaitSeconds | UnsetType = UNSET


def refuse_all(environ: WSGIEnvironment) -> None:
    """Refuse any query parameter, for routes that take none."""
    for name, _ in parse_qsl(environ["QUERY_STRING"], keep_blank_values=True):
        raise Refused(
            f"unknown parameter {name[:100]!r}: this route takes no query parameters; send fields in the body"
        )


def read[P: Struct](environ: WSGIEnvironment, shape: type[P]) -> P:
    """Decode the query string of a request."""
    text = environ["QUERY_STRING"]
    if not text:
        return shape()
    values: dict[str, Any] = {}
    for name, value in parse_qsl(text, keep_blank_values=True):
        if name not in shape.__struct_encode_fields__:
            hint = hints.for_option(name, shape.__struct_encode_fields__, is_about_tasks=False)
            raise Refused(f"unknown parameter {name[:100]!r}{hint}")
        if name in _lists_of(shape):
            values.setdefault(name, []).append(value.upper() if name == "status" else value)
        elif name in values:
            raise Refused(f"the parameter {name} is repeated; it may occur only once")
        else:
            values[name] = value
    try:
        # Not strict, because numbers arrive as text. Text that is not a JSON number is still refused.
        return msgspec.convert(values, shape, strict=False)
    except msgspec.ValidationError as error:
        raise _wrong(str(error), shape) from None


@cache
def _properties_of(shape: type[Struct]) -> dict[str, dict[str, Any]]:
    properties: dict[str, dict[str, Any]] = msgspec.json.schema_components([shape])[1][shape.__name__]["properties"]
    return properties


@cache
def _lists_of(shape: type[Struct]) -> frozenset[str]:
    """The parameters that may be repeated."""
    return frozenset(name for name, schema in _properties_of(shape).items() if schema.get("type") == "array")


def _wrong(message: str, shape: type[Struct]) -> Refused:
    pointer, what = request_body.fault_of(message)
    name = pointer.split("/")[1]
    schema = _properties_of(shape)[name]
    words = schema.get("items", schema).get("enum")
    return Refused(f"the parameter {name}: {what if words is None else 'expected one of ' + ', '.join(words)}")


# -- checks that a type cannot express -------------------------------------------------------------------


def queue(name: str | UnsetType, parameter: str = "queue") -> str | None:
    """Check and return the queue name in a query parameter. Return None if the parameter is not given."""
    return None if name is UNSET else queue_name(name, f"the parameter {parameter}")


def plain_text(text: str | UnsetType, name: str) -> str | None:
    """Check that the value of the parameter `name` is plain text, and return it, or None if it is not given."""
    if text is UNSET:
        return None
    if not is_plain_text(text):
        raise Refused(f"the parameter {name} must be {PLAIN_TEXT}")
    return text


def statuses(given: list[Status]) -> tuple[Status, ...]:
    """Return the given statuses without duplicates, in the order of `STATUSES`."""
    return tuple(status for status in STATUSES if status in given)


def types(given: list[str]) -> tuple[str, ...]:
    """Check that the given job types are printable, and return them without duplicates."""
    for name in given:
        if not name.isprintable():
            raise Refused("the parameter type must contain only printable characters")
    return tuple(dict.fromkeys(given))


def tags(given: Iterable[str]) -> dict[str, str] | None:
    """Parse `name:value` pairs; None: there are none."""
    tags: dict[str, str] = {}
    for text in given:
        name, _, value = text.partition(":")
        why = fields.why_no_tag(name, value)
        if why is None and tags.get(name, value) != value:
            why = f"a job cannot have two values for the tag {name}"
        if why is not None:
            raise Refused(f"the parameter tag must be name:value; {why}")
        tags[name] = value
    return tags or None


def time_ms(text: str | UnsetType, name: str) -> int:
    """Parse a time to milliseconds since the Unix epoch; 0: the parameter is not given."""
    if text is UNSET:
        return 0
    try:
        return fields.at_ms(msgspec.convert(text, fields.Time), "")
    except msgspec.ValidationError, Refused:
        # An unescaped + arrives as a space; point that out.
        hint = "; write + as %2B" if " " in text else ""
        raise Refused(f"the parameter {name} must be a time with an offset (RFC 3339){hint}") from None


def cursor(text: str | UnsetType) -> str | None:
    """Decode a cursor made by `cursor_of`; None: start at the beginning."""
    if text is UNSET:
        return None
    try:
        return b64decode(text.encode("ascii") + b"=" * (-len(text) % 4), b"-_", validate=True).decode()
    except binascii.Error, UnicodeError:
        raise _no_cursor() from None


def cursor_id(text: str | UnsetType) -> int:
    """Decode a cursor that holds a job id; 0: start at the beginning."""
    place = cursor(text)
    if place is None:
        return 0
    if not re.fullmatch("[1-9][0-9]{0,18}", place) or int(place) > fields.ID_MAX:
        raise _no_cursor()
    return int(place)


def cursor_failure(text: str | UnsetType) -> tuple[int, str] | None:
    """Decode a cursor of `GET /failures` to (sort value, failure id). Return None if no cursor is given."""
    place = cursor(text)
    if place is None:
        return None
    found = re.fullmatch("([0-9]{1,16}) ([0-9a-f]{16})", place)
    if found is None:
        raise _no_cursor()
    return int(found[1]), found[2]


def cursor_of(place: int | str | None) -> str | None:
    """Encode the position where the next page starts; None: there are no more pages.

    The text is opaque, so that clients do not construct cursors themselves.
    """
    return None if place is None else urlsafe_b64encode(str(place).encode()).decode().rstrip("=")


def queue_name(name: str, where: str) -> str:
    """Check the name of a queue, limit or schedule in a URL. `where` tells the client which part is invalid."""
    if not 1 <= len(name) <= constants.QUEUE_CHARS_MAX:
        raise Refused(f"{where} must have 1 to {constants.QUEUE_CHARS_MAX} characters")
    if (why := fields.why_no_queue(name)) is not None:
        raise Refused(f"{where}: {why}")
    return name


def _no_cursor() -> Refused:
    return Refused("the parameter cursor must be the `next` value of the previous page")


# -- headers ----------------------------------------------------------------------------------------


_UNESCAPED: Final = r"[ !#-\[\]-~]"
_ESCAPED: Final = re.compile(r'\\["\\]')
_QUOTED: Final = re.compile(rf'"((?:{_UNESCAPED}++|{_ESCAPED.pattern})++)"')
"""A quoted string (RFC 8941, 3.3.3). Its length is checked separately, which is several times as fast."""
_BARE: Final = re.compile(rf"[!#-+\--~]{{1,{constants.KEY_CHARS_MAX}}}")
"""Printable ASCII without spaces, quotes and commas."""
_DEQUEUE_KEY: Final = re.compile(r"([A-Za-z0-9_-]{1,64})\.([0-9]{1,15})\.([0-9]{1,15})")
_AWAITED: Final = re.compile("[1-9][0-9]{0,14}")
_WAIT: Final = re.compile(r'(?:^|[,;])\s*wait\s*=\s*"?([0-9]{1,9})"?\s*(?=[,;]|$)', re.IGNORECASE)


DEQUEUE_KEY: Final = "HTTP_DEQUEUE_KEY"
KEY: Final = "HTTP_IDEMPOTENCY_KEY"
"""The name of `Idempotency-Key` in the WSGI environment."""


Key = Annotated[
    str,
    about(
        "makes retries safe: requests with the same key take effect once",
        '"order-1017"',
        pattern=f'^(?:"((?:{_UNESCAPED}|{_ESCAPED.pattern}){{1,{constants.KEY_CHARS_MAX}}})"|{_BARE.pattern})$',
    ),
]
ConsumerName = Annotated[
    str,
    about(
        "a name for the consumer, printable, in UTF-8",
        "mailer-1",
        min_length=1,
        max_length=constants.CONSUMER_CHARS_MAX,
    ),
]
DequeueKeyHeader = Annotated[
    str,
    about(
        "if a dequeue response is lost, lets the node release the jobs in that response. Format: `name.number.index`. "
        "The consumer chooses `name`, increases `number` with each request, and sets `index` to the `X-Cqueue-Index` "
        "of the last successful response, or to 0 if there was none",
        "b7.2.1045",
        pattern=rf"^{_DEQUEUE_KEY.pattern}$",
    ),
]
Preference = Annotated[str, about("`wait=N` waits up to N seconds, unless the body sets `wait` (RFC 7240)", "wait=20")]
Minimal = Annotated[
    str,
    about("with `return=minimal`, the response has only the outcome, and not the job (RFC 7240)", "return=minimal"),
]
WithoutSteps = Annotated[
    str,
    about(
        "with `return=minimal`, the job has no `steps` (RFC 7240). The parameter `steps-if=failed` or "
        "`steps-if=no-result` keeps the steps of such a job, and `message=ID` keeps the message with that id",
        "return=minimal",
    ),
]
Knowledge = Annotated[
    str,
    about("send `step-errors` to also receive jobs with stored step errors", "step-errors", pattern="^[^\r\n]*$"),
]
LOAD_PATTERN: Final = r"([A-Za-z0-9_-]{1,64})\.([0-9]{1,5})\.([0-9]{1,5})"
Load = Annotated[
    str,
    about(
        "lets the nodes divide jobs between workers. Format: `name.busy.slots`, with a random name for the process, "
        "the number of jobs that it has, and the number that it can run at a time",
        "b7.3.8",
        pattern=f"^{LOAD_PATTERN}$",
    ),
]
_WITH_NEXT: Final = "the same header as in a dequeue request; applies only if the body sets `next`"
_ANY: Final = "^[^\r\n]*$"
LoadSequence = Annotated[
    str, about("only with `Consumer-Load`: a number that rises with each request of the process", "17", pattern=_ANY)
]
Awaited = Annotated[
    str,
    about(
        "for idempotency keys of the form `session.number`: the lowest `number` whose response the client still awaits",
        "42",
        pattern=_ANY,
    ),
]


class KeyHeaders(Struct):
    """Headers of calls that change something."""

    key: Key | UnsetType = field(default=UNSET, name="Idempotency-Key")
    awaited: Awaited | UnsetType = field(default=UNSET, name="Idempotency-Awaited")


class ActionHeaders(KeyHeaders):
    """Headers of an action on one job."""

    prefer: Minimal | UnsetType = field(default=UNSET, name="Prefer")


class JobHeaders(Struct):
    """Headers of `GET /jobs/{id}`."""

    prefer: WithoutSteps | UnsetType = field(default=UNSET, name="Prefer")


class StreamHeaders(Struct):
    """Headers of the WebSocket handshake."""

    consumer: ConsumerName | UnsetType = field(default=UNSET, name="Consumer-Id")
    dequeue_key: DequeueKeyHeader | UnsetType = field(default=UNSET, name="Dequeue-Key")
    knows: Knowledge | UnsetType = field(default=UNSET, name="Consumer-Knows")


class DequeueHeaders(KeyHeaders):
    """Headers of a dequeue."""

    dequeue_key: DequeueKeyHeader | UnsetType = field(default=UNSET, name="Dequeue-Key")
    consumer: ConsumerName | UnsetType = field(default=UNSET, name="Consumer-Id")
    prefer: Preference | UnsetType = field(default=UNSET, name="Prefer")
    knows: Knowledge | UnsetType = field(default=UNSET, name="Consumer-Knows")
    load: Load | UnsetType = field(default=UNSET, name="Consumer-Load")
    sequence: LoadSequence | UnsetType = field(default=UNSET, name="Consumer-Sequence")


class CheckInHeaders(Struct):
    """Headers of a worker's check-in."""

    consumer: ConsumerName | UnsetType = field(default=UNSET, name="Consumer-Id")
    load: Load | UnsetType = field(default=UNSET, name="Consumer-Load")
    sequence: LoadSequence | UnsetType = field(default=UNSET, name="Consumer-Sequence")


class SettleHeaders(KeyHeaders):
    """Headers of calls that may also dequeue with the field `next`. Most of them apply only with that field."""

    dequeue_key: Annotated[str, about(_WITH_NEXT, "b7.2.1045", pattern=_ANY)] | UnsetType = field(
        default=UNSET, name="Dequeue-Key"
    )
    consumer: Annotated[str, about(_WITH_NEXT, "mailer-1", pattern=_ANY)] | UnsetType = field(
        default=UNSET, name="Consumer-Id"
    )
    prefer: Preference | UnsetType = field(default=UNSET, name="Prefer")
    knows: Knowledge | UnsetType = field(default=UNSET, name="Consumer-Knows")
    load: Load | UnsetType = field(default=UNSET, name="Consumer-Load")
    sequence: LoadSequence | UnsetType = field(default=UNSET, name="Consumer-Sequence")


class EventsHeaders(Struct):
    """Headers of `GET /events`."""

    last: fields.EventId | UnsetType = field(default=UNSET, name="Last-Event-ID")


def knows_step_errors(environ: dict[str, Any]) -> bool:
    """Whether the header `Consumer-Knows` lists `step-errors`. Later versions may know other words."""
    known = environ.get("HTTP_CONSUMER_KNOWS")
    return known is not None and "step-errors" in known.replace(",", " ").split()


def consumer(environ: dict[str, Any]) -> str | None:
    """The consumer's name from `Consumer-Id`; see `consumer_name`."""
    return consumer_name(environ.get("HTTP_CONSUMER_ID"))


def consumer_name(name: str | None) -> str | None:
    """The consumer's name from the header. It is UTF-8 on the wire; WSGI passes headers as Latin-1."""
    if name is None:
        return None
    if not name.isascii():
        try:
            name = name.encode("latin-1").decode()
        except UnicodeDecodeError:
            name = ""
    if not 1 <= len(name) <= constants.CONSUMER_CHARS_MAX or not name.isprintable():
        raise Refused(f"the header Consumer-Id must have 1 to {constants.CONSUMER_CHARS_MAX} printable characters")
    return str(name)


def preferred_wait(preferred: str) -> tuple[int | None, tuple[tuple[str, str], ...]]:
    """Parse `Prefer: wait=` (RFC 7240, 4.3) to milliseconds, at most 60 s, and the response headers that confirm it.

    The wait is None if the header has no such preference.
    """
    wait = _WAIT.search(preferred)
    if wait is None:
        return None, ()
    seconds = min(int(wait[1]), fields.WAIT_S_MAX)
    return seconds * 1000, (("Preference-Applied", f"wait={seconds}"),)


def dequeue_key(environ: dict[str, Any]) -> DequeueKey | None:
    """Parse the header `Dequeue-Key`, if present. Its name gets the caller's identity in front, to separate callers."""
    value = environ.get(DEQUEUE_KEY)
    if value is None:
        return None
    match = _DEQUEUE_KEY.fullmatch(value)
    if match is None:
        raise Refused("the header Dequeue-Key must consist of a name and two numbers, such as b7.2.1045")
    return DequeueKey(f"{principal_of(environ).identity}.{match[1]}", int(match[2]), int(match[3]))


def keeps_jobs(environ: dict[str, Any]) -> bool:
    """Whether dequeued jobs stay leased if the response is lost: a retry with the `Idempotency-Key` gets them again."""
    return KEY in environ and DEQUEUE_KEY not in environ


NEXT: Final = "\n\nnext"
"""The suffix that turns a request's idempotency key into a separate key for the dequeue in its field `next`.

No client can send a line break. Two line breaks keep the result apart from stored keys, which begin with their caller
and one line break (`cqueue.server.core.handlers.idempotency`).
"""


def under_key(environ: dict[str, Any], operation: CallerOperation | Scoped, caller: str, suffix: str = "") -> Operation:
    """Make the operation idempotent under the request's `Idempotency-Key`.

    The operation is returned unchanged if there is no such header, or if it is a dequeue with a `Dequeue-Key`. `caller`
    is the identity that owns the key. `suffix` is appended to the key, for a request's second operation.
    """
    value = environ.get(KEY)
    if value is None:
        return operation
    quoted = _QUOTED.fullmatch(value)
    key = quoted[1] if quoted else value if _BARE.fullmatch(value) else ""
    if quoted and "\\" in key:
        key = _ESCAPED.sub(lambda escaped: escaped[0][1], key)
    if not 0 < len(key) <= constants.KEY_CHARS_MAX:
        raise Refused(
            f"the header Idempotency-Key must have 1 to {constants.KEY_CHARS_MAX} printable ASCII characters, in "
            "double quotes or without spaces, quotes and commas"
        )
    if isinstance(operation, Dequeue) and operation.key:
        return operation
    awaited = environ.get("HTTP_IDEMPOTENCY_AWAITED")
    if awaited is None or not SESSION_KEY.match(key):
        return once(key + suffix, operation, caller)
    if not _AWAITED.fullmatch(awaited):
        raise Refused("the header Idempotency-Awaited must be a positive integer of up to 15 digits")
    return once(key + suffix, operation, caller, int(awaited))


def once(key: str, operation: CallerOperation | Scoped, caller: str, awaited: int = 0) -> Idempotent:
    """Wrap the operation so that it is applied at most once per `key`.

    caller: the identity of the principal that owns the key.
    awaited: for numbered keys, the lowest number whose response the client still awaits; 0 if it has not said.
    """
    return Idempotent(
        key=key,
        fingerprint=fingerprint(operation),
        operation=operation,
        caller=caller,
        awaited=awaited,
        untraced=untraced_fingerprint(operation),
    )
