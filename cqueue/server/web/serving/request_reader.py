"""Reads the HTTP requests of one connection within deadlines, in gevent's event loop or in the connection's greenlet.

Each connection has a greenlet, a `RequestReader` and an `Exchange`. The event loop serves all connections, and must
never block. The greenlet may block, but waking it for a request and for the replica's reply costs as much CPU time as
the rest of a short request. So the greenlet sleeps in `await_request`, and is woken only for work that may block:

1. When data arrives, the event loop reads it and calls `Exchange.begin`, which looks the request's head (the request
   line and the headers) up in a cache.
2. If the head is cached and the body is complete, `begin` returns True. The exchange answers in the event loop, as
   `exchange.py` describes, and then calls `go_on` to make the reader expect the next request. The greenlet sleeps on.
3. If the head is cached but the body is incomplete, `begin` returns None. The event loop keeps the data, and calls
   `begin` again once all has arrived. After `REST_S_MAX` it leaves the request to the greenlet. The parts of a large
   request are in the spool, and `begin` finds all but the first of them in `spooled`.
4. Otherwise `begin` returns False, and the event loop switches to the greenlet, where `await_request` returns the data.
   The greenlet parses the head with gunicorn's parser (`Request`), calls `Exchange.answer`, and then calls
   `await_request` again. That loop is `CqueueWorker._converse` in `gunicorn.py`.

Control passes from the event loop to the greenlet in `await_request` in three ways:

- A switch with bytes: the greenlet parses and answers that request. Empty bytes end the connection.
- A switch with a function (`go_on`): the greenlet calls the function, which finishes an answer that the event loop
  began, and then sleeps again.
- An exception is thrown: `_Late` at a deadline, `_Ended` on shutdown, or an unexpected error (`fail`).

Control returns to the event loop whenever the greenlet waits. Both run in one thread, so they need no locks.

Deadlines keep a slow client from holding a connection indefinitely. A head must arrive within the read timeout, counted
from its first byte. A body has the same time, plus one second for every `BODY_BYTES_PER_S_MIN` bytes received.
"""

import re
import socket
import time
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any, Final

import gevent
from gunicorn.http import message
from gunicorn.http.body import ChunkedReader
from gunicorn.http.errors import ParseException, UnsupportedTransferCoding
from gunicorn.http.unreader import SocketUnreader
from gunicorn.util import unquote_to_wsgi_str

from cqueue.errors import Refused
from cqueue.server.node.spool import PIECE_BYTES, SMALL_BYTES, Spooled
from cqueue.server.web.http.connection import CLIENT, ClientConnection, TlsSocket, sender_of

FIRST_BYTES_MAX: Final = 128 * 1024
"""Size of the first read of a request. Most batches of jobs fit, so that the event loop can answer them."""
REST_S_MAX: Final = 1.0
"""How long the event loop waits for the rest of a body. Then the greenlet reads it."""
BODY_BYTES_PER_S_MIN: Final = 1_000
"""The minimum rate of a body, in bytes per second, once the read timeout has passed."""
UNREAD_BYTES_MAX: Final = 64 * 1024
"""If more than this remains of a refused body, close the connection instead of reading the rest."""
EXPECTED_S_MAX: Final = 1.5
"""How long a stopping node waits for an expected request. By then, a proxy that checks each second has turned away."""

_READABLE: Final = 1
_HOST: Final = re.compile(r"(?:\[[0-9A-Za-z:.%_~-]+\]|[0-9A-Za-z._~!$&'()*+,;=%-]*)(?::[0-9]*)?").fullmatch
"""Valid values of `Host` (RFC 9110, 7.2; RFC 3986, 3.2.2)."""
_VERSION_MAX: Final = (1, 1)
"""Requests with a higher minor version of HTTP are processed and answered as if they had this one (RFC 9110, 2.5)."""


class TooSlow(Refused):
    """A request did not arrive in time. The connection must be closed."""

    default_code = "too_slow"


class _Late(Exception):
    """Thrown into the greenlet that waits for bytes, when the deadline has passed."""


class _Ended(Exception):
    """Thrown into the greenlet that waits on an idle connection, when no further request is to be read."""


class RequestReader(SocketUnreader):  # type: ignore[misc] # gunicorn has no types
    """Reads the requests of one connection within deadlines, and supplies their bytes to gunicorn's parser.

    Only the greenlet that created the reader may call its reading methods, and the reader must be closed.

    ends: whether the connection is closed after the answer to the current request.
    expects_request: whether the connection is new or a proxy's. Closing it could fail a request that is on its way.
    has_begun: whether a part of the current request has arrived.
    is_head: whether the current request has the method HEAD, whose response has no body.
    send_now: sends data without waiting, and returns the number of bytes sent.
    _until_s: the monotonic deadline for the awaited bytes, or None if the next read starts a new deadline.
    _request: the gunicorn request whose body is being read, or None while a head is being read.
    _first, missing_bytes: the parts so far of a request whose rest the event loop waits for, and the size of the rest.
    spooled: the parts of a large request that the event loop has received, and that no reader has taken yet.
    _timer: checks the deadline at the time `_looks_s`. Few clients are late, so the timer is not reset for each read:
        when it fires, it computes the remaining time.

    Args:
        read_timeout_s: the time allowed for a head, and for a body in addition to the time for its size.
        idle_s: how long the connection may be idle after a request.
    """

    max_body_chunk = 2 * PIECE_BYTES

    def __init__(self, connection: Any, read_timeout_s: float, idle_s: float) -> None:
        super().__init__(connection)
        self._read_timeout_s = read_timeout_s
        self._request: Any = None
        self._until_s: float | None = None
        self._begin_s, self._idle_s = read_timeout_s, idle_s
        self.has_begun = False
        self.is_head = False
        self._greenlet = gevent.getcurrent()
        self._hub = gevent.get_hub()
        self._tls = connection if isinstance(connection, TlsSocket) else None
        # The socket below gevent's does not block.
        self._receive = self._tls.receive_now if self._tls else connection._sock.recv
        self.send_now = sender_of(connection)
        self._readable: Any = self._hub.loop.io(connection.fileno(), _READABLE)
        self._begin_answer: Callable[[bytes], bool | None]
        self._first: list[bytes] = []
        self.spooled: deque[Spooled] = deque()
        self.missing_bytes = 0
        self._is_waiting = False
        self._timer: Any = None
        self._looks_s = inf
        self.ends = False
        self.expects_request = True

    def close(self) -> None:
        """Release the timer and the watcher, before the connection is closed."""
        if self._timer is not None:
            self._timer.close()
        self._readable.close()
        # The request refers to this reader. In that cycle its body would stay in memory until the next collection.
        self._request = None
        self.spooled.clear()
        self.buf.close()

    def end_when_idle(self) -> None:
        """Read no further requests, except one that has begun to arrive, or that may be on its way."""
        self.ends = True
        if self.expects_request:
            gevent.spawn_later(EXPECTED_S_MAX, self._hub.loop.run_callback, self._end_idle)
        else:
            self._hub.loop.run_callback(self._end_idle)

    def _end_idle(self) -> None:
        self.expects_request = False
        if self._is_waiting and self._is_idle():
            self._greenlet.throw(_Ended)

    def _is_idle(self) -> bool:
        if self._request is not None or self.has_begun:
            return False
        if self._tls is not None and self._tls.pending():
            return False
        try:
            return not self.sock._sock.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError:
            return True

    def await_head(self) -> None:
        """Expect a new request. On a new connection it must begin within the read timeout, later within `idle_s`."""
        self._request = None
        self._until_s = time.monotonic() + self._begin_s
        self.has_begun = False

    def await_request(self, begin_answer: Callable[[bytes], bool | None]) -> bytes:
        """Sleep until a request arrives that the event loop cannot answer, and return its first bytes.

        The result is empty if the connection has ended. The event loop first calls `begin_answer` with the bytes of
        each request. That function returns True if it answers the request itself and then calls `go_on`, None to be
        called again when `missing_bytes` have arrived, and False to leave the request to this greenlet.

        Raises:
            TooSlow: no request began in time.
        """
        self.await_head()
        if self.ends or self.buf.getvalue() or self.spooled:
            return self.read()
        self._begin_answer = begin_answer
        self._is_waiting = True
        try:
            while True:
                self._watch()
                given: Any = self._hub.switch()
                if isinstance(given, bytes):
                    return given
                given()
                del given  # so that an idle connection keeps no response in the spool
                if self.ends:
                    return b""  # type: ignore[unreachable] # the answer may have ended the connection
                self.await_head()
        except _Late:
            raise self._too_slow() from None
        except _Ended:
            return b""
        finally:
            self._is_waiting = False
            self._readable.stop()

    def go_on(self, blocking: Callable[[], None] | None = None) -> None:
        """Wait for the next request, after the event loop has handled the current one as far as it can.

        blocking: remaining work that would block the event loop. The connection's greenlet is woken to do it first.
        """
        if blocking is not None:
            self._greenlet.switch(blocking)
        elif self.ends:
            self._greenlet.switch(b"")
        else:
            self.has_begun = False
            self._until_s = time.monotonic() + self._begin_s
            may_hold_more = self._tls and self._tls.may_hold_more
            if may_hold_more or self._until_s < self._looks_s or not self._readable.active:
                self._watch()

    def fail(self, error: Exception) -> None:
        """Raise `error` in the connection's greenlet, which then closes the connection."""
        self._greenlet.throw(error)

    def _watch(self) -> None:
        """Make the event loop call `_on_readable` when the next request arrives, and `_look` at the deadline."""
        if self._until_s is not None and self._until_s < self._looks_s:
            self._look_in(self._until_s - time.monotonic())
        if not self._readable.active:
            self._readable.start(self._on_readable)
        if self._tls is not None and self._tls.may_hold_more:
            self._readable.feed(_READABLE, self._on_readable)

    def _on_readable(self) -> None:
        if self.has_begun and not self._first:
            # The client has left, or sends its next request early. Read that after the current request is answered.
            self._readable.stop()
            return
        try:
            data = self._receive(FIRST_BYTES_MAX)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        is_open = bool(data)
        if self._first:
            self.missing_bytes -= len(data)
            if self._keep(data) and is_open and self.missing_bytes > 0:
                self._watch()
                return
            data = self._take_first()
            is_open = is_open and self.missing_bytes <= 0  # else only the greenlet can end or refuse the request
        self.has_begun, self._until_s, self._begin_s = True, None, self._idle_s
        is_answered = is_open and self._begin_answer(data)
        if is_answered is None:
            if len(data) + self.missing_bytes > SMALL_BYTES:
                self.spooled.append(Spooled(data))
                data = b""
            self._first.append(data)
            self._until_s = time.monotonic() + REST_S_MAX
            self._watch()
        elif not is_answered:
            self._greenlet.switch(data)

    def _keep(self, data: bytes) -> bool:
        """Keep a further part of a request, and return whether there is memory or disk space for more."""
        if not self.spooled:
            self._first.append(data)
        elif data:
            self.spooled.append(Spooled(data))
        return not (self.spooled and self.spooled[-1].is_excess)

    def _take_first(self) -> bytes:
        parts, self._first = self._first, []
        return self.spooled.popleft().read() if self.spooled else b"".join(parts)

    def await_body(self, request: Any) -> None:
        """Note that the head of `request` is parsed, so that further reads have the deadline of a body."""
        self._request = request
        self._until_s = None

    def read(self, size: int | None = None, read_ahead: int | None = None) -> bytes:
        """Read `size` bytes, or any available bytes; fewer if the connection ends. Raises `TooSlow` at the deadline."""
        # Nothing is buffered in front of most requests. gunicorn's method takes three times as long to find out.
        data: bytes = super().read(size, read_ahead) if size or self.buf.getvalue() else self.chunk(read_ahead)
        if self._request is None and not self.has_begun:
            self.has_begun, self._until_s, self._begin_s = bool(data), None, self._idle_s
        return data

    def chunk(self, size_hint: int | None = None) -> bytes:
        """Read from the socket, bypassing the buffer. Return b"" if the connection has ended, or raise `TooSlow`."""
        if self.spooled:
            return self.spooled.popleft().read()
        if self.ends and not self.expects_request and self._is_idle():
            return b""
        if self._until_s is None:
            self._until_s = time.monotonic() + self._read_timeout_s
        if self._until_s < self._looks_s:
            self._look_in(self._until_s - time.monotonic())
        self._is_waiting = True
        try:
            data: bytes = super().chunk(size_hint)
        except _Late:
            raise self._too_slow() from None
        except _Ended:
            return b""
        finally:
            self._is_waiting = False
        if self._request is not None:
            self._until_s += len(data) / BODY_BYTES_PER_S_MIN
        return data

    def _look_in(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.close()
        self._looks_s = time.monotonic() + seconds
        self._timer = self._hub.loop.timer(max(seconds, 0.0), ref=False)
        self._timer.start(self._look)

    def _look(self) -> None:
        self._looks_s = inf
        if self._is_waiting and self._until_s is not None:
            left_s = self._until_s - time.monotonic()
            if left_s > 0:
                self._look_in(left_s)
            elif self._first:
                self._until_s = None
                self._greenlet.switch(self._take_first())
            else:
                self._greenlet.throw(_Late)

    def _too_slow(self) -> TooSlow:
        if self._request is None:
            return TooSlow(f"the headers did not arrive within {self._read_timeout_s:g} seconds")
        self._request.force_close()
        return TooSlow(
            f"the body arrived too slowly: the limit is {self._read_timeout_s:g} seconds, plus one second for every "
            f"{BODY_BYTES_PER_S_MIN:,} bytes"
        )


class _Invited:
    """A body that the client sends only after `100 Continue`, which is sent when the body is first read."""

    def __init__(self, reader: Any, connection: Any) -> None:
        self.reader = reader
        self.is_awaited = True
        self._connection = connection

    def read(self, size: int) -> bytes:
        if self.is_awaited:
            self.is_awaited = False
            self._connection.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        return bytes(self.reader.read(size))


class Request(message.Request):  # type: ignore[misc] # gunicorn has no types
    """An HTTP request parsed by gunicorn, with stricter checks and a WSGI environment of its own.

    head: the raw request line and headers, as a key for the cache of heads. Empty if the head must not be cached.
    """

    body: Any
    version: tuple[int, int]
    _expected_100_continue: bool

    def __init__(self, cfg: Any, unreader: Any, peer_addr: Any, req_number: int = 1) -> None:
        data: bytes = unreader.read()
        unreader.unread(data)
        unreader.is_head = data.startswith(b"HEAD ")
        super().__init__(cfg, unreader, peer_addr, req_number)
        self.version = min(self.version, _VERSION_MAX)
        self._check_host()
        end = data.find(b"\r\n\r\n")
        is_special = self._expected_100_continue or self.must_close
        is_simple = end > 0 and not is_special and self.version == _VERSION_MAX
        self.head = data[: end + 4] if is_simple else b""

    def set_body_reader(self) -> None:
        """Refuse transfer codings that nothing here would decode (RFC 9112, 6.1). gunicorn accepts `gzip, chunked`."""
        super().set_body_reader()
        lists = [value.lower() for name, value in self.headers if name == "TRANSFER-ENCODING"]
        codings = {coding.strip(" \t") for codings in lists for coding in codings.split(",")}
        if codings - {"chunked", "identity"}:
            raise UnsupportedTransferCoding(", ".join(lists))

    def _check_host(self) -> None:
        """Refuse a request without a valid `Host` header (RFC 9112, 3.2)."""
        host = next((value for name, value in self.headers if name == "HOST"), None)
        if host is None and self.version >= (1, 1):
            raise ParseException("the header Host is missing")
        if host is not None and not _HOST(host):
            raise ParseException("the header Host is invalid")

    def should_close(self) -> bool:
        """Whether to close the connection after the response."""
        return self.must_close or self.asks_to_close() or self.unread_bytes() > UNREAD_BYTES_MAX

    def asks_to_close(self) -> bool:
        """Whether the HTTP version, `Connection` or the method CONNECT ends the connection (RFC 9112, 9.3)."""
        lists = [value.lower() for name, value in self.headers if name == "CONNECTION"]
        options = {option.strip(" \t") for options in lists for option in options.split(",")}
        if "close" in options or self.method == "CONNECT":
            return True
        return self.version < (1, 1) and "keep-alive" not in options

    def environ(self, peer: dict[str, Any], server: Any) -> dict[str, Any]:
        """Build the WSGI environment from its head, the connection's `peer` entries and the `server` address."""
        self._invite(peer["gunicorn.socket"])
        environ = {
            "REQUEST_METHOD": self.method,
            "PATH_INFO": unquote_to_wsgi_str(self.path),
            "QUERY_STRING": self.query,
            "SERVER_PROTOCOL": "HTTP/{}.{}".format(*self.version),
            "SERVER_NAME": server[0],
            "SERVER_PORT": str(server[1]),
            "SCRIPT_NAME": "",
            "wsgi.url_scheme": self.scheme,
        }
        for header, value in self.headers:
            name = header.replace("-", "_")
            if name not in {"CONTENT_TYPE", "CONTENT_LENGTH"}:
                name = f"HTTP_{name}"
                value = f"{environ[name]},{value}" if name in environ else value  # noqa: PLW2901
            environ[name] = value
        return environ | peer | {"wsgi.input": self.body}

    def finish_body(self) -> bool:
        """Discard the unread body. Return False if it is malformed, as the next request's start is then unknown."""
        if getattr(self.body, "failed", False):
            return False
        while self.body.read(1024):
            pass
        return True

    def _invite(self, connection: Any) -> None:
        """If the client waits for `100 Continue`, send it when the body is read (RFC 9110, 10.1.1)."""
        if self._expected_100_continue:
            self._expected_100_continue = False
            if self.unread_bytes():
                self.body.reader = _Invited(self.body.reader, connection)

    def unread_bytes(self) -> float:
        """Bytes of the body that may still arrive; infinite if unknown."""
        reader = self.body.reader
        if isinstance(reader, _Invited):
            if reader.is_awaited:
                return inf
            reader = reader.reader
        if isinstance(reader, ChunkedReader):
            return 0 if reader.parser is None else inf
        return int(reader.length)


def peer_environ(connection: Any, client: Any) -> dict[str, Any]:
    """The entries of the WSGI environment that all requests of a connection share. `client` is the client's address."""
    return {"REMOTE_ADDR": client[0], "gunicorn.socket": connection, CLIENT: ClientConnection(connection)}
