"""Feature levels: nodes of two versions in one simulated cluster."""

from __future__ import annotations

import re

import pytest

from cqueue.core.types import log_entry
from cqueue.core.types.feature_level import LEVEL, LEVEL_FIRST
from cqueue.core.types.operations import Enqueue, Erase, NewJob, Options
from cqueue.node import ipc
from cqueue.node.ipc import ADD, REMOVE, TRANSFER, Order
from cqueue.raft.member_changes import REMOVED_GRACE_S
from cqueue.raft.membership import Membership
from cqueue.simulation.cluster import LEVEL_SIMULATED, OPERATOR_S, Cluster, Setup
from cqueue.simulation.virtual_time import World
from tests.harness.wording import without_numbers
from tests.simulation.clusters import consensus_of, done, enqueued, given_cluster, leader_of, ordered, run, until


def upgrade(cluster: Cluster, node_id: str) -> None:
    """Stop a node gracefully, and start the newer version in its place."""
    cluster.nodes[node_id].level_max = LEVEL_SIMULATED
    restart(cluster, node_id)


def restart(cluster: Cluster, node_id: str) -> None:
    """Stop a node gracefully, and start it again."""
    cluster.leave(node_id)
    until(cluster, lambda: cluster.nodes[node_id].replica is None)
    cluster.start(node_id)
    until(cluster, lambda: leader_of(cluster) is not None)
    run(cluster, 1.0)


def levels(cluster: Cluster) -> list[int]:
    """The feature level that each member has."""
    return [consensus_of(cluster, member).level for member in cluster.members()]


def test_an_erasure_is_refused_while_a_member_has_level_8(world: World) -> None:
    """That member would keep the bytes."""
    cluster, codes = given_cluster(world, level=8), []
    upgrade(cluster, cluster.first_ids[0])
    replica = cluster.nodes[cluster.first_ids[0]].replica
    replica.submit(
        ipc.OPERATE, ipc.encode(Erase([1])), 0, lambda *reply: codes.append(ipc.decode_failure(reply[2]).code)
    )
    assert codes == ["not_upgraded"]


def test_new_options_are_refused_until_the_last_member_is_upgraded(world: World) -> None:
    """Every node refuses them, also the upgraded ones, and accepts everything else. Entries have the old rules."""
    cluster = given_cluster(world, level=LEVEL_FIRST)
    new = ipc.encode(Enqueue([NewJob("A", b"1", options=Options(order_key="ada"))]))
    responses: list[str] = []

    def reply(outcome: int, _index: int, body: bytes) -> None:
        responses.append("done" if outcome == ipc.RESULT else ipc.decode_failure(body).code)

    for node_id in cluster.first_ids:
        for through in cluster.first_ids:
            enqueued(cluster, through)
            cluster.nodes[through].replica.submit(ipc.OPERATE, new, 0, reply)
        assert {data[0] for data in cluster.log.values()} == {1}
        upgrade(cluster, node_id)
    assert responses == ["not_upgraded"] * 9
    cluster.nodes[cluster.first_ids[0]].replica.submit(ipc.OPERATE, new, 0, reply)
    run(cluster, 1.0)
    assert responses[9:] == ["done"]
    formats = [data[0] for _, data in sorted(cluster.log.items())]
    assert (formats, formats[-1]) == (sorted(formats), log_entry.FORMAT)
    assert cluster.violations == []


def test_a_single_node_starts_with_its_highest_level(world: World) -> None:
    """And with the newest rules: it has no other members to agree with."""
    cluster = Cluster(world, Setup(1))
    run(cluster, 2.0)
    consensus = consensus_of(cluster, cluster.ids[0])
    assert (consensus.is_leader, consensus.is_single, consensus.level) == (True, True, LEVEL)
    enqueued(cluster, cluster.ids[0])
    assert {data[0] for data in cluster.log.values()} == {log_entry.FORMAT}


@pytest.mark.parametrize("durable", [False, True])
def test_the_level_rises_when_the_last_member_is_upgraded_and_not_before(world: World, *, durable: bool) -> None:
    """Whichever node leads; the node that is not a member does not count."""
    cluster = given_cluster(world, durable=durable)
    for node_id in cluster.first_ids:
        assert levels(cluster) == [LEVEL] * 3
        upgrade(cluster, node_id)
        enqueued(cluster, node_id)
    assert levels(cluster) == [LEVEL_SIMULATED] * 3
    assert cluster.violations == []


def test_the_level_waits_for_a_member_that_is_down(world: World) -> None:
    """It may return with its old version."""
    cluster = given_cluster(world)
    *upgraded, last = cluster.first_ids
    for node_id in upgraded:
        upgrade(cluster, node_id)
    cluster.crash(last, wipe=False)
    run(cluster, 5.0)
    assert [consensus_of(cluster, node_id).level for node_id in upgraded] == [LEVEL] * 2
    cluster.start(last)
    run(cluster, 2.0)
    assert levels(cluster) == [LEVEL] * 3
    upgrade(cluster, last)
    assert levels(cluster) == [LEVEL_SIMULATED] * 3
    assert cluster.violations == []


def test_a_node_with_a_lower_level_is_not_added(world: World) -> None:
    """It continues to run, and can be added after an upgrade."""
    cluster = given_cluster(world)
    for node_id in cluster.first_ids:
        upgrade(cluster, node_id)
    through = cluster.first_ids[0]
    responses = ordered(cluster, through, Order(ADD, "n4:1", 5_000))
    until(cluster, lambda: bool(responses))
    assert responses == ["not_caught_up"]
    assert cluster.members() == cluster.first_ids
    upgrade(cluster, "n4:1")
    done(cluster, through, Order(ADD, "n4:1", 5_000))
    run(cluster, 1.0)
    assert levels(cluster) == [LEVEL_SIMULATED] * 4
    assert cluster.violations == []


def test_an_older_node_delays_the_level_while_it_is_a_member(world: World) -> None:
    """The level rises after the node has left."""
    cluster = given_cluster(world)
    done(cluster, cluster.first_ids[0], Order(ADD, "n4:1", 5_000))
    for node_id in cluster.first_ids:
        upgrade(cluster, node_id)
    assert levels(cluster) == [LEVEL] * 4
    enqueued(cluster, "n4:1")
    done(cluster, cluster.first_ids[0], Order(REMOVE, "n4:1"))
    run(cluster, REMOVED_GRACE_S + 1.0)
    assert cluster.nodes["n4:1"].replica is not None
    assert levels(cluster) == [LEVEL_SIMULATED] * 3
    assert cluster.violations == []


def test_a_downgraded_member_stops_with_an_error(world: World, wording) -> None:
    """Its journal requires the newer version, and is not changed."""
    cluster = given_cluster(world)
    for node_id in cluster.first_ids:
        upgrade(cluster, node_id)
    victim = cluster.nodes[cluster.first_ids[0]]
    cluster.crash(victim.id, wipe=False)
    victim.level_max = LEVEL
    cluster.start(victim.id)
    assert victim.replica is None
    stop = world.trace[-1][1]
    assert without_levels(stop) == wording
    run(cluster, OPERATOR_S + 2.0)
    assert levels(cluster) == [LEVEL_SIMULATED] * 3


def without_levels(message: str) -> str:
    """Name the two feature levels, which rise with each release, and replace all other numbers."""
    named = re.sub(rf"(?<!index )\b{LEVEL_SIMULATED}\b", "<next>", message)
    return without_numbers(re.sub(rf"(?<!index )\b{LEVEL}\b", "<current>", named))


def test_a_forced_bootstrap_keeps_the_level(world: World) -> None:
    """The remaining node can read its own log."""
    cluster = given_cluster(world)
    for node_id in cluster.first_ids:
        upgrade(cluster, node_id)
    left, *gone = cluster.first_ids
    for node_id in gone:
        cluster.crash(node_id, wipe=True)
    run(cluster, 3.0)
    assert consensus_of(cluster, left).changes.bootstrap([left]) is None
    run(cluster, 3.0)
    assert consensus_of(cluster, left).level == LEVEL_SIMULATED


def test_the_simulator_detects_a_level_that_members_do_not_support(
    world: World,
    monkeypatch: pytest.MonkeyPatch,
    wording,
) -> None:
    """The leader raises it without waiting for the other members."""
    cluster = given_cluster(world)

    def raise_level(self: Membership) -> None:
        if self._configuration.level < self.level_max:
            self.append_configuration(self._configuration.at(self.level_max))

    monkeypatch.setattr(Membership, "raise_level", raise_level)
    leader = leader_of(cluster)
    cluster.nodes[str(leader)].level_max = LEVEL_SIMULATED
    restart(cluster, str(leader))
    done(cluster, str(leader), Order(TRANSFER, leader))
    run(cluster, 1.0)
    assert without_levels(cluster.violations[0]) == wording
