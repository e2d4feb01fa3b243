"""Where a node's data comes from, and which peers Raft therefore gets to see."""

from __future__ import annotations

import msgspec
import pytest

from cqueue.server.core.types.feature_level import LEVEL_FIRST, LEVEL_MIN
from cqueue.server.raft.configuration import ORIGINS_LEVEL, Origin
from cqueue.server.raft.origins import Claim
from cqueue.server.raft.pysyncobj_base import GREETING
from cqueue.server.replica import backups
from tests.server.raft.scripted import (
    CLUSTER,
    JOB,
    LIVES,
    ME,
    B,
    C,
    Member,
    configuration,
    entry_of,
    given_follower,
    given_leader,
    given_voter,
    logged,
    scripted,  # noqa: F401
)

OURS, OTHER = Claim(Origin("", CLUSTER)), Claim(Origin("", "other"))


@pytest.mark.parametrize(
    ("origin", "incarnations", "matches"),
    [
        (None, {3}, True),
        (Origin("source", "id"), {3}, True),
        (Origin("source", "other"), {1}, False),
        (Origin("other", ""), {1}, False),
        (Origin("source", ""), {2, 3}, True),
        (Origin("source", ""), {3}, False),
        (Origin("source", ""), set(), True),
    ],
)
def test_a_node_without_a_cluster_id_matches_unless_it_knows_only_other_members(origin, incarnations, matches):
    ours, theirs = Claim(Origin("source", "id"), frozenset({1, 2})), Claim(origin, frozenset(incarnations))
    assert ours.matches(theirs) == theirs.matches(ours) == matches


# -- a node's own origin -----------------------------------------------------------------------


def test_a_member_keeps_its_origin_also_if_it_starts_without_peers():
    assert Member(B, C).raft.origins.name == "unnamed"
    follower = given_follower()
    follower.peers = ()
    follower.restart()
    assert follower.raft.origins.name == f"cluster-{CLUSTER}"


def test_a_single_node_has_a_new_origin_at_each_start_and_keeps_the_last_one_among_peers():
    single, names = Member(), []
    for peers in ((), (B, C)):
        single.run()
        single.propose()
        names.append(single.raft.origins.name)
        single.peers = peers
        single.options["incarnation"] += 2
        single.restart()
    assert names[0] != names[1] == single.raft.origins.name
    assert all(name.startswith("single-") for name in names)


def test_restored_data_has_the_origin_of_its_backup_also_after_a_forced_bootstrap():
    member = Member(B, C)
    member.disk.crash()
    member.disk.wipe()
    with member.disk.in_use():
        backups.write_directory(5, 2, [b"state"], member.disk.path)
    member.start()
    origin = member.journal.origin
    assert origin.source.startswith("backup-")
    with member.disk.in_use():
        assert member.raft.changes.bootstrap([ME]) is None
    assert member.journal.origin == origin


def test_a_leader_logs_the_id_of_its_cluster_only_after_its_first_commit():
    member = given_voter()
    member.append(B, entry_of(configuration(ME, B, C, cluster="")), term=1, commit_index=2)
    member.elect()
    member.run()
    assert member.journal.configuration.cluster == ""
    member.run(0.04, B)
    assert member.journal.configuration.cluster == CLUSTER


def test_a_leader_that_has_diverged_leaves_its_cluster_at_once():
    leader = given_leader()
    leader.raft.origins.diverge()
    assert (leader.raft.role, leader.raft.peer_states) == ("follower", [(B, False), (C, False)])
    assert leader.raft.origins.why_excluded is not None


# -- the origins of peers ----------------------------------------------------------------------


def test_a_peer_gets_only_the_greeting_until_it_has_named_a_matching_origin(caplog):
    follower = given_follower()
    follower.open(C)
    follower.run(1.1)
    assert [kind for to, kind in follower.sent() if to == C] == [GREETING]
    follower.greet(C, OURS)
    assert follower.sent() == [(C, "configuration")]

    for _ in range(2):
        follower.greet(C, OTHER)
    follower.append(C, JOB, term=2)
    follower.run(1.1)
    assert {to for to, _ in follower.sent()} == {B}
    assert (follower.raft.origins.others, follower.raft.last_index) == ({C: "cluster-other"}, 2)
    assert len(logged(caplog, "origin_differs")) == 1


def test_an_empty_node_takes_no_entry_of_a_second_cluster_even_in_the_same_iteration():
    member = Member(B, C)
    member.connect(B)
    member.open(C)
    member.greet(C, OTHER)
    for leader, index in ((B, 1), (C, 2)):
        entries = [(JOB, index + 1, 1)]
        member.read(
            leader, "append_entries", term=1, prevLogIdx=index, prevLogTerm=index - 1, entries=entries, commit_index=1
        )
    assert (member.raft.leader_id, member.raft.last_index) == (B, 2)


def test_a_configuration_does_not_replace_the_origin_that_a_peer_has_named():
    follower = given_follower()
    follower.greet(C, OTHER)
    follower.hear(C, "configuration", configuration=b"", level=8)
    assert follower.raft.origins.others == {C: "cluster-other"}


@pytest.mark.parametrize("source", ["", "backup-1"])
def test_a_node_whose_majority_has_another_origin_is_excluded_until_it_has_a_leader(source, caplog, wording):
    follower = given_follower()
    for peer in (B, C):
        follower.greet(peer, Claim(Origin(source, "other")))
    follower.run(1.1)
    follower.connect(B)
    follower.run()
    assert follower.raft.origins.why_excluded == wording
    assert len(logged(caplog, "node_excluded")) == 1
    follower.append(B)
    assert follower.raft.origins.why_excluded is None


def test_a_bootstrap_is_refused_while_a_connected_node_has_a_longer_log():
    follower = given_follower()
    follower.time_out()
    follower.grants_pre_vote(C, last_log_index=9)
    with follower.disk.in_use():
        assert follower.raft.changes.bootstrap([ME]).code == "more_data_elsewhere"
        follower.wire.close(C)
        assert follower.raft.changes.bootstrap([ME]) is None


@pytest.mark.parametrize("level", range(LEVEL_FIRST, LEVEL_MIN))
def test_an_outdated_version_is_refused_whatever_its_messages_lack(level):
    leader = given_leader()
    last_index = leader.raft.last_index
    leader.open(C)
    if level >= ORIGINS_LEVEL:
        leader.greet(C, OURS)
    for fields in (
        {"type": "apply_command", "command": JOB},
        {"type": "alive"},
        {"type": "configuration", "configuration": b"", "level": level},
        {"type": "next_node_idx"},
    ):
        leader.read_bytes(C, msgspec.msgpack.encode({"term": leader.raft.term, **fields}))
    assert leader.raft.last_index == last_index
    assert not dict(leader.raft.peer_states)[C]
    assert "before 2.0" in leader.raft.origins.outdated[C]


def test_a_proposal_counts_only_after_the_introduction_of_its_sender():
    leader = given_leader()
    last_index = leader.raft.last_index
    leader.open(C)
    leader.greet(C, OURS)
    leader.hear(C, "apply_command", command=JOB)
    assert leader.raft.last_index == last_index
    leader.hear(C, "configuration", configuration=b"", level=LEVEL_MIN, life=LIVES[C])
    leader.hear(C, "apply_command", command=JOB)
    assert leader.raft.last_index > last_index
