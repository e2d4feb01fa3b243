"""`GET /stream` with authentication: each message needs a role of its route, and access to the queues."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.server.web.callers import Callers
from tests.server.web.stand_in_replica import StandInReplica
from tests.server.web.stream.client import StreamClient
from tests.server.web.web import Web
from tests.support import eventually

TWO_QUEUES = [{"queue": "mail-1"}, {"queue": "other"}]


@pytest.fixture
def callers(tmp_path: Path) -> Callers:
    """`worker`, `viewer` and `operator` have their roles for all queues, `bob` only for mail-*."""
    callers = Callers(tmp_path)
    callers.add("worker", "consumer")
    callers.add("viewer", "viewer")
    callers.add("operator", "operator")
    callers.add("bob", "producer", "consumer", queues=("mail-*",))
    return callers


@pytest.fixture
def asking_web(subprocesses: None, own_replica: StandInReplica, callers: Callers) -> Iterator[Web]:
    """A web process with authentication."""
    web = Web(own_replica, own_replica.path.parent, {"tokens": str(callers.path)})
    try:
        web.start()
        eventually(lambda: web.send("GET", "/readyz").status == 200)
        yield web
    finally:
        web.stop()


def test_a_stream_is_opened_with_a_token_or_a_ticket(asking_web: Web, callers: Callers) -> None:
    """401 without a valid one, and 403 for a viewer, who neither produces nor consumes."""
    ticket = asking_web.send("POST", "/tickets", **callers.header("worker")).json["ticket"]

    assert asking_web.send("GET", "/stream").status == 401
    assert asking_web.send("GET", "/stream?ticket=x").status == 401
    assert asking_web.send("GET", "/stream", **callers.header("viewer")).status == 403
    # 426: the ticket is accepted, but the request is not a handshake.
    assert asking_web.send("GET", f"/stream?ticket={ticket}").status == 426


def test_each_message_needs_a_role_of_its_route(asking_web: Web, callers: Callers) -> None:
    """A consumer can neither enqueue nor cancel; the connection stays open."""
    with StreamClient(asking_web.port, headers=callers.header("worker")) as worker:
        for verb, body in (("enqueue", {}), ("cancel", {"ids": [1]}), ("purge", {"ids": [1]})):
            answer = worker.ask(verb, body)
            assert (answer["status"], answer["body"]["code"]) == (403, "insufficient_scope")
        assert worker.ask("subscribe", {"credit": 1})["status"] == 200
        assert worker.ask("conclude", {"ids": [99]})["body"] == {"results": [{"id": 99, "code": "not_found"}]}
    with StreamClient(asking_web.port, headers=callers.header("operator")) as operator:
        assert operator.ask("enqueue", {})["status"] == 201
        assert operator.ask("cancel", {"ids": [1]})["status"] == 200
    eventually(lambda: "who=worker what='POST /jobs/cancel /stream' outcome=403 address=127.0.0.1" in asking_web.log)
    assert "who=operator what='POST /jobs/cancel /stream' outcome=200 address=127.0.0.1" in asking_web.log
    assert "what='POST /jobs/conclude" not in asking_web.log


def test_messages_are_limited_to_the_callers_queues(asking_web: Web, callers: Callers) -> None:
    """Jobs of other queues are not found, with and without a key."""
    ids = asking_web.send("PUT", "/jobs/enqueue", TWO_QUEUES, **callers.header("operator")).json["ids"]
    asking_web.send("POST", "/jobs/dequeue", {"queues": ["mail-1", "other"], "count": 2}, **callers.header("operator"))

    with StreamClient(asking_web.port, headers=callers.header("bob")) as bob:
        assert bob.ask("enqueue", TWO_QUEUES)["status"] == 403
        assert bob.ask("enqueue", {"queue": "mail-2"})["status"] == 201
        for fields in ({}, {"key": "k"}):
            results = bob.ask("extend", {"ids": ids}, **fields)["body"]["results"]
            assert [result.get("code") for result in results] == [None, "not_found"]
        bob.say("subscribe", {"credit": 1, "queues": ["mail-2"]})
        assert [job["queue"] for job in bob.jobs(1)] == ["mail-2"]


def test_an_idempotency_key_belongs_to_its_caller_over_http_and_on_streams(asking_web: Web, callers: Callers) -> None:
    """Whether the caller opened the stream with a token or with a ticket."""
    job = {"queue": "mail-2"}
    ticket = asking_web.send("POST", "/tickets", **callers.header("operator")).json["ticket"]
    over_http = asking_web.send("PUT", "/jobs/enqueue", job, idempotency_key="k", **callers.header("operator")).json
    with StreamClient(asking_web.port, headers=callers.header("bob")) as bob:
        assert bob.ask("enqueue", job, key="k")["body"] != over_http
    with StreamClient(asking_web.port, headers=callers.header("operator")) as operator:
        assert operator.ask("enqueue", job, key="k")["body"] == over_http
    with StreamClient(asking_web.port, ticket=ticket) as operator:
        assert operator.ask("enqueue", job, key="k")["body"] == over_http


def test_a_subscription_to_a_forbidden_queue_closes_the_connection(asking_web: Web, callers: Callers) -> None:
    """With the code 4403, and a reason that names the queue."""
    with StreamClient(asking_web.port, headers=callers.header("bob")) as bob:
        bob.say("subscribe", {"credit": 1, "queues": ["mail-1", "other"]})
        code, reason = bob.closed()
    assert code == 4403
    assert reason.startswith("insufficient_scope: ")
    assert "'other'" in reason
