"""The program of the web process that `tests.web.web` starts.

With `IN_LOOP` in the environment, requests are answered in the event loop at once, and not only from the second with
the same header lines on. With `PARSED` each request is parsed, and answered in a greenlet.
`CLOSE_S` replaces the seconds that the client of a WebSocket has to read what was sent before the end.
"""

from __future__ import annotations

import logging
import os
import socket
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from gunicorn.config import Config
from gunicorn.http.errors import ParseException
from gunicorn.http.unreader import IterUnreader

from cqueue.node.config import load
from cqueue.web.auth.authenticator import Access
from cqueue.web.server import exchange, request_reader
from cqueue.web.server.gunicorn import serve
from cqueue.web.stream import websocket

PEER = ("127.0.0.1", 1)


def recall_or_parse(data: bytes, peer: dict[str, Any]) -> request_reader.Known | None:
    """As `request_parser.recall`, also for header lines that are new."""
    known = request_reader.recall(data, peer)
    if known is None:
        with suppress(ParseException):
            request = request_reader.Request(Config(), IterUnreader([data]), PEER)
            request.create_environ(SimpleNamespace(send=None), PEER, ("127.0.0.1", 3000), Config())
    return known or request_reader.recall(data, peer)


def main(listener: socket.socket, replica_path: str, settings: dict[str, Any]) -> None:
    """Serve on `listener` until SIGTERM. settings: by their names, as texts."""
    logging.basicConfig(level=logging.DEBUG, format="%(levelname)s %(name)s %(message)s")
    if "IN_LOOP" in os.environ:
        exchange.recall = recall_or_parse  # type: ignore[attr-defined]
    if "PARSED" in os.environ:
        exchange.recall = lambda *_: None  # type: ignore[attr-defined]
    if "CLOSE_S" in os.environ:
        websocket.CLOSE_S = float(os.environ["CLOSE_S"])  # type: ignore[misc]
    loaded = load(settings, {})
    serve(loaded, Access(loaded), listener.detach(), replica_path)
