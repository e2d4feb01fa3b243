"""Signs of life postpone elections and keep a leader, and do nothing else."""

from __future__ import annotations

import pytest

from cqueue.server.raft.pysyncobj_base import Peer
from cqueue.server.raft.raft_log import STALLED_S
from tests.server.raft.scripted import JOB, TIMING, B, C, given_follower, given_leader, scripted  # noqa: F401


def receive_parts(member, sender):
    """Let a message arrive in parts, for twice the longest election timeout."""
    for number in range(20):
        member.wire._take_part(Peer(sender), number * 1_000, member.world.now_s)
        member.run(TIMING.election_s_max / 10)


@pytest.mark.parametrize(("sender", "leader"), [(B, B), (C, None)])
def test_only_parts_from_its_leader_keep_a_follower(sender, leader):
    follower = given_follower()
    receive_parts(follower, sender)
    assert follower.raft.leader_id == leader
    assert bool(follower.sent("alive")) == bool(leader)


@pytest.mark.parametrize("counts", [True, False])
def test_parts_keep_a_leader_unless_their_sender_recovers(counts):
    leader = given_leader()
    leader.acknowledge(B, counts=counts, life=0 if counts else 202)
    receive_parts(leader, B)
    assert leader.raft.is_leader == counts


@pytest.mark.parametrize(("fields", "stays"), [({}, True), ({"term": 1}, False), ({"counts": False}, False)])
def test_a_sign_of_life_keeps_the_leader_of_its_term_and_commits_nothing(fields, stays):
    leader = given_leader()
    index = leader.propose()
    for _ in range(6):
        leader.hear(B, "alive", **{"counts": True, **fields})
        leader.run(TIMING.fallback_s / 3)
    assert leader.raft.is_leader == stays
    assert leader.raft.commit_index < index


def test_a_follower_shows_life_while_it_writes_until_its_disk_counts_as_stalled():
    follower = given_follower()
    with follower.stalled_disk():
        follower.append(C, JOB, term=2)
        follower.pause(2 * TIMING.heartbeat_s)
        follower.append(C)
        assert follower.sent() == [(C, "alive")]
        follower.pause(STALLED_S)
        follower.append(C)
        assert follower.sent() == []


def test_a_node_that_keeps_asking_for_pre_votes_does_not_hold_up_a_voter_with_a_slow_disk():
    follower = given_follower()
    with follower.stalled_disk():
        follower.append(B, JOB)
        follower.pause(TIMING.election_s_max)
    rounds = []
    for _ in range(5):
        assert follower.grants_pre_vote(C)
        rounds.append(follower.time_out())
    assert rounds[0] is None
    assert rounds[-1] is not None
