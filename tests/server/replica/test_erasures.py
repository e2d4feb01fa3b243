"""After an erasure, each member by itself drops its older snapshot and log, and the members confirm that."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import pytest

from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import operations as ops
from cqueue.server.node import ipc
from cqueue.server.raft import compaction
from cqueue.server.replica import erasures
from tests.server.replica.simulated import (
    Asked,
    Tap,
    answered,
    consensus_of,
    do,
    leader_and_others,
    let_pass,
    replica_of,
    replicas,
    until,
)
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World

SECRET = b'"ada@example.org"'
WITH_SECRET = ops.Enqueue([ops.NewJob("a", SECRET)])


@pytest.fixture
def lazy(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Nodes that take no snapshot by themselves."""
    with simulated(None):
        cluster = Cluster(World(7), getattr(request, "param", Setup(3)))
        until(cluster, lambda: all(replica.status().not_ready is None for replica in replicas(cluster)))
        cluster.world.run_until(cluster.world.now_s + 0.5)  # until the members have agreed on their level
        yield cluster


def unconfirmed(cluster: Cluster, node_id: str, wait_ms: int = 8_000) -> ipc.Unconfirmed:
    asked = Asked(cluster, node_id, ipc.ERASED, b"", wait_ms)
    answered(cluster, asked)
    return msgspec.msgpack.decode(asked.answer[2], type=ipc.Unconfirmed)


def logs_with_secret(cluster: Cluster) -> list[str]:
    journals = {name: node.consensus._journal for name, node in cluster.nodes.items() if node.consensus}
    return [name for name, log in journals.items() if any(SECRET in log.command_at(each.index) for each in log[:])]


@pytest.mark.parametrize("lazy", [Setup(3), Setup(3, durable=False), Setup(1, fsync="never")], indirect=True)
def test_all_members_drop_their_log_and_confirm_it(lazy: Cluster) -> None:
    first = lazy.ids[0]
    do(lazy, first, WITH_SECRET)
    assert (unconfirmed(lazy, first), logs_with_secret(lazy)) == (ipc.Unconfirmed([], []), lazy.ids)
    do(lazy, first, ops.Erase([1]))
    assert (unconfirmed(lazy, first), logs_with_secret(lazy)) == (ipc.Unconfirmed([], []), [])


def test_a_member_that_was_down_catches_up_by_itself(lazy: Cluster) -> None:
    leader, _, down = leader_and_others(lazy)
    do(lazy, down, WITH_SECRET)
    lazy.crash(down, wipe=False)
    do(lazy, leader, ops.Erase([1]))
    assert unconfirmed(lazy, leader) == ipc.Unconfirmed([], [down])
    lazy.start(down)
    until(
        lazy,
        lambda: (
            0 < lazy.nodes[down].consensus.compaction.keep_from <= lazy.nodes[down].consensus.compaction.oldest_index
        ),
    )
    assert (unconfirmed(lazy, leader), logs_with_secret(lazy)) == (ipc.Unconfirmed([], []), [])


def test_members_are_pending_while_they_still_have_their_old_files(lazy: Cluster) -> None:
    leader, _, _ = leader_and_others(lazy)
    do(lazy, leader, WITH_SECRET, ops.Erase([1]))
    assert unconfirmed(lazy, leader, wait_ms=0) == ipc.Unconfirmed(lazy.ids, [])


def test_a_long_log_is_copied_only_after_one_more_snapshot(lazy: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "REWRITE_BYTES_MAX", 0)
    leader, _, _ = leader_and_others(lazy)
    do(lazy, leader, WITH_SECRET, ops.Erase([1]), *[ops.Enqueue([ops.NewJob("b", b"0")])] * 40)
    assert (unconfirmed(lazy, leader), logs_with_secret(lazy)) == (ipc.Unconfirmed([], []), [])
    for node_id in lazy.ids:
        lazy.cut_power(node_id)
        lazy.start(node_id)
    until(lazy, lambda: [len(replica.machine.state.jobs) for replica in replicas(lazy)] == [40] * 3)


def test_late_answers_wait_for_the_end_of_a_rest_or_for_a_check(lazy: Cluster) -> None:
    leader, _, _ = leader_and_others(lazy)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(erasures, "REST_FACTOR", 1e9)
        do(lazy, leader, WITH_SECRET, ops.Erase([1]))
        lazy.world.run_until(lazy.world.now_s + 2)
        assert logs_with_secret(lazy) == []
        do(lazy, leader, *[ops.AnswerStep([1], "paid", SECRET)] * 3)
        lazy.world.run_until(lazy.world.now_s + 2)
        assert logs_with_secret(lazy) == lazy.ids
        assert (unconfirmed(lazy, leader), logs_with_secret(lazy)) == (ipc.Unconfirmed([], []), [])


@pytest.mark.slow
@pytest.mark.parametrize("end", ["answer", "cancel"])
def test_a_node_asks_ten_times_a_second_and_only_while_a_client_waits(lazy: Cluster, end: str) -> None:
    leader, follower, _ = leader_and_others(lazy)
    do(lazy, leader, WITH_SECRET, ops.Erase([1]))
    questions, answers = Tap(lazy, follower, "oldest_wanted"), Tap(lazy, leader, "oldest", holds=True)
    asked = Asked(lazy, leader, ipc.ERASED, b"", 8_000)
    let_pass(lazy, 1)
    assert 5 <= len(questions.seen) <= 11
    if end == "answer":
        answers.release()
        answered(lazy, asked)
    else:
        replica_of(lazy, leader).cancel(asked.request)
    let_pass(lazy, 0.5)
    questions.seen.clear()
    let_pass(lazy, 0.5)
    assert questions.seen == []


@pytest.mark.slow
def test_a_frozen_member_is_unreachable_although_it_is_connected(lazy: Cluster) -> None:
    leader, frozen, _ = leader_and_others(lazy)
    lazy.nodes[frozen].paused_until_s = lazy.world.now_s + 60
    do(lazy, leader, WITH_SECRET, ops.Erase([1]))
    assert unconfirmed(lazy, leader) == ipc.Unconfirmed([], [frozen])


@pytest.mark.parametrize("lazy", [Setup(1)], indirect=True)
def test_an_erasure_ends_with_the_state_that_had_it(lazy: Cluster) -> None:
    """Its index means nothing in the log of another cluster, whose snapshot a node may get after a forced bootstrap."""
    (node_id,) = lazy.ids
    do(lazy, node_id, WITH_SECRET, ops.Erase([1]))
    compacting = consensus_of(lazy, node_id).compaction
    until(lazy, lambda: compacting.keep_from)
    replica_of(lazy, node_id).restore(StateMachine().snapshot())
    until(lazy, lambda: not compacting.keep_from, 0.5)
