"""An HTTP server on 127.0.0.1 that receives pushed jobs, with answers defined by the test."""

from __future__ import annotations

import base64
import hmac
import json
import ssl
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final, Self

HOST: Final = "127.0.0.1"
SECRET: Final = "whsec_" + base64.b64encode(b"a secret of thirty-two bytes! :)").decode()


@dataclass(frozen=True)
class Delivery:
    """A request with a pushed job. headers: names in lower case. port: that of the sender."""

    path: str
    headers: Mapping[str, str]
    body: bytes
    port: int = 0

    @property
    def job(self) -> dict[str, Any]:
        """The job in the body."""
        job: dict[str, Any] = json.loads(self.body)
        return job

    def is_signed(self, secret: str = SECRET) -> bool:
        """Whether the signature is valid."""
        signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + self.body
        digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), signed, "sha256")
        return hmac.compare_digest(self.headers["webhook-signature"], f"v1,{base64.b64encode(digest).decode()}")


@dataclass(frozen=True)
class Says:
    """An HTTP answer. interim: the statuses of the interim responses before it."""

    status: int = 204
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    interim: tuple[int, ...] = ()


class Receiver:
    """Serves during the `with` statement. deliveries: all requests, in the order of arrival.

    Args:
        answer: returns the answer to a delivery; None: close the connection without one. It may block.
        tls: the TLS context; None for plain HTTP.
    """

    def __init__(
        self, answer: Callable[[Delivery], Says | None] = lambda _: Says(), tls: ssl.SSLContext | None = None
    ) -> None:
        self.deliveries: list[Delivery] = []
        taken = self.deliveries

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                headers = {name.lower(): text for name, text in self.headers.items()}
                delivery = Delivery(self.path, headers, body, self.client_address[1])
                taken.append(delivery)
                says = answer(delivery)
                if says is None:
                    self.close_connection = True
                    return
                for status in says.interim:
                    self.send_response_only(status)
                    self.end_headers()
                self.send_response(says.status)
                for name, text in {"Content-Length": str(len(says.body)), **says.headers}.items():
                    self.send_header(name, text)
                self.end_headers()
                self.wfile.write(says.body)

            def log_message(self, *_: object) -> None:
                """Log nothing."""

        class Server(ThreadingHTTPServer):
            daemon_threads = True

            def handle_error(self, *_: object) -> None:
                """Ignore errors: a sender may close its connection early."""

        self._server = Server((HOST, 0), Handler)
        scheme = "http"
        if tls is not None:
            self._server.socket, scheme = tls.wrap_socket(self._server.socket, server_side=True), "https"
        self.url = f"{scheme}://{HOST}:{self._server.server_port}"
        self._thread = threading.Thread(target=self._server.serve_forever, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()

    @property
    def ids(self) -> list[int]:
        """The job id of each delivery."""
        return [delivery.job["id"] for delivery in self.deliveries]

    def target(self, path: str = "/jobs", **settings: Any) -> dict[str, Any]:
        """The settings of a queue whose jobs are pushed to this server."""
        return {"push_url": f"{self.url}{path}", "push_secret": SECRET, **settings}
