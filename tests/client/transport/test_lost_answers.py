"""Jobs whose answer does not reach their consumer use up no attempt."""

from __future__ import annotations

from collections.abc import Callable
from threading import Thread
from types import SimpleNamespace
from typing import Any

import pytest

from cqueue import Client, Job
from cqueue.client.requests import jobs
from cqueue.client.transport import blocking_http, per_process
from cqueue.client.transport.sends import Response
from cqueue.testing import LocalQueue
from tests.client.transport.driven_policy import Drive


def once(function: Any, instead: Callable[[Any], Any]) -> Any:
    """`function`, whose first result is passed to `instead`."""
    is_first = True

    def called(*arguments: Any) -> Any:
        nonlocal is_first
        result, is_now, is_first = function(*arguments), is_first, False
        return instead(result) if is_now else result

    return called


def given_one_job(q: LocalQueue) -> Job:
    """A job with one attempt that waits, while the consumer holds another."""
    q.enqueue(queue="held")
    held = q.dequeue(queue="held")
    assert held is not None
    q.enqueue(max_attempts=1)
    return held


def test_a_time_limit_of_the_callers_thread_returns_the_job(
    cqueue_queue: LocalQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is raised as the answer arrives."""

    class TimeUp(BaseException): ...

    def interrupt(_: Any) -> None:
        raise TimeUp

    given_one_job(cqueue_queue)
    monkeypatch.setattr(blocking_http.Connection, "read_all", once(blocking_http.Connection.read_all, interrupt))

    with Client(cqueue_queue.address) as client, pytest.raises(TimeUp):
        client.dequeue_many(5)

    [job] = cqueue_queue.list_jobs(queue="default").jobs
    assert (job.status, job.attempt) == ("QUEUED", 0)


def dequeue_keys(drive: Drive) -> list[list[str]]:
    """The parts of the `Dequeue-Key` of each request."""
    return [sent.headers["Dequeue-Key"].split(".") for sent in drive.sent]


def test_a_forked_process_does_not_return_the_jobs_of_its_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its dequeues have another name."""
    drive = Drive("a")
    drive.run(jobs.dequeue(), [Response(204, {"x-cqueue-index": "7"}, b"")])
    monkeypatch.setattr(per_process, "os", SimpleNamespace(getpid=lambda: 0))
    drive.run(jobs.dequeue(), [Response(204, {}, b"")])

    [first, second] = dequeue_keys(drive)
    assert first[0] != second[0]


def test_threads_can_dequeue_through_one_client(cqueue_queue: LocalQueue) -> None:
    """Each job is handed out once."""
    cqueue_queue.enqueue_many([{}] * 60)
    got: list[Job | None] = []
    with Client(cqueue_queue.address) as client:
        threads = [Thread(target=lambda: got.extend([client.dequeue() for _ in range(10)])) for _ in range(6)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    assert sorted(job.id for job in got if job) == list(range(1, 61))
    assert len({job.lease_token for job in got if job}) == 60
