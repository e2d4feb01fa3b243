"""Handles clients' connections: closes them without losing a response, adds TLS, detects disconnects and addresses."""

import errno
import math
import re
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Any, Final

import gevent
import gevent.ssl
from gunicorn.util import http_date

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.logs import Refusals
from cqueue.server.node.expiries import announce_certificates
from cqueue.server.node.tls import TlsFiles, reason_of
from cqueue.server.web.http import Environ
from cqueue.system.sockets import is_established

log = logs.of(__name__)

LINGER_IDLE_S_MAX: Final = 5.0
"""How long `linger` waits for more data, or for the client to close its side, in seconds."""
STALLED_S_MAX: Final = 60
"""The connection is closed when the client reads nothing of a response for this many seconds."""
_READ_BYTES: Final = 64 * 1024


def linger(connection: Any, within_s: float) -> None:
    """Shut down writing, then read and discard data until the client closes its side, for at most `within_s` seconds.

    Closing a socket with unread data sends a reset, which can discard the response before the client has read it.
    """
    with suppress(OSError, gevent.Timeout), gevent.Timeout(within_s):
        connection.shutdown(socket.SHUT_WR)
        is_open = True
        while is_open:
            with gevent.Timeout(LINGER_IDLE_S_MAX):
                is_open = bool(connection.recv(_READ_BYTES))


# -- TLS -----------------------------------------------------------------------------------------------

HANDSHAKE_S_MAX: Final = 5.0
"""Time limit for the whole handshake, in seconds."""
CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""The cipher suites allowed with TLS 1.2. All cipher suites of TLS 1.3 are acceptable."""
_RENEW_AGAIN_S: Final = 60.0
_PARTING_S_MAX: Final = 1.0
"""Seconds that a client whose handshake failed has to read the reason."""
_RECORD_BYTES_MAX: Final = 16_384
"""A read returns at most one TLS record, so a larger buffer would be allocated in vain (RFC 8446, 5.1)."""
_PLAIN: Final = "HTTP_REQUEST"
"""OpenSSL's error for a client that sends plain HTTP."""
_SPEAK_TLS: Final = (
    b"HTTP/1.1 400 Bad Request\r\nDate: %b\r\nContent-Type: text/plain\r\nContent-Length: 52\r\n"
    b"Connection: close\r\n\r\nthis port requires TLS: use https://, not http://.\r\n"
)


class TlsSocket(gevent.ssl.SSLSocket):
    """A TLS connection that can be checked for a disconnect without consuming data, and that sends a closing alert.

    may_hold_more: whether TLS may have data, or the end of the connection, although the socket is not readable.
    """

    may_hold_more = True
    _ahead = b""
    _sock: Any
    _sslobj: Any

    def peek(self) -> bytes:
        """Return the next byte without consuming it, or b"" if the client has closed its side.

        Raises:
            BlockingIOError: there is no data at the moment.
            OSError: the connection is broken.
        """
        if not self._ahead:
            self._ahead = self.receive_now(1)
        return self._ahead

    def receive_now(self, size: int) -> bytes:
        """Receive up to `size` bytes without waiting. Raises `BlockingIOError` if there are none yet."""
        if self._ahead:
            ahead, self._ahead = self._ahead, b""
            return ahead
        size = min(size, _RECORD_BYTES_MAX)
        try:
            data: bytes = self._sslobj.read(size)
        except OSError as error:
            self.may_hold_more = not isinstance(error, ssl.SSLWantReadError)
            raise _as_socket_error(error) from error
        self.may_hold_more = not 0 < len(data) < size
        return data

    def send_now(self, data: bytes | memoryview) -> int:
        """Send at most one record without waiting, and return the number of bytes sent.

        After `BlockingIOError`, OpenSSL needs all of these bytes again in the next write, which may be a short one.
        """
        try:
            return int(self._sslobj.write(data[:_RECORD_BYTES_MAX]))
        except OSError as error:
            raise _as_socket_error(error) from error

    def pending(self) -> int:
        """Bytes that can be read without waiting for the client."""
        return len(self._ahead) + int(super().pending())

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        """Receive data, as with any socket."""
        self.may_hold_more = True
        if self._ahead and buflen:
            return self.receive_now(buflen)
        with _broken_is_reset():
            return bytes(super().recv(buflen, flags))

    def recv_into(self, *args: Any, **kwargs: Any) -> int:
        """Receive data, as with any socket."""
        self.may_hold_more = True
        with _broken_is_reset():
            return int(super().recv_into(*args, **kwargs))

    def send(self, *args: Any, **kwargs: Any) -> int:
        """Send data, as with any socket."""
        with _broken_is_reset():
            return int(super().send(*args, **kwargs))

    def shutdown(self, how: int) -> None:
        """Send the TLS closing alert, and shut down one direction of the connection, or both."""
        self._send_closing_alert()
        super().shutdown(how)

    def close(self) -> None:
        """Close the connection."""
        self._send_closing_alert()
        super().close()

    def _send_closing_alert(self) -> None:
        """Send TLS's `close_notify`, without which the client must suspect that data was truncated (RFC 8446, 6.1)."""
        if self._sslobj is not None:
            # This does not block: OpenSSL raises an error instead of waiting for the client's alert.
            with suppress(OSError, ValueError):
                self._sslobj.shutdown()
            _clear_tls_errors()


def sender_of(connection: Any) -> Callable[[bytes | memoryview], int]:
    """The function that sends data without waiting, and returns the number of bytes sent."""
    # The socket below gevent's does not block.
    return connection.send_now if isinstance(connection, TlsSocket) else connection._sock.send


@contextmanager
def _broken_is_reset() -> Iterator[None]:
    try:
        yield
    except ssl.SSLError as error:
        raise _as_socket_error(error) from error
    except OSError:
        _clear_tls_errors()
        raise


def _as_socket_error(error: OSError) -> OSError:
    """Convert a TLS error to `BlockingIOError` or `ConnectionResetError`, which callers handle for any socket."""
    if isinstance(error, ssl.SSLWantReadError | ssl.SSLWantWriteError):
        return BlockingIOError()
    _clear_tls_errors()
    return ConnectionResetError(errno.ECONNRESET, reason_of(error) if isinstance(error, ssl.SSLError) else str(error))


def _clear_tls_errors() -> None:
    """Empty OpenSSL's queue of errors, which all connections of a thread share.

    With a recent OpenSSL, Python 3.14 leaves the error of a broken pipe there, and then reports it for the next healthy
    connection that has nothing to read. Python has no function for this, but it empties the queue after a bad cipher.
    """
    with suppress(ssl.SSLError):
        _unused_context().set_ciphers("none")


@cache
def _unused_context() -> ssl.SSLContext:
    return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)


class Tls:
    """The TLS configuration of the HTTP port: TLS 1.3, or 1.2 with forward secrecy and authenticated encryption.

    Certificates are loaded at the start, on SIGHUP, and when their files have changed. Open
    connections keep those they started with. `valid_until` is when the certificate in use expires.

    Raises:
        Unusable: the files are invalid. The message names the option and the file.
    """

    def __init__(self, files: TlsFiles) -> None:
        self._files = files
        self._seen = files.look()
        self._retry_s = math.inf
        self._context = self._load()
        self._refusals = Refusals("handshake", time.monotonic)

    def renew(self) -> bool:
        """Reload the certificate and key. Return False, and keep the previous ones, if the files are invalid."""
        self._seen, self._retry_s = self._files.look(), math.inf
        try:
            self._context = self._load()
        except Unusable as error:
            self._retry_s = time.monotonic() + _RENEW_AGAIN_S  # The certificate may not be valid yet.
            log.warning("tls_kept", reason=error.detail)
            return False
        return True

    def log_certificate(self) -> None:
        """Log which certificate is in use."""
        log.info("tls_loaded", cert=self._files.cert, valid_until=self.valid_until.isoformat())

    def accept(self, client: Any) -> TlsSocket:
        """Wrap a new connection in a TLS socket, without a handshake yet. `client` must not be used afterwards."""
        self._follow_files()
        return TlsSocket(client, server_side=True, do_handshake_on_connect=False, _context=self._context)

    def announce_expiries(self) -> None:
        """Announce to the status which certificates of the next connection are near their end."""
        self._follow_files()
        announce_certificates(self._expiries, time.time())

    def _follow_files(self) -> None:
        is_due = self._files.look() != self._seen or time.monotonic() >= self._retry_s
        if is_due and self.renew():
            self.log_certificate()

    def shake_hands(self, connection: TlsSocket, host: str) -> bool:
        """Perform the TLS handshake. If it fails, close the connection and return False."""
        try:
            with gevent.Timeout(
                HANDSHAKE_S_MAX, TimeoutError(f"the TLS handshake took longer than {HANDSHAKE_S_MAX:.0f} s")
            ):
                connection.do_handshake()
        except OSError as error:
            _clear_tls_errors()
            self._refuse(connection, host, error)
            return False
        return True

    def _refuse(self, connection: TlsSocket, host: str, error: OSError) -> None:
        if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError):
            self._refusals.say(host, reason_of(error))
            with suppress(OSError):
                if error.reason == _PLAIN:
                    connection._sock.send(_SPEAK_TLS % http_date().encode())
            linger(connection, _PARTING_S_MAX)
        elif isinstance(error, TimeoutError):
            self._refusals.say(host, str(error))
        # Otherwise the client closed or reset the connection: nothing to report.
        connection.close()

    def _load(self) -> ssl.SSLContext:
        from cqueue.server.node.certificates import check_serves, expiries_of  # noqa: PLC0415 - only needed with TLS

        chain = check_serves(self._files, datetime.now(UTC))
        context = gevent.ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(CIPHERS)
        context.set_alpn_protocols(["http/1.1"])
        # HTTP messages have a known length, so a missing closing alert cannot hide truncated data. Without this option
        # OpenSSL reports an error to clients whose idle connection this node closes.
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_IGNORE_UNEXPECTED_EOF
        # Connections are long-lived, so resuming sessions saves little, and it would skip the check of client
        # certificates.
        context.num_tickets = 0
        self._files.equip(context)
        self.valid_until = chain.own.not_valid_after_utc
        self._expiries = expiries_of(self._files, chain)
        return context


# -- disconnects ---------------------------------------------------------------------------------------

_READABLE: Final = 1
_PEEK: Final = socket.MSG_PEEK | socket.MSG_DONTWAIT
CLIENT: Final = "cqueue.client"
"""Key in the WSGI environment for the client's connection. cqueue's own server sets it; see `client_of`."""


class ClientConnection:
    """The connection of a client. It detects a disconnect, so that no job is handed out to a client that has left.

    A client counts as gone when its connection was closed or reset. One that shuts down only its sending side looks the
    same, and counts as gone too: HTTP clients do not do that. Over TLS, readable data on the socket may be just a
    protocol message such as the closing alert, so the TLS layer is asked instead.

    caller: the `Principal` of the client's last request, if the node authenticates callers.
    rests_until_s: the monotonic time before which an overloaded node has asked the client not to retry.
    wanted: the queues of the client's last dequeue. It is set only if there are several clusters.
    connection: gevent's socket, or None if the server provides none. The client then always counts as connected.
    """

    __slots__ = ("_connection", "_is_tls", "_socket", "caller", "rests_until_s", "wanted")

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.caller: Any = None
        self.rests_until_s = 0.0
        self.wanted: tuple[str, ...] = ()
        self._is_tls = isinstance(connection, TlsSocket)
        # The socket below gevent's, which can be read without blocking a greenlet.
        self._socket: Any = connection and connection._sock

    def is_there(self) -> bool:
        """Whether the client is still connected."""
        if self._socket is None:
            return True
        try:
            if not self._is_tls and is_established(self._socket):
                # There is usually nothing to read, and a peek takes three times as long to find that out.
                return True
            return bool(self._peek())
        except BlockingIOError:
            return True
        except OSError:
            return False

    def give_up_after(self, seconds: float | None) -> None:
        """Make writes fail when the client has read nothing for this many seconds. None removes the timeout."""
        if self._connection is not None:
            self._connection.settimeout(seconds)

    def watch(self, on_left: Callable[[], None]) -> Any:
        """Call `on_left` in the event loop when the client disconnects. Return a watcher to `close()`, or None.

        The result is None if there is no socket to watch. A client that sends its next request meanwhile counts as
        connected, and is no longer watched.
        """
        if self._socket is None:
            return None
        watcher = gevent.get_hub().loop.io(self._socket.fileno(), _READABLE)

        def check() -> None:
            try:
                data = self._peek()
            except BlockingIOError:
                # Part of a TLS record, or one without application data.
                return
            except OSError:
                data = b""
            watcher.stop()
            if not data:
                on_left()

        watcher.start(check)
        return watcher

    def _peek(self) -> bytes:
        """Return the client's next byte without consuming it, or b"" if the client has disconnected."""
        if self._is_tls:
            return bytes(self._connection.peek())
        return bytes(self._socket.recv(1, _PEEK))


class RemoteClient(ClientConnection):
    """Stands in for the client of an internal request. It has no socket, and is connected until `leave` is called."""

    __slots__ = ("_is_there", "_on_left")

    def __init__(self) -> None:
        super().__init__(None)
        self._is_there = True
        self._on_left: Callable[[], None] | None = None

    def is_there(self) -> bool:
        """Whether `leave` has not been called yet."""
        return self._is_there

    def watch(self, on_left: Callable[[], None]) -> Any:
        """Call `on_left` when `leave` is called, or now if it was. Return this object, whose `close` ends the watch."""
        self._on_left = on_left
        if not self._is_there:
            on_left()
        return self

    def close(self) -> None:
        """Stop watching for a disconnect, because the client's request is answered."""
        self._on_left = None

    def leave(self) -> None:
        """Mark the client as disconnected, which ends the wait of its pending request."""
        self._is_there = False
        if self._on_left is not None:
            self._on_left()


def client_of(environ: Environ) -> ClientConnection:
    """The connection of the client that sent a request."""
    client: ClientConnection | None = environ.get(CLIENT)
    return ClientConnection(environ.get("gunicorn.socket")) if client is None else client


# -- addresses -----------------------------------------------------------------------------------------

Address = IPv4Address | IPv6Address
Networks = Iterable[IPv4Network | IPv6Network]

PEER: Final = "cqueue.peer"
"""Key in the WSGI environment for the direct peer's address, which may be a proxy's. Set by `set_client_address`."""
_PAIR: Final = re.compile(r"""\s*(?:([\w!#$%&'*+.^`|~-]+)=("(?:[^"\\]|\\.)*"|[^\s",;]*))?\s*([;,]|\Z)""", re.ASCII)
"""Matches one (name, value, separator) of the header `Forwarded`. A comma ends the entry of one proxy (RFC 7239, 4)."""


def set_client_address(environ: Environ, proxies: Networks) -> None:
    """Set `REMOTE_ADDR` to the address of the original client, as far as trusted proxies report it.

    Any client can send `X-Forwarded-For`. So the header counts only on connections from a proxy in `--trusted-proxies`,
    and is read from its end: each proxy appends the address that connected to it. Reading stops at the first address
    that is not a trusted proxy, because that client wrote everything before it. Without that header, `Forwarded` (RFC
    7239) is read in the same way.
    """
    known = environ[PEER] = environ.get("REMOTE_ADDR", "")
    address = parse_address(known)
    listed = environ.get("HTTP_X_FORWARDED_FOR")
    hops = _clients_in(environ.get("HTTP_FORWARDED", "")) if listed is None else listed.split(",")
    for reported in reversed(hops):
        if address is None or not is_in_networks(address, proxies):
            break
        address = parse_address(reported.strip())
        known = known if address is None else str(address)
    environ["REMOTE_ADDR"] = known


def is_in_networks(address: Address, networks: Networks) -> bool:
    """Whether the address is in one of the networks."""
    return any(address in network for network in networks)


def parse_address(text: str) -> Address | None:
    """Parse an IP address with or without a port. Return None for any other text, such as `unknown`.

    An IPv4-mapped IPv6 address (`::ffff:10.0.0.1`) becomes the IPv4 address.
    """
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        address = ip_address(text)
    except ValueError:
        return None
    return (address.ipv4_mapped if isinstance(address, IPv6Address) else None) or address


def forwarded_origin(environ: Environ) -> tuple[str, str]:
    """The scheme and host that the client used to reach the first proxy. Each is "" if the proxy does not report it.

    Call this only for requests whose direct peer (`PEER`) is a trusted proxy.
    """
    scheme, host = (environ.get(f"HTTP_X_FORWARDED_{name}", "") for name in ("PROTO", "HOST"))
    if not scheme and not host:
        pairs = _PAIR.findall(environ.get("HTTP_FORWARDED", "").partition(",")[0])
        told = {name.lower(): value.strip('"') for name, value, _ in pairs}
        scheme, host = told.get("proto", ""), told.get("host", "")
    return scheme.partition(",")[0].strip().lower(), host.partition(",")[0].strip()


def _clients_in(forwarded: str) -> list[str]:
    """The `for` addresses of a `Forwarded` header, one for each proxy.

    The list is empty if the header is malformed, because a client may have sent a part that hides the rest.
    """
    found: list[str] = []
    client, at = "", 0
    while pair := _PAIR.match(forwarded, at):
        name, value, end = pair.groups("")
        if name.lower() == "for":
            client = value.strip('"')
        if end != ";":
            found.append(client)
            client = ""
        if not end:
            return found
        at = pair.end()
    return []
