"""What a member tells its replica and its event loop: whether it is current, and how long applying has taken."""

from __future__ import annotations

import pysyncobj
import pytest

from cqueue.errors import Unusable
from cqueue.server.core.types import log_entry
from cqueue.server.raft import pysyncobj_base
from cqueue.server.raft.node import FULL_TICK_S
from tests.server.raft.scripted import (
    JOB,
    ME,
    B,
    C,
    Member,
    configuration,
    entry_of,
    given_follower,
    given_leader,
    scripted,  # noqa: F401
)


def test_another_version_of_pysyncobj_is_refused(monkeypatch):
    monkeypatch.setattr(pysyncobj.version, "VERSION", "0.4.0")
    with pytest.raises(Unusable, match=r"0\.4\.0"):
        Member()


def test_a_single_node_leads_without_an_election_timeout():
    single = Member()
    single.settle()
    assert single.raft.is_leader
    assert single.raft.is_current


def test_a_follower_is_current_only_while_it_has_a_leader():
    follower = given_follower()
    follower.time_out()
    assert (follower.raft.is_current, follower.raft.keeps_up) == (False, False)


@pytest.mark.parametrize("is_voter", [True, False])
def test_a_voter_that_is_always_one_entry_behind_keeps_up(is_voter):
    member = given_follower() if is_voter else Member(B, C)
    member.connect(B)
    member.append(B, entry_of(configuration(ME, B, C)), term=1)
    for _ in range(4):
        member.append(B, JOB, commit_index=member.raft.last_index + 2)
        member.run()
    assert (member.raft.is_current, member.raft.keeps_up) == (False, is_voter)


def test_after_applying_an_entry_the_loop_checks_its_timers_once_more_before_it_rests():
    """The entry may have set a timer."""
    leader = given_leader()
    index = leader.propose()
    leader.pause(2 * FULL_TICK_S)
    leader.read(B, "next_node_idx", next_node_idx=index + 1, reset=False, success=True, counts=True, life=0)
    leader.iterate()
    assert (leader.applied[-1], leader.raft.is_full_tick, leader.raft.is_settled) == (index, True, False)
    leader.run()
    assert leader.raft.is_settled


def test_the_time_to_apply_entries_adds_up():
    follower = given_follower()
    follower.apply_s = 0.125
    follower.append(B, JOB, JOB)
    follower.append(B, JOB)
    assert follower.raft.applying_s == follower.raft.compaction.applying_s == pytest.approx(0.375)


def test_a_message_for_the_replica_reaches_its_handler_and_its_sender_is_noted():
    follower, received = given_follower(), []
    follower.raft.on_message("gossip", lambda sender, message: received.append((sender, message["text"])))
    follower.hear(C, "gossip", text="hello")
    assert (received, follower.raft.heard) == ([(C, "hello")], {C})


def test_the_first_proposal_after_a_silence_follows_the_outage_if_a_majority_has_answered():
    leader = given_leader()
    index = leader.raft.last_index
    leader.pause(2)
    leader.raft.propose(log_entry.TICK)
    assert leader.raft.last_index == index
    leader.read(B, "next_node_idx", next_node_idx=index + 1, reset=False, success=True, counts=True, life=0)
    leader.raft.propose(log_entry.TICK)
    ((outage,), ()) = (log_entry.decode(entry.command[1:])[4] for entry in leader.raft.unapplied())
    assert outage.length_ms >= 2_000


def test_a_stalled_disk_drops_only_messages_that_are_repeated(monkeypatch):
    monkeypatch.setattr(pysyncobj_base, "HELD_MAX", 2)
    follower = given_follower()
    with follower.stalled_disk():
        follower.hear(B, "newer_term", term=2)
        for _ in range(3):
            follower.raft.send_message(B, "gossip")
        follower.open(C)
        follower.raft.send_message(B, "configuration")
    assert follower.sent() == [(B, "configuration"), (B, "gossip"), (B, "gossip"), (C, "origin")]
