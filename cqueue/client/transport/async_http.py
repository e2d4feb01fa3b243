"""The connections of `AsyncClient`: asyncio transports, which tasks take from a pool one at a time.

A transport belongs to one event loop, but a client may be used in several: in each `asyncio.run`, in the loops of
several threads, or module-wide under pytest-asyncio. So each loop has its own pool, which ends with the loop.
"""

import asyncio
import os
import time
from asyncio.tasks import sleep  # The tests of a program may mock `asyncio.sleep`.
from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import partial
from typing import Final, cast

from cqueue.client.transport import hedging, wire
from cqueue.client.transport.async_connections import connect
from cqueue.client.transport.connections import Connector, Peer, why_failed
from cqueue.client.transport.credentials import SecretBytes, Tls
from cqueue.client.transport.dequeue_keys import release_of
from cqueue.client.transport.hedging import CHECK_EVERY_S, PASSED_OVER, Race, check_of
from cqueue.client.transport.per_process import PerProcess
from cqueue.client.transport.sends import UPLOAD_BYTES_MIN, Lost, NotSent, Send, SendOutcome, Watch
from cqueue.system.sockets import is_readable, unacknowledged_bytes

_OK: Final = 200


class Connection(asyncio.BufferedProtocol):
    """One HTTP connection to a node, as an asyncio protocol.

    peer: the address at the other end.
    idle_s: when the connection was returned to the pool, on the monotonic clock.
    _until_s: when the current `read` times out, on the clock of the event loop.
    _timer: checks that timeout at the time `_timer_s`. The timer is kept between requests, and is set again when it
        fires too early, because a new timer for each request costs much CPU time.
    """

    transport: asyncio.Transport
    peer: Peer

    def __init__(self, pool: _Pool) -> None:
        self._opened, self._buffer, self._loop = pool.open, pool.buffer, asyncio.get_running_loop()
        self.responses = wire.Responses()
        self.idle_s = self._until_s = self._timer_s = 0.0
        self._descriptor = self._unsent_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._arrived: asyncio.Future[bool] | None = None
        self._is_paused = self._is_upload = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See `asyncio.Protocol`."""
        self.transport = cast("asyncio.Transport", transport)

    def join_pool(self, peer: Peer) -> None:
        """Count this connection as open, until `connection_lost`.

        `connection_made` is too early for that: if the task that connects is cancelled, uvloop reports no loss.
        """
        self._descriptor = self.transport.get_extra_info("socket").fileno()
        self.peer = peer
        self._opened.add(self)

    def get_buffer(self, _size_hint: int) -> memoryview:
        """See `asyncio.BufferedProtocol`."""
        return self._buffer

    def buffer_updated(self, size: int) -> None:
        """Parse received data. Pause reading while no task waits, so that a slow event reader fills no buffer."""
        self.responses.feed(bytes(self._buffer[:size]))
        if not self._wake() and not self.responses.is_over:
            self._is_paused = True
            self.transport.pause_reading()

    def connection_lost(self, error: Exception | None) -> None:
        """See `asyncio.Protocol`."""
        self._opened.discard(self)
        if self._timer is not None:
            self._timer.cancel()
        if error is None:
            self.responses.feed(b"")
        else:
            self.responses.end(why_failed(error), is_timeout=isinstance(error, TimeoutError))
        self._wake()

    def eof_received(self) -> None:
        """Abort the connection when the node closes it. A normal close would first write the rest of the request."""
        self.transport.abort()

    def abort(self) -> None:
        """Hang up in the middle of a request."""
        with suppress(RuntimeError):  # the task is discarded after the end of its loop
            self.transport.abort()

    def is_usable(self) -> bool:
        """Whether this idle connection can carry a request. Polls the socket, as the loop may not have seen a close."""
        if not self.responses.is_reusable or self.transport.is_closing():
            return False
        return time.monotonic() - self.idle_s < wire.IDLE_S_MAX and not is_readable(self._descriptor)

    def write(self, data: bytes) -> None:
        """Send a request."""
        self.responses.begin()
        self._is_upload = len(data) >= UPLOAD_BYTES_MIN
        self.transport.write(data)

    def unsent_bytes(self) -> int:
        """How much of an upload has not reached the node; 0 for a small request."""
        if not self._is_upload or self.transport.is_closing():
            return 0
        return self.transport.get_write_buffer_size() + unacknowledged_bytes(self.transport.get_extra_info("socket"))

    def read(self, answer_s: float) -> asyncio.Future[bool]:
        """Wait for more of the response. The result is False if the node neither reads nor writes for `answer_s`."""
        if self._is_paused:
            self._is_paused = False
            self.transport.resume_reading()
        self._until_s, self._unsent_bytes = self._loop.time() + answer_s, self.unsent_bytes()
        if self._timer is None or self._until_s < self._timer_s:
            self._set_timer()
        self._arrived = self._loop.create_future()
        return self._arrived

    async def read_all(self, answer_s: float) -> None:
        """Wait for the rest of the response, or until the node has been silent for `answer_s`."""
        while not self.responses.is_over and await self.read(answer_s):
            pass

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_s = self._loop.call_at(self._until_s, self._check_progress), self._until_s

    def _check_progress(self) -> None:
        self._timer = None
        if self._timer_s < self._until_s:
            self._set_timer()
        else:
            self._wake(has_progressed=self.unsent_bytes() != self._unsent_bytes)

    def _wake(self, *, has_progressed: bool = True) -> bool:
        """Let `read` return. Returns whether a task was waiting there."""
        arrived, self._arrived = self._arrived, None
        if arrived is None or arrived.done():
            return False
        arrived.set_result(has_progressed)
        return True


class _Pool:
    """The connections of one event loop.

    open: all connections, busy or idle.
    idle: the idle connections of each node, with the most recently used one last.
    buffer: the receive buffer, which all connections can share because each copies its data out at once.
    """

    def __init__(self) -> None:
        self.open: set[Connection] = set()
        self.idle: dict[str, list[Connection]] = {}
        self.buffer = memoryview(bytearray(4 * wire.PIECE_BYTES))
        self.is_open = True
        self.closer = _closing(self.open)

    def reuse(self, request: Send) -> Connection | None:
        """Send a request on an idle connection to its node. Returns None if no connection is usable."""
        idle = self.idle.get(request.node)
        while idle:
            data = wire.encode_request(request, wire.address_of(request.node))
            connection = idle.pop()
            if connection.is_usable():
                connection.write(data)
                return connection
            connection.transport.abort()
        return None


async def _closing(connections: set[Connection]) -> AsyncGenerator[None]:
    """Close the connections when this generator is closed, which its event loop does in `shutdown_asyncgens`."""
    loop, process_id = asyncio.get_running_loop(), os.getpid()
    try:
        yield
    finally:
        if os.getpid() != process_id:
            connections = set()  # a fork shares the loop's selector, and would remove the parent's sockets from it
        for connection in list(connections):
            with suppress(RuntimeError):  # the loop is closed already, so the garbage collector closes the socket
                connection.transport.abort()
        while connections and not loop.is_closed():
            await sleep(0)


class Http:
    """Sends HTTP requests to the nodes, over pooled connections. `tls` names the certificates to use and to trust."""

    def __init__(self, tls: Tls) -> None:
        self.connector = Connector(tls)
        self._pools: PerProcess[dict[asyncio.AbstractEventLoop, _Pool]] = PerProcess(dict)

    async def send(self, request: Send) -> SendOutcome:
        """Send a request and return its outcome, which may come from another node; see `hedging`."""
        if request.watch and request.watch.mode == "check first":
            if await self.fails_check(request.node, request.watch):
                return PASSED_OVER
            request = request._replace(watch=None)
        hedging.shared.credit += 1
        pool = self._pools.get().get(asyncio.get_running_loop()) or await self._new_pool()
        connection, waited_s = None, 0.0
        try:
            connection = pool.reuse(request)
            if connection and not request.is_upload:  # only a race watches an upload
                waited_s = min(request.first_wait_s(), request.answer_s)
                await connection.read_all(waited_s)
            if connection is None or not connection.responses.is_over:
                begun, connection = connection, None
                return await self._race(pool, request, begun, waited_s)
        except BaseException as error:
            if connection is not None:
                connection.abort()
            if isinstance(error, asyncio.CancelledError) and (release := release_of(request)):
                with suppress(TimeoutError):
                    async with asyncio.timeout(release.answer_s):
                        await self.send(release)
            raise
        return self._finish(pool, request, connection)

    async def fails_check(self, node: str, watch: Watch | None) -> bool:
        """Whether a node is silent or not ready, while another node is ready."""
        if watch is None:
            return False
        pool = self._pools.get().get(asyncio.get_running_loop()) or await self._new_pool()
        check = check_of(node, watch)
        return await self._race(pool, check, pool.reuse(check)) is PASSED_OVER

    async def _race(self, pool: _Pool, request: Send, begun: Connection | None, waited_s: float = 0.0) -> SendOutcome:
        """Continue a request, beside the extra requests of its `Race`."""
        if request.watch is None:
            return await self._exchange(pool, request, begun, waited_s)
        race = Race(request, request.watch, waited_s)
        running = {asyncio.create_task(self._exchange(pool, request, begun, waited_s, race)): request}
        try:
            while race.outcome is None:
                ended, _ = await asyncio.wait(running, timeout=race.wait_s, return_when=asyncio.FIRST_COMPLETED)
                for task in [task for task in running if task in ended]:
                    race.ended(running.pop(task), task.result())
                if extra := race.next_request():
                    reused = None if race.needs_new_connections else pool.reuse(extra)
                    running[asyncio.create_task(self._race(pool, extra, reused))] = extra
            return race.outcome
        finally:
            for task, sent in running.items():
                if begun and sent is request and not task.done():
                    begun.abort()  # at once, so that a cancelled dequeue takes no job that its caller releases next
                with suppress(RuntimeError):  # the calling task is discarded after the end of its loop
                    task.cancel()

    async def _exchange(
        self, pool: _Pool, request: Send, begun: Connection | None, waited_s: float, race: Race | None = None
    ) -> SendOutcome:
        """Continue a request on the connection on which it has begun, or else send it on a new one."""
        connection = begun or await self._connect(pool, request)
        if isinstance(connection, NotSent):
            return connection
        responses = connection.responses
        if race is not None:
            race.unsent_bytes = connection.unsent_bytes
            race.suspect_address = partial(self.connector.note_failure, connection.peer)
        try:
            if not waited_s:
                waited_s = min(request.first_wait_s() / 2, request.answer_s)
                await connection.read_all(waited_s)
            if not responses.is_over and request.watch and request.watch.mode == "copy":
                self.connector.note_failure(connection.peer)  # a copy goes to another address of the name
            if not responses.is_over and await connection.read(request.answer_s - waited_s):
                await connection.read_all(request.answer_s)
        except BaseException:
            connection.abort()
            raise
        if not responses.is_over:
            responses.end(wire.SILENT, is_timeout=True)
        return self._finish(pool, request, connection)

    def _finish(self, pool: _Pool, request: Send, connection: Connection) -> SendOutcome:
        # `close` may have been called while the connection was being made.
        if pool.is_open and connection.responses.is_reusable and not connection.transport.get_write_buffer_size():
            connection.idle_s = time.monotonic()
            pool.idle.setdefault(request.node, []).append(connection)
        else:
            self._close(connection, pool, request.node)
        return connection.responses.reply()

    async def follow(self, request: Send) -> AsyncGenerator[bytes | SendOutcome]:
        """Send a request; yield the parts of a successful response as they arrive, or a `SendOutcome` if it fails."""
        pools = self._pools.get()
        pool = pools.get(asyncio.get_running_loop()) or await self._new_pool()
        connection = pool.reuse(request) or await self._connect(pool, request)
        if isinstance(connection, NotSent):
            yield connection
            return
        responses = connection.responses
        try:
            while not (responses.status == _OK or responses.is_over):
                await self._read_part(request, connection)
            if responses.status != _OK:
                yield responses.reply()
                return
            while (part := responses.take_body()) or not responses.is_over:
                if part:
                    yield part
                elif self._pools.get() is not pools:
                    yield Lost(wire.INHERITED)
                    return
                else:
                    await self._read_part(request, connection)
            if responses.failure is not None:
                yield Lost(responses.failure)
        finally:
            if self._pools.get() is pools:
                self._close(connection, pool, request.node)

    async def _read_part(self, request: Send, connection: Connection) -> None:
        """Wait for more of a response that is followed, and check its node while that is silent."""
        arrived = connection.read(request.answer_s)
        while request.watch and not (await asyncio.wait([arrived], timeout=CHECK_EVERY_S))[0]:
            if await self.fails_check(request.node, request.watch):
                connection.responses.end(PASSED_OVER.why)
                return
        if not await arrived:
            connection.responses.end(wire.SILENT)

    def _close(self, connection: Connection, pool: _Pool, node: str) -> None:
        """Close a connection. After a lost response, prefer the node's other addresses, and close idle connections."""
        connection.transport.abort()
        if connection.responses.failure is not None:
            self.connector.note_failure(connection.peer)
            for idle in pool.idle.pop(node, []):
                idle.transport.abort()

    async def close(self) -> None:
        """Close all connections."""
        running, pools = asyncio.get_running_loop(), self._pools.get()
        closing = pools.copy()
        pools.clear()
        for loop, pool in closing.items():
            pool.is_open = False
            # The pool of a loop in another thread is closed there, once its closer is garbage-collected.
            if loop is running or loop.is_closed():
                await pool.closer.aclose()

    async def _new_pool(self) -> _Pool:
        """Create the connection pool of the running event loop, and close the pools of closed loops."""
        pools = self._pools.get()
        pool = pools[asyncio.get_running_loop()] = _Pool()
        await anext(pool.closer)
        for loop in list(pools):
            # Other threads may clean up at the same time; `pop` gives each pool to only one thread.
            if loop.is_closed() and (ended := pools.pop(loop, None)) is not None:
                await ended.closer.aclose()
        return pool

    async def _connect(self, pool: _Pool, request: Send) -> Connection | NotSent:
        """Send a request on a new connection."""
        try:
            address = wire.address_of(request.node)
        except ValueError as error:
            return NotSent(str(error))
        data = SecretBytes(wire.encode_request(request, address))
        loop, tls = asyncio.get_running_loop(), self.connector.tls_options(address)

        async def open_at(ip_address: str, port: int) -> Connection:
            _, opened = await loop.create_connection(partial(Connection, pool), ip_address, port, **tls)
            return opened

        try:
            connection, peer = await connect(self.connector, address, open_at)
        except (OSError, UnicodeError) as error:
            return NotSent(why_failed(error))
        if connection.responses.is_over or connection.transport.is_closing():
            connection.transport.abort()
            self.connector.note_failure(peer)
            return NotSent(wire.CLOSED)
        connection.join_pool(peer)
        connection.write(data)
        return connection
