"""The program of the web process that `tests.server.web.web` starts. These environment variables change the program.

`REQUEST_PATH` sends every request one way (web/serving/exchange.py explains both ways): "loop" answers even the
first request with a new head in the event loop, and "greenlet" parses each request and answers it in a greenlet. The
way that each request really took is then appended to the file `PATHS_TAKEN`.

`CLOSE_S` replaces the seconds that the client of a WebSocket has to read what was sent before the end.
"""

from __future__ import annotations

import logging
import os
import socket
from pathlib import Path
from typing import Any, Final

from gunicorn.config import Config
from gunicorn.http.unreader import IterUnreader

from cqueue.server.node.config import load
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.serving import exchange, request_reader
from cqueue.server.web.serving.exchange import Exchange, KnownHeads
from cqueue.server.web.serving.gunicorn import serve
from cqueue.server.web.stream import websocket
from tests.harness.patches import patch

_ADDRESS: Final = ("127.0.0.1", 3000)
_find: Final = KnownHeads.find
_answer: Final = Exchange.answer


def _note(path: str) -> None:
    with Path(os.environ["PATHS_TAKEN"]).open("a", encoding="ascii") as file:
        file.write(f"{path}\n")


def _remember_and_find(heads: KnownHeads, data: bytes, peer: dict[str, Any], rest: Any) -> object:
    """As `KnownHeads.find` for a client that has sent the same head before."""
    if _find(heads, data, peer, rest) == 0:
        request = request_reader.Request(Config(), IterUnreader([data]), _ADDRESS)
        environ = request.environ(peer, _ADDRESS)
        heads.remember(request, environ, *heads.front.find(environ))
    found = _find(heads, data, peer, rest)
    if isinstance(found, tuple):
        _note("loop")
    return found


def _note_and_answer(*arguments: Any) -> None:
    _note("greenlet")
    _answer(*arguments)


def _force(path: str) -> None:
    patch(Exchange, answer=_note_and_answer)
    patch(KnownHeads, find={"loop": _remember_and_find, "greenlet": lambda *_: 0}[path])
    # Otherwise a body would go to the greenlet if the body is long, or late because the machine is busy.
    patch(exchange, REST_BYTES_MAX=1 << 30)
    patch(request_reader, REST_S_MAX=60.0)


def main(listener: socket.socket, replica_path: str, settings: dict[str, Any]) -> None:
    """Serve on `listener` until SIGTERM. settings: by their names, as texts."""
    logging.basicConfig(level=logging.DEBUG, format="%(levelname)s %(name)s %(message)s")
    if "REQUEST_PATH" in os.environ:
        _force(os.environ["REQUEST_PATH"])
    if "CLOSE_S" in os.environ:
        patch(websocket, CLOSE_S=float(os.environ["CLOSE_S"]))
    loaded = load({"data_dir": ":memory:", **settings}, {})
    serve(loaded, Access(loaded), listener.detach(), replica_path)
