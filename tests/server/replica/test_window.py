"""Large requests wait while the cluster is busy with earlier ones, and what must not pass them."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.operations import Conclude, Conclusion, Dequeue, Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.replica.ipc_server import submit_next
from cqueue.server.replica.requests import OF_STREAMS, Request
from cqueue.server.replica.window import BYTES_MIN, GROWTH_MAX, MEASURED_S, Window
from tests.server.replica.simulated import (
    ENQUEUE,
    answered,
    do,
    leader_and_others,
    let_pass,
    operate,
    operations_after,
    replica_of,
    until,
)
from tools.simulation.cluster import REQUEST_TIMEOUT_S

LARGE = Enqueue([NewJob("large", b"1" * BYTES_MIN)])


def admitted(window, now_s):
    """How many of twenty large requests the window lets pass."""
    requests = [Request(ipc.OPERATE, None, print, number, 99.0, bytes(BYTES_MIN)) for number in range(20)]
    return sum(window.admits(request, now_s) for request in requests)


@pytest.mark.parametrize(
    ("taken_s", "disks_s", "later_s", "count"),
    [(0.01, 0, 0, GROWTH_MAX), (0.25, 0, 0, 4), (3, 0, 0, 1), (1.5, 1.2, 0, 7), (0.01, 0, MEASURED_S, 1)],
    ids=["fast", "link", "slow link", "slow disks", "outdated"],
)
def test_the_window_follows_what_the_cluster_has_lately_committed(taken_s, disks_s, later_s, count):
    window = Window()
    assert admitted(window, 0.0) == 1
    window.end(window.begin(), taken_s, disks_s, taken_s)
    assert admitted(window, taken_s + later_s) == count


def busy_leader(cluster, bytes_per_s):
    """Narrow the leader's links, and occupy them with one large job."""
    leader, *followers = leader_and_others(cluster)
    do(cluster, leader, ENQUEUE, Dequeue(1))
    cluster.network.bytes_per_s = {(leader, follower): bytes_per_s for follower in followers}
    operate(cluster, leader, LARGE)
    let_pass(cluster, 0.05)
    return leader


@pytest.mark.parametrize(("line", "order"), [(0, ["A", "large"]), (OF_STREAMS, ["large", "A"])])
def test_a_small_request_passes_a_held_one_unless_both_are_of_streams(calm, line, order):
    leader = busy_leader(calm, 2 * BYTES_MIN)
    replica, replies = replica_of(calm, leader), []
    for operation in (LARGE, ENQUEUE):
        replica.submit(ipc.OPERATE, ipc.encode(operation), 0, lambda *reply: replies.append(reply), line)
    until(calm, lambda: len(replies) == 2)
    assert [replica.machine.state.jobs[job_id].type for job_id in (3, 4)] == order


def test_the_dequeue_of_a_next_is_refused_with_its_held_report_and_leases_no_job(calm):
    leader = busy_leader(calm, BYTES_MIN / (0.6 * REQUEST_TIMEOUT_S))
    replica, replies = replica_of(calm, leader), []
    index = replica._consensus.last_index
    both = ipc.Next(
        ipc.encode(Conclude([Conclusion(1, result=b"1" * BYTES_MIN)])), ipc.encode(Dequeue(1)), is_strict=False
    )
    submit_next(replica, ipc.encode(both), 0, lambda *reply: replies.append(reply))
    until(calm, lambda: replies and replica.is_idle)
    ((outcome, _, body),) = replies
    assert (outcome, ipc.decode_failure(body).code) == (ipc.UNAVAILABLE, "overloaded")
    assert not [each for entry in operations_after(calm, leader, index) for each in entry if type(each) is Dequeue]


def test_held_requests_outlive_a_change_of_the_leader(calm):
    leader, follower, _ = leader_and_others(calm)
    do(calm, follower, ENQUEUE)
    calm.crash(leader, wipe=False)
    burst = [operate(calm, follower, LARGE) for _ in range(3)]
    answered(calm, *burst)
    assert [each.answer[0] for each in burst] == 3 * [ipc.RESULT]
