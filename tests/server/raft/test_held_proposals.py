"""A proposer learns whether the leader holds its proposal."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.log_entry import TICK
from cqueue.server.raft.node import FORWARD_MS_MAX
from tests.server.raft.scripted import JOB, B, C, given_follower, given_leader, scripted  # noqa: F401


def is_lost(leader, ticket, applied=0):
    leader.hear(B, "proposal_query", ticket=ticket, applied=applied)
    return leader.sent("proposal_lost", "ticket") == [(B, ticket)]


def keep_alive(leader, seconds):
    """Let time pass in which the followers are alive, but answer nothing."""
    for _ in range(round(seconds * 2)):
        leader.pause(0.5)
        leader.hear(C, "alive", counts=True)


def test_a_proposal_is_lost_unless_it_is_in_the_part_of_the_log_that_its_proposer_lacks():
    leader = given_leader()
    leader.hear(B, "apply_command", command=JOB, ticket=7)
    assert not is_lost(leader, 7)
    assert is_lost(leader, 8)
    assert is_lost(leader, 7, applied=leader.raft.last_index)


@pytest.mark.parametrize(("silence_s", "is_appended"), [(1, True), (FORWARD_MS_MAX / 1000 + 1, False)])
def test_a_proposal_waits_for_the_end_of_a_silence_but_not_for_ever(silence_s, is_appended):
    leader = given_leader()
    index = leader.raft.last_index
    keep_alive(leader, 1.5)
    leader.hear(B, "apply_command", command=JOB, ticket=7)
    keep_alive(leader, silence_s)
    assert leader.raft.last_index == index
    assert not is_lost(leader, 7)
    leader.acknowledge(C)
    assert (leader.raft.last_index > index) == is_appended
    assert is_lost(leader, 7) != is_appended


@pytest.mark.parametrize("is_asked", [True, False])
def test_a_proposal_counts_as_lost_if_the_leader_cannot_be_asked(is_asked):
    follower, lost = given_follower(), []
    if not is_asked:
        follower.wire.close(B)
    follower.raft.on_lost = lost.append
    follower.raft.propose(TICK, 7)
    follower.raft.ask_for(7)
    follower.settle()
    assert (bool(follower.sent("proposal_query")), lost) == (is_asked, [] if is_asked else [7])
