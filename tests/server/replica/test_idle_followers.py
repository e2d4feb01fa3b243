"""When followers learn of commits: at once if one of their clients waits, and otherwise with the next entries."""

import pytest

from cqueue.server.core.types.operations import Dequeue
from cqueue.server.node import ipc
from cqueue.server.raft import log_replication
from tests.server.replica.simulated import ENQUEUE, Asked, answered, leader_and_others, let_pass, operate, replica_of
from tools.simulation.cluster import Setup


def watch(cluster, leader, follower):
    """Return a list that gets the type of each further message from the leader to the follower."""
    kinds = []
    cluster.network.stops[leader, follower] = lambda message: kinds.append(message["type"])
    return kinds


def test_an_idle_follower_learns_of_a_commit_with_the_next_entries(cluster, monkeypatch):
    monkeypatch.setattr(log_replication, "ANNOUNCE_AFTER_S", 1.0)
    leader, follower, _ = leader_and_others(cluster)
    kinds = watch(cluster, leader, follower)

    for _ in range(5):
        answered(cluster, operate(cluster, leader, ENQUEUE))

    assert not {"synced", "committed"} & set(kinds)
    assert len(replica_of(cluster, follower).machine.state.jobs) >= 4


def test_an_idle_follower_learns_of_the_last_commit_before_the_next_heartbeat(cluster):
    leader, follower, _ = leader_and_others(cluster)

    for jobs in range(1, 6):
        answered(cluster, operate(cluster, leader, ENQUEUE))
        cluster.world.run_until(cluster.world.now_s + 0.01)
        assert len(replica_of(cluster, follower).machine.state.jobs) == jobs


@pytest.mark.parametrize("kind", [ipc.OPERATE, ipc.AWAIT], ids=["for a job", "for an index"])
def test_a_follower_with_a_waiting_client_learns_of_a_commit_at_once(cluster, monkeypatch, kind):
    monkeypatch.setattr(log_replication, "ANNOUNCE_AFTER_S", 1.0)
    leader, follower, _ = leader_and_others(cluster)
    Asked(cluster, follower, kind, ipc.encode(Dequeue(1, queues=("other",)) if kind == ipc.OPERATE else 1_000), 9_000)
    cluster.world.run_until(cluster.world.now_s + 0.3)

    for jobs in range(1, 6):
        answered(cluster, operate(cluster, leader, ENQUEUE))
        cluster.world.run_until(cluster.world.now_s + 0.01)
        assert len(replica_of(cluster, follower).machine.state.jobs) == jobs


@pytest.mark.slow
@pytest.mark.parametrize("calm", [Setup(5)], indirect=True)
def test_a_follower_learns_at_once_of_the_commit_of_its_own_entry(calm, monkeypatch):
    monkeypatch.setattr(log_replication, "ANNOUNCE_AFTER_S", 1.0)
    follower = next(node_id for node_id in calm.ids if replica_of(calm, node_id).status().role == "follower")
    for _ in range(5):
        asked = operate(calm, follower, ENQUEUE)
        let_pass(calm, 0.03)
        assert asked.answer[0] == ipc.RESULT
