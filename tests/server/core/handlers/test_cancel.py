"""Cancel: at once while a job waits; a leased job is cancelled by its consumer."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types.jobs import Status
from cqueue.server.core.types.operations import Cancel
from cqueue.server.core.types.results import Done
from tests.server.core.driver import LEASE_MS, START_MS, Driver, given_a_job


@pytest.mark.parametrize("status", ["SCHEDULED", "QUEUED"])
def test_a_waiting_job_is_cancelled_at_once(queue: Driver, status: Status) -> None:
    """It is not handed out after that."""
    job_id = given_a_job(queue, status)
    assert queue.cancel(job_id) == "CANCELLED"
    queue.pass_time(LEASE_MS)
    assert queue.dequeue_ids() == []
    assert queue.job(job_id).finished_ms == START_MS
    assert queue.stats() == {"CANCELLED": 1}


def test_cancelling_a_job_twice_changes_nothing(queue: Driver) -> None:
    """Neither a cancelled job nor a leased one with a cancel request; the time of the first request is kept."""
    first, second = given_a_job(queue, "CANCELLED"), given_a_job(queue, "IN_PROGRESS")
    queue.cancel(second)
    queue.now_ms += 5
    [settled] = queue.perform(Cancel([first, second]))
    assert settled.outcomes == [Done("CANCELLED"), Done("IN_PROGRESS", cancel_requested=True)]
    assert queue.details(second).cancel_requested_ms == START_MS
    assert queue.events(second) == ["enqueue", "hand_out", "request_cancel"]


@pytest.mark.parametrize("status", ["CONCLUDED", "DEAD", "EXPIRED"])
def test_a_job_that_has_finished_cannot_be_cancelled(queue: Driver, status: Status) -> None:
    """It is refused with `already_finished`."""
    job_id = given_a_job(queue, status)
    assert queue.cancel(job_id) == "already_finished"
    assert queue.status(job_id) == status


def test_a_consumer_keeps_its_lease_after_a_cancel_request(queue: Driver) -> None:
    """The job is not handed out again, and its lease can be extended."""
    queue.enqueue("mail")
    queue.dequeue()
    assert queue.cancel(1) == "IN_PROGRESS"
    assert queue.dequeue_ids() == []
    assert queue.extend(1) == "IN_PROGRESS"


@pytest.mark.parametrize("way", ["conclude", "fail", "fail for good", "release", "lease runs out"])
def test_a_job_with_a_cancel_request_is_cancelled_when_its_lease_ends(queue: Driver, way: str) -> None:
    """However the lease ends, the job is neither retried nor dead nor concluded."""
    queue.enqueue("mail")
    queue.dequeue(consumer="ann")
    queue.cancel(1)
    match way:
        case "conclude":
            assert queue.conclude(1, result=b"7") == "CANCELLED"
            assert queue.job(1).result == b"7"
        case "fail":
            assert queue.fail(1, error="told to") == "CANCELLED"
            assert queue.changes(1)[-1].error == "told to"
        case "fail for good":
            assert queue.fail(1, retryable=False) == "CANCELLED"
        case "release":
            assert queue.release(1) == "CANCELLED"
        case _:
            queue.pass_time(LEASE_MS)
    assert queue.status(1) == "CANCELLED"
    assert queue.events(1) == ["enqueue", "hand_out", "request_cancel", "cancel"]
    assert queue.changes(1)[-1].consumer == "ann"
    assert queue.conclude(1) == "not_in_progress"


def test_an_expired_lease_ends_before_a_cancel_even_without_a_sweep(queue: Driver, limit: Callable[..., None]) -> None:
    """The job is queued by then, so it is cancelled at once."""
    queue.enqueue("mail")
    queue.dequeue()
    limit(SWEEP_JOBS_MAX=0)
    queue.pass_time(LEASE_MS)
    assert queue.cancel(1) == "CANCELLED"
    assert queue.events(1) == ["enqueue", "hand_out", "lose_lease", "cancel"]


def test_a_cancelled_job_does_not_expire(queue: Driver) -> None:
    """Only the timer for its retention is left."""
    queue.enqueue("mail", expires_in_ms=1_000, delay_ms=500)
    queue.cancel(1)
    assert queue.machine.next_due_ms() == START_MS + 7 * 86_400_000
    queue.pass_time(1_000)
    assert queue.status(1) == "CANCELLED"
