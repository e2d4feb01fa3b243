"""The option `interrupt`, with which a time limit stops a plain function."""

import threading
import time
from datetime import timedelta

import pytest

from cqueue import App, Cancelled, Context, Job, Worker
from cqueue.testing import LocalQueue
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
    assert (q.get(first).errors[0].error, q.get(first).result) == (wording, None)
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
    assert (handle.job().errors[0].error, ended) == (wording, [[1]])


def test_a_function_that_finishes_late_is_logged(
    q: LocalQueue, ready_for_limit: threading.Event, caplog: pytest.LogCaptureFixture
) -> None:
    """With the name of the option."""
    worker = Worker(q.address, timeout_s=0.05)

    @worker.job
    def late(job: Job, _context: Context) -> None:
        ready_for_limit.set()
        eventually(lambda: q.get(job).status == "DEAD")

    q.enqueue(max_attempts=1)
    with running(worker):
        eventually(lambda: "handler_finished_late" in caplog.text)
    assert "interrupt=True" in caplog.text
