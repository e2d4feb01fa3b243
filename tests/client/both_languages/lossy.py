"""A server in front of a node that loses answers, as a broken connection does, and refuses requests like a proxy."""

from __future__ import annotations

import gzip
import json
import os
import re
import socket
import time
from contextlib import closing, suppress
from email.message import Message
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ssl import SSLContext
from threading import Event, Lock, Thread
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

POLL_S: Final = 0.05
"""How long `shutdown` may take."""
PIECE_BYTES: Final = 65_536
COPY_AFTER_S: Final = 1.0
"""A request that equals one which has been under way for this long is a client's copy, due to a slow machine.

The server neither counts nor refuses such a copy, and responds to it only after the first request.
"""


class Request(NamedTuple):
    """A request that the server has got."""

    path: str
    headers: Message
    body: bytes

    def has(self, pattern: str) -> bool:
        """Whether a regular expression is found in the path, a space and the body."""
        return bool(re.search(pattern, f"{self.path} {self.body.decode()}"))


class LossyServer(ThreadingHTTPServer):
    """Passes requests on to a node.

    losing: how many of the next answers to lose.
    refusals: what it does with the requests after those. Each entry is for the next request, or for the next one in
        whose path and body the regular expression `when` is found; with `always`, for all of them. An entry has:

        status    a page with this status, and perhaps `headers`; or with `json`, that as the body
        unknown   the answer of an older node, which does not know the field with this JSON pointer
        raw       the text that it sends before it hangs up, which it does not with `stays`; and perhaps `unencrypted`,
                  a text that follows outside of TLS
        gzip      JSON that it compresses
        silent    it waits until the client hangs up
        held      it passes the request on, and holds the answer back until `let_go`
        answer_has  it passes the request on, and hangs up if the answer has this text
        without   it passes the request on, and removes this header from the answer

    bytes_max: larger bodies are refused. hasty: it refuses them unread, and hangs up at `let_go`.
    lease_seconds: the length that it writes into all requests for leases. A worker with short leases then acts soon,
        but loses no job on a slow machine.
    bytes_per_s: how fast it reads bodies, as at the end of a slow link.
    login: the `Authorization` that it requires. requests: all that it has got. holding: how many answers it has held
    back. connections: how many it has accepted. sockets: of those, and of its own requests to the node.
    tls: makes it a server of HTTPS.
    """

    daemon_threads = True
    request_queue_size = 128
    bytes_per_s = 0

    def __init__(self, node: str, bytes_max: int | None = None, tls: SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self._scheme = "https" if tls else "http"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.node = urlsplit(node).netloc
        self.losing, self.bytes_max = 0, bytes_max
        self.refusals: list[dict[str, Any]] = []
        self.login: str | None = None
        self.hasty = False
        self.lease_seconds: int | None = None
        self.requests: list[Request] = []
        self.connections = self.holding = 0
        self.under_way: dict[tuple[str, str, bytes], tuple[float, Event]] = {}
        self.sockets: list[socket.socket] = []
        self.let_go = Event()
        self.lock = Lock()
        Thread(target=self.serve_forever, args=[POLL_S], daemon=True).start()

    @property
    def url(self) -> str:
        """Its address."""
        return f"{self._scheme}://127.0.0.1:{self.server_port}"

    def refusal_of(self, request: Request) -> dict[str, Any]:
        """What the server does with a request; empty: the request is passed on."""
        if self.bytes_max is not None and len(request.body) > self.bytes_max:
            return {"status": 413}
        if self.login not in {None, request.headers.get("Authorization")}:
            return {"status": 401}
        with self.lock:
            found = next((each for each in self.refusals if not self.losing and request.has(each.get("when", ""))), {})
            if found and "always" not in found:
                self.refusals.remove(found)
            return found

    def server_close(self) -> None:
        """Let go of the answers that it holds, stop listening, and end the connections that its threads serve."""
        self.let_go.set()
        for connection in self.sockets:
            with suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)  # that of TLS would change a socket in use
        super().server_close()

    def loses_next(self) -> bool:
        """Whether to lose an answer."""
        with self.lock:
            loses = self.losing > 0
            self.losing -= loses
            return loses

    def process_request(self, connection: socket.socket, address: Any) -> None:
        """Count a connection, and serve it."""
        self.connections += 1
        self.sockets.append(connection)
        super().process_request(connection, address)

    def handle_error(self, *_: Any) -> None:
        """A client that has hung up is no error."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: LossyServer

    def _pass_on(self) -> None:
        size = int(self.headers.get("Content-Length", 0))
        if self.server.hasty and size > self.server.bytes_max:
            self._refuse({"status": 413})
            self.server.let_go.wait()
            self.close_connection = True
            return
        body = self._read_slowly(size) if self.server.bytes_per_s else self.rfile.read(size)
        same, ended = (self.path, str(self.headers), body), Event()
        began_s, first_ended = self.server.under_way.get(same, (time.monotonic(), ended))
        if time.monotonic() > began_s + COPY_AFTER_S and not first_ended.is_set():
            first_ended.wait()
            self._forward(body, {})
            return
        self.server.requests.append(request := Request(self.path, self.headers, body))
        refusal = self.server.refusal_of(request)
        if refusal.keys() & {"status", "unknown", "raw", "gzip", "silent"}:
            self._refuse(refusal)
            return
        self.server.under_way[same] = time.monotonic(), ended
        try:
            self._forward(body, refusal)
        finally:
            ended.set()

    def _read_slowly(self, size: int) -> bytes:
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, PIECE_BYTES)
        body = b""
        while piece := self.rfile.read(min(PIECE_BYTES, size - len(body))):
            body += piece
            time.sleep(len(piece) / self.server.bytes_per_s)
        return body

    def _forward(self, body: bytes, refusal: dict[str, Any]) -> None:
        if self.server.login is not None:
            del self.headers["Authorization"]
        if self.server.lease_seconds and body:
            body = re.sub(rb'(?<="lease_seconds":)[\d.]+', b"%d" % self.server.lease_seconds, body)
            self.headers.replace_header("Content-Length", str(len(body)))
        with closing(HTTPConnection(self.server.node, timeout=60)) as node:
            node.request(self.command, self.path, body, dict(self.headers))
            self.server.sockets.append(node.sock)
            answer = node.getresponse()
            content = answer.read()
        if "held" in refusal:
            with self.server.lock:
                self.server.holding += 1
            self.server.let_go.wait()
        del answer.headers[refusal.get("without", "")]
        if self.server.loses_next() or ("answer_has" in refusal and refusal["answer_has"].encode() in content):
            self.close_connection = True
        else:
            self._answer(answer.status, answer.getheaders(), content)

    def _refuse(self, refusal: dict[str, Any]) -> None:
        if "silent" in refusal:
            self.rfile.read()
        elif "raw" in refusal:
            self.wfile.write(refusal["raw"].encode())
            if "unencrypted" in refusal:
                os.write(self.connection.fileno(), refusal["unencrypted"].encode())
            self.close_connection = "stays" not in refusal
        elif "unknown" in refusal:
            pointer = refusal["unknown"]
            problem = {"code": "invalid_field", "detail": f"{pointer}: unknown field", "pointer": pointer}
            self._refuse({"status": 422, "json": problem})
        elif "json" in refusal:
            headers = {"Content-Type": "application/json", **refusal.get("headers", {})}
            self._answer(refusal["status"], list(headers.items()), json.dumps(refusal["json"]).encode())
        elif "gzip" in refusal:
            headers = {"Content-Type": "application/json", "Content-Encoding": "gzip"}
            self._answer(200, list(headers.items()), gzip.compress(refusal["gzip"].encode()))
        else:
            headers = {"Content-Type": "text/html", **refusal.get("headers", {})}
            self._answer(refusal["status"], list(headers.items()), b"<h1>A page of the proxy</h1>")

    def _answer(self, status: int, headers: list[tuple[str, str]], content: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in {"content-length", "connection", "transfer-encoding"}:
                self.send_header(name, value)
        if status != 204:
            self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = _pass_on  # noqa: N815 - the names that http.server calls

    def log_message(self, *_: Any) -> None:
        pass
