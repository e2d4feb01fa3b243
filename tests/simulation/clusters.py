"""Starts a simulated cluster, and sends it the requests of clients and operators."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Order
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.virtual_time import World


def given_cluster(world: World, *, spares: int = 1, durable: bool = True, level: int = LEVEL) -> Cluster:
    """Three members with a leader, and running nodes that are not members."""
    setup = Setup(3, spares=spares, durable=durable, compact_bytes=2_000, trailing_entries=0, level_max=level)
    cluster = Cluster(world, setup)
    until(cluster, lambda: leader_of(cluster) is not None)
    run(cluster, 1.0)
    return cluster


def run(cluster: Cluster, seconds: float) -> None:
    """Advance the simulated time."""
    cluster.world.run_until(cluster.world.now_s + seconds)


def until(cluster: Cluster, condition: Callable[[], bool], within_s: float = 20.0) -> None:
    """Advance the simulated time until the condition is true."""
    end_s = cluster.world.now_s + within_s
    while not condition():
        assert cluster.world.now_s < end_s, f"still not so after {within_s} simulated seconds"
        run(cluster, 0.01)


def leader_of(cluster: Cluster) -> str | None:
    """The leader, if all running members agree on it."""
    known = {cluster.nodes[member].consensus.leader_id for member in cluster.members() if cluster.is_up(member)}
    return known.pop() if len(known) == 1 else None


def ordered(cluster: Cluster, through: str, order: Order) -> list[str]:
    """Send an administrative command; its outcome is appended to the list: "done" or the error code."""
    responses: list[str] = []

    def reply(outcome: int, _index: int, body: bytes) -> None:
        responses.append("done" if outcome == ipc.RESULT else ipc.decode_failure(body).code)

    replica = cluster.nodes[through].replica
    assert replica is not None
    replica.submit(ipc.ORDER, ipc.encode(order), 0, reply)
    cluster.wake(through)
    return responses


def done(cluster: Cluster, through: str, order: Order) -> None:
    """Send an administrative command that succeeds."""
    responses = ordered(cluster, through, order)
    until(cluster, lambda: bool(responses))
    assert responses == ["done"]


def enqueued(cluster: Cluster, through: str) -> None:
    """Enqueue a job at a node, and wait for the response."""
    responses: list[int] = []
    replica = cluster.nodes[through].replica
    assert replica is not None
    body = ipc.encode(Enqueue([NewJob("A", b"1")]))
    replica.submit(ipc.OPERATE, body, 0, lambda outcome, _index, _body: responses.append(outcome))
    cluster.wake(through)
    until(cluster, lambda: bool(responses))
    assert responses == [ipc.RESULT]


def consensus_of(cluster: Cluster, node_id: str) -> Any:
    """The consensus of a running node."""
    consensus = cluster.nodes[node_id].consensus
    assert consensus is not None
    return consensus
