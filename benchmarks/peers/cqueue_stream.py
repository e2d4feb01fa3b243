"""cqueue over a WebSocket: the node pushes jobs while the client adds others."""

from __future__ import annotations

import base64
import os
import struct
from typing import Final

import msgspec
from msgspec import Struct

from benchmarks.harness.load import Connection, Speech, WrongAnswer
from benchmarks.peers.cqueue import Cqueue, Held
from benchmarks.peers.peer import Client, Talk
from benchmarks.peers.results import STREAMED

_OPEN: Final = (
    b"GET /stream HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: cqueue.v1\r\nSec-WebSocket-Key: %s\r\n\r\n"
)
_TEXT: Final = 0x81
_MASKED: Final = 0x80
_MASK: Final = b"\0\0\0\0"
"""Changes nothing: masks are for proxies between browsers and servers."""
_LENGTH_16, _LENGTH_64 = 126, 127


def _greet(connection: Connection) -> None:
    answer = connection.exchange(_OPEN % base64.b64encode(os.urandom(16)))
    if not answer.startswith(b"HTTP/1.1 101"):
        raise WrongAnswer(f"the WebSocket was not opened: {answer[:300].decode(errors='replace')!r}")


class CqueueStream(Cqueue):
    """A credit of one batch, and a conclude in the frame that adds the next batch."""

    name = STREAMED
    speech = Speech(_greet, len)
    waits = False

    def client(self, payloads: list[bytes]) -> Client:
        """One message for each of its actions."""
        return _Client(payloads)


class _Message(Struct):
    """What is read of any message: an answer has `re` and `status`, jobs that are pushed have neither."""

    re: int | None = None
    status: int = 200
    jobs: list[Held] = []


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(_Message | list[_Message]).decode


class _Client(Client):
    """deferred: messages that are sent with the next one. concluding: how many jobs they conclude.

    rest: the frame that has not arrived completely. unanswered: messages that wait for an answer.
    """

    def __init__(self, payloads: list[bytes]) -> None:
        self._batch = len(payloads)
        jobs = b",".join(b'{"payload":%s}' % payload for payload in payloads)
        self._enqueue = b'{"do":"enqueue","id":1,"body":[%s]}' % jobs
        self._deferred = [_subscribe(self._batch)]
        self._rest = b""
        self._unanswered = 0
        self._concluding = 0
        self._delivered: list[Held] = []

    def enqueue(self) -> Talk[None]:
        yield from self._send(self._enqueue)

    def dequeue(self) -> Talk[bytes]:
        while len(self._delivered) < self._batch:
            self._read((yield b""))
        held, self._delivered = self._delivered[: self._batch], self._delivered[self._batch :]
        self._deferred.append(b'{"do":"conclude","id":1,"body":{"jobs":%s}}' % _encode(held))
        self._concluding += len(held)
        return b""

    def conclude(self) -> Talk[None]:
        yield from ()

    def leave(self) -> Talk[None]:
        """Conclude the last batch, and give back what came after it."""
        yield from self._send(_subscribe(0))
        if self._delivered:
            yield from self._send(b'{"do":"release","id":1,"body":{"jobs":%s}}' % _encode(self._delivered))
        if self._concluding:
            raise WrongAnswer(f"{self._concluding} jobs were not concluded")

    def _send(self, message: bytes) -> Talk[None]:
        messages, self._deferred = [message, *self._deferred], []
        self._unanswered = len(messages)
        self._read((yield _frame(b"[%s]" % b",".join(messages))))
        while self._unanswered:
            self._read((yield b""))

    def _read(self, data: bytes) -> None:
        data = self._rest + data
        at = 0
        while at < len(data) and (end := _end_of_frame(data, at)) is not None:
            start, at = end
            text = data[start:at]
            if not text:
                raise WrongAnswer("no jobs came for so long that the node asks whether anybody is there")
            self._concluding -= text.count(b'"CONCLUDED"')
            messages = _decode(text)
            for message in messages if isinstance(messages, list) else [messages]:
                if message.status not in {200, 201}:
                    raise WrongAnswer(f"a message was answered with {message.status}: {text[:300]!r}")
                self._unanswered -= message.re is not None
                self._delivered += message.jobs
        self._rest = data[at:]


def _subscribe(credit: int) -> bytes:
    return b'{"do":"subscribe","id":1,"body":{"credit":%d}}' % credit


def _frame(text: bytes) -> bytes:
    size = len(text)
    if size < _LENGTH_16:
        head = struct.pack(">BB", _TEXT, _MASKED | size)
    elif size < 1 << 16:
        head = struct.pack(">BBH", _TEXT, _MASKED | _LENGTH_16, size)
    else:
        head = struct.pack(">BBQ", _TEXT, _MASKED | _LENGTH_64, size)
    return head + _MASK + text


def _end_of_frame(data: bytes, at: int) -> tuple[int, int] | None:
    """Where the text of the frame at `at` begins and ends; None: it is not complete."""
    if len(data) < at + 2:
        return None
    size, start = data[at + 1], at + 2
    if size >= _LENGTH_16:
        start += 2 if size == _LENGTH_16 else 8
        size = int.from_bytes(data[at + 2 : start])
    return (start, start + size) if start + size <= len(data) else None
