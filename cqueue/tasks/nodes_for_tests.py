"""Starts the node of a test queue: in this process, or else from an installation of the server in another environment.

The server pins gunicorn and needs recent versions of other libraries, which an application may not want. This module is
not a part of `cqueue.testing`, because an app starts such a node by itself under Django's test runner.
"""

import atexit
import json
import os
import shutil
import subprocess
import threading
import time
from functools import cache
from importlib import import_module
from typing import Any, Final, Protocol

from cqueue import __version__, system
from cqueue.client.codecs import CodecOption
from cqueue.client.job_reader import JobNotFinished
from cqueue.client.requests.request import Seconds, seconds_of
from cqueue.client.sync_client import Client
from cqueue.client.transport.per_process import PerProcess
from cqueue.errors import Unusable
from cqueue.worker.settings import Connection

PROGRAM: Final = "cqueue-test-node"
_NO_WORKER_S: Final = 3.0
"""How long `result` waits for a worker that the test may have just started, before it reports that none runs."""
_INSTALL: Final = (
    "run `pip install .` in cqueue's checkout, or `pipx install --force .` to leave your own libraries as they are."
    f" If you have an index of your own, install cqueue-server=={__version__}"
)


class Node(Protocol):
    """The methods of `cqueue.server.embedded_node.EmbeddedNode`."""

    address: str
    is_in_this_process: bool

    def wall_ms(self) -> int:
        """The node's time."""

    def advance(self, seconds: float) -> None:
        """Move the clock forward."""

    def restart(self, wall_ms: int) -> None:
        """Begin anew at this time."""

    def close(self) -> None:
        """End the node."""


def start_node() -> Node:
    """Start an empty node. Raises `Unusable` on Windows, or if no server of this version is installed."""
    system.require_unix("cqueue.testing.queue")
    try:
        node: Node = import_module("cqueue.server.embedded_node").EmbeddedNode()
    except ImportError as error:
        if shutil.which(PROGRAM) is None:
            raise Unusable(f"a test queue needs the server: {_INSTALL}", exit_code=2) from error
        return _OutsideNode()
    return node


class QueueInTests(Client):
    """A client of a test node, with what apps need of it. Only its subclass `LocalQueue` can run tasks."""

    def __init__(self, node: Node, codec: CodecOption = None) -> None:
        super().__init__(node.address, codec=codec)
        self._node, self._connection = node, Connection((node.address,))
        self._may_get_workers = False

    def _raise_if_stuck(self, job_id: int, timeout_s: Seconds | None) -> None:
        """Raise `JobNotFinished` if a job needs a worker, and the test has started none."""
        is_short = timeout_s is not None and seconds_of(timeout_s) <= _NO_WORKER_S
        if self._may_get_workers or is_short:
            return
        job = self.wait(job_id, _NO_WORKER_S)
        if job.is_finished or job.dead_letter_source:
            return
        if self._may_get_workers or self._has_worker():  # The test may have started a worker during the wait.
            return
        advice = "call run_due(app), after advance() if the job is delayed, or set `immediate`"
        raise JobNotFinished(job, f"no worker runs in this test; {advice}")

    def _has_worker(self) -> bool:
        return any(each.waits_in or each.in_progress for each in self.consumers().consumers)


@cache
def queue_for_stray_calls(pid: int) -> QueueInTests:
    """The queue that gets the calls of Django's tests which have opened none. It lasts as long as its process."""
    try:
        node = start_node()
    except Unusable as error:
        error.add_note("Django's tests send their calls to a test queue, unless the App has use_in_tests=True.")
        raise
    local = QueueInTests(node)

    @atexit.register
    def close() -> None:
        if os.getpid() == pid:
            local.close()
            node.close()

    return local


class _Program:
    """The process of `cqueue-test-node`. It serves all tests of this process, because its start takes a second."""

    def __init__(self) -> None:
        self._process: Any = None
        self._asking = threading.Lock()

    def ask(self, *request: object) -> Any:
        with self._asking:
            self._process = self._process or self._start()
            self._process.stdin.write(json.dumps(request).encode() + b"\n")
            return _read(self._process)

    def _start(self) -> subprocess.Popen[bytes]:
        pipe = subprocess.PIPE
        process = subprocess.Popen([PROGRAM], bufsize=0, stdin=pipe, stdout=pipe, process_group=0)  # noqa: S603 - ours
        atexit.register(_end, process)
        if (version := _read(process)) != __version__:
            raise Unusable(f"{PROGRAM} has the version {version}, unlike this client: {_INSTALL}", exit_code=2)
        return process


def _end(process: subprocess.Popen[bytes]) -> None:
    try:
        process.communicate(timeout=5)
    except subprocess.TimeoutExpired:  # A fork of this process keeps the program's input open.
        process.kill()


def _read(process: Any) -> Any:
    line = process.stdout.readline()
    if not line:
        raise Unusable(f"{PROGRAM} has ended with the exit code {process.wait()}", exit_code=2)
    return json.loads(line)


_program: Final = PerProcess(_Program)


class _OutsideNode:
    is_in_this_process = False

    def __init__(self) -> None:
        self._ask = _program.get().ask
        self.address: str = self._ask(None, "open", time.time_ns() // 1_000_000)

    def wall_ms(self) -> int:
        return int(self._ask(self.address, "wall_ms"))

    def advance(self, seconds: float) -> None:
        self._ask(self.address, "advance", seconds)

    def restart(self, wall_ms: int) -> None:
        self._ask(self.address, "restart", wall_ms)

    def close(self) -> None:
        self._ask(self.address, "close")
