"""HTTP/1.1 as both clients speak it: the bytes of a request, and a reader of responses. Does no I/O.

`blocking_http` and `async_http` own the sockets. A connection carries one request at a time, and is kept for the next.
httptools, which wraps the parser of Node.js, is imported with the first connection.
"""

import zlib
from base64 import b64encode
from collections.abc import Iterator, Mapping
from functools import lru_cache, partial
from operator import setitem
from typing import Any, Final, NamedTuple, NoReturn
from urllib.parse import unquote, urlsplit

import msgspec

from cqueue import __version__
from cqueue.client.transport.sends import Lost, Response, Send

IDLE_S_MAX: Final = 30.0
"""A connection that was idle for longer is not used again, because a proxy may close it just as a request arrives."""
HEAD_BYTES_MAX: Final = 1024 * 1024
"""The limit for the headers of a response. A server that sends more is not a cqueue node."""
CLOSED: Final = "the connection was closed"
INHERITED: Final = "the connection was opened by another process"
SILENT: Final = "timed out"
PIECE_BYTES: Final = 65_536
"""How many bytes are read or written at a time. A request's timeout applies to each such piece."""

_FINAL_STATUS_MIN: Final = 200
_WITHOUT_BODY: Final = frozenset(("GET", "DELETE"))
_ANY_ZLIB_HEADER: Final = 47
"""Makes zlib read both `gzip` and `deflate`."""


class Address(NamedTuple):
    """The parsed URL of a node.

    `lines` has the header lines that every request to the node carries. `login` is the `Authorization` line for a user
    name and password in the URL, or empty.
    """

    host: str
    port: int
    is_tls: bool
    lines: str
    login: str


@lru_cache(1_000)
def address_of(node: str) -> Address:
    """Split the URL of a node.

    Raises:
        ValueError: its host or its port is invalid.
    """
    url = urlsplit(node)
    is_tls, host = url.scheme == "https", url.hostname or ""
    named = url.netloc.rpartition("@")[2]
    # Compression costs more time than it saves near the nodes.
    lines = f"Host: {named if named.isascii() else named.encode('idna').decode()}\r\n"
    lines += f"User-Agent: cqueue/{__version__}\r\nAccept-Encoding: identity\r\n"
    secret = b64encode(f"{unquote(url.username or '')}:{unquote(url.password or '')}".encode()).decode()
    login = f"Authorization: Basic {secret}\r\n" if url.username else ""
    return Address(host, url.port or (443 if is_tls else 80), is_tls, lines, login)


def encode_request(request: Send, address: Address) -> bytes:
    """The bytes of a request. Headers are sent as UTF-8.

    Raises:
        ValueError: a header has a line break, with which it would become several headers.
    """
    method, headers, body = request.method, request.headers, request.body
    own = ""
    for name, value in headers.items():
        text = f"{name}: {value}"
        if "\n" in text or "\r" in text:
            del own, text  # An error tracker would show the token in these variables.
            raise ValueError(
                f"the header {name} contains a line break: check the token, the consumer name and the idempotency key"
            )
        own += f"{text}\r\n"
    if body is not None or method not in _WITHOUT_BODY:
        own += f"Content-Length: {len(body or b'')}\r\n"
    login = "" if "Authorization" in headers else address.login
    head = f"{method} {request.target} HTTP/1.1\r\n{address.lines}{login}{own}\r\n"
    # The node refuses a header with a surrogate. An error of the encoding would show the token.
    return head.encode("utf-8", "surrogatepass") + (body or b"")


@lru_cache(32)
def _lower_names(*names: bytes) -> dict[str, bytes]:
    """The names of a response's headers by their lower case. Cached, because a node sends few different sets."""
    return {name.decode("latin-1").lower(): name for name in names}


class _Headers(Mapping[str, str]):
    """The headers of a response, by their names in lower case. A value is decoded when it is read, as few are."""

    __slots__ = ("_lines", "_names")

    def __init__(self, lines: dict[bytes, bytes]) -> None:
        self._lines, self._names = lines, _lower_names(*lines)

    def get(self, name: str, default: Any = None) -> Any:
        return self[name] if name in self._names else default

    def __getitem__(self, name: str) -> str:
        return self._lines[self._names[name]].decode("latin-1").strip()

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


class Responses:
    """Parses the HTTP responses of one connection. httptools calls the methods that begin with `on_`.

    status: the HTTP status, or 0 until all headers have arrived.
    is_over: whether the response is complete or has failed; `failure` then says why it failed.
    is_reusable: whether the connection can carry another request.
    """

    __slots__ = (
        "_callback_error",
        "_errors",
        "_head_bytes",
        "_inflate",
        "_is_rejected",
        "_is_timeout",
        "_lines",
        "_parser",
        "_parts",
        "failure",
        "headers",
        "is_over",
        "is_reusable",
        "on_header",
        "status",
    )

    def __init__(self) -> None:
        import httptools  # noqa: PLC0415 - loaded only with the first connection

        self._lines: dict[bytes, bytes] = {}
        self.on_header = partial(setitem, self._lines)  # quicker than the method
        self._parser = httptools.HttpResponseParser(self)
        self._errors = httptools.HttpParserError, httptools.HttpParserUpgrade
        self._callback_error = httptools.HttpParserCallbackError
        self._is_rejected = False
        self.begin()

    def begin(self) -> None:
        """Expect the response to a new request."""
        self.status = self._head_bytes = 0
        self.headers: Mapping[str, str] = {}
        self._lines.clear()  # a chunked body may be followed by further headers
        self._parts: list[bytes] = []
        self._inflate: Any = None
        self.failure: str | None = None
        self.is_over = self.is_reusable = self._is_timeout = False

    def feed(self, data: bytes) -> None:
        """Parse received bytes. Empty `data` means that the server has closed the connection."""
        if not data:
            # A body without a length ends with its connection. Only JSON shows whether such a body is complete.
            has_length = "content-length" in self.headers or "transfer-encoding" in self.headers
            self.end(None if self.status and not has_length and not self._is_cut_json() else CLOSED)
            return
        try:
            self._parser.feed_data(data)
        except self._callback_error as error:
            if not self._is_rejected:
                # httptools has wrapped an interruption, such as Ctrl-C or a time limit. If the caller is inside an
                # `except` block, Python has replaced the context with the exception of that block.
                raise error.__context__ or error from None
        except self._errors as error:
            self.end(f"the response is not HTTP: {error}")
        if not self.status:
            self._head_bytes += len(data)
            if self._head_bytes > HEAD_BYTES_MAX:
                self.end("the response headers are too long")

    def _is_cut_json(self) -> bool:
        if "json" in self.headers.get("content-type", ""):
            try:
                msgspec.json.decode(b"".join(self._parts), type=msgspec.Raw)
            except msgspec.DecodeError:
                return True
        return False

    def end(self, failure: str | None, *, is_timeout: bool = False) -> None:
        """Mark the connection as unusable, and record `failure` unless the response was already complete."""
        if not self.is_over:
            self.failure, self._is_timeout = failure, is_timeout
        self.is_over, self.is_reusable = True, False

    def take_body(self) -> bytes:
        """The bytes of the body that have arrived since the last call."""
        parts, self._parts = self._parts, []
        return b"".join(parts)

    def reply(self) -> Response | Lost:
        """Return the complete `Response`, or `Lost` if it failed. Call this method once `is_over` is true."""
        if self.failure is None:
            return Response(self.status, self.headers, self.take_body())
        return Lost(self.failure, self._is_timeout)

    def _reject(self, why: str) -> NoReturn:
        """End a bad response from inside a callback. Only an exception stops the parser."""
        self.end(f"the response is not HTTP: {why}")
        self._is_rejected = True
        raise ValueError(why)

    def on_message_begin(self) -> None:
        """Reject a second response to one request, which would be mistaken for the response to the next request."""
        if self.is_over:
            self._reject("the server sent a second response to one request")

    def on_headers_complete(self) -> None:
        """Record the status and headers, unless they belong to an interim response such as 103 Early Hints."""
        status = self._parser.get_status_code()
        if status < _FINAL_STATUS_MIN:
            self._lines.clear()
            return
        self.status = status
        self.headers = _Headers(self._lines.copy())
        if self.headers.get("content-encoding") in {"gzip", "deflate"}:  # a proxy may compress without being asked
            self._inflate = zlib.decompressobj(_ANY_ZLIB_HEADER).decompress

    def on_body(self, part: bytes) -> None:
        """Keep a part of the body."""
        try:
            self._parts.append(part if self._inflate is None else self._inflate(part))
        except zlib.error as error:
            self._reject(str(error))

    def on_message_complete(self) -> None:
        """End the response, unless it was an interim one."""
        if self.status:
            self.is_over, self.is_reusable = True, self._parser.should_keep_alive()
