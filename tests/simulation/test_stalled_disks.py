"""Nodes whose disks stall, while their loops go on."""

import pytest

from cqueue.server.core.types.jobs import IN_PROGRESS
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.node import ipc
from cqueue.server.raft import log_replication, raft_log
from tests.harness.wording import without_numbers
from tests.server.replica.simulated import answered, operate, replica_of
from tools.simulation.cluster import Setup
from tools.simulation.runner import judge, run, simulated
from tools.simulation.scenario_steps import Stage, is_done


@pytest.mark.parametrize("stalled", ["n1:1", "n3:1"])
def test_a_member_holds_few_unwritten_entries_and_is_not_ready_until_its_disk_returns(stalled, monkeypatch, wording):
    monkeypatch.setattr(raft_log, "UNWRITTEN_BYTES_MAX", 50_000)
    monkeypatch.setattr(log_replication, "WINDOW_BYTES_MAX", 20_000)
    with simulated(None):
        stage = Stage(1, Setup(3))
        stage.open()
        stage.cluster.nodes[stalled].disk.stalled_until_s = stage.world.now_s + 5
        written = stage.write_each("n2:1", *50 * [5_000])
        stage.run(2.0)
        journal = stage.node(stalled)._journal

        assert is_done(*written)
        assert journal.bytes_between(journal.stored_index, journal[-1].index) < 100_000
        assert without_numbers(replica_of(stage.cluster, stalled).status().not_ready) == wording
        refused = stage.write(stalled)
        stage.run(0.01)
        assert refused.outcome == ipc.UNAVAILABLE
        assert judge(1, stage.cluster, stage.history).violations == []


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_lease_outlasts_the_stall_of_a_majority_of_the_disks(nodes):
    with simulated(None):
        stage = Stage(1, Setup(nodes))
        stage.open()
        answered(stage.cluster, operate(stage.cluster, "n1:1", Dequeue(1, lease_ms=3_000)))
        for node_id in stage.ids[:2]:
            stage.cluster.nodes[node_id].disk.stalled_until_s = stage.world.now_s + 4
        waiting = stage.write("n1:1")
        stage.run(3.9)
        assert waiting.outcome is None
        stage.write_through("n1:1")
        stage.run(0.2)
        assert replica_of(stage.cluster, "n1:1").machine.state.jobs[1].status == IN_PROGRESS


@pytest.mark.long
def test_a_seed_fails_if_a_disk_counts_before_its_sync():
    def violations(seed, without):
        return run(seed, seconds=7, faults=frozenset({"stalled-disk", "partition"}), without=without).violations

    failing = next(seed for seed in range(1, 60) if violations(seed, "synced-before-committed"))
    assert violations(failing, None) == []


def test_a_follower_does_not_count_the_copy_of_a_leader_whose_disk_stalls():
    """Only this follower has stored the entry, so the follower must not tell its client that the job is accepted."""
    with simulated(None):
        stage = Stage(1, Setup(3))
        stage.open()
        stage.run(0.5)
        assert stage.node("n1:1").is_leader
        for node_id in ("n1:1", "n2:1"):
            stage.cluster.nodes[node_id].disk.stalled_until_s = stage.world.now_s + 0.5
        waiting = stage.write("n3:1")
        stage.run(0.4)
        assert waiting.outcome is None
        stage.run(1.0)
        assert is_done(waiting)
