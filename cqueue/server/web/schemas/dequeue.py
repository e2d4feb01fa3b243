"""The request of dequeue: which jobs a consumer wants, and how long it waits for them.

The field `next` of requests that settle jobs has the same fields. Consumers send the same again and again, so the
results for small requests are cached.
"""

from collections.abc import Collection
from functools import lru_cache
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DEFAULT_QUEUE
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.core.types.results import Dequeued, Refusal
from cqueue.server.node.ipc import encode
from cqueue.server.web.http import request_body
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.schemas import fields, parameters

TYPES_MAX: Final = 10_000
LOOKUPS_MAX: Final = constants.DEQUEUE_NAMES_MAX * constants.DEQUEUE_JOBS_MAX
"""The limit of types times jobs in a dequeue: the replica may look up every type for every job it hands out."""

TypeNames = Annotated[list[fields.TypeName], Meta(min_length=1, max_length=TYPES_MAX)]
QueueNames = Annotated[list[fields.QueueName], Meta(min_length=1, max_length=constants.DEQUEUE_NAMES_MAX)]
QueueWeights = Annotated[
    dict[str, int],
    fields.about(
        f"the weight of each queue, from 1 to {constants.WEIGHT_MAX}",
        {"urgent": 5, "mail": 1},
        {"additionalProperties": {"type": "integer", "minimum": 1, "maximum": constants.WEIGHT_MAX}},
        min_length=1,
        max_length=constants.DEQUEUE_NAMES_MAX,
    ),
]


Count = Annotated[
    int,
    fields.about(
        "the maximum number of jobs; 0 requires the header Dequeue-Key", 10, ge=0, le=constants.DEQUEUE_JOBS_MAX
    ),
]


class WishBody(NullableBody):
    """Which jobs to hand out, and for how long to lease them."""

    lease_seconds: fields.LeaseSeconds | UnsetType = UNSET
    queue: fields.QueueName | UnsetType = UNSET
    queues: QueueNames | QueueWeights | UnsetType = UNSET
    type: fields.TypeName | UnsetType = UNSET
    types: fields.TypeNames | UnsetType = UNSET
    tags: fields.Tags | UnsetType = UNSET

    @classmethod
    def refuses_null(cls, given: Collection[str]) -> Collection[str]:
        """A variable that is null by mistake must not let a consumer take the jobs of other consumers."""
        refused = ["tags"]
        for twins in (("queue", "queues"), ("type", "types")):
            if not any(name in given for name in twins):
                refused += twins
        return refused


class DequeueBody(WishBody):
    """Which jobs to deliver. Without `count` the response is a single job."""

    types: TypeNames | UnsetType = UNSET
    count: Count | UnsetType = UNSET
    wait: fields.WaitSeconds | UnsetType = UNSET
    by_priority: fields.Flag = False


Body = Annotated[
    DequeueBody,
    fields.not_both(("queue", "queues"), ("type", "types")),
    Meta(examples=[{"queue": "mail", "lease_seconds": 60, "wait": 20}]),
]


class _WithNext(NullableBody):
    next: DequeueBody


_decode_body = msgspec.json.Decoder(DequeueBody).decode
_decode_with_next = msgspec.json.Decoder(_WithNext).decode
decode = msgspec.msgpack.Decoder(Refusal | Dequeued).decode


def wish(body: WishBody, count: int, consumer: str | None, at: str = "") -> Dequeue:
    """Make the operation that hands out up to `count` matching jobs. `at` is the JSON pointer to `body`."""
    types = fields.types_of(body.type, body.types, at)
    return Dequeue(
        count=min(count, LOOKUPS_MAX // max(len(types), 1)),
        lease_ms=fields.ms(body.lease_seconds),
        consumer=consumer,
        queues=_queues(body, at),
        types=types or None,
        tags=fields.tags_of(body.tags, f"{at}/tags"),
        weights=_weights(body.queues, at) if isinstance(body.queues, dict) else None,
    )


def _queues(body: WishBody, at: str) -> tuple[str, ...]:
    if isinstance(body.queues, dict):
        names = fields.one_or_many(body.queue, list(body.queues), "queue", "queues", at)
        return tuple(fields.check_queue(name, f"{at}/queues/{request_body.step(name)}") for name, _ in names)
    names = fields.one_or_many(body.queue, body.queues, "queue", "queues", at)
    return tuple(dict.fromkeys(fields.check_queue(name, place) for name, place in names)) or (DEFAULT_QUEUE,)


def _weights(queues: dict[str, int], at: str) -> tuple[int, ...]:
    for name, weight in queues.items():
        if not 1 <= weight <= constants.WEIGHT_MAX:
            pointer = f"{at}/queues/{request_body.step(name)}"
            raise request_body.invalid_field(pointer, f"expected a whole number from 1 to {constants.WEIGHT_MAX}")
    return tuple(queues.values())


_KNOWN_BYTES_MAX: Final = 256
"""A request is not cached if its body and its `Prefer` header together have more bytes than this."""


class Wanted(NamedTuple):
    """A decoded dequeue request.

    encoded: the encoded operation, usable only for callers who may use all queues.
    many: whether the response has a list of jobs.
    wait_ms: how long to wait for a job; None leaves that to the queue's setting.
    headers: the response headers that confirm a `Prefer: wait=`.
    """

    operation: Dequeue
    encoded: bytes
    many: bool
    wait_ms: int | None
    headers: tuple[tuple[str, str], ...]


def read(environ: dict[str, Any], data: bytes, *, is_next: bool = False) -> Wanted:
    """Decode a dequeue request. `data` is the body, or with `is_next` the field `next` of another request."""
    consumer, preferred = environ.get("HTTP_CONSUMER_ID"), environ.get("HTTP_PREFER")
    is_small = len(data) + len(preferred or "") <= _KNOWN_BYTES_MAX
    wanted = (known if is_small else _read)(
        data, consumer, preferred, is_next=is_next, knows_step_errors=parameters.knows_step_errors(environ)
    )
    key, count = parameters.dequeue_key(environ), wanted.operation.count
    if key is not None:
        operation = replace(wanted.operation, key=key)
        return wanted._replace(operation=operation, encoded=encode(operation), wait_ms=wanted.wait_ms if count else 0)
    if not count:
        pointer = "/next/count" if is_next else "/count"
        raise request_body.invalid_field(pointer, "expected 1 or more; 0 is only allowed with the header Dequeue-Key")
    return wanted


def _read(
    data: bytes, consumer: str | None, preferred: str | None, *, is_next: bool, knows_step_errors: bool
) -> Wanted:
    name = parameters.consumer_name(consumer)
    if is_next:
        body, at = request_body.decode(_decode_with_next, b'{"next":%b}' % data).next, "/next"
    else:
        body, at = request_body.decode(_decode_body, data), ""
    operation = wish(body, 1 if body.count is UNSET else body.count, name, at)
    operation = replace(operation, knows_step_errors=knows_step_errors, by_priority=body.by_priority)
    preference = parameters.preferred_wait(preferred or "") if body.wait is UNSET else (fields.ms(body.wait), ())
    return Wanted(operation, encode(operation), body.count is not UNSET, *preference)


known: Final = lru_cache(maxsize=1024)(_read)
