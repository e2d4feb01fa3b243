"""`GET /stream` on a real node, which applies the requests that arrive together in one log entry."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.fixtures import StartNode
from tests.server.web.stream.client import StreamClient


@pytest.fixture
def client(start_node: StartNode) -> Iterator[StreamClient]:
    """It holds a job with the unique key `k`."""
    with StreamClient(start_node().port) as client:
        client.ask("enqueue", {"unique_key": "k", "max_attempts": 1})
        client.ask("subscribe", {"credit": 1})
        yield client


def answers(client: StreamClient, *sent: tuple[str, Any]) -> list[Any]:
    """The answers to messages that are sent in one frame."""
    messages = [client.message(*each) for each in sent]
    client.send(messages)
    return [client.answer_to(message["id"])["body"] for message in messages]


def test_messages_of_a_frame_are_applied_in_their_order(client: StreamClient) -> None:
    """Whatever the order of operations in a log entry is."""
    held = [{"id": job["id"], "lease_token": job["lease_token"]} for job in client.jobs(1)]
    again = ("enqueue", {"unique_key": "k"})
    ids = {"ids": [1]}
    added, reported, ended, added_again, purged = answers(
        client, again, ("progress", {"jobs": held}), ("conclude", {"jobs": held}), again, ("purge", ids)
    )
    assert added == {"id": 1, "duplicate": True}
    assert reported["results"] == [{"id": 1, "status": "IN_PROGRESS"}]
    assert ended["results"] == [{"id": 1, "status": "CONCLUDED"}]
    assert added_again == {"id": 2}
    assert purged["results"] == [{"id": 1, "status": "CONCLUDED"}]


def test_the_next_job_comes_with_the_entry_that_ends_the_last_one(client: StreamClient) -> None:
    """Even if the client adds that job in the same frame."""
    (job,) = client.jobs(1)
    held = {"id": job["id"], "lease_token": job["lease_token"]}
    messages = [client.message("conclude", {"jobs": [held]}), client.message("enqueue", {})]
    client.send(messages)
    received = [client.answer_to(message["id"]) for message in messages] + [client.event("jobs")]
    assert len({message["index"] for message in received}) == 1
