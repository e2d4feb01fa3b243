"""Connects a web process to the replica, the process with the queue's state: many requests over one unix socket.

Requests carry an id, so replies may arrive in any order. Requests that greenlets send during one iteration of the event
loop leave in one write. This module handles frames, not their contents, and never retries: only the caller knows
whether that is safe.

It reconnects when the replica goes away. Until then new requests fail at once with `Unavailable`. Requests that were in
flight fail with `OutcomeUnknown` if they change something, and with `Unavailable` if they only read.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

import gevent
from gevent import getcurrent, socket
from msgspec import Struct

from cqueue import logs
from cqueue.errors import CqueueError, OutcomeUnknown, Unavailable
from cqueue.server.node.ipc import (
    BY_REFERENCE,
    CANCEL,
    DRAIN,
    NEXT,
    OPERATE,
    ORDER,
    REPLY,
    SETTLE,
    STOP,
    STREAM,
    WAIT_OF_QUEUE,
    Frame,
    FrameError,
    FrameReader,
    request,
)
from cqueue.server.node.socket_writer import SocketWriter
from cqueue.server.web.http.connection import ClientConnection
from cqueue.server.web.http.problems import KINDS
from cqueue.system import clock

log = logs.of(__name__)

ReplicaReply = Frame
"""A reply of the replica: `(request_id, outcome, log index, body)`. `cqueue.server.node.ipc` describes the fields."""


class Receiver(Protocol):
    """Receives the reply or the error for one request to the replica. It runs in the event loop and must not block.

    A greenlet that waits in the event loop has these methods, and so can be a receiver.
    """

    def switch(self, reply: ReplicaReply) -> Any:
        """Receive the replica's reply to the request."""

    def throw(self, error: CqueueError) -> Any:
        """Receive the error that the request failed with. No reply will follow."""


READ_BYTES: Final = 256 * 1024
UNSENT_BYTES_MAX: Final = 64 * 1024 * 1024
"""With more than this waiting to be sent to the replica, requests fail with `Unavailable`."""
REQUESTS_MIN: Final = 100
"""With fewer requests in flight, a node never counts as overloaded, however long they take."""
HELD_FACTOR: Final = 4
"""Calls about jobs that a consumer holds are refused only when the delay is this many times the limit for new work."""
OVERLOADED_RETRY_S: Final = KINDS["overloaded"].retry_after_s or 0
DEADLINE_MARGIN_S: Final = 2.0
"""The replica enforces the request timeout. This margin only ensures that no request waits forever."""
RECONNECT_S_MIN: Final = 0.02
RECONNECT_S_MAX: Final = 0.5
LOOK_EVERY_S: Final = 0.05
"""The longest time that a request waits before its client's connection is watched for a disconnect, in seconds."""

_REQUEST_ID_MAX: Final = 2**32 - 1
_NO_REPLICA: Final = "this node's replica process is starting, or not responding"
_READABLE: Final = 1
_WRITABLE: Final = 2
_SWEEP_S: Final = 1.0


class _InFlight(Struct):
    """A request to the replica whose reply has not arrived. `deadline_s` is a time on the monotonic clock."""

    receiver: Receiver
    kind: int
    deadline_s: float


class ReplicaLink:
    """Sends requests to this node's replica and delivers the replies, for the greenlets of one thread.

    on_drain: functions that `drain` calls when the process begins to shut down.
    on_sweep: functions that are called about once a second.
    _prompt: the requests in flight that the replica answers as soon as it can, by id, oldest first.
    _waiting: the requests in flight that the replica may hold until an event, such as the arrival of a job.

    Args:
        request_timeout_s: the longest time that the replica takes to answer.
        overload_ms: new work is refused when the oldest request has been in flight for longer. 0 turns that off.
    """

    def __init__(self, path: str, *, request_timeout_s: float, overload_ms: int = 0) -> None:
        self._path = path
        self._overload_s = overload_ms / 1000
        self._deadline_s = request_timeout_s + DEADLINE_MARGIN_S
        self._hub = gevent.get_hub()
        self._socket: Any = None
        self._readable: Any = None
        self._writable: Any = None
        self._reader = FrameReader(REPLY)
        self._received = memoryview(bytearray(READ_BYTES))
        self._prompt: dict[int, _InFlight] = {}
        self._waiting: dict[int, _InFlight] = {}
        self._oldest = 0
        self._outgoing = SocketWriter()
        self._last_id = 0
        self._closed = False
        self.draining = False
        self.on_drain: set[Callable[[], None]] = set()
        self.on_sweep: set[Callable[[], None]] = set()
        self.clients = WaitingClients(self._hub.loop, self.stop)
        self._sweep = self._hub.loop.timer(_SWEEP_S, repeat=_SWEEP_S, ref=False)
        self._sweep.start(self._expire)
        self._connector = gevent.spawn(self._connect)

    def post(
        self,
        receiver: Receiver,
        kind: int,
        body: bytes = b"",
        wait_ms: int | None = 0,
        caller: ClientConnection | None = None,
        *,
        is_last: bool = False,
    ) -> int:
        """Send one request without waiting, and return its id. `receiver` gets the reply or the error.

        wait_ms: how long the replica may hold the request. A dequeue passes None to get its queue's default wait: the
            replica then replies at once, with the outcome `ipc.WAIT` and that time if the dequeue should wait.
        caller: the HTTP client. If it disconnects, the replica answers as if the wait were over.
        is_last: whether the caller returns to the event loop next, without posting another request.

        Raises:
            Unavailable: there is no connection to the replica; nothing was done.
        """
        if self._socket is None and not self._connect_now():
            raise Unavailable(_NO_REPLICA, code="not_ready")
        if self._outgoing.unsent_bytes > UNSENT_BYTES_MAX:
            raise Unavailable("this node's replica process is overloaded", code="not_ready")
        if self.draining:
            wait_ms = 0
        self._last_id = request_id = self._last_id % _REQUEST_ID_MAX + 1
        self._send(request(request_id, kind, body, WAIT_OF_QUEUE if wait_ms is None else wait_ms), is_last=is_last)
        if self._socket is None:  # The connection broke, and took no byte of this request.
            raise Unavailable(_NO_REPLICA, code="not_ready")
        deadline_s = clock.monotonic() + self._deadline_s
        if wait_ms:
            self._waiting[request_id] = _InFlight(receiver, kind, deadline_s + wait_ms / 1000)
            if caller is not None:
                self.clients.add(request_id, kind & ~BY_REFERENCE, caller)
        else:
            self._prompt[request_id] = _InFlight(receiver, kind, deadline_s)
        return request_id

    def ask(self, kind: int, body: bytes = b"", wait_ms: int | None = 0, caller: ClientConnection | None = None) -> Any:
        """Send one request, and block this greenlet until the reply arrives. The arguments are those of `post`.

        Raises:
            Unavailable: there is no connection; nothing was done.
            OutcomeUnknown: the connection broke or the deadline passed while an operation was in flight.
        """
        request_id = self.post(getcurrent(), kind, body, wait_ms, caller)
        try:
            return gevent.get_hub().switch()
        except BaseException:
            # No reply came and this greenlet is being killed, so the request should be dropped.
            self.cancel(request_id)
            raise

    def notify(self, kind: int, body: bytes = b"") -> bool:
        """Send a message that has no reply. Return False if it was not sent because there is no connection."""
        if self._socket is None:
            return False
        self._send(request(0, kind, body))
        return True

    def cancel(self, request_id: int) -> None:
        """Let the replica drop a request whose reply is no longer wanted."""
        if self._take(request_id) is not None and self._socket is not None:
            self._send(request(request_id, CANCEL))

    def unpin(self, request_id: int) -> None:
        """Let the replica drop the values to which a reply has referred. A finalizer may call this at any moment."""
        if not self._closed:
            self._hub.loop.run_callback_threadsafe(self._send_unpin, request_id)

    def _send_unpin(self, request_id: int) -> None:
        if self._socket is not None:
            self._send(request(request_id, CANCEL))

    def stop(self, request_id: int) -> None:
        """End a request's wait: the replica answers it now."""
        if (request_id in self._waiting or request_id in self._prompt) and self._socket is not None:
            self._send(request(request_id, STOP))

    def is_behind(self, factor: int = 1) -> bool:
        """Whether the oldest request has been in flight for longer than `factor` times the overload limit."""
        prompt = self._prompt
        if len(prompt) < REQUESTS_MIN or not self._overload_s:
            return False
        if self._oldest not in prompt:
            self._oldest = next(iter(prompt))
        sent_s = prompt[self._oldest].deadline_s - self._deadline_s
        return sent_s < clock.monotonic() - factor * self._overload_s

    def check_load(self, *, holds: bool = False) -> None:
        """Raise `Unavailable` while the node is overloaded. `holds` marks a request about leased jobs, refused last."""
        if self.is_behind(HELD_FACTOR if holds else 1):
            raise Unavailable("this node is overloaded", code="overloaded", retry_after_s=OVERLOADED_RETRY_S)

    def drain(self) -> None:
        """Begin the shutdown: end all waits at the replica, let later requests not wait, and call `on_drain`."""
        self.draining = True
        self.notify(DRAIN)
        for notice in tuple(self.on_drain):
            notice()

    def close(self) -> None:
        """Close the connection. Requests in flight fail as if it had broken."""
        self._closed = True
        self._connector.kill()
        self.clients.close()
        self._sweep.stop()
        self._sweep.close()
        self._drop("this node is shutting down")

    def _connect(self) -> None:
        pause_s = RECONNECT_S_MIN
        while self._socket is None and not self._connect_now():
            gevent.sleep(pause_s)
            pause_s = min(pause_s * 2, RECONNECT_S_MAX)

    def _connect_now(self) -> bool:
        """Try to connect without blocking. The replica of a member listens only once it has loaded its data."""
        connection: Any = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        connection.setblocking(False)
        if self._closed or connection.connect_ex(self._path):
            connection.close()
            return False
        self._reader = FrameReader(REPLY)
        self._outgoing = SocketWriter()
        loop, descriptor = self._hub.loop, connection.fileno()
        self._readable, self._writable = loop.io(descriptor, _READABLE), loop.io(descriptor, _WRITABLE)
        self._readable.start(self._on_readable)
        self._socket = connection
        log.debug("replica_connected")
        return True

    def _drop(self, why: str) -> None:
        connection, self._socket = self._socket, None
        if connection is None:
            return
        for watcher in (self._readable, self._writable):
            watcher.stop()
            watcher.close()
        connection.close()
        lost = [*self._prompt.values(), *self._waiting.values()]
        for request_id in self._waiting:
            self.clients.remove(request_id)
        self._prompt.clear()
        self._waiting.clear()
        if not self._closed:
            log.warning("replica_disconnected", requests_on_their_way=len(lost), why=why)
            self._connector = gevent.spawn(self._connect)
        for asked in lost:
            self._hub.loop.run_callback(asked.receiver.throw, _lost(asked.kind, why))

    def _send(self, frame: bytes, *, is_last: bool = False) -> None:
        """Send a frame with the other frames of this iteration of the event loop, or now if there are no others."""
        is_flush_due = self._outgoing.unsent_bytes > 0
        self._outgoing.put(frame)
        if is_flush_due:
            return
        if is_last and not self._hub.loop.pendingcnt:
            self._flush()
        else:
            self._hub.loop.run_callback(self._flush)

    def _flush(self) -> None:
        if self._socket is None:
            return
        try:
            if not self._outgoing.write(self._socket._sock):
                self._writable.start(self._on_writable)
        except OSError as error:
            self._drop(str(error))

    def _on_writable(self) -> None:
        self._writable.stop()
        self._flush()

    def _on_readable(self) -> None:
        try:
            size = self._socket._sock.recv_into(self._received)
        except BlockingIOError:
            return
        except OSError as error:
            self._drop(str(error))
            return
        if not size:
            self._drop("the replica process closed the connection")
            return
        try:
            for reply in self._reader.feed(self._received[:size].tobytes()):
                asked = self._prompt.pop(reply[0], None) or self._take(reply[0])
                if asked is not None:
                    asked.receiver.switch(reply)
        except FrameError as error:
            self._drop(f"the replica process sent an unreadable response: {error}")

    def _take(self, request_id: int) -> _InFlight | None:
        asked = self._prompt.pop(request_id, None)
        if asked is None and request_id in self._waiting:
            self.clients.remove(request_id)
            asked = self._waiting.pop(request_id)
        return asked

    def _expire(self) -> None:
        for notice in tuple(self.on_sweep):
            notice()
        now = clock.monotonic()
        overdue = []
        for requests in (self._prompt, self._waiting):
            overdue += [(request_id, asked) for request_id, asked in requests.items() if asked.deadline_s <= now]
        for request_id, asked in overdue:
            self.cancel(request_id)
            asked.receiver.throw(_lost(asked.kind, "this node's replica process did not respond in time"))


def _lost(kind: int, why: str) -> CqueueError:
    if kind & ~BY_REFERENCE in {OPERATE, SETTLE, STREAM, ORDER, NEXT}:
        return OutcomeUnknown(f"the request may or may not have taken effect: {why}")
    return Unavailable(why, code="not_ready")


class _Watched(NamedTuple):
    client: ClientConnection
    since_s: float
    watcher: Any


class WaitingClients:
    """Tracks the HTTP clients whose requests are waiting, to end a wait when its client disconnects.

    Most requests that may wait are answered within milliseconds, and watching a connection costs several system calls.
    So a timer starts to watch new clients only every `LOOK_EVERY_S`, and notices an earlier disconnect then.

    on_left: called with the id of a request whose client has disconnected.
    """

    def __init__(self, loop: Any, on_left: Callable[[int], None]) -> None:
        self._on_left = on_left
        self._new: dict[int, ClientConnection] = {}
        self._watched: dict[int, _Watched] = {}
        self._consumers: set[int] = set()
        self._timer = loop.timer(LOOK_EVERY_S, repeat=LOOK_EVERY_S, ref=False)

    @property
    def consumers(self) -> int:
        """Number of clients that wait for a job."""
        return len(self._consumers)

    def add(self, request_id: int, kind: int, client: ClientConnection) -> None:
        """Start to track the client of a waiting request. The kinds `OPERATE` and `NEXT` count as waiting consumers."""
        self._new[request_id] = client
        if kind in {OPERATE, NEXT}:
            self._consumers.add(request_id)
        if not self._timer.active:
            self._timer.start(self._look)

    def remove(self, request_id: int) -> None:
        """Stop tracking the client of a request. An unknown id is ignored."""
        self._consumers.discard(request_id)
        if self._new.pop(request_id, None) is None:
            watched = self._watched.pop(request_id, None)
            if watched is not None and watched.watcher is not None:
                watched.watcher.close()

    def waiting(self) -> list[tuple[int, ClientConnection, float]]:
        """List the requests that wait for a job, as (request id, client, monotonic time at which the wait began)."""
        now_s = clock.monotonic()
        found = [(request_id, client, now_s) for request_id, client in self._new.items()]
        found += [(request_id, client, since_s) for request_id, (client, since_s, _) in self._watched.items()]
        return [each for each in found if each[0] in self._consumers]

    def stop_where(self, is_over: Callable[[ClientConnection], bool]) -> None:
        """End the waits of the clients for which `is_over` is true, as if they had disconnected."""
        for request_id, (client, _, _) in list(self._watched.items()):
            if is_over(client):
                self._on_left(request_id)

    def close(self) -> None:
        """Stop the timer that starts to watch the connections of newly waiting clients."""
        self._timer.stop()
        self._timer.close()

    def _look(self) -> None:
        new, self._new = self._new, {}
        if not new:
            self._timer.stop()
        now_s = clock.monotonic()
        for request_id, client in new.items():
            self._watched[request_id] = _Watched(client, now_s, client.watch(partial(self._on_left, request_id)))


# -- handlers as generators ----------------------------------------------------------------------------
# A `Handling` is a generator that never blocks: it yields each request for the replica, and continues with the
# `ReplicaReply`. `complete` runs such a generator in a greenlet, which waits for the replies.
# `cqueue.server.web.serving.exchange` runs it in the event loop, which saves the CPU time that waking a greenlet takes.


class Ask(Struct, frozen=True, gc=False):
    """A request to the replica that a handler yields. The `yield` returns the `ReplicaReply`, or raises the error."""

    kind: int
    body: bytes = b""
    wait_ms: int | None = 0
    caller: ClientConnection | None = None


Blocking = Callable[[], Any]
"""A function that a handler yields because it may block, and so needs a greenlet. The `yield` returns its result."""
type Handling[T] = Generator[Ask | Blocking, Any, T]


def wait[T](function: Callable[[], T]) -> Handling[T]:
    """With `yield from` in a handler, have the blocking `function` called in a greenlet, and return its result."""
    result: T = yield function
    return result


def complete[T](link: ReplicaLink, steps: Handling[T], asked: Ask | Blocking | None = None) -> T:
    """Run a handler's generator to its end in this greenlet, waiting for whatever it yields, and return its result.

    asked: the value that the generator yielded last, if it has already been started.
    """
    try:
        if asked is None:
            asked = next(steps)
        while True:
            try:
                if isinstance(asked, Ask):
                    reply = link.ask(asked.kind, asked.body, asked.wait_ms, asked.caller)
                else:
                    reply = asked()
            except Exception as error:  # noqa: BLE001 - the generator handles the error, or lets it pass
                asked = steps.throw(error)
            else:
                asked = steps.send(reply)
    except StopIteration as end:
        result: T = end.value
        return result
