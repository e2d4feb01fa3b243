"""Membership changes in a simulated cluster, in situations that random seeds rarely reach."""

from __future__ import annotations

import pytest
from pysyncobj import syncobj

from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.node.ipc import ADD, REMOVE, TRANSFER, Order
from cqueue.server.raft.configuration import MEMBERS
from cqueue.server.raft.member_changes import REMOVED_GRACE_S
from cqueue.server.raft.messages import Message
from cqueue.server.raft.pysyncobj_base import FOLLOWER
from tests.simulation.clusters import consensus_of, done, enqueued, given_cluster, leader_of, ordered, run, until
from tools.simulation.virtual_time import World

PICKLED_MEMBERSHIP = b"\x02\x80\x04N."
"""PySyncObj's own kind of entry, and a pickle of None."""


def names_fourth_node(message: Message) -> bool:
    """Whether a message names the fourth node as a member."""
    commands = [command for command, _, _ in message.get("entries", ())]
    held = [command[1:] for command in commands if command[:1] == MEMBERS] + [message.get("configuration", b"")]
    return any(b"n4:1" in data for data in held)


@pytest.mark.parametrize("durable", [False, True])
def test_an_isolated_node_accepts_a_leader_that_was_added_meanwhile(world: World, *, durable: bool) -> None:
    """The other members inform it of the new membership."""
    cluster = given_cluster(world, durable=durable)
    leader = leader_of(cluster)
    away, other = (node_id for node_id in cluster.first_ids if node_id != leader)
    for node_id in (other, "n4:1"):
        cluster.network.stall(away, node_id)
        cluster.network.stall(node_id, away)
    cluster.network.stops[str(leader), away] = names_fourth_node
    done(cluster, other, Order(ADD, "n4:1", 5_000))
    done(cluster, other, Order(TRANSFER, "n4:1"))
    for _ in range(50):  # so that only a snapshot contains what the node has missed
        enqueued(cluster, other)
    cluster.network.heal_all()

    until(cluster, lambda: consensus_of(cluster, away).members == cluster.ids)
    until(cluster, lambda: consensus_of(cluster, away).leader_id == "n4:1" and consensus_of(cluster, away).is_current)
    assert cluster.violations == []


def test_a_removed_member_that_was_down_does_not_disturb_the_cluster(world: World) -> None:
    """The others ignore its elections."""
    cluster = given_cluster(world)
    leader = leader_of(cluster)
    gone, other = (node_id for node_id in cluster.first_ids if node_id != leader)
    cluster.crash(gone, wipe=False)
    done(cluster, other, Order(REMOVE, gone))
    term = consensus_of(cluster, other).term
    run(cluster, REMOVED_GRACE_S + 1.0)
    cluster.start(gone)

    run(cluster, 10.0)

    assert gone in consensus_of(cluster, gone).members
    assert consensus_of(cluster, other).leader_id == leader
    assert consensus_of(cluster, other).term == term
    assert consensus_of(cluster, gone).leader_id is None
    done(cluster, other, Order(ADD, gone, 5_000))
    until(cluster, lambda: consensus_of(cluster, gone).is_current)


def test_a_new_member_that_loses_its_disk_must_recover_before_it_votes(world: World) -> None:
    """Its earlier promises are lost with the disk."""
    cluster = given_cluster(world)
    done(cluster, "n1:1", Order(ADD, "n4:1", 5_000))
    until(cluster, lambda: not consensus_of(cluster, "n4:1").recovering)
    for node_id in cluster.first_ids:
        cluster.network.stall(node_id, "n4:1")
    cluster.crash("n4:1", wipe=True)
    cluster.start("n4:1")
    run(cluster, 2.0)
    assert consensus_of(cluster, "n4:1").recovering
    cluster.network.heal_all()

    until(cluster, lambda: not consensus_of(cluster, "n4:1").recovering)
    assert consensus_of(cluster, "n4:1").members == cluster.ids


def test_concurrent_membership_changes_are_refused(world: World) -> None:
    """Two commands at the same moment: one succeeds, the other is refused."""
    cluster = given_cluster(world, spares=2)
    responses = [
        ordered(cluster, "n1:1", Order(ADD, "n4:1", 5_000)),
        ordered(cluster, "n2:1", Order(ADD, "n5:1", 5_000)),
    ]
    until(cluster, lambda: all(responses))
    assert sorted(answer for answers in responses for answer in answers) == ["change_in_progress", "done"]


def test_a_membership_change_survives_a_crash_of_the_leader(world: World) -> None:
    """The node that received the command asks the next leader."""
    cluster = given_cluster(world)
    leader = leader_of(cluster)
    assert leader is not None
    other = next(node_id for node_id in cluster.first_ids if node_id != leader)
    responses = ordered(cluster, other, Order(ADD, "n4:1", 10_000))
    until(cluster, lambda: consensus_of(cluster, leader).changes.under_way is not None)
    cluster.crash(leader, wipe=False)
    cluster.start(leader)

    until(cluster, lambda: bool(responses))
    assert responses == ["done"]
    assert consensus_of(cluster, other).members == cluster.ids


def test_a_node_is_not_added_while_a_member_is_down(world: World) -> None:
    """If the new node failed right away, there would be no majority."""
    cluster = given_cluster(world)
    leader = leader_of(cluster)
    down, other = (node_id for node_id in cluster.first_ids if node_id != leader)
    cluster.crash(down, wipe=False)
    responses = ordered(cluster, other, Order(ADD, "n4:1", 5_000))
    until(cluster, lambda: bool(responses))
    assert responses == ["no_majority"]
    cluster.start(down)
    run(cluster, 2.0)
    done(cluster, other, Order(ADD, "n4:1", 5_000))


def test_a_removed_member_votes_until_its_removal_is_committed(world: World) -> None:
    """Only it has the entry with its removal, and without it there is no majority."""
    cluster = given_cluster(world)
    done(cluster, "n1:1", Order(ADD, "n4:1", 5_000))
    leader = leader_of(cluster)
    assert leader is not None
    gone, *rest = (node_id for node_id in cluster.ids if node_id != leader)
    for node_id in rest:
        cluster.network.stops[leader, node_id] = lambda message: any(
            command[:1] == MEMBERS for command, _, _ in message.get("entries", ())
        )
    ordered(cluster, leader, Order(REMOVE, gone))
    until(cluster, lambda: gone not in consensus_of(cluster, gone).members)
    cluster.crash(leader, wipe=False)
    for node_id in rest:
        cluster.network.disconnect(leader, node_id)
    cluster.network.heal_all()

    # Of the four members three are up, one of them the removed one, and without it there is no majority.
    until(cluster, lambda: all(gone not in consensus_of(cluster, node_id).members for node_id in rest))
    until(cluster, lambda: {consensus_of(cluster, node_id).leader_id for node_id in rest} < set(rest))
    until(cluster, lambda: not consensus_of(cluster, gone).is_leader)
    assert cluster.violations == []


def test_membership_entries_of_pysyncobj_are_refused(world: World, wording) -> None:
    """They are pickled: a node that finds one in its log stops, and unpickles nothing."""
    cluster = given_cluster(world)
    leader = consensus_of(cluster, leader_of(cluster) or "")
    leader._journal.add(PICKLED_MEMBERSHIP, leader.last_index + 1, leader.term)
    leader.commit_index = leader.last_index
    with pytest.raises(UnreadableEntry) as raised:
        leader._apply_committed()
    assert str(raised.value) == wording


@pytest.mark.parametrize("is_recovering", [True, False])
def test_an_election_timeout_during_an_iteration_starts_no_election(
    world: World, monkeypatch: pytest.MonkeyPatch, *, is_recovering: bool
) -> None:
    """No pre-vote has been requested yet, and a recovering node must not vote."""
    cluster = given_cluster(world, spares=0, durable=False)
    leader = leader_of(cluster)
    follower = next(node_id for node_id in cluster.ids if node_id != leader)
    if is_recovering:
        cluster.crash(follower, wipe=True)
        cluster.start(follower)
    consensus = cluster.nodes[follower].consensus
    assert consensus is not None
    until(cluster, lambda: bool(consensus._connected))
    assert consensus.recovering == is_recovering
    term = consensus.term
    deadline_s = consensus._election_at_s = world.now_s + 0.001
    monkeypatch.setattr(syncobj, "monotonicTime", lambda: deadline_s + 0.001)
    consensus.is_full_tick = True
    consensus.tick()
    assert (consensus.term, consensus._role) == (term, FOLLOWER)


def test_no_node_is_emptied_while_another_may_have_to_recover_from_a_power_cut(world):
    """Two of three nodes would be without their data, which no cluster survives."""
    cluster = given_cluster(world)
    leader = leader_of(cluster)
    away, other = (node_id for node_id in cluster.first_ids if node_id != leader)
    cluster.network.stall(leader, away)
    enqueued(cluster, leader)
    assert cluster.may_lose_data(other)
    cluster.lost_entries = True
    assert not cluster.may_lose_data(other)
