"""How a leader carries out the orders of operators, step by step."""

from __future__ import annotations

import pytest

from cqueue.server.node.ipc import ADD, REMOVE, TRANSFER, Order
from cqueue.server.raft import member_changes, raft_log
from cqueue.server.raft.member_changes import REMOVED_GRACE_S
from tests.server.raft.scripted import (
    JOB,
    LIVES,
    ME,
    TIMING,
    B,
    C,
    D,
    Member,
    configuration,
    entry_of,
    given_follower,
    given_leader,
    scripted,  # noqa: F401
)


def order(leader, verb, node, *, number=1, wait_ms=500):
    """Give an order. Its outcome is appended to the result: None, or the failure."""
    outcomes = []
    leader.raft.changes.execute(Order(verb, node, wait_ms), (B, 1, number), outcomes.append)
    leader.settle()
    return outcomes


def codes(outcomes):
    return [failure and failure.code for failure in outcomes]


def test_a_new_node_catches_up_and_answers_a_probe_before_it_becomes_a_member():
    leader = given_leader()
    outcomes = order(leader, ADD, D)
    leader.connect(D)
    leader.acknowledge(D, term=1, life=LIVES[D])
    leader.hear(C, "other_history", why="another cluster")
    assert leader.raft.changes.under_way.phase == "catching up"
    leader.acknowledge(D, life=LIVES[D])
    assert leader.raft.changes.under_way.phase == "committing"
    probe = leader.raft.last_index
    for peer in (B, C):
        leader.acknowledge(peer)
    assert leader.raft.members == [ME, B, C]
    leader.acknowledge(D, life=LIVES[D])
    assert leader.raft.members == [ME, B, C, D]

    # The entry may be committed from now on, so the order can no longer fail.
    leader.hear(D, "other_history", why="another cluster")
    leader.connect(D, level=1)
    assert (outcomes, leader.raft.commit_index) == ([], probe)
    leader.run(0.04, B, C)
    assert outcomes == [None]


def test_a_node_that_is_too_slow_is_not_added(wording):
    leader = given_leader()
    outcomes = order(leader, ADD, D)
    leader.connect(D)
    leader.acknowledge(D, 2)
    leader.run(0.6, B, C)
    assert codes(outcomes) == ["not_caught_up"]
    assert outcomes[0].detail == wording
    assert leader.wire.wanted == {B, C}


def test_a_change_waits_for_the_commit_of_an_incarnation():
    """Two configurations that are not committed could lack a common majority."""
    leader = given_leader()
    order(leader, REMOVE, C)
    probe = leader.raft.last_index
    leader.acknowledge(C, 1, counts=False, life=302)
    leader.acknowledge(B, probe)
    leader.run()
    assert leader.raft.members == [ME, B, C]
    leader.run(0.04, B)
    assert leader.raft.members == [ME, B]


def test_a_repeated_order_gets_its_first_outcome_while_the_leader_remembers_it(monkeypatch):
    monkeypatch.setattr(member_changes, "OUTCOMES_MAX", 2)
    leader = given_leader()
    for number in (1, 2, 3):
        order(leader, ADD, D, number=number, wait_ms=0)
    assert codes(order(leader, ADD, D, number=2)) == ["not_caught_up"]
    assert leader.raft.changes.under_way is None
    assert order(leader, ADD, D, number=1) == []

    leader.append(B, term=3)
    assert leader.wire.wanted == {B, C}
    leader.elect()
    leader.run(0, B)
    assert order(leader, ADD, D, number=2) == []
    assert leader.raft.changes.under_way.node == D


def test_an_election_drops_the_change_of_an_earlier_term_even_if_no_tick_has(monkeypatch):
    """A second safeguard: as long as a tick precedes each election, that tick drops the change."""
    leader = given_leader()
    outcomes = order(leader, ADD, D)
    monkeypatch.setattr(leader.raft.changes, "advance", lambda: None)
    leader.append(B, term=3)
    assert leader.wire.wanted == {B, C, D}
    leader.elect()
    assert (leader.raft.changes.under_way, leader.wire.wanted, outcomes) == (None, {B, C}, [])


@pytest.mark.parametrize("event", ["time passes", "another leader", "failed addition"])
def test_a_removed_node_receives_the_log_only_for_a_while(event):
    leader = given_leader()
    outcomes = order(leader, REMOVE, C)
    leader.run(0.1, B)
    assert (outcomes, leader.wire.wanted) == ([None], {B, C})
    if event == "time passes":
        leader.run(REMOVED_GRACE_S, B)
    elif event == "another leader":
        leader.append(B, term=3)
    else:
        assert codes(order(leader, ADD, C, number=2, wait_ms=0)) == ["not_caught_up"]
    assert leader.wire.wanted == {B}


def test_a_node_follows_a_leader_whose_removal_only_its_own_log_has():
    """The node has appended the removal as the leader, and has stopped before any other node got the entry."""
    member = given_leader()
    order(member, REMOVE, C)
    before_removal = member.raft.last_term, member.raft.last_index
    member.acknowledge(B)
    member.run()
    member.restart()
    member.run()
    assert member.raft.members == [ME, B]
    assert member.wire.wanted == {B, C}

    member.connect(C)
    member.append(C, JOB, after=before_removal, term=3)
    assert (member.raft.members, member.raft.leader_id) == ([ME, B, C], C)


def test_a_leader_whose_removal_is_in_its_log_takes_no_order_and_steps_down_after_the_commit():
    member = given_follower()
    member.append(B, entry_of(configuration(B, C, number=2)), unsynced=True)
    member.elect()
    member.acknowledge(B)
    assert member.raft.commit_index == 2
    member.read(C, "next_node_idx", next_node_idx=6, reset=False, success=True, counts=True, life=0)
    assert order(member, REMOVE, D) == []
    member.run()
    assert (member.raft.commit_index, member.raft.role, member.raft.leader_id) == (5, "follower", None)


def test_a_leader_appends_nothing_while_it_hands_over():
    """Its successor has to have the whole log."""
    leader = given_leader()
    index = leader.raft.last_index
    order(leader, TRANSFER, B)
    assert leader.sent("timeout_now") == [(B,)]
    leader.acknowledge(C, counts=False, life=302)
    assert leader.propose() == index


def test_a_leader_whose_disk_stalls_hands_over(monkeypatch):
    monkeypatch.setattr(raft_log, "STALLED_S", 0.2)
    leader = given_leader()
    with leader.stalled_disk():
        leader.propose()
        leader.run(0.16, B)
        assert leader.sent("timeout_now") == []
        leader.run(TIMING.heartbeat_s, B)
        assert leader.sent("timeout_now") == [(B,)]


def test_a_forced_bootstrap_is_on_disk_before_it_is_confirmed_and_ends_a_recovery():
    member = Member(B, C)
    member.connect(B)
    member.append(B, entry_of(configuration(ME, B, C)), JOB, term=1)
    member.time_out()
    assert member.raft.recovering
    with member.disk.in_use():
        assert member.raft.changes.bootstrap([ME, C]) is None
    assert not member.raft.recovering
    member.restart()
    assert (member.raft.members, member.raft.recovering) == ([ME, C], False)
