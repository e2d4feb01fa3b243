"""A leader replaces a snapshot file that is damaged, but no good file that a follower keeps refusing."""

import os

import pytest

from cqueue.server.raft import snapshots
from cqueue.server.raft.data_directory import SNAPSHOT
from tests.server.replica.conftest import calm, logged  # noqa: F401
from tests.server.replica.simulated import ENQUEUE, consensus_of, do, leader_and_others, let_pass, replica_of, until
from tools.simulation.cluster import Setup

pytestmark = pytest.mark.parametrize("calm", [Setup(3, trailing_entries=0)], indirect=True)


@pytest.fixture
def emptied(calm, monkeypatch):  # noqa: F811
    """The leader, whose snapshot has all entries, and a stopped follower without data."""
    monkeypatch.setattr(snapshots, "AGAIN_S", 0)
    leader, follower, _ = leader_and_others(calm)
    calm.crash(follower, wipe=True)
    do(calm, leader, ENQUEUE)
    consensus_of(calm, leader).compaction.is_wanted = True
    let_pass(calm, 2)
    return leader, follower


def flip_a_bit(descriptor):
    os.pwrite(descriptor, bytes([os.pread(descriptor, 1, 100)[0] ^ 4]), 100)


@pytest.mark.parametrize("damage", [flip_a_bit, lambda descriptor: os.ftruncate(descriptor, 100)])
def test_a_follower_joins_although_the_snapshot_of_the_leader_was_damaged(calm, emptied, logged, damage):  # noqa: F811
    leader, follower = emptied
    with (calm.nodes[leader].disk.path / SNAPSHOT).open("r+b") as file:
        damage(file.fileno())
    calm.start(follower)
    until(calm, lambda: replica_of(calm, follower).status().not_ready is None)
    assert len(logged["snapshot_damaged"]) == 1
    assert len(replica_of(calm, follower).machine.state.jobs) == 1


def test_a_follower_that_refuses_a_good_snapshot_causes_no_new_one(calm, emptied, logged, monkeypatch):  # noqa: F811
    monkeypatch.setattr(snapshots.FileSnapshots, "received", snapshots.Snapshots.received)
    made = len(logged["snapshot_made"])
    calm.start(emptied[1])
    until(calm, lambda: len(logged["snapshot_refused"]) >= 5)
    assert (len(logged["snapshot_made"]), logged["snapshot_damaged"]) == (made, [])
