"""`Client.events`: every change in order, even if connections are lost."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from cqueue import Client
from cqueue.client.models import Event
from cqueue.client.transport.retry import RetryPolicy
from cqueue.client.transport.sends import Lost, NotSent, Response, SendOutcome
from cqueue.client.transport.streams import EventReader
from cqueue.errors import Refused, Unavailable
from tests.harness.fixtures import StartCluster, StartNode


def event_frame(place: str, job_id: int) -> bytes:
    """An event as a node sends it."""
    data = {"event": "enqueue", "id": job_id, "status": "QUEUED", "queue": "q", "type": "t",
            "at": "2026-01-02T03:04:05.678Z"}  # fmt: skip
    return f"id: {place}\ndata: {json.dumps(data)}\n\n".encode()


def end_frame(code: str) -> bytes:
    """The end of a stream as a node sends it."""
    return b"event: end\ndata: " + json.dumps({"code": code, "detail": "so it is"}).encode() + b"\n\n"


GONE = Response(410, {}, b'{"code":"events_gone","detail":"no longer kept"}')
STOPPING = Response(503, {"retry-after": "1"}, b'{"code":"shutting_down","detail":"stops"}')


class Time:
    """A clock that only tests advance."""

    now_s = 0.0


@pytest.fixture
def time() -> Time:
    """A clock at 0."""
    return Time()


@pytest.fixture
def reader(time: Time) -> EventReader:
    """A reader for two nodes, with a timeout of 30 s."""
    return EventReader(RetryPolicy(("a", "b"), timeout_s=30, clock=lambda: time.now_s), {"queue": "q"})


def take(reader: EventReader, *parts: bytes) -> list[Event]:
    """The events in these parts of one connection."""
    reader.request()
    return [event for part in parts for event in reader.read(part)]


def test_parts_may_end_anywhere(reader: EventReader) -> None:
    """The events are the same."""
    whole = b"retry: 1000\n\n" + event_frame("17.0", 1) + event_frame("17.1", 2) + b": so far\nid: 18.0\n\n"
    events = take(reader, *(whole[at : at + 1] for at in range(len(whole))))
    assert [(event.place, event.id) for event in events] == [("17.0", 1), ("17.1", 2)]
    assert reader.place == "18.0"


def test_the_next_connection_continues_after_the_last_position_on_another_node(reader: EventReader) -> None:
    """Even if the node sent only positions, and no events."""
    assert "Last-Event-ID" not in reader.request().headers
    take(reader, event_frame("17.0", 1), b": so far\nid: 19.0\n\n", b"id: 20.0\ndata: {half")
    reader.pause_s()
    request = reader.request()
    assert (request.node, request.target) == ("http://b", "/events?queue=q")
    assert request.headers["Last-Event-ID"] == "19.0"
    assert take(reader, event_frame("20.0", 3))[0].id == 3


def test_an_event_that_the_caller_did_not_receive_is_sent_again(reader: EventReader) -> None:
    """The position advances after the caller has taken the event."""
    reader.request()
    events = reader.read(event_frame("17.0", 1) + event_frame("17.1", 2))
    next(events)
    next(events)
    assert reader.place == "17.0"


def test_events_are_gone_only_if_no_node_has_them(reader: EventReader) -> None:
    """A node that has been running longer may have them."""
    assert list(reader.read(GONE)) == []
    reader.pause_s()
    assert len(take(reader, event_frame("17.0", 1))) == 1
    assert take(reader, end_frame("events_gone")) == []
    with pytest.raises(Refused) as caught:
        list(reader.read(GONE))
    assert caught.value.code == "events_gone"


def test_after_a_restart_in_memory_or_a_restore_the_new_history_is_followed(reader: EventReader) -> None:
    """The node's log is shorter than the position, so the position is from another history."""
    take(reader, event_frame("17.0", 1), end_frame("events_gone"))
    for detail, after in (("no 17.0 yet; it has those after 3.0", "3.0"), ("not that far", "0.0")):
        reader.place = "17.0"
        shorter = Response(410, {"x-cqueue-index": "5"}, json.dumps({"code": "events_gone", "detail": detail}).encode())
        assert list(reader.read(shorter)) == []
        assert reader.request().headers["Last-Event-ID"] == after
    assert [event.place for event in take(reader, event_frame("4.1", 1))] == ["4.1"]


def test_a_refusal_is_raised_when_each_node_has_given_it() -> None:
    """Another node may have other settings."""
    reader = EventReader(RetryPolicy(("a", "b")), {})
    refusal = Response(404, {}, b'{"code":"events_off","detail":"no"}')
    assert list(reader.read(refusal)) == []
    reader.pause_s()
    assert reader.request().node == "http://b"
    with pytest.raises(Refused):
        list(reader.read(refusal))


@pytest.mark.parametrize("failure", [NotSent("refused"), Lost("reset"), STOPPING])
def test_it_reconnects_until_no_node_has_responded_within_the_timeout(
    reader: EventReader, time: Time, failure: SendOutcome
) -> None:
    """The timeout starts with the first failure."""
    assert list(reader.read(b": so far\nid: 1.0\n\n")) == []
    time.now_s = 58
    assert list(reader.read(failure)) == []
    time.now_s = 87
    assert list(reader.read(failure)) == []
    time.now_s = 89
    with pytest.raises(Unavailable):
        list(reader.read(failure))


def test_pauses_grow_up_to_a_limit(reader: EventReader) -> None:
    """They start again after a node has responded."""
    pauses_s = [reader.pause_s() for _ in range(3000)]
    assert pauses_s[0] < 0.2
    assert max(pauses_s) == 2.0
    take(reader, b": so far\nid: 1.0\n\n")
    assert reader.pause_s() < 0.2


def test_events_arrive_in_order_as_they_happen(start_node: StartNode) -> None:
    """Only matching ones; without a position, only new ones."""
    node = start_node()
    with Client(f"{node.host}:{node.port}") as client:
        client.enqueue(queue="mail")
        client.enqueue(queue="other")
        client.cancel(1)
        with closing(client.events(after="0.0", queue="mail", status=["QUEUED", "CANCELLED"])) as events:
            seen = [next(events), next(events)]
            client.enqueue(queue="mail")
            seen.append(next(events))
    assert [(event.event, event.id) for event in seen] == [("enqueue", 1), ("cancel", 1), ("enqueue", 3)]


def test_killing_nodes_neither_loses_nor_repeats_events(start_cluster: StartCluster) -> None:
    """SIGKILL of the node that sends them; the next one continues."""
    cluster = start_cluster()
    doomed, *others = cluster.nodes
    seen = []
    with (
        Client(*(f"{node.host}:{node.port}" for node in cluster.nodes)) as reader,
        Client(*(f"{node.host}:{node.port}" for node in others)) as producer,
        closing(reader.events(after="0.0")) as events,
    ):
        producer.enqueue_many([{}] * 10)
        seen += [next(events).id for _ in range(5)]
        doomed.kill()
        producer.enqueue_many([{}] * 10)
        seen += [next(events).id for _ in range(15)]
    assert seen == list(range(1, 21))
