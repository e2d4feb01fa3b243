"""The messages of `GET /stream`, and their encoding as JSON or msgpack.

A frame holds one message or an array of them. A message's body is that of the HTTP route with the same name.
"""

from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from cqueue.errors import Refused
from cqueue.server.core.types import constants
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.web.http import request_body
from cqueue.server.web.schemas import fields
from cqueue.server.web.schemas.dequeue import WishBody, wish
from cqueue.server.web.schemas.job import JobAnswer

CREDIT_MAX: Final = 10_000
GRACE_S_DEFAULT: Final = 10
MESSAGE_ID_CHARS_MAX: Final = 128

MessageId = int | Annotated[str, Meta(max_length=MESSAGE_ID_CHARS_MAX)]


class Message(Struct, forbid_unknown_fields=True):
    """A client's request on the WebSocket. `do` is "subscribe" or an action, and the reply repeats `id` as `re`.

    `key` and `awaited` mean the same as the headers `Idempotency-Key` and `Idempotency-Awaited`.
    """

    do: str
    id: MessageId
    body: Raw | UnsetType = UNSET
    key: Annotated[str, Meta(max_length=constants.KEY_CHARS_MAX)] | UnsetType = UNSET
    awaited: Annotated[int, Meta(ge=1, lt=10**15)] | UnsetType = UNSET


class SubscribeBody(WishBody, kw_only=True):
    """Which jobs to push. credit: how many unfinished jobs this connection may hold; 0: push no more.

    grace_seconds: after a lost connection, how long the client keeps its leases, to continue its jobs over another one.
    """

    credit: Annotated[int, Meta(ge=0, le=CREDIT_MAX)]
    grace_seconds: fields.LeaseSeconds = GRACE_S_DEFAULT
    consumer: Annotated[str, Meta(min_length=1, max_length=constants.CONSUMER_CHARS_MAX)] | UnsetType = UNSET


class SubscribedAnswer(Struct):
    """The response to a subscription: the values that apply from now on."""

    credit: int
    grace_seconds: int


class Reply(Struct, omit_defaults=True):
    """The response to the client's message whose id is `re`. `retry_after` is in seconds."""

    re: MessageId
    status: int
    index: int | None = None
    retry_after: int | None = None
    body: Raw | UnsetType = UNSET


class Pushed(Struct, tag_field="event", tag="jobs"):
    """Jobs for the client."""

    index: int
    jobs: list[JobAnswer]


class Draining(Struct, tag_field="event", tag="drain"):
    """The node is shutting down and pushes no more jobs.

    The connection closes when the client holds no more jobs, at the latest after `seconds`.
    """

    seconds: int


class Interrupted(Struct, tag_field="event", tag="interrupted"):
    """No jobs can be pushed at the moment; `body` is the problem. Pushing resumes without another subscription."""

    body: Raw


_decode_messages = msgspec.json.Decoder(Message | list[Message]).decode
_decode_subscribe = msgspec.json.Decoder(SubscribeBody).decode
_decode_any = msgspec.json.Decoder().decode
_decode_parts = msgspec.json.Decoder(dict[str, Raw] | list[Raw]).decode
_OUT_OF_RANGE: Final = (msgspec.ValidationError, OverflowError)
_LEVELS_ABOVE_PAYLOAD: Final = 3
"""How many levels of nesting enclose a payload: the message, its array of jobs, and the job."""
encode = msgspec.json.Encoder().encode


class Json:
    """Text frames with JSON."""

    is_binary = False

    def read(self, frame: bytes) -> list[Message]:
        """Decode the messages in a frame."""
        messages = request_body.decode(_decode_messages, frame)
        return messages if isinstance(messages, list) else [messages]

    def written(self, messages: list[bytes]) -> bytes:
        """Combine messages, which are JSON, into one frame."""
        return messages[0] if len(messages) == 1 else b"[%b]" % b",".join(messages)


class Msgpack(Json):
    """Binary frames with msgpack. Values that JSON cannot express are refused."""

    is_binary = True

    def read(self, frame: bytes) -> list[Message]:
        """Decode the messages in a frame; see `Json`."""
        try:
            value = msgspec.msgpack.decode(frame)
            text = encode(value)
            # msgspec encodes binary, times and non-string keys as other JSON values, and NaN as null.
            is_the_same = _decode_any(text) == value
        except (msgspec.MsgspecError, ValueError, TypeError, RecursionError) as error:
            raise Refused(f"the frame is not valid JSON-compatible msgpack: {error}", code="invalid_json") from error
        if not is_the_same:
            what = (
                "the frame contains a value that JSON cannot represent: binary data, a timestamp, NaN or a "
                "non-string key"
            )
            raise Refused(what, code="invalid_json")
        return super().read(text)

    def written(self, messages: list[bytes]) -> bytes:
        """Combine messages into one frame; see `Json`.

        A payload with an integer beyond 64 bits does not fit into msgpack. It is sent as binary that holds its JSON.
        """
        try:
            return _to_msgpack(super().written(messages))
        except _OUT_OF_RANGE:
            packed = [_in_parts(message, _LEVELS_ABOVE_PAYLOAD) for message in messages]
            return msgspec.msgpack.encode(packed[0] if len(packed) == 1 else packed)


def _to_msgpack(data: bytes) -> bytes:
    """Convert JSON to msgpack.

    Raises:
        _OUT_OF_RANGE: a number is beyond 64 bits.
    """
    return msgspec.msgpack.encode(_decode_any(data))


def _in_parts(data: bytes, levels: int) -> Any:
    """Convert JSON to values that msgpack can encode.

    The smallest part with a number beyond 64 bits, at most `levels` levels deep, stays JSON and is sent as binary.
    """
    try:
        return Raw(_to_msgpack(data))
    except _OUT_OF_RANGE:
        if not levels:
            return data
    parts = _decode_parts(data)
    if isinstance(parts, dict):
        return {name: _in_parts(bytes(part), levels - 1) for name, part in parts.items()}
    return [_in_parts(bytes(part), levels - 1) for part in parts]


CODECS: Final = {"cqueue.v1": Json(), "cqueue.v1.msgpack": Msgpack()}
"""The encoder and decoder of frames for each WebSocket subprotocol."""


def subscribe_of(data: Raw | UnsetType, consumer: str | None) -> tuple[SubscribeBody, Dequeue]:
    """Decode a subscription, and make the operation that hands out its jobs."""
    body = request_body.decode(_decode_subscribe, b"{}" if data is UNSET else bytes(data))
    name = consumer if body.consumer is UNSET else fields.check_printable(body.consumer, "/consumer")
    return body, wish(body, 1, name)
