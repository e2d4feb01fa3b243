"""Jobs that wait in a stream of the client: they keep their leases, or are released."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from cqueue.client.models import Job, Outcome
from cqueue.client.requests.request import Request
from cqueue.client.transport.streams import WaitingJobs


class Waiting:
    """Jobs with a lease of 40 s on a clock that only tests advance. lease_s: what the stream asked for."""

    def __init__(self, lease_s: int | None = 40) -> None:
        self.now_s = 0.0
        self.jobs = WaitingJobs(lease_s, lambda: self.now_s)

    def push(self, *ids: int, lease_s: float = 40) -> None:
        """Add jobs whose lease tokens are their ids."""
        now = datetime.now(UTC)
        self.jobs.add(
            [
                Job(job_id, "t", "IN_PROGRESS", "q", 500, None, now, 1, 5, job_id, now + timedelta(seconds=lease_s))
                for job_id in ids
            ]
        )

    def extend_at(self, now_s: float) -> list[int]:
        """The jobs whose leases would be extended at this time."""
        self.now_s = now_s
        return ids_in(self.jobs.take_overdue())

    def take_all(self) -> list[int]:
        """Take all jobs."""
        return [self.jobs.take().id for _ in iter(lambda: bool(self.jobs), False)]


def ids_in(call: Request[Any] | None) -> list[int]:
    """The jobs in a request."""
    return [] if call is None else [job["id"] for job in json.loads(call.body or b"")["jobs"]]


@pytest.fixture
def waiting() -> Waiting:
    """No jobs yet."""
    return Waiting()


def test_the_lease_of_a_job_that_waits_is_extended_before_half_of_it_is_over(waiting: Waiting) -> None:
    """And again, as long as it waits. Jobs that came later are not extended yet."""
    waiting.push(1, 2)
    assert waiting.extend_at(10) == []
    waiting.push(3)
    assert waiting.extend_at(20) == [1, 2]
    waiting.jobs.put_back([Outcome(1, "IN_PROGRESS"), Outcome(2, "IN_PROGRESS")])
    assert waiting.extend_at(21) == []
    assert waiting.extend_at(30) == [1, 2, 3]
    waiting.jobs.put_back([Outcome(job_id, "IN_PROGRESS") for job_id in (1, 2, 3)])
    assert waiting.take_all() == [1, 2, 3]


def test_a_job_whose_lease_was_not_extended_is_not_taken(waiting: Waiting) -> None:
    """It is released instead, in case that it is still held."""
    waiting.push(1, 2)
    waiting.extend_at(10)
    waiting.extend_at(20)
    waiting.jobs.put_back([Outcome(1, code="lease_lost"), Outcome(2, "IN_PROGRESS")])
    assert waiting.take_all() == [2]
    assert ids_in(waiting.jobs.take_dropped()) == [1]
    assert waiting.jobs.take_dropped() is None


def test_jobs_are_not_taken_after_the_process_was_suspended(waiting: Waiting) -> None:
    """Their leases may have ended."""
    waiting.push(1, 2)
    waiting.now_s = 35
    assert not waiting.jobs
    assert ids_in(waiting.jobs.take_dropped()) == [1, 2]


def test_jobs_are_released_when_the_connection_ends(waiting: Waiting) -> None:
    """Also those whose leases are being extended, which do not come back."""
    waiting.push(1)
    waiting.extend_at(10)
    waiting.extend_at(20)
    waiting.push(2)
    waiting.jobs.drop()
    waiting.push(3)
    waiting.jobs.put_back([Outcome(1, "IN_PROGRESS")])
    assert ids_in(waiting.jobs.take_dropped()) == [1, 2]
    assert waiting.take_all() == [3]


def test_without_a_lease_of_the_stream_that_of_the_jobs_counts() -> None:
    """The shortest one, as far as the local clock can tell."""
    waiting = Waiting(lease_s=None)
    waiting.push(1, lease_s=400)
    assert waiting.extend_at(50) == []
    waiting.push(2, lease_s=20)
    assert waiting.extend_at(56) == []
    assert waiting.extend_at(62) == [1, 2]
