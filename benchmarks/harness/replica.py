"""The replica of a single node in this process, with the CPU time of each iteration of its loop."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from cqueue.forking import spare_the_collector
from cqueue.server.core.types.operations import Operation
from cqueue.server.core.types.queries import Query
from cqueue.server.core.types.results import Result
from cqueue.server.embedded_node import MovableClock
from cqueue.server.node import ipc
from cqueue.server.node.config import Settings
from cqueue.server.replica import event_loop

_decode: Final = msgspec.msgpack.Decoder(Result).decode


class Node:
    """A single node without web workers.

    rounds_ms: the CPU time of each of its rounds so far. result: the last one of `ask`.
    """

    def __init__(self, directory: Path) -> None:
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(directory / "inbox.sock"))
        self._listener.listen()
        self._listener.setblocking(False)
        self._parts = event_loop.prepare(Settings(request_timeout_s=300), self._listener, MovableClock())
        self.machine = self._parts[1].machine
        self.rounds_ms: list[float] = []
        self._submitted_ms = 0.0
        self.result: Any = None
        spare_the_collector()  # as a node does when it has started

    def close(self) -> None:
        """Close its sockets."""
        consensus, _, inbox = self._parts
        inbox.close()
        consensus.destroy()
        self._listener.close()

    def ask(self, wanted: Operation | Query) -> None:
        """Go round until an operation or query is answered."""
        answers: list[bytes] = []
        kind = ipc.QUERY if isinstance(wanted, Query) else ipc.OPERATE
        body = ipc.encode(wanted)
        begun_s = time.thread_time()
        self._parts[1].submit(kind, body, 0, lambda _outcome, _index, answer: answers.append(answer))
        # It is a part of the first round: there, a node reads its messages.
        self._submitted_ms = (time.thread_time() - begun_s) * 1000
        if answers:
            self.rounds_ms.append(self._submitted_ms)
        self.go_on(lambda: bool(answers))
        self.result = _decode(answers[0])

    def go_on(self, is_done: Callable[[], bool]) -> None:
        """Run the loop until `is_done` returns true."""
        consensus, replica, inbox = self._parts
        while not is_done():
            consensus.poll(0)
            begun_s = time.thread_time()
            event_loop.step(consensus, replica, inbox.flush)
            self.rounds_ms.append((time.thread_time() - begun_s) * 1000 + self._submitted_ms)
            self._submitted_ms = 0.0
