"""Leases: extended while handlers run; handlers are notified of cancellations, time limits and lost leases."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from cqueue import Context, Worker
from cqueue.client.models import Event, Job
from cqueue.testing import LocalQueue
from cqueue.text.error_lines import last_line
from cqueue.worker.context import run_of
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.engine.executors import Executors
from cqueue.worker.engine.keeper_process import KeeperProcess
from cqueue.worker.plan import Plan
from cqueue.worker.processes import held_jobs
from cqueue.worker.settings import Settings
from tests.worker.running import PATIENCE_S, eventually, running

LEASE_S = 3
"""A worker extends such a lease about once a second, and learns of a cancellation then."""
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


def test_no_job_is_taken_before_its_lease_can_be_extended(q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    """A short lease could expire while the lease keeper starts on a busy machine, or with a long module path."""
    monkeypatch.setattr(sys, "path", [*sys.path, *(f"/external/{number:0100}" for number in range(1_000))])
    keeper = KeeperProcess(Plan({}, Settings(lease_seconds=LEASE_S)), held_jobs.create(1), {"nodes": [q.address]}, None)
    assert keeper.held.flags[2] == 0
    asyncio.run(keeper.ready())
    assert keeper.held.flags[2] == 1
    keeper.close()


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


@pytest.mark.parametrize(
    "look",
    [
        lambda context: context.reason,
        lambda context: context.lease_lost,
        lambda context: context.cancelled.is_set(),
        lambda context: context.cancelled.wait(0),
    ],
)
def test_a_doubt_about_a_lease_is_withdrawn_unless_the_handler_has_seen_it(look: Callable[[Context], Any]) -> None:
    """In whichever way the handler looks. Looking before or after the doubt does not count."""
    context = Context()
    assert not look(context)
    run_of(context).doubt_lease(is_in_doubt=True)
    run_of(context).doubt_lease(is_in_doubt=False)
    assert (bool(look(context)), run_of(context).has_seen_doubt) == (False, False)
    run_of(context).doubt_lease(is_in_doubt=True)
    assert look(context)
    run_of(context).doubt_lease(is_in_doubt=False)
    assert (bool(look(context)), run_of(context).has_seen_doubt) == (True, True)


def test_a_prefetched_job_is_stopped_before_the_handler_whose_thread_it_would_take(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the prefetched job can begin in between, although it is cancelled or its lease is in doubt."""
    stopped: list[int] = []
    interrupt = Executors.interrupt

    def record(executors: Executors, attempt: Attempt, reason: Any) -> None:
        stopped.append(attempt.job.id)
        interrupt(executors, attempt, reason)

    monkeypatch.setattr(Executors, "interrupt", record)
    first, second = (each.id for each in q.enqueue_many([{}, {}]))
    worker = Worker(q.address, concurrency=1, prefetch=1)
    begun: list[int] = []

    @worker.job
    def cancel_both(job: Job, context: Context) -> None:
        begun.append(job.id)
        q.cancel_many([first, second])
        context.cancelled.wait()

    worker.run(until_empty=True)
    assert (stopped[0], begun) == (second, [first])


def test_a_timeout_cancels_an_async_handler(q: LocalQueue, ready_for_limit: threading.Event, wording) -> None:
    """The attempt fails; the limit of the type overrides the worker's."""
    worker = Worker(q.address, timeout_s=3600)
    seen: list[Any] = []

    @worker.job("short", timeout_s=0.05)
    async def short(_job: Job, context: Context) -> None:
        try:
            ready_for_limit.set()
            await asyncio.Event().wait()
        finally:
            seen.append(context.reason)

    @worker.job("long")
    async def awaited(_job: Job, _context: Context) -> str:
        return await asyncio.sleep(0.1, "in time")

    first, second = q.enqueue_many([{"type": "short", "max_attempts": 1}, {"type": "long"}])
    worker.run(until_empty=True)
    job = q.get(first.id)
    assert (job.status, last_line(job.errors[0].error)) == ("DEAD", wording)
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
