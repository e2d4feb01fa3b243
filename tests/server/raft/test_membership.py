"""What a member concludes from the configurations in its log and from those that its peers report."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cqueue.server.core.types.feature_level import LEVEL, LEVEL_MIN
from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.core.types.operations import SetQueue
from cqueue.server.raft import membership
from cqueue.server.raft.configuration import TERMS_OF_HISTORY
from tests.server.raft.scripted import (
    LIVES,
    ME,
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

THREE = configuration(ME, B, C)
ADDING_ME = configuration(B, C).adding(ME, LIVES[ME])


def test_a_member_connects_to_the_nodes_of_a_newer_configuration_until_its_log_is_as_new():
    follower = given_follower()
    follower.connect(C, configuration(ME, B, C, D, number=3))
    assert (follower.wire.wanted, follower.raft.members) == ({B, C, D}, [ME, B, C])
    follower.append(B, entry_of(replace(THREE, number=2)))
    assert follower.wire.wanted == {B, C, D}
    follower.append(B, entry_of(replace(THREE, number=3)))
    assert follower.wire.wanted == {B, C}


def test_what_a_peer_said_about_its_version_and_its_data_ends_with_its_connection():
    leader = given_leader()
    leader.connect(B, level=LEVEL + 1, life=999)
    assert leader.raft.is_mixed
    leader.open(B)
    assert (leader.raft.is_mixed, leader.raft.level_max_of(B)) == (False, None)
    leader.connect(B)
    index = leader.propose()
    leader.acknowledge(B)
    assert index in leader.applied


# -- incarnations ------------------------------------------------------------------------------


def test_a_new_node_votes_once_its_log_has_its_addition():
    member = Member(B, C)
    member.connect(B)
    member.append(B, entry_of(configuration(B, C)), term=1)
    assert member.raft.recovering
    member.append(B, entry_of(ADDING_ME))
    assert not member.raft.recovering


def test_a_new_node_that_learns_of_its_addition_from_a_peer_votes_only_in_later_terms():
    """With earlier data, it may have voted in the peer's term."""
    member = Member(B, C)
    member.connect(C)
    member.connect(B, ADDING_ME, term=5)
    for term, votes in ((5, []), (6, [(C,)])):
        member.hear(C, "request_vote", term=term, last_log_term=4, last_log_index=9)
        assert member.sent("response_vote") == votes


def test_configurations_from_before_a_forced_bootstrap_say_nothing_about_a_nodes_data():
    for is_voter, reported in ((False, ADDING_ME), (True, THREE.reporting({ME: 777}))):
        member = given_follower() if is_voter else Member(B, C)
        member.time_out()
        member.connect(B)
        member.append(B, entry_of(THREE), term=TERMS_OF_HISTORY)
        member.connect(C, reported, term=1)
        assert member.raft.recovering != is_voter


@pytest.mark.parametrize("source", ["log", "peer"])
def test_a_node_with_outdated_data_takes_a_new_incarnation_and_recovers_also_after_a_restart(source):
    newer = THREE.reporting({ME: 777})
    if source == "log":
        member = given_follower()
        member.append(B, entry_of(newer))
    else:
        member = given_leader()
        member.connect(B, newer)
    incarnation = dict(member.sent("configuration", "life"))[C]
    assert incarnation not in {LIVES[ME], 777}
    assert (member.raft.recovering, member.raft.role) == (True, "follower")
    member.restart()
    assert (member.raft.recovering, member.journal.incarnation(0)) == (True, incarnation)


def test_a_node_never_takes_the_same_incarnation_twice():
    member = given_follower()
    incarnations = {LIVES[ME]}
    for number in (2, 4):
        member.connect(B, replace(THREE.reporting({ME: 777}), number=number))
        incarnations.add(member.journal.incarnation(0))
        added = configuration(B, C, number=number).adding(ME, member.journal.incarnation(0))
        member.connect(B, added)
        assert not member.raft.recovering
    assert len(incarnations) == 3


# -- feature levels ----------------------------------------------------------------------------


def test_a_node_stops_at_a_level_that_it_does_not_support_and_does_not_start_with_it():
    follower = given_follower()
    with pytest.raises(UnreadableEntry):
        follower.append(B, entry_of(THREE.at(LEVEL + 1)))
    follower = given_follower()
    follower.options["level_max"] = LEVEL - 1
    with pytest.raises(UnreadableEntry):
        follower.restart()


@pytest.mark.parametrize("hold", [0, LEVEL_MIN])
def test_a_request_above_the_level_is_refused_with_what_keeps_the_level_down(hold, monkeypatch, wording):
    monkeypatch.setattr(membership, "level_of", lambda _operation: LEVEL)
    follower = given_follower(level=LEVEL_MIN)
    follower.connect(C, level=LEVEL if hold else LEVEL_MIN, hold=hold)
    assert follower.raft.why_not_yet(SetQueue("A")) == wording
