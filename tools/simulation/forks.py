"""Simulates a forced bootstrap: an operator makes one node the whole cluster, and the other nodes are left behind.

The forced node (`force`) and the nodes that are added to it later are the "forced side". From then on `Cluster.log` and
`Cluster.members` are those of the forced side. A response to a client may be missing from its log only if

  - it was sent before the bootstrap, with an index that the forced node's log does not share, or
  - it was sent by a node that was not a member of the forced side at the time.

Nodes left behind apply their entries without being compared with the forced side. Once such a node is added, its
applied entries are compared again, and in the end its whole state is.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cqueue.server.raft.configuration import history_of
from cqueue.server.raft.raft_log import NotWritten
from tools.simulation.cluster import Cluster, SimNode
from tools.simulation.disk import Crashed
from tools.simulation.workload import Request

_NEVER: Final = float("inf")


class ForkedLog(dict[int, bytes]):
    """The log of the cluster that a forced bootstrap created, with records of which responses it may lack.

    forks: for each bootstrap, (simulated seconds, first index that the forced node does not share).
    behind: {node: periods [from, until] in which the node was left behind}.
    """

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.log)
        self.forks: list[tuple[float, int]] = []
        self.behind: dict[str, list[list[float]]] = {node_id: [] for node_id in cluster.ids}
        self._cluster = cluster
        self._compare = cluster._on_apply
        self._members = cluster.members()
        self._may_lose_data = cluster.may_lose_data
        self._history = 0

    def members(self) -> list[str]:
        """The sorted ids of all members that any running node of the forced cluster has in its log."""
        running = [node.consensus for node in self._cluster.nodes.values() if node.consensus is not None]
        # A node that was added belongs to this side before it applies an entry: it may lead the next moment.
        side = [each._journal.configuration for each in running if history_of(each.last_term) == self._history]
        self._members = sorted({member for log in side if log for member in log.members}) or self._members
        return self._members

    def may_lose_data(self, node_id: str) -> bool:
        """Whether this node may lose its data. A member may not while nodes are left behind: it could join them."""
        return (self._is_behind(node_id) or not any(map(self._is_behind, self.behind))) and self._may_lose_data(node_id)

    def on_apply(self, node: SimNode, index: int, data: bytes) -> None:
        """Apply an entry at a node, and compare it with the recorded log unless the node is left behind."""
        if self._is_behind(node.id) and node.id in self.members():
            self.behind[node.id][-1][1] = self._cluster.world.now_s
        if not self._is_behind(node.id):
            self._compare(node, index, data)
        elif node.replica is not None:
            node.replica.on_apply(index, data)

    def _is_behind(self, node_id: str) -> bool:
        spans = self.behind[node_id]
        return bool(spans) and spans[-1][1] == _NEVER

    def fork(self, node_id: str, first: int, term: int) -> None:
        """Record that `node_id` continues alone from `term` on, and that the entries from index `first` on are lost."""
        now_s = self._cluster.world.now_s
        self._history = history_of(term)
        self.forks.append((now_s, first))
        self._members = [node_id]
        self._cluster.truncate(first - 1)
        for other in self.behind:
            if other != node_id and not self._is_behind(other):
                self.behind[other].append([now_s, _NEVER])
        if self._is_behind(node_id):
            self.behind[node_id][-1][1] = now_s

    def shares(self, index: int, last_term: int) -> bool:
        """Whether a log that ends in `last_term` has this log's entry at `index`, if it has any entry there.

        If the nodes left behind are a majority, they continue their own log, which differs from the first fork on.
        """
        return history_of(last_term) == self._history or all(index < first for _, first in self.forks)

    def may_be_missed(self, request: Request) -> bool:
        """Whether a forced bootstrap excuses that this answered request is missing from the log."""
        at_s = request.answered_s
        return at_s is not None and (
            any(at_s <= fork_s and request.index >= first for fork_s, first in self.forks)
            or any(begin_s <= at_s <= end_s for begin_s, end_s in self.behind[request.node])
        )


def isolate(cluster: Cluster, *survivors: str) -> ForkedLog:
    """Crash all nodes but the `survivors`, and make the cluster record its log as a `ForkedLog`, which is returned."""
    if not isinstance(cluster.log, ForkedLog):
        forked = ForkedLog(cluster)
        cluster.log = forked
        vars(cluster).update(_on_apply=forked.on_apply, members=forked.members, may_lose_data=forked.may_lose_data)
    for other in cluster.ids:
        if other not in survivors:
            cluster.crash(other, wipe=False)
    return cluster.log


def number(cluster: Cluster) -> int:
    """How often an operator has made one node the whole cluster."""
    return len(cluster.log.forks) if isinstance(cluster.log, ForkedLog) else 0


def furthest(cluster: Cluster, survivors: Sequence[str]) -> str:
    """The node whose log goes furthest, which the manual says to keep: the highest term, then the highest index."""

    def last(node_id: str) -> tuple[int, int]:
        consensus = cluster.nodes[node_id].consensus
        return (0, 0) if consensus is None else (consensus._journal[-1].term, consensus.last_index)

    return max(survivors, key=last)


def force(cluster: Cluster, node_id: str, survivors: Sequence[str] = ()) -> bool:
    """Make a node the whole cluster, as an operator would. Returns False if it refuses, is down or is paused.

    Call `isolate` first. A violation is recorded if the node lacks a committed entry that one of the `survivors` has.
    """
    consensus, forked = cluster.nodes[node_id].consensus, cluster.log
    # A real operator is informed once the change is on disk; here the disk is assumed to work.
    cluster.nodes[node_id].disk.repair()
    if consensus is None or not isinstance(forked, ForkedLog) or not cluster.is_up(node_id):
        return False
    applied = consensus.applied_index
    held = _held(cluster, node_id)
    others = {other: _held(cluster, other) for other in survivors}
    with cluster.nodes[node_id].disk.in_use():
        try:
            consensus._journal.end_write()
        except Crashed, NotWritten:  # the node is about to end
            return False
        if consensus.changes.bootstrap([node_id]) is not None:
            return False
    cluster.world.log(f"an operator makes {node_id} the whole cluster, with its data up to index {applied}")
    gone = [index for index, data in forked.items() if index > applied and held.get(index) != data]
    for other, entries in others.items():
        missed = [index for index in gone if entries.get(index) == forked[index]]
        if missed:
            cluster.violations.append(f"{node_id} was bootstrapped without entry {missed[0]}, which {other} has")
    first = min(gone, default=max([applied, *forked]) + 1)
    forked.fork(node_id, first, consensus.term)
    cluster.log_time.fork(consensus.term)
    cluster.wake(node_id)
    return True


def _held(cluster: Cluster, node_id: str) -> dict[int, bytes]:
    """The entries in the log of a running node."""
    consensus = cluster.nodes[node_id].consensus
    journal = None if consensus is None else consensus._journal
    return {} if journal is None else {index: journal.command_at(index)[1:] for _, index, _ in journal[:]}
