"""Requests to the replicas of a simulated cluster; nothing here takes real time."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Any

from cqueue.core.types.operations import Enqueue, Idempotent, NewJob, Operation
from cqueue.node import ipc
from cqueue.node.ipc import encode
from cqueue.replica.replica import Replica
from cqueue.simulation.cluster import Cluster

ENQUEUE = Enqueue([NewJob("A", b"null")])
PATIENCE_S = 10.0


class Asked:
    """A request to a simulated node. reply: (outcome, index, body), or None until it arrives."""

    def __init__(self, cluster: Cluster, node_id: str, kind: int, body: bytes, wait_ms: int = 0) -> None:
        self.reply: tuple[int, int, bytes] | None = None
        replica_of(cluster, node_id).submit(kind, body, wait_ms, self._on_reply)
        cluster.wake(node_id)

    def _on_reply(self, outcome: int, index: int, body: bytes) -> None:
        assert self.reply is None, "answered twice"
        self.reply = outcome, index, body

    @property
    def answer(self) -> tuple[int, int, bytes]:
        """The reply, which must have arrived."""
        assert self.reply is not None
        return self.reply

    @property
    def failure(self) -> str:
        """The code of the failure in the reply."""
        outcome, _, body = self.answer
        assert outcome != ipc.RESULT
        return ipc.decode_failure(body).code


def replica_of(cluster: Cluster, node_id: str) -> Replica:
    """The replica of a node that is up."""
    replica = cluster.nodes[node_id].replica
    assert replica is not None
    return replica


def replicas(cluster: Cluster) -> list[Replica]:
    """The replicas of all nodes."""
    return [replica_of(cluster, node_id) for node_id in cluster.ids]


def until(cluster: Cluster, is_so: Callable[[], Any], within_s: float = PATIENCE_S) -> None:
    """Advance simulated time until `is_so` is true."""
    end_s = cluster.world.now_s + within_s
    while not is_so():
        assert cluster.world.now_s < end_s, "still not so"
        cluster.world.run_until(cluster.world.now_s + 0.01)


def answered(cluster: Cluster, *asked: Asked) -> None:
    """Advance simulated time until these requests are answered."""
    until(cluster, lambda: all(each.reply for each in asked))


def leader_and_others(cluster: Cluster) -> tuple[str, str, str]:
    """The ids of the three nodes, the leader's first."""
    leader = replicas(cluster)[0].status().leader
    assert leader is not None
    first, second = (node_id for node_id in cluster.ids if node_id != leader)
    return leader, first, second


def keyed(key: str, operation: Enqueue) -> Idempotent:
    """The operation with an idempotency key."""
    return Idempotent(key, sha256(encode(operation)).digest(), operation)


def operate(cluster: Cluster, node_id: str, operation: Operation) -> Asked:
    """Send an operation to a node."""
    return Asked(cluster, node_id, ipc.OPERATE, encode(operation))
