"""Fail: another attempt after the backoff, or none."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.jobs import Backoff, Status
from cqueue.server.core.types.operations import Fail, FailedAttempt
from cqueue.server.core.types.results import Done, Refusal
from tests.server.core.driver import START_MS, Driver, given_a_job

FIXED = Backoff("fixed", 5_000, 5_000)


def test_a_failed_job_is_retried_after_its_backoff(queue: Driver) -> None:
    """Not a millisecond earlier."""
    queue.enqueue("mail", backoff=FIXED)
    [job] = queue.dequeue()
    assert queue.fail(1, job.lease_token, "no such host") == "SCHEDULED"
    assert queue.job(1).due_ms == START_MS + 5_000
    queue.pass_time(4_999)
    assert queue.dequeue_ids() == []
    queue.pass_time(1)
    [again] = queue.dequeue()
    assert (again.id, again.attempt) == (1, 2)


def test_a_job_without_a_backoff_uses_that_of_its_queue(queue: Driver) -> None:
    """As it is when the attempt fails, not when the job was added."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.set_queue(backoff=FIXED)
    queue.fail(1)
    assert queue.job(1).due_ms == START_MS + 5_000


def test_the_backoff_grows_with_each_failed_attempt(queue: Driver) -> None:
    """Releases in between do not count."""
    queue.enqueue("mail", backoff=Backoff("exponential", 1_000, 60_000), max_attempts=9)
    waits_ms = []
    for _ in range(4):
        queue.dequeue()
        queue.release(1)
        queue.dequeue()
        queue.fail(1)
        waits_ms.append(queue.job(1).due_ms - queue.now_ms)
        queue.pass_time(waits_ms[-1])
    assert waits_ms == [1_000, 2_000, 4_000, 8_000]


def test_a_consumer_can_choose_the_time_of_the_retry(queue: Driver) -> None:
    """Instead of the backoff."""
    queue.enqueue("mail", backoff=FIXED)
    queue.dequeue()
    assert queue.fail(1, retry_in_ms=250) == "SCHEDULED"
    queue.pass_time(250)
    assert queue.dequeue_ids() == [1]


@pytest.mark.parametrize("how", [{"retry_in_ms": 0}, {}])
def test_a_retry_without_a_delay_is_queued_at_once(queue: Driver, how: dict[str, int]) -> None:
    """Whether the consumer requests it or the backoff is 0."""
    queue.enqueue("mail", backoff=Backoff("linear", 0, 0))
    queue.dequeue()
    assert queue.fail(1, **how) == "QUEUED"
    assert queue.dequeue_ids() == [1]


def test_a_job_is_dead_when_its_last_attempt_fails(queue: Driver) -> None:
    """Even if the consumer requests another one."""
    queue.enqueue("mail", max_attempts=2)
    for outcome in ("QUEUED", "DEAD"):
        queue.dequeue()
        assert queue.fail(1, retry_in_ms=0) == outcome
    assert queue.job(1).finished_ms == queue.now_ms
    assert queue.stats() == {"DEAD": 1}


def test_a_job_is_dead_after_a_non_retryable_failure(queue: Driver) -> None:
    """However many attempts are left."""
    queue.enqueue("mail")
    queue.dequeue()
    assert queue.fail(1, error="no such user", retryable=False) == "DEAD"


def test_the_errors_of_all_attempts_are_kept(queue: Driver) -> None:
    """Each with its attempt, its consumer and its time."""
    queue.enqueue("mail", max_attempts=2)
    for consumer, error in (("ann", "timed out"), ("bob", None)):
        queue.dequeue(consumer=consumer)
        queue.now_ms += 10
        queue.fail(1, error=error, retry_in_ms=0)
    failures = [change for change in queue.changes(1) if change.event in {"retry_now", "give_up"}]
    assert [(change.attempt, change.consumer, change.error, change.at_ms - START_MS) for change in failures] == [
        (1, "ann", "timed out", 10),
        (2, "bob", None, 20),
    ]


def test_only_the_consumer_that_holds_a_job_can_fail_it(queue: Driver) -> None:
    """An outdated lease token is refused and changes nothing."""
    queue.enqueue("mail")
    late = queue.dequeue(lease_ms=1_000)[0].lease_token
    queue.pass_time(1_000)
    queue.dequeue()
    assert queue.fail(1, late) == "lease_lost"
    assert queue.status(1) == "IN_PROGRESS"


@pytest.mark.parametrize("status", ["SCHEDULED", "QUEUED", "CONCLUDED", "DEAD", "CANCELLED", "EXPIRED"])
def test_a_job_that_is_not_leased_cannot_fail(queue: Driver, status: Status) -> None:
    """The refusal is `lease_lost` with a lease token, and `not_in_progress` without one."""
    job_id = given_a_job(queue, status)
    token = queue.job(job_id).lease_token
    assert queue.fail(job_id, token) == "lease_lost"
    assert queue.fail(job_id) == "not_in_progress"
    assert queue.status(job_id) == status


def test_each_job_of_a_fail_has_a_separate_outcome(queue: Driver) -> None:
    """In the order of the request. A job that is named twice is not in progress the second time."""
    queue.enqueue("mail", "mail", "mail")
    queue.dequeue(2)
    [settled] = queue.perform(
        Fail(
            [
                FailedAttempt(2, None, "a", retryable=False),
                FailedAttempt(3),
                FailedAttempt(1, None, "b", retry_in_ms=0),
                FailedAttempt(1),
                FailedAttempt(4),
            ]
        )
    )
    assert [each.code if isinstance(each, Refusal) else each for each in settled.outcomes] == [
        Done("DEAD"),
        "not_in_progress",
        Done("QUEUED"),
        "not_in_progress",
        "not_found",
    ]
    assert settled.job is None
