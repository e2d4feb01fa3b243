"""Load shedding: what an overloaded node refuses, in which order, and with which response."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any, BinaryIO

import gevent
import pytest

from cqueue.server.node import ipc
from cqueue.server.web.replica.link import HELD_FACTOR, OVERLOADED_RETRY_S, REQUESTS_MIN, ReplicaLink
from tests.server.web.conftest import ask_until_connected
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.stream.client import StreamClient
from tests.server.web.web import ANSWER_S, Web, serving
from tests.support import eventually
from tools.generators.openapi import given_app

ORIGIN = "https://app.example"
BODY = '{"type":"MAIL"}'
ENQUEUE = f"PUT /jobs/enqueue HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 15\r\n\r\n{BODY}"
DEQUEUE = "POST /jobs/dequeue HTTP/1.1\r\nHost: x\r\n\r\n"
LIVEZ = "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n"

NEW = [
    "PUT /jobs/enqueue",
    "POST /jobs/dequeue",
    "POST /jobs/dequeue?x=1",
    "GET /jobs/1",
    "GET /jobs/stats",
    "POST /jobs/cancel",
    "POST /jobs/7/redrive",
    "GET /queues",
    "GET /events",
    "GET /stream",
    "GET /nowhere",
]
HELD = [
    "POST /jobs/conclude",
    "POST /jobs/conclude/7",
    "POST /jobs/7/conclude",
    "POST /jobs/7/extend",
    "POST /jobs/fail",
    "POST /jobs/release",
    "POST /jobs/7/progress?x=1",
]
NEVER = [
    "GET /livez",
    "GET /readyz",
    "GET /healthz",
    "HEAD /livez",
    "GET /cluster",
    "POST /cluster/verify",
    # The endpoint for SQS refuses its requests itself.
    "POST /",
    "POST /000000000000/mail",
]


# -- what is refused -------------------------------------------------------------------------------


class IgnoredReply:
    """Ignores the reply."""

    def switch(self, reply: Any) -> None:
        """See `cqueue.server.web.replica.link.Receiver`."""

    def throw(self, error: Any) -> None:
        """See `cqueue.server.web.replica.link.Receiver`."""


def ask_in_vain(link: ReplicaLink, count: int, wait_ms: int = 0) -> None:
    """Send requests that stay unanswered."""
    for _ in range(count):
        link.post(IgnoredReply(), ipc.STATUS, wait_ms=wait_ms)


def until(predicate: Any) -> None:
    """Run the event loop until `predicate` is true."""
    with gevent.Timeout(ANSWER_S):
        while not predicate():
            gevent.sleep(0.01)


def test_new_work_is_refused_before_requests_about_held_jobs_and_health_checks_never(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The longer requests to the replica are unanswered, the more the node refuses."""
    client = given_app().test_client()
    for factor, expected in ((1, {*NEW}), (HELD_FACTOR, {*NEW, *HELD})):
        monkeypatch.setattr(ReplicaLink, "is_behind", lambda _, asked=1, factor=factor: asked <= factor)
        refused = set()
        for call in (*NEW, *HELD, *NEVER):
            method, path = call.split()
            if b'"code":"overloaded"' in client.open(path, method=method).data:
                refused.add(call)
        assert refused == expected


@pytest.mark.parametrize("overload_ms", [0, 1])
def test_few_requests_and_waiting_consumers_are_no_overload(own_replica: StandInReplica, overload_ms: int) -> None:
    """They are also unanswered while there is no leader, or no job. 0 disables load shedding."""
    with closing(ReplicaLink(str(own_replica.path), request_timeout_s=30, overload_ms=overload_ms)) as link:
        ask_until_connected(link)
        own_replica.silent = True
        begun_s = time.monotonic()
        ask_in_vain(link, REQUESTS_MIN - 1)
        ask_in_vain(link, REQUESTS_MIN, wait_ms=60_000)
        until(lambda: time.monotonic() > begun_s + 0.1)
        assert not link.is_behind()
        ask_in_vain(link, 1)
        assert link.is_behind() == bool(overload_ms)


# -- the response ----------------------------------------------------------------------------------


@pytest.fixture
def crowded(subprocesses: None) -> Iterator[Web]:
    """An overloaded web process: its replica answers no requests, and the limit has passed."""
    settings: dict[str, int | str] = {"overload_ms": 50, "request_timeout_s": 60, "allowed_origins": ORIGIN}
    with serving(settings) as web, ExitStack() as stack:
        replica = web.replica
        replica.silent = True
        asked = len(replica.kinds)
        for _ in range(REQUESTS_MIN):
            stack.enter_context(connected(web)).sendall(ENQUEUE.encode())
        eventually(lambda: len(replica.kinds) == asked + REQUESTS_MIN)
        begun_s = time.monotonic()
        eventually(lambda: time.monotonic() > begun_s + 0.05)
        yield web
        # No request is left waiting, so that the web can stop at once.
        replica.drop_connections()


def connected(web: Web) -> socket.socket:
    """A connection to the web process."""
    return socket.create_connection(("127.0.0.1", web.port), timeout=ANSWER_S)


def answer_on(said: BinaryIO) -> tuple[int, dict[str, str], Any]:
    """The next answer: status, headers, JSON."""
    status = int(said.readline().split()[1])
    headers = dict(line.decode().strip().lower().split(": ", 1) for line in iter(said.readline, b"\r\n"))
    return status, headers, json.loads(said.read(int(headers["content-length"])))


def test_a_refusal_is_a_problem_and_keeps_the_connection_open(crowded: Web, wording) -> None:
    """The body is skipped, even if it arrives later; a health check after it is answered."""
    with connected(crowded) as connection, connection.makefile("rb") as said:
        head, body = ENQUEUE.replace("Host", "X-Request-Id: mine-1\r\nHost").split(BODY)[0], BODY
        connection.sendall(head.encode())
        connection.sendall((body + LIVEZ).encode())
        status, headers, problem = answer_on(said)
        assert status == 503
        assert problem == {
            "type": "urn:cqueue:problem:overloaded",
            "title": wording,
            "status": 503,
            "detail": wording,
            "instance": "/jobs/enqueue",
            "code": "overloaded",
            "request_id": "mine-1",
        }
        assert headers["content-type"] == "application/problem+json"
        assert (headers["retry-after"], headers["x-request-id"]) == (str(OVERLOADED_RETRY_S), "mine-1")
        assert headers["connection"] == "keep-alive"
        assert answer_on(said)[2] == {"status": "alive"}


def test_connection_close_applies_to_a_refused_request(crowded: Web) -> None:
    """The node closes the connection after the refusal."""
    with connected(crowded) as connection, connection.makefile("rb") as said:
        connection.sendall(DEQUEUE.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n").encode())
        status, headers, _ = answer_on(said)
        assert (status, headers["connection"]) == (503, "close")
        assert said.read() == b""


def test_a_client_that_waits_for_100_continue_is_disconnected(crowded: Web) -> None:
    """Its body may still arrive after the refusal."""
    with connected(crowded) as connection, connection.makefile("rb") as said:
        connection.sendall(ENQUEUE.removesuffix(BODY).replace("Host", "Expect: 100-continue\r\nHost").encode())
        status, headers, _ = answer_on(said)
        assert (status, headers["connection"]) == (503, "close")


def test_an_allowed_page_can_read_the_refusal(crowded: Web) -> None:
    """Its browser requires other headers, too."""
    with connected(crowded) as connection, connection.makefile("rb") as said:
        connection.sendall(DEQUEUE.replace("Host", f"Origin: {ORIGIN}\r\nHost").encode())
        status, headers, _ = answer_on(said)
        assert (status, headers["access-control-allow-origin"]) == (503, ORIGIN)


def test_an_early_retry_is_refused_after_the_retry_delay(crowded: Web) -> None:
    """A health check on the same connection is not delayed."""
    with connected(crowded) as connection, connection.makefile("rb") as said:
        asked_s = time.monotonic()  # the delay begins with the refusal, which this test may read much later
        connection.sendall(DEQUEUE.encode())
        assert answer_on(said)[0] == 503
        connection.sendall((LIVEZ + DEQUEUE).encode())
        assert answer_on(said)[0] == 200
        assert answer_on(said)[0] == 503
        assert time.monotonic() > asked_s + OVERLOADED_RETRY_S - 0.1


def test_requests_are_accepted_again_after_an_overload(crowded: Web) -> None:
    """Also on a connection whose last request was refused."""
    with connected(crowded) as connection, connection.makefile("rb") as said:
        connection.sendall(ENQUEUE.encode())
        assert answer_on(said)[0] == 503
        crowded.replica.silent = False
        crowded.replica.drop_connections()
        eventually(lambda: crowded.send("GET", "/readyz").status == 200)
        eventually(lambda: crowded.send("PUT", "/jobs/enqueue", {}).status == 201)
        connection.sendall(ENQUEUE.encode())
        assert answer_on(said)[0] == 201
    assert "Traceback" not in crowded.log


@pytest.mark.usefixtures("subprocesses")
def test_a_stream_reports_an_overload(own_replica: StandInReplica) -> None:
    """A message to enqueue is answered 503, and a subscription is interrupted."""
    web = Web(own_replica, own_replica.path.parent, {"overload_ms": 50, "request_timeout_s": 60})
    web.start()
    try:
        eventually(lambda: web.send("GET", "/readyz").status == 200)
        with StreamClient(web.port) as client:
            own_replica.silent = True
            asked = len(own_replica.kinds)
            for _ in range(REQUESTS_MIN):
                client.say("conclude", {"ids": [1]})
            eventually(lambda: len(own_replica.kinds) == asked + REQUESTS_MIN)
            begun_s = time.monotonic()
            eventually(lambda: time.monotonic() > begun_s + 0.05)
            answer = client.ask("enqueue", {})
            assert (answer["status"], answer["body"]["code"]) == (503, "overloaded")
            assert answer["retry_after"] == OVERLOADED_RETRY_S
            client.say("subscribe", {"credit": 1})
            assert client.event("interrupted")["body"]["code"] == "overloaded"
            own_replica.drop_connections()
    finally:
        assert web.stop() == 0
