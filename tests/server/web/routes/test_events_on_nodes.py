"""`GET /events` sends changes in order, without gaps or repeats, from any node, for as long as they are kept."""

from __future__ import annotations

import signal
from typing import Any

import pytest

from tests.harness.fixtures import StartCluster, StartNode
from tests.server.web.routes.event_stream import LIFE, following, given_life
from tests.support import eventually


def test_every_change_is_sent_in_order(start_node: StartNode) -> None:
    """From now on, without `after`; each with the job's state right after it."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", {"queue": "before"})
    with following(node) as stream:
        job_id = given_life(node)
        told = [stream.event() for _ in LIFE]
    assert [data["event"] for _, data in told] == LIFE
    assert {data["id"] for _, data in told} == {job_id}
    assert [data["status"] for _, data in told] == ["QUEUED", "IN_PROGRESS", "QUEUED", "IN_PROGRESS", "CONCLUDED"]
    _, failed = told[2]
    assert (failed["error"], failed["consumer"], failed["attempt"]) == ("no", "ada", 1)


def test_a_stream_can_be_resumed_at_another_node(start_cluster: StartCluster) -> None:
    """Event ids are positions in the log, the same on all nodes."""
    cluster = start_cluster(3)
    first, second, third = cluster.nodes
    for _ in range(3):
        given_life(first)
    with following(first, "?after=0.0") as stream:
        whole = stream.events(3 * len(LIFE))
    assert [event for _, event, _ in whole] == LIFE * 3
    for node in (second, third):
        for start in (0, 4, 9):
            with following(node, **{"Last-Event-ID": whole[start][0]}) as stream:
                assert stream.events(len(whole) - start - 1) == whole[start + 1 :]


def test_a_batch_has_one_index_and_many_positions(start_node: StartNode) -> None:
    """So that a client can resume in the middle of it."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", [{}] * 5)
    with following(node, "?after=0.0") as stream:
        told = stream.events(5)
    index = told[0][0].partition(".")[0]
    assert [place for place, _, _ in told] == [f"{index}.{position}" for position in range(1, 6)]
    with following(node, f"?after={told[2][0]}") as stream:
        assert stream.events(2) == told[3:]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("queue=b", [2]),
        ("type=x", [1, 3]),
        ("type=x&type=y", [1, 2, 3]),
        ("status=SCHEDULED", [3]),
        ("job=2", [2]),
        ("queue=b&type=x&job=4", []),
    ],
)
def test_events_can_be_filtered(start_node: StartNode, query: str, expected: list[int]) -> None:
    """By queue, type, status and job; the position advances even if no event matches."""
    node = start_node()
    jobs = [{"type": "x"}, {"type": "y", "queue": "b"}, {"type": "x", "delay_seconds": 100}]
    node.call("PUT", "/jobs/enqueue", jobs)
    with following(node, f"?after=0.0&{query}") as stream:
        assert [job for _, _, job in stream.events(len(expected))] == expected
        assert next(block for block in stream._blocks if "data" not in block and "id" in block)["id"].endswith(".3")


def test_dropped_events_are_reported_as_gone(start_node: StartNode) -> None:
    """410 with the oldest position; a client that is too slow gets the same at the end of its stream."""
    node = start_node(events_max=10)
    for _ in range(4):
        node.call("PUT", "/jobs/enqueue", [{}] * 8)
    answer = node.ask("GET", "/events?after=1.0")
    assert (answer.status, answer.body["code"]) == (410, "events_gone")
    since = answer.body["detail"].rpartition(" ")[2]
    with following(node, f"?after={since}") as stream:
        kept = stream.events(10)
    with following(node, "?after=0.0") as stream:
        assert stream.events(10) == kept


def test_a_position_of_another_log_is_reported_as_gone(start_node: StartNode) -> None:
    """After a restart in memory, or a restore, the log may end before it."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue")
    answer = node.ask("GET", "/events?after=1000.0")
    assert (answer.status, answer.body["code"]) == (410, "events_gone")
    assert int(answer.headers["x-cqueue-index"]) < 1000
    with following(node, f"?after={answer.body['detail'].rpartition(' ')[2]}") as stream:
        assert [job for _, _, job in stream.events(1)] == [1]


def test_events_can_be_disabled(start_node: StartNode) -> None:
    """404 with the name of the setting."""
    answer = start_node(events_max=0).ask("GET", "/events")
    assert (answer.status, answer.body["code"]) == (404, "events_off")
    assert "--events-max" in answer.body["detail"]


@pytest.mark.parametrize("query", ["after=x", "after=1", "after=1.", "job=0", "job=x", "status=DONE", "queue=", "x=1"])
def test_invalid_filters_are_refused(start_node: StartNode, query: str) -> None:
    """With 422, before anything is sent."""
    answer = start_node().ask("GET", f"/events?{query}")
    assert (answer.status, answer.body["code"]) == (422, "invalid_field")


def test_a_stopping_node_ends_its_streams_with_an_event(start_node: StartNode) -> None:
    """Its type differs from that of changes."""
    node = start_node()
    with following(node) as stream:
        node.call("PUT", "/jobs/enqueue")
        assert stream.events(1)[0][1] == "enqueue"
        node.send_signal(signal.SIGTERM)
        _, end = stream.event()
        assert (end["event"], end["code"]) == ("end", "shutting_down")
    assert node.wait() == 0


def test_a_durable_node_keeps_its_events_across_a_restart(start_node: StartNode, tmp_path: Any) -> None:
    """It rebuilds them from its log."""
    node = start_node(data_dir=str(tmp_path / "data"))
    given_life(node)
    node.kill()
    node.start()
    eventually(lambda: node.call("GET", "/readyz").status == 200)
    with following(node, "?after=0.0") as stream:
        assert [event for _, event, _ in stream.events(len(LIFE))] == LIFE
