"""How soon waiting clients get their responses.

Times are simulated: they depend on iterations and messages, not on the speed of the machine.
"""

from __future__ import annotations

from typing import Any

import pytest

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import (
    Conclude,
    Conclusion,
    Dequeue,
    Enqueue,
    Fail,
    FailedAttempt,
    Held,
    NewJob,
    Operation,
    Options,
    Release,
    SetQueue,
)
from cqueue.server.core.types.results import Dequeued, Enqueued
from cqueue.server.node.ipc import FOLLOW, RESULT, encode
from tools.simulation.cluster import Setup
from tools.simulation.scenario_steps import Stage, is_done
from tools.simulation.workload import Request, decode, submit

SOON_S = 0.05
"""Half of the time between two heartbeats, and several round trips."""
WAIT_MS = 30_000
BEFORE_A_COMMIT_S = 0.002
"""The node has proposed the operation, and no other node has received it."""


def send(stage: Stage, node_id: str, what: Operation, wait_ms: int = 0) -> Request:
    """Send an operation to a node."""
    request = Request(len(stage.history) + 1, node_id, what, stage.world.now_s)
    stage.history.append(request)
    submit(stage.cluster, request, wait_ms, lambda _request: None)
    return request


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_waiting_consumer_gets_a_job_before_the_next_heartbeat(nodes: int) -> None:
    """Nothing else happens, so only the job itself can wake the node of the consumer."""
    stage = Stage(1, Setup(nodes))
    stage.open()
    here, there = stage.ids[-1], stage.ids[0]
    first = send(stage, here, Dequeue(1))
    stage.reach(lambda: is_done(first))
    consumers = [send(stage, here, Dequeue(1), WAIT_MS) for _ in range(3)]
    stage.run(1.0)
    assert not any(map(is_done, consumers))

    stage.write(there)
    stage.expect("an enqueued job is delivered", lambda: is_done(consumers[0]), SOON_S)
    stage.run(1.0)
    send(stage, there, Release([Held(1)]))
    stage.expect("a released job is delivered", lambda: is_done(consumers[1]), SOON_S)
    stage.run(1.0)
    send(stage, there, Fail([FailedAttempt(2, retry_in_ms=0)]))
    stage.expect("a failed job is delivered", lambda: is_done(consumers[2]), SOON_S)
    assert stage.violations == []


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("whose", ["", "key_"])
def test_a_waiting_consumer_gets_a_job_as_soon_as_a_limit_allows(nodes: int, whose: str) -> None:
    """After a conclusion, or when there is a token; nothing is enqueued meanwhile."""
    stage = Stage(1, Setup(nodes))
    stage.open()
    here, there = stage.ids[-1], stage.ids[0]
    limits: dict[str, Any] = {f"{whose}max_in_progress": 1, f"{whose}rate_milli": 500, f"{whose}rate_burst": 2}
    stage.run(1.0)  # until all members know that the others can read this
    send(stage, there, SetQueue("mail", **limits))
    added = send(stage, there, Enqueue([NewJob("A", b"1", "mail", Options(group_keys=GroupKeys(limit="smtp")))] * 3))
    stage.reach(lambda: is_done(added))
    consumers = [send(stage, here, Dequeue(1, queues=("mail",)), WAIT_MS) for _ in range(3)]
    stage.reach(lambda: is_done(consumers[0]))
    stage.run(0.2)
    enqueued = decode(added.body)
    assert isinstance(enqueued, Enqueued)
    send(stage, there, Conclude([Conclusion(enqueued.ids[0])]))
    stage.expect("there is room for a job, and it is delivered", lambda: is_done(consumers[1]), SOON_S)
    concluded = send(stage, there, Conclude([Conclusion(enqueued.ids[1])]))
    stage.reach(lambda: is_done(concluded))
    stage.run(1.5)
    assert not is_done(consumers[2])
    stage.expect("it is time for a job, and it is delivered", lambda: is_done(consumers[2]), 0.5)
    assert stage.violations == []


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_dequeue_gets_a_job_of_the_same_entry(nodes: int) -> None:
    """Dequeues come last in an entry, and one that has been waiting before is proposed with the new job."""
    stage = Stage(1, Setup(nodes))
    stage.open()
    node_id = stage.ids[-1]
    first = send(stage, node_id, Dequeue(1))
    stage.reach(lambda: is_done(first))
    consumer = send(stage, node_id, Dequeue(1), WAIT_MS)
    written = stage.write(node_id)
    stage.expect("the job is delivered", lambda: is_done(consumer), SOON_S)
    assert stage.violations == []
    assert consumer.index == written.index


def test_the_job_of_a_disconnected_consumer_goes_to_the_next_one() -> None:
    """The node releases it in a separate iteration."""
    stage = Stage(1, Setup(3))
    stage.open()
    node_id = stage.ids[-1]
    leaving = Request(0, node_id, Dequeue(1), stage.world.now_s)
    disconnect = submit(stage.cluster, leaving, 0, lambda _request: None)
    next_one = send(stage, node_id, Dequeue(1), WAIT_MS)
    stage.run(BEFORE_A_COMMIT_S)
    disconnect()
    stage.expect("the job is delivered", lambda: is_done(next_one), SOON_S)
    assert stage.violations == []
    result = decode(next_one.body)
    assert isinstance(result, Dequeued)
    assert [(job.id, job.lease_token) for job in result.jobs] == [(1, 2)]


def test_a_follower_of_changes_is_notified_before_the_next_heartbeat() -> None:
    """On a node that received no other request."""
    stage = Stage(1, Setup(3))
    stage.open()
    here, there = stage.ids[-1], stage.ids[0]
    outcomes: list[int] = []
    replica = stage.cluster.nodes[here].replica
    assert replica is not None
    replica.submit(FOLLOW, encode(ChangeFilter()), WAIT_MS, lambda outcome, _index, _body: outcomes.append(outcome))
    stage.run(1.0)
    assert outcomes == []
    stage.write(there)
    stage.expect("the change is reported", lambda: outcomes == [RESULT], SOON_S)
    assert stage.violations == []
