"""Sending SQS messages: a message is a job of type `message`, with its body as a JSON string."""

import re
from base64 import b64decode
from collections.abc import Callable, Mapping
from hashlib import md5, sha256
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET, Struct, UnsetType, field

from cqueue.server.core.types.jobs import Attribute, GroupKeys, Options, Unique
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.web.schemas import enqueue
from cqueue.server.web.sqs import call as batches
from cqueue.server.web.sqs import errors
from cqueue.server.web.sqs.call import BatchResult, Call, Entry, KnownQueue, OfQueue, Result
from cqueue.server.web.sqs.errors import SqsError
from cqueue.server.web.sqs.query_protocol import NOT_IN_XML
from cqueue.server.web.sqs.queue_attributes import MESSAGE_BYTES_MAX

MESSAGE_TYPE: Final = "message"
"""The type of jobs that are messages."""
DELAY_S_MAX: Final = 900
DEDUPLICATION_MS: Final = 300_000
"""How long a FIFO queue remembers the deduplication id of a message."""
TRACE_HEADER: Final = "AWSTraceHeader"
DEDUPLICATION_ID: Final = "MessageDeduplicationId"
GROUP_ID: Final = "MessageGroupId"

_OTHER_KIND: Final = "The request include parameter that is not valid for this queue type."
"""SQS's own error text for a parameter that only suits the other kind of queue, FIFO or standard.

A group id is valid for both kinds, and standard queues ignore the attempt id of ReceiveMessage.
"""
_AT_ONCE_MS: Final = 1
"""A `run_at_ms` in the past, which makes a message visible at once even if its queue has a default delay."""
_ID: Final = re.compile(r"[!-~]{1,128}").fullmatch
"""Matches group and deduplication ids."""
_to_json: Final = msgspec.json.Encoder().encode

ATTRIBUTES_MAX: Final = 10
"""How many attributes a producer may give to a message."""
SYSTEM_PREFIX: Final = "AWS."
"""The prefix under which a job stores the system attributes of SQS, as in `AWS.AWSTraceHeader`."""
ALL_ATTRIBUTES: Final = frozenset(("All", "*", ".*"))
"""What a consumer sends to get all attributes."""

_NAME: Final = re.compile(r"(?!aws\.|amazon\.)(?!.*\.\.)[\w-](?:[\w.-]{0,254}[\w-])?", re.ASCII | re.IGNORECASE)
_DATA_TYPE: Final = re.compile(r"(String|Number|Binary)(?:\.[^\x00-\x1f]{1,248})?")
_NUMBER: Final = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_TEXT_MARK: Final = b"\x01"
_BINARY_MARK: Final = b"\x02"


class AttributeValue(Struct, rename="pascal", omit_defaults=True, gc=False):
    """The value of a message attribute: in `binary_value`, as Base64, for a binary type, else in `string_value`."""

    data_type: str = ""
    string_value: str | UnsetType = UNSET
    binary_value: str | UnsetType = UNSET


class NewMessage(Entry):
    """A message to send. Its `id` is set only if it is an entry of a batch."""

    message_body: str = ""
    delay_seconds: int | None = None
    message_attributes: dict[str, AttributeValue] | None = None
    message_system_attributes: dict[str, AttributeValue] | None = None
    message_group_id: str | None = None
    message_deduplication_id: str | None = None


class _SendMessage(NewMessage):
    queue_url: str = ""


class _SendMessageBatch(OfQueue):
    entries: tuple[NewMessage, ...] = ()


class SentMessage(Result):
    """The id and the checksums of a message that was added. sequence_number: only of FIFO queues."""

    md5_of_message_body: str = field(name="MD5OfMessageBody")
    message_id: str
    md5_of_message_attributes: str | UnsetType = field(default=UNSET, name="MD5OfMessageAttributes")
    md5_of_message_system_attributes: str | UnsetType = field(default=UNSET, name="MD5OfMessageSystemAttributes")
    sequence_number: str | UnsetType = UNSET


class _SentEntry(SentMessage, kw_only=True):
    id: str


class _Prepared(NamedTuple):
    """A message that can be added. size: of its body and attributes, in bytes."""

    job: NewJob
    size: int
    md5_of_body: str
    attributes: dict[str, Attribute]
    system_attributes: dict[str, Attribute]


def send_message(call: Call, given: _SendMessage) -> SentMessage:
    """Add a message."""
    queue = call.queue(given.queue_url)
    prepared = _prepare(queue, given, _trace_of(call))
    enqueued = call.operate_once(enqueue.decode, Enqueue([prepared.job]))
    return SentMessage(*_answer_to(queue, prepared, enqueued.ids[0]))


def send_messages(call: Call, given: _SendMessageBatch) -> BatchResult:
    """Enqueue the valid messages of a batch, and report each invalid message as a failed entry."""
    queue = call.queue(given.queue_url)
    batches.check_entries("SendMessageBatch", given.entries)
    if queue.is_fifo:
        for entry in given.entries:
            if (why := _why_not_fifo(queue, entry)) is not None:
                raise errors.invalid_request(why.message)
    result = BatchResult()
    entries: list[tuple[NewMessage, _Prepared]] = []
    size, trace = 0, _trace_of(call)
    for entry in given.entries:
        try:
            prepared = _prepare(queue, entry, trace)
            entries.append((entry, prepared))
            size += prepared.size
        except SqsError as error:
            result.fail(entry, error)
            size += len(entry.message_body.encode())
    if size > MESSAGE_BYTES_MAX:
        what = f"Batch requests cannot be longer than {MESSAGE_BYTES_MAX} bytes. You have sent {size} bytes."
        raise SqsError("BatchRequestTooLong", what)
    if entries:
        enqueued = call.operate_once(enqueue.decode, Enqueue([prepared.job for _, prepared in entries]))
        result.successful += [
            _SentEntry(*_answer_to(queue, prepared, job_id), id=entry.id)
            for (entry, prepared), job_id in zip(entries, enqueued.ids, strict=True)
        ]
    return result


def _answer_to(queue: KnownQueue, prepared: _Prepared, job_id: int) -> tuple[str, str, *tuple[str | UnsetType, ...]]:
    attributes = attributes_md5(prepared.attributes) if prepared.attributes else UNSET
    system_attributes = attributes_md5(prepared.system_attributes) if prepared.system_attributes else UNSET
    number = sequence_number(job_id) if queue.is_fifo else UNSET
    return prepared.md5_of_body, message_id_of(job_id), attributes, system_attributes, number


def message_id_of(job_id: int) -> str:
    """The id of a message: a UUID that ends with the digits of the job's id."""
    above, last = divmod(job_id, 10**12)
    return f"{above:08}-0000-4000-8000-{last:012}"


def sequence_number(job_id: int) -> str:
    """The sequence number of a message: numbers of 20 digits, which also sort as text."""
    return f"{job_id:020}"


def _trace_of(call: Call) -> dict[str, Attribute]:
    """The trace that X-Ray's SDKs send as a header, as an attribute."""
    header = call.environ.get("HTTP_X_AMZN_TRACE_ID", "")
    return {SYSTEM_PREFIX + TRACE_HEADER: Attribute("String", header)} if header.isprintable() and header else {}


def _prepare(queue: KnownQueue, new: NewMessage, trace: dict[str, Attribute]) -> _Prepared:
    """Check a message and convert it to a job. `trace` is the X-Ray attribute to use unless the message has one."""
    body = new.message_body
    if not body:
        raise errors.missing("MessageBody")
    # `isprintable` is several times as fast, and enough for most bodies of one line.
    if not body.isprintable() and (found := NOT_IN_XML.search(body)) is not None:
        what = f"Invalid binary character '#x{ord(found[0]):x}' was found in the message body."
        raise SqsError("InvalidMessageContents", what)
    data = body.encode()
    size = len(data)
    attributes: dict[str, Attribute] = {}
    system_attributes: dict[str, Attribute] = {}
    if new.message_attributes:
        attributes = attributes_of(new.message_attributes)
        size += attributes_size(attributes)
    if new.message_system_attributes:
        system_attributes = _system_attributes(new.message_system_attributes)
    if size > queue.message_bytes_max:
        what = f"Message must be shorter than {queue.message_bytes_max} bytes."
        raise errors.invalid_request(f"One or more parameters are invalid. Reason: {what}")
    stored = trace | attributes | {SYSTEM_PREFIX + name: value for name, value in system_attributes.items()}
    options = _fifo_options(queue, new, data, stored) if queue.is_fifo else _options(queue, new, stored)
    job = NewJob(MESSAGE_TYPE, _to_json(body), queue.name, options)
    return _Prepared(job, size, md5(data, usedforsecurity=False).hexdigest(), attributes, system_attributes)


def _system_attributes(given: dict[str, AttributeValue]) -> dict[str, Attribute]:
    for name, value in given.items():
        if name != TRACE_HEADER or value.data_type != "String" or not value.string_value:
            raise errors.invalid("MessageSystemAttributes", name, f"Only {TRACE_HEADER} of type String is supported.")
    return {name: Attribute(value.data_type, str(value.string_value)) for name, value in given.items()}


def _options(queue: KnownQueue, new: NewMessage, attributes: dict[str, Attribute]) -> Options | None:
    """Make the job options for a message to a standard queue. Return None if it needs none, as most messages do."""
    delay_s, group = new.delay_seconds, new.message_group_id
    if new.message_deduplication_id is not None:
        raise errors.invalid(DEDUPLICATION_ID, new.message_deduplication_id, _OTHER_KIND)
    errors.check_range("DelaySeconds", delay_s, 0, DELAY_S_MAX)
    has_usual_delay = delay_s is None or delay_s * 1000 == queue.delay_ms
    if has_usual_delay and not attributes and group is None:
        return None
    group_keys = None if group is None else GroupKeys(check_id(GROUP_ID, group))
    run_at_ms = _AT_ONCE_MS if delay_s == 0 else 0
    return Options(
        delay_ms=(delay_s or 0) * 1000, run_at_ms=run_at_ms, group_keys=group_keys, attributes=attributes or None
    )


def _fifo_options(queue: KnownQueue, new: NewMessage, body: bytes, attributes: dict[str, Attribute]) -> Options:
    """The options of a message of a FIFO queue: its group is its order key, and its deduplication id a unique key."""
    if (why := _why_not_fifo(queue, new)) is not None:
        raise why
    if new.delay_seconds:
        raise errors.invalid("DelaySeconds", new.delay_seconds, _OTHER_KIND)
    group = check_id(GROUP_ID, new.message_group_id or "")
    given = new.message_deduplication_id
    own = sha256(body).hexdigest() if given is None else check_id(DEDUPLICATION_ID, given)
    key = sha256(f"{group} {own}".encode()).hexdigest() if queue.deduplicates_by_group else own
    return Options(
        unique=Unique(key, "window", DEDUPLICATION_MS),
        order_key=group,
        attributes=attributes | {SYSTEM_PREFIX + DEDUPLICATION_ID: Attribute("String", own)},
    )


def _why_not_fifo(queue: KnownQueue, new: NewMessage) -> SqsError | None:
    """Return the error if a message lacks the group id or deduplication id that a FIFO queue needs, else None."""
    if new.message_group_id is None:
        return errors.missing(GROUP_ID)
    if new.message_deduplication_id is None and not queue.hashes_bodies:
        what = (
            "The queue should either have ContentBasedDeduplication enabled or "
            "MessageDeduplicationId provided explicitly"
        )
        return errors.invalid_request(what)
    return None


def check_id(parameter: str, value: str) -> str:
    """Check the id of a message group, a deduplication or an attempt, and return it."""
    if not _ID(value):
        raise errors.invalid(parameter, value, "Must consist of 1 to 128 letters, digits and punctuation characters.")
    return value


# -- attributes ----------------------------------------------------------------------------------------
# In requests and answers of SQS, and in jobs.


def attributes_of(given: Mapping[str, AttributeValue]) -> dict[str, Attribute]:
    """Convert the attributes of a new message for its job."""
    if len(given) > ATTRIBUTES_MAX:
        raise errors.invalid_request(
            f"Number of message attributes [{len(given)}] exceeds the allowed maximum [{ATTRIBUTES_MAX}]."
        )
    return {name: _attribute(name, value) for name, value in given.items()}


def _attribute(name: str, value: AttributeValue) -> Attribute:
    if not _NAME.fullmatch(name):
        raise errors.invalid_request(
            f"Message (user) attribute name '{name[:100]}' is invalid: it may contain only letters, digits, '_', "
            "'-' and '.', and must not begin with AWS. or Amazon."
        )
    kind = _DATA_TYPE.fullmatch(value.data_type)
    if kind is None:
        raise errors.invalid_request(
            f"The type of message (user) attribute '{name}' is invalid. You must use only the following supported type "
            "prefixes: Binary, Number, String."
        )
    text = value.binary_value if kind[1] == "Binary" else value.string_value
    if text is UNSET or not text:
        raise errors.invalid_request(
            f"Message (user) attribute '{name}' must contain a non-empty value of type '{kind[1]}'."
        )
    if kind[1] == "String" and (found := NOT_IN_XML.search(text)) is not None:
        raise errors.invalid_request(
            f"Invalid character '#x{ord(found[0]):x}' was found in the message (user) attribute '{name}'."
        )
    if kind[1] == "Number" and not _NUMBER.fullmatch(text):
        raise errors.invalid_request(f"Can't cast the value of message (user) attribute '{name}' to a number.")
    if kind[1] == "Binary" and _bytes_in(text) is None:
        raise errors.invalid_request(f"The value of message (user) attribute '{name}' is not Base64.")
    return Attribute(value.data_type, text)


def _bytes_in(text: str) -> bytes | None:
    """Decode Base64; None: it is malformed."""
    try:
        return b64decode(text, validate=True)
    except ValueError:
        return None


def attributes_shown(attributes: Mapping[str, Attribute], wanted: Callable[[str], bool]) -> dict[str, Attribute]:
    """The attributes that a consumer gets, sorted by name."""
    of_sender = [name for name in attributes if not name.startswith(SYSTEM_PREFIX)]
    names = sorted(filter(wanted, of_sender))
    return {name: attributes[name] for name in names}


def attribute_values(attributes: Mapping[str, Attribute]) -> dict[str, AttributeValue]:
    """Convert attributes of a job for a response."""
    return {
        name: AttributeValue(each.data_type, binary_value=each.value)
        if each.data_type.startswith("Binary")
        else AttributeValue(each.data_type, each.value)
        for name, each in attributes.items()
    }


def attributes_size(attributes: Mapping[str, Attribute]) -> int:
    """What attributes add to the size of a message, in bytes."""
    return sum(len(name.encode()) + len(each.data_type) + len(_raw(each)[1]) for name, each in attributes.items())


def attributes_md5(attributes: Mapping[str, Attribute]) -> str:
    """The checksum of attributes.

    Source: https://docs.aws.amazon.com/AWSSimpleQueueService/latest/SQSDeveloperGuide/sqs-message-metadata.html
    """
    digest = md5(usedforsecurity=False)
    for name in sorted(attributes):
        mark, value = _raw(attributes[name])
        for part in (name.encode(), attributes[name].data_type.encode()):
            digest.update(len(part).to_bytes(4, "big") + part)
        digest.update(mark + len(value).to_bytes(4, "big") + value)
    return digest.hexdigest()


def _raw(attribute: Attribute) -> tuple[bytes, bytes]:
    """Return the byte that marks an attribute as text or binary in the MD5 checksum, and its value as bytes."""
    if attribute.data_type.startswith("Binary"):
        return _BINARY_MARK, _bytes_in(attribute.value) or b""
    return _TEXT_MARK, attribute.value.encode()
