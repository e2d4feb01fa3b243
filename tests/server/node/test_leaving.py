"""Consumers that disconnect while they wait for a job, while it is sent, or after they have received it."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from tests.harness.fixtures import StartNode
from tests.server.node.leaving import given_consumer, reset
from tests.support import eventually

WAIT_S = 40


@pytest.mark.parametrize("leave", [socket.socket.close, reset], ids=["closes", "resets"])
def test_a_client_that_disconnects_while_waiting_gets_no_job(start_node: StartNode, leave: Any) -> None:
    """The next consumer gets the job."""
    node = start_node()
    first = given_consumer(node, {"wait": WAIT_S})
    second = node.send_waiting({"wait": WAIT_S})
    leave(first)

    job_id = node.call("PUT", "/jobs/enqueue").body["id"]

    answer = second.answer()
    assert (answer.body["id"], answer.body["attempt"]) == (job_id, 1)


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/jobs/dequeue", {"lease_seconds": 300}),
        ("/jobs/release", {"ids": [99], "next": {"lease_seconds": 300}}),
    ],
)
def test_a_job_is_released_if_its_answer_cannot_be_written(
    start_node: StartNode, path: str, body: dict[str, Any]
) -> None:
    """At once, and without using an attempt, instead of after its lease."""
    node = start_node(body_bytes_max=16_000_000)
    job_id = node.call("PUT", "/jobs/enqueue", {"payload": "x" * 8_000_000}).body["id"]
    consumer = given_consumer(node, body, receives_bytes=4_096, path=path)
    eventually(lambda: node.call("GET", f"/jobs/{job_id}").body["status"] == "IN_PROGRESS")

    reset(consumer)

    again = node.ask("POST", "/jobs/dequeue", {"wait": WAIT_S})
    assert (again.status, again.body["id"], again.body["attempt"]) == (200, job_id, 1)
    events = [change["event"] for change in node.call("GET", f"/jobs/{job_id}/history").body["changes"]]
    assert events == ["enqueue", "hand_out", "release", "hand_out"]


def test_a_client_that_received_its_answer_keeps_the_job(start_node: StartNode) -> None:
    """Closing the connection afterwards is normal, as curl does."""
    node = start_node()
    job_id = node.call("PUT", "/jobs/enqueue").body["id"]
    consumer = given_consumer(node, {})
    assert consumer.recv(65_536).startswith(b"HTTP/1.1 200 ")
    consumer.close()

    assert node.call("POST", "/jobs/dequeue").status == 204
    assert node.call("GET", f"/jobs/{job_id}").body["status"] == "IN_PROGRESS"


def test_an_idempotent_dequeue_can_be_repeated_after_a_disconnect(start_node: StartNode) -> None:
    """Its key gets the same job again."""
    node = start_node(body_bytes_max=16_000_000)
    job_id = node.call("PUT", "/jobs/enqueue", {"payload": "x" * 8_000_000}).body["id"]
    consumer = given_consumer(node, {}, "Idempotency-Key: k\r\n", receives_bytes=4_096)
    eventually(lambda: node.call("GET", f"/jobs/{job_id}").body["status"] == "IN_PROGRESS")
    reset(consumer)

    assert node.call("POST", "/jobs/dequeue").status == 204
    again = node.ask("POST", "/jobs/dequeue", {}, headers={"Idempotency-Key": "k"})
    assert (again.status, again.body["id"], again.body["attempt"]) == (200, job_id, 1)
