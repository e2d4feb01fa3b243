"""The option `interrupt`, with which a time limit stops a plain function."""

import asyncio
import logging
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from multiprocessing.pool import ThreadPool

import pytest

from cqueue import App, Cancelled, Context, Job, Worker
from cqueue.testing import LocalQueue
from cqueue.text.error_lines import last_line
from cqueue.worker.context import run_of
from cqueue.worker.engine.batches import BatchContext
from cqueue.worker.engine.interrupts import interruptible
from cqueue.worker.plan import Batching, Entry
from tests.worker.engine.installed import library
from tests.worker.running import eventually, running

LONG_S = 600


def spin(begun: threading.Event) -> None:
    """Run Python code for long, without a look at the context."""
    begun.set()
    for _ in range(100 * LONG_S):
        time.sleep(0.01)


def test_a_time_limit_raises_inside_the_function(q: LocalQueue, ready_for_limit: threading.Event, wording) -> None:
    """The attempt fails after the cleanup, even if the function returns. The thread's next job is not affected."""
    worker, seen = Worker(q.address, concurrency=1, cleanup_s=LONG_S), []

    @worker.job("slow", timeout_s=timedelta(milliseconds=50), interrupt=True)
    def slow(job: Job, context: Context) -> str:
        try:
            spin(ready_for_limit)
        except Cancelled:
            seen.append((context.reason, q.get(job).status))
        return "half done"

    worker.job("next")(lambda _job, _context: "done")
    first, second = q.enqueue_many([{"type": "slow", "max_attempts": 1}, {"type": "next"}])
    q.run_due(worker)
    assert seen == [("timed_out", "IN_PROGRESS")]
    assert (last_line(q.get(first).errors[0].error), q.get(first).result) == (wording, None)
    assert q.result(second) == "done"


def test_the_function_of_a_batch_is_interrupted(q: LocalQueue, ready_for_limit: threading.Event, wording) -> None:
    """Here by the setting of the worker. `final` includes the exception, so there is no retry."""
    app = App()

    @app.task(batch=2, wait_s=0.01, timeout_s=0.04, final=Exception)
    def slow(items: list[int]) -> None:
        try:
            spin(ready_for_limit)
        finally:
            ended.append(items)

    ended: list[list[int]] = []
    handle = slow.enqueue(1)
    q.run_due(app.worker(interrupt=True, cleanup_s=LONG_S))
    assert handle.status() == "DEAD"
    assert (last_line(handle.job().errors[0].error), ended) == (wording, [[1]])


def test_a_function_that_finishes_late_is_logged(
    q: LocalQueue, ready_for_limit: threading.Event, caplog: pytest.LogCaptureFixture
) -> None:
    """With the name of the option."""
    worker = Worker(q.address, timeout_s=0.05, interrupt=False)

    @worker.job
    def late(_job: Job, context: Context) -> None:
        ready_for_limit.set()
        context.cancelled.wait(LONG_S)

    q.enqueue(max_attempts=1)
    with running(worker):
        eventually(lambda: "handler_finished_late" in caplog.text)
    assert "interrupt=False" in caplog.text


def test_with_always_a_cancel_raises_inside_a_function_without_a_time_limit(q: LocalQueue) -> None:
    worker, begun = Worker(q.address, interrupt="always", grace_s=LONG_S), threading.Event()
    worker.job(lambda _job, _context: spin(begun))
    job = q.enqueue()
    with running(worker):
        eventually(begun.is_set)
        q.cancel(job)
        eventually(lambda: q.get(job).status == "CANCELLED")


def test_a_misspelt_always_is_refused(wording) -> None:
    with pytest.raises(ValueError) as raised:
        App().task(interrupt="allways")(spin)
    assert str(raised.value) == wording


@pytest.mark.parametrize("is_async", [False, True])
def test_a_job_is_held_until_its_handler_has_ended_and_other_jobs_get_the_slot(
    q: LocalQueue, ready_for_limit: threading.Event, caplog: pytest.LogCaptureFixture, *, is_async: bool
) -> None:
    worker, go = Worker(q.address, concurrency=1, grace_s=LONG_S, cleanup_s=0), threading.Event()

    def slow(_job: Job, _context: Context) -> None:
        ready_for_limit.set()
        go.wait(LONG_S)

    async def slow_in_thread(job: Job, context: Context) -> None:
        await asyncio.to_thread(slow, job, context)

    worker.job("slow", timeout_s=0.05)(slow_in_thread if is_async else slow)
    worker.job("next")(lambda _job, _context: "done")
    first, second = q.enqueue_many([{"type": "slow", "max_attempts": 1}, {"type": "next"}])
    with running(worker):
        eventually(lambda: "handler_hangs" in caplog.text)
        assert (q.result(second), q.get(first).status) == ("done", "IN_PROGRESS")
        go.set()
        eventually(lambda: q.get(first).status == "DEAD")
    assert last_line(q.get(first).errors[0].error).endswith("0.05 s")
    assert caplog.text.count("job_failed") == 1


def test_a_step_that_finishes_after_the_time_limit_is_stored_and_not_repeated(q, ready_for_limit) -> None:
    worker, charges = Worker(q.address, timeout_s=0.05, interrupt=False, grace_s=LONG_S), []

    def charge(context: Context) -> None:
        ready_for_limit.set()
        charges.append(context.cancelled.wait(LONG_S))
        ready_for_limit.clear()

    worker.job(lambda _job, context: context.step("charge", charge, context))
    job = q.enqueue(backoff={"seconds": 0})
    q.run_due(worker)
    assert (q.get(job).status, charges) == ("CONCLUDED", [True])


def test_an_interrupt_waits_until_the_function_has_left_logging(q, ready_for_limit, caplog) -> None:
    """An exception there is swallowed, or leaves the lock of the log taken."""
    worker, written = Worker(q.address, timeout_s=0.05, interrupt=True, cleanup_s=0, grace_s=LONG_S), []

    class Slow(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            ready_for_limit.set()
            eventually(lambda: "handler_hangs" in caplog.text)
            written.append(record.msg)

    @worker.job
    def logs(_job: Job, _context: Context) -> None:
        Slow().handle(logging.makeLogRecord({"msg": "line"}))
        spin(ready_for_limit)

    job = q.enqueue(max_attempts=1)
    q.run_due(worker)
    assert (written, q.get(job).status) == (["line"], "DEAD")


@pytest.mark.parametrize("part", ["thread", "pool", "step", "submit", "wrap_future", "shared Pool", "own Pool"])
def test_a_cancelled_job_is_held_while_a_part_of_its_handler_runs(q, part) -> None:
    worker, has_left, seen = Worker(q.address, interrupt=False, grace_s=LONG_S), threading.Event(), []
    worker.job("other")(lambda _job, _context: None)

    def outlive(job: Job) -> None:
        q.cancel(job)
        has_left.wait(LONG_S)
        q.result(q.enqueue(type="other"))  # The worker has had time for a report.
        seen.append(q.get(job).status)

    @worker.job("thread", "pool")
    async def in_thread(job: Job, _context: Context) -> None:
        try:
            await asyncio.get_running_loop().run_in_executor(pool if part == "pool" else None, outlive, job)
        finally:
            has_left.set()

    @worker.job("wrap_future")
    async def in_wrapped_future(job: Job, _context: Context) -> None:
        try:
            await asyncio.wrap_future(pool.submit(outlive, job))
        finally:
            has_left.set()

    @worker.job("submit", "shared Pool", "own Pool")
    def in_pool(job: Job, context: Context) -> None:
        with ThreadPool(1) as own:
            submit = {"submit": pool.map, "shared Pool": shared.map_async, "own Pool": own.imap_unordered}[part]
            submit(outlive, [job])
            context.cancelled.wait(LONG_S)
        has_left.set()
        context.check()

    @worker.job("step")
    def in_step(job: Job, context: Context) -> None:
        threading.Thread(target=context.step, args=("outlive", outlive, job)).start()
        context.cancelled.wait(LONG_S)
        has_left.set()

    job = q.enqueue(type=part)
    with ThreadPoolExecutor() as pool, ThreadPool(1) as shared, running(worker):
        eventually(lambda: seen and q.get(job).status == "CANCELLED")
    assert seen == ["IN_PROGRESS"]


def test_all_jobs_of_a_stopped_batch_are_held_while_its_call_in_a_pool_runs(q, ready_for_limit) -> None:
    app, has_left, seen = App(), threading.Event(), []

    @app.task
    def other() -> None:
        pass

    def outlive() -> None:
        has_left.wait(LONG_S)
        other.enqueue().result()  # The worker has had time for a report.
        seen.extend(q.get(call.id).status for call in calls)

    @app.task(batch=2, wait_s=0.01, timeout_s=0.04, max_attempts=1)
    def slow(_items: list[int]) -> None:
        pool.submit(outlive)
        try:
            spin(ready_for_limit)
        finally:
            has_left.set()

    calls = [slow.enqueue(1), slow.enqueue(2)]
    with ThreadPoolExecutor() as pool, running(app.worker(interrupt=True, cleanup_s=LONG_S)):
        eventually(lambda: len(seen) == 2 and all(q.get(call.id).status == "DEAD" for call in calls))
    assert seen == ["IN_PROGRESS", "IN_PROGRESS"]


def test_a_function_does_not_begin_if_its_limit_has_passed_during_a_middleware() -> None:
    context = Context()
    context.stop("timed_out")
    with pytest.raises(Cancelled):
        interruptible(Entry(lambda *_: None, False, 1, interrupt=True)).handler(None, context)


def test_an_async_batch_function_is_left_to_its_cancellation() -> None:
    entry = Entry(print, True, 1, batching=Batching(print, True, 2, 1, BatchContext), interrupt=True)
    assert interruptible(entry).batching.function is print


@pytest.mark.parametrize("is_within_logging", [False, True])
def test_a_library_in_the_main_thread_gets_ctrl_c_and_may_swallow_it(is_within_logging) -> None:
    """It is no reason to wait that the worker itself runs within a fragile part of Python, such as an import."""
    context, begun, notes = Context(), threading.Event(), []

    def wait(*_):
        try:
            library.train(begun.set, notes)
        finally:
            notes.append("cleaned up")
        notes.append("too far")

    def stop():
        begun.wait(LONG_S)
        context.stop("timed_out")
        eventually(lambda: notes or run_of(context).interruption.signal())

    def call(_record):
        interruptible(Entry(wait, False, 1, interrupt=True)).handler(None, context)

    stopping = threading.Thread(target=stop)
    stopping.start()
    filters = logging.Filterer()
    filters.addFilter(call)
    with pytest.raises(Cancelled, match="timed_out"):
        (filters.filter if is_within_logging else call)(None)
    stopping.join()
    assert notes == ["stopped early", "cleaned up"]
