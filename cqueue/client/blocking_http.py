"""The connections of `Client`: blocking sockets, which threads take from a pool one at a time.

The pool needs no lock, which a fork could copy while another thread holds it: each of its changes is one atomic
operation on a list.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Generator
from contextlib import suppress
from typing import Final
from weakref import finalize

from cqueue.client import wire
from cqueue.client.connections import Connector, Peer, why_failed
from cqueue.client.credentials import Tls
from cqueue.client.per_process import PerProcess
from cqueue.client.retry import Lost, NotSent, Send, SendOutcome, release_of
from cqueue.client.wire import PIECE_BYTES
from cqueue.system.signals import WAITS_IGNORE_CTRL_C, wait_for_data
from cqueue.system.sockets import is_readable

CONNECTIONS_MAX: Final = 32
"""Idle connections to keep for each node. Threads may open more, which are closed after use."""

_OK: Final = 200
_WAIT_S_MAX: Final = 1_000_000
"""A socket accepts no infinite time limit."""
_ARRIVED_S: Final = 0.05
"""How long to wait for a response after the request could not be sent to its end."""


class Connection:
    """One HTTP connection to the address `peer`. `idle_s` is when it returned to the pool, on the monotonic clock."""

    __slots__ = ("__weakref__", "_answer_s", "idle_s", "peer", "responses", "socket")

    def __init__(self, connected: socket.socket, peer: Peer) -> None:
        self.socket, self.peer, self.responses = connected, peer, wire.Responses()
        self._answer_s = self.idle_s = 0.0
        # A client need not be closed, so Python must not warn of its sockets. Exit functions may still use them.
        finalize(self, connected.close).atexit = False

    def write(self, data: bytes, answer_s: float) -> None:
        """Send a request. From now on, it fails if the node stays silent for `answer_s` seconds."""
        self.responses.begin()
        try:
            if answer_s != self._answer_s:
                self.socket.settimeout(min(answer_s, _WAIT_S_MAX))
                self._answer_s = answer_s
            for start in range(0, len(data), PIECE_BYTES):
                self.socket.sendall(data[start : start + PIECE_BYTES])
        except OSError:
            # A server that refuses a large body closes the connection or stops reading. Its response may have arrived.
            with suppress(OSError):
                self.socket.settimeout(_ARRIVED_S)
            self.read_all()
            self.responses.end(None)

    def read(self) -> None:
        """Wait for the next part of the response."""
        try:
            if WAITS_IGNORE_CTRL_C:
                wait_for_data(self.socket)
            self.responses.feed(self.socket.recv(PIECE_BYTES))
        except OSError as error:
            self.responses.end(why_failed(error))

    def read_all(self) -> None:
        """Wait for the rest of the response."""
        while not self.responses.is_over:
            self.read()


class Http:
    """Sends HTTP requests to the nodes, over pooled connections. `tls` names the certificates to use and to trust."""

    def __init__(self, tls: Tls) -> None:
        self.connector = Connector(tls)
        self._idle: PerProcess[dict[str, list[Connection]]] = PerProcess(dict)

    def send(self, request: Send) -> SendOutcome:
        """Send a request and return its outcome."""
        idle = self._idle.get()
        connection = None
        try:
            connection = self._open(request)
            if isinstance(connection, NotSent):
                return connection
            connection.read_all()
        except BaseException as error:
            # The call was interrupted, for example by a time limit of this thread.
            if isinstance(connection, Connection):
                connection.socket.close()
            if not isinstance(error, ValueError) and (release := release_of(request)):
                self.send(release)
            raise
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

    def follow(self, request: Send) -> Generator[bytes | SendOutcome, None, None]:
        """Send a request; yield the parts of a successful response as they arrive, or a `SendOutcome` if it fails.

        The first part may be empty: it shows that the response has begun.
        """
        idle, connection = self._idle.get(), self._open(request)
        if isinstance(connection, NotSent):
            yield connection
            return
        responses = connection.responses
        with connection.socket:
            while not (responses.status or responses.is_over):
                connection.read()
            if responses.status != _OK:
                connection.read_all()
                if responses.failure is not None:
                    self._leave(request.node, connection.peer)
                yield responses.reply()
                return
            yield responses.take_body()
            while not responses.is_over:
                if self._idle.get() is not idle:
                    yield Lost(wire.INHERITED)
                    return
                connection.read()
                if part := responses.take_body():
                    yield part
            if responses.failure is not None:
                self._leave(request.node, connection.peer)
                yield Lost(responses.failure)

    def close(self) -> None:
        """Close idle connections."""
        for pool in list(self._idle.get().values()):
            _close_all(pool)

    def _leave(self, node: str, peer: Peer) -> None:
        """After a lost response, prefer the node's other addresses. Its idle connections might hang, too."""
        self.connector.note_failure(peer)
        _close_all(self._idle.get().get(node, []))

    def _open(self, request: Send) -> Connection | NotSent:
        """Send a request on an idle connection, or on a new one."""
        try:
            address = wire.address_of(request.node)
        except ValueError as error:
            return NotSent(str(error))
        data = wire.encode_request(request, address)
        connection = self._take_idle(request.node) or self._connect(address)
        if isinstance(connection, Connection):
            connection.write(data, request.answer_s)
        return connection

    def _take_idle(self, node: str) -> Connection | None:
        pool = self._idle.get().get(node)
        while pool:
            try:
                connection = pool.pop()
            except IndexError:  # another thread was faster
                break
            if time.monotonic() - connection.idle_s < wire.IDLE_S_MAX and not is_readable(connection.socket.fileno()):
                return connection
            connection.socket.close()
        return None

    def _connect(self, address: wire.Address) -> Connection | NotSent:
        tls = self.connector.tls_options(address)

        def shake_hands(plain: socket.socket) -> socket.socket:
            return tls["ssl"].wrap_socket(plain, server_hostname=tls["server_hostname"]) if tls else plain

        try:
            return Connection(*self.connector.connect(address, shake_hands))
        except (OSError, UnicodeError) as error:
            return NotSent(why_failed(error))


def _close_all(pool: list[Connection]) -> None:
    with suppress(IndexError):
        while True:
            pool.pop().socket.close()
