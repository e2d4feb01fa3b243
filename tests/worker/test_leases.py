"""Leases: extended while handlers run; handlers are notified of cancellations, time limits and lost leases."""

from __future__ import annotations

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from cqueue import Cancelled, Context, Worker
from cqueue.client.models import Event, Job
from cqueue.testing import LocalQueue
from cqueue.worker.keeper_process import KeeperProcess
from tests.worker.running import eventually, running

LEASE_S = 3
"""A worker extends such a lease about once a second, and learns of a cancellation then."""
PATIENCE_S = 60
LOST_S = 55
"""After that a lease is over, and a wait of 60 s is not."""


def events_of(q: LocalQueue, kind: str, count: int, after: str = "0.0") -> list[Event]:
    """The first `count` events of a kind after a position."""
    found = []
    for event in q.events(after=after):
        if event.event == kind:
            found.append(event)
            if len(found) == count:
                return found
    raise AssertionError("events ended")


@pytest.mark.realtime
def test_leases_are_extended_while_handlers_run(q: LocalQueue) -> None:
    """In one request for all that are due; the attempt is still the first."""
    go = threading.Event()
    worker = Worker(q.address, lease_seconds=LEASE_S, concurrency=10, prefetch=10)
    worker.job()(lambda _job, _context: go.wait(PATIENCE_S))
    q.enqueue_many([{} for _ in range(20)])
    with running(worker):
        extended = events_of(q, "extend", 60)
        go.set()
        eventually(lambda: q.stats().jobs["CONCLUDED"] == 20)
    assert all(event.attempt == 1 for event in extended)
    places = [event.place.partition(".")[0] for event in extended]
    assert len(set(places)) == 3, "those that wait in the worker are held as those that run"


def test_no_job_is_taken_before_its_lease_can_be_extended(q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    """A short lease could expire while the lease keeper starts on a busy machine, or with a long module path."""
    monkeypatch.setattr(sys, "path", [*sys.path, *(f"/external/{number:0100}" for number in range(1_000))])
    keeper = KeeperProcess(1, LEASE_S, {"nodes": [q.address]}, None, is_replaceable=False)
    assert keeper.held.flags[2] == 0
    asyncio.run(keeper.ready())
    assert keeper.held.flags[2] == 1
    keeper.close()


def test_progress_is_reported_and_the_latest_report_counts(q: LocalQueue) -> None:
    """The handler does not wait for it."""
    told = threading.Event()
    worker = Worker(q.address)

    @worker.job()
    def handler(_job: Job, context: Context) -> None:
        context.progress(10, "begun")
        context.progress(note="half \ud800")
        context.progress(percent=50)
        told.wait(PATIENCE_S)

    added = q.enqueue()
    with running(worker):
        eventually(lambda: (progress := q.get(added.id).progress) and progress.percent == 50)
        told.set()
        eventually(lambda: q.get(added.id).is_finished)


@pytest.mark.parametrize("way", ["event", "exception", "swallowed"])
@pytest.mark.usefixtures("still_clock")
def test_a_handler_can_notice_a_cancellation(q: LocalQueue, way: str) -> None:
    """By the event or by `check`; if it ignores both, its result is stored with the cancelled job."""
    begun = threading.Event()
    seen: list[Any] = []
    worker = Worker(q.address, lease_seconds=LEASE_S)

    @worker.job()
    def handler(_job: Job, context: Context) -> str:
        begun.set()
        assert context.cancelled.wait(PATIENCE_S)
        seen.append((context.reason, context.lease_lost))
        if way == "exception":
            context.check()
        elif way == "swallowed":
            with pytest.raises(Cancelled):
                context.progress(1)
        return "result"

    added = q.enqueue()
    with running(worker):
        begun.wait(PATIENCE_S)
        q.cancel(added.id)
        job = eventually(lambda: (job := q.get(added.id)).is_finished and job)
    assert (job.status, job.result) == ("CANCELLED", None if way == "exception" else "result")
    assert job.errors == ()
    assert seen == [("cancelled", False)]


@pytest.mark.usefixtures("still_clock")
def test_a_cancelled_async_handler_gets_an_exception(q: LocalQueue) -> None:
    """At its next `await`; its cleanup is waited for."""
    begun = threading.Event()
    seen: list[str] = []
    worker = Worker(q.address, lease_seconds=LEASE_S)

    @worker.job()
    async def handler(_job: Job, context: Context) -> None:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            seen.append(str(context.reason))

    added = q.enqueue()
    with running(worker):
        begun.wait(PATIENCE_S)
        q.cancel(added.id)
        job = eventually(lambda: (job := q.get(added.id)).is_finished and job)
    assert job.status == "CANCELLED"
    assert seen == ["cancelled"]


@pytest.mark.usefixtures("still_clock")
def test_a_job_cancelled_while_prefetched_does_not_start(q: LocalQueue) -> None:
    """The worker releases it."""
    go, ran = threading.Event(), []
    worker = Worker(q.address, lease_seconds=LEASE_S, concurrency=1, prefetch=1)

    @worker.job()
    def handler(job: Job, _context: Context) -> None:
        ran.append(job.id)
        go.wait(PATIENCE_S)

    first, second = q.enqueue_many([{}, {}])
    with running(worker):
        eventually(lambda: q.get(second.id).status == "IN_PROGRESS")
        q.cancel(second.id)
        # The second extension is sent after the response to the first one, which reports the cancel request.
        events = events_of(q, "extend", 4, f"{q.index}.0")
        go.set()
        eventually(lambda: q.get(second.id).status == "CANCELLED")
    assert ran == [first.id]
    assert {event.id for event in events} == {first.id, second.id}


def given_lost(q: LocalQueue, begun: threading.Event) -> Job:
    """A job whose lease expires while its handler runs, and which another consumer then leases."""
    added = q.enqueue()
    begun.wait(PATIENCE_S)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(q.dequeue, lease_seconds=86_400, wait=60)
        eventually(lambda: q.cluster().consumers_waiting)
        q.advance(LOST_S)
        other = waiting.result(PATIENCE_S)
    assert other is not None
    assert other.id == added.id
    return other


@pytest.mark.usefixtures("still_clock")
def test_the_result_of_a_handler_that_lost_its_lease_is_discarded(q: LocalQueue) -> None:
    """The handler is notified, and the other consumer's result is stored."""
    begun, lost, over = threading.Event(), threading.Event(), threading.Event()
    worker = Worker(q.address, lease_seconds=LEASE_S, concurrency=1, prefetch=0)

    @worker.job()
    def handler(_job: Job, context: Context) -> str:
        begun.set()
        context.cancelled.wait(PATIENCE_S)
        if context.lease_lost:
            lost.set()
        over.wait(PATIENCE_S)
        return "mine"

    with running(worker):
        other = given_lost(q, begun)
        assert lost.wait(PATIENCE_S)
        over.set()
        q.conclude(other, result="theirs")
    job = q.get(other.id)
    assert (job.result, job.attempt) == ("theirs", 2)
    tokens = [change.lease_token for change in q.history(job.id).changes if change.event == "hand_out"]
    assert tokens == sorted(tokens)


@pytest.mark.usefixtures("still_clock")
def test_an_async_handler_that_lost_the_lease_is_cancelled(q: LocalQueue) -> None:
    """The next job can run."""
    begun, lost = threading.Event(), threading.Event()
    worker = Worker(q.address, lease_seconds=LEASE_S, concurrency=1, prefetch=0)

    @worker.job()
    async def handler(job: Job, context: Context) -> str:
        if job.payload == "next":
            return "next"
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            if context.lease_lost:
                lost.set()

    with running(worker):
        given_lost(q, begun)
        assert lost.wait(PATIENCE_S)
        added = q.enqueue("next")
        eventually(lambda: q.get(added.id).result == "next")


def test_an_outcome_reported_too_late_changes_nothing(q: LocalQueue) -> None:
    """The queue refuses it, and the worker continues."""
    begun, go = threading.Event(), threading.Event()
    worker = Worker(q.address, lease_seconds=LOST_S, concurrency=1, prefetch=0)

    @worker.job()
    def handler(job: Job, _context: Context) -> Any:
        begun.set()
        go.wait(PATIENCE_S)
        return job.payload or "late"

    with running(worker):
        other = given_lost(q, begun)
        go.set()
        after = q.enqueue("after")
        eventually(lambda: q.get(after.id).result == "after")
        q.conclude(other, result="in time")
    assert q.get(other.id).result == "in time"


def test_a_timeout_cancels_an_async_handler(q: LocalQueue) -> None:
    """The attempt fails; the limit of the type overrides the worker's."""
    worker = Worker(q.address, timeout_s=3600)
    seen: list[Any] = []

    @worker.job("short", timeout_s=0.05)
    async def short(_job: Job, context: Context) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            seen.append(context.reason)

    @worker.job("long")
    async def awaited(_job: Job, _context: Context) -> str:
        return await asyncio.sleep(0.1, "in time")

    first, second = q.enqueue_many([{"type": "short", "max_attempts": 1}, {"type": "long"}])
    worker.run(until_empty=True)
    job = q.get(first.id)
    assert (job.status, job.errors[0].error) == ("DEAD", "timed out after 0.05 s")
    assert seen == ["timed_out"]
    assert q.get(second.id).result == "in time"


@pytest.mark.realtime
def test_a_blocking_async_handler_keeps_its_lease(q: LocalQueue) -> None:
    """Leases are extended by another process."""
    worker = Worker(q.address, lease_seconds=1)

    @worker.job()
    async def handler(_job: Job, _context: Context) -> None:
        events_of(q, "extend", 1)

    added = q.enqueue()
    with running(worker):
        eventually(lambda: q.get(added.id).is_finished)
    assert q.get(added.id).status == "CONCLUDED"


def test_a_single_outcome_is_reported_at_once(q: LocalQueue) -> None:
    """While other jobs are still running."""
    go = threading.Event()
    worker = Worker(q.address, concurrency=2, lease_seconds=86_400)

    @worker.job()
    def handler(job: Job, _context: Context) -> None:
        if job.payload == "long":
            go.wait(PATIENCE_S)

    _, short = q.enqueue_many([{"payload": "long"}, {"payload": "short"}])
    with running(worker):
        eventually(lambda: q.get(short.id).status == "CONCLUDED")
        go.set()
