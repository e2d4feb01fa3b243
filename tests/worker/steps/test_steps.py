"""`Context.step`, `sleep` and `wait_for`: a job goes on where it was, and waits without a worker."""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from multiprocessing.pool import ThreadPool
from pathlib import Path
from typing import Any

import pytest

from cqueue import Cancelled, Context, Suspended, Unavailable
from cqueue.client.models import Job
from cqueue.client.requests.request import Request
from cqueue.server.core.types import constants
from cqueue.testing import LocalQueue
from cqueue.worker.context import run_of
from cqueue.worker.engine import courier
from cqueue.worker.engine.watched_client import WatchedClient
from cqueue.worker.steps import stored_steps
from tests.harness.fixtures import StartCommand
from tests.worker.running import PATIENCE_S, eventually, running
from tests.worker.steps.running import DAY_S, Effects, run, worker_of


def unanswered(monkeypatch: pytest.MonkeyPatch, count: int, other: str = "") -> list[str]:
    """Let no node answer the first `count` requests to store steps, or to `other`; returns a list of all of them."""
    requests: list[str] = []
    run = WatchedClient.run

    async def run_later(client: WatchedClient, call: Request[Any]) -> Any:
        if call.target in {"/jobs/progress", other}:
            requests.append(call.target)
            if len(requests) <= count:
                raise Unavailable("no leader", code="no_leader")
        return await run(client, call)

    monkeypatch.setattr(WatchedClient, "run", run_later)
    monkeypatch.setattr(courier, "PAUSE_S", 0.01)
    return requests


@pytest.mark.parametrize("is_async", [False, True])
def test_a_job_with_steps_sleeps_and_waits_without_a_worker(q: LocalQueue, *, is_async: bool) -> None:
    """Each step runs once, and waiting costs no attempt."""
    effects = Effects()

    def handler(job: Job, context: Context) -> str:
        charge = context.step("charge", effects.add, "pay", result=job.payload)
        context.sleep("cooling-off", timedelta(days=3))
        if context.wait_for("approval", timeout=timedelta(days=14)):
            return context.step("ship", effects.add, "ship", charge)
        return "rejected"

    async def async_handler(job: Job, context: Context) -> str:
        charge = await context.step_async("charge", effects.add_async, "pay", result=job.payload)
        await context.sleep_async("cooling-off", 3 * DAY_S)
        if await context.wait_for_async("approval", timeout=14 * DAY_S):
            return await context.step_async("ship", effects.add_async, "ship", charge)
        return "rejected"

    worker = worker_of(q, async_handler if is_async else handler)
    first, second = q.enqueue_many([{"payload": payload, "max_attempts": 1} for payload in ("a", "b")])
    worker.run(until_empty=True)
    assert [(job.status, job.waiting_for, job.attempt) for job in q.iter_jobs()] == [
        ("SCHEDULED", "cooling-off", 0)
    ] * 2
    q.advance(3 * DAY_S)
    worker.run(until_empty=True)
    assert [job.waiting_for for job in q.iter_jobs()] == ["approval"] * 2
    q.answer(first.id, "approval", value=True)
    worker.run(until_empty=True)
    assert q.get(first.id).result == "a"
    q.advance(14 * DAY_S)
    worker.run(until_empty=True)
    assert q.get(second.id).result == "rejected"
    assert effects == ["pay", "pay", "ship"]


def test_a_retry_goes_on_after_the_last_step(q: LocalQueue) -> None:
    """The step that raised runs again; the others return what JSON made of their results."""
    effects, seen = Effects(), []

    def handler(job: Job, context: Context) -> None:
        seen.append(context.step("one", effects.add, "one", (1, {2: "three"})))
        seen.append(context.step("none", effects.add, "none"))
        context.step("two", flaky, job)

    def flaky(job: Job) -> None:
        effects.add("two")
        if job.attempt == 1:
            raise LookupError("try again")

    job = run(q, handler)
    (failed,) = job.errors
    assert (failed.error or "").endswith("LookupError: try again")
    assert "cqueue/worker" not in (failed.error or "")
    q.advance(3600)
    worker_of(q, handler).run(until_empty=True)
    assert q.get(job.id).status == "CONCLUDED"
    assert effects == ["one", "none", "two", "two"]
    assert seen == [[1, {"2": "three"}], None] * 2


@pytest.mark.parametrize("is_async", [False, True])
def test_an_attempt_ends_when_the_step_beside_a_failed_one_is_stored(q: LocalQueue, *, is_async: bool) -> None:
    """The step after that one does not begin."""
    effects, begun, failed = Effects(), threading.Event(), threading.Event()

    def send() -> None:
        begun.set()
        failed.wait(PATIENCE_S)
        eventually(lambda: run_of(contexts[0]).steps.flow.is_over)

    def update() -> None:
        begun.wait(PATIENCE_S)
        failed.set()
        raise ConnectionError

    def handler(_job: Job, context: Context) -> None:
        contexts.append(context)
        pool.submit(lambda: (context.step("mail", send), context.step("later", effects.add, "later")))
        context.step("crm", update)

    async def async_handler(_job: Job, context: Context) -> None:
        async def mails() -> None:
            await context.step_async("mail", asyncio.to_thread, send)
            await context.step_async("later", effects.add, "later")

        contexts.append(context)
        await asyncio.gather(mails(), context.step_async("crm", asyncio.to_thread, update))

    contexts: list[Context] = []
    with ThreadPoolExecutor(1) as pool:
        job = run(q, async_handler if is_async else handler)
    assert ([step.name for step in job.steps], len(job.errors), effects) == (["mail"], 1, [])


def test_a_plain_function_in_an_async_step_runs_once(q: LocalQueue) -> None:
    """Its result need not be awaitable."""
    effects = Effects()
    job = run(q, lambda _, context: context.step_async("charge", effects.add, "pay", 3))
    assert (job.result, effects) == (3, ["pay"])


@dataclass
class Receipt:
    """A result with fields that JSON has no types for."""

    amount: Decimal
    at: datetime
    file: Path
    counts: dict[int, bytes]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_returns_the_type_that_it_is_given(q: LocalQueue, *, is_async: bool) -> None:
    """At the first call of the handler, and at later ones. So does a wait."""
    receipt = Receipt(Decimal("19.90"), datetime(2026, 1, 2, tzinfo=UTC), Path("r.pdf"), {17: b"%PDF"})
    seen: list[Any] = []

    def handler(_job: Job, context: Context) -> None:
        seen.append(context.step_as("charge", Receipt, lambda: receipt))
        seen.extend([context.wait_for_as("late", Decimal, 0), context.wait_for_as("tip", Decimal)])

    async def async_handler(_job: Job, context: Context) -> None:
        seen.append(await context.step_as_async("charge", Receipt, lambda: receipt))
        seen.extend([await context.wait_for_as_async(name, Decimal, 0) for name in ("late", "tip")])

    q.answer(q.enqueue(), "tip", "0.10")
    worker_of(q, async_handler if is_async else handler).run(until_empty=True)
    assert seen == [receipt, receipt, None, Decimal("0.10")]


def test_a_value_that_does_not_fit_its_type_parks_the_job_and_stays(q: LocalQueue, wording) -> None:
    """Also if the handler catches the error, which would look like a failure of the step."""

    def handler(_job: Job, context: Context) -> None:
        with suppress(Exception):
            context.step_as("charge", int, str, "R-1")

    job = run(q, handler)
    assert (job.status, job.steps[0].value) == ("SCHEDULED", "R-1")
    assert job.parked.reason == wording


@pytest.mark.parametrize("is_async", [False, True])
def test_a_job_sleeps_until_a_time_unless_that_has_passed(q: LocalQueue, wording, *, is_async: bool) -> None:
    """A time without a time zone is refused."""
    refusals: set[str] = set()
    now = datetime.now(UTC)

    def handler(_job: Job, context: Context) -> None:
        with pytest.raises(ValueError) as raised:
            context.sleep_until("local", now.replace(tzinfo=None))
        refusals.add(str(raised.value))
        context.sleep_until("yesterday", now - timedelta(days=1))
        context.sleep_until("tomorrow", now + timedelta(days=1))

    async def async_handler(_job: Job, context: Context) -> None:
        await context.sleep_until_async("yesterday", now - timedelta(days=1))
        await context.sleep_until_async("tomorrow", now + timedelta(days=1))

    job = run(q, async_handler if is_async else handler)
    assert (job.waiting_for, round((job.run_at - now) / timedelta(hours=1))) == ("tomorrow", 24)
    assert is_async or sorted(refusals) == wording


def test_leaving_a_handler_cleans_up_and_passes_middleware(q: LocalQueue) -> None:
    """`except Exception` does not stop it. What was reported before arrives."""
    seen: list[str] = []

    def handler(_job: Job, context: Context) -> None:
        context.progress(40)
        context.log("now it waits")
        try:
            context.sleep("night", 3600)
        except Exception:  # noqa: BLE001 - as many programs do
            seen.append("caught")
        finally:
            seen.append("finally")

    worker = worker_of(q, handler)

    @worker.middleware
    def noted(_job: Job, _context: Context) -> Iterator[None]:
        try:
            yield
        except Suspended as error:
            seen.append(error.name)
            raise

    added = q.enqueue()
    worker.run(until_empty=True)
    assert seen == ["finally", "night"]
    job = q.get(added.id)
    assert (job.waiting_for, job.errors) == ("night", ())
    assert job.progress is not None
    assert job.progress.percent == 40
    assert [line.text for line in q.log(job.id).lines] == ["now it waits"]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_job_waits_even_if_its_handler_catches_everything(q: LocalQueue, *, is_async: bool) -> None:
    """Its result would be one of a job that has not ended."""

    def handler(_job: Job, context: Context) -> Any:
        with suppress(BaseException):
            return context.wait_for("approval")

    async def async_handler(_job: Job, context: Context) -> Any:
        waits = context.wait_for_async("approval"), context.wait_for_async("more")
        return await asyncio.gather(*waits, return_exceptions=True)

    job = run(q, async_handler if is_async else handler)
    assert (job.status, job.waiting_for) == ("SCHEDULED", "approval")


@pytest.mark.parametrize("is_async", [False, True])
def test_a_job_waits_for_the_first_of_several_names(q: LocalQueue, *, is_async: bool) -> None:
    """A later answer under another name does not change the outcome, and can be waited for."""
    names = ["paid", "withdrawn"]

    def handler(_job: Job, context: Context) -> Any:
        return context.wait_for_any(names, 0), context.wait_for_any(names), context.wait_for("paid")

    async def async_handler(_job: Job, context: Context) -> Any:
        waits = [await context.wait_for_any_async(names, seconds) for seconds in (0, None)]
        return *waits, await context.wait_for_async("paid")

    used = async_handler if is_async else handler
    job = run(q, used)
    q.answer(job, "withdrawn", 1)
    q.answer(job, "paid", 2)
    worker_of(q, used).run(until_empty=True)
    assert q.get(job).result == [None, ["withdrawn", 1], 2]


def test_waits_side_by_side_take_their_time_together(q: LocalQueue) -> None:
    """The shorter one ends first, and does not move the end of the longer one."""

    async def handler(_job: Job, context: Context) -> None:
        await asyncio.gather(context.sleep_async("long", 2 * DAY_S), context.sleep_async("short", DAY_S))

    job = run(q, handler)
    for waiting_for in ("short", "long"):
        assert q.get(job).waiting_for == waiting_for
        q.advance(DAY_S)
        worker_of(q, handler).run(until_empty=True)
    assert q.get(job).status == "CONCLUDED"


def test_a_job_can_wait_in_a_pool_of_multiprocessing(q: LocalQueue) -> None:
    """Its threads pass on nothing but an `Exception`."""

    def handler(_job: Job, context: Context) -> None:
        with ThreadPool(1) as pool:
            pool.map(context.wait_for, ["approval"])

    assert run(q, handler).waiting_for == "approval"


@pytest.mark.parametrize("is_async", [False, True])
def test_steps_can_run_side_by_side(q: LocalQueue, *, is_async: bool) -> None:
    """Those that have ended do not run again. A handler that waits beside them is left when they are done."""
    effects = Effects()

    def work(name: str) -> str:
        effects.append(name)
        if effects.count("1") < 2:  # the others are stored when it raises
            eventually(lambda: name != "1" or len(q.get(1).steps) == 2)
            assert name != "1"
        return name

    def handler(_job: Job, context: Context) -> Any:
        with ThreadPoolExecutor(4) as pool:
            done = pool.map(lambda name: context.step(name, work, name), "123")
            eventually(lambda: len(effects) > 2)
            waiting = pool.submit(context.wait_for, "answer")
            return [*done, waiting.result()]

    async def async_handler(_job: Job, context: Context) -> Any:
        waiting = context.wait_for_async("answer")
        return await asyncio.gather(
            waiting, *(context.step_async(name, asyncio.to_thread, work, name) for name in "123")
        )

    used = async_handler if is_async else handler
    job = run(q, used)
    q.advance(3600)
    worker_of(q, used).run(until_empty=True)
    assert q.get(job.id).waiting_for == "answer"
    q.answer(job.id, "answer", "yes")
    worker_of(q, used).run(until_empty=True)
    assert sorted(q.get(job.id).result) == ["1", "2", "3", "yes"]
    assert sorted(effects) == ["1", "1", "2", "3"]


def test_a_coroutine_in_a_blocking_step_is_not_retried(q: LocalQueue, wording) -> None:
    """It would only do the same again."""
    job = run(q, lambda _, context: context.step("nap", asyncio.sleep, 0))
    assert job.status == "DEAD"
    assert job.errors[0].error == wording


@pytest.mark.parametrize("times", [1, 2])
def test_a_step_that_is_interrupted_while_it_is_stored_does_not_run_again(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch, times: int
) -> None:
    """Nor do others that are stored with it, even if the handler does not wait for it. It may ask for it again."""
    effects, requests = Effects(), unanswered(monkeypatch, 20)

    async def handler(_job: Job, context: Context) -> Any:
        names = ("charge", "reserve")
        tasks = [asyncio.create_task(context.step_async(name, effects.add_async, name, 1)) for name in names]
        while len(requests) < 3:  # noqa: ASYNC110 - written by another thread
            await asyncio.sleep(0.001)
        for _ in range(times):
            tasks[0].cancel()
            await asyncio.sleep(0)
        with suppress(asyncio.CancelledError):
            await tasks[0]
        if times == 1:
            assert await context.step_async("charge", effects.add_async, "charge", 2) == 1
        return await tasks[1]

    job = run(q, handler)
    assert (job.result, sorted(effects)) == (1, ["charge", "reserve"])
    assert {step.name for step in job.steps} == {"charge", "reserve"}


@pytest.mark.parametrize("ends", ["before the worker", "with the worker", "after the worker"])
def test_no_handler_waits_for_ever_to_store_a_step(
    q: LocalQueue, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, ends: str
) -> None:
    """While no node answers, or after its worker has left it behind."""
    begun, go, ended = threading.Event(), threading.Event(), threading.Event()

    def work() -> None:
        begun.set()
        if ends == "after the worker":
            go.wait(PATIENCE_S)

    def handler(_job: Job, context: Context) -> None:
        try:
            context.step("charge", work)
        except Cancelled:
            ended.set()
            raise

    requests = unanswered(monkeypatch, 1_000_000, "/jobs/release" if ends == "with the worker" else "")
    q.enqueue()
    with running(worker_of(q, handler, grace_s=0, cleanup_s=0)):
        assert begun.wait(PATIENCE_S)
        eventually(lambda: requests or ends == "after the worker")
    go.set()
    assert ended.wait(PATIENCE_S)
    assert "job_failed" not in caplog.text


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_that_ends_in_a_cancelled_job_is_stored(q: LocalQueue, *, is_async: bool) -> None:
    """The handler ends with it."""
    begun = threading.Event()

    def work(context: Context) -> str:
        begun.set()
        context.cancelled.wait(PATIENCE_S)
        return "done"

    async def work_async(context: Context) -> str:
        try:
            return await asyncio.to_thread(work, context)
        except asyncio.CancelledError:
            return "done"

    def handler(_job: Job, context: Context) -> None:
        context.step("work", work, context)
        context.step("more", int)

    async def async_handler(_job: Job, context: Context) -> None:
        await context.step_async("work", work_async, context)
        await context.step_async("more", asyncio.sleep, 0)

    added = q.enqueue()
    with running(worker_of(q, async_handler if is_async else handler, lease_seconds=3)):
        begun.wait(PATIENCE_S)
        q.cancel(added)
        job = eventually(lambda: (job := q.get(added)).is_finished and job)
    assert (job.status, [(step.name, step.value) for step in job.steps]) == ("CANCELLED", [("work", "done")])


@pytest.mark.parametrize("kind", ["sync", "async"])
def test_a_step_that_ends_while_the_worker_stops_is_stored(
    q: LocalQueue, start_command: StartCommand, kind: str
) -> None:
    """In any process of it. The next worker goes on after it, at no cost of an attempt."""
    added = q.enqueue(type=kind, max_attempts=1)
    command = [sys.executable, "-m", "tests.worker.programs", "steps", q.address]
    worker = start_command(command)
    eventually(lambda: "begun" in worker.log)
    worker.send_signal(signal.SIGTERM)
    assert worker.wait() == 0
    job = q.get(added.id)
    assert (job.status, job.attempt, [step.value for step in job.steps]) == ("QUEUED", 0, ["stopping"])
    worker = start_command(command)
    eventually(lambda: q.get(added.id).waiting_for == "night")
    q.advance(3600)
    eventually(lambda: q.get(added.id).result == "stopping")
    assert "begun" not in worker.log
    assert worker.stop() == 0


def test_the_limits_are_those_of_the_queue() -> None:
    """The worker imports no part of the server."""
    assert stored_steps.STEPS_MAX == constants.STEPS_MAX
    assert stored_steps.NAME_CHARS_MAX == constants.STEP_CHARS_MAX
