"""Sends requests to the nodes of other clusters as any client does: over HTTP, on keep-alive connections.

A request with a streamed response, such as events, gets a connection of its own, which is piped to the client's.
"""

import re
import ssl
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import lru_cache
from socket import SHUT_RDWR, SHUT_WR
from typing import Any, Final
from urllib.parse import urlsplit

import gevent
import msgspec
from gevent import socket
from werkzeug.wsgi import ClosingIterator

from cqueue import logs
from cqueue.errors import OutcomeUnknown, Unavailable
from cqueue.server.node.config import Settings
from cqueue.server.node.ipc import OPERATE
from cqueue.server.node.tls import TlsFiles
from cqueue.server.web.clusters.queues import Marks, News
from cqueue.server.web.http import Environ
from cqueue.server.web.http.connection import STALLED_S_MAX, ClientConnection, TlsSocket
from cqueue.server.web.http.problems import path_of
from cqueue.server.web.http.request_body import BODY
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.link import ReplicaLink, WaitingClients
from cqueue.system.sockets import is_established

log = logs.of(__name__)

SILENT_S_MAX: Final = 2.0
"""A node that sends no report for this many seconds counts as down: its requests fail, and it gets no new ones."""
RECONNECT_S: Final = 0.1
IDLE_S_MAX: Final = 5.0
"""Seconds that an idle connection is kept for the next request, which is less than any node keeps it open."""

FORWARDED: Final = "HTTP_CQUEUE_FORWARDED"
"""WSGI key of the header `Cqueue-Forwarded`: the request must not be forwarded again. Its three values follow."""
HERE: Final = "1"
"""A router sent the request to this cluster, which answers it whatever queues or jobs it names."""
CHOSEN: Final = "chosen"
"""The caller chose this cluster with `?cluster=`. A request that belongs to another cluster is refused."""
REPEATED: Final = "repeated"
"""The cluster only repeats the answer stored under a dequeue's `Idempotency-Key`, and hands out no new jobs."""

ENDLESS: Final = frozenset(("/events", "/stream", "/cluster/backup"))
"""Paths whose responses are streamed."""
_UNSENT: Final = frozenset(
    ("HTTP_CONNECTION", "HTTP_CONTENT_ENCODING", "HTTP_EXPECT", "HTTP_TRANSFER_ENCODING", "CONTENT_LENGTH")
) | {FORWARDED, "HTTP_FORWARDED", "HTTP_X_FORWARDED_FOR"}
_OF_CLIENT: Final = frozenset(("HTTP_ACCEPT_ENCODING", "HTTP_ORIGIN", "HTTP_SEC_FETCH_SITE"))
"""Request headers that are not forwarded, except in a tunnel, because this node handles compression and CORS itself."""
_READ_BYTES: Final = 65_536
_PORTS: Final = {"http": 80, "https": 443}
_OF_LOG: Final = re.compile(r"(?:^|&)(?:min_index|consistency)=[^&]*")
_decode_news: Final = msgspec.json.Decoder(News).decode


class Certificates:
    """Makes the TLS context for connections to other clusters, and a new one when the certificate was renewed."""

    def __init__(self, settings: Settings) -> None:
        self._files = TlsFiles.of_http(settings) if settings.tls_cert else None
        self._seen: Any = None
        self._context = ssl.create_default_context()

    def context(self) -> ssl.SSLContext:
        """Return the current TLS context. While renewed files cannot be loaded, the previous context stays in use."""
        if self._files is not None and (seen := self._files.look()) != self._seen:
            context = ssl.create_default_context()
            with suppress(OSError):
                context.load_cert_chain(self._files.cert, self._files.key)  # for nodes with --tls-client-ca
                self._context, self._seen = context, seen
        return self._context


class NodeLink:
    """The HTTP connections to one node of another cluster.

    The node counts as reachable as long as it streams its periodic reports (`News`) on one of the connections.

    why_not: why the node cannot be reached, or "" if it can.
    address: the node's IP address.
    clients: the clients of the requests in flight, by the file descriptors of the requests' connections.
    _idle: the connections without a request, each with the time until which it is kept.

    Args:
        url: the node's origin.
        cluster: the cluster to which the node must belong.
        digest: the hash of this node's `--clusters` file, which is compared with the other node's hash.
        on_marks: called with `marks` and `later` of each report, and with None for `marks` when the node is lost.
    """

    def __init__(
        self,
        url: str,
        cluster: str,
        digest: str,
        certificates: Certificates,
        on_marks: Callable[[Marks | None, Marks], None],
    ) -> None:
        self.url, self._cluster, self._digest, self._certificates = url, cluster, digest, certificates
        self._on_marks = on_marks
        self.why_not, self.address = "not connected yet", ""
        self.has_same_file = True
        self._idle: deque[tuple[Any, float]] = deque()
        self._asked: dict[int, Any] = {}
        self.clients = WaitingClients(gevent.get_hub().loop, self.stop)
        self._is_draining = False
        gevent.spawn(self._follow)

    @property
    def is_open(self) -> bool:
        """Whether the node can be reached."""
        return not self.why_not

    def ask(self, request: bytes, client: ClientConnection) -> Answer:
        """Send a request, and wait for its answer. A large body stays at the other node until it is read.

        Raises:
            Unavailable: there is no connection, and nothing was done.
            OutcomeUnknown: the connection broke while the request was in flight.
        """
        try:
            connection = self._kept() or self.connect()
        except OSError as error:
            raise Unavailable(str(error), code="not_ready") from error
        number = connection.fileno()
        self._asked[number] = connection
        try:
            connection.sendall(request)
            self.clients.add(number, OPERATE, client)
            if self._is_draining:
                self.stop(number)
            answer, missing_bytes, is_kept = _read_answer(connection)
        except BaseException as error:
            connection.close()
            if isinstance(error, OSError):
                raise OutcomeUnknown(f"the request may or may not have taken effect: {error}") from error
            raise
        finally:
            del self._asked[number]
            self.clients.remove(number)
        if missing_bytes > 0:
            pieces = self._pieces_of(connection, answer.body, missing_bytes, is_kept=is_kept)
            answer.body, answer.parts = b"", ClosingIterator(pieces)
        else:
            self._put_back(connection, is_kept=is_kept)
        return answer

    def _pieces_of(self, connection: Any, piece: bytes, missing_bytes: int, *, is_kept: bool) -> Iterator[bytes]:
        """Yield the first piece of a large body, and then receive the rest as fast as the caller takes it."""
        connection.settimeout(STALLED_S_MAX)
        try:
            yield piece
            while missing_bytes > 0:
                piece = _receive(connection)
                missing_bytes -= len(piece)
                yield piece
            connection.settimeout(None)
        except BaseException:
            connection.close()
            raise
        self._put_back(connection, is_kept=is_kept)

    def _put_back(self, connection: Any, *, is_kept: bool) -> None:
        if is_kept:
            self._idle.append((connection, time.monotonic() + IDLE_S_MAX))
        else:
            connection.close()

    def _kept(self) -> Any:
        """Take an idle connection that neither end has closed, or return None if there is none."""
        while self._idle:
            connection, _ = self._idle.pop()
            if is_established(connection._sock):
                return connection
            connection.close()
        return None

    def stop(self, number: int) -> None:
        """End the wait of the request on the connection with the descriptor `number`, by closing the sending side.

        The other node concludes that its client has left: it answers at once, and releases jobs that it has not sent.
        """
        self._shut(number, SHUT_WR)

    def _shut(self, number: int, how: int) -> None:
        with suppress(OSError):
            self._asked[number]._sock.shutdown(how)  # the TLS socket's `shutdown` would end both directions

    def connect(self) -> Any:
        """Open another connection to the node.

        Raises:
            OSError: the node cannot be reached, or the TLS handshake failed.
        """
        url = urlsplit(self.url)
        address = url.hostname, url.port or _PORTS[url.scheme]
        connection = socket.create_connection(address, timeout=SILENT_S_MAX)
        self.address = connection.getpeername()[0]
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if url.scheme == "https":
                connection = TlsSocket(connection, server_hostname=url.hostname, _context=self._certificates.context())
            connection.settimeout(None)
        except BaseException:
            connection.close()
            raise
        return connection

    def drain(self) -> None:
        """Begin the shutdown: make the other node answer all waiting requests now, and all later requests at once."""
        self._is_draining = True
        for number, _, _ in self.clients.waiting():
            self.stop(number)

    def _follow(self) -> None:
        """Read the node's stream of reports forever, reconnecting when it ends, and note if the node is down."""
        while True:
            try:
                with closing(self.connect()) as connection:
                    self._read_news(connection)
            except OSError as error:
                if str(error) != self.why_not:
                    self.why_not = str(error)
                    log.warning("cluster_unreachable", cluster=self._cluster, node=self.url, why=self.why_not)
                    self._on_marks(None, frozenset())
                if isinstance(error, TimeoutError):
                    for number in self._asked:
                        self._shut(number, SHUT_RDWR)
            gevent.sleep(RECONNECT_S)

    def _read_news(self, connection: Any) -> None:
        """Request the node's stream of periodic reports, and process each report until the node ends the stream."""
        connection.settimeout(SILENT_S_MAX)
        connection.sendall(
            f"GET /livez HTTP/1.0\r\nHost: {urlsplit(self.url).netloc}\r\nCqueue-Forwarded: 1\r\n\r\n".encode()
        )
        data = b""
        while more := connection.recv(_READ_BYTES):
            *lines, data = (data + more).split(b"\n")
            for line in lines:
                if line.startswith(b'{"cluster"'):
                    self._learn(_decode_news(line))
        if not self.is_open:
            raise ConnectionRefusedError("the remote node is not part of a multi-cluster setup")

    def _learn(self, news: News) -> None:
        if news.cluster != self._cluster:
            raise ConnectionRefusedError(f"the remote node is in the cluster {news.cluster}, not in {self._cluster}")
        if not self.is_open:
            self.why_not = ""
            log.debug("cluster_connected", node=self.url)
        if news.digest != self._digest and self.has_same_file:
            log.warning("clusters_differ", cluster=self._cluster, node=self.url)
        self.has_same_file = news.digest == self._digest
        self._on_marks(news.marks, news.later)
        while self._idle and self._idle[0][1] < time.monotonic():
            self._idle.popleft()[0].close()


def _read_answer(connection: Any) -> tuple[Answer, int, bool]:
    """Read an HTTP response, but only the beginning of a large body.

    Returns the response, the size of the unread rest, and whether the connection can be used for the next request.
    """
    data = b""
    while b"\r\n\r\n" not in data:
        data += _receive(connection)
    head, _, body = data.partition(b"\r\n\r\n")
    # This node adds the first headers, up to `Connection`, itself.
    first, _, rest = f"{head.decode('latin-1')}\r\n".partition("Connection: ")
    connected, _, lines = rest.partition("\r\n")
    size = int(lines.partition("Content-Length: ")[2].partition("\r\n")[0] or 0)
    while len(body) < size <= _READ_BYTES:
        body += _receive(connection)
    status = first.partition("\r\n")[0].removeprefix("HTTP/1.1 ")
    return Answer.made(status, lines, body), size - len(body), connected != "close"


def _receive(connection: Any) -> bytes:
    data: bytes = connection.recv(_READ_BYTES)
    if not data:
        raise ConnectionResetError("the node closed the connection or timed out")
    return data


def request_of(environ: Environ, connection: str = "keep-alive") -> bytes:
    """Serialize a request for another cluster. HEAD is sent as GET, and this node drops the body of the answer.

    connection: the value of the header `Connection`. With "keep-alive", this node compresses the answer and adds CORS
        headers itself, so the request headers for these are left out.
    """
    body: bytes = environ.get(BODY, b"")
    query, is_completed = environ["QUERY_STRING"], connection == "keep-alive"
    if "min_index" in query:  # an index of this cluster's log: ask the other cluster for a linearizable read instead
        query = _OF_LOG.sub("", query).removeprefix("&")
    lines = "".join(
        [f"{header}{text}\r\n" for name, text in environ.items() if (header := _header(name, is_completed))]
    )
    return (
        f"{environ['REQUEST_METHOD'].replace('HEAD', 'GET')} {path_of(environ)}{query and '?'}{query} HTTP/1.1\r\n"
        f"{lines}Connection: {connection}\r\nCqueue-Forwarded: {environ.get(FORWARDED, HERE)}\r\n"
        f"X-Forwarded-For: {environ.get('REMOTE_ADDR', '')}\r\nContent-Length: {len(body)}\r\n\r\n"
    ).encode("latin-1") + body


@lru_cache(maxsize=1024)
def _header(name: str, is_completed: bool) -> str:  # noqa: FBT001 - the cache is faster with positional arguments
    """Turn a key of the WSGI environment into the start of a header line, `NAME: `, or "" if it is not forwarded."""
    is_left_out = name in _UNSENT or (is_completed and name in _OF_CLIENT)
    if is_left_out or not name.startswith(("HTTP_", "CONTENT_")):
        return ""
    return f"{name.removeprefix('HTTP_').replace('_', '-')}: "


def tunnel(environ: Environ, node: Any, link: ReplicaLink) -> None:
    """Send a request on the new connection `node`, then copy data between it and the client until either end closes.

    link: the link to this node's replica, whose `drain` closes the tunnel on shutdown.
    """
    client = environ["gunicorn.socket"]

    def end() -> None:
        for connection in (client, node):
            with suppress(OSError):
                connection.shutdown(SHUT_RDWR)

    link.on_drain.add(end)
    with suppress(OSError):
        node.sendall(request_of(environ, "Upgrade" if "HTTP_UPGRADE" in environ else "close"))
    sender = gevent.spawn(_copy, client, node)
    try:
        _copy(node, client)
    finally:
        link.on_drain.discard(end)
        end()
        sender.join()
        node.close()


def _copy(source: Any, target: Any) -> None:
    with suppress(OSError):
        while data := source.recv(_READ_BYTES):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(SHUT_RDWR)
