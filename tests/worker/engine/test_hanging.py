"""Handlers that hang, block, suppress cancellation or stop their event loop do not stop other jobs."""

from __future__ import annotations

import asyncio
import decimal
import functools
import logging
import threading
from collections.abc import Callable
from contextvars import ContextVar
from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest

from cqueue import Context, Retry, Worker
from cqueue.client.models import Job
from cqueue.testing import LocalQueue
from cqueue.text.error_lines import last_line
from cqueue.worker.engine import time_limits
from tests.worker.running import eventually, running

PATIENCE_S = 60


@pytest.mark.parametrize("kind", ["thread", "catches its end"])
def test_a_hanging_handler_is_replaced(q: LocalQueue, ready_for_limit: threading.Event, kind: str, wording) -> None:
    """Its attempt fails after the grace period, and the next job runs while it still hangs. Its result is discarded."""
    go, told = threading.Event(), []
    worker = Worker(q.address, concurrency=1, prefetch=0, timeout_s=0.05, interrupt=False, grace_s=0, cleanup_s=0)

    async def catches(_job: Job, _context: Context) -> None:
        ready_for_limit.set()
        while not go.is_set():
            try:
                await asyncio.sleep(0.01)
            except asyncio.CancelledError:
                continue

    async def awaited(_job: Job, _context: Context) -> str:
        return "next"

    def waits(_job: Job, context: Context) -> str:
        ready_for_limit.set()
        told.append(context.cancelled.wait(PATIENCE_S) and context.reason)
        go.wait(PATIENCE_S)
        return "too late"

    hangs: dict[str, Callable[..., Any]] = {"thread": waits, "catches its end": catches}
    worker.job("hangs")(hangs[kind])
    worker.job("next", timeout_s=PATIENCE_S)((lambda _job, _context: "next") if kind == "thread" else awaited)
    hung = q.enqueue(type="hangs", max_attempts=1)
    with running(worker):
        eventually(lambda: q.get(hung.id).status == "DEAD")
        after = q.enqueue(type="next")
        eventually(lambda: q.get(after.id).result == "next")
        go.set()
    assert (last_line(q.get(hung.id).errors[0].error), q.get(hung.id).result) == (wording, None)
    assert told == (["timed_out"] if kind == "thread" else [])


@pytest.mark.parametrize("way", ["itself", "a task"])
@pytest.mark.realtime
def test_a_coroutine_that_blocks_the_event_loop_harms_no_other(q: LocalQueue, way: str) -> None:
    """Only its own attempt fails. The others wait, and share their connections as before."""
    go = threading.Event()
    worker = Worker(q.address, concurrency=2, prefetch=0, timeout_s=0.5, grace_s=0, cleanup_s=0)
    pool: list[asyncio.Queue[str]] = []

    @worker.job("query")
    async def query(_job: Job, _context: Context) -> str:
        if not pool:
            pool.append(asyncio.Queue())
            pool[0].put_nowait("connection")
        connection = await pool[0].get()
        await asyncio.sleep(0.1)
        pool[0].put_nowait(connection)
        return connection

    async def wait() -> None:
        go.wait(PATIENCE_S)

    @worker.job("blocks")
    async def blocks(_job: Job, _context: Context) -> None:
        await (wait() if way == "itself" else asyncio.create_task(wait()))

    kinds = ["query", "blocks", "query", "query", "query"]
    jobs = q.enqueue_many([{"type": kind, "max_attempts": 1} for kind in kinds])
    with running(worker):
        eventually(lambda: q.get(jobs[1].id).status == "DEAD")
        go.set()
        eventually(lambda: q.stats().jobs.get("CONCLUDED") == 4)
    assert "0.5 s" in (q.get(jobs[1].id).errors[0].error or "")


def test_a_worker_ends_if_a_handler_blocks_its_event_loop_for_good(
    q: LocalQueue, ready_for_limit: threading.Event, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """It says so, and gives the other jobs back."""
    monkeypatch.setattr(time_limits, "BLOCKED_S_MAX", 0.1)
    go = threading.Event()
    worker = Worker(q.address, timeout_s=0.1, grace_s=0, cleanup_s=0)

    @worker.job("waits", timeout_s=PATIENCE_S)
    async def waits(_job: Job, _context: Context) -> None:
        await asyncio.Event().wait()

    @worker.job("blocks")
    async def blocks(_job: Job, _context: Context) -> None:
        ready_for_limit.set()
        go.wait(PATIENCE_S)

    waiting, _ = q.enqueue_many([{"type": "waits"}, {"type": "blocks", "max_attempts": 1}])
    with pytest.raises(RuntimeError) as raised:
        worker.run()
    assert str(raised.value) == wording
    assert (q.get(waiting.id).status, q.get(waiting.id).attempt) == ("QUEUED", 0)
    go.set()


@pytest.mark.parametrize("is_async", [False, True])
def test_an_attempt_ends_although_it_cannot_be_logged(
    q: LocalQueue, capsys: pytest.CaptureFixture[str], *, is_async: bool
) -> None:
    """A filter of the program fails, such as one that expects an attribute in each record."""

    def fails(_job: Job, _context: Context) -> None:
        raise LookupError("no such receipt")

    async def fails_later(job: Job, context: Context) -> None:
        fails(job, context)

    def expects(record: logging.LogRecord) -> bool:
        return bool(record.request_id)  # type: ignore[attr-defined] # as said

    worker = Worker(q.address, concurrency=1)
    worker.job()(fails_later if is_async else fails)
    jobs = q.enqueue_many([{"max_attempts": 1}] * 2)
    logger = logging.getLogger("cqueue.worker.executors")
    logger.addFilter(expects)
    try:
        worker.run(until_empty=True)
    finally:
        logger.removeFilter(expects)
    assert [(q.get(job.id).errors[0].error or "").splitlines()[-1] for job in jobs] == [
        "LookupError: no such receipt"
    ] * 2
    assert "AttributeError: 'LogRecord'" in capsys.readouterr().err


@pytest.mark.parametrize("is_async", [False, True])
def test_what_a_handler_sets_in_its_context_ends_with_it(q: LocalQueue, *, is_async: bool) -> None:
    """Such as the tenant, or the precision of decimals."""
    tenant: ContextVar[str] = ContextVar("tenant", default="none")

    def handler(job: Job, _context: Context) -> list[Any]:
        before = [tenant.get(), decimal.getcontext().prec]
        tenant.set(f"shop {job.payload}")
        decimal.getcontext().prec = 3
        return before

    async def awaited(job: Job, context: Context) -> list[Any]:
        return handler(job, context)

    worker = Worker(q.address, concurrency=1)
    worker.job()(awaited if is_async else handler)
    jobs = q.enqueue_many([{"payload": number} for number in range(2)])
    worker.run(until_empty=True)
    assert [q.get(job.id).result for job in jobs] == [["none", 28]] * 2


def test_an_exit_in_a_task_of_a_handler_fails_only_its_attempt(q: LocalQueue) -> None:
    """It stops the event loop of all handlers, which is restarted."""

    async def tool() -> None:
        await asyncio.sleep(0)
        raise SystemExit(2)

    worker = Worker(q.address)

    @worker.job("tool")
    async def run_tool(_job: Job, _context: Context) -> None:
        await asyncio.wait_for(tool(), PATIENCE_S)

    @worker.job("good")
    async def good(_job: Job, _context: Context) -> str:
        return "done"

    first, second = q.enqueue_many([{"type": "tool", "max_attempts": 1}, {"type": "good"}])
    worker.run(until_empty=True)
    third = q.enqueue(type="good")
    worker.run(until_empty=True)
    assert q.get(first.id).status == "DEAD"
    assert [q.get(job.id).result for job in (second, third)] == ["done", "done"]


def test_errors_that_cannot_be_reported_as_they_are_fail_only_their_attempt(q: LocalQueue) -> None:
    """Fractions of seconds, and exceptions that cannot be shown."""

    class Odd(Exception):
        def __str__(self) -> str:
            raise RuntimeError("no text")

    worker = Worker(q.address)

    @worker.job("fraction")
    def fraction(_job: Job, _context: Context) -> None:
        raise Retry("later", in_seconds=Fraction(7201, 2))  # type: ignore[arg-type] # no type checker lets it pass

    @worker.job("odd")
    def odd(_job: Job, _context: Context) -> None:
        raise Odd

    @worker.job("later")
    def later(_job: Job, _context: Context) -> None:
        error = Retry("later")
        error.in_seconds = "soon"  # type: ignore[assignment] # as above
        raise error

    added = q.enqueue_many([{"type": kind, "backoff": {"seconds": 3600}} for kind in ("fraction", "odd", "later")])
    worker.run(until_empty=True)
    assert [q.get(job.id).status for job in added] == ["SCHEDULED"] * 3


def test_results_similar_to_json_are_converted(q: LocalQueue) -> None:
    """Paths, and objects like those of NumPy and pydantic."""

    class Array:
        def tolist(self) -> list[int]:
            return [1, 2]

    class Model:
        def model_dump(self, mode: str) -> dict[str, str]:
            return {"mode": mode}

    worker = Worker(q.address)
    worker.job()(lambda _job, _context: [Path("/a"), Array(), Model()])
    added = q.enqueue()
    worker.run(until_empty=True)
    assert q.get(added.id).result == ["/a", [1, 2], {"mode": "json"}]


def test_handlers_can_be_registered_in_several_ways(q: LocalQueue, wording) -> None:
    """Without parentheses, below other decorators, and as callable objects."""

    def plain(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def wrapper(*arguments: Any) -> Any:
            return function(*arguments)

        return wrapper

    class Sender:
        async def __call__(self, _job: Job, _context: Context) -> str:
            return "object"

    worker = Worker(q.address, queue="mail")

    @worker.job
    def others(_job: Job, _context: Context) -> str:
        return "others"

    @worker.job("wrapped")
    @plain
    async def wrapped(_job: Job, _context: Context) -> str:
        return await asyncio.sleep(0, "wrapped")

    worker.job("object")(Sender())
    jobs = q.enqueue_many([{"queue": "mail", "type": kind} for kind in ("others", "wrapped", "object")])
    worker.run(until_empty=True)
    assert [q.get(job.id).result for job in jobs] == ["others", "wrapped", "object"]
    with pytest.raises(ValueError) as raised:
        Worker(queue="a", queues=["b"])
    assert str(raised.value) == wording


def test_a_failed_attempt_is_logged_with_its_traceback(q: LocalQueue, caplog: pytest.LogCaptureFixture) -> None:
    """And with the id of the job."""
    worker = Worker(q.address)

    @worker.job()
    def handler(_job: Job, _context: Context) -> None:
        raise LookupError("no such receipt")

    added = q.enqueue(max_attempts=1)
    worker.run(until_empty=True)
    assert f"job_failed id={added.id} " in caplog.text
    assert "Traceback" in caplog.text
    assert "LookupError: no such receipt" in caplog.text
