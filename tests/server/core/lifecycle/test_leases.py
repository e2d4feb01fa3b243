"""Leases: what ends them, what happens then, and how later requests of the consumer are answered."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types import log_entry
from cqueue.server.core.types.jobs import Job
from tests.server.core.driver import LEASE_MS, START_MS, Driver


def given_a_job_in_progress(queue: Driver) -> Job:
    """The only job of the queue."""
    queue.enqueue("mail")
    [job] = queue.dequeue(consumer="ann")
    return job


def test_an_expired_lease_returns_the_job_to_the_queue(queue: Driver) -> None:
    """Exact to the millisecond."""
    given_a_job_in_progress(queue)
    queue.pass_time(LEASE_MS - 1)
    assert queue.status(1) == "IN_PROGRESS"
    assert queue.dequeue() == []
    queue.pass_time(1)
    assert queue.status(1) == "QUEUED"
    [job] = queue.dequeue()
    assert (job.id, job.attempt) == (1, 2)


def test_the_entry_that_ends_a_lease_can_hand_the_job_out_again(queue: Driver) -> None:
    """What is due is processed before the operations of an entry."""
    given_a_job_in_progress(queue)
    queue.now_ms += LEASE_MS
    assert queue.dequeue_ids() == [1]


def test_a_job_is_dead_when_its_last_lease_expires(queue: Driver) -> None:
    """By default, that is the fifth. The job stays readable, and is not handed out again."""
    queue.enqueue("mail")
    for attempt in range(1, 6):
        [job] = queue.dequeue()
        assert (job.attempt, job.attempts_allowed) == (attempt, 5)
        queue.pass_time(LEASE_MS)
        assert queue.status(1) == ("DEAD" if attempt == 5 else "QUEUED")
    assert queue.dequeue() == []
    assert queue.stats() == {"DEAD": 1}
    assert queue.job(1).finished_ms == queue.now_ms


def test_a_job_can_be_concluded_during_its_last_attempt(queue: Driver) -> None:
    """Only a lease that ends without a conclude makes the job dead."""
    queue.enqueue("mail")
    for _ in range(4):
        queue.dequeue()
        queue.pass_time(LEASE_MS)
    queue.dequeue()
    assert queue.conclude(1) == "CONCLUDED"
    queue.pass_time(LEASE_MS)
    assert queue.status(1) == "CONCLUDED"


def test_leases_with_different_times_end_separately(queue: Driver) -> None:
    """The next due time is always the earliest of them, and None without leased jobs."""
    queue.enqueue("mail", "mail", "mail")
    assert queue.machine.next_due_ms() is None
    for lease_ms in (3_000, 1_000, 2_000):
        queue.dequeue(lease_ms=lease_ms)
    seen = []
    for _ in range(3):
        due_ms = queue.machine.next_due_ms()
        assert due_ms is not None
        queue.pass_time(due_ms - queue.now_ms)
        seen.append((due_ms - START_MS, [queue.status(job_id) for job_id in (1, 2, 3)]))
    assert seen == [
        (1_000, ["IN_PROGRESS", "QUEUED", "IN_PROGRESS"]),
        (2_000, ["IN_PROGRESS", "QUEUED", "QUEUED"]),
        (3_000, ["QUEUED", "QUEUED", "QUEUED"]),
    ]
    assert queue.machine.next_due_ms() is None


def test_a_job_that_was_concluded_and_purged_has_no_timer(queue: Driver) -> None:
    """So that the log of an idle cluster does not grow."""
    given_a_job_in_progress(queue)
    assert queue.machine.next_due_ms() == START_MS + LEASE_MS
    queue.conclude(1)
    queue.purge(1)
    assert queue.machine.next_due_ms() is None


def test_one_entry_ends_a_limited_number_of_leases(queue: Driver, limit: Callable[..., None]) -> None:
    """So that it does not delay other requests. The rest ends with the next entries."""
    limit(SWEEP_JOBS_MAX=2)
    queue.enqueue(*["mail"] * 5)
    queue.dequeue(5)
    queue.pass_time(LEASE_MS)
    assert queue.stats().get("QUEUED") == 2
    assert [queue.status(job_id) for job_id in (1, 2, 3)] == ["QUEUED", "QUEUED", "IN_PROGRESS"]
    assert queue.machine.next_due_ms() == queue.now_ms
    queue.pass_time(0)
    assert queue.stats().get("QUEUED") == 4
    queue.pass_time(0)
    assert queue.stats().get("QUEUED") == 5
    assert queue.machine.next_due_ms() is None


@pytest.mark.parametrize(("with_token", "code"), [(True, "lease_lost"), (False, "not_in_progress")])
def test_an_expired_lease_is_invalid_even_before_the_sweep(
    queue: Driver, limit: Callable[..., None], *, with_token: bool, code: str
) -> None:
    """Whether a lease is valid depends on time only."""
    limit(SWEEP_JOBS_MAX=0)
    job = given_a_job_in_progress(queue)
    queue.pass_time(LEASE_MS)
    assert queue.status(1) == "IN_PROGRESS"
    assert queue.conclude(1, job.lease_token if with_token else None) == code
    assert queue.status(1) == "QUEUED"
    assert queue.machine.next_due_ms() is None
    assert queue.dequeue_ids() == [1]


def test_a_job_whose_last_lease_expired_is_dead_even_before_the_sweep(
    queue: Driver, limit: Callable[..., None]
) -> None:
    """A consumer that concludes too late finds its job dead."""
    queue.enqueue("mail")
    for _ in range(4):
        queue.dequeue()
        queue.pass_time(LEASE_MS)
    [job] = queue.dequeue()
    limit(SWEEP_JOBS_MAX=0)
    queue.pass_time(LEASE_MS)
    assert queue.conclude(1, job.lease_token) == "lease_lost"
    assert queue.status(1) == "DEAD"
    assert queue.conclude(1) == "not_in_progress"


@pytest.mark.parametrize("lease_ms", [0, 2_000])
def test_the_lease_time_is_that_of_the_dequeue_or_else_that_of_the_job(queue: Driver, lease_ms: int) -> None:
    """So the jobs of one answer can have different lease times."""
    queue.enqueue("mail", lease_ms=7_000)
    queue.enqueue("mail")
    due_ms = [job.due_ms - START_MS for job in queue.dequeue(2, lease_ms=lease_ms)]
    assert due_ms == ([2_000, 2_000] if lease_ms else [7_000, 300_000])


def test_a_consumer_that_lost_its_lease_cannot_conclude_the_job_of_another(queue: Driver) -> None:
    """Its lease token is outdated. The other consumer is not affected."""
    late = given_a_job_in_progress(queue).lease_token
    queue.pass_time(LEASE_MS)
    [again] = queue.dequeue(consumer="bob")
    assert again.lease_token > late
    assert queue.conclude(1, late) == "lease_lost"
    assert queue.status(1) == "IN_PROGRESS"
    assert queue.conclude(1, again.lease_token) == "CONCLUDED"
    assert queue.job(1).consumer == "bob"


def test_a_consumer_that_lost_its_lease_is_refused_after_another_concluded(queue: Driver) -> None:
    """Otherwise it would take the other's result for its own."""
    late = given_a_job_in_progress(queue).lease_token
    queue.pass_time(LEASE_MS)
    [again] = queue.dequeue()
    queue.conclude(1, again.lease_token, b'"of bob"')
    assert queue.conclude(1, late) == "lease_lost"
    assert queue.job(1).result == b'"of bob"'


def test_time_in_the_log_never_runs_backwards(queue: Driver) -> None:
    """A new leader whose clock is behind does not change leases, and does not create jobs in the past."""
    given_a_job_in_progress(queue)
    queue.apply(log_entry.TICK, stamp_ms=START_MS - 1_000_000)
    assert queue.machine.now_ms == START_MS
    queue.now_ms = START_MS - 500
    queue.enqueue("mail")
    [job] = queue.dequeue()
    assert (job.created_ms, job.due_ms) == (START_MS, START_MS + LEASE_MS)


def test_an_entry_without_a_timestamp_does_not_change_the_time(queue: Driver) -> None:
    """0 stands for no timestamp."""
    given_a_job_in_progress(queue)
    queue.apply(log_entry.TICK, stamp_ms=0)
    assert queue.machine.now_ms == START_MS
    assert queue.status(1) == "IN_PROGRESS"
