"""Requests that settle jobs and take the next ones: two operations with one reply."""

from __future__ import annotations

import msgspec
import pytest

from cqueue.server.core.types.jobs import Job
from cqueue.server.core.types.operations import Conclude, Conclusion, Dequeue, Enqueue, NewJob, Operation
from cqueue.server.core.types.results import Dequeued, Refusal, Settled
from cqueue.server.node import ipc
from cqueue.server.node.ipc import encode
from cqueue.server.replica import ipc_server
from cqueue.server.replica.replica import Replica
from cqueue.server.replica.requests import InvalidRequest, Request
from tests.server.replica.simulated import Tap, answered, leader_and_others, let_pass, operate, replica_of, until
from tools.simulation.cluster import Cluster

WAIT_MS = 20_000
JOB = NewJob("A", b"null")
FULL = ipc.Failure("queue_full", "full", 5)

_decode_both = msgspec.msgpack.Decoder(tuple[Refusal | Settled, Refusal | Dequeued]).decode


class Both:
    """Such a request to a simulated node. replies: (outcome, index, body) of each."""

    def __init__(
        self, cluster: Cluster, node_id: str, settling: Operation, *, wait_ms: int = 0, is_strict: bool = True
    ) -> None:
        self.replies: list[tuple[int, int, bytes]] = []
        self.replica: Replica = replica_of(cluster, node_id)
        body = encode(ipc.Next(encode(settling), encode(Dequeue(1)), is_strict))
        self.request: Request = ipc_server.submit_next(
            self.replica, body, wait_ms, lambda *reply: self.replies.append(reply)
        )
        cluster.wake(node_id)

    def result(self, cluster: Cluster) -> tuple[Settled, list[Job]]:
        """Advance simulated time until the reply is there; returns both results."""
        until(cluster, lambda: self.replies)
        [(outcome, _, body)] = self.replies
        assert outcome == ipc.RESULT
        settled, dequeued = _decode_both(body)
        assert isinstance(settled, Settled)
        assert isinstance(dequeued, Dequeued)
        return settled, dequeued.jobs


def given_jobs(cluster: Cluster, count: int) -> str:
    """Enqueue jobs and dequeue the first one; returns the id of a follower."""
    _, follower, _ = leader_and_others(cluster)
    for operation in (Enqueue([JOB] * count), Dequeue(1)):
        answered(cluster, operate(cluster, follower, operation))
    return follower


def queued(cluster: Cluster, node_id: str) -> int:
    """How many jobs are queued."""
    return replica_of(cluster, node_id).machine.state.queues["default"].counts["QUEUED"]


def test_one_reply_has_both_results(cluster: Cluster) -> None:
    """The operations share a log entry."""
    node_id = given_jobs(cluster, 2)
    both = Both(cluster, node_id, Conclude([Conclusion(1)]))
    settled, jobs = both.result(cluster)
    assert settled.job is not None
    assert (settled.job.status, [job.id for job in jobs]) == ("CONCLUDED", [2])
    assert settled.job.finished_index == jobs[0].started_index


def test_the_reply_waits_for_a_job(cluster: Cluster) -> None:
    """Until there is one, or the wait is stopped."""
    node_id = given_jobs(cluster, 1)
    both = Both(cluster, node_id, Conclude([Conclusion(1)]), wait_ms=WAIT_MS)
    until(cluster, lambda: both.replica.status().consumers_waiting)
    assert not both.replies
    answered(cluster, operate(cluster, node_id, Enqueue([JOB])))
    assert [job.id for job in both.result(cluster)[1]] == [2]
    both = Both(cluster, node_id, Conclude([Conclusion(2)]), wait_ms=WAIT_MS)
    until(cluster, lambda: both.replica.status().consumers_waiting)
    both.replica.stop_waiting(both.request)
    assert both.result(cluster)[1] == []


@pytest.mark.parametrize("is_strict", [True, False])
def test_after_a_refusal_a_strict_request_does_not_wait(cluster: Cluster, *, is_strict: bool) -> None:
    """Another one does."""
    node_id = given_jobs(cluster, 1)
    both = Both(cluster, node_id, Conclude([Conclusion(99)]), wait_ms=WAIT_MS, is_strict=is_strict)
    until(cluster, lambda: both.replies or both.replica.status().consumers_waiting)
    assert bool(both.replies) == is_strict
    if is_strict:
        settled, jobs = both.result(cluster)
        assert isinstance(settled.outcomes[0], Refusal)
        assert jobs == []


def test_if_the_first_operation_fails_its_reply_is_the_only_one(cluster: Cluster) -> None:
    """Here no other node is left to commit them."""
    leader, node_id, other = leader_and_others(cluster)
    assert given_jobs(cluster, 2) == node_id
    cluster.crash(leader, wipe=False)
    cluster.crash(other, wipe=False)
    both = Both(cluster, node_id, Conclude([Conclusion(1)]), wait_ms=WAIT_MS)
    until(cluster, lambda: both.replies, within_s=60)
    [(outcome, _, body)] = both.replies
    assert outcome != ipc.RESULT
    assert ipc.decode_failure(body).code in {"no_leader", "outcome_unknown"}


def test_invalid_operations_change_nothing(cluster: Cluster) -> None:
    """Whichever of them it is."""
    node_id = given_jobs(cluster, 2)
    replica, sound = replica_of(cluster, node_id), encode(Conclude([Conclusion(1)]))
    for body in (b"", encode(ipc.Next(b"\x90", encode(Dequeue(1)), True)), encode(ipc.Next(sound, b"\x90", True))):
        with pytest.raises(InvalidRequest):
            ipc_server.submit_next(replica, body, 0, lambda *_: None)
    answered(cluster, operate(cluster, node_id, Enqueue([JOB])))
    assert queued(cluster, node_id) == 2
    assert replica.machine.state.jobs[1].status == "IN_PROGRESS"


def test_the_first_operation_may_be_about_no_job(cluster: Cluster) -> None:
    """No web process sends that, and a replica has to survive it."""
    follower = given_jobs(cluster, 2)
    both = Both(cluster, follower, Enqueue([JOB]), wait_ms=WAIT_MS)
    until(cluster, lambda: both.replies)
    assert [outcome for outcome, _, _ in both.replies] == [ipc.RESULT]


@pytest.mark.slow
def test_no_job_is_taken_if_the_report_is_refused_at_once(calm: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The consumer gets only that failure, and so would never learn of the job."""
    node_id = given_jobs(calm, 2)
    monkeypatch.setattr(
        Replica, "_why_not_now", lambda _, operation, _size: FULL if isinstance(operation, Conclude) else None
    )
    both = Both(calm, node_id, Conclude([Conclusion(1)]))
    let_pass(calm, 0.5)
    assert ([ipc.decode_failure(body) for _, _, body in both.replies], queued(calm, node_id)) == ([FULL], 1)


@pytest.mark.slow
def test_a_report_has_its_result_although_the_dequeue_fails(calm: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    node_id = given_jobs(calm, 2)
    monkeypatch.setattr(
        Replica, "_why_not_now", lambda _, operation, _size: FULL if isinstance(operation, Dequeue) else None
    )
    both = Both(calm, node_id, Conclude([Conclusion(1)]))
    until(calm, lambda: both.replies)
    [(outcome, _, body)] = both.replies
    first = ipc.decode_first(body)
    assert (outcome, first.outcome, ipc.decode_failure(first.body)) == (ipc.FIRST, ipc.UNAVAILABLE, FULL)
    assert msgspec.msgpack.decode(first.result, type=Settled).job.status == "CONCLUDED"


@pytest.mark.slow
def test_the_dequeue_stops_waiting_when_the_report_times_out(calm: Cluster) -> None:
    """Its consumer has got the failure, and would never learn of a job."""
    node_id = given_jobs(calm, 2)
    leader = leader_and_others(calm)[0]
    proposals = Tap(calm, leader, "apply_command", holds=True)
    both = Both(calm, node_id, Conclude([Conclusion(1)]), wait_ms=WAIT_MS)
    both.request.deadline_s += 10  # as after a wait
    until(calm, lambda: both.replies)
    proposals.release()
    let_pass(calm, 1)
    assert ([outcome for outcome, _, _ in both.replies], queued(calm, node_id)) == ([ipc.UNKNOWN], 1)
