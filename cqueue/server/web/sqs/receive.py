"""Receiving SQS messages, deleting them, and changing their visibility timeout.

To receive is to dequeue, which may wait. Jobs that other clients enqueued are received as well.

A receipt handle names a message and one lease of it. After the visibility timeout it still deletes the message, unless
another consumer has received it since: then nothing changes, and the client gets no error, as with SQS.
"""

import re
import secrets
import time
from collections.abc import Callable, Container, Sequence
from functools import lru_cache
from hashlib import md5
from itertools import chain
from typing import Final

import msgspec
from msgspec import UNSET, Struct, UnsetType, field
from msgspec.structs import replace

from cqueue.errors import CqueueError
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import FINISHED, Details, Job
from cqueue.server.core.types.operations import (
    Cancel,
    Conclude,
    Conclusion,
    Dequeue,
    EarlyEnd,
    EndLease,
    Extend,
    Extension,
    Held,
    PerJob,
    Release,
)
from cqueue.server.core.types.queries import GetJob
from cqueue.server.core.types.results import Outcome, Refusal, Settled
from cqueue.server.node.ipc import encode
from cqueue.server.node.spool import Spooled, SpooledParts
from cqueue.server.web.auth.principal import principal_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.connection import client_of
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.link import complete
from cqueue.server.web.replica.references import Pins, spooled
from cqueue.server.web.schemas import job
from cqueue.server.web.schemas.fields import ID_MAX
from cqueue.server.web.schemas.parameters import once
from cqueue.server.web.sqs import errors, messages
from cqueue.server.web.sqs.call import BatchResult, Call, Entry, KnownQueue, OfQueue, Result, check_entries
from cqueue.server.web.sqs.errors import SqsError
from cqueue.server.web.sqs.queue_attributes import ACCOUNT, FIFO, arn_of
from cqueue.server.web.sqs.retention import is_past_retention

MESSAGES_MAX: Final = 10
WAIT_S_MAX: Final = 20
VISIBILITY_S_MAX: Final = constants.LEASE_MS_MAX // 1000

_SHORTEST_MS: Final = 1
_DROPPING_S_MAX: Final = 1.0
"""How long a receive keeps dropping messages that are past their retention period before it returns no messages."""
_PREFIX_MARK: Final = ".*"
_HANDLE: Final = re.compile(r"([1-9][0-9]{0,18})\.([1-9][0-9]{0,18})").fullmatch
_from_json: Final = msgspec.json.Decoder(str).decode
_NO_DETAILS: Final = Details()

MessageErrors = list[tuple[Entry, SqsError | None]]
"""Pairs of a batch entry and its error, which is None if the entry succeeded."""


class ReceiveMessage(OfQueue):
    """The parameters of ReceiveMessage. attribute_names: an older name of message_system_attribute_names."""

    max_number_of_messages: int = 1
    wait_time_seconds: int | None = None
    visibility_timeout: int | None = None
    attribute_names: tuple[str, ...] = ()
    message_system_attribute_names: tuple[str, ...] = ()
    message_attribute_names: tuple[str, ...] = ()
    receive_request_attempt_id: str | None = None


class _Message(Result):
    message_id: str
    receipt_handle: str
    md5_of_body: str = field(name="MD5OfBody")
    body: str
    attributes: dict[str, str] | UnsetType = UNSET
    md5_of_message_attributes: str | UnsetType = field(default=UNSET, name="MD5OfMessageAttributes")
    message_attributes: dict[str, messages.AttributeValue] | UnsetType = UNSET


class Messages(Result):
    """The messages received. Without any, the field is missing: some SDKs take neither null nor an empty list."""

    messages: list[_Message] | UnsetType = UNSET


def receive_message(call: Call, given: ReceiveMessage) -> Answer:
    """Lease messages for the visibility timeout."""
    queue = call.queue(given.queue_url)
    errors.check_range("MaxNumberOfMessages", given.max_number_of_messages, 1, MESSAGES_MAX)
    wait_s, visibility_s = given.wait_time_seconds, given.visibility_timeout
    errors.check_range("WaitTimeSeconds", wait_s, 0, WAIT_S_MAX)
    errors.check_range("VisibilityTimeout", visibility_s, 0, VISIBILITY_S_MAX)
    wait_ms = queue.wait_ms if wait_s is None else wait_s * 1000
    lease_ms = queue.lease_ms if visibility_s is None else visibility_s * 1000 or _SHORTEST_MS
    dequeue = Dequeue(given.max_number_of_messages, lease_ms, None, (queue.name,))
    attempt_id = given.receive_request_attempt_id if queue.is_fifo else None
    if attempt_id is not None:
        messages.check_id("ReceiveRequestAttemptId", attempt_id)
    operation = encode(once(attempt_id, dequeue, principal_of(call.environ).identity) if attempt_id else dequeue)
    replica, caller = call.service.replica, client_of(call.environ)
    ends_s = time.monotonic() + _DROPPING_S_MAX
    while True:
        pins: Pins = {}
        leased, _ = complete(replica.link, replica.dequeuing(operation, wait_ms, caller, pins))
        jobs = _drop_old(call, queue, leased)
        are_all_dropped = leased and not jobs
        if not are_all_dropped or attempt_id or time.monotonic() > ends_s:
            break
    on_lost = None
    if not attempt_id:  # else the client can repeat the request and get the same messages
        jobs, on_lost = replica.deliverable(call.environ, caller, jobs)
    try:
        answer = _answer_with(call, jobs, pins, _converter(call.environ, given))
    except CqueueError, Problem:
        if on_lost is not None:
            on_lost()
        raise
    answer.on_lost = on_lost
    return answer


def _answer_with(call: Call, jobs: list[Job], pins: Pins, to_message: Callable[[Job], _Message]) -> Answer:
    """The response for these jobs. If they have references, only one body at a time is outside the spool."""
    if not jobs:
        return call.answer(Messages())
    if not pins:
        return call.answer(Messages(list(map(to_message, jobs))))
    gap = secrets.token_hex()
    before, _, after = call.answer(Messages([_Message("", "", "", gap)])).body.partition(gap.encode())

    def convert(job: Job) -> tuple[_Message, Spooled]:
        message = to_message(replace(job, payload=spooled(job.payload, pins).read()))
        alone = call.answer(Messages([_Message("", "", "", message.body)])).body
        return replace(message, body=gap), Spooled(alone[len(before) : -len(after)])

    shown, bodies = zip(*map(convert, jobs), strict=True)
    answer = call.answer(Messages(list(shown)))
    *texts, last = map(Spooled, answer.body.split(gap.encode()))
    parts = SpooledParts()
    for part in (*chain.from_iterable(zip(texts, bodies, strict=True)), last):
        parts.add(part)
    answer.stream(parts, parts.size)
    return answer


def _drop_old(call: Call, queue: KnownQueue, leased: list[Job]) -> list[Job]:
    """Cancel the jobs that are past the retention period; returns the others."""
    old = {job.id: job for job in leased if is_past_retention(job, queue.retention_ms)}
    if old:
        _settle(call, Cancel(list(old)))
        _settle(call, Release([Held(job.id, job.lease_token) for job in old.values()]))
    return [job for job in leased if job.id not in old]


def _converter(environ: Environ, given: ReceiveMessage) -> Callable[[Job], _Message]:
    """The function that converts a job to a message with the attributes that the consumer wants."""
    system = frozenset((*given.attribute_names, *given.message_system_attribute_names))
    wants = _matcher(given.message_attribute_names) if given.message_attribute_names else None

    def to_message(job: Job) -> _Message:
        body = _body_of(job.payload)
        digest = md5(body.encode(), usedforsecurity=False).hexdigest()
        message = _Message(messages.message_id_of(job.id), f"{job.id}.{job.lease_token}", digest, body)
        if system:
            message.attributes = _system_attributes(environ, job, system)
        if wants is not None and job.details is not None and job.details.attributes:
            shown = messages.attributes_shown(job.details.attributes, wants)
            if shown:
                message.message_attributes = messages.attribute_values(shown)
                message.md5_of_message_attributes = messages.attributes_md5(shown)
        return message

    return to_message


def _body_of(payload: bytes) -> str:
    """Convert a job's payload to a message body: a JSON string gives its content, any other value its JSON text."""
    return _from_json(payload) if payload.startswith(b'"') else payload.decode()


@lru_cache(maxsize=256)
def _matcher(names: tuple[str, ...]) -> Callable[[str], bool]:
    """Make a test for the attribute names that a consumer wants: exact names, prefixes such as `order.*`, or all."""
    if not messages.ALL_ATTRIBUTES.isdisjoint(names):
        return lambda _: True
    exact = frozenset(names)
    prefixes = tuple(name.removesuffix(_PREFIX_MARK) for name in names if name.endswith(_PREFIX_MARK))
    return lambda name: name in exact or name.startswith(prefixes)


def _system_attributes(environ: Environ, job: Job, names: Container[str]) -> dict[str, str]:
    details = job.details or _NO_DETAILS
    values = {
        "SenderId": ACCOUNT,
        "SentTimestamp": str(job.created_ms),
        "ApproximateReceiveCount": str(job.receives),
        "ApproximateFirstReceiveTimestamp": str(_first_received_ms(job, details)),
        messages.GROUP_ID: job.order_key or job.fairness_key,
    }
    if job.queue.endswith(FIFO):
        values["SequenceNumber"] = messages.sequence_number(job.id)
    for name in (messages.DEDUPLICATION_ID, messages.TRACE_HEADER):
        attribute = (details.attributes or {}).get(messages.SYSTEM_PREFIX + name)
        values[name] = "" if attribute is None else attribute.value
    if details.dead_letter_source:
        values["DeadLetterQueueSourceArn"] = arn_of(environ, details.dead_letter_source)
    if "All" not in names:
        values = {name: value for name, value in values.items() if name in names}
    return {name: value for name, value in values.items() if value}


def _first_received_ms(job: Job, details: Details) -> int:
    """Return when the job was first handed out, as far as its stored history goes back."""
    return next((change.at_ms for change in details.changes if change.event == "hand_out"), job.started_ms)


class Receipt(Entry):
    """The receipt handle of a received message. Its `id` is set only if it is an entry of a batch."""

    receipt_handle: str = ""


class _DeleteMessage(Receipt):
    queue_url: str = ""


class _DeleteMessageBatch(OfQueue):
    entries: tuple[Receipt, ...] = ()


class _Visibility(Receipt):
    """A receipt handle and the new visibility timeout of its message, in seconds from now."""

    visibility_timeout: int | None = None


class _ChangeMessageVisibility(_Visibility):
    queue_url: str = ""


class _ChangeMessageVisibilityBatch(OfQueue):
    entries: tuple[_Visibility, ...] = ()


def lease_of(receipt: Receipt) -> Held | SqsError:
    """Parse a receipt handle to a job id and lease token. Return the error if it is missing or malformed."""
    if not receipt.receipt_handle:
        return errors.missing("ReceiptHandle")
    numbers = _HANDLE(receipt.receipt_handle)
    if numbers is None or max(map(int, numbers.groups())) > ID_MAX:
        what = f'The input receipt handle "{receipt.receipt_handle[:100]}" is not a valid receipt handle.'
        return SqsError("ReceiptHandleIsInvalid", what)
    return Held(int(numbers[1]), int(numbers[2]))


def delete_message(call: Call, given: _DeleteMessage) -> None:
    """Conclude the job of a message."""
    _raise(_delete(call, call.queue(given.queue_url), [given]))


def delete_messages(call: Call, given: _DeleteMessageBatch) -> BatchResult:
    """Conclude the jobs of several messages."""
    queue = call.queue(given.queue_url)
    check_entries("DeleteMessageBatch", given.entries)
    return BatchResult.of(_delete(call, queue, given.entries))


def change_visibility(call: Call, given: _ChangeMessageVisibility) -> None:
    """Extend or end the lease of a message."""
    call.queue(given.queue_url)
    _raise(_change(call, [given]))


def change_visibilities(call: Call, given: _ChangeMessageVisibilityBatch) -> BatchResult:
    """Extend or end the leases of several messages."""
    call.queue(given.queue_url)
    check_entries("ChangeMessageVisibilityBatch", given.entries)
    return BatchResult.of(_change(call, given.entries))


def _raise(outcomes: MessageErrors) -> None:
    [(_, error)] = outcomes
    if error is not None:
        raise error


def _delete(call: Call, queue: KnownQueue, receipts: Sequence[Receipt]) -> MessageErrors:
    """Delete messages by concluding their jobs. An expired receipt handle is an error only in a FIFO queue."""
    leases, found = _checked(receipts, lease_of)
    conclusions = [Conclusion(lease.id, lease.lease_token) for _, lease in leases]
    outcomes = _settle(call, Conclude(conclusions)) if conclusions else []
    for (receipt, _), outcome in zip(leases, outcomes, strict=True):
        is_lost = queue.is_fifo and isinstance(outcome, Refusal) and outcome.code == "lease_lost"
        what = "The receipt handle has expired."
        found.append((receipt, errors.invalid("ReceiptHandle", receipt.receipt_handle, what) if is_lost else None))
    return found


def _change(call: Call, receipts: Sequence[_Visibility]) -> MessageErrors:
    """Make each message's lease end after its new visibility timeout. 0 ends it now, which counts as an attempt."""
    leases, found = _checked(receipts, _lease_to_change)
    pairs = [(lease, receipt.visibility_timeout or 0) for receipt, lease in leases]
    extended = [Extension(lease.id, lease.lease_token, timeout_s * 1000) for lease, timeout_s in pairs if timeout_s]
    ended = [EarlyEnd(lease.id, lease.lease_token) for lease, timeout_s in pairs if not timeout_s]
    of_extended = iter(_settle(call, Extend(extended)) if extended else ())
    of_ended = iter(_settle(call, EndLease(ended)) if ended else ())
    for receipt, lease in leases:
        outcome = next(of_extended if receipt.visibility_timeout else of_ended)
        # That the lease is over is an error only if the message was deleted.
        is_gone = isinstance(outcome, Refusal) and (outcome.code != "lease_lost" or _is_deleted(call, lease.id))
        what = "Message does not exist or is not available for visibility timeout change."
        found.append((receipt, errors.invalid("ReceiptHandle", receipt.receipt_handle, what) if is_gone else None))
    return found


def _checked[R: Entry](
    receipts: Sequence[R], lease_of: Callable[[R], Held | SqsError]
) -> tuple[list[tuple[R, Held]], MessageErrors]:
    """Split receipts into the valid ones, each with its lease, and the invalid ones, each with its error."""
    leases = [(receipt, lease_of(receipt)) for receipt in receipts]
    valid = [(receipt, lease) for receipt, lease in leases if isinstance(lease, Held)]
    return valid, [(receipt, lease) for receipt, lease in leases if isinstance(lease, SqsError)]


def _lease_to_change(receipt: _Visibility) -> Held | SqsError:
    lease, timeout_s = lease_of(receipt), receipt.visibility_timeout
    if isinstance(lease, SqsError):
        return lease
    if timeout_s is None:
        return errors.missing("VisibilityTimeout")
    return errors.out_of_range("VisibilityTimeout", timeout_s, 0, VISIBILITY_S_MAX) or lease


def _is_deleted(call: Call, job_id: int) -> bool:
    try:
        return call.query(job.decode_found, GetJob(job_id)).job.status in FINISHED
    except Problem as error:
        if error.code in {"gone", "not_found"}:
            return True
        raise


class _Outcomes(Struct, array_like=True, frozen=True, tag=Settled.__struct_config__.tag):
    """The outcomes in a `Settled` result. Its job is not decoded, because the message may be large."""

    outcomes: list[Outcome]


_decode: Final = msgspec.msgpack.Decoder(Refusal | _Outcomes).decode


def _settle(call: Call, operation: PerJob) -> list[Outcome]:
    settled: _Outcomes = call.operate(_decode, operation)
    return settled.outcomes
