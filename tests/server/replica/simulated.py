"""Requests to the replicas of a simulated cluster; nothing here takes real time."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Any

import msgspec
import pytest

from cqueue.server.core.types.operations import Dequeue, Enqueue, Idempotent, NewJob, Operation
from cqueue.server.core.types.results import Dequeued
from cqueue.server.node import ipc
from cqueue.server.node.ipc import encode
from cqueue.server.raft.messages import Message
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.bugs import operations_in
from cqueue.server.replica.replica import Replica
from tests.harness.patches import patch
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.network import RECONNECT_S_MAX
from tools.simulation.virtual_time import World

ENQUEUE = Enqueue([NewJob("A", b"null")])
DEQUEUE = Dequeue(1)
PATIENCE_S = 10.0

alone = pytest.mark.parametrize("calm", [Setup(1, durable=False)], indirect=True, ids=["alone"])
"""Gives the fixture `calm` a single node without a disk, whose id is `NODE`."""
NODE = "n1:1"


class Asked:
    """A request to a simulated node. reply: (outcome, index, body), or None until it arrives."""

    def __init__(self, cluster: Cluster, node_id: str, kind: int, body: bytes, wait_ms: int = 0) -> None:
        self.reply: tuple[int, int, bytes] | None = None
        self.request = replica_of(cluster, node_id).submit(kind, body, wait_ms, self._on_reply)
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


def until(cluster: Cluster, is_so: Callable[[], Any], within_s: float = PATIENCE_S, step_s: float = 0.01) -> None:
    """Advance simulated time until `is_so` is true."""
    end_s = cluster.world.now_s + within_s
    while not is_so():
        assert cluster.world.now_s < end_s, "still not so"
        cluster.world.run_until(cluster.world.now_s + step_s)


def answered(cluster: Cluster, *asked: Asked) -> None:
    """Advance simulated time until these requests are answered."""
    until(cluster, lambda: all(each.reply for each in asked))


def leader_and_others(cluster: Cluster) -> tuple[str, str, str]:
    """The ids of the three nodes, the leader's first."""
    leader = replicas(cluster)[0].status().leader
    assert leader is not None
    first, second = (node_id for node_id in cluster.ids if node_id != leader)
    return leader, first, second


def keyed(key: str, operation: Enqueue | Dequeue) -> Idempotent:
    """The operation with an idempotency key."""
    return Idempotent(key, sha256(encode(operation)).digest(), operation)


def operate(cluster: Cluster, node_id: str, operation: Operation) -> Asked:
    """Send an operation to a node."""
    return Asked(cluster, node_id, ipc.OPERATE, encode(operation))


def do(cluster: Cluster, node_id: str, *operations: Operation) -> None:
    """Send operations to a node, one after another. Each must get a result."""
    for operation in operations:
        asked = operate(cluster, node_id, operation)
        answered(cluster, asked)
        assert asked.answer[0] == ipc.RESULT


def let_pass(cluster: Cluster, seconds: float) -> None:
    """Advance simulated time."""
    cluster.world.run_until(cluster.world.now_s + seconds)


def consensus_of(cluster: Cluster, node_id: str) -> Consensus:
    """The consensus of a node that is up."""
    consensus = cluster.nodes[node_id].consensus
    assert consensus is not None
    return consensus


def start_calm(setup: Setup) -> Cluster:
    """Start nodes on a network without hiccups, and wait until they are connected and have agreed on their level."""
    cluster = Cluster(World(7), setup)
    cluster.network.hiccup_s_max = 0.0
    let_pass(cluster, RECONNECT_S_MAX)
    members = [replica_of(cluster, node_id) for node_id in cluster.first_ids]
    until(
        cluster,
        lambda: all((each.status().not_ready, each.status().level) == (None, setup.level_max) for each in members),
    )
    let_pass(cluster, 0.3)
    return cluster


def lose_leader(cluster: Cluster) -> str:
    """Crash all nodes but one follower, and wait until that follower has given up its leader. Returns its id."""
    leader, left, other = leader_and_others(cluster)
    for node_id in (leader, other):
        cluster.crash(node_id, wipe=False)
    until(cluster, lambda: consensus_of(cluster, left).leader_id is None)
    return left


def upgrade(cluster: Cluster, node_id: str) -> None:
    """Restart a node with a newer version, and wait until it is connected to all other nodes."""
    cluster.crash(node_id, wipe=False)
    cluster.nodes[node_id].level_max += 1
    cluster.start(node_id)
    until(cluster, lambda: all(consensus_of(cluster, each).is_mixed for each in cluster.ids))
    until(cluster, lambda: consensus_of(cluster, node_id).is_current)


class Tap:
    """Records the messages of one type that arrive at a node, as (sender, message). With `holds`, it withholds them."""

    def __init__(self, cluster: Cluster, node_id: str, kind: str, *, holds: bool = False) -> None:
        self.holds = holds
        self.seen: list[tuple[str, Message]] = []
        self._cluster, self._node_id, self._kind = cluster, node_id, kind
        transport = cluster.network.transports[node_id]
        self._receive = transport.receive
        patch(transport, receive=self._on_data)

    def _on_data(self, sender: str, data: bytes) -> None:
        message = msgspec.msgpack.decode(data)
        if message["type"] == self._kind:
            self.seen.append((sender, message))
        if message["type"] != self._kind or not self.holds:
            self._receive(sender, data)

    def deliver(self, sender: str, message: Message) -> None:
        """Let the node receive a message of this type now."""
        self._receive(sender, encode(message | {"type": self._kind}))
        self._cluster.wake(self._node_id)

    def release(self) -> None:
        """Deliver the withheld messages, and withhold no more."""
        self.holds = False
        for sender, message in self.seen:
            self.deliver(sender, message)


def operations_after(cluster: Cluster, node_id: str, index: int) -> list[list[Operation]]:
    """The operations of each entry after `index` in a node's log, whether it is committed or not."""
    return [operations_in(entry) for entry in consensus_of(cluster, node_id)._journal[:] if entry.index > index]


def waiting_dequeue(cluster: Cluster, node_id: str, operation: Operation = DEQUEUE, wait_ms: int = 20_000) -> Asked:
    """Send a dequeue that finds no job, and advance simulated time until it waits."""
    asked = Asked(cluster, node_id, ipc.OPERATE, encode(operation), wait_ms)
    until(cluster, lambda: asked.request.parked)
    return asked


def job_ids(asked: Asked) -> list[int]:
    """The ids of the jobs that a dequeue has got."""
    outcome, _, body = asked.answer
    assert outcome == ipc.RESULT
    return [job.id for job in msgspec.msgpack.decode(body, type=Dequeued).jobs]
