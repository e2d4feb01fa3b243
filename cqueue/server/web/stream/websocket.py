"""One WebSocket connection (RFC 6455): sends and receives whole messages over the socket of a gunicorn request.

The package websockets handles the protocol, without I/O. This module moves the bytes, in the event loop: changing to a
greenlet for each message and each answer would cost a sixth of a web process's time. Frames are written whole and one
at a time, messages beyond the size limit are refused before they are read, silent clients get a ping, and all waits
have a limit.
"""

import logging
import socket
import struct
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, Final

import gevent
from gevent.event import Event
from websockets.datastructures import Headers
from websockets.exceptions import InvalidUpgrade
from websockets.frames import (  # type: ignore[attr-defined] # apply_mask, in C if built
    CloseCode,
    Frame,
    Opcode,
    apply_mask,
)
from websockets.http11 import Request
from websockets.protocol import OPEN, SERVER, Protocol
from websockets.server import ServerProtocol

from cqueue.server.node.socket_writer import SocketWriter
from cqueue.server.node.spool import SMALL_BYTES, Spooled
from cqueue.server.web.http import Environ, permits
from cqueue.server.web.http.connection import TlsSocket, linger
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.stream.arrivals import LAST, LENGTH_16, LENGTH_64, MASKED, Arrivals
from cqueue.system import sockets

READ_BYTES: Final = 64 * 1024
SEND_BUFFER_BYTES: Final = 256 * 1024
"""Size of the kernel's send buffer. By default it would grow to megabytes for a slow client."""
CLOSE_S: Final = 2.0
"""How long a client may take to read the last messages, in seconds."""
REASON_BYTES_MAX: Final = 123
STALLED: Final = 4408
"""The close code for a client that has stopped reading: 4000 plus the HTTP status 408."""

_HEADERS: Final = ("Connection", "Upgrade", "Sec-WebSocket-Key", "Sec-WebSocket-Version", "Sec-WebSocket-Protocol")
_READ, _WRITE = 1, 2
"""The flags of gevent's I/O watchers for a readable and for a writable socket."""
_OF_MESSAGES: Final = frozenset((Opcode.TEXT, Opcode.BINARY, Opcode.CONT))
_HEAD_BYTES: Final = 6
"""Minimum size of the head of a client's frame: two bytes, and the mask."""
_quiet: Final = logging.getLogger("cqueue.web.frames")
_quiet.setLevel(logging.WARNING)


def handshake(environ: Environ, subprotocols: list[str]) -> tuple[str, bytes]:
    """Check a WebSocket handshake, and return the chosen subprotocol and the HTTP response that opens the connection.

    Raises:
        Problem: the request is not a valid handshake, or offers none of `subprotocols`.
    """
    headers = Headers()
    for name in _HEADERS:
        value = environ.get(f"HTTP_{name.upper().replace('-', '_')}")
        if value is not None:
            headers[name] = value
    protocol = ServerProtocol(subprotocols=subprotocols, logger=_quiet)  # type: ignore[arg-type]
    response = protocol.accept(Request(environ["PATH_INFO"], headers))
    error: object = protocol.handshake_exc
    # Before version 17, websockets has no fields for the method and the version of HTTP.
    if (environ["REQUEST_METHOD"], environ["SERVER_PROTOCOL"]) != ("GET", "HTTP/1.1"):
        error = f"a handshake needs GET and HTTP/1.1, not {environ['REQUEST_METHOD']} and {environ['SERVER_PROTOCOL']}"
    if isinstance(error, InvalidUpgrade):
        raise Problem("upgrade_required", "this is a WebSocket endpoint (RFC 6455); send the header Upgrade: websocket")
    if error is not None or protocol.subprotocol is None:
        raise Problem("invalid_handshake", f"{error}; the supported subprotocols are {' and '.join(subprotocols)}")
    return protocol.subprotocol, response.serialize()


class WebSocket:
    """The server's side of an open WebSocket connection.

    The event loop reads and writes. The greenlet that calls `serve` waits for the end of the connection.

    on_permit: gets the permit under which large messages were just delivered, and has to end it.
    _taken_s: when the kernel last accepted data to send.
    _heard_s: when the client last sent something, or was sent a ping, which `_has_ping` then says.
    _parts: the fragments received so far of an incomplete message, while `_in_message` is true.
    _later: the pieces of the output that follows `_output`, most of them from the spool.
    _awaited: the permit for which received data is waiting. Nothing is read meanwhile.
    _error: the exception of `on_message` that ended the connection, if any.

    Args:
        is_binary: whether messages are binary or text. Messages of the other kind are refused.
        message_bytes_max: larger messages are refused.
        silence_s: how long the client may be silent before it gets a ping, how long it may take to answer the ping, and
            how long it may read nothing of what is sent.
    """

    def __init__(self, connection: Any, *, is_binary: bool, message_bytes_max: int, silence_s: float) -> None:
        self._socket = connection
        self._is_binary = is_binary
        self._protocol = Protocol(SERVER, state=OPEN, max_size=message_bytes_max, logger=_quiet)
        self._message_bytes_max = message_bytes_max
        self._silence_s = silence_s
        self._opcode = Opcode.BINARY if is_binary else Opcode.TEXT
        self._output = SocketWriter()
        self._later: deque[Iterator[bytes]] = deque()
        self._arrivals = Arrivals(message_bytes_max)
        self._awaited: permits.Permit | None = None
        self._parts: list[bytes] = []
        self._in_message = False
        self._heard_s = self._taken_s = time.monotonic()
        self._has_ping = False
        self._is_paused = True
        self._ended = Event()
        self._error: Exception | None = None
        self._on_message: Callable[[bytes], None]
        self._on_writable: Callable[[], None] = lambda: None
        self.on_permit: Callable[[permits.Permit], None] = permits.Permit.end
        with suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
            # Here `silence_s` limits how long the client may read nothing, not the timeout for HTTP responses.
            for option in sockets.stall_options(0):
                connection.setsockopt(*option)
        connection.setblocking(False)
        loop = gevent.get_hub().loop
        self._readable, self._writable = (loop.io(connection.fileno(), event) for event in (_READ, _WRITE))
        self._timer = loop.timer(silence_s)

    @property
    def is_open(self) -> bool:
        """Whether messages can still be sent."""
        return self._protocol.state is OPEN and not self._ended.is_set()

    def serve(self, on_message: Callable[[bytes], None], on_writable: Callable[[], None]) -> None:
        """Deliver incoming messages until either side closes the connection. Invalid data closes it as well.

        on_message: called in the event loop with each message. It must not block.
        on_writable: called when the kernel has accepted all of a message for which `send` returned False.

        Raises:
            Exception: what `on_message` raised.
        """
        self._on_message, self._on_writable = on_message, on_writable
        self.resume()
        self._timer.start(self._check_silence)
        try:
            self._ended.wait()
        finally:
            self._end()
            for watcher in (self._readable, self._writable, self._timer):
                watcher.close()
        if self._error is not None:
            raise self._error

    def pause(self) -> None:
        """Stop reading from the socket until `resume`. Messages that were already read are still delivered."""
        self._is_paused = True
        self._readable.stop()

    def resume(self) -> None:
        """Start reading from the socket again after `pause`."""
        if self._is_paused and self._awaited is None and not self._ended.is_set():
            self._is_paused = False
            self._heard_s = time.monotonic()
            self._readable.start(self._on_readable)
            if isinstance(self._socket, TlsSocket):
                # The TLS layer may hold decrypted data that was not read yet.
                gevent.get_hub().loop.run_callback(self._on_readable)

    def send(self, message: bytes) -> bool:
        """Send a message without waiting. Return False if bytes remain buffered, or if the connection has ended."""
        if not self.is_open:
            return False
        self._protocol.writes += (_head_of(len(message), self._opcode), message)
        self._flush()
        return not self._output.unsent_bytes and not self._ended.is_set()

    def send_spooled(self, pieces: Iterator[bytes], size: int) -> bool:
        """Like `send`, for a message of `size` bytes whose pieces come from the spool."""
        if not self.is_open:
            return False
        self._later.append(chain([_head_of(size, self._opcode)], pieces))
        self._flush()
        return not self._output.unsent_bytes and not self._ended.is_set()

    def close(self, code: int, reason: str = "") -> None:
        """Close the connection, if it is open. `reason` is truncated to the size of a close frame."""
        if self._protocol.state is OPEN:
            self._protocol.fail(code, reason.encode()[:REASON_BYTES_MAX].decode(errors="ignore"))
            self._end()

    def part(self) -> None:
        """Before the socket is closed, send the buffered data, and give the client `CLOSE_S` seconds to read it."""
        self._socket.settimeout(CLOSE_S)
        with suppress(OSError, gevent.Timeout), gevent.Timeout(CLOSE_S):
            for piece in filter(None, chain([self._output.take()], *self._later, self._protocol.data_to_send())):
                self._socket.sendall(piece)
            linger(self._socket, CLOSE_S)

    def _end(self, error: Exception | None = None) -> None:
        if not self._ended.is_set():
            self._error = error
            for watcher in (self._readable, self._writable, self._timer):
                watcher.stop()
            self._ended.set()
            if self._awaited is not None:
                self._awaited.end()
                self._awaited = None

    def _on_readable(self) -> None:
        while not self._ended.is_set() and not self._is_paused:
            try:
                data = self._socket.recv(READ_BYTES)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            if not data:
                self._end()
                return
            self._heard_s, self._has_ping = time.monotonic(), False
            try:
                self._read(data)
            except Exception as error:  # noqa: BLE001 - `serve` raises it
                self._end(error)
            if not (isinstance(self._socket, TlsSocket) and self._socket.pending()):
                return  # the event loop calls again if there is more

    def _read(self, data: bytes) -> None:
        if len(data) <= SMALL_BYTES and not self._in_message and self._arrivals.is_between_messages:
            message = _message_in(data, self._opcode, self._message_bytes_max)
            if message is not None:
                self._on_message(message)
                return
        parts = self._arrivals.add(data)
        size = sum([part.size for part in parts])
        if self._arrivals.is_excess:
            self.close(CloseCode.TRY_AGAIN_LATER, "the node has no memory for further large messages at the moment")
        elif size > SMALL_BYTES:
            self._awaited = permit = permits.of_process.ask(size, self, partial(self._parse_with_permit, parts))
            if permit.has_begun:
                self._parse_with_permit(parts)
            else:
                self.pause()
        elif parts:
            self._parse(parts)

    def _parse_with_permit(self, parts: list[Spooled]) -> None:
        permit, self._awaited = self._awaited, None
        if permit is None:  # The connection has ended.
            return
        try:
            self._parse(parts)
        except Exception as error:  # noqa: BLE001 - `serve` raises it
            self._end(error)
        parts.clear()
        self.on_permit(permit)

    def _parse(self, parts: list[Spooled]) -> None:
        self._protocol.receive_data(b"".join([part.read() for part in parts]))
        for frame in self._protocol.events_received():
            if isinstance(frame, Frame) and frame.opcode in _OF_MESSAGES and not self._ended.is_set():
                self._take(frame)
        self._flush()
        if self._protocol.state is not OPEN:
            self._end()

    def _take(self, frame: Frame) -> None:
        if frame.opcode is not Opcode.CONT and (frame.opcode is Opcode.BINARY) != self._is_binary:
            self.close(
                CloseCode.UNSUPPORTED_DATA,
                f"this subprotocol requires {'binary' if self._is_binary else 'text'} messages",
            )
            return
        self._in_message = not frame.fin
        if frame.data:
            self._parts.append(bytes(frame.data))
            frame.data = b""  # The parser keeps its last frame.
        if frame.fin:
            message = b"".join(self._parts)
            self._parts.clear()
            self._on_message(message)

    def _flush(self) -> None:
        """Write as much buffered output as the kernel accepts now. `_continue_output` writes the rest later."""
        output, was_empty = self._output, not self._output.unsent_bytes
        for part in self._protocol.data_to_send():
            if self._later:
                self._later.append(iter((part,)))
            else:
                output.put(part)
        try:
            has_progress = self._write()
        except OSError:
            output.take()
            self._later.clear()
            self._end()
            return
        if was_empty or has_progress:
            self._taken_s = time.monotonic()
        if output.unsent_bytes:
            self._writable.start(self._continue_output)

    def _write(self) -> bool:
        """Write until the kernel accepts no more, and return whether it has accepted anything."""
        output, unsent_bytes = self._output, self._output.unsent_bytes
        while output.write(self._socket) and self._later:
            piece = next(self._later[0], None)
            if piece is None:
                self._later.popleft()
            else:
                output.put(piece)
                unsent_bytes += len(piece)
        return output.unsent_bytes < unsent_bytes

    def _continue_output(self) -> None:
        self._flush()
        if not self._output.unsent_bytes and not self._ended.is_set():
            self._writable.stop()
            self._on_writable()

    def _check_silence(self) -> None:
        """Ping a silent client, and disconnect a client that has ignored a ping or read nothing for `silence_s`."""
        now_s = time.monotonic()
        is_unsent = self._output.unsent_bytes > 0
        if self._is_paused or is_unsent:
            # Nothing is read now, or a ping would wait behind what the client has not taken.
            self._heard_s = now_s
        if is_unsent and now_s - self._taken_s >= self._silence_s:
            self.close(STALLED, "the client stopped reading messages, and timed out")
        elif now_s - self._heard_s >= self._silence_s:
            if self._has_ping:
                self._end()
            else:
                self._heard_s, self._has_ping = now_s, True
                self._protocol.send_ping(b"")
                self._flush()
        if not self._ended.is_set():
            since_s = min(self._heard_s, self._taken_s) if is_unsent else self._heard_s
            self._look_in(since_s + self._silence_s - now_s)

    def _look_in(self, seconds: float) -> None:
        self._timer.close()
        self._timer = gevent.get_hub().loop.timer(max(seconds, 0.0))
        self._timer.start(self._check_silence)


# -- a fast path without the package websockets, for the usual case of one frame per message (RFC 6455, 5.2)


def _message_in(data: bytes, opcode: Opcode, bytes_max: int) -> bytes | None:
    """Return the message if `data` is exactly one frame with a whole message within `bytes_max`, else None."""
    if len(data) < _HEAD_BYTES or data[0] != LAST | opcode:
        return None
    size, start = data[1] - MASKED, _HEAD_BYTES
    if size == LENGTH_16:
        size, start = int.from_bytes(data[2:4]), _HEAD_BYTES + 2
    elif size == LENGTH_64:
        return None
    if len(data) != start + size or size > bytes_max:
        return None
    return apply_mask(data[start:], data[start - 4 : start])


def _head_of(size: int, opcode: Opcode) -> bytes:
    if size < LENGTH_16:
        return bytes((LAST | opcode, size))
    if size < 1 << 16:
        return struct.pack("!BBH", LAST | opcode, LENGTH_16, size)
    return struct.pack("!BBQ", LAST | opcode, LENGTH_64, size)
