"""A member meets a log that differs from its own, after a forced bootstrap or a loss of acknowledged entries."""

from __future__ import annotations

import errno
from itertools import count
from unittest.mock import Mock

import pytest

from cqueue.server.raft import snapshots
from cqueue.server.raft.configuration import TERMS_OF_HISTORY
from cqueue.server.raft.data_directory import Damaged
from tests.server.raft import images
from tests.server.raft.scripted import (
    JOB,
    ME,
    TIMING,
    B,
    C,
    configuration,
    given_follower,
    logged,
    scripted,  # noqa: F401
)
from tools.simulation.disk import Crashed

FORCED = 3 * TERMS_OF_HISTORY
THREE = configuration(ME, B, C)

CONFLICTS = {
    "before the log": lambda member: member.append(C, after=(2, 7), term=2),
    "at the first entry": lambda member: member.append(C, JOB, JOB, after=(1, 7), term=2),
    "at the previous entry": lambda member: member.append(C, after=(2, 10), term=2),
    "at a new entry": lambda member: member.append(C, JOB, after=(1, 9), term=2),
}
"""Messages of a leader whose log differs from that of `given_snapshot`."""


def given_snapshot(**options):
    """A follower with a snapshot up to index 9 and a committed entry after it, whose leader has fallen silent."""
    follower = given_follower(**options)
    follower.send_snapshot(B, (1, 9), THREE)
    follower.append(B, JOB, commit_index=10)
    follower.state = b"own state"
    follower.pause(TIMING.election_s_min + 0.01)
    return follower


def given_conflict(**options):
    """The same follower, after it has asked the leader of a forced cluster for a snapshot."""
    follower = given_snapshot(**options)
    follower.append(C, after=(FORCED, 10), term=FORCED)
    assert follower.sent("next_node_idx", "term", "next_node_idx") == [(C, FORCED, 0)]
    return follower


@pytest.mark.parametrize("conflict", CONFLICTS)
def test_a_node_that_syncs_everything_stops_if_a_committed_entry_differs(conflict):
    follower = given_snapshot()
    with pytest.raises(Damaged):
        CONFLICTS[conflict](follower)
    assert follower.journal[-1] == (JOB, 10, 1)


@pytest.mark.parametrize("conflict", CONFLICTS)
def test_after_a_loss_of_unsynced_entries_a_node_saves_its_state_and_takes_the_leaders(conflict, caplog):
    follower = given_snapshot(fsync="interval")
    for _ in range(2):
        CONFLICTS[conflict](follower)
        assert follower.sent("next_node_idx", "term", "next_node_idx") == [(C, 2, 0)]
    assert len(logged(caplog, "entries_lost")) == 1

    follower.send_snapshot(C, (2, 8), THREE)
    assert follower.sent("next_node_idx", "next_node_idx", "counts") == [(C, 9, False)]
    (backup,) = follower.disk.path.glob("*.cqueue")
    assert (images.decode(backup.read_bytes()), follower.state) == ((10, 1, b"own state"), b"leader's state")


@pytest.mark.parametrize("data", ["entries", "snapshot"])
def test_a_node_that_has_a_leader_refuses_that_of_a_forced_cluster(data, wording):
    follower = given_follower()
    if data == "entries":
        follower.append(C, JOB, term=FORCED)
    else:
        follower.send_snapshot(C, (FORCED, 9), THREE, term=FORCED)
    ((to, why),) = follower.sent("other_history", "why")
    assert why == wording
    assert (to, follower.raft.term, follower.raft.last_index) == (C, 1, 2)


def test_a_node_that_has_a_leader_takes_no_term_of_a_forced_cluster():
    follower = given_follower()
    follower.hear(C, "newer_term", term=FORCED)
    assert (follower.raft.term, follower.raft.leader_id) == (1, B)


@pytest.mark.parametrize(("last_index", "votes"), [(10, False), (11, True)])
def test_a_forced_node_gets_a_vote_only_if_it_had_all_committed_entries(last_index, votes):
    follower = given_snapshot()
    last = {"last_log_term": FORCED, "last_log_index": last_index}
    assert follower.grants_pre_vote(C, term=FORCED, **last) == votes
    follower.hear(C, "request_vote", term=FORCED + 1, **last)
    assert bool(follower.sent("response_vote")) == votes


def test_a_node_counts_in_a_forced_cluster_from_its_first_entry_on_and_ignores_the_old_leader():
    follower = given_snapshot()
    follower.append(C, term=FORCED)
    assert follower.raft.recovering
    follower.append(C, JOB)
    assert not follower.raft.recovering
    follower.append(B, term=1)
    assert follower.sent() == []


@pytest.mark.parametrize("durable", [False, True], ids=["in memory", "full disk"])
def test_a_state_that_cannot_be_saved_is_not_replaced(durable, monkeypatch, wording):
    follower = given_conflict(durable=durable)
    monkeypatch.setattr(snapshots, "write_backup", Mock(side_effect=OSError(errno.ENOSPC, "Full")))
    follower.send_snapshot(C, (FORCED, 12), THREE)
    assert [why for _, why in follower.sent("other_history", "why")] == wording
    assert (follower.state, follower.raft.last_index) == (b"own state", 10)


@pytest.mark.parametrize("index", [6, 12], ids=["older snapshot", "newer snapshot"])
def test_a_node_can_start_wherever_the_replacement_of_its_history_is_interrupted(index):
    for calls in count():
        follower = given_conflict()
        follower.disk.calls_left = calls
        try:
            follower.send_snapshot(C, (FORCED, index), THREE)
        except Crashed:
            follower.restart()
            assert follower.raft.applied_index in {9, index}
            assert follower.raft.applied_term == follower.snapshots.latest.term
        else:
            break
    follower.restart()
    assert (follower.raft.last_term, follower.raft.last_index) == (FORCED, index)
