"""Which requests share a log entry, and what becomes of the requests of an entry that is lost."""

from __future__ import annotations

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.node import ipc
from tests.server.replica.simulated import (
    ENQUEUE,
    Tap,
    alone,
    answered,
    do,
    job_ids,
    leader_and_others,
    let_pass,
    operate,
    replica_of,
    until,
    waiting_dequeue,
)
from tools.simulation.cluster import REQUEST_TIMEOUT_S, Setup


@pytest.mark.parametrize("calm", [Setup(1)], indirect=True)
def test_the_requests_that_arrive_while_a_single_node_writes_share_its_next_entry(calm):
    (node_id,), asked = calm.ids, []
    do(calm, node_id, ENQUEUE)
    calm.nodes[node_id].disk.stalled_until_s = calm.world.now_s + 0.2
    for _ in range(4):
        asked.append(operate(calm, node_id, ENQUEUE))
        let_pass(calm, 0.02)
    answered(calm, *asked)
    assert [each.answer[1] - asked[0].answer[1] for each in asked] == [0, 1, 1, 1]


def test_a_dequeue_gets_the_job_of_a_later_request_in_its_entry(calm):
    dequeue, enqueue = (operate(calm, calm.ids[0], operation) for operation in (Dequeue(1), ENQUEUE))
    answered(calm, dequeue, enqueue)
    assert job_ids(dequeue) == [1]


@alone
def test_the_job_of_a_consumer_that_leaves_just_before_the_proposal_goes_to_the_next(calm):
    (node_id,) = calm.ids
    waiting_dequeue(calm, node_id, Dequeue(1, queues=("other",)))
    leaving, staying = (waiting_dequeue(calm, node_id) for _ in range(2))
    operate(calm, node_id, ENQUEUE)
    replica_of(calm, node_id).cancel(leaving.request)
    until(calm, lambda: staying.reply, 0.1)
    assert job_ids(staying) == [1]


def test_a_lost_batch_is_applied_although_a_later_batch_has_overtaken_it(calm):
    """Otherwise the log would skip the batch as a repetition, and its job would be missing."""
    leader, follower, _ = leader_and_others(calm)
    do(calm, follower, ENQUEUE)
    proposals = Tap(calm, leader, "apply_command", holds=True)
    overtaken = operate(calm, follower, ENQUEUE)
    until(calm, lambda: proposals.seen)
    proposals.holds = False
    do(calm, follower, ENQUEUE)
    assert overtaken.reply is None
    answered(calm, overtaken)
    assert (overtaken.answer[0], len(replica_of(calm, follower).machine.state.jobs)) == (ipc.RESULT, 3)


def test_each_withdrawal_is_recognised_although_an_earlier_one_was_applied_first(calm):
    leader, follower, _ = leader_and_others(calm)
    do(calm, follower, ENQUEUE)
    proposals = Tap(calm, leader, "apply_command", holds=True)
    operate(calm, follower, ENQUEUE)
    until(calm, lambda: proposals.seen)
    _, patient = (operate(calm, follower, ENQUEUE) for _ in range(2))
    patient.request.deadline_s += 10
    let_pass(calm, REQUEST_TIMEOUT_S + 1.5)
    proposals.holds = False
    for withdrawal in proposals.seen[-2:]:
        proposals.deliver(*withdrawal)
        let_pass(calm, 0.2)
    assert (patient.answer[0], len(replica_of(calm, follower).machine.state.jobs)) == (ipc.RESULT, 2)


def test_the_outcome_is_unknown_at_once_if_the_log_has_dropped_the_session(calm, monkeypatch):
    monkeypatch.setattr(constants, "SESSIONS_MAX", 1)
    leader, follower, _ = leader_and_others(calm)
    do(calm, follower, ENQUEUE)
    proposals = Tap(calm, leader, "apply_command", holds=True)
    late = operate(calm, follower, ENQUEUE)
    do(calm, leader, ENQUEUE)
    proposals.release()
    until(calm, lambda: late.reply, 0.5)
    assert (late.failure, len(replica_of(calm, follower).machine.state.jobs)) == ("outcome_unknown", 2)


def test_an_idle_node_serves_requests_after_the_restarts_of_another_member_have_displaced_its_session(
    calm, monkeypatch
):
    monkeypatch.setattr(constants, "SESSIONS_MAX", 2)
    _, idle, restarting = leader_and_others(calm)
    do(calm, idle, ENQUEUE)
    for _ in range(constants.SESSIONS_MAX):
        calm.crash(restarting, wipe=False)
        calm.start(restarting)
        do(calm, restarting, ENQUEUE)
    let_pass(calm, 0.1)
    do(calm, idle, ENQUEUE, ENQUEUE)
    assert (len(replica_of(calm, idle).machine.state.jobs), calm.violations) == (5, [])
