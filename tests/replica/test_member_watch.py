"""Every member reports what keeps the cluster from surviving the loss of one member."""

from types import SimpleNamespace

import pytest

from cqueue.node import vitals
from cqueue.replica.member_watch import REPORT
from tests.replica.simulated import leader_and_others, replica_of, replicas, until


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
    for process in processes:
        watched.nodes[member].consensus.send_message(leader, REPORT, applied=99, codes=[], process=process)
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
