"""Disks of simulated nodes, whose free space a test sets."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from cqueue.server.core.types.operations import Operation
from cqueue.server.node import ipc
from cqueue.server.replica.host_checks import DiskReserve
from tests.server.replica.simulated import PATIENCE_S, Asked, answered, operate, replica_of, replicas, until
from tools.simulation.cluster import Cluster

RESERVE = 1_000_000
AMPLE = 100 * RESERVE


class Disks:
    """A cluster whose nodes have separate disks. free_bytes: the free space by node."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.free_bytes = dict.fromkeys(cluster.ids, AMPLE)
        for node_id in cluster.ids:
            node = cluster.nodes[node_id]
            (directory / node_id).mkdir()
            reserve = DiskReserve(directory / node_id, RESERVE, node.clock, partial(self._usage, node_id))
            assert node.consensus is not None
            reserve.attach(node.consensus)
            replica_of(cluster, node_id)._host_checks.disk_reserve = reserve

    def _usage(self, node_id: str, _directory: Path) -> tuple[int, int, int]:
        return AMPLE, 0, self.free_bytes[node_id]

    def fill(self, *node_ids: str) -> None:
        """Leave no free space on these nodes."""
        self.free_bytes.update(dict.fromkeys(node_ids, 0))

    def all_say(self, *, accepts_jobs: bool, within_s: float = PATIENCE_S) -> None:
        """Advance time until every node reports this value."""
        members = replicas(self.cluster)
        until(self.cluster, lambda: all(each.status().accepts_jobs == accepts_jobs for each in members), within_s)

    def do(self, node_id: str, operation: Operation) -> Asked:
        """Send an operation to a node, and wait for the reply."""
        asked = operate(self.cluster, node_id, operation)
        answered(self.cluster, asked)
        return asked


def is_done(asked: Asked) -> bool:
    """Whether the reply is a result, and not a refusal."""
    return asked.answer[0] == ipc.RESULT and asked.answer[2][1] != 1
