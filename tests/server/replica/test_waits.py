"""How a replica ends the waits of its clients: at once when their event comes, and without leaving anything behind."""

from __future__ import annotations

import msgspec
import pytest

from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.queries import GetJob, GetOutput, ScopedQuery
from cqueue.server.core.types.results import Refusal
from cqueue.server.node import ipc
from cqueue.server.replica import event_loop
from tests.server.replica.simulated import (
    DEQUEUE,
    ENQUEUE,
    NODE,
    Asked,
    Tap,
    alone,
    answered,
    consensus_of,
    do,
    job_ids,
    leader_and_others,
    let_pass,
    operate,
    replica_of,
    until,
    waiting_dequeue,
)
from tools.simulation.cluster import REQUEST_TIMEOUT_S

WAIT_MS = 60_000

OUTPUT = ops.Progress([ops.Report(1, output=(ops.Written("", b"1\n"),))])
DEATH = ops.Fail([ops.FailedAttempt(1, retryable=False)])
END = ops.Conclude([ops.Conclusion(1)])


def iterate(cluster):
    """Run one iteration of the single node now. Returns whether that iteration has checked the timers."""
    consensus = consensus_of(cluster, NODE)
    event_loop.step(consensus, replica_of(cluster, NODE), lambda: None)
    return consensus.is_full_tick


@alone
@pytest.mark.parametrize(
    ("query", "event", "is_answered"),
    [
        (GetJob(1), END, True),
        (ScopedQuery(("*",), GetJob(1)), END, True),
        (GetJob(1), OUTPUT, False),
        (GetOutput(1), OUTPUT, True),
        (GetJob(1), DEATH, False),
        (GetJob(1, until_failed=True), DEATH, True),
    ],
)
def test_a_query_waits_for_the_event_that_it_asks_for(calm, query, event, is_answered):
    do(calm, NODE, ops.SetQueue("default", dead_letter_queue="letters"), ENQUEUE, DEQUEUE)
    asked = Asked(calm, NODE, ipc.QUERY, ipc.encode(query), WAIT_MS)
    assert asked.reply is None
    do(calm, NODE, event)
    assert (asked.reply is not None) == is_answered


@alone
def test_a_query_does_not_wait_for_the_output_of_an_unknown_job(calm):
    asked = Asked(calm, NODE, ipc.QUERY, ipc.encode(GetOutput(1)), WAIT_MS)
    assert msgspec.msgpack.decode(asked.answer[2], type=Refusal).code == "not_found"


@alone
def test_an_entry_ends_the_waits_for_its_index_and_its_push_target_in_the_same_iteration(calm):
    replica = replica_of(calm, NODE)
    revision = ipc.decode_pushed(Asked(calm, NODE, ipc.PUSH, ipc.encode(0)).answer[2]).revision
    pushed = Asked(calm, NODE, ipc.PUSH, ipc.encode(revision))
    awaited = Asked(calm, NODE, ipc.AWAIT, ipc.encode(replica.index + 1))
    changed = operate(calm, NODE, ops.SetQueue("mail", push_url="https://a.example"))
    iterate(calm)
    assert awaited.answer[:2] == pushed.answer[:2] == changed.answer[:2]


@alone
def test_the_loop_sleeps_only_while_no_request_has_work_for_it(calm):
    replica = replica_of(calm, NODE)
    following = Asked(calm, NODE, ipc.FOLLOW, ipc.encode(ChangeFilter()), WAIT_MS)
    iterate(calm)
    assert replica.wait_s_max() > 0
    operate(calm, NODE, ENQUEUE)
    assert replica.wait_s_max() == 0
    iterate(calm)
    assert (replica.wait_s_max(), following.reply) == (0, None)
    assert not iterate(calm)
    assert (replica.wait_s_max() > 0, following.answer[0]) == (True, ipc.RESULT)


@alone
def test_the_loop_does_not_spin_until_it_checks_a_wait_that_is_over(calm):
    calm.nodes[NODE].paused_until_s = calm.world.now_s + 1
    let_pass(calm, 0.2)
    asked = Asked(calm, NODE, ipc.OPERATE, ipc.encode(DEQUEUE), 5)
    assert iterate(calm)
    let_pass(calm, 0.01)
    assert not iterate(calm)
    assert (asked.reply, replica_of(calm, NODE).wait_s_max() > 0) == (None, True)


@alone
def test_waiting_dequeues_get_jobs_in_the_order_of_their_arrival(calm):
    first, gone, *later = (waiting_dequeue(calm, NODE) for _ in range(4))
    replica_of(calm, NODE).cancel(gone.request)
    do(calm, NODE, ops.Enqueue([ops.NewJob("A", b"1", options=ops.Options(delay_ms=10))] * 3))
    answered(calm, first, *later)
    assert [job_ids(each) for each in (first, *later)] == [[1], [2], [3]]


@pytest.mark.slow
def test_a_dequeue_whose_wait_has_ended_in_the_log_is_answered_with_its_entry(calm):
    leader, follower, _ = leader_and_others(calm)
    proposals = Tap(calm, leader, "apply_command", holds=True)
    asked = Asked(calm, follower, ipc.OPERATE, ipc.encode(DEQUEUE), 100)
    let_pass(calm, 0.3)
    proposals.release()
    let_pass(calm, 0.1)
    assert job_ids(asked) == []


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["cancel", "timeout"])
def test_a_woken_dequeue_whose_entry_is_lost_no_longer_counts_as_waiting(calm, cause):
    leader, follower, _ = leader_and_others(calm)
    replica, asked = replica_of(calm, follower), waiting_dequeue(calm, follower, wait_ms=1_000)
    proposals = Tap(calm, leader, "apply_command", holds=True)
    do(calm, leader, ENQUEUE)
    until(calm, lambda: proposals.seen)
    assert replica.status().consumers_waiting == 1
    if cause == "cancel":
        replica.cancel(asked.request)
    let_pass(calm, 0.1 if cause == "cancel" else REQUEST_TIMEOUT_S + 0.1)
    assert replica.status().consumers_waiting == 0


@pytest.mark.slow
def test_a_dequeue_that_has_stopped_waiting_fails_with_the_withdrawal_of_its_entry(calm):
    leader, follower, _ = leader_and_others(calm)
    asked = waiting_dequeue(calm, follower, wait_ms=WAIT_MS)
    let_pass(calm, REQUEST_TIMEOUT_S + 0.1)
    proposals = Tap(calm, leader, "apply_command", holds=True)
    operate(calm, follower, ENQUEUE)
    replica_of(calm, follower).stop_waiting(asked.request)
    let_pass(calm, REQUEST_TIMEOUT_S + 1.5)
    proposals.deliver(*proposals.seen[-1])
    let_pass(calm, 0.1)
    assert asked.failure == "no_leader"
