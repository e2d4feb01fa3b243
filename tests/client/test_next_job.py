"""Settling a job and leasing the next one in one request."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import timedelta
from typing import TypeVar

import msgspec
import pytest

from cqueue import AsyncClient, Client, Job, Refused
from cqueue.client import jobs
from cqueue.client.request import Request
from cqueue.client.retry import Lost, Send, SendOutcome
from cqueue.client.sync_client import drive
from cqueue.testing import LocalQueue

T = TypeVar("T")


class ForgetfulClient(Client):
    """Loses the first response to each request."""

    def run(self, call: Request[T]) -> T:
        """See `Client.run`."""
        replies: list[SendOutcome] = []

        def send(request: Send) -> SendOutcome:
            replies.append(self._http.send(request))
            return replies[-1] if len(replies) > 1 else Lost("the connection broke")

        return drive(self._policy.attempts(call), send)


def test_a_consumer_needs_one_request_for_each_job(cqueue_queue: LocalQueue) -> None:
    """It ends when there is no next job."""
    q = cqueue_queue
    q.enqueue_many([{"queue": "squares", "payload": number} for number in range(5)])
    job = q.dequeue(queue="squares")
    while job is not None:
        job = q.conclude_and_next(job, result=job.payload**2, queue="squares", consumer="mailer-1")
    assert [job.result for job in q.iter_jobs()] == [0, 1, 4, 9, 16]


def test_the_settled_job_makes_room_for_the_next_one(cqueue_queue: LocalQueue) -> None:
    """A single node with a queue that allows one job in progress."""
    q = cqueue_queue
    q.configure_queue("default", max_in_progress=1)
    q.enqueue_many([{}, {}, {}])
    first = q.dequeue()
    assert first is not None
    second = q.conclude_and_next(first)
    assert second is not None
    third = q.fail_and_next(second, error="boom", retry_in_seconds=timedelta(minutes=1))
    assert third is not None
    assert q.dequeue() is None
    assert [second.id, third.id, q.get(second).errors[0].error] == [2, 3, "boom"]


def test_a_released_job_may_be_the_next_one(cqueue_queue: LocalQueue) -> None:
    """Unless it does not match."""
    q = cqueue_queue
    q.enqueue_many([{"type": "slow"}, {"type": "fast"}])
    job = q.dequeue()
    assert job is not None
    again = q.release_and_next(job)
    assert again is not None
    assert (again.id, again.attempt) == (1, 1)
    other = q.release_and_next(again, types=["fast"])
    assert other is not None
    assert other.id == 2


def test_a_job_that_cannot_be_settled_raises_and_no_job_is_leased(cqueue_queue: LocalQueue) -> None:
    """The next consumer gets it as its first attempt."""
    q = cqueue_queue
    q.enqueue_many([{}, {}])
    job = q.dequeue(lease_seconds=1)
    assert job is not None
    q.advance(2)
    with pytest.raises(Refused) as caught:
        q.conclude_and_next(job, type="NOT_TIME_CRITICAL")
    assert caught.value.code == "lease_lost"
    assert sorted((each.id, each.attempt) for each in released(q)) == [(1, 2), (2, 1)]


def released(q: LocalQueue) -> Iterator[Job]:
    """All jobs, as they are handed out."""
    for _ in range(2):
        job = q.dequeue(wait=10)
        assert job is not None
        yield job


def test_a_lost_response_costs_no_job_and_no_attempt(cqueue_queue: LocalQueue) -> None:
    """With a key the retry gets the job that the first request leased."""
    q = cqueue_queue
    q.enqueue_many([{}, {}, {}])
    job = q.dequeue()
    assert job is not None
    with ForgetfulClient(q.address) as client:
        job = client.conclude_and_next(job, result=1, key="first")
    assert job is not None
    assert (job.id, job.attempt) == (2, 1)
    assert q.conclude(job).status == "CONCLUDED"
    assert [each.status for each in q.iter_jobs()] == ["CONCLUDED", "CONCLUDED", "QUEUED"]


def test_an_undecodable_payload_raises_when_it_is_read(cqueue_queue: LocalQueue) -> None:
    """As for a job from a dequeue."""
    q = cqueue_queue
    q.enqueue_many([{"payload": msgspec.Raw(b"1e400")}, {"payload": msgspec.Raw(b"1e400")}])
    job = q.dequeue()
    assert job is not None
    job = q.conclude_and_next(job)
    assert job is not None
    assert (job.id, job.payload_json) == (2, b"1e400")


def test_the_request_may_take_as_long_as_it_waits() -> None:
    """In addition to the usual time."""
    call = jobs.conclude_and_next(1, wait=timedelta(seconds=20), lease_seconds=timedelta(minutes=1))
    assert call.wait_s == 20
    assert call.body == b'{"next":{"wait":20,"lease_seconds":60}}'


def test_the_asyncio_client_has_the_same_methods(cqueue_queue: LocalQueue) -> None:
    """They are awaited."""
    cqueue_queue.enqueue_many([{}, {}])

    async def run() -> list[int]:
        seen = []
        async with AsyncClient(cqueue_queue.address) as client:
            job = await client.dequeue()
            while job is not None:
                seen.append(job.id)
                job = await client.conclude_and_next(job)
        return seen

    assert asyncio.run(run()) == [1, 2]
