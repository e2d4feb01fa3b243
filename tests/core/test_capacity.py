"""How much is used of the limits at which requests are refused."""

from __future__ import annotations

from cqueue.core import limits
from cqueue.core.capacity import capacity_of
from cqueue.core.job_history import BASE_BYTES
from cqueue.core.jobs import DependsOn
from tests.core.driver import Driver
from tests.core.test_client_sessions import request
from tests.core.test_idempotency import ONE_JOB, under


def used(queue: Driver, limit: str, later_ms: int = 0) -> int:
    """What is used of a limit, now or later without another entry."""
    return capacity_of(queue.machine, queue.now_ms + later_ms)[limit][0]


def test_finished_jobs_use_no_bytes_unless_others_need_them(queue: Driver) -> None:
    """An enqueue deletes them to make room, so a queue that is full of them refuses nothing."""
    queue.enqueue("mail", "mail", payload=b"1" * 1_000)
    queue.dequeue(2)
    assert (used(queue, "jobs"), used(queue, "bytes")) == (2, 2 * (BASE_BYTES + 1_000))
    queue.conclude(1, result=b"true")
    queue.fail(2, error="broken", retryable=False)
    assert (used(queue, "jobs"), used(queue, "bytes")) == (0, 0)
    queue.enqueue("mail", depends_on=DependsOn((1,)))
    queue.restart()
    assert used(queue, "bytes") > 2 * BASE_BYTES + 1_000


def test_expired_keys_do_not_count_although_they_are_still_stored(queue: Driver) -> None:
    """An alert ends by itself in a cluster that gets no more keys."""
    queue.perform(under("k", ONE_JOB), request(1))
    assert used(queue, "idempotency_keys") == queue.machine.keys.weight
    assert used(queue, "idempotency_keys", limits.KEY_MS + 1_000) == 0


def test_the_steps_that_a_redrive_forgets_no_longer_count_as_deletable(queue: Driver) -> None:
    """The job shrinks while it is still finished."""
    queue.enqueue("mail")
    queue.answer(1, "paid", b"true")
    queue.dequeue()
    queue.fail(1, retryable=False)
    queue.redrive(1, from_step="paid")
    assert queue.machine.state.deletable_bytes == 0
