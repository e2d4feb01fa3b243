"""How a worker takes jobs: in the request that reports the last ones, and as many ahead as it needs."""

from __future__ import annotations

import asyncio
import re
import threading
import time
from typing import TYPE_CHECKING, Any

import msgspec

from cqueue import Context, Job, Retry, Worker
from cqueue.client.request import Request
from cqueue.testing import LocalQueue
from cqueue.web.schemas import settle
from cqueue.worker.engine import AHEAD_JOBS_MAX, Prefetch
from cqueue.worker.watched_client import WatchedClient
from tests.worker.running import END_S, eventually, running

if TYPE_CHECKING:
    import pytest

JOBS = 30


def requests_of(q: LocalQueue) -> dict[tuple[str, str], int]:
    """How many requests the node has answered, by path and status."""
    text = q.run(Request("GET", "/metrics", bytes.decode))
    found = re.findall(
        r'^cqueue_http_requests_total{route="(.+)",method="POST",code="(\d+)"} (\d+)$', text, re.MULTILINE
    )
    return {(path, status): int(count) for path, status, count in found}


def given_worker(q: LocalQueue, **options: Any) -> tuple[Worker, list[Any]]:
    """A worker that runs one job at a time, and the payloads that it has seen."""
    worker, seen = Worker(q.address, concurrency=1, prefetch=0, **options), []
    worker.job(lambda job, _context: seen.append(job.payload))
    return worker, seen


def test_a_busy_worker_needs_one_request_for_each_job(q: LocalQueue) -> None:
    """Only the first and the last dequeue are requests of their own, and a few on a busy machine."""
    q.enqueue_many([{"payload": number} for number in range(JOBS)])
    worker, seen = given_worker(q)
    worker.run(until_empty=True)
    assert seen == list(range(JOBS))
    assert q.stats().jobs["CONCLUDED"] == JOBS
    answered = requests_of(q)
    assert answered["/jobs/conclude", "200"] == JOBS
    assert answered["/jobs/dequeue", "200"] <= JOBS / 2


def test_an_older_node_gets_separate_requests(q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    """After its first refusal of the field `next`, for the rest of the run."""
    verb = settle.VERBS["conclude"]
    monkeypatch.setattr(verb, "takes_next", False)
    monkeypatch.setattr(verb, "_many", msgspec.json.Decoder(settle._many(settle.ManyBody, settle.ConcludeBody)))
    q.enqueue_many([{"payload": number} for number in range(JOBS)])
    worker, seen = given_worker(q)
    worker.run(until_empty=True)
    assert seen == list(range(JOBS))
    assert q.stats().jobs["CONCLUDED"] == JOBS
    answered = requests_of(q)
    assert answered["/jobs/conclude", "200"] == JOBS
    assert answered["/jobs/conclude", "422"] == 1


def test_a_worker_looks_again_after_a_job_returned_during_its_last_look(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The answer that there is none may come late, as from another cluster."""
    run = WatchedClient.run

    async def run_slowly(client: WatchedClient, call: Request[Any]) -> Any:
        result = await run(client, call)
        if result == []:
            await asyncio.sleep(0.2)
        return result

    monkeypatch.setattr(WatchedClient, "run", run_slowly)
    q.enqueue(max_attempts=3)
    worker = Worker(q.address)

    @worker.job
    def fail(_job: Job, _context: Context) -> None:
        raise Retry(in_seconds=0)

    worker.run(until_empty=True)
    assert q.get(1).status == "DEAD"


def test_a_job_that_arrives_with_a_report_after_the_stop_is_released(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It has used no attempt."""
    is_handed_out, is_stopping, run = threading.Event(), threading.Event(), WatchedClient.run

    async def run_until_stopped(client: WatchedClient, call: Request[Any]) -> Any:
        result = await run(client, call)
        if b'"next":' in (call.body or b""):
            is_handed_out.set()
            await asyncio.to_thread(is_stopping.wait)
        return result

    monkeypatch.setattr(WatchedClient, "run", run_until_stopped)
    q.enqueue_many([{}, {}])
    worker, seen = given_worker(q)
    with running(worker):
        assert is_handed_out.wait(END_S)
        assert q.get(2).status == "IN_PROGRESS"
        worker.stop()
        is_stopping.set()
    assert seen == [None]
    assert [(job.status, job.attempt) for job in q.iter_jobs()] == [("CONCLUDED", 1), ("QUEUED", 0)]


def test_a_report_does_not_wait_for_the_next_job(q: LocalQueue) -> None:
    """The job is concluded while the queue is empty, and a later one is taken."""
    worker, seen = given_worker(q)
    with running(worker):
        for number in range(3):
            added = q.enqueue(number)
            eventually(lambda added=added: q.get(added).status == "CONCLUDED")
    assert seen == [0, 1, 2]


def test_slow_jobs_are_not_prefetched() -> None:
    """None before the first one has ended, nor at four jobs per second."""
    pace = Prefetch(100.0)
    assert pace.ahead(100.0) == 0
    pace.ended(3)
    assert pace.ahead(101.0) == 0
    pace.ended(8)
    assert pace.ahead(102.0) == 2


def test_fast_jobs_are_prefetched_up_to_a_limit() -> None:
    """As many as finish in a quarter of a second."""
    pace = Prefetch(0.0)
    pace.ended(100)
    assert pace.ahead(0.04) == 0, "too short to tell"
    assert pace.ahead(0.1) == 250
    assert pace.ahead(0.1) == 250
    pace.ended(10**6)
    assert pace.ahead(0.2) == AHEAD_JOBS_MAX


def test_the_rate_before_a_pause_is_forgotten() -> None:
    """It is measured again after a long wait for jobs."""
    pace = Prefetch(0.0)
    pace.ended(1_000)
    assert pace.ahead(1.0) == 250
    assert pace.ahead(21.0) == 0


def test_a_coroutine_does_not_begin_after_its_deadline_if_another_blocks_the_event_loop(q: LocalQueue) -> None:
    """The worker has made the tasks of both jobs before the first one blocks."""
    worker, begun = Worker(q.address, concurrency=2), []

    @worker.job("mail")
    async def block(job: Job, _context: Context) -> None:
        begun.append(job.id)
        time.sleep(1.1)  # noqa: ASYNC251 - the fault of a handler that this test is about

    q.enqueue_many([{"type": "mail"}, {"type": "mail", "expires_in_seconds": 1}])
    worker.run(until_empty=True)
    eventually(lambda: q.get(2).status == "EXPIRED")
    assert begun == [1]
