"""Which ready jobs count as taken by no consumer. `tests.worker.fleet.test_unserved` has real workers."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.jobs import TRANSIENT
from cqueue.server.core.types.operations import Conclude, Conclusion, Enqueue, NewJob, Options, SetQueue
from cqueue.server.core.types.queries import Explain
from cqueue.server.node import ipc
from cqueue.server.replica import unserved
from cqueue.server.web.schemas.job import decode_explanation
from tests.server.replica.simulated import (
    DEQUEUE,
    ENQUEUE,
    NODE,
    Asked,
    alone,
    do,
    leader_and_others,
    let_pass,
    lose_leader,
)
from tests.server.replica.workers import SLOTS, Worker

WAITED_S = 0.3
UNATTENDED_S = 2


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    monkeypatch.setattr(unserved, "WAITED_MS", 800 * WAITED_S)
    monkeypatch.setattr(unserved, "UNATTENDED_MS", 1000 * UNATTENDED_S)
    monkeypatch.setattr(unserved, "CACHED_MS", 0)


def reasons(cluster, job_id):
    return decode_explanation(Asked(cluster, NODE, ipc.QUERY, ipc.encode(Explain(job_id))).answer[2]).reasons


def worker_of_other_types(cluster, node_id=NODE, **wish):
    worker = Worker(cluster, "worker", node_id, **{"types": ("B",)} | wish)
    worker.poll()
    return worker


@alone
@pytest.mark.parametrize(
    ("wish", "health", "is_taker"),
    [
        ({"types": ("A",), "tags": {"to": "ada"}}, {}, True),
        ({"types": ("A",), "tags": {"to": "bob"}}, {}, False),
        ({}, {}, False),
        ({}, {"A": "stepped_back"}, True),
    ],
    ids=["its type and tag", "another tag", "another type", "stepped back from its type"],
)
def test_a_job_has_no_consumer_unless_a_worker_has_its_type_and_tags(calm, wish, health, is_taker):
    worker_of_other_types(calm, **wish).check_in(health=health)
    do(calm, NODE, Enqueue([NewJob("A", b"1", options=Options(tags={"to": "ada"}))]))
    let_pass(calm, WAITED_S)
    assert reasons(calm, 1) == (["next"] if is_taker else ["next", "no_consumer"])


@alone
def test_busy_workers_explain_only_the_wait_of_a_job_that_is_next(calm):
    do(calm, NODE, Enqueue(ENQUEUE.jobs * (SLOTS + 1)))
    Worker(calm, "worker").poll(SLOTS)
    assert ("workers_busy" in reasons(calm, 1), reasons(calm, SLOTS + 1)) == (False, ["next", "workers_busy"])


@alone
def test_a_job_counts_only_after_it_has_been_ready_for_a_while(calm):
    worker = worker_of_other_types(calm)
    do(calm, NODE, Enqueue([NewJob("A", b"1", options=Options(delay_ms=500))]))
    let_pass(calm, 0.6)
    assert (reasons(calm, 1), worker.check_in().unserved) == (["next"], [])
    let_pass(calm, WAITED_S)
    do(calm, NODE, ENQUEUE)
    assert (reasons(calm, 1), reasons(calm, 2)) == (["next", "no_consumer"], ["behind"])
    assert worker.check_in().unserved == [("default", "A")]


@alone
def test_a_transient_queue_needs_no_consumer(calm):
    worker = worker_of_other_types(calm, queues=(f"replies{TRANSIENT}",))
    do(calm, NODE, Enqueue([NewJob("A", b"1", f"replies{TRANSIENT}")]))
    let_pass(calm, WAITED_S)
    assert worker.check_in().unserved == []


@pytest.mark.slow
@alone
@pytest.mark.parametrize(("limit", "later"), [({}, [("default", "A")]), ({"key_rate_milli": 1_000}, [])])
def test_a_plain_consumer_may_return_for_a_while_and_for_longer_under_a_rate_limit(calm, limit, later):
    worker = worker_of_other_types(calm)
    do(calm, NODE, SetQueue("default", **limit), ENQUEUE, ENQUEUE, DEQUEUE, Conclude([Conclusion(1)]))
    let_pass(calm, WAITED_S)
    assert worker.check_in().unserved == []
    let_pass(calm, UNATTENDED_S)
    assert worker.check_in().unserved == later


@pytest.mark.slow
def test_a_node_without_a_leader_names_no_types(calm):
    """The jobs may have ended long ago."""
    _, follower, _ = leader_and_others(calm)
    worker = worker_of_other_types(calm, follower)
    do(calm, follower, ENQUEUE)
    let_pass(calm, WAITED_S)
    assert worker.check_in().unserved == [("default", "A")]
    lose_leader(calm)
    assert worker.check_in().unserved == []
