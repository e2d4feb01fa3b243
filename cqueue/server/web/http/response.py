"""Defines `Answer`, the HTTP response that handlers return, converts Flask's responses to it, and writes it out."""

import errno
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, Self

from gunicorn.util import http_date
from gunicorn.workers.base_async import ALREADY_HANDLED

from cqueue import logs
from cqueue.errors import OutcomeUnknown, Unavailable
from cqueue.server.node.spool import SMALL_BYTES, Spooled, SpooledParts
from cqueue.server.web.http import Environ, problems
from cqueue.server.web.http.connection import sender_of
from cqueue.server.web.http.problems import Problem

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse
    from flask import Response
    from werkzeug.wsgi import ClosingIterator

log = logs.of(__name__)

lines_of_all: Final = ["X-Content-Type-Options: nosniff\r\n"]
"""The header lines that every response has, each with its line ending."""
_NO_CONTENT: Final = 204
STATUS_LINES: Final = {status.value: f"{status.value} {status.phrase.upper()}" for status in HTTPStatus}


class Answer:
    """An HTTP response, which can also be called as a WSGI application.

    lines: the header lines as one string, ready to be sent.
    parts: the pieces of a streamed response, which follow `body`, or None if the response is not streamed.
    on_lost: called when the response could not be written completely.

    Args:
        status: the HTTP status. A response with 204 has no body and no content type.
        body: gets a newline appended, so that a shell prompt after `curl` starts on its own line.
        index: the log index that the response reflects, or None if the replica was not asked.
    """

    __slots__ = ("body", "lines", "on_lost", "parts", "status")

    def __init__(
        self,
        status: int,
        body: bytes,
        index: int | None = None,
        headers: Iterable[tuple[str, str]] = (),
        content_type: str = "application/json",
        *,
        on_lost: Callable[[], None] | None = None,
    ) -> None:
        self.on_lost = on_lost
        self.parts: ClosingIterator | SpooledParts | None = None
        self.status = STATUS_LINES[status]
        lines = "" if index is None else f"X-Cqueue-Index: {index}\r\n"
        for name, text in headers:
            lines = f"{lines}{name}: {text}\r\n"
        if status != _NO_CONTENT:
            body += b"\n"
            lines = f"{lines}Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n"
        self.lines, self.body = lines, body

    @classmethod
    def of(cls, response: Response, environ: Environ) -> Self:
        """Convert a Flask response to an `Answer`. A stream stays a stream, and any other body is read into memory."""
        parts, status, headers = response.get_wsgi_response(environ | {"REQUEST_METHOD": "GET"})
        answer = cls.made(status, "", b"", headers)
        if response.is_streamed and not response.direct_passthrough:  # files are not streams
            answer.parts = parts  # type: ignore[assignment] # it is one
        else:
            answer.body = b"".join(parts)
            response.close()
        return answer

    @classmethod
    def made(cls, status: str, lines: str, body: bytes, headers: Iterable[tuple[str, str]] = ()) -> Self:
        """Build a response from a status line, formatted header `lines`, further `headers`, and the exact body."""
        answer = cls.__new__(cls)
        answer.on_lost = answer.parts = None
        answer.status, answer.lines, answer.body = status, lines, body
        answer.add_headers(headers)
        return answer

    @classmethod
    def refusing(cls, problem: Problem, path: str, request_id: str) -> Self:
        """Build the error response for a problem. `path` is the request's decoded path."""
        status, headers, body = problems.render(problem, path, request_id)
        return cls.made(STATUS_LINES[status], "", body, [*headers, ("Content-Length", str(len(body)))])

    def add_headers(self, headers: Iterable[tuple[str, str]]) -> None:
        """Add headers to the response."""
        self.lines += "".join([f"{name}: {text}\r\n" for name, text in headers])

    def stream(self, parts: ClosingIterator | SpooledParts, size: int) -> None:
        """Replace the body by pieces that have `size` bytes together."""
        self.lines = self.lines.replace(f"Content-Length: {len(self.body)}\r\n", f"Content-Length: {size}\r\n")
        self.body, self.parts = b"", parts

    def read(self) -> bytes:
        """The whole body, also if it is in pieces. The response can still be sent afterwards.

        Raises:
            OutcomeUnknown: the pieces cannot be had.
        """
        if self.parts is None:
            return self.body
        if not isinstance(self.parts, SpooledParts):
            try:
                self.parts = SpooledParts(self.parts)
            except (OSError, Unavailable, Problem) as error:
                if self.on_lost is not None:
                    self.on_lost()
                why = "this node has lost its connection, or has no memory or disk space for the large response"
                raise OutcomeUnknown(f"the request may or may not have taken effect: {why}") from error
        return self.parts.read()

    def drop_body(self) -> None:
        """Leave only the head, for a request with the method HEAD."""
        self.body = b""
        if self.parts is not None:
            self.parts.close()
            self.parts = None

    @property
    def headers(self) -> list[tuple[str, str]]:
        """The headers of this response as (name, value) pairs."""
        pairs = [line.partition(": ") for line in self.lines.split("\r\n")[:-1]]
        return [(name, text) for name, _, text in pairs]

    def __call__(self, _environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        """Send this response through a WSGI server."""
        start_response(self.status, self.headers)
        return self._written() if self.parts is None or self.on_lost else self.parts

    def _written(self) -> Iterator[bytes]:
        try:
            yield from self.parts or (self.body,)
        except GeneratorExit:
            # The server asks for the next part once this one is written. Here it gave up instead.
            if self.on_lost is not None:
                self.on_lost()
            raise


class TakenOver(Answer):
    """An answer that takes over the connection, as a WebSocket does. `serve` uses the connection until it ends."""

    __slots__ = ("serve",)

    def __init__(self, serve: Callable[[], None]) -> None:
        self.serve = serve
        self.on_lost = self.parts = None
        self.status, self.lines, self.body = STATUS_LINES[101], "", b""

    def __call__(self, _environ: Environ, _start_response: StartResponse) -> Iterable[bytes]:
        """Run `serve` until the connection ends, and tell the WSGI server that the request is already answered."""
        self.serve()
        return ALREADY_HANDLED  # type: ignore[no-any-return] # a marker that gunicorn recognises


def take_bytes(answer: Answer, *, closes: bool, version: str = "HTTP/1.1") -> bytes:
    """Serialize a response without its streamed parts, and remove its body. `closes` announces the connection's end."""
    body, answer.body = answer.body, b""
    lines = _first_lines(version, answer.status, "close" if closes else "keep-alive", int(time.time()))
    return f"{lines}{answer.lines}\r\n".encode("latin-1") + body


def write(connection: Any, answer: Answer, *, closes: bool, version: str = "HTTP/1.1") -> bool:
    """Write a response, and return whether the connection has to be closed. With `closes`, it always has to be."""
    if isinstance(answer, TakenOver):
        answer.serve()
        return True
    if answer.parts is None:
        write_rest(connection, answer, begin_writing(connection, take_bytes(answer, closes=closes, version=version)))
        return closes
    is_chunked = False
    if "Content-Length: " not in answer.lines:
        is_chunked = version == "HTTP/1.1"
        closes = closes or not is_chunked
        answer.lines += "Transfer-Encoding: chunked\r\n" if is_chunked else ""
    parts = filter(None, answer.parts)
    is_written = False
    try:
        _send(connection, take_bytes(answer, closes=closes, version=version))
        # With `map`, no variable keeps a part in memory while its rest waits in the spool.
        for rest in map(partial(begin_writing, connection), map(_chunk_of, parts) if is_chunked else parts):
            _send_rest(connection, rest)
            del rest  # The next part may be long in coming.
        if is_chunked:
            _send(connection, b"0\r\n\r\n")
        is_written = True
    except OSError:
        raise
    except (Problem, Unavailable) as error:
        log.warning("response_cut_off", why=error.detail)
        return True
    except Exception:
        # The status is sent already. Closing the connection is the only way to show that the response is incomplete.
        log.exception("request_failed")
        return True
    finally:
        answer.parts.close()
        if not is_written and answer.on_lost is not None:
            answer.on_lost()
    return closes


def write_rest(connection: Any, answer: Answer, rest: Spooled | None) -> None:
    """Write the unsent bytes of `answer`. If that fails, call the answer's `on_lost` and raise the error."""
    try:
        _send_rest(connection, rest)
    except BaseException:
        if answer.on_lost is not None:
            answer.on_lost()
        raise


def _chunk_of(part: bytes) -> bytes:
    return b"%X\r\n%b\r\n" % (len(part), part)


def begin_writing(connection: Any, data: bytes, sent: int = 0) -> Spooled | None:
    """Send what the socket takes now, and move the rest to the spool. If the socket is broken, the rest will fail."""
    send, view = sender_of(connection), memoryview(data)
    with suppress(OSError):
        while sent < len(data):  # TLS takes one record at a time.
            sent += send(view[sent:])
    return Spooled(data[sent:]) if sent < len(data) else None


def _send_rest(connection: Any, rest: Spooled | None) -> None:
    if rest is None:
        return
    if rest.is_excess and rest.size > SMALL_BYTES:
        log.warning(
            "response_cut_off", why="the client reads slowly, and neither memory nor disk has space for the rest"
        )
        raise ConnectionResetError(errno.ECONNRESET, "the spool is full")
    for piece in rest.pieces():
        _send(connection, piece)


@lru_cache(maxsize=64)
def _first_lines(version: str, status: str, connection: str, _now_s: int) -> str:
    """The status line and the common headers of a response. `_now_s` renews the cached `Date` each second."""
    return f"{version} {status}\r\n{''.join(lines_of_all)}Date: {http_date()}\r\nConnection: {connection}\r\n"


def _send(connection: Any, data: bytes) -> None:
    # Try `send` first: gevent's `sendall` queries the socket's buffer size on every call.
    sent = connection.send(data)
    if sent < len(data):
        connection.sendall(memoryview(data)[sent:])
