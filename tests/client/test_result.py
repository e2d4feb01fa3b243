"""`result` returns the result of a job, or raises an error with the reason."""

from __future__ import annotations

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from cqueue import AsyncClient, Client, CqueueError, JobFailed, JobNotFinished
from cqueue.testing import LocalQueue


@pytest.mark.parametrize("value", [None, 0, {"sent": True}])
def test_a_result_is_waited_for_and_returned(cqueue_queue: LocalQueue, value: object) -> None:
    """With both clients; None if the job has no result."""
    added = cqueue_queue.enqueue()
    with Client(cqueue_queue.address) as client, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.result, added, timeout_s=None)
        cqueue_queue.conclude(cqueue_queue.dequeue() or 0, result=value)
        assert waiting.result(timeout=30) == value

    async def main() -> None:
        async with AsyncClient(cqueue_queue.address) as client:
            assert await client.result(added.id) == value

    asyncio.run(main())


def test_a_failed_job_raises_with_its_last_error(cqueue_queue: LocalQueue, wording) -> None:
    """The error also has the job."""
    added = cqueue_queue.enqueue()
    cqueue_queue.fail(cqueue_queue.dequeue() or 0, error="no such customer", retryable=False)
    with pytest.raises(JobFailed) as caught:
        cqueue_queue.result(added)
    assert str(caught.value) == wording
    assert caught.value.job.errors[0].attempt == 1
    cancelled = cqueue_queue.enqueue()
    cqueue_queue.cancel(cancelled)
    with pytest.raises(JobFailed) as raised:
        cqueue_queue.result(cancelled)
    assert str(raised.value) == wording
    broken = cqueue_queue.enqueue()
    cqueue_queue.fail(cqueue_queue.dequeue() or 0, error="Traceback …:\nKeyError: 1", retryable=False)
    with pytest.raises(JobFailed) as raised:
        cqueue_queue.result(broken)
    assert str(raised.value) == wording


@pytest.mark.parametrize("timeout_s", [0, 0.01, timedelta(milliseconds=10)])
def test_an_unfinished_job_raises_a_timeout_error(
    cqueue_queue: LocalQueue, timeout_s: float | timedelta, wording
) -> None:
    """It is also one of cqueue's errors."""
    added = cqueue_queue.enqueue()
    with pytest.raises(TimeoutError) as caught:
        cqueue_queue.result(added, timeout_s=timeout_s)
    assert str(caught.value) == wording
    assert isinstance(caught.value, JobNotFinished)
    assert isinstance(caught.value, CqueueError)
    assert pickle.loads(pickle.dumps(caught.value)).job == caught.value.job  # noqa: S301 - our own
    assert cqueue_queue.wait(added, 0).status == "QUEUED"
