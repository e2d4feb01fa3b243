"""Release: a consumer returns a job to its queue without using an attempt."""

from __future__ import annotations

from tests.server.core.driver import Driver, given_a_job


def test_a_released_job_is_queued_at_once_without_using_an_attempt(queue: Driver) -> None:
    """It is ordered by its id."""
    queue.enqueue("mail", "mail")
    [job] = queue.dequeue()
    assert queue.release(1, job.lease_token) == "QUEUED"
    assert queue.job(1).attempt == 0
    [again] = queue.dequeue()
    assert (again.id, again.attempt) == (1, 1)


def test_a_job_can_be_released_any_number_of_times(queue: Driver) -> None:
    """It does not become dead, even with a single attempt."""
    queue.enqueue("mail", max_attempts=1)
    for _ in range(5):
        queue.dequeue()
        assert queue.release(1) == "QUEUED"


def test_a_job_released_with_a_delay_waits_without_using_an_attempt(queue: Driver) -> None:
    """Also with a single attempt. Until it is ready, no consumer gets it."""
    queue.enqueue("mail", max_attempts=1)
    queue.dequeue()
    assert queue.release(1, delay_ms=5_000) == "SCHEDULED"
    queue.pass_time(4_999)
    assert queue.dequeue() == []
    queue.pass_time(1)
    [again] = queue.dequeue()
    assert (again.id, again.attempt) == (1, 1)


def test_a_job_released_with_a_delay_keeps_its_place_in_order(queue: Driver) -> None:
    """Jobs behind it wait, as for a retry."""
    queue.enqueue("mail", "mail", order_key="o")
    queue.dequeue()
    queue.release(1, delay_ms=5_000)
    assert queue.dequeue() == []
    queue.pass_time(5_000)
    assert [job.id for job in queue.dequeue(2)] == [1]


def test_a_lease_token_is_invalid_after_a_release(queue: Driver) -> None:
    """The consumer no longer holds the job."""
    queue.enqueue("mail")
    [job] = queue.dequeue()
    queue.release(1, job.lease_token)
    assert queue.conclude(1, job.lease_token) == "lease_lost"
    assert queue.release(1, job.lease_token) == "lease_lost"
    assert queue.machine.next_due_ms() is None


def test_only_a_leased_job_can_be_released(queue: Driver) -> None:
    """The refusal is `not_in_progress`, or `not_found` for an unknown job."""
    assert queue.release(given_a_job(queue, "QUEUED")) == "not_in_progress"
    assert queue.release(given_a_job(queue, "CONCLUDED")) == "not_in_progress"
    assert queue.release(9) == "not_found"
