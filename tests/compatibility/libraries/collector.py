"""A server that collects the events which libraries send, such as those of Sentry."""

from __future__ import annotations

import gzip
import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Final

END_S: Final = 300


@contextmanager
def collector() -> Iterator[tuple[str, list[bytes]]]:
    """A web server: its URL, and the bodies that were posted there."""
    bodies: list[bytes] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def do_POST(self) -> None:
            bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.do_GET()

        def log_message(self, *_: object) -> None:
            """Log no requests."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", bodies
        server.shutdown()


def events_in(bodies: list[bytes]) -> list[dict]:
    """The errors among the envelopes that Sentry has sent."""
    lines = [json.loads(line) for body in bodies for line in gzip.decompress(body).splitlines()]
    return [line for line in lines if "exception" in line or "logentry" in line]
