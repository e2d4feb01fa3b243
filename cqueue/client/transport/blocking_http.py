"""The connections of `Client`: sockets that threads take from a pool, one at a time.

The pool needs no lock, which a fork could copy while another thread holds it: each of its changes is one atomic
operation on a list. For the same reason, a thread that waits for several nodes starts no threads. It waits for
each node for a short *time slice*, and then for the next node.

The sockets have no time limits of their own. Their `TimeoutError` would look like one that the program raises in a
signal handler, which may happen just after a socket has taken or delivered data.
"""

import socket
import sys
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, suppress
from errno import ETIMEDOUT
from functools import partial
from typing import Any, Final, cast
from weakref import finalize

from cqueue.client.transport import hedging, wire
from cqueue.client.transport.connections import TIME_SLICE_S, Connector, Peer, Resumable, complete, why_failed
from cqueue.client.transport.credentials import SecretBytes, Tls
from cqueue.client.transport.dequeue_keys import release_of
from cqueue.client.transport.hedging import CHECK_EVERY_S, PASSED_OVER, Race, check_of
from cqueue.client.transport.per_process import PerProcess
from cqueue.client.transport.sends import CONNECT_S_MAX, UPLOAD_BYTES_MIN, Lost, NotSent, Send, SendOutcome, Watch
from cqueue.client.transport.wire import PIECE_BYTES
from cqueue.system.signals import wait_for_socket
from cqueue.system.sockets import Direction, is_readable, unacknowledged_bytes

CONNECTIONS_MAX: Final = 32
"""Idle connections to keep for each node. Threads may open more, which are closed after use."""

_OK: Final = 200
_WAIT_S_MAX: Final = 1_000_000
"""A wait for a socket accepts no infinite time limit."""
_ARRIVED_S: Final = 0.05
"""How long to wait for a response after the request could not be sent to its end."""


class Connection:
    """One HTTP connection to the address `peer`. `idle_s` is when it returned to the pool, on the monotonic clock.

    _until_s: when the present silence of the node makes the request fail; 0 if no time slice has ended in silence.
    _seen_bytes: how much of an upload was unsent after the last silent time slice; 0 for a small request.
    """

    __slots__ = (
        "__weakref__",
        "_answer_s",
        "_seen_bytes",
        "_slice_s",
        "_unsent",
        "_until_s",
        "idle_s",
        "peer",
        "responses",
        "socket",
    )

    def __init__(self, connected: socket.socket, peer: Peer) -> None:
        self.socket, self.peer, self.responses = connected, peer, wire.Responses()
        self._answer_s = self._slice_s = self._until_s = self.idle_s = 0.0
        self._unsent: bytes | memoryview = b""
        self._seen_bytes = 0
        # A client need not be closed, so Python must not warn of its sockets. Exit functions may still use them.
        finalize(self, connected.close).atexit = False

    def begin(self, data: bytes, answer_s: float) -> None:
        """Begin a request, which `read` sends. It fails if the node stays silent for `answer_s` seconds."""
        self.responses.begin()
        self._unsent = data if len(data) <= PIECE_BYTES else memoryview(data)
        self._answer_s, self._until_s = answer_s, 0.0
        self._seen_bytes = len(data) if len(data) >= UPLOAD_BYTES_MIN else 0

    def unsent_bytes(self) -> int:
        """How much of the request has not reached the node."""
        return len(self._unsent) + unacknowledged_bytes(self.socket)

    def _note_progress(self) -> None:
        """Begin the time limit anew if an unfinished upload has moved, although the socket has taken no more data."""
        seen_bytes, self._seen_bytes = self._seen_bytes, self.unsent_bytes()
        if self._seen_bytes not in {0, seen_bytes}:
            self._until_s = time.monotonic() + self._answer_s

    def set_time_slice(self, slice_s: float) -> None:
        """Let `read` return after this many seconds of silence, or when the request fails."""
        left_s = self._until_s - time.monotonic() if self._until_s else self._answer_s
        self._slice_s = max(min(slice_s, left_s, _WAIT_S_MAX), TIME_SLICE_S)

    def read(self) -> bool:
        """Send the rest of the request, and wait for a part of the response. Returns False after a silent slice."""
        while waits_to := self._transfer():
            if not wait_for_socket(self.socket.fileno(), self._slice_s, waits_to):
                return self._read_early_response() or self._has_timed_out()
        return True

    def _read_early_response(self) -> bool:
        """Read what a server has sent instead of taking the rest of the request. Returns whether there was anything.

        A proxy refuses a large body in this way. The upload would otherwise count as stuck, and get a copy.
        """
        if not self._unsent or not is_readable(self.socket.fileno()):
            return False
        unsent, self._unsent = self._unsent, b""
        has_read = self._transfer() is None
        self._unsent = unsent
        self.responses.is_reusable = False
        return has_read

    def _transfer(self) -> Direction | None:
        """Send and read without waiting. Returns what to wait for, or None after a part of the response or an error."""
        try:
            while self._unsent:
                size = self.socket.send(self._unsent)
                if not size:  # With TLS, gevent returns 0 instead of raising an error.
                    return "write"
                self._unsent, self._until_s = self._unsent[size:], 0.0
            self.responses.feed(self.socket.recv(PIECE_BYTES))
            self._until_s = 0.0
        except BlockingIOError:
            return "write" if self._unsent else "read"
        except OSError as error:
            if waits_to := _tls_waits_to(error):
                return waits_to
            _raise_interruption(error)
            self._fail(why_failed(error), is_timeout=isinstance(error, TimeoutError))
        return None

    def _has_timed_out(self) -> bool:
        """Count a silent time slice, and end the request if its time is up."""
        if self._seen_bytes:
            self._note_progress()
        self._until_s = self._until_s or time.monotonic() - self._slice_s + self._answer_s
        if time.monotonic() < self._until_s:
            return False
        self._fail(wire.SILENT, is_timeout=True)
        return True

    def _fail(self, why: str, *, is_timeout: bool) -> None:
        if self._unsent:
            # A server that refuses a large body may hang up. Its response may have arrived.
            self._unsent, self._seen_bytes = b"", 0
            self._answer_s, self._until_s = _ARRIVED_S, 0.0
            self.set_time_slice(_ARRIVED_S)
            self.read_all()
        self.responses.end(why, is_timeout=is_timeout)

    def read_all(self) -> None:
        """Wait for the rest of the response, or until a time slice ends in silence."""
        while not self.responses.is_over and self.read():
            pass


class Http:
    """Sends HTTP requests to the nodes, over pooled connections. `tls` names the certificates to use and to trust."""

    def __init__(self, tls: Tls) -> None:
        self.connector = Connector(tls)
        self._idle: PerProcess[dict[str, list[Connection]]] = PerProcess(dict)

    def send(self, request: Send) -> SendOutcome:
        """Send a request and return its outcome, which may come from another node; see `hedging`."""
        if request.watch and request.watch.mode == "check first":
            if self.fails_check(request.node, request.watch):
                return PASSED_OVER
            request = request._replace(watch=None)
        hedging.shared.credit += 1
        idle, connection = self._idle.get(), None
        try:
            if connection := _reuse(idle.get(request.node), request):
                connection.set_time_slice(request.first_wait_s())
                connection.read_all()
            if connection is None or not connection.responses.is_over:
                waited_s = request.first_wait_s() if connection else 0.0
                return complete(self._race(request, connection, waited_s=waited_s))
        except BaseException as error:
            # The call was interrupted, for example by a time limit of this thread.
            if connection is not None:
                connection.socket.close()
            if not isinstance(error, ValueError) and (release := release_of(request)):
                self.send(release)
            raise
        return self._finish(request, connection, idle)

    def fails_check(self, node: str, watch: Watch | None) -> bool:
        """Whether a node is silent or not ready, while another node is ready."""
        if watch is None:
            return False
        check = check_of(node, watch)
        return complete(self._race(check, _reuse(self._idle.get().get(node), check))) is PASSED_OVER

    def _race(
        self,
        request: Send,
        connection: Connection | None,
        slice_s: Callable[[], float] = lambda: _WAIT_S_MAX,
        waited_s: float = 0.0,
    ) -> Resumable[SendOutcome]:
        """Continue a request, alternating with the extra requests of its `Race`. `slice_s` gives the longest wait."""
        if request.watch is None:
            return (yield from self._exchange(request, connection, slice_s))
        race = Race(request, request.watch, waited_s)

        def shared_slice_s() -> float:
            return TIME_SLICE_S if len(running) > 1 else min(slice_s(), race.wait_s)

        running: dict[Resumable[SendOutcome], Send] = {
            self._exchange(request, connection, shared_slice_s, race): request
        }
        try:
            while race.outcome is None:
                yield
                for work in list(running):
                    try:
                        next(work)
                    except StopIteration as done:
                        race.ended(running.pop(work), done.value)
                if extra := race.next_request():
                    pool = None if race.needs_new_connections else self._idle.get().get(extra.node)
                    running[self._race(extra, _reuse(pool, extra), shared_slice_s)] = extra
            return race.outcome
        finally:
            for work in running:
                work.close()

    def _exchange(
        self, request: Send, begun: Connection | None, slice_s: Callable[[], float], race: Race | None = None
    ) -> Resumable[SendOutcome]:
        """Continue a request on the connection on which it has begun, or else send it on a new one."""
        idle, connection = self._idle.get(), begun or (yield from self._connect(request))
        if isinstance(connection, NotSent):
            return connection
        if race is not None:
            race.unsent_bytes = connection.unsent_bytes
            race.suspect_address = partial(self.connector.note_failure, connection.peer)
        try:
            while True:
                connection.set_time_slice(slice_s())
                connection.read_all()
                if connection.responses.is_over:
                    break
                if request.watch and request.watch.mode == "copy":
                    self.connector.note_failure(connection.peer)  # a copy goes to another address of the name
                yield
        except BaseException:
            connection.socket.close()
            raise
        return self._finish(request, connection, idle)

    def _finish(self, request: Send, connection: Connection, idle: dict[str, list[Connection]]) -> SendOutcome:
        reply = connection.responses.reply()
        pool = idle.setdefault(request.node, [])
        if connection.responses.is_reusable and len(pool) < CONNECTIONS_MAX:
            connection.idle_s = time.monotonic()
            pool.append(connection)
        else:
            connection.socket.close()
            if isinstance(reply, Lost):
                self._leave(request.node, connection.peer)
        return reply

    def follow(self, request: Send) -> Generator[bytes | SendOutcome]:
        """Send a request; yield the parts of a successful response as they arrive, or a `SendOutcome` if it fails.

        The first part may be empty: it shows that the response has begun.
        """
        idle = self._idle.get()
        connection = _reuse(idle.get(request.node), request) or complete(self._connect(request))
        if isinstance(connection, NotSent):
            yield connection
            return
        responses = connection.responses
        with connection.socket:
            while not (responses.status == _OK or responses.is_over):
                self._read_part(request, connection)
            if responses.status != _OK:
                if responses.failure is not None:
                    self._leave(request.node, connection.peer)
                yield responses.reply()
                return
            yield responses.take_body()
            while not responses.is_over:
                if self._idle.get() is not idle:
                    yield Lost(wire.INHERITED)
                    return
                self._read_part(request, connection)
                if part := responses.take_body():
                    yield part
            if responses.failure is not None:
                self._leave(request.node, connection.peer)
                yield Lost(responses.failure)

    def _read_part(self, request: Send, connection: Connection) -> None:
        """Wait for more of a response that is followed, and check its node if that is silent."""
        connection.set_time_slice(CHECK_EVERY_S)
        if not connection.read() and self.fails_check(request.node, request.watch):
            connection.responses.end(PASSED_OVER.why)

    def close(self) -> None:
        """Close idle connections."""
        for pool in list(self._idle.get().values()):
            _close_all(pool)

    def _leave(self, node: str, peer: Peer) -> None:
        """After a lost response, prefer the node's other addresses. Its idle connections might hang, too."""
        self.connector.note_failure(peer)
        _close_all(self._idle.get().get(node, []))

    def _connect(self, request: Send) -> Resumable[Connection | NotSent]:
        """Begin a request on a new connection."""
        try:
            address = wire.address_of(request.node)
        except ValueError as error:
            return NotSent(str(error))
        data, tls = SecretBytes(wire.encode_request(request, address)), self.connector.tls_options(address)
        try:
            connection = Connection(*(yield from self.connector.connect(address, partial(_shake_hands, tls))))
        except (OSError, UnicodeError) as error:
            _raise_interruption(error)
            return NotSent(why_failed(error))
        connection.begin(data, request.answer_s)
        return connection


def _raise_interruption(error: Exception) -> None:
    """Raise `error` if it is a time limit of the program. A timeout of the system or the client has an error number."""
    if isinstance(error, TimeoutError) and error.errno is None:
        raise error


def _tls_waits_to(error: OSError) -> Direction | None:
    """What TLS has to wait for, or None if `error` is a failure."""
    if ssl := sys.modules.get("ssl"):  # loaded only with the first connection that has TLS
        if isinstance(error, ssl.SSLWantReadError):
            return "read"
        if isinstance(error, ssl.SSLWantWriteError):
            return "write"
    return None


def _shake_hands(tls: dict[str, Any], plain: socket.socket) -> Resumable[socket.socket]:
    if not tls:
        return plain
    secure = tls["ssl"].wrap_socket(plain, server_hostname=tls["server_hostname"], do_handshake_on_connect=False)
    until_s = time.monotonic() + CONNECT_S_MAX
    with ExitStack() as on_failure:
        on_failure.callback(secure.close)
        while time.monotonic() < until_s:
            try:
                secure.do_handshake()
            except OSError as error:
                waits_to = _tls_waits_to(error)
                if waits_to is None:
                    raise
            else:
                on_failure.pop_all()
                return cast("socket.socket", secure)
            if not wait_for_socket(secure.fileno(), TIME_SLICE_S, waits_to):
                yield
    raise TimeoutError(ETIMEDOUT, "the TLS handshake timed out")


def _reuse(pool: list[Connection] | None, request: Send) -> Connection | None:
    """Begin a request on an idle connection of this pool. Returns None if no connection is usable."""
    while pool:
        try:
            connection = pool.pop()
        except IndexError:  # another thread was faster
            break
        if time.monotonic() - connection.idle_s < wire.IDLE_S_MAX and not is_readable(connection.socket.fileno()):
            connection.begin(wire.encode_request(request, wire.address_of(request.node)), request.answer_s)
            return connection
        connection.socket.close()
    return None


def _close_all(pool: list[Connection]) -> None:
    with suppress(IndexError):
        while True:
            pool.pop().socket.close()
