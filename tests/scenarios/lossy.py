"""A server in front of a node that loses answers, as a broken connection does."""

from __future__ import annotations

from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any
from urllib.parse import urlsplit


class LossyServer(ThreadingHTTPServer):
    """Passes requests on to a node.

    losing: how many of the next answers to lose. paths: of all requests. bytes_max: larger bodies are refused.
    """

    daemon_threads = True

    def __init__(self, node: str, bytes_max: int | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.node = urlsplit(node).netloc
        self.losing, self.bytes_max = 0, bytes_max
        self.paths: list[str] = []
        Thread(target=self.serve_forever, daemon=True).start()

    @property
    def url(self) -> str:
        """Its address."""
        return f"http://127.0.0.1:{self.server_port}"

    def handle_error(self, *_: Any) -> None:
        """A client that has hung up is no error."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: LossyServer

    def _pass_on(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.paths.append(self.path)
        if self.server.bytes_max is not None and len(body) > self.server.bytes_max:
            self.send_error(413)
            return
        node = HTTPConnection(self.server.node, timeout=60)
        node.request(self.command, self.path, body, dict(self.headers))
        answer = node.getresponse()
        content = answer.read()
        node.close()
        if self.server.losing > 0:
            self.server.losing -= 1
            self.close_connection = True
            return
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in {"content-length", "connection", "transfer-encoding"}:
                self.send_header(name, value)
        if answer.status != 204:
            self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = _pass_on  # noqa: N815 - the names that http.server calls

    def log_message(self, *_: Any) -> None:
        pass
