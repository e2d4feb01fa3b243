"""Which votes a member gives and counts, when it stands for election, and which time it brings into the log."""

from __future__ import annotations

import pytest

from cqueue.server.core.types import log_entry
from cqueue.server.raft.clock import FOLLOW_S, SLEW
from cqueue.server.raft.elections import ASK_AGAIN_S
from tests.server.raft.scripted import (
    JOB,
    ME,
    TIMING,
    B,
    C,
    D,
    E,
    F,
    Member,
    configuration,
    entry_of,
    given_follower,
    given_leader,
    given_voter,
    scripted,  # noqa: F401
)
from tools.simulation.virtual_time import START_WALL_MS

HOUR_MS = 3_600_000


def test_a_follower_grants_a_pre_vote_only_after_its_leader_fell_silent():
    follower = given_follower()
    assert not follower.grants_pre_vote(C)
    follower.pause(TIMING.election_s_min + 0.01)
    assert follower.grants_pre_vote(C)


def test_a_leader_grants_a_pre_vote_only_after_the_majority_fell_silent():
    leader = given_leader()
    assert not leader.grants_pre_vote(C)
    leader.pause(TIMING.election_s_min + 0.01)
    assert leader.grants_pre_vote(C)


@pytest.mark.parametrize(("last_term", "last_index", "is_granted"), [(3, 3, True), (1, 9, False), (2, 3, False)])
def test_a_pre_vote_compares_the_terms_of_the_logs_before_their_lengths(last_term, last_index, is_granted):
    """The vote does the same. If the two disagreed, no node could pass both, and two of three would elect no leader."""
    follower = given_follower()
    follower.append(B, JOB, JOB, term=2)
    follower.pause(TIMING.election_s_min + 0.01)
    last = {"last_log_term": last_term, "last_log_index": last_index}
    assert follower.grants_pre_vote(C, **last) == is_granted
    follower.hear(C, "request_vote", term=4, **last)
    assert bool(follower.sent("response_vote")) == is_granted


@pytest.mark.parametrize("kind", ["pre_vote_granted", "response_vote"])
@pytest.mark.parametrize("second", ["the same voter", "no member", "outdated", "earlier request"])
def test_a_majority_consists_of_different_members_with_their_newest_data(kind, second):
    member = given_follower(B, C, D, E)
    member.connect(F)
    member.connect(D, life=999)
    earlier, number = member.time_out(), member.time_out()
    if kind == "response_vote":
        member.campaign()
    role, term = member.raft.role, member.raft.term
    member.hear(B, kind, round=number)
    if second == "earlier request":
        member.hear(C, kind, round=earlier, term=1)
    else:
        member.hear({"the same voter": B, "no member": F, "outdated": D}[second], kind, round=number)
    assert (member.raft.role, member.raft.term) == (role, term)
    member.hear(C, kind, round=number)
    assert member.raft.role == {"follower": "candidate", "candidate": "leader"}[role]


@pytest.mark.parametrize(("commit_index", "stands"), [(2, True), (3, False)])
def test_a_removed_member_stands_for_election_only_until_its_removal_is_committed(commit_index, stands):
    follower = given_follower()
    follower.append(B, entry_of(configuration(B, C, number=2)), commit_index=commit_index)
    follower.hear(B, "timeout_now")
    assert follower.raft.role == "follower"
    assert (follower.time_out() is not None) == stands


def test_a_leader_of_an_earlier_term_is_sent_the_present_term():
    follower = given_follower()
    follower.append(C, term=2)
    follower.append(B, JOB, term=1)
    assert follower.sent("newer_term", "term") == [(B, 2)]
    assert (follower.raft.leader_id, follower.raft.last_index) == (C, 2)


def test_a_node_without_data_takes_over_the_term_of_a_candidate_and_gives_no_vote():
    member = Member(B, C)
    member.connect(B)
    member.hear(B, "request_vote", term=5, last_log_term=4, last_log_index=9)
    assert (member.raft.term, member.sent("response_vote")) == (5, [])
    assert member.time_out() is None


def test_a_node_that_has_voted_is_not_empty_although_it_has_no_entry():
    """Otherwise a node that lost its data could vote in that term again."""
    member = given_voter()
    member.hear(C, "recovery_query", round=1)
    assert member.sent("recovery_answer", "is_empty") == [(C, True)]
    member.hear(B, "request_vote", term=1, last_log_term=0, last_log_index=1)
    member.hear(C, "recovery_query", round=2)
    assert member.sent("recovery_answer", "is_empty") == [(C, False)]


def test_members_are_all_empty_only_if_they_say_so_in_the_same_round():
    member = Member(B, C)
    for peer in (B, C):
        member.connect(peer)
    for peer in (B, C):
        member.run(1.2 * ASK_AGAIN_S)
        number = member.sent("recovery_query", "round")[-1][1]
        member.hear(peer, "recovery_answer", round=number, is_empty=True, leads=False)
    assert member.raft.recovering


def test_a_leader_guides_no_recovery_while_its_members_are_not_committed():
    member = given_follower()
    member.append(B, entry_of(configuration(ME, B, C, D, number=2)), unsynced=True)
    member.elect()
    member.hear(C, "recovery_query", round=1)
    assert member.sent("recovery_answer", "leads") == [(C, False)]
    member.run(0, B, C)
    member.hear(C, "recovery_query", round=2)
    assert member.sent("recovery_answer", "leads", "members") == [(C, True, [ME, B, C, D])]


# -- the log's time ----------------------------------------------------------------------------


def test_a_follower_keeps_the_time_of_its_leader_whatever_other_nodes_say():
    follower = given_follower()
    follower.append(B, log_ms=HOUR_MS)
    follower.connect(C, log_ms=5 * HOUR_MS)
    assert follower.raft.log_ms == HOUR_MS
    follower.pause(2 * FOLLOW_S)
    follower.append(B, log_ms=HOUR_MS + 500)
    assert follower.raft.log_ms == HOUR_MS + 500


@pytest.mark.parametrize("source", ["pre-vote", "connection"])
def test_a_node_that_has_heard_no_leader_learns_the_time_from_its_peers(source):
    member = given_follower()
    number = member.time_out()
    assert member.raft.log_ms is None
    if source == "pre-vote":
        member.hear(B, "pre_vote_granted", round=number, log_ms=HOUR_MS)
    else:
        member.connect(B, log_ms=HOUR_MS)
    assert member.raft.log_ms == HOUR_MS


def test_a_leader_whose_wall_clock_is_behind_the_log_continues_its_time_and_slows_it_down():
    member = given_follower()
    member.clock.skew_ms = -HOUR_MS
    member.append(B, JOB)
    member.restart()
    member.connect(B)
    member.elect()
    assert member.raft.log_ms == START_WALL_MS == log_entry.decode(JOB[1:])[0]
    for _ in range(4):
        member.pause(0.25)
        member.raft.adjust_time(0)
    assert member.raft.log_ms - START_WALL_MS == pytest.approx(1_000 - 1_000 / SLEW, abs=4)
