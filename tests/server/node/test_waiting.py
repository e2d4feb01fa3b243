"""Waiting consumers: when they are answered, and in which order."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.harness.fixtures import StartCluster, StartNode
from tests.support import eventually

LONG_S = 40
"""Longer than any request may take that does not wait."""


def test_a_short_wait_ends_before_a_long_one(start_node: StartNode) -> None:
    """Each consumer is answered at the end of its own wait, whatever the request timeout is."""
    node = start_node(request_timeout_s=LONG_S)
    long = node.send("POST", "/jobs/dequeue", {"wait": LONG_S})
    short = node.send("POST", "/jobs/dequeue", {"wait": 0.2})

    assert short.answer().status == 204
    assert not long.is_answered()
    job_id = node.call("PUT", "/jobs/enqueue").body["id"]
    assert long.answer().body["id"] == job_id


def test_waiting_consumers_are_served_in_order(start_node: StartNode) -> None:
    """One job each."""
    node = start_node()
    consumers = [node.send_waiting({"wait": LONG_S}) for _ in range(5)]

    ids = node.call("PUT", "/jobs/enqueue", [{"payload": number} for number in range(5)]).body["ids"]

    assert [consumer.answer().body["id"] for consumer in consumers] == ids


def test_a_queue_can_let_its_consumers_wait(start_node: StartNode) -> None:
    """If they do not say how long, they wait for its `wait_seconds`."""
    node = start_node()
    node.call("PATCH", "/queues/default", {"wait_seconds": LONG_S})
    consumer = node.send("POST", "/jobs/dequeue")
    eventually(lambda: node.status()["consumers_waiting"] == 1)
    job_id = node.call("PUT", "/jobs/enqueue").body["id"]
    assert consumer.answer().body["id"] == job_id


def test_polls_of_an_empty_queue_write_nothing_to_the_log(start_node: StartNode) -> None:
    """A job is still found once it is enqueued, or its delay is over."""
    node = start_node()
    node.call("PUT", "/jobs/enqueue", {"queue": "other"})
    before = node.index()
    assert [node.call("POST", "/jobs/dequeue", {"wait": wait}).status for wait in (0, 0, 0.1)] == [204] * 3
    assert node.index() == before

    delayed = node.call("PUT", "/jobs/enqueue", {"delay_seconds": 0.1}).body["id"]
    found = eventually(lambda: node.call("POST", "/jobs/dequeue").body)
    assert found["id"] == delayed


def test_the_number_of_waiting_consumers_is_reported(start_node: StartNode) -> None:
    """Until each of them has a job."""
    node = start_node()
    consumers = [node.send("POST", "/jobs/dequeue", {"wait": LONG_S}) for _ in range(3)]
    eventually(lambda: node.status()["consumers_waiting"] == 3)

    node.call("PUT", "/jobs/enqueue", [{}] * 2)
    eventually(lambda: sum(consumer.is_answered() for consumer in consumers) == 2)
    assert node.status()["consumers_waiting"] == 1
    node.call("PUT", "/jobs/enqueue")
    assert {consumer.answer().status for consumer in consumers} == {200}
    assert node.status()["consumers_waiting"] == 0


def test_a_job_with_an_expired_lease_goes_to_a_waiting_consumer(start_node: StartNode) -> None:
    """Without any further request."""
    node = start_node()
    job_id = node.call("PUT", "/jobs/enqueue").body["id"]
    lost = node.call("POST", "/jobs/dequeue", {"lease_seconds": 1}).body

    found = node.ask("POST", "/jobs/dequeue", {"wait": LONG_S})

    assert (found.status, found.body["id"], found.body["attempt"]) == (200, job_id, 2)
    assert found.body["lease_token"] > lost["lease_token"]
    late = node.call("POST", f"/jobs/{job_id}/conclude", {"lease_token": lost["lease_token"]})
    assert (late.status, late.body["code"]) == (409, "lease_lost")


def test_a_job_goes_to_the_first_matching_consumer(start_node: StartNode) -> None:
    """By queues, types and tags."""
    node = start_node()
    wishes = ({"queue": "a"}, {"queues": ["b", "a"], "type": "X"}, {"queue": "b", "tags": {"to": "ada"}}, {})
    other, kind, tagged, plain = (node.send_waiting({"wait": LONG_S} | wish) for wish in wishes)

    jobs = [{}, {"queue": "b", "tags": {"to": "ada"}}, {"queue": "a"}, {"queue": "a", "type": "X"}]
    ids = node.call("PUT", "/jobs/enqueue", jobs).body["ids"]

    assert plain.answer().body["id"] == ids[0]
    assert tagged.answer().body["id"] == ids[1]
    assert [other.answer().body["id"], kind.answer().body["id"]] == ids[2:]


def test_a_ready_job_wakes_consumers_on_other_nodes(start_cluster: StartCluster) -> None:
    """Enqueued, due, released, retried or redriven, or its lease expired or its queue resumed."""
    cluster = start_cluster()
    here, there, _ = cluster.nodes
    asks = {"wait": LONG_S, "lease_seconds": 300}
    job = {"id": 0, "lease_token": 0}

    def say(verb: str, **more: Any) -> Callable[[], object]:
        return lambda: there.call("POST", f"/jobs/{job['id']}/{verb}", more)

    steps: list[tuple[str, Callable[[], object]]] = [
        ("enqueued", lambda: there.call("PUT", "/jobs/enqueue")),
        ("released", say("release")),
        ("failed", say("fail", retry_in_seconds=0)),
        ("failed, later", say("fail", retry_in_seconds=0.3)),
        ("lease over", say("extend", lease_seconds=1)),
    ]
    for what, happens in steps:
        waits = here.send_waiting(asks)
        happens()
        answer = waits.answer()
        assert answer.status == 200, what
        assert what == "enqueued" or answer.body["id"] == job["id"], what
        job = answer.body

    there.call("POST", f"/jobs/{job['id']}/fail", {"retryable": False})
    waits = here.send_waiting(asks)
    say("redrive")()
    assert waits.answer().body["id"] == job["id"]

    waits = here.send_waiting(asks)
    due_id = there.call("PUT", "/jobs/enqueue", {"delay_seconds": 0.3}).body["id"]
    assert waits.answer().body["id"] == due_id

    there.call("POST", "/queues/default/pause")
    waits = here.send_waiting(asks)
    resumed_id = there.call("PUT", "/jobs/enqueue").body["id"]
    assert not waits.is_answered()
    there.call("POST", "/queues/default/resume")
    assert waits.answer().body["id"] == resumed_id


def test_resuming_a_queue_serves_waiting_consumers(start_node: StartNode) -> None:
    """The job was there before."""
    node = start_node()
    node.call("POST", "/queues/default/pause")
    consumer = node.send_waiting({"wait": LONG_S})
    job_id = node.call("PUT", "/jobs/enqueue").body["id"]
    assert not consumer.is_answered()
    node.call("POST", "/queues/default/resume")
    assert consumer.answer().body["id"] == job_id


def test_a_client_can_wait_for_a_result_on_any_node(start_cluster: StartCluster) -> None:
    """If the job does not finish in time, it is returned as it is."""
    cluster = start_cluster()
    first, second, third = cluster.nodes
    ids = first.call("PUT", "/jobs/enqueue", [{}, {}]).body["ids"]
    assert third.call("GET", f"/jobs/{ids[0]}").body["status"] == "QUEUED"
    waiting = second.send("GET", f"/jobs/{ids[0]}?wait={LONG_S}&until=finished")
    stale = third.send("GET", f"/jobs/{ids[0]}?wait={LONG_S}&consistency=stale")
    in_vain = third.send("GET", f"/jobs/{ids[1]}?wait=0.2")

    assert in_vain.answer().body["status"] == "QUEUED"
    first.call("POST", "/jobs/dequeue")
    assert not waiting.is_answered()
    first.call("POST", f"/jobs/{ids[0]}/conclude", {"result": "here"})
    assert waiting.answer().body["result"] == "here"
    assert stale.answer().body["result"] == "here"


def test_the_leaders_limits_apply_to_the_cluster(start_node: StartNode) -> None:
    """`--max-jobs` is part of the log; at the limit only enqueue is refused, with 503."""
    node = start_node(max_jobs=2)
    full = node.ask("PUT", "/jobs/enqueue", [{}, {}, {}])
    assert (full.status, full.body["code"]) == (503, "queue_full")
    assert int(full.headers["retry-after"]) > 0
    node.call("PUT", "/jobs/enqueue", [{}, {}])
    assert node.ask("PUT", "/jobs/enqueue").status == 503
    node.call("POST", "/jobs/dequeue")
    node.call("POST", "/jobs/1/conclude")
    assert node.ask("PUT", "/jobs/enqueue").status == 201


def test_the_number_of_waiting_requests_is_limited(start_node: StartNode) -> None:
    """For a job or for its end; a request that can be answered at once need not wait."""
    node = start_node(waiting_max=2)
    jobs = node.call("PUT", "/jobs/enqueue", [{"queue": "held"}, {"queue": "other"}]).body["ids"]
    waiting = [node.send_waiting({"wait": LONG_S}) for _ in range(2)]

    for refused in (
        node.ask("POST", "/jobs/dequeue", {"wait": LONG_S}),
        node.ask("GET", f"/jobs/{jobs[0]}?wait={LONG_S}"),
    ):
        assert (refused.status, refused.body["code"]) == (503, "too_many_waiting")
        assert refused.headers["retry-after"] == "5"
    assert node.ask("POST", "/jobs/dequeue", {"wait": LONG_S, "queue": "other"}).body["id"] == jobs[1]
    assert node.ask("POST", "/jobs/dequeue").status == 204

    node.call("PUT", "/jobs/enqueue", [{}] * 2)
    assert [consumer.answer().status for consumer in waiting] == [200, 200]
    assert node.ask("POST", "/jobs/dequeue", {"wait": 0.1}).status == 204
