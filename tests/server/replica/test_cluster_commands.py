"""Commands of operators for a simulated cluster, such as comparing the states of all nodes."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace

import pytest

from cqueue.server.core.types.operations import Dequeue
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Verdict
from cqueue.server.raft.node import FORWARD_MS_MAX
from cqueue.server.replica import consistency_check
from cqueue.server.replica.consistency_check import compare_digests
from tests.server.replica.simulated import (
    ENQUEUE,
    Asked,
    Tap,
    answered,
    consensus_of,
    leader_and_others,
    let_pass,
    operate,
    replica_of,
    replicas,
    until,
    upgrade,
)
from tools.simulation.cluster import Cluster, Setup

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


def test_a_member_of_another_origin_differs_unless_it_has_sent_the_right_digest() -> None:
    verdict = compare_digests(5, MEMBERS, {"a:1": (5, ONE), "b:1": (5, ONE)}, odd=["b:1", "c:1"])
    assert [member.state for member in verdict.members] == ["equal", "equal", "differs"]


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
        return ipc.decode_survey(survey.answer[2]).waits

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
    replica_of(cluster, cluster.ids[0]).stop_waiting(second.request)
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
    asking, other, _ = cluster.ids
    questions = Tap(cluster, other, "digest_wanted")
    for _ in range(consistency_check._KEPT_MAX + 2):
        asked = Asked(cluster, asking, ipc.VERIFY, b"", 5_000)
        answered(cluster, asked)
        assert verdict_of(asked).result == "equal"

    let_pass(cluster, 0.2)
    digests, oldest, newest = Tap(cluster, asking, "digest"), questions.seen[0], questions.seen[-1]
    for question in (oldest, newest):
        questions.deliver(*question)
    let_pass(cluster, 0.2)
    assert [digest["number"] for _, digest in digests.seen] == [newest[1]["number"]]


def test_a_follower_repeats_an_open_order_about_once_a_second(cluster: Cluster) -> None:
    leader, follower, _ = leader_and_others(cluster)
    received = []
    cluster.nodes[leader].consensus.on_message("order", lambda _sender, message: received.append(message["attempt"]))
    Asked(cluster, follower, ipc.ORDER, ipc.encode(ipc.Order("transfer")))
    cluster.world.run_until(cluster.world.now_s + 2.7)
    assert received == [1, 2, 3]


def states_in(cluster: Cluster, asked: Asked) -> dict[str, str]:
    """Wait for a verdict, and return what it says of each member."""
    answered(cluster, asked)
    return {member.id: member.state for member in verdict_of(asked).members}


@pytest.fixture
def computing(calm: Cluster, monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Lets the last follower compute its digests until the test sets `is_done`."""
    progress = SimpleNamespace(is_done=False)

    def start(body):
        digest = body()
        return SimpleNamespace(found=lambda: digest if progress.is_done else None)

    monkeypatch.setattr(replica_of(calm, leader_and_others(calm)[2])._consistency_check, "_start", start)
    return progress


@pytest.mark.slow
def test_a_member_that_computes_one_digest_is_busy_for_another_comparison(calm: Cluster, computing) -> None:
    leader, follower, slow = leader_and_others(calm)
    first = Asked(calm, leader, ipc.VERIFY, b"", 5_000)
    let_pass(calm, 0.5)
    second = Asked(calm, follower, ipc.VERIFY, b"", 5_000)
    assert states_in(calm, second) == {leader: "equal", follower: "equal", slow: "busy"}
    computing.is_done = True
    assert states_in(calm, first) == dict.fromkeys(calm.ids, "equal")


@pytest.mark.slow
def test_of_a_mark_that_is_logged_twice_only_the_first_entry_counts(calm: Cluster, computing) -> None:
    leader, follower, _ = leader_and_others(calm)
    proposals = Tap(calm, leader, "apply_command", holds=True)
    asked = Asked(calm, follower, ipc.VERIFY, b"", 5_000)
    until(calm, lambda: len(proposals.seen) == 2)
    proposals.release()
    let_pass(calm, 0.5)
    computing.is_done = True
    assert states_in(calm, asked) == dict.fromkeys(calm.ids, "equal")


@pytest.mark.slow
def test_a_late_digest_does_not_count_in_the_next_comparison(calm: Cluster) -> None:
    leader, _, _ = leader_and_others(calm)
    digests = Tap(calm, leader, "digest", holds=True)
    assert Counter(states_in(calm, Asked(calm, leader, ipc.VERIFY, b"", 500)).values()) == {"equal": 1, "silent": 2}
    again = Asked(calm, leader, ipc.VERIFY, b"", 5_000)
    digests.release()
    assert states_in(calm, again) == dict.fromkeys(calm.ids, "equal")


@pytest.mark.slow
def test_members_of_different_versions_are_not_compared(calm: Cluster) -> None:
    leader, follower, _ = leader_and_others(calm)
    upgrade(calm, follower)
    assert Asked(calm, leader, ipc.VERIFY, b"", 5_000).failure == "not_upgraded"


@pytest.mark.slow
def test_concurrent_surveys_end_as_soon_as_all_members_have_answered(calm: Cluster) -> None:
    """An answer that arrives twice counts once."""
    leader, follower, _ = leader_and_others(calm)
    Asked(calm, follower, ipc.OPERATE, ipc.encode(Dequeue(1, consumer="ann", types=("A",))), 60_000)
    until(calm, lambda: replica_of(calm, follower).status().consumers_waiting)
    answers = Tap(calm, leader, "waits", holds=True)
    surveys = [Asked(calm, leader, ipc.WAITS, ipc.encode([kind])) for kind in "AB"]
    until(calm, lambda: len(answers.seen) == 4, 0.1)
    answers.deliver(*answers.seen[0])
    answers.release()
    assert [ipc.decode_survey(each.answer[2]).waits for each in surveys] == [[("ann", "default")], []]


def order(cluster: Cluster, node_id: str, verb: str, subject: str | None = None) -> Asked:
    """Send an operator's order to a node."""
    return Asked(cluster, node_id, ipc.ORDER, ipc.encode(ipc.Order(verb, subject)))


@pytest.mark.slow
def test_a_follower_passes_an_order_to_the_leader_and_returns_its_outcome(calm: Cluster) -> None:
    leader, follower, other = leader_and_others(calm)
    unknown, removal = order(calm, follower, ipc.REMOVE, "n9:1"), order(calm, follower, ipc.REMOVE, other)
    answered(calm, unknown, removal)
    assert unknown.failure == "not_found"
    assert ipc.decode_ordered(removal.answer[2]) == ipc.Ordered(sorted([leader, follower]), leader)


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_a_node_without_a_cluster_refuses_orders(calm: Cluster) -> None:
    assert order(calm, calm.ids[0], ipc.ADD, "n2:1").failure == "no_cluster"


@pytest.mark.slow
def test_an_order_is_not_carried_out_after_its_operator_has_given_up(calm: Cluster) -> None:
    """The node does not repeat it, and the leader ignores a message that was under way for too long."""
    leader, follower, other = leader_and_others(calm)
    orders = Tap(calm, leader, "order", holds=True)
    asked = order(calm, follower, ipc.REMOVE, other)
    until(calm, lambda: orders.seen)
    replica_of(calm, follower).cancel(asked.request)
    let_pass(calm, FORWARD_MS_MAX / 1000 + 1)
    assert len(orders.seen) == 1
    orders.release()
    let_pass(calm, 1)
    assert consensus_of(calm, leader).members == calm.ids


@pytest.mark.slow
def test_only_the_answer_to_the_last_attempt_ends_an_order(calm: Cluster) -> None:
    """A later attempt may end differently."""
    _, follower, _ = leader_and_others(calm)
    answers = Tap(calm, follower, "order_answer", holds=True)
    asked = order(calm, follower, ipc.TRANSFER, "n9:1")
    until(calm, lambda: len(answers.seen) == 2)
    answers.deliver(*answers.seen[0])
    assert asked.reply is None
    answers.deliver(*answers.seen[1])
    assert asked.failure == "not_found"
