"""How much is used of the limits at which requests are refused."""

from __future__ import annotations

from cqueue.server.core.capacity import capacity_of
from cqueue.server.core.memory.job_memory import BASE_BYTES
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_5
from cqueue.server.core.types.jobs import DependsOn
from cqueue.server.core.types.operations import SetBounds
from tests.server.core.driver import Driver
from tests.server.core.requests import ONE_JOB, request, under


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
    assert used(queue, "idempotency_keys", constants.KEY_MS + 1_000) == 0


def test_the_steps_that_a_redrive_forgets_no_longer_count_as_deletable(queue: Driver) -> None:
    """The job shrinks while it is still finished."""
    queue.enqueue("mail")
    queue.answer(1, "paid", b"true")
    queue.dequeue()
    queue.fail(1, retryable=False)
    queue.redrive(1, from_step="paid")
    assert queue.machine.state.deletable_bytes == 0


def test_results_make_room_for_themselves(queue: Driver) -> None:
    """Without any enqueue. A result is kept until the next entry at least, for the clients that wait for it."""
    queue.perform(SetBounds(100, 25_000))
    queue.enqueue(*["mail"] * 5)
    for job in queue.dequeue(5):
        assert queue.conclude(job.id, result=b"1" * 10_000) == "CONCLUDED"
    queue.pass_time(1)
    assert [job.id for job in queue.machine.state.jobs] == [4, 5]


def test_without_room_only_the_end_of_an_error_is_kept(queue: Driver) -> None:
    """An outage that fails a whole backlog does not multiply its memory, and no dead job is deleted for it."""
    queue.perform(SetBounds(100, 5_000))
    queue.enqueue("mail", "mail")
    error = "x" * 3_000 + "ConnectionError"
    for job in queue.dequeue(2):
        queue.fail(job.id, error=error, retryable=False)
    first, second = (queue.changes(job_id)[-1].error for job_id in (1, 2))
    assert (first, second) == (error, "…" + error[1 - constants.SHORT_ERROR_CHARS_MAX :])


def test_keys_take_only_a_share_of_the_memory_of_the_smallest_member(queue: Driver) -> None:
    """Their usual limit is more than a small node has."""
    queue.perform(SetBounds(100, 5_000, memory_bytes=4_000))
    queue.restart()
    first, second = queue.perform(under("a", ONE_JOB), under("b", ONE_JOB))
    assert (first.ids, second.code) == ([1], "keys_full")


def test_the_memory_of_the_members_limits_no_keys_before_all_have_this_version() -> None:
    """A member of 0.5 does not read that field, and must decide the same."""
    queue = Driver(V0_5)
    queue.perform(SetBounds(100, 5_000, memory_bytes=4_000))
    assert queue.machine.state.memory_bytes == 0
