"""Replaces the references in a response by their values, which it fetches from the replica as the client reads.

A handler encodes jobs with references like any others, because each reference is a JSON string. `node.ipc`
describes the protocol.
"""

import re
from collections import deque
from collections.abc import Iterator
from typing import Final

from werkzeug.wsgi import ClosingIterator

from cqueue.server.node import ipc
from cqueue.server.node.spool import SMALL_BYTES, Spooled, SpooledParts
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.link import ReplicaLink, ReplicaReply

TEXT_BYTES_MAX: Final = 2 * SMALL_BYTES
"""The most bytes of a template's own text. They stay in memory while the replica fills the template in."""
_references: Final = re.compile(
    rb'"%b([0-9a-f]{%d}):([0-9]+):([0-9]+)"' % (ipc.REFERENCE_PREFIX.encode(), ipc.SECRET_CHARS)
).finditer


class Pin:
    """Stands for the values that the replica keeps for one reply. It drops them after the last reference to this."""

    __slots__ = ("link", "request_id")

    def __init__(self, link: ReplicaLink, request_id: int) -> None:
        self.link = link
        self.request_id = request_id

    def __del__(self) -> None:
        self.link.unpin(self.request_id)


Pins = dict[bytes, Pin]
"""The pins of one response by their secrets. It is empty unless a reply had references."""


def take_pin(link: ReplicaLink, reply: ReplicaReply, pins: Pins) -> ReplicaReply:
    """Move the pin of a reply, if it has one, to `pins`, and return the plain reply."""
    request_id, outcome, index, body = reply
    if outcome < ipc.BY_REFERENCE:
        return reply
    pins[body[: ipc.SECRET_CHARS]] = Pin(link, request_id)
    return request_id, outcome - ipc.BY_REFERENCE, index, body[ipc.SECRET_CHARS :]


def size_of(text: bytes, pins: Pins) -> int:
    """The size of a JSON text with its values in place of its references."""
    return len(text) + sum([int(each[3]) - len(each[0]) for each in _references(text) if each[1] in pins])


class Filling:
    """Yields a JSON text piece by piece, with the values in place of its references. That needs a greenlet.

    size: the size of all pieces together.
    _plan: for each piece that is left, whether the replica has to fill it in, and its template or else its text.
    _parts, _bytes_left, _text_bytes_left: the template that is being planned, and what it can still take.
    """

    def __init__(self, text: bytes, pins: Pins) -> None:
        self._pins = pins
        self._plan: deque[tuple[bool, Spooled]] = deque()
        self._parts: ipc.Template = []
        self._bytes_left, self._text_bytes_left = ipc.PIECE_BYTES, TEXT_BYTES_MAX
        self.size = start = 0
        for found in _references(text):
            if (pin := pins.get(found[1])) is not None:
                self._add_text(text[start : found.start()])
                self._add_value(pin.request_id, int(found[2]), int(found[3]))
                start = found.end()
        self._add_text(text[start:])
        self._end_template()

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        """The next piece. Raises `Problem` or `Unavailable` if the connection to the replica has broken."""
        if not self._plan:
            self.close()
            raise StopIteration
        is_template, planned = self._plan.popleft()
        if not is_template:
            return planned.read()
        link = next(iter(self._pins.values())).link
        # With a wait, the request does not count as a sign of overload.
        _, outcome, index, piece = link.ask(ipc.FETCH, planned.read(), 1)
        if outcome != ipc.RESULT:
            raise Problem.of_failure(piece, index)
        return bytes(piece)

    def close(self) -> None:
        """Let the replica drop the values."""
        self._plan.clear()
        self._pins = {}

    def _add_text(self, text: bytes) -> None:
        self.size += len(text)
        if len(text) > self._text_bytes_left:
            self._end_template()
        if len(text) > TEXT_BYTES_MAX:
            self._plan.append((False, Spooled(text)))
        else:
            self._parts.append(text)
            self._text_bytes_left -= len(text)

    def _add_value(self, request_id: int, number: int, size: int) -> None:
        self.size += size
        start = 0
        while start < size:
            if not self._bytes_left:
                self._end_template()
            end = min(size, start + self._bytes_left)
            self._parts.append((request_id, number, start, end))
            self._bytes_left -= end - start
            start = end

    def _end_template(self) -> None:
        if self._parts:
            self._plan.append((True, Spooled(ipc.encode(self._parts))))
        self._parts = []
        self._bytes_left, self._text_bytes_left = ipc.PIECE_BYTES, TEXT_BYTES_MAX


def spooled(text: bytes, pins: Pins) -> SpooledParts:
    """A JSON text with its values, for a caller that needs all of them before it can send any."""
    return SpooledParts(Filling(text, pins) if pins else (text,))


def filled(answer: Answer, pins: Pins) -> Answer:
    """Turn a response that may have references into one that is sent in pieces, with the values."""
    if pins:
        filling = Filling(answer.body, pins)
        answer.stream(ClosingIterator(filling), filling.size)
    return answer
