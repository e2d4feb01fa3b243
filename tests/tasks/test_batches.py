"""A task with `batch` gets lists of calls, and each job keeps its own outcome."""

from __future__ import annotations

import asyncio
import logging
import threading
from decimal import Decimal

import pytest

from cqueue import App, Cancelled, Dead, JobFailed, Retry, context
from cqueue.testing import LocalQueue
from cqueue.text.error_lines import last_line
from tests.worker.running import END_S, eventually, running

# Each worker starts a process that keeps its leases, which adds up to too much time for `make test`.
pytestmark = pytest.mark.usefixtures("still_clock", "subprocesses")

NEVER_S = 3_600


def test_each_job_gets_its_result_or_its_exception(app: App, q: LocalQueue, wording) -> None:
    """A payload that does not fit joins no batch."""
    batches = []

    @app.task(batch=10, wait_s=NEVER_S, final=KeyError)
    def halve(prices: list[Decimal]) -> list[Decimal | Exception]:
        batches.append([(price, job.id) for price, job in zip(prices, context().jobs, strict=True)])
        context().log("together")
        errors = {1: KeyError("final"), 2: OSError("passing"), 3: Retry(in_seconds=60), 4: Dead("never")}
        return [errors.get(int(price), price / 2) for price in prices]

    handles = app.enqueue_many(halve.call(Decimal(price)) for price in range(1, 6))
    wrong = q.enqueue({"prices": [1]}, type="halve")
    q.run_due(app)
    assert batches == [[(Decimal(number), number) for number in range(1, 6)]]
    assert [handle.status() for handle in handles] == ["DEAD", "SCHEDULED", "SCHEDULED", "DEAD", "CONCLUDED"]
    assert handles[4].result() == Decimal("2.5")
    assert [line.text for line in q.log(handles[0].id).lines] == ["together"]
    assert q.get(wrong).errors[0].error == wording


@pytest.mark.parametrize(("size", "concurrency"), [(1, 1), (50, 1), (50, 8), (1_500, 2)])
def test_batches_are_full_whatever_the_concurrency(app: App, size: int, concurrency: int) -> None:
    """Every job is in one batch."""
    batches = []

    @app.task(batch=size, wait_s=NEVER_S)
    async def store(numbers: list[int]) -> None:
        batches.append(numbers)

    app.enqueue_many(store.call(number) for number in range(3 * size))
    with running(app.worker(concurrency=concurrency)):
        eventually(lambda: len(batches) == 3)
    assert [len(batch) for batch in batches] == [size] * 3
    assert sorted(number for batch in batches for number in batch) == list(range(3 * size))


def test_a_batch_that_is_not_full_runs_after_its_time_and_holds_up_no_other_task(app: App, q: LocalQueue) -> None:
    """Or when the worker stops."""
    soon = app.task(name="soon", batch=100, wait_s=0.05)(lambda items: items)
    late = app.task(name="late", batch=100, wait_s=NEVER_S)(lambda items: items)
    plain = app.task(name="plain")(lambda: "ran")
    waiting = app.enqueue_many(late.call(number) for number in range(20))
    with running(app.worker(concurrency=1)):
        assert (plain.enqueue().result(), soon.enqueue(7).result()) == ("ran", 7)
        assert q.count_jobs(status="IN_PROGRESS") == 20
    assert [(handle.job().result, handle.job().attempt) for handle in waiting] == [(at, 1) for at in range(20)]


def test_a_worker_takes_no_more_batches_than_it_can_run(app: App, q: LocalQueue) -> None:
    """The other jobs stay in the queue for other workers."""
    begun, go_on = threading.Semaphore(0), threading.Event()

    @app.task(batch=10, wait_s=NEVER_S)
    def slow(numbers: list[int]) -> None:
        begun.release()
        go_on.wait(END_S)

    app.enqueue_many(slow.call(number) for number in range(100))
    with running(app.worker(concurrency=2, prefetch=0)):
        assert all(begun.acquire(timeout=END_S) for _ in range(2))
        assert q.count_jobs(status="IN_PROGRESS") == 20
        go_on.set()
        eventually(lambda: q.count_jobs(status="CONCLUDED") == 100)


@pytest.mark.parametrize(
    "function",
    [
        lambda _items: 1 / 0,
        lambda items: items[1:],
        lambda items: iter(items),  # noqa: PLW0108 - a task needs a signature
        lambda _items: context().sleep("nap", 1),
        lambda _items: context().job,
    ],
    ids=["raises", "too few results", "iterator", "sleeps", "reads job"],
)
def test_a_function_that_fails_fails_all_its_jobs(
    app: App, q: LocalQueue, caplog: pytest.LogCaptureFixture, function: object, wording
) -> None:
    """Each has the same error, and a line of its own in the log."""
    task = app.task(name="wrong", batch=3, max_attempts=1)(function)
    handles = app.enqueue_many(task.call(number) for number in range(3))
    q.run_due(app)
    for handle in handles:
        with pytest.raises(JobFailed) as raised:
            handle.result()
        assert str(raised.value).splitlines()[-1] == wording
    assert len({handle.job().errors[0].error for handle in handles}) == 1
    assert [record.levelno for record in caplog.records if record.event == "job_failed"] == [logging.ERROR] * 3


def test_a_job_that_is_cancelled_while_it_waits_leaves_its_batch(app: App, q: LocalQueue) -> None:
    """The other jobs run without it."""
    batches = []
    store = app.task(name="store", batch=3, wait_s=NEVER_S)(lambda items: batches.append(items))  # noqa: PLW0108
    handles = app.enqueue_many(store.call(number) for number in range(2))
    with running(app.worker(lease_seconds=1)):
        eventually(lambda: q.count_jobs(status="IN_PROGRESS") == 2)
        handles[0].cancel()
        eventually(lambda: handles[0].status() == "CANCELLED")
    assert batches == [[1]]


def test_a_running_batch_stops_when_all_its_jobs_have_to(app: App) -> None:
    """Until then, a cancelled job is held, so that the next job of its order key does not run beside it."""
    begun, seen = threading.Event(), []

    @app.task(batch=2, wait_s=NEVER_S)
    async def wait(numbers: list[int]) -> None:
        seen.append(context())
        begun.set()
        await asyncio.Event().wait()

    first, second = app.enqueue_many(wait.call(number) for number in range(2))
    with running(app.worker(lease_seconds=1)):
        eventually(begun.is_set)
        first.cancel()
        eventually(lambda: seen[0].members[0].reason)
        assert (first.status(), seen[0].reason) == ("IN_PROGRESS", None)
        second.cancel()
        eventually(lambda: first.status() == second.status() == "CANCELLED")


@pytest.mark.parametrize(("cuts", "status"), [(1, "CONCLUDED"), (2, "QUEUED")])
def test_a_stopped_batch_that_names_its_cut_jobs_concludes_the_others(app: App, cuts, status) -> None:
    @app.task(batch=2, wait_s=NEVER_S)
    def send(numbers: list[int]):
        worker.stop()
        context().cancelled.wait()
        for _ in range(cuts):
            with pytest.raises(Cancelled) as cut:
                context().check()
        return [numbers[0], cut.value]

    handles, worker = app.enqueue_many(send.call(number) for number in range(2)), app.worker(grace_s=0, cleanup_s=30)
    worker.run()
    assert [handle.status() for handle in handles] == [status, "QUEUED"]


def test_a_batch_has_a_time_limit(app: App, q: LocalQueue, wording) -> None:
    """A function sees it in its context."""

    @app.task(batch=2, wait_s=0, timeout_s=0.1, max_attempts=1)
    def stuck(numbers: list[int]) -> None:
        context().cancelled.wait(END_S)
        context().check()

    handles = app.enqueue_many(stuck.call(number) for number in range(2))
    q.run_due(app)
    assert [last_line(handle.job().errors[0].error) for handle in handles] == wording


def test_a_function_may_use_up_its_list(app: App, q: LocalQueue) -> None:
    """Its results still belong to the jobs in their first order."""
    task = app.task(name="pop", batch=3)(lambda items: [items.pop(0) for _ in range(len(items))])
    handles = app.enqueue_many(task.call(number) for number in range(3))
    q.run_due(app)
    assert [handle.result() for handle in handles] == [0, 1, 2]


def test_a_batch_is_at_its_last_attempt_only_if_all_its_jobs_are(q):
    app = App()
    seen = []

    @app.task(batch=10, wait_s=NEVER_S, max_attempts=3, backoff=0)
    def send(numbers: list[int]) -> None:
        seen.append((numbers, context().max_attempts, context().is_last_attempt))
        raise ConnectionError

    app.enqueue_many([send.using(max_attempts=1).call(1), send.call(2)])
    q.run_due(app)
    assert seen == [([1, 2], 3, False), ([2], 3, False), ([2], 3, True)]


def plain_middleware(_job, _context):
    yield


async def async_middleware(_job, _context):
    yield


async def async_batch(items):
    return items


@pytest.mark.parametrize(
    ("changed", "warnings"),
    [
        ({}, 1),
        ({"concurrency": 2}, 0),
        ({"middleware": []}, 0),
        ({"middleware": [async_middleware]}, 0),
        ({"function": async_batch}, 0),
    ],
)
def test_a_worker_warns_once_of_plain_middleware_that_cannot_reach_the_thread_of_its_batches(
    q, caplog, changed, warnings
):
    usual = {"concurrency": 1, "middleware": [plain_middleware], "function": lambda items: items}
    given = usual | changed
    app = App("127.0.0.1:1", inherit_tags=["customer"])
    book = app.task(name="book", batch=10, wait_s=0.01)(given["function"])
    for middleware in given["middleware"]:
        app.middleware(middleware)
    with running(app.worker(concurrency=given["concurrency"])):
        assert [book.enqueue(number).result() for number in range(2)] == [0, 1]
    assert [record.event for record in caplog.records].count("middleware_misses_batches") == warnings
