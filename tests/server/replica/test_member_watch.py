"""Every member reports what keeps the cluster from surviving the loss of one member."""

from types import SimpleNamespace

import pytest

from cqueue.server.core.types.feature_level import LEVEL_MIN
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.node import vitals
from cqueue.server.replica.member_watch import SILENT_ROUNDS, WINDOW_ROUNDS
from tests.server.replica.simulated import (
    ENQUEUE,
    consensus_of,
    do,
    leader_and_others,
    let_pass,
    replica_of,
    replicas,
    start_calm,
    until,
    upgrade,
)
from tools.simulation.cluster import Setup


@pytest.fixture
def watched(cluster, monkeypatch):
    """The cluster, whose members exchange reports."""
    monkeypatch.setattr(vitals, "of_node", vitals.Vitals())
    for replica in replicas(cluster):
        replica.member_watch.has_reload_failed = lambda: False
    return cluster


def all_find(cluster, *expected, node_ids=None):
    """Advance the time until these nodes, by default all, have the (code, subject) pairs as their only problems."""
    watches = [replica_of(cluster, node_id).member_watch for node_id in node_ids or cluster.ids]

    def is_so():
        return all([(each.code, each.subject) for each in watch.findings(())] == list(expected) for watch in watches)

    until(cluster, is_so, within_s=30)


def test_a_broken_link_between_the_followers_is_not_blamed_on_either(watched):
    _, one, other = leader_and_others(watched)
    watched.network.stall(one, other)
    watched.network.disconnect(one, other)
    all_find(watched, ("link_down", f"{one} and {other}"))
    watched.network.heal_all()
    all_find(watched)


@pytest.mark.slow
def test_a_slow_link_is_named_with_its_rate_and_its_members_are_not_down(watched):
    """The job takes longer than a member may be silent."""
    leader, follower, _ = leader_and_others(watched)
    watched.network.bytes_per_s[leader, follower] = 10_000
    do(watched, leader, Enqueue([NewJob("A", bytes(10_000 * (SILENT_ROUNDS + 2)))]))
    for _ in range(SILENT_ROUNDS + 2):
        let_pass(watched, 1)
        assert {code for code, _ in codes_at(watched, follower)} <= {"link_slow"}
    (finding,) = replica_of(watched, leader).status().findings
    assert (finding.code, finding.subject, finding.detail) == ("link_slow", f"{leader} to {follower}", "0.08 Mbit/s")
    all_find(watched)


def test_a_clock_far_from_the_time_of_the_log_is_logged_once(caplog):
    cluster = start_calm(Setup(1))
    cluster.nodes[cluster.ids[0]].clock.far_ms = 3_600_000
    let_pass(cluster, 2)
    assert caplog.text.count("clock_off_log_time") == 1


def test_a_member_that_dies_never_looks_like_a_broken_link(watched):
    leader, dead, other = leader_and_others(watched)
    watched.world.run_until(watched.world.now_s + 2)
    watched.crash(dead, wipe=False)
    all_find(watched, ("member_down", dead), node_ids=(leader, other))
    for _ in range(10):
        watched.world.run_until(watched.world.now_s + 0.5)
        assert [each.code for each in replica_of(watched, leader).member_watch.findings(())] == ["member_down"]


@pytest.mark.parametrize(("processes", "is_duplicated"), [((1, 2, 3), False), ((1, 2, 1), True)])
def test_a_member_is_duplicated_if_a_replaced_process_reports_again(watched, processes, is_duplicated):
    leader, member, _ = leader_and_others(watched)
    watched.world.run_until(watched.world.now_s + 1.5)
    report = replica_of(watched, member).member_watch._reports[member]
    for process in processes:
        watched.nodes[member].consensus.send_message(leader, "member_report", **{**report, "process": process})
    replica_of(watched, member).member_watch._process = processes[-1]
    watched.world.run_until(watched.world.now_s + 3)
    codes = {each.code for replica in replicas(watched) for each in replica.member_watch.findings(())}
    assert ("member_duplicated" in codes) == is_duplicated


def test_an_error_that_recurs_is_named_by_all_members(watched):
    """The simulated nodes share one process, and so all have the error."""
    for _ in range(vitals.REPEATS):
        vitals.of_node.note_error("snapshot_failed")
    all_find(watched, *[("errors_recur", node_id) for node_id in watched.ids])
    assert {each.detail for each in replicas(watched)[0].status().findings} == {"snapshot_failed"}


def test_a_member_whose_web_processes_hang_is_down(watched, monkeypatch):
    """The simulated nodes share one process, and so the web processes of all of them hang."""
    clock = SimpleNamespace(now_s=100.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(vitals, "time", clock)
    assert not vitals.of_node.is_web_hung  # the node is still starting
    vitals.of_node.note_web_heartbeat()
    clock.now_s += vitals.WEB_SILENT_S_MAX + 1
    watched.world.run_until(watched.world.now_s + 2)
    all_find(watched, *[("member_down", node_id) for node_id in watched.ids])
    vitals.of_node.note_web_heartbeat()
    all_find(watched)


def codes_at(cluster, node_id, differing=()):
    return [(each.code, each.subject) for each in replica_of(cluster, node_id).member_watch.findings(differing)]


@pytest.mark.slow
def test_a_frozen_member_is_down_since_the_round_that_noticed_it(watched):
    leader, frozen, _ = leader_and_others(watched)
    let_pass(watched, 1.5)
    watched.nodes[frozen].paused_until_s = watched.world.now_s + 60
    frozen_ms = consensus_of(watched, leader).now_ms()
    let_pass(watched, SILENT_ROUNDS + 5)
    (finding,) = replica_of(watched, leader).status().findings
    assert (finding.code, finding.subject) == ("member_down", frozen)
    assert finding.since_ms == pytest.approx(frozen_ms + SILENT_ROUNDS * 1000, abs=2_000)


@pytest.mark.slow
def test_a_member_whose_disk_stalls_is_named_by_the_others(watched):
    leader, stalled, other = leader_and_others(watched)
    watched.nodes[stalled].disk.stalled_until_s = watched.world.now_s + 60
    do(watched, leader, ENQUEUE)
    all_find(watched, ("disk_slow", stalled), node_ids=(leader, other))


@pytest.mark.slow
def test_the_broken_links_of_a_diverged_member_are_no_further_problem(watched):
    leader, one, other = leader_and_others(watched)
    watched.network.stall(one, other)
    watched.network.disconnect(one, other)
    all_find(watched, ("link_down", f"{one} and {other}"), node_ids=[leader])
    assert codes_at(watched, leader, differing=[one]) == [("member_diverged", one)]


@pytest.mark.slow
def test_a_member_that_is_cut_off_from_the_leader_is_behind_only_for_the_members_with_a_leader(watched):
    leader, cut_off, other = leader_and_others(watched)
    watched.network.stall(leader, cut_off)
    watched.network.disconnect(leader, cut_off)
    do(watched, leader, ENQUEUE)
    until(watched, lambda: ("member_behind", cut_off) in codes_at(watched, other), WINDOW_ROUNDS + 3)
    let_pass(watched, 2)
    assert [code for code, _ in codes_at(watched, cut_off)] == ["no_leader", "link_down"]
    replica_of(watched, cut_off)._consensus._transport.why_unreachable = "of loopback"
    assert "loopback" in replica_of(watched, cut_off).status().findings[0].detail


@pytest.mark.slow
@pytest.mark.parametrize("calm", [Setup(3, level_max=LEVEL_MIN)], indirect=True)
def test_an_unfinished_upgrade_names_the_members(calm):
    upgraded = calm.ids[0]
    assert codes_at(calm, upgraded) == []
    upgrade(calm, upgraded)
    (finding,) = replica_of(calm, upgraded).status().findings
    assert finding.code == "upgrade_unfinished"
    assert all(node_id in finding.detail for node_id in calm.ids)
