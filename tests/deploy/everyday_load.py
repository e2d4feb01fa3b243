"""The load of an ordinary day, from clients that never retry and that record every error."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any, Final

from tests.harness.client import REQUEST_S
from tests.harness.processes import HOST

PAUSE_S: Final = 0.02
"""Each client pauses between its requests, so that the load does not saturate the machine."""
WORKER: Final = """
from cqueue import App

app = App()


@app.task(queue="tasks")
def double(number: int) -> int:
    return 2 * number
"""
"""The module of the worker that runs the jobs of the queue `tasks`."""
_PLAIN: Final = {"queue": "plain", "payload": "x" * 100}
_TASK: Final = {"queue": "tasks", "type": "double", "payload": {"number": 21}}


class EverydayLoad:
    """Producers, waiting consumers and an event stream at a proxy, and probes of each node.

    errors: the failed requests and cut connections.
    enqueued: the ids that the producers got. concluded: the ids that the event stream reported as concluded.
    probes: the port of the node, for each successful probe.
    """

    def __init__(self, proxy_port: int, node_ports: Sequence[int]) -> None:
        self._proxy_port = proxy_port
        self._node_ports = node_ports
        self.errors: list[str] = []
        self.enqueued: list[int] = []
        self.concluded: list[int] = []
        self.probes: list[int] = []

    @contextmanager
    def consuming(self) -> Iterator[None]:
        """Run the consumers, the event stream and the probes during the block."""
        consumers = 4 * [(self._proxy_port, _consume)]
        probes = [(port, self._probe) for port in self._node_ports]
        with self._following(), self._repeating([*consumers, *probes]):
            yield

    @contextmanager
    def producing(self) -> Iterator[None]:
        """Run the producers during the block."""
        batches = [[_PLAIN], [_PLAIN], 5 * [_PLAIN], [_TASK]]
        with self._repeating([(self._proxy_port, partial(self._produce, jobs)) for jobs in batches]):
            yield

    def _produce(self, jobs: Sequence[object], connection: HTTPConnection) -> None:
        self.enqueued.extend(_request(connection, "PUT", "/jobs/enqueue", jobs)["ids"])

    def _probe(self, connection: HTTPConnection) -> None:
        _request(connection, "GET", "/readyz")
        self.probes.append(connection.port)

    @contextmanager
    def _repeating(self, clients: Sequence[tuple[int, Callable[[HTTPConnection], None]]]) -> Iterator[None]:
        stopped = threading.Event()

        def repeat(port: int, act: Callable[[HTTPConnection], None]) -> None:
            with closing(HTTPConnection(HOST, port, timeout=REQUEST_S)) as connection:
                while not stopped.wait(PAUSE_S):
                    try:
                        act(connection)
                    except Exception as error:  # noqa: BLE001 - the test reports every error
                        self.errors.append(repr(error))
                        connection.close()

        threads = [threading.Thread(target=repeat, args=client) for client in clients]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stopped.set()
            for thread in threads:
                thread.join()

    @contextmanager
    def _following(self) -> Iterator[None]:
        stopped = threading.Event()

        def follow(stream: HTTPResponse) -> None:
            with stream, suppress(OSError, HTTPException):
                for line in stream:
                    if line.startswith(b"event: end"):
                        break
                    if line.startswith(b"data:"):
                        self.concluded.append(json.loads(line.removeprefix(b"data:"))["id"])
            if not stopped.is_set():
                self.errors.append("the event stream was cut")

        with closing(HTTPConnection(HOST, self._proxy_port, timeout=REQUEST_S)) as connection:
            connection.request("GET", "/events?status=CONCLUDED")
            stream_socket = connection.sock
            thread = threading.Thread(target=follow, args=[connection.getresponse()])
            thread.start()
            try:
                yield
            finally:
                stopped.set()
                with suppress(OSError):
                    stream_socket.shutdown(socket.SHUT_RDWR)
                thread.join()


def _consume(connection: HTTPConnection) -> None:
    leased = _request(connection, "POST", "/jobs/dequeue", {"queue": "plain", "count": 20, "wait": 1})
    if leased and leased["jobs"]:
        reports = [{"id": job["id"], "lease_token": job["lease_token"]} for job in leased["jobs"]]
        _request(connection, "POST", "/jobs/conclude", {"jobs": reports})


def _request(connection: HTTPConnection, method: str, path: str, body: object = None) -> Any:
    """Send a request once. Unlike a pool, `http.client` does not replace a connection that was cut while idle."""
    data = None if body is None else json.dumps(body)
    connection.request(method, path, data, {"Content-Type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    assert response.status < 300, f"{method} {path}: {response.status} {text!r}"
    return json.loads(text) if text else None
