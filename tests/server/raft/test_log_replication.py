"""What a leader and a follower send and commit, for each message about entries and snapshots."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.log_entry import TICK
from cqueue.server.node.ipc import ADD, REMOVE, Order
from cqueue.server.raft import log_replication, raft_log
from cqueue.server.raft.configuration import Origin
from cqueue.server.raft.data_directory import SNAPSHOT
from cqueue.server.raft.log_replication import ANNOUNCE_AFTER_S
from cqueue.server.raft.member_changes import REMOVED_GRACE_S
from tests.server.raft.scripted import (
    CLUSTER,
    JOB,
    ME,
    TIMING,
    B,
    C,
    D,
    E,
    Member,
    configuration,
    entry_of,
    given_follower,
    given_leader,
    scripted,  # noqa: F401
)

THREE = configuration(ME, B, C)


def answers(follower):
    return follower.sent("next_node_idx", "term", "success", "next_node_idx")


def partial_files(member):
    return [path.name for path in member.disk.path.glob(f"{SNAPSHOT}*.part")]


# -- the leader --------------------------------------------------------------------------------


def test_an_entry_of_an_earlier_term_is_committed_only_with_one_of_the_leaders_term():
    """Another leader could still replace it (Raft figure 3.7)."""
    member = given_follower()
    member.append(B, JOB, unsynced=True)
    member.elect()
    for peer in (B, C):
        member.acknowledge(peer, 3)
    member.run()
    assert member.applied == []
    member.acknowledge(B, 4)
    assert member.applied == [3]


def test_acknowledgements_of_a_member_with_outdated_data_commit_nothing():
    leader = given_leader()
    leader.connect(B, life=999)
    index = leader.propose()
    leader.acknowledge(B)
    assert index not in leader.applied
    leader.acknowledge(C)
    assert index in leader.applied


@pytest.mark.parametrize(("peers", "stays"), [((B,), True), ((B, C), False)])
def test_only_the_leader_of_a_pair_stays_with_recovering_followers_alone(peers, stays):
    leader = given_leader(*peers)
    for _ in range(4):
        leader.run(TIMING.fallback_s / 3)
        for peer in peers:
            leader.acknowledge(peer, counts=False)
    assert leader.raft.is_leader == stays


def test_a_follower_that_claims_more_entries_than_the_leader_has_is_asked_about_the_last_one():
    leader = given_leader()
    leader.acknowledge(B, 50, success=False, reset=True)
    leader.run(TIMING.heartbeat_s)
    assert set(leader.sent("append_entries", "prevLogIdx")) == {(B, 4), (C, 4)}


def test_a_follower_of_three_that_knows_of_the_leaders_sync_gets_no_announcement():
    """It commits by itself. The other follower has not acknowledged the entry yet."""
    leader = given_leader()
    with leader.stalled_disk():
        index = leader.propose()
        leader.acknowledge(B)
        leader.sent()
    assert index in leader.applied
    assert leader.sent() == [(B, "synced"), (C, "committed"), (C, "synced")]


def test_entries_that_were_on_disk_when_they_were_sent_need_no_announcement():
    leader = given_leader()
    leader.acknowledge(B, idle=True)
    leader.wire.close(B)
    index = leader.propose()
    leader.connect(B)
    leader.run(TIMING.heartbeat_s)
    leader.acknowledge(B)
    assert leader.sent("committed", "index") == [(C, index)]


def test_in_a_cluster_of_five_each_follower_gets_the_announcement():
    leader = given_leader(B, C, D, E)
    index = leader.propose()
    leader.run(TIMING.heartbeat_s)
    leader.acknowledge(B)
    assert leader.sent("committed") == []
    leader.acknowledge(C)
    assert leader.sent("committed", "index") == [(peer, index) for peer in (B, C, D, E)]


@pytest.mark.parametrize("wakes", ["acknowledgement", "proposal", None])
def test_the_announcement_for_a_follower_waits_only_while_it_is_idle(wakes):
    leader = given_leader()
    leader.acknowledge(C, idle=True)
    if wakes == "proposal":
        leader.hear(C, "apply_command", command=JOB[:1] + TICK)
    else:
        leader.propose()
    if wakes == "acknowledgement":
        leader.acknowledge(C, 4)
    leader.acknowledge(B)
    assert leader.sent("committed") == ([(C,)] if wakes else [])
    assert (leader.raft.wait_s_max() < 1.01 * ANNOUNCE_AFTER_S) == (not wakes)
    leader.pause(1.01 * ANNOUNCE_AFTER_S)
    leader.settle()
    assert leader.sent("committed") == ([] if wakes else [(C,)])


def test_a_leader_that_is_elected_again_has_an_empty_window_and_no_idle_followers(monkeypatch):
    monkeypatch.setattr(log_replication, "WINDOW_BYTES_MAX", 3 * len(JOB))
    member = given_leader()
    member.acknowledge(C, idle=True)
    member.append(B, *[JOB] * 5, term=3)
    member.campaign()
    with member.stalled_disk():
        member.hear(B, "response_vote")
        sent = member.sent("append_entries", "entries")
    assert {peer for peer, entries in sent if entries} == {B, C}
    assert member.sent("synced") == [(B,), (C,)]


def test_what_a_leader_synced_in_an_earlier_term_replaces_no_announcement():
    member = given_leader()
    for _ in range(5):
        member.propose()
    member.append(B, JOB, after=(2, 4), term=3)
    member.campaign()
    with member.stalled_disk():
        member.hear(B, "response_vote")
        member.acknowledge(B)
        member.acknowledge(C)
        assert member.sent("committed", "index") == [(B, 7), (C, 7)]


def test_a_leader_that_is_elected_again_logs_no_incarnation_of_its_earlier_term():
    member = given_leader()
    member.acknowledge(C, counts=False, life=302)
    member.run(0, B)
    assert member.journal.configuration.incarnation_of(C) == 302
    newer = member.journal.configuration.reporting({C: 303})
    member.append(B, entry_of(newer), term=3)
    member.wire.close(C)
    member.elect()
    member.run(0.1, B)
    assert member.journal.configuration == newer


# -- the leader's snapshots --------------------------------------------------------------------


@pytest.fixture
def sender(monkeypatch):
    """A leader that has sent the second piece of its snapshot to `C`."""
    monkeypatch.setattr(log_replication, "PIECE_BYTES", 20)
    leader = given_leader(trailing_entries=0)
    leader.compact()
    leader.acknowledge(C, 1, success=False, reset=True)
    assert pieces(leader)[-1] == (4, 0)
    leader.hear(C, "snapshot_received", index=4, offset=20)
    assert pieces(leader) == [(4, 20)]
    return leader


def pieces(leader):
    sent = leader.sent("install_snapshot", "index", "offset", "data")
    return [(index, offset) for _, index, offset, data in sent if data]


@pytest.mark.parametrize(("later_s", "again"), [(-1, []), (1, [(4, 20)])])
def test_a_piece_is_sent_again_only_if_a_later_message_has_arrived_without_it(sender, later_s, again):
    sent_s = sender.world.now_s + later_s
    sender.run(2.0, B)
    assert pieces(sender) == []
    sender.hear(C, "snapshot_received", index=4, offset=20, sent_s=sent_s)
    assert pieces(sender) == again


def test_a_transfer_begins_again_on_a_new_connection(sender):
    sender.wire.close(C)
    sender.run(TIMING.heartbeat_s, B)
    sender.connect(C)
    sender.run(1.5 * TIMING.heartbeat_s, B)
    assert pieces(sender) == [(4, 0)]


def test_a_transfer_begins_again_for_a_node_that_was_removed_and_is_added(sender):
    sender.raft.changes.execute(Order(REMOVE, C), (B, 1, 1), lambda _failure: None)
    sender.run(REMOVED_GRACE_S + 0.2, B)
    sender.raft.changes.execute(Order(ADD, C, 1_000), (B, 1, 2), lambda _failure: None)
    sender.connect(C)
    sender.run(1.5 * TIMING.heartbeat_s, B)
    assert pieces(sender) == [(4, 0)]


def test_a_transfer_begins_again_in_a_new_term(sender):
    sender.append(B, term=3)
    sender.elect()
    sender.acknowledge(C, 1, success=False, reset=True)
    assert pieces(sender) == [(4, 0)]


def test_a_newer_snapshot_is_sent_from_its_beginning_whatever_arrived_of_the_last_one(sender):
    index = sender.propose()
    sender.acknowledge(B)
    sender.compact()
    sender.run(TIMING.heartbeat_s, B)
    assert pieces(sender) == [(index, 0)]
    sender.hear(C, "snapshot_received", index=4, offset=40)
    assert pieces(sender) == []


def test_a_follower_gets_heartbeats_while_the_leader_holds_its_snapshot_back(sender):
    sender.raft.is_state_in_doubt = True
    sender.run(1.5 * TIMING.heartbeat_s, B)
    assert set(sender.sent("install_snapshot", "bytes", "data")) == {(C, 0, b"")}


# -- the follower ------------------------------------------------------------------------------


@pytest.mark.parametrize(("peers", "applied"), [((B, C), [3]), ((B, C, D, E), [])])
def test_a_follower_commits_by_itself_only_if_it_and_the_leader_are_a_majority(peers, applied):
    follower = given_follower(*peers)
    follower.append(B, JOB)
    assert follower.applied == applied


def test_a_follower_does_not_commit_entries_of_an_earlier_term_by_itself():
    follower = given_follower()
    follower.append(B, JOB, unsynced=True)
    follower.append(C, term=2)
    assert (answers(follower), follower.applied) == ([(C, 2, True, 4)], [])


def test_a_sync_of_the_leader_counts_only_for_entries_acknowledged_in_its_term():
    follower = given_follower()
    follower.append(B, JOB, unsynced=True)
    follower.append(C, after=(2, 9), term=2)
    follower.hear(C, "synced", index=3)
    follower.append(C, JOB, after=(1, 2), unsynced=True)
    assert follower.applied == []
    follower.hear(C, "synced", index=3)
    assert follower.applied == [3]


def test_only_the_leader_announces_a_commit():
    follower = given_follower()
    follower.append(B, JOB, unsynced=True)
    follower.hear(C, "committed", index=3)
    assert follower.applied == []
    follower.hear(B, "committed", index=3)
    assert follower.applied == [3]


def test_a_follower_whose_write_outlasts_its_leader_waits_for_the_next_leader():
    follower = given_follower()
    with follower.stalled_disk():
        follower.append(B, JOB)
        follower.time_out()
    assert (follower.raft.leader_id, follower.applied) == (None, [])


def test_the_commit_index_is_stored_with_the_next_write():
    """So a node that restarts applies its entries without waiting for a leader."""
    leader = given_leader()
    index = leader.propose()
    leader.acknowledge(B)
    leader.propose()
    leader.restart()
    leader.run()
    assert leader.applied[-1] == index


def test_a_message_that_covers_a_part_of_the_log_acknowledges_and_commits_only_that_part():
    follower = given_follower()
    follower.append(B, JOB, JOB, unsynced=True)
    follower.append(C, after=(1, 3), term=2, commit_index=4)
    assert answers(follower) == [(C, 2, True, 4)]
    assert (follower.raft.leader_id, follower.raft.last_index, follower.applied) == (C, 4, [3])


def test_entries_that_begin_within_the_followers_snapshot_are_taken_from_its_end_on():
    follower = given_follower()
    follower.send_snapshot(B, (1, 9), THREE)
    follower.append(B, *[JOB] * 4, after=(1, 7))
    assert (answers(follower), follower.applied) == ([(B, 1, True, 12)], [10, 11])


def test_a_follower_takes_no_entries_while_too_many_are_unwritten(monkeypatch):
    monkeypatch.setattr(raft_log, "UNWRITTEN_BYTES_MAX", len(JOB))
    follower = given_follower()
    with follower.stalled_disk():
        for _ in range(5):
            follower.append(B, JOB)
    assert follower.raft.last_index == 4
    follower.append(B, JOB)
    assert follower.raft.last_index == 5


@pytest.mark.parametrize("data", ["entries", "snapshot"])
def test_a_new_node_takes_the_origin_of_its_leader_with_the_first_data(data):
    member = Member(B, C)
    member.connect(B)
    if data == "entries":
        member.append(B, JOB, term=1)
    else:
        member.send_snapshot(B, (1, 9), THREE, slice(0, 10), term=1)
    assert member.journal.origin == Origin("", CLUSTER)
    assert member.raft.origins.name == f"cluster-{CLUSTER}"


# -- the follower's snapshots ------------------------------------------------------------------


@pytest.fixture
def receiver():
    """A follower that has the first 10 bytes of a snapshot up to index 9."""
    follower = given_follower()
    follower.send_snapshot(B, (1, 9), THREE, slice(0, 0))
    assert partial_files(follower) == []
    follower.send_snapshot(B, (1, 9), THREE, slice(0, 10))
    assert follower.sent("snapshot_received", "index", "offset") == [(B, 9, 10)]
    assert partial_files(follower)
    return follower


@pytest.mark.parametrize(
    "event",
    [
        pytest.param(lambda follower: follower.append(C, JOB, term=2), id="entries"),
        pytest.param(lambda follower: follower.send_snapshot(C, (1, 2), THREE, term=2), id="old snapshot"),
        pytest.param(Member.elect, id="election"),
    ],
)
def test_a_part_of_a_snapshot_is_deleted_when_it_is_no_longer_needed(receiver, event):
    """It may have jobs that are erased later."""
    event(receiver)
    assert (partial_files(receiver), receiver.state) == ([], b"own state")


def test_another_snapshot_replaces_the_part_that_has_arrived(receiver):
    receiver.send_snapshot(B, (1, 12), THREE)
    assert (answers(receiver), receiver.state) == ([(B, 1, True, 13)], b"leader's state")


def test_a_damaged_snapshot_is_not_acknowledged_and_can_be_sent_again(receiver):
    rest = len(receiver.snapshot_of((1, 9), THREE)) - 10
    receiver.send_snapshot(B, (1, 9), THREE, offset=10, data=bytes(rest))
    assert (receiver.sent(), receiver.state) == ([], b"own state")
    receiver.send_snapshot(B, (1, 9), THREE)
    assert (answers(receiver), receiver.state) == ([(B, 1, True, 10)], b"leader's state")


def test_a_follower_that_receives_a_snapshot_grants_no_pre_vote(receiver):
    receiver.pause(TIMING.election_s_min)
    receiver.send_snapshot(B, (1, 9), THREE, slice(10, 20))
    assert not receiver.grants_pre_vote(C)
