"""A node that is not ready says why."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.feature_level import LEVEL, LEVEL_MIN
from cqueue.server.node import ipc
from tests.harness.wording import without_numbers
from tests.server.replica.simulated import (
    ENQUEUE,
    Asked,
    answered,
    consensus_of,
    do,
    leader_and_others,
    let_pass,
    operate,
    replica_of,
    replicas,
    until,
)
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World

pytestmark = pytest.mark.slow


def reason(cluster, node_id):
    return replica_of(cluster, node_id).status().not_ready


def codes(cluster, node_id):
    return {each.code for each in replica_of(cluster, node_id).status().findings}


def restart_empty(cluster, *node_ids):
    for node_id in node_ids:
        cluster.crash(node_id, wipe=True)
        cluster.start(node_id)


@pytest.mark.parametrize("calm", [Setup(5)], indirect=True)
def test_a_node_without_a_majority_says_whether_it_reaches_any_member(calm, wording):
    left, other, *down = calm.ids
    for node_id in down:
        calm.crash(node_id, wipe=False)
    until(calm, lambda: reason(calm, left))
    assert reason(calm, left) == wording
    assert codes(calm, left) == {"no_leader", "member_down"}
    calm.crash(other, wipe=False)
    let_pass(calm, 0.2)
    assert reason(calm, left) == wording


def test_a_removed_node_names_the_members_and_refuses_at_once(calm, wording):
    leader, removed, _ = leader_and_others(calm)
    answered(calm, Asked(calm, leader, ipc.ORDER, ipc.encode(ipc.Order(ipc.REMOVE, removed))))
    until(calm, lambda: reason(calm, removed))
    assert without_numbers(reason(calm, removed)) == wording
    assert operate(calm, removed, ENQUEUE).failure == "not_ready"


def test_a_node_that_has_lost_its_data_waits_for_the_others(calm, wording):
    down, empty, _ = calm.ids
    calm.crash(down, wipe=False)
    restart_empty(calm, empty)
    assert reason(calm, empty) == wording


def test_a_leader_whose_followers_have_lost_their_data_is_not_ready(calm, wording):
    leader, *followers = leader_and_others(calm)
    do(calm, leader, ENQUEUE)
    restart_empty(calm, *followers)
    for node_id in followers:
        calm.network.connect(leader, node_id)
    until(calm, lambda: reason(calm, leader), step_s=0.001)
    assert (consensus_of(calm, leader).is_leader, without_numbers(reason(calm, leader))) == (True, wording)
    until(calm, lambda: not consensus_of(calm, leader).is_leader)
    until(calm, lambda: "majority_lost" in codes(calm, leader))
    assert without_numbers(reason(calm, leader)) == wording


def test_a_node_of_a_numbered_cluster_is_ready_only_when_it_can_add_jobs(wording):
    with simulated(None):
        cluster = Cluster(World(7), Setup(3, number=1))
        until(cluster, lambda: any(each.status().level == LEVEL for each in replicas(cluster)), step_s=0.001)
        node_id = max(cluster.ids, key=lambda each: consensus_of(cluster, each).level)
        assert reason(cluster, node_id) == wording
        until(cluster, lambda: reason(cluster, node_id) is None, step_s=0.001)
        do(cluster, node_id, ENQUEUE)


def test_a_level_that_is_held_too_late_is_noted(calm, wording):
    node_id = calm.ids[0]
    consensus_of(calm, node_id).hold_level = LEVEL_MIN
    assert replica_of(calm, node_id).status().notes == wording
