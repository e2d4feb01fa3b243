"""A replica to test the web against: the real state machine behind the real protocol, without a cluster.

It serves the unix socket from a thread, applies every operation at once and stamps it with a clock that stands
still unless a test moves it. Tests can also make it ignore requests, refuse them, close connections and stop.
"""

from __future__ import annotations

import selectors
import socket
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.operations import Dequeue, Idempotent, Operation
from cqueue.server.core.types.queries import Query
from cqueue.server.core.types.results import Dequeued, Refusal, Settled
from cqueue.server.node import ipc
from cqueue.server.raft.clock import SystemClock
from cqueue.server.replica.metrics import ReplicaMetrics
from cqueue.server.replica.replica import awaited_job
from cqueue.server.replica.requests import ReplyCallback
from cqueue.server.replica.wait_queue import with_default_wait
from tests.server.raft import images
from tests.support import SHARED

_decode_query = msgspec.msgpack.Decoder(Query).decode
_decode_operation = msgspec.msgpack.Decoder(Operation).decode
_decode_settled = msgspec.msgpack.Decoder(Settled).decode
_POLL_S = 0.02
_EMPTY = msgspec.msgpack.encode(Dequeued([]))

READY = ipc.NodeStatus(
    node="127.0.0.1:3000",
    role="leader",
    leader="127.0.0.1:3000",
    term=3,
    commit_index=7,
    applied_index=7,
    members=[ipc.Member("127.0.0.1:3000", "self")],
    mode="memory",
    level=LEVEL,
    level_max=LEVEL,
    not_ready=None,
    last_index=8,
    last_term=3,
)


EQUAL = ipc.Verdict(7, "equal", [ipc.MemberDigest("127.0.0.1:3000", "equal", "ab" * 32)])


@dataclass
class _Parked:
    """A dequeue or a query that waits. until: its deadline on the monotonic clock.

    settled: the result of the operation in front of it, in a request of kind NEXT.
    """

    connection: socket.socket
    request_id: int
    kind: int
    body: bytes
    until: float
    settled: bytes | None = None


@dataclass
class StandInReplica:
    """Tests may set and read every attribute without an underscore.

    silent: leave requests unanswered. failure: answer every request with this outcome, once `failure_after` more
    operations and queries have been answered.
    garbage: answer every request with these bytes as its result. verdict: the result of VERIFY.
    clock_ahead_ms: how far the test has moved the log's time. clock_runs: that time also follows the wall clock.
    kinds: the kinds of all requests but REPORT and PUSH.
    orders: the bodies of the requests of kind ORDER.
    """

    path: Path
    silent: bool = False
    failure: tuple[int, ipc.Failure] | None = None
    failure_after: int = 0
    garbage: bytes | None = None
    status: ipc.NodeStatus = READY
    verdict: ipc.Verdict = EQUAL
    clock_ahead_ms: int = 0
    clock_runs: bool = False
    kinds: list[int] = field(default_factory=list)
    orders: list[ipc.Order] = field(default_factory=list)
    machine: StateMachine = field(default_factory=StateMachine)
    tallies: ReplicaMetrics = field(default_factory=ReplicaMetrics)
    _parked: list[_Parked] = field(default_factory=list)
    _readers: dict[socket.socket, ipc.FrameReader] = field(default_factory=dict)
    _stopping: threading.Event = field(default_factory=threading.Event)
    _dropping: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None
    _lock: Any = field(default_factory=threading.RLock)
    _number: int = 0
    _begun_ms: int = field(default_factory=SystemClock().wall_ms)

    def start(self) -> None:
        """Start to listen; the state is kept from before the last stop."""
        self._stopping.clear()
        self.path.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(str(self.path))
        listener.listen(64)
        self._thread = threading.Thread(target=self._serve, args=(listener,), name=SHARED, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Close all connections and stop listening."""
        self._stopping.set()
        if self._thread is not None:
            self._thread.join()
        self.path.unlink(missing_ok=True)

    def reset(self) -> None:
        """Empty the state, and reset the attributes that the last test set."""
        with self._lock:  # clients of that test may still be leaving
            self.machine = StateMachine()
            self._number = 0
        self.tallies = ReplicaMetrics()
        self.silent, self.failure, self.failure_after, self.garbage = False, None, 0, None
        self.status = READY
        self.clock_ahead_ms, self.clock_runs, self._begun_ms = 0, False, SystemClock().wall_ms()
        self.verdict = EQUAL
        self.kinds.clear()
        self.orders.clear()

    def drop_connections(self) -> None:
        """Close all connections, but continue to listen."""
        self._dropping.set()

    @property
    def parked(self) -> int:
        """The number of dequeues and queries that wait."""
        return len(self._parked)

    def _serve(self, listener: socket.socket) -> None:
        with selectors.DefaultSelector() as selector, listener:
            selector.register(listener, selectors.EVENT_READ)
            while not self._stopping.is_set():
                for key, _ in selector.select(_POLL_S):
                    if key.fileobj is listener:
                        connection = listener.accept()[0]
                        self._readers[connection] = ipc.FrameReader(ipc.REQUEST)
                        selector.register(connection, selectors.EVENT_READ)
                    elif isinstance(key.fileobj, socket.socket):
                        self._read(selector, key.fileobj)
                if self._dropping.is_set():
                    self._close_all(selector)
                    self._dropping.clear()
                with self._lock:
                    self._wake()
            self._close_all(selector)

    def _read(self, selector: selectors.BaseSelector, connection: socket.socket) -> None:
        try:
            data = connection.recv(1024 * 1024)
        except ConnectionError:
            data = b""
        if not data:
            self._close(selector, connection)
            return
        for request in self._readers[connection].feed(data):
            if request[1] == ipc.PUSH:
                continue  # this replica has no push targets
            try:
                with self._lock:
                    self._take(connection, *request)
            except BrokenPipeError, ConnectionError:
                self._close(selector, connection)
                return

    def _take(self, connection: socket.socket, request_id: int, kind: int, wait_ms: int, body: bytes) -> None:
        kind &= ~ipc.BY_REFERENCE  # It always sends the values.
        if kind == ipc.REPORT:
            # Web processes send it at intervals, whatever a test does.
            self.tallies.report(connection, body)
            return
        self.kinds.append(kind)
        if kind in {ipc.CANCEL, ipc.DRAIN, ipc.STOP}:
            self._end_waits(kind, request_id)
        elif self.silent:
            return
        elif kind == ipc.NEXT and self.garbage is None:
            self._run_both(connection, request_id, wait_ms, ipc.decode_next(body))
        elif self.failure is not None and not self.failure_after:
            outcome, failure = self.failure
            self._send(connection, request_id, ipc.encode(failure), outcome)
        elif self.garbage is not None:
            self._send(connection, request_id, self.garbage)
        elif kind in {ipc.AWAIT, ipc.BACKUP, ipc.VERIFY, ipc.ORDER, ipc.WAITS, ipc.ERASED}:
            self._run_errand(connection, request_id, kind, body)
        elif kind == ipc.STATUS:
            self._send(connection, request_id, ipc.encode(self.status))
        elif kind == ipc.TALLY:
            self._send(connection, request_id, self.tallies.encoded(self.machine.state.schedules, self._now_ms()))
        else:
            self.failure_after = max(self.failure_after - 1, 0)
            self._run(connection, request_id, ipc.OPERATE if kind in {ipc.SETTLE, ipc.STREAM} else kind, wait_ms, body)

    def _run_both(self, connection: socket.socket, request_id: int, wait_ms: int, given: ipc.Next) -> None:
        if self.failure is not None and not self.failure_after:
            outcome, failure = self.failure
            self._send(connection, request_id, ipc.encode(failure), outcome)
            return
        self.failure_after = max(self.failure_after - 1, 0)
        settled = self._apply(given.settling)
        if self.failure is not None and not self.failure_after:
            outcome, failure = self.failure
            self._send(connection, request_id, ipc.encode(failure), outcome, settled)
            return
        if given.is_strict and isinstance(_decode_settled(settled).outcomes[0], Refusal):
            wait_ms = 0
        self._run(connection, request_id, ipc.OPERATE, wait_ms, given.dequeue, settled=settled)

    def _run(
        self,
        connection: socket.socket,
        request_id: int,
        kind: int,
        wait_ms: int,
        body: bytes,
        *,
        settled: bytes | None = None,
    ) -> None:
        """Run an operation or a query. settled: see `_Parked`."""

        def reply(outcome: int, _index: int, result: bytes) -> None:
            self._send(connection, request_id, result, outcome, settled)

        answer: ReplyCallback = reply
        if wait_ms == ipc.WAIT_OF_QUEUE:
            wait_ms, answer = 0, with_default_wait(reply, _decode_operation(body), self.machine)
        parked = _Parked(connection, request_id, kind, body, time.monotonic() + wait_ms / 1000, settled)
        result = self._apply(body) if kind == ipc.OPERATE else self._look(body)
        if wait_ms and self._is_worth_waiting(parked, result):
            self._parked.append(parked)
        else:
            answer(ipc.RESULT, self.machine.applied_index, result)
            self._wake()

    def _end_waits(self, kind: int, request_id: int) -> None:
        if kind == ipc.CANCEL:
            self._parked = [parked for parked in self._parked if parked.request_id != request_id]
        for parked in self._parked:
            if kind == ipc.DRAIN or parked.request_id == request_id:
                parked.until = 0.0
        self._wake()

    def _run_errand(self, connection: socket.socket, request_id: int, kind: int, body: bytes) -> None:
        index = self.machine.applied_index
        if kind == ipc.VERIFY:
            self._send(connection, request_id, ipc.encode(self.verdict))
        elif kind == ipc.WAITS:
            self._send(connection, request_id, ipc.encode(ipc.Survey(self._waits())))
        elif kind == ipc.ERASED:
            self._send(connection, request_id, ipc.encode(ipc.Unconfirmed([], [])))
        elif kind == ipc.ORDER:
            self.orders.append(ipc.decode_order(body))
            self._send(connection, request_id, ipc.encode(ipc.Ordered(["127.0.0.1:4001"], None)))
        elif kind == ipc.BACKUP:
            Path(body.decode()).write_bytes(images.encode(index, 1, self.machine.snapshot()))
            self._send(connection, request_id, b"")
        elif ipc.decode_index(body) <= index:
            self._send(connection, request_id, b"")
        else:
            late = ipc.Failure("index_not_reached", "not yet", 1)
            self._send(connection, request_id, ipc.encode(late), ipc.UNAVAILABLE)

    def _waits(self) -> ipc.Waits:
        waiting = [_decode_operation(parked.body) for parked in self._parked if parked.kind == ipc.OPERATE]
        return [(each.consumer, queue) for each in waiting if isinstance(each, Dequeue) for queue in each.queues]

    def _look(self, query: bytes) -> bytes:
        return ipc.encode(self.machine.query(_decode_query(query), self._now_ms()))

    def _apply(self, operation: bytes) -> bytes:
        self._number += 1
        data = log_entry.stamp(log_entry.encode(1, self._number, self._number, [operation]), self._now_ms(), LEVEL)
        results = self.machine.apply(self._number, data).results
        assert results is not None
        return ipc.encode(results[0])

    def _now_ms(self) -> int:
        return (SystemClock().wall_ms() if self.clock_runs else self._begun_ms) + self.clock_ahead_ms

    def _wake(self) -> None:
        """Answer the waiting requests that have a result, or whose wait is over."""
        now = time.monotonic()
        for parked in list(self._parked):
            result = _EMPTY
            if parked.kind != ipc.OPERATE:
                result = self._look(parked.body)
            elif self._has_a_job_for(parked):
                result = self._apply(parked.body)
            if parked.until <= now or not self._is_worth_waiting(parked, result):
                self._parked.remove(parked)
                self._send(parked.connection, parked.request_id, result, settled=parked.settled)

    def _is_worth_waiting(self, parked: _Parked, result: bytes) -> bool:
        if parked.kind == ipc.OPERATE:
            return result == _EMPTY
        query = _decode_query(parked.body)
        return awaited_job(query, self.machine.query(query)) is not None

    def _has_a_job_for(self, parked: _Parked) -> bool:
        operation = _decode_operation(parked.body)
        if isinstance(operation, Idempotent):
            operation = operation.operation
        return isinstance(operation, Dequeue) and self.machine.available(operation, 1) > 0

    def _send(
        self,
        connection: socket.socket,
        request_id: int,
        body: bytes,
        outcome: int = ipc.RESULT,
        settled: bytes | None = None,
    ) -> None:
        if settled is not None and outcome == ipc.RESULT:
            body = b"\x92" + settled + body
        elif settled is not None:
            body = ipc.encode(ipc.First(settled, outcome, self.machine.applied_index, body))
            outcome = ipc.FIRST
        connection.sendall(ipc.reply(request_id, outcome, self.machine.applied_index, body))

    def _close_all(self, selector: selectors.BaseSelector) -> None:
        for connection in list(self._readers):
            self._close(selector, connection)

    def _close(self, selector: selectors.BaseSelector, connection: socket.socket) -> None:
        selector.unregister(connection)
        del self._readers[connection]
        self._parked = [parked for parked in self._parked if parked.connection is not connection]
        self.tallies.forget(connection)
        connection.close()
