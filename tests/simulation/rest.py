"""Checks that the nodes of a simulated cluster keep nothing of finished work, once the cluster has come to rest."""

from __future__ import annotations

from operator import attrgetter
from typing import Final

import pytest

from tools.simulation import runner
from tools.simulation.cluster import Cluster

EMPTY: Final = {
    "_waiting": ("candidates", "_groups", "group_of", "_found_by", "_watched", "_job_of"),
    "_dispatcher": ("claims", "held_back", "_outrun"),
    "_dispatcher._supply": ("incoming", "promised", "_entries"),
    "_proposals": ("queue", "_batches"),
    "_timeouts": ("_deadlines",),
    "_index_waiters": ("_waiting",),
    "_consistency_check": ("_work",),
    "_consensus": ("_incoming", "_learners", "_leaving_members"),
    "_consensus.changes": ("_removed", "_change", "_gives_up"),
    "_consensus._snapshots": ("_received",),
}
"""{a part of a replica: its attributes that are empty at rest}."""


def leftovers(cluster: Cluster) -> list[str]:
    """What the ready members still keep, although no client and no fault has been active for a while."""
    found = []
    for node in cluster.nodes.values():
        replica, consensus = node.replica, node.consensus
        if replica is None or replica.status().not_ready:
            continue
        paths = [f"{part}.{name}" for part, names in EMPTY.items() for name in names]
        kept = {path: attrgetter(path)(replica) for path in paths}
        kept |= {type(handler).__name__: handler.open for handler in replica._long_requests.handlers.values()}
        kept["links"] = {node.id, *cluster.network.transports[node.id].nodes} ^ {*consensus.members}
        # After a forced bootstrap, the abandoned nodes still count the forced node as a member.
        alike = {each for each in consensus.members if cluster.nodes[each].consensus.members == consensus.members}
        kept["connections"] = {node.id, *(peer.id for peer in consensus._connected)} ^ alike
        kept["transfers"] = consensus.is_leader and consensus._outgoing
        found += [f"{node.id}: {path} = {value}" for path, value in kept.items() if value]
    return found


@pytest.fixture(autouse=True)
def checked_at_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    """In a module that imports this fixture, each run without violations also has to end without leftovers."""
    judge = runner.judge

    def judge_and_check(seed, cluster, *arguments):
        verdict = judge(seed, cluster, *arguments)
        assert verdict.violations or not leftovers(cluster), (seed, leftovers(cluster))
        return verdict

    monkeypatch.setattr(runner, "judge", judge_and_check)
