"""Sends requests to the nodes of other clusters, as any client does: over HTTP, on connections that are kept.

What has no end, such as events, gets a connection of its own, which is connected with that of the client.
"""

from __future__ import annotations

import re
import ssl
import time
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from functools import lru_cache
from socket import SHUT_RDWR, SHUT_WR
from typing import Any, Final
from urllib.parse import urlsplit

import gevent
import msgspec
from gevent import socket

from cqueue import logs
from cqueue.config import Settings
from cqueue.errors import OutcomeUnknown, Unavailable
from cqueue.ipc import OPERATE
from cqueue.system.sockets import is_established
from cqueue.tls import TlsFiles
from cqueue.web.clusters.queues import Marks, News
from cqueue.web.http import Environ
from cqueue.web.http.connection import ClientConnection, TlsSocket
from cqueue.web.http.problems import path_of
from cqueue.web.http.request_body import BODY
from cqueue.web.http.response import Answer
from cqueue.web.replica.link import ReplicaLink, WaitingClients

log = logs.of(__name__)

SILENT_S_MAX: Final = 2.0
"""A node that says nothing for longer answers nothing: its requests fail, and it is not asked any more."""
RECONNECT_S: Final = 0.1
IDLE_S_MAX: Final = 5.0
"""How long a connection is kept for the next request: less than any node keeps it open."""

FORWARDED: Final = "HTTP_CQUEUE_FORWARDED"
"""Key in the WSGI environment for the header of a request that this cluster has to answer. Its values:"""
HERE: Final = "1"
"""Another cluster decided so: answer, whatever the request is about."""
CHOSEN: Final = "chosen"
"""The caller did, with `?cluster=`: refuse what belongs to another cluster."""
REPEATED: Final = "repeated"
"""Only repeat the answer that was given under the `Idempotency-Key` of a dequeue."""

ENDLESS: Final = frozenset(("/events", "/stream", "/cluster/backup"))
"""Paths whose responses are sent while they are made."""
_UNSENT: Final = frozenset(
    ("HTTP_CONNECTION", "HTTP_CONTENT_ENCODING", "HTTP_EXPECT", "HTTP_TRANSFER_ENCODING", "CONTENT_LENGTH")
) | {FORWARDED, "HTTP_FORWARDED", "HTTP_X_FORWARDED_FOR"}
_OF_CLIENT: Final = frozenset(("HTTP_ACCEPT_ENCODING", "HTTP_ORIGIN", "HTTP_SEC_FETCH_SITE"))
"""Headers of requests whose answers this node completes."""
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
        """The context. While the new files do not fit together, it is the one before."""
        if self._files is not None and (seen := self._files.look()) != self._seen:
            context = ssl.create_default_context()
            with suppress(OSError):
                context.load_cert_chain(self._files.cert, self._files.key)  # for nodes with --tls-client-ca
                self._context, self._seen = context, seen
        return self._context


class NodeLink:
    """The way to one node. It is open as long as the node tells the news of its cluster, in an answer without an end.

    why_not: why it cannot be reached; "" if it can. address: of the node, in numbers. clients: those of the requests in
    flight, by the numbers of their connections. idle: connections without a request, and until when they can be used.

    Args:
        url: the node's origin. cluster: to which it must belong. digest: of the own file, see `Clusters`.
        on_marks: takes both kinds of marks in the node's news; None: it tells none any more.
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
        """Send a request, and wait for its answer.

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
            answer, is_kept = _read_answer(connection)
        except BaseException as error:
            connection.close()
            if isinstance(error, OSError):
                raise OutcomeUnknown(f"the request may or may not have taken effect: {error}") from error
            raise
        finally:
            del self._asked[number]
            self.clients.remove(number)
        if is_kept:
            self._idle.append((connection, time.monotonic() + IDLE_S_MAX))
        else:
            connection.close()
        return answer

    def _kept(self) -> Any:
        """A connection that neither end has closed; None: there is none."""
        while self._idle:
            connection, _ = self._idle.pop()
            if is_established(connection._sock):
                return connection
            connection.close()
        return None

    def stop(self, number: int) -> None:
        """End the wait of a request. To the node, its client has left: it answers, and takes back jobs not sent yet."""
        self._shut(number, SHUT_WR)

    def _shut(self, number: int, how: int) -> None:
        with suppress(OSError):
            self._asked[number]._sock.shutdown(how)  # that of TLS would end both directions

    def connect(self) -> Any:
        """Open another connection to the node.

        Raises:
            OSError: that is not possible now.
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
        """End the waits of all requests, also of later ones."""
        self._is_draining = True
        for number, _, _ in self.clients.waiting():
            self.stop(number)

    def _follow(self) -> None:
        """Follow the news of the node, again whenever they end."""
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
        """Read news until the node ends them."""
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
            raise ConnectionRefusedError("this node does not answer together with other clusters")

    def _learn(self, news: News) -> None:
        if news.cluster != self._cluster:
            raise ConnectionRefusedError(f"this node is in the cluster {news.cluster}, not in {self._cluster}")
        if not self.is_open:
            self.why_not = ""
            log.debug("cluster_connected", node=self.url)
        if news.digest != self._digest and self.has_same_file:
            log.warning("clusters_differ", cluster=self._cluster, node=self.url)
        self.has_same_file = news.digest == self._digest
        self._on_marks(news.marks, news.later)
        while self._idle and self._idle[0][1] < time.monotonic():
            self._idle.popleft()[0].close()


def _read_answer(connection: Any) -> tuple[Answer, bool]:
    """Read an answer, and whether the connection can be used for the next request."""
    data = b""
    while b"\r\n\r\n" not in data:
        data += _receive(connection)
    head, _, body = data.partition(b"\r\n\r\n")
    # This node adds the first headers, up to `Connection`, itself.
    first, _, rest = f"{head.decode('latin-1')}\r\n".partition("Connection: ")
    connected, _, lines = rest.partition("\r\n")
    length = lines.partition("Content-Length: ")[2].partition("\r\n")[0]
    parts, missing_bytes = [body], int(length or 0) - len(body)
    while missing_bytes > 0:
        parts.append(_receive(connection))
        missing_bytes -= len(parts[-1])
    status = first.partition("\r\n")[0].removeprefix("HTTP/1.1 ")
    return Answer.made(status, lines, b"".join(parts)), connected != "close"


def _receive(connection: Any) -> bytes:
    data: bytes = connection.recv(_READ_BYTES)
    if not data:
        raise ConnectionResetError("the node closed the connection, or says nothing")
    return data


def request_of(environ: Environ, connection: str = "keep-alive") -> bytes:
    """A request as it is sent to another cluster. The answer to HEAD is made from the one to GET.

    connection: the header `Connection`; "keep-alive": this node completes the answer.
    """
    body: bytes = environ.get(BODY, b"")
    query, is_completed = environ["QUERY_STRING"], connection == "keep-alive"
    if "min_index" in query:  # is about the log of this cluster; without it, a read has to be up to date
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
def _header(name: str, is_completed: bool) -> str:  # noqa: FBT001 - the cache takes less for it
    """How the line of a header begins, by its key in the WSGI environment; "": it is not sent."""
    if not name.startswith(("HTTP_", "CONTENT_")) or name in _UNSENT or (is_completed and name in _OF_CLIENT):
        return ""
    return f"{name.removeprefix('HTTP_').replace('_', '-')}: "


def tunnel(environ: Environ, node: Any, link: ReplicaLink) -> None:
    """Send a request to `node`, a new connection, and then pass on all data until either end closes.

    link: ends it when this node stops.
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
