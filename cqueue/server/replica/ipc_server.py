"""The replica's unix socket: reads requests from the node's web workers, and writes the answers.

Its connections use the poller of the event loop, so there are no threads and no locks. Answers are collected,
and written together: when the last committed entry is applied, and at the end of each iteration. While a worker
is slow to read, large answers wait in the spool, and small ones pass them.
"""

import socket
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec
from msgspec import Struct

from cqueue import logs
from cqueue.server.core.state.state import State
from cqueue.server.core.types.results import Outcome, Refusal
from cqueue.server.node import ipc
from cqueue.server.node.socket_writer import SocketWriter
from cqueue.server.node.spool import SMALL_BYTES, Spooled
from cqueue.server.raft.pysyncobj_base import READ, WRITE
from cqueue.server.replica.pins import Pin, assemble
from cqueue.server.replica.replica import Replica, decode_settled
from cqueue.server.replica.requests import (
    OF_STREAMS,
    Encode,
    InvalidRequest,
    ReplyCallback,
    Request,
    decode_request,
    encode_whole,
)

log = logs.of(__name__)

UNSENT_BYTES_MAX: Final = 1024 * 1024
"""Behind more output than this, large answers wait in the spool."""
_ARRAY_OF_TWO: Final = b"\x92"
"""The first byte of an array of two items in msgpack."""

_NOT_PINNED: Final = ipc.encode(
    ipc.Failure("not_ready", "the replica process no longer has the values of a response", 1)
)

_NOTICES: Final = frozenset((ipc.CANCEL, ipc.DRAIN, ipc.LOAD, ipc.REPORT, ipc.STOP))
_RECEIVED: Final = memoryview(bytearray(256 * 1024))
"""One receive buffer for all workers: allocating one for each read costs three system calls."""


_decode_outcome: Final = msgspec.msgpack.Decoder(Outcome).decode


class IpcServer:
    """Accepts web workers on `listener`, which is bound and listening.

    connections: the open connections. unwritten: those with answers to write at the end of this iteration.
    """

    def __init__(self, listener: socket.socket, poller: Any, replica: Replica) -> None:
        listener.setblocking(False)
        self._listener = listener
        self._poller = poller
        self._replica = replica
        self.connections: set[Connection] = set()
        self.unwritten: set[Connection] = set()
        poller.subscribe(listener.fileno(), self._accept, READ)
        replica.send_answers = self.flush

    def _accept(self, _descriptor: int, _events: int) -> None:
        try:
            accepted, _ = self._listener.accept()
        except OSError as error:  # out of descriptors, or the worker has disconnected: the next one may succeed
            log.error("worker_not_accepted", error=str(error))  # noqa: TRY400 - it has no trace to show
            return
        accepted.setblocking(False)
        self.connections.add(Connection(accepted, self._poller, self._replica, self))

    def drop_unread(self, state: State) -> None:
        """Drop the deleted jobs that only stalled readers still need. A response breaks off at such a job."""
        for connection in self.connections:
            for pin in connection.pins.values():
                pin.drop_unread(state)

    def flush(self) -> None:
        """Write the answers that have been collected."""
        while self.unwritten:
            self.unwritten.pop().write()

    def close(self) -> None:
        """Stop listening, and close all connections."""
        self._poller.unsubscribe(self._listener.fileno())
        self._listener.close()
        for connection in tuple(self.connections):
            connection.close()


class Connection:
    """The connection of one web worker.

    _requests: {the worker's request id: Request}, not answered yet.
    pins: {request id: the values to which its answer refers}.
    _later: the large answers that wait until `_answers` is written, as (request id of a FETCH, its template) or else as
        (None, the frame).
    """

    def __init__(self, worker: socket.socket, poller: Any, replica: Replica, inbox: IpcServer) -> None:
        self._socket = worker
        self._descriptor = worker.fileno()
        self._poller = poller
        self._replica = replica
        self._inbox = inbox
        self._frames = ipc.FrameReader(ipc.REQUEST)
        self._answers = SocketWriter()
        self._is_blocked = False
        self._requests: dict[int, Request | None] = {}
        self.pins: dict[int, Pin] = {}
        self._later: deque[tuple[int | None, Spooled]] = deque()
        self._is_draining = False
        poller.subscribe(self._descriptor, self._on_event, READ)

    def _on_event(self, _descriptor: int, events: int) -> None:
        if events & WRITE:
            self._inbox.unwritten.add(self)
        if not events & READ:
            if not events & WRITE:
                self.close()
            return
        try:
            size = self._socket.recv_into(_RECEIVED)
        except BlockingIOError:
            return
        except OSError:
            size = 0
        if not size:
            self.close()
            return
        try:
            for request_id, kind, wait_ms, body in self._frames.feed(_RECEIVED[:size].tobytes()):
                (self._on_notice if kind in _NOTICES else self._on_request)(request_id, kind, wait_ms, body)
        except ipc.FrameError as error:
            log.warning("worker_frame_refused", error=str(error))
            self.close()

    def _on_notice(self, request_id: int, kind: int, _wait_ms: int, body: bytes) -> None:
        """Handle a message that has no reply."""
        if kind in {ipc.REPORT, ipc.LOAD}:
            self._report(kind, body)
        elif kind == ipc.CANCEL:
            self.pins.pop(request_id, None)
            request = self._requests.pop(request_id, None)
            if request is not None:
                self._replica.cancel(request)
        elif kind == ipc.STOP:
            request = self._requests.get(request_id)
            if request is not None:
                self._replica.stop_waiting(request)
        else:
            self._is_draining = True
            for request in list(self._requests.values()):
                if request is not None:
                    self._replica.stop_waiting(request)

    def _report(self, kind: int, body: bytes) -> None:
        try:
            if kind == ipc.LOAD:
                self._replica.roster.note_load(decode_request(kind, body))
            else:
                self._replica.metrics.report(self, body)
        except InvalidRequest as error:
            log.warning("worker_request_refused", why=str(error))

    def _on_request(self, request_id: int, kind: int, wait_ms: int, body: bytes) -> None:
        if kind == ipc.FETCH:
            self._later.append((request_id, Spooled(body)))
            self._inbox.unwritten.add(self)
            return
        self._requests[request_id] = pin = None
        encode: Encode = encode_whole
        if kind > ipc.BY_REFERENCE:
            kind -= ipc.BY_REFERENCE
            pin = Pin(self._later)
            encode = pin.encode
        answer = partial(self._answer, request_id, pin)
        try:
            wait_ms = 0 if self._is_draining else wait_ms
            if kind == ipc.NEXT:
                request = submit_next(self._replica, body, wait_ms, answer, encode)
            elif kind == ipc.SETTLE:
                request = self._replica.submit(ipc.OPERATE, body, wait_ms, partial(_reply_without_job, answer))
                request.omits_job = True  # so that a job with many steps is not even encoded
            elif kind == ipc.STREAM:
                request = self._replica.submit(ipc.OPERATE, body, wait_ms, answer, OF_STREAMS, encode=encode)
                request.omits_job = True
            else:
                request = self._replica.submit(kind, body, wait_ms, answer, encode=encode)
        except InvalidRequest as error:
            log.warning("worker_request_refused", why=str(error))
            answer(ipc.REFUSED, self._replica.index, ipc.encode(ipc.Failure("internal", str(error))))
            return
        if request_id in self._requests:
            self._requests[request_id] = request

    def _answer(self, request_id: int, pin: Pin | None, outcome: int, index: int, body: bytes) -> None:
        if self._requests.pop(request_id, self) is self:
            return
        if pin is not None and pin.values:
            self.pins[request_id] = pin
            outcome, body = outcome + ipc.BY_REFERENCE, pin.secret.encode() + body
        frame = ipc.reply(request_id, outcome, index, body)
        if len(frame) > SMALL_BYTES and (self._later or self._answers.unsent_bytes > UNSENT_BYTES_MAX):
            self._later.append((None, Spooled(frame)))
        else:
            self._answers.put(frame)
        self._inbox.unwritten.add(self)

    def _next_large_frame(self) -> bytes:
        request_id, spooled = self._later.popleft()
        if request_id is None:
            return spooled.read()
        piece = assemble(spooled.read(), self.pins)
        if piece is None:
            return ipc.reply(request_id, ipc.UNAVAILABLE, self._replica.index, _NOT_PINNED)
        return ipc.reply(request_id, ipc.RESULT, self._replica.index, piece)

    def write(self) -> None:
        """Write as much as the socket takes; the rest follows when it is writable again."""
        try:
            is_blocked = not self._answers.write(self._socket)
            if self._later and not is_blocked:  # only one for now, so that the loop serves other requests in between
                self._answers.put(self._next_large_frame())
                is_blocked = not self._answers.write(self._socket) or bool(self._later)
        except OSError:
            self.close()
            return
        if is_blocked != self._is_blocked:
            self._is_blocked = is_blocked
            self._poller.subscribe(self._descriptor, self._on_event, READ | WRITE if is_blocked else READ)

    def close(self) -> None:
        """Close the connection, and cancel the worker's requests."""
        if self._socket.fileno() == -1:
            return
        self._poller.unsubscribe(self._descriptor)
        self._socket.close()
        self._inbox.connections.discard(self)
        self._inbox.unwritten.discard(self)
        self._replica.metrics.forget(self)
        for request in self._requests.values():
            if request is not None:
                self._replica.cancel(request)
        self._requests.clear()
        self.pins.clear()
        self._later.clear()


def _reply_without_job(reply: ReplyCallback, outcome: int, index: int, body: bytes) -> None:
    with suppress(msgspec.MsgspecError):  # the operation was not about jobs
        if outcome == ipc.RESULT:
            body = ipc.encode(decode_settled(body))
    reply(outcome, index, body)


def submit_next(
    replica: Replica, body: bytes, wait_ms: int, reply: ReplyCallback, encode: Encode = encode_whole
) -> Request:
    """Submit a NEXT request: an operation that ends a consumer's jobs, then a dequeue for its next jobs.

    Both are submitted without waiting in between, so that they share a log entry, in which dequeues come last. Returns
    the request with which the NEXT can be stopped or cancelled.

    Raises:
        InvalidRequest: `body` cannot be decoded; nothing was changed.
    """
    given: ipc.Next = decode_request(ipc.NEXT, body)
    both = _Both(replica, reply, given.is_strict)
    channel = id(both)
    settling = replica.submit(ipc.OPERATE, given.settling, 0, both.on_settled, channel, encode=encode)
    if both.is_over:
        return settling
    try:
        both.dequeue = replica.submit(ipc.OPERATE, given.dequeue, wait_ms, both.on_dequeued, channel, encode=encode)
    except InvalidRequest:
        replica.cancel(settling)
        raise
    return both.dequeue


class _PartReply(Struct, gc=False):
    """The reply to one of the two operations of a NEXT request: outcome (see `node.ipc`), log index and result."""

    outcome: int
    index: int
    body: bytes


class _Both(Struct, eq=False):
    """Combines the replies to a NEXT request's two operations: ending a consumer's jobs, and dequeuing the next jobs.

    settled, dequeued: the reply to each operation, or None until it arrives.
    is_over: whether the request is answered.
    """

    replica: Replica
    reply: ReplyCallback
    is_strict: bool
    dequeue: Request | None = None
    settled: _PartReply | None = None
    dequeued: _PartReply | None = None
    is_over: bool = False

    def on_settled(self, outcome: int, index: int, body: bytes) -> None:
        """Take the reply to ending the jobs. If that operation failed, send its failure and cancel the dequeue."""
        self.settled = _PartReply(outcome, index, body)
        dequeue = self.dequeue
        if outcome != ipc.RESULT:
            self.is_over = True
            self.reply(outcome, index, body)
            if dequeue is not None:
                self.replica.cancel(dequeue)
        elif self.dequeued is not None:
            self._answer(self.settled, self.dequeued)
        elif dequeue is not None and dequeue.wait_until_s:
            is_refused = self.is_strict and _is_refusal(body)
            if is_refused:
                self.replica.stop_waiting(dequeue)

    def on_dequeued(self, outcome: int, index: int, body: bytes) -> None:
        """Take the reply to the dequeue, and answer the request if the other reply has arrived too."""
        self.dequeued = _PartReply(outcome, index, body)
        if self.settled is not None and not self.is_over:
            self._answer(self.settled, self.dequeued)

    def _answer(self, settled: _PartReply, dequeued: _PartReply) -> None:
        self.is_over = True
        if dequeued.outcome == ipc.RESULT:
            is_repeat = self.dequeue is not None and self.dequeue.is_repeat
            index = dequeued.index if is_repeat else max(settled.index, dequeued.index)
            self.reply(ipc.RESULT, index, _ARRAY_OF_TWO + settled.body + dequeued.body)
        else:
            first = ipc.First(settled.body, dequeued.outcome, dequeued.index, dequeued.body)
            self.reply(ipc.FIRST, settled.index, ipc.encode(first))


def _is_refusal(body: bytes) -> bool:
    """Whether an encoded result refuses the whole operation, or the first job that the operation names."""
    try:
        result = decode_settled(body)
    except msgspec.MsgspecError:
        return False  # the first operation was not about jobs
    return isinstance(result, Refusal) or any(
        isinstance(_decode_outcome(each), Refusal) for each in result.outcomes[:1]
    )
