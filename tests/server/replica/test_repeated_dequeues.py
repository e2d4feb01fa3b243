"""A dequeue that an HTTP library repeats with the same key strands no job."""

import pytest

from cqueue.server.core.types.operations import Conclude, Conclusion, Dequeue, DequeueKey
from cqueue.server.node import ipc
from cqueue.server.replica.ipc_server import submit_next
from tests.server.replica.simulated import ENQUEUE, Asked, answered, job_ids, operate, replica_of, until


def dequeue(cluster, node, number, seen_index=0, *, count=1, wait_ms=0):
    operation = Dequeue(count, key=DequeueKey("loop", number, seen_index))
    asked = Asked(cluster, cluster.ids[node], ipc.OPERATE, ipc.encode(operation), wait_ms)
    answered(cluster, asked)
    return asked


def add_jobs(cluster, count):
    for _ in range(count):
        answered(cluster, operate(cluster, cluster.ids[0], ENQUEUE))


@pytest.mark.parametrize("wait_ms", [0, 60_000])
@pytest.mark.parametrize("jobs", [1, 2])
def test_the_next_dequeue_gets_the_jobs_of_both_copies_in_their_first_attempt(calm, jobs, wait_ms):
    add_jobs(calm, jobs)
    lost = dequeue(calm, 0, 1)
    repeat = dequeue(calm, 1, 1, wait_ms=wait_ms)
    assert (job_ids(lost), job_ids(repeat), repeat.answer[1]) == ([1], [], 0)
    assert job_ids(dequeue(calm, 1, 2, repeat.answer[1], count=2)) == [1, 2][:jobs]
    assert replica_of(calm, calm.ids[1]).machine.state.jobs[1].attempt == 1


def test_the_report_of_a_repeat_confirms_no_lost_job(calm):
    add_jobs(calm, 2)
    seen_index = dequeue(calm, 0, 1).answer[1]
    wanted = Dequeue(1, key=DequeueKey("loop", 2, seen_index))
    body = ipc.encode(ipc.Next(ipc.encode(Conclude([Conclusion(1, 1)])), ipc.encode(wanted), False))
    indexes = []
    for count in (1, 2):
        submit_next(replica_of(calm, calm.ids[0]), body, 0, lambda _outcome, index, _body: indexes.append(index))
        calm.wake(calm.ids[0])
        until(calm, lambda count=count: len(indexes) == count)
    assert indexes[0] > indexes[1] == seen_index
    assert job_ids(dequeue(calm, 0, 3, indexes[1])) == [2]


@pytest.mark.parametrize("first", ["confirmed", "concluded"])
def test_a_consumer_that_has_got_its_job_may_use_a_number_again(calm, first):
    add_jobs(calm, 2)
    seen_index = dequeue(calm, 0, 1).answer[1]
    if first == "concluded":
        answered(calm, operate(calm, calm.ids[0], Conclude([Conclusion(1, 1)])))
        seen_index = 0
    assert job_ids(dequeue(calm, 0, 1, seen_index)) == [2]
