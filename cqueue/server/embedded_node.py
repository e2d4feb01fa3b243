"""`EmbeddedNode`: a complete node in this process, in memory, with a clock that tests can move.

It runs the replica and the HTTP routes of `cqueue serve`, in two threads instead of processes. `cqueue.testing` uses it
directly, or through the program `cqueue-test-node` if the server is installed in another environment.
"""

import json
import math
import socket
import sys
import tempfile
import threading
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue
from socket import IPPROTO_TCP, TCP_NODELAY
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

import gevent.event
import gevent.hub
from gevent.pool import Pool
from gevent.pywsgi import WSGIHandler, WSGIServer
from gunicorn.workers.base_async import ALREADY_HANDLED

from cqueue import __version__
from cqueue.errors import Unavailable
from cqueue.server.node import ipc
from cqueue.server.node.config import Settings
from cqueue.server.raft.clock import SystemClock
from cqueue.server.replica import event_loop
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.serving.app import create_app
from cqueue.system import clock
from cqueue.system.files import raise_low_limit_of_open_files
from cqueue.system.sockets import socket_directory

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse, WSGIEnvironment
    from gevent._types import _AsyncWatcher

    from cqueue.server.raft.node import Consensus

_HOST: Final = "127.0.0.1"
_CONNECT_S: Final = 0.005
_READABLE: Final = 1
"""The event mask with which PySyncObj's poller watches for readable sockets."""


class EmbeddedNode:
    """An empty node, which runs until `close`. `address` is its `host:port`."""

    is_in_this_process = True

    def __init__(self, wall_ms: int | None = None) -> None:
        raise_low_limit_of_open_files()
        self._open(0, wall_ms)

    def _open(self, port: int, wall_ms: int | None) -> None:
        settings = Settings()
        with ExitStack() as stack:
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="cqueue-", dir=socket_directory()))
            path = Path(directory) / "inbox.sock"
            self._replica = stack.enter_context(_Replica(settings, path, wall_ms))
            self.address = stack.enter_context(_Web(settings, path, port)).address
            self._stack = stack.pop_all()

    def wall_ms(self) -> int:
        """The node's time, in ms since the Unix epoch."""
        return self._replica.clock.wall_ms()

    def advance(self, seconds: float) -> None:
        """Move the clock forward, and wait until everything due by then has happened."""
        self._replica.advance(seconds)

    def restart(self, wall_ms: int) -> None:
        """Begin anew at this time, with the same address and no data, because the time of a log cannot go back."""
        self.close()
        self._open(int(self.address.rpartition(":")[2]), wall_ms)

    def close(self) -> None:
        """End the node, and delete its data."""
        self._stack.close()


def main() -> None:
    """The program `cqueue-test-node`, for `cqueue.tasks.nodes_for_tests`. It ends with its standard input.

    It prints its version, and then a line of JSON for each line `[ADDRESS, METHOD, ARGUMENT…]`. A line without an
    address opens a node, and gets its address.
    """
    nodes: dict[str, EmbeddedNode] = {}
    print(json.dumps(__version__), flush=True)  # noqa: T201 - the program's output
    try:
        for address, method, *arguments in map(json.loads, sys.stdin):
            if address is None:
                node = EmbeddedNode(*arguments)
                nodes[node.address], result = node, node.address
            else:
                node = nodes.pop(address) if method == "close" else nodes[address]
                result = getattr(node, method)(*arguments)
            print(json.dumps(result), flush=True)  # noqa: T201 - as above
    finally:
        for node in nodes.values():
            node.close()


class MovableClock(SystemClock):
    """A clock that runs at the machine's pace, with an offset of `ahead_s` seconds. A frozen time does not stop it."""

    ahead_s = 0.0

    def __init__(self, wall_ms: int | None = None) -> None:
        begun_ms = super().wall_ms() if wall_ms is None else wall_ms
        self._origin_ms = begun_ms - clock.monotonic() * 1000

    def monotonic_s(self) -> float:
        """Return the machine's monotonic time plus the offset."""
        return clock.monotonic() + self.ahead_s

    def wall_ms(self) -> int:
        """Return the time of day plus the offset, in ms since the Unix epoch."""
        return int(self._origin_ms + self.monotonic_s() * 1000)


class _Replica:
    """Runs a replica in a thread, with the event loop of a real node, for the duration of a `with` statement."""

    def __init__(self, settings: Settings, path: Path, wall_ms: int | None) -> None:
        self.clock = MovableClock(wall_ms)
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen()
        self._listener.setblocking(False)
        self._settings = settings
        self._reader, self._writer = socket.socketpair()
        self._stopping = False
        # Only the replica's thread moves the clock, so that the time never jumps in the middle of a calculation.
        self._advances: SimpleQueue[tuple[float, threading.Event]] = SimpleQueue()
        self._catching_up: list[threading.Event] = []
        self._thread = threading.Thread(target=self._run, name="cqueue-replica", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._stopping = True
        self._writer.send(b".")
        self._thread.join()
        for end in (self._listener, self._reader, self._writer):
            end.close()

    def advance(self, seconds: float) -> None:
        """Move the clock forward, and wait until the replica has processed everything that is due by then."""
        caught_up = threading.Event()
        self._advances.put((seconds, caught_up))
        self._writer.send(b".")
        caught_up.wait()

    def _move_clock(self, consensus: Consensus) -> None:
        self._reader.recv(64)
        while not self._advances.empty():
            seconds, caught_up = self._advances.get()
            later_ms = consensus.now_ms() + round(seconds * 1000)
            self.clock.ahead_s += seconds
            # After such a pause, the leader adopts the machine's time of day, which may have been set back meanwhile.
            consensus.adjust_time(later_ms)
            self._catching_up.append(caught_up)

    def _run(self) -> None:
        consensus, replica, inbox = event_loop.prepare(self._settings, self._listener, self.clock)
        consensus.outages.silence_s_max = math.inf  # Moving the clock is no outage, which would prolong the leases.
        consensus._poller.subscribe(self._reader.fileno(), lambda *_: self._move_clock(consensus), _READABLE)
        try:
            while not self._stopping:
                event_loop.run_iteration(consensus, replica, inbox)
                if consensus.is_settled and not consensus.has_unapplied and replica.wait_s_max():
                    while self._catching_up:
                        self._catching_up.pop().set()
        finally:
            inbox.close()
            consensus.destroy()


class _TakenOver(Exception):
    """A route has taken over the connection as a WebSocket, and the WebSocket has ended."""


class _Handler(WSGIHandler):
    """Passes the socket to routes as gunicorn does, so that they can detect a disconnect or take the socket over."""

    def handle(self) -> None:
        # Head and body are separate writes: Nagle's algorithm and delayed ACKs would delay the second one by 40 ms.
        self.socket.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)
        with self.rfile:  # gevent leaves it to the garbage collector, which may come after the end of the loop
            super().handle()

    def get_environ(self) -> dict[str, Any]:
        return {**super().get_environ(), "gunicorn.socket": self.socket}

    def run_application(self) -> None:
        try:
            super().run_application()
        except _TakenOver:
            self.close_connection = True


class _Web:
    """Serves the HTTP routes in a thread, on `port` or with 0 on a free one, for the duration of a `with` statement.

    gevent runs in that thread only. Nothing is monkey-patched, so the rest of the process is unaffected. Entering
    the `with` statement sets `address` to the server's `host:port`.
    """

    def __init__(self, settings: Settings, path: Path, port: int) -> None:
        self._settings, self._path, self._port = settings, path, port
        self._ready = threading.Event()
        self._stop: _AsyncWatcher
        self._thread = threading.Thread(target=self._run, name="cqueue-web", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self._ready.wait()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._stop.send()
        self._thread.join()

    def _run(self) -> None:
        hub = gevent.hub.get_hub()  # With lazy imports, `gevent.get_hub` does not load the class of hubs.
        stopping = gevent.event.Event()
        self._stop = hub.loop.async_()
        self._stop.start(stopping.set)
        link = ReplicaLink(str(self._path), request_timeout_s=self._settings.request_timeout_s)
        app = create_app(link, self._settings)

        def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
            result = app(environ, start_response)
            if result is ALREADY_HANDLED:
                raise _TakenOver
            return result

        connections = Pool()
        server = WSGIServer(
            (_HOST, self._port), application, log=None, error_log=None, handler_class=_Handler, spawn=connections
        )
        try:
            server.start()
            self._wait_for_leader(link)
            self.address = f"{_HOST}:{server.server_port}"
            self._ready.set()
            stopping.wait()
            link.drain()
            server.stop(timeout=0)
        finally:
            link.close()
            hub.destroy(destroy_loop=True)

    def _wait_for_leader(self, link: ReplicaLink) -> None:
        while True:
            try:
                _, outcome, _, data = link.ask(ipc.STATUS)
                if outcome == ipc.RESULT and ipc.decode_status(data).not_ready is None:
                    return
            except Unavailable:
                pass  # not connected yet
            gevent.sleep(_CONNECT_S)
