"""A server in front of a node that loses answers, as a broken connection does, and refuses requests like a proxy."""

from __future__ import annotations

import gzip
import os
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ssl import SSLContext
from threading import Lock, Thread
from typing import Any, Final
from urllib.parse import urlsplit

POLL_S: Final = 0.05
"""How long `shutdown` may take."""


class LossyServer(ThreadingHTTPServer):
    """Passes requests on to a node.

    losing: how many of the next answers to lose. refusals: its own answers to the requests after those, each with a
    `status` and perhaps `headers`; or with `raw`, the text that it sends before it hangs up, which it does not with
    `stays`, and perhaps `unencrypted`, a text that follows outside of TLS; or with `gzip`, JSON that it compresses; or
    with `silent`, to wait until the client hangs up.

    bytes_max: larger bodies are refused. login: the `Authorization` that it requires. blocked: requests with these
    bytes are refused. paths: of all requests. connections: how many it has accepted. tls: makes it a server of HTTPS.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, node: str, bytes_max: int | None = None, tls: SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self._scheme = "https" if tls else "http"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.node = urlsplit(node).netloc
        self.losing, self.bytes_max = 0, bytes_max
        self.refusals: list[dict[str, Any]] = []
        self.login: str | None = None
        self.blocked: bytes | None = None
        self.paths: list[str] = []
        self.connections = 0
        self.lock = Lock()
        Thread(target=self.serve_forever, args=[POLL_S], daemon=True).start()

    @property
    def url(self) -> str:
        """Its address."""
        return f"{self._scheme}://127.0.0.1:{self.server_port}"

    def refusal_of(self, body: bytes, login: str | None) -> dict[str, Any] | None:
        """The server's own answer to a request; None: the request is passed on."""
        if self.bytes_max is not None and len(body) > self.bytes_max:
            return {"status": 413}
        if self.login not in {None, login}:
            return {"status": 401}
        if self.blocked is not None and self.blocked in body:
            return {"status": 403}
        with self.lock:
            return self.refusals.pop(0) if self.refusals and self.losing == 0 else None

    def loses_next(self) -> bool:
        """Whether to lose an answer."""
        with self.lock:
            loses = self.losing > 0
            self.losing -= loses
            return loses

    def process_request(self, *arguments: Any) -> None:
        """Count a connection, and serve it."""
        self.connections += 1
        super().process_request(*arguments)

    def handle_error(self, *_: Any) -> None:
        """A client that has hung up is no error."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: LossyServer

    def _pass_on(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.paths.append(self.path)
        if refusal := self.server.refusal_of(body, self.headers.get("Authorization")):
            self._refuse(refusal)
            return
        if self.server.login is not None:
            del self.headers["Authorization"]
        node = HTTPConnection(self.server.node, timeout=60)
        node.request(self.command, self.path, body, dict(self.headers))
        answer = node.getresponse()
        content = answer.read()
        node.close()
        if self.server.loses_next():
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
