"""Commands of operators for a simulated cluster, such as comparing the states of all nodes."""

from __future__ import annotations

import pytest

from cqueue.core.types.operations import Dequeue
from cqueue.node import ipc
from cqueue.node.ipc import Verdict
from cqueue.replica import consistency_check
from cqueue.replica.admin_commands import ORDER
from cqueue.replica.consistency_check import compare_digests
from cqueue.simulation.cluster import Cluster
from tests.replica.simulated import (
    ENQUEUE,
    Asked,
    answered,
    leader_and_others,
    operate,
    replica_of,
    replicas,
    until,
)

MEMBERS = ["a:1", "b:1", "c:1"]
ONE, OTHER = b"1" * 32, b"2" * 32


@pytest.mark.parametrize(
    ("told", "result", "states"),
    [
        ({"a:1": (5, ONE), "b:1": (5, ONE), "c:1": (5, ONE)}, "equal", ["equal"] * 3),
        ({"a:1": (5, ONE), "b:1": (5, OTHER), "c:1": (5, ONE)}, "differ", ["equal", "differs", "equal"]),
        ({"a:1": (5, ONE), "b:1": (5, OTHER)}, "differ", ["differs", "differs", "silent"]),
        ({"a:1": (5, ONE), "b:1": (5, OTHER), "c:1": (5, b"3" * 32)}, "differ", ["differs"] * 3),
        ({"a:1": (5, ONE), "b:1": (5, ONE)}, "incomplete", ["equal", "equal", "silent"]),
        ({"a:1": (5, ONE), "b:1": (5, b""), "c:1": (5, ONE)}, "incomplete", ["equal", "busy", "equal"]),
        ({"a:1": (5, ONE), "b:1": (6, OTHER), "c:1": (5, ONE)}, "incomplete", ["equal", "silent", "equal"]),
        ({"a:1": (5, ONE), "x:1": (5, OTHER)}, "incomplete", ["equal", "silent", "silent"]),
        ({}, "incomplete", ["silent"] * 3),
    ],
)
def test_a_verdict_names_different_and_silent_members(
    told: dict[str, tuple[int, bytes]], result: str, states: list[str]
) -> None:
    """Members with the majority's digest are equal; digests of other indexes and nodes do not count."""
    verdict = compare_digests(5, MEMBERS, told)
    assert (verdict.index, verdict.result) == (5, result)
    assert [member.id for member in verdict.members] == MEMBERS
    assert [member.state for member in verdict.members] == states


def verdict_of(asked: Asked) -> Verdict:
    """The verdict in the reply."""
    outcome, _, body = asked.answer
    assert outcome == ipc.RESULT
    return ipc.decode_verdict(body)


def test_concurrent_comparisons_give_consistent_verdicts(cluster: Cluster) -> None:
    """Each has its own index; a node that is busy with one may lack a digest for another."""
    for _ in range(5):
        operate(cluster, cluster.ids[0], ENQUEUE)
    asked = [Asked(cluster, node_id, ipc.VERIFY, b"", 5_000) for node_id in cluster.ids]
    answered(cluster, *asked)
    verdicts = [verdict_of(each) for each in asked]
    assert {verdict.result for verdict in verdicts} <= {"equal", "incomplete"}
    assert len({verdict.index for verdict in verdicts}) == 3
    again = Asked(cluster, cluster.ids[1], ipc.VERIFY, b"", 5_000)
    answered(cluster, again)
    assert verdict_of(again).result == "equal"


def test_a_lost_digest_is_requested_again(cluster: Cluster) -> None:
    """The link between two followers breaks before and after the mark."""
    _, asking, silent = leader_and_others(cluster)
    cluster.network.disconnect(asking, silent)
    asked = Asked(cluster, asking, ipc.VERIFY, b"", 5_000)
    cluster.network.stops[silent, asking] = lambda message: message["type"] == "digest"
    until(cluster, lambda: (silent, asking) in cluster.network.stalled)
    cluster.network.stalled.clear()
    cluster.network.disconnect(asking, silent)
    answered(cluster, asked)
    assert verdict_of(asked).result == "equal"


def test_a_different_state_is_detected(cluster: Cluster) -> None:
    """One attribute of one job, in the memory of one node."""
    answered(cluster, operate(cluster, cluster.ids[0], ENQUEUE))
    _, wrong, _ = leader_and_others(cluster)
    until(cluster, lambda: replica_of(cluster, wrong).machine.state.jobs)
    replica_of(cluster, wrong).machine.state.jobs[1].attempt = 1
    asked = Asked(cluster, cluster.ids[0], ipc.VERIFY, b"", 5_000)
    answered(cluster, asked)
    verdict = verdict_of(asked)
    assert verdict.result == "differ"
    assert [member.id for member in verdict.members if member.state == "differs"] == [wrong]
    until(cluster, lambda: replica_of(cluster, wrong).status().is_excluded, 0.05)


def test_any_node_knows_who_waits_at_all_of_them(cluster: Cluster) -> None:
    """Those of a member that does not answer are left out after a second. Nothing is logged for it."""
    leader, silent, asked = leader_and_others(cluster)
    for node_id, name, queues in ((leader, "ann", ("mail",)), (silent, "bob", ("scan", "mail")), (asked, None, ("a",))):
        for _ in range(2):
            dequeue = Dequeue(1, consumer=name, queues=queues, types=name and (name,))
            Asked(cluster, node_id, ipc.OPERATE, ipc.encode(dequeue), 60_000)
    until(cluster, lambda: all(replica.status().consumers_waiting == 2 for replica in replicas(cluster)))
    before = replica_of(cluster, asked).index

    def waits(*types: str) -> ipc.Waits:
        survey = Asked(cluster, asked, ipc.WAITS, ipc.encode(types))
        answered(cluster, survey)
        return ipc.decode_waits(survey.answer[2])

    assert set(waits()) == {("ann", "mail"), ("bob", "scan"), ("bob", "mail"), (None, "a")}
    assert set(waits("ann", "eve")) == {("ann", "mail"), (None, "a")}
    cluster.network.stops[silent, asked] = lambda message: message["type"] == "waits"
    assert set(waits()) == {("ann", "mail"), (None, "a")}
    assert replica_of(cluster, asked).index == before


def test_a_node_runs_one_comparison_at_a_time(cluster: Cluster) -> None:
    """A second one is refused at once."""
    first = Asked(cluster, cluster.ids[0], ipc.VERIFY, b"", 5_000)
    second = Asked(cluster, cluster.ids[0], ipc.VERIFY, b"", 5_000)
    assert second.failure == "busy"
    answered(cluster, first)
    assert verdict_of(first).result == "equal"


def test_a_comparison_without_a_leader_fails(cluster: Cluster) -> None:
    """With 503 after its time limit, since the mark cannot be committed."""
    leader, left, other = leader_and_others(cluster)
    for node_id in (leader, other):
        cluster.crash(node_id, wipe=False)
    asked = Asked(cluster, left, ipc.VERIFY, b"", 3_000)
    answered(cluster, asked)
    assert asked.failure == "no_leader"


def test_old_marks_are_ignored_after_a_restart(cluster: Cluster) -> None:
    """They are applied again with the log, but need no digest."""
    asked = Asked(cluster, cluster.ids[0], ipc.VERIFY, b"", 5_000)
    answered(cluster, asked)
    for node_id in cluster.ids:
        cluster.crash(node_id, wipe=False)
    for node_id in cluster.ids:
        cluster.start(node_id)
    until(cluster, lambda: all(replica.status().not_ready is None for replica in replicas(cluster)))
    cluster.world.run_until(cluster.world.now_s + 0.1)
    again = Asked(cluster, cluster.ids[0], ipc.VERIFY, b"", 5_000)
    answered(cluster, again)
    assert verdict_of(again).result == "equal"


def test_members_can_be_compared_more_often_than_they_keep_digests(cluster: Cluster) -> None:
    for _ in range(consistency_check._KEPT_MAX + 2):
        asked = Asked(cluster, cluster.ids[0], ipc.VERIFY, b"", 5_000)
        answered(cluster, asked)
        assert verdict_of(asked).result == "equal"


def test_a_follower_repeats_an_open_order_about_once_a_second(cluster: Cluster) -> None:
    leader, follower, _ = leader_and_others(cluster)
    received = []
    cluster.nodes[leader].consensus.on_message(ORDER, lambda _sender, message: received.append(message["attempt"]))
    Asked(cluster, follower, ipc.ORDER, ipc.encode(ipc.Order("transfer")))
    cluster.world.run_until(cluster.world.now_s + 2.7)
    assert received == [1, 2, 3]
