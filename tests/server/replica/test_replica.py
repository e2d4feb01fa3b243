"""Operations on a simulated cluster."""

from __future__ import annotations

from typing import get_args

import msgspec
import pytest

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL, V0_9
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import SetQueue
from cqueue.server.core.types.queries import GetJob, ListQueues
from cqueue.server.core.types.results import Found, Queues
from cqueue.server.node import ipc
from cqueue.server.node.ipc import encode
from cqueue.server.raft.node import FORWARD_MS_MAX
from cqueue.server.raft.pysyncobj_base import REGULAR
from cqueue.server.replica.proposals import ENTRY_OPERATIONS_MAX
from cqueue.server.replica.requests import decode_request
from tests.server.replica.operations import OPERATIONS
from tests.server.replica.simulated import (
    DEQUEUE,
    ENQUEUE,
    Asked,
    answered,
    do,
    job_ids,
    keyed,
    leader_and_others,
    let_pass,
    operate,
    replica_of,
    until,
)
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World


def test_an_idempotent_request_is_answered_after_a_snapshot_skipped_its_entry(cluster: Cluster) -> None:
    """Its receipt is part of the state. Without a key, the outcome is unknown (504)."""
    leader, asked, _ = leader_and_others(cluster)
    with_key = operate(cluster, asked, keyed("k", ENQUEUE))
    without = operate(cluster, asked, ENQUEUE)
    cluster.network.stops[leader, asked] = lambda message: message["type"] in {"append_entries", "committed"}
    until(cluster, lambda: replica_of(cluster, leader).machine.state.next_id == 3)
    for _ in range(60):
        answered(cluster, operate(cluster, leader, ENQUEUE))
    until(cluster, lambda: cluster.nodes[leader].disk.snapshot is not None)
    cluster.network.stops.clear()
    cluster.network.stalled.clear()
    cluster.network.disconnect(leader, asked)

    answered(cluster, with_key)

    outcome, index, body = with_key.answer
    # Within an entry, operations with an idempotency key come after those of their type without.
    assert (outcome, msgspec.msgpack.decode(body)) == (ipc.RESULT, [2, [2], [], [], {}])
    assert index == replica_of(cluster, asked).index > 60
    assert without.failure == "outcome_unknown"


@pytest.mark.parametrize("with_keys", [False, True], ids=["plain", "with keys and a scope"])
def test_a_waiting_consumer_gets_a_job_in_the_entry_that_adds_it(cluster: Cluster, with_keys) -> None:
    """If both are at the same node. Consumers at other nodes do not even try."""
    nodes = leader_and_others(cluster)
    take = ops.Idempotent("take", b"", ops.Dequeue(1)) if with_keys else ops.Dequeue(1)
    add = ops.Idempotent("add", b"", ops.Scoped(("d*",), ENQUEUE)) if with_keys else ENQUEUE
    consumers = [Asked(cluster, node, ipc.OPERATE, encode(take), 9_000) for node in nodes]
    until(cluster, lambda: all(replica_of(cluster, node).status().consumers_waiting for node in nodes))
    cluster.world.run_until(cluster.world.now_s + 0.5)
    before = replica_of(cluster, nodes[0]).index
    enqueue = operate(cluster, nodes[1], add)
    answered(cluster, enqueue, consumers[1])
    assert enqueue.answer[1] == consumers[1].answer[1] == before + 1
    cluster.world.run_until(cluster.world.now_s + 0.5)
    assert replica_of(cluster, nodes[0]).index == before + 1


def test_requests_beyond_the_limit_of_an_entry_take_the_next_entry(cluster: Cluster) -> None:
    leader, _, _ = leader_and_others(cluster)
    requests = [operate(cluster, leader, ENQUEUE) for _ in range(ENTRY_OPERATIONS_MAX + 1)]
    answered(cluster, *requests)
    indexes = [request.answer[1] for request in requests]
    assert indexes == [indexes[0]] * ENTRY_OPERATIONS_MAX + [indexes[0] + 1]


def test_jobs_grow_no_older_on_a_node_without_a_leader(cluster: Cluster) -> None:
    """They may have ended long ago. The other nodes go on."""
    _, asked, cut_off = leader_and_others(cluster)
    answered(cluster, operate(cluster, asked, ENQUEUE))
    until(cluster, lambda: replica_of(cluster, cut_off).machine.state.jobs)

    def now_ms(node: str) -> int:
        reply = Asked(cluster, node, ipc.PEEK, encode(ListQueues("", 1))).answer
        return msgspec.msgpack.decode(reply[2], type=Queues).queues[0].now_ms

    for other in cluster.ids:
        cluster.network.stops[cut_off, other] = cluster.network.stops[other, cut_off] = lambda _: True
    until(cluster, lambda: replica_of(cluster, cut_off).status().leader is None)
    before = {node: now_ms(node) for node in (asked, cut_off)}
    cluster.world.run_until(cluster.world.now_s + 60)
    assert now_ms(cut_off) == before[cut_off]
    assert now_ms(asked) >= before[asked] + 56_900  # the leader may slow the time down by 5 %


def test_a_dequeue_on_a_single_node_sees_the_operation_sent_just_before() -> None:
    """A single node answers a dequeue at once if it certainly finds nothing, but not before a conclude that makes room.

    The queue allows one job in progress at a time.
    """
    with simulated(None):
        cluster = Cluster(World(7), Setup(1))
        (node,) = cluster.ids
        until(cluster, lambda: replica_of(cluster, node).status().not_ready is None)
        answered(
            cluster,
            operate(cluster, node, SetQueue("default", max_in_progress=1)),
            operate(cluster, node, ops.Enqueue([ops.NewJob("A", b"1"), ops.NewJob("A", b"2")])),
        )
        first = operate(cluster, node, ops.Dequeue(1))
        answered(cluster, first)
        answered(cluster, operate(cluster, node, ops.Dequeue(1)))  # records that a consumer waits for the limit
        index = replica_of(cluster, node).index
        nothing = operate(cluster, node, ops.Dequeue(1))
        assert nothing.answer[:2] == (ipc.RESULT, index)

        concluded = operate(cluster, node, ops.Conclude([ops.Conclusion(1, 1)]))
        second = operate(cluster, node, ops.Dequeue(1))
        answered(cluster, concluded, second)

    assert [job[0] for job in msgspec.msgpack.decode(second.answer[2])[1]] == [2]
    assert concluded.answer[1] == second.answer[1] == index + 1


def test_a_dequeue_waits_for_jobs_that_are_about_to_become_ready(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Though it does not want to wait: an enqueue of many jobs with keys has been answered already."""
    monkeypatch.setattr(constants, "INDEX_JOBS_MAX", 1)
    monkeypatch.setattr(constants, "SWEEP_JOBS_MAX", 1)
    node = leader_and_others(cluster)[0]
    news = [ops.NewJob(kind, b"1", options=ops.Options(group_keys=GroupKeys("ann"))) for kind in "ABCDE"]
    until(cluster, lambda: replica_of(cluster, node).status().level == LEVEL)
    answered(cluster, operate(cluster, node, ops.Enqueue(news)))
    last = operate(cluster, node, ops.Dequeue(1, types=("E",)))
    other = operate(cluster, node, ops.Dequeue(1, queues=("other",)))
    answered(cluster, last, other)
    assert [job[0] for job in msgspec.msgpack.decode(last.answer[2])[1]] == [5]
    assert msgspec.msgpack.decode(other.answer[2])[1] == []
    assert last.answer[1] > other.answer[1]


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
@pytest.mark.parametrize("cause", ["drain", "count-0"])
def test_a_dequeue_does_not_wait_for_such_jobs_without_need(calm: Cluster, monkeypatch, cause: str) -> None:
    monkeypatch.setattr(constants, "INDEX_JOBS_MAX", 1)
    monkeypatch.setattr(constants, "SWEEP_JOBS_MAX", 1)
    (node,) = calm.ids
    news = [ops.NewJob(kind, b"1", options=ops.Options(group_keys=GroupKeys("ann"))) for kind in "ABCDE"]
    dequeue = ops.Dequeue(int(cause == "drain"), types=("E",), key=ops.DequeueKey("series", 1, 0))
    enqueued, dequeued = operate(calm, node, ops.Enqueue(news)), operate(calm, node, dequeue)
    if cause == "drain":
        replica_of(calm, node).drain()
    answered(calm, dequeued)
    assert (job_ids(dequeued), dequeued.answer[1]) == ([], enqueued.answer[1])


def test_a_node_that_decodes_its_operations_once_reaches_the_same_state() -> None:
    """The proposing node applies the operations that it decoded on arrival, and must not change them."""
    assert {type(operation) for operation in OPERATIONS} == set(get_args(ops.Operation))
    once, twice = StateMachine(), StateMachine()
    decoded = []
    for index, operation in enumerate([*OPERATIONS, *OPERATIONS], 1):
        body = encode(operation)
        decoded.append((decode_request(ipc.OPERATE, body), body))
        entry = log_entry.stamp(log_entry.encode(0, 0, 0, [body, body]), index * 10_000, 9)
        applied = once.apply(index, entry, [decoded[-1][0]] * 2)
        assert encode(applied) == encode(twice.apply(index, entry))
        assert once.snapshot() == twice.snapshot(), operation
    assert [encode(operation) for operation, _ in decoded] == [body for _, body in decoded]


@pytest.mark.slow
def test_a_member_that_was_frozen_for_minutes_drops_its_old_requests(cluster: Cluster) -> None:
    """Their callers have repeated them elsewhere, under keys that may be forgotten by now."""
    leader, frozen, _ = leader_and_others(cluster)
    cluster.network.stall(frozen, leader)
    proposed = operate(cluster, frozen, ENQUEUE)
    cluster.world.run_until(cluster.world.now_s + 0.1)
    cluster.nodes[frozen].paused_until_s = cluster.world.now_s + 301
    cluster.world.run_until(cluster.world.now_s + 301)
    cluster.network.heal_all()
    unread = operate(cluster, frozen, ENQUEUE)
    cluster.world.run_until(cluster.world.now_s + 4)
    answered(cluster, operate(cluster, frozen, ENQUEUE))

    assert (proposed.failure, unread.failure) == ("outcome_unknown", "not_ready")
    assert len(replica_of(cluster, frozen).machine.state.jobs) == 1


def test_a_request_that_got_504_is_not_forwarded_when_the_link_returns(cluster: Cluster) -> None:
    leader, cut_off, _ = leader_and_others(cluster)
    cluster.network.stall(cut_off, leader)
    timed_out = operate(cluster, cut_off, ENQUEUE)
    answered(cluster, timed_out)
    cluster.network.heal_all()
    answered(cluster, operate(cluster, cut_off, ENQUEUE))
    until(cluster, lambda: replica_of(cluster, cut_off).is_idle)
    assert (timed_out.failure, len(replica_of(cluster, cut_off).machine.state.jobs)) == ("outcome_unknown", 1)


def test_a_request_is_proposed_again_if_its_batch_is_withdrawn_for_an_older_request(cluster: Cluster) -> None:
    leader, cut_off, _ = leader_and_others(cluster)
    cluster.network.stall(cut_off, leader)
    older, newer = operate(cluster, cut_off, ENQUEUE), operate(cluster, cut_off, ENQUEUE)
    replica_of(cluster, cut_off)._proposals.queue[1].deadline_s += 10
    answered(cluster, older)
    cluster.network.heal_all()
    answered(cluster, newer)
    assert (newer.answer[0], len(replica_of(cluster, cut_off).machine.state.jobs)) == (ipc.RESULT, 1)


@pytest.mark.parametrize(("age_ms", "jobs"), [(0, 1), (FORWARD_MS_MAX + 1, 0)])
def test_the_leader_ignores_a_proposal_that_was_under_way_for_too_long(cluster: Cluster, age_ms, jobs) -> None:
    leader, follower, _ = leader_and_others(cluster)
    command = REGULAR + log_entry.encode(0, 0, 0, [encode(ENQUEUE)])
    sent_ms = cluster.nodes[leader].consensus.now_ms() - age_ms
    cluster.nodes[follower].consensus.send_message(leader, "apply_command", command=command, sent_ms=sent_ms)
    cluster.world.run_until(cluster.world.now_s + 0.5)
    assert len(replica_of(cluster, leader).machine.state.jobs) == jobs


def read_and_dequeue(cluster: Cluster, node_id: str) -> tuple[Asked, Asked]:
    return Asked(cluster, node_id, ipc.QUERY, encode(GetJob(1))), operate(cluster, node_id, ops.Dequeue(1))


@pytest.mark.slow
def test_a_follower_that_lags_reads_and_dequeues_the_job_that_the_leader_has_confirmed(calm: Cluster) -> None:
    leader, lagging, _ = leader_and_others(calm)
    calm.network.stall(leader, lagging)
    do(calm, leader, ENQUEUE)
    read, dequeue = read_and_dequeue(calm, lagging)
    calm.network.heal_all()
    answered(calm, read, dequeue)
    assert (msgspec.msgpack.decode(read.answer[2], type=Found).job.id, job_ids(dequeue)) == (1, [1])


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_a_single_node_that_has_just_started_reads_and_dequeues_the_jobs_of_its_log(calm: Cluster) -> None:
    (node_id,) = calm.ids
    do(calm, node_id, ENQUEUE)
    calm.crash(node_id, wipe=False)
    calm.start(node_id)
    read, dequeue = read_and_dequeue(calm, node_id)
    answered(calm, read, dequeue)
    assert (msgspec.msgpack.decode(read.answer[2], type=Found).job.id, job_ids(dequeue)) == (1, [1])


@pytest.mark.slow
def test_a_snapshot_answers_the_queries_whose_entries_it_skips_and_starts_a_new_feed(cluster: Cluster) -> None:
    leader, behind, _ = leader_and_others(cluster)
    do(cluster, behind, ENQUEUE)
    watching = Asked(cluster, behind, ipc.QUERY, encode(GetJob(1)), 60_000)
    until(cluster, lambda: watching.request.parked)
    cluster.network.stall(leader, behind)
    reading = Asked(cluster, behind, ipc.QUERY, encode(GetJob(1)))
    do(cluster, leader, ops.Cancel([1]), *[ENQUEUE] * 60)
    until(cluster, lambda: cluster.nodes[leader].disk.snapshot is not None)
    cluster.network.stalled.clear()
    cluster.network.disconnect(leader, behind)
    until(cluster, lambda: len(replica_of(cluster, behind).machine.state.jobs) > 1)

    assert {msgspec.msgpack.decode(each.answer[2], type=Found).job.status for each in (watching, reading)} == {
        "CANCELLED"
    }
    assert Asked(cluster, behind, ipc.FOLLOW, encode(ChangeFilter(after=(1, 0)))).failure == "events_gone"


@pytest.mark.slow
@pytest.mark.parametrize("calm", [Setup(3, level_max=V0_9)], indirect=True)
def test_without_a_pause_a_resume_is_refused_like_any_operation_that_members_cannot_read(calm: Cluster) -> None:
    assert operate(calm, calm.ids[0], ops.ResumeAll()).failure == "not_upgraded"


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
@pytest.mark.parametrize(("dequeue", "status"), [(DEQUEUE, "QUEUED"), (keyed("k", DEQUEUE), "IN_PROGRESS")])
def test_the_job_of_a_client_that_is_gone_is_released_unless_a_retry_can_get_it(calm: Cluster, dequeue, status) -> None:
    (node_id,) = calm.ids
    do(calm, node_id, ENQUEUE)
    asked = operate(calm, node_id, dequeue)
    until(calm, lambda: asked.request.proposed, step_s=0.0001)
    replica_of(calm, node_id).cancel(asked.request)
    let_pass(calm, 0.1)
    assert replica_of(calm, node_id).machine.state.jobs[1].status == status
    again = operate(calm, node_id, dequeue)
    answered(calm, again)
    assert job_ids(again) == [1]
