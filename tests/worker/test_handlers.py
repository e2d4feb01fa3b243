"""The outcome of a job, depending on its handler."""

from __future__ import annotations

import asyncio
import math
import re
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from msgspec import Raw

from cqueue import Client, Context, Dead, Retry, Worker
from cqueue.client.models import Job
from cqueue.testing import LocalQueue
from cqueue.worker.context import run_of
from cqueue.worker.outcomes import ERROR_CHARS_MAX, GivenBack

BODY_BYTES_MAX = 1024 * 1024
"""What a node takes by default."""


def raises(error: BaseException) -> Callable[[Job, Context], None]:
    """A handler that raises this error."""

    def handler(_job: Job, _context: Context) -> None:
        raise error

    return handler


def done(q: LocalQueue, handler: Callable[[Job, Context], Any], **options: Any) -> Job:
    """Run a handler once for a new job; returns the job."""
    worker = Worker(q.address)
    worker.job("mine")(handler)
    # A failed job must not be retried during the test, however slow the machine is.
    added = q.enqueue(1, type="mine", **{"backoff": {"seconds": 3600}, **options})
    worker.run(until_empty=True)
    return q.get(added.id)


def test_the_return_value_of_a_handler_is_the_result(q: LocalQueue) -> None:
    """Whole numbers of any size stay exact. tests/client/both_languages has the values that every language has."""
    result = {"a": [1, None, 2**70]}
    job = done(q, lambda _job, _context: result)
    assert (job.status, job.result, job.attempt) == ("CONCLUDED", result, 1)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_handler_can_read_the_parents_of_its_job(q: LocalQueue, *, is_async: bool) -> None:
    """With their results; an empty list if there are none."""

    def handler(_job: Job, context: Context) -> list[Any]:
        return [parent.result for parent in context.parents()]

    async def async_handler(_job: Job, context: Context) -> list[Any]:
        return [parent.result for parent in await context.parents_async()]

    used = async_handler if is_async else handler
    parent = done(q, used)
    assert parent.result == []
    assert done(q, used, depends_on=[parent.id]).result == [[]]


def test_an_async_handler_is_awaited(q: LocalQueue) -> None:
    """In an event loop that is not the worker's."""

    async def handler(job: Job, _context: Context) -> list[Any]:
        await asyncio.sleep(0)
        return [job.payload, threading.current_thread().name]

    assert done(q, handler).result == [1, "cqueue-handlers"]


def test_an_exception_fails_the_attempt_with_its_traceback(q: LocalQueue) -> None:
    """As Python prints it, with its notes; the worker's own frames are left out. The job waits for its backoff."""
    error = KeyError("receipt")
    error.add_note("while reading page 3")
    job = done(q, raises(error))
    assert job.status == "SCHEDULED"
    assert re.fullmatch(
        r"Traceback \(most recent call last\):\n"
        rf'  File "{re.escape(__file__)}", line \d+, in handler\n'
        r"    raise error\n"
        r"KeyError: 'receipt'\n"
        r"while reading page 3",
        job.errors[0].error or "",
    )


def test_a_traceback_begins_with_the_handler(q: LocalQueue) -> None:
    """Also if another thread awaits what the handler returned."""

    async def awaited(_job: Job, _context: Context) -> None:
        raise LookupError

    def handler(job: Job, context: Context) -> Any:
        return awaited(job, context)

    told = done(q, handler).errors[0].error or ""
    assert told.count('  File "') == told.count(__file__) == 1


def test_the_traceback_includes_causes_and_groups(q: LocalQueue) -> None:
    """Each without the worker's own frames."""

    def handler(_job: Job, context: Context) -> None:
        errors: list[Exception] = []
        for cost in (-2, -1):
            try:
                context.used(cost)
            except ValueError as error:
                errors.append(error)
        raise RuntimeError("no report") from ExceptionGroup("two reports", errors)

    told = done(q, handler).errors[0].error or ""
    assert told.splitlines()[-1].startswith("RuntimeError: no report")
    assert "The above exception was the direct cause of the following exception" in told
    assert told.count("ValueError: ") == 2
    assert told.count(__file__) == 3
    assert "cqueue/worker/" not in told


def test_an_undecodable_payload_makes_only_its_job_dead(q: LocalQueue) -> None:
    """A retry could not decode it either; the other jobs are done."""
    with Client(q.address) as client:
        odd, good = client.enqueue_many([{"payload": Raw(b"1e400")}, {"payload": 1}])
    worker = Worker(q.address)
    worker.job()(lambda job, _context: job.payload)
    worker.run(until_empty=True)
    assert (q.get(odd.id).status, q.get(good.id).status) == ("DEAD", "CONCLUDED")


@pytest.mark.parametrize("error", [SystemExit(3), KeyboardInterrupt(), GeneratorExit(), asyncio.CancelledError()])
@pytest.mark.parametrize("is_async", [False, True])
def test_no_exception_of_a_handler_ends_the_worker(q: LocalQueue, error: BaseException, is_async: bool) -> None:  # noqa: FBT001 - one of pytest's parameters
    """It only fails the attempt."""

    async def awaited(_job: Job, _context: Context) -> None:
        raise error

    worker = Worker(q.address)
    worker.job("bad")(awaited if is_async else raises(error))
    worker.job("good")(lambda _job, _context: "done")
    bad, good = q.enqueue_many([{"type": "bad", "backoff": {"seconds": 3600}}, {"type": "good"}])
    worker.run(until_empty=True)
    assert q.get(bad.id).errors[0].event == "retry"
    assert q.get(good.id).result == "done"


def test_of_a_long_error_the_name_and_the_end_are_kept(q: LocalQueue, caplog: pytest.LogCaptureFixture) -> None:
    """Also if the text cannot be encoded."""
    # pytest could not report a log with text that cannot be encoded.
    caplog.set_level("CRITICAL", "cqueue.worker")
    error = done(q, raises(ValueError("x" * ERROR_CHARS_MAX + "\ud800 the end"))).errors[0].error
    assert error is not None
    assert error.startswith("Traceback")
    assert "\nValueError: xxx" in error
    assert error.endswith("x? the end")
    assert len(error) == ERROR_CHARS_MAX


@pytest.mark.parametrize("in_seconds", [-1, 31_622_401, float("nan"), float("inf")])
def test_retry_refuses_an_invalid_time(in_seconds: float) -> None:
    """When it is created."""
    with pytest.raises(ValueError, match="in_seconds"):
        Retry(in_seconds=in_seconds)


def test_a_job_that_is_given_back_waits_for_other_workers(q: LocalQueue) -> None:
    """No attempt counts."""
    job = done(q, raises(GivenBack(5)), max_attempts=1)
    assert (job.status, job.attempt, job.errors) == ("SCHEDULED", 0, ())


def test_odd_values_in_the_log_and_half_an_emoji_in_the_result_fail_no_job(q: LocalQueue) -> None:
    assert done(q, lambda _job, context: context.log({"sent": 1}) or "a\ud83d").result == "a\ufffd"


def test_the_report_of_100_percent_does_not_cut_finished_work_short() -> None:
    context = Context()
    context.stop("stopping")
    context.progress(100)
    assert not run_of(context).is_cut_short


@pytest.mark.parametrize("result", [object(), "x" * BODY_BYTES_MAX], ids=["object", "large"])
def test_an_invalid_result_fails_only_its_own_job(q: LocalQueue, result: Any, wording) -> None:
    """Others that are reported in the same request succeed."""
    worker = Worker(q.address, concurrency=4)
    everyone = threading.Barrier(4)

    @worker.job()
    def handler(job: Job, _context: Context) -> Any:
        everyone.wait(30)
        return result if job.payload == 2 else job.payload

    q.enqueue_many([{"payload": number, "backoff": {"seconds": 3600}} for number in range(4)])
    worker.run(until_empty=True)
    jobs = q.list_jobs().jobs
    assert [job.result for job in jobs if job.status == "CONCLUDED"] == [0, 1, 3]
    (bad,) = (job for job in jobs if job.status != "CONCLUDED")
    assert bad.payload == 2
    assert bad.errors[0].error == wording
    assert bad.status == "DEAD"


def test_middleware_runs_around_every_handler(q: LocalQueue) -> None:
    """The first is the outermost; it sees exceptions, and may raise others."""
    seen: list[Any] = []
    worker = Worker(q.address, concurrency=1)

    @worker.middleware
    def outer(job: Job, context: Context) -> Iterator[None]:
        seen.append(("begin", job.payload, context.reason))
        try:
            yield
        except Dead as error:
            seen.append(("dead", str(error)))
            raise
        seen.append(("end", job.payload))

    @worker.middleware
    @contextmanager
    def inner(_job: Job, _context: Context) -> Iterator[None]:
        try:
            yield
        except LookupError as error:
            raise Dead(f"not found: {error}") from error

    @worker.job("sync")
    def sync(job: Job, _context: Context) -> None:
        if job.payload == 2:
            raise LookupError("two")

    @worker.job("async")
    async def awaited(_job: Job, _context: Context) -> str:
        return await asyncio.sleep(0, "awaited")

    one, two, three = q.enqueue_many(
        [{"type": "sync", "payload": 1}, {"type": "sync", "payload": 2}, {"type": "async"}]
    )
    worker.run(until_empty=True)
    assert q.get(one.id).status == "CONCLUDED"
    assert q.get(two.id).errors[0].error == "not found: two"
    assert q.get(three.id).result == "awaited"
    assert [event for event in seen if event[1] is not None] == [
        ("begin", 1, None),
        ("end", 1),
        ("begin", 2, None),
        ("dead", "not found: two"),
    ]


def test_concurrency_limits_running_handlers(q: LocalQueue) -> None:
    """For each kind of handler."""
    for is_async in (False, True):
        at_once: list[int] = []
        running: set[int] = set()
        worker = Worker(q.address, concurrency=3)

        def begin(job: Job, running: set[int] = running, at_once: list[int] = at_once) -> None:
            running.add(job.id)
            at_once.append(len(running))

        def sync(job: Job, _context: Context, running: set[int] = running, begin: Any = begin) -> None:
            begin(job)
            threading.Event().wait(0.01)
            running.discard(job.id)

        async def awaited(job: Job, _context: Context, running: set[int] = running, begin: Any = begin) -> None:
            begin(job)
            await asyncio.sleep(0.01)
            running.discard(job.id)

        worker.job()(awaited if is_async else sync)
        q.enqueue_many([{} for _ in range(12)])
        worker.run(until_empty=True)
        assert max(at_once) == 3


@pytest.mark.parametrize(
    "arguments",
    [
        {"concurrency": 0},
        {"processes": 257},
        {"prefetch": -1},
        {"lease_seconds": 86_401},
        {"grace_s": -1},
        {"timeout_s": 0},
    ],
    ids=["concurrency", "processes", "prefetch", "lease_seconds", "grace_s", "timeout_s"],
)
def test_invalid_arguments_are_refused(arguments: dict[str, Any], wording) -> None:
    """The error names them."""
    with pytest.raises(ValueError) as raised:
        Worker(**arguments)
    assert str(raised.value) == wording


def test_an_invalid_address_is_refused_by_the_constructor(wording) -> None:
    """Not when the worker runs."""
    with pytest.raises(ValueError) as raised:
        Worker("ftp://queue")
    assert str(raised.value) == wording


@pytest.mark.parametrize(
    ("given", "percent"), [(50.0, 50), (12.5, 13), (100.01, 100), (-1, 0), (math.inf, 100), (math.nan, 7), ("half", 7)]
)
def test_no_report_of_progress_fails_a_job(q: LocalQueue, given: Any, percent: int) -> None:
    job = done(q, lambda _job, context: [context.progress(7), context.progress(given)])
    assert (job.status, job.progress.percent) == ("CONCLUDED", percent)


@pytest.mark.usefixtures("subprocesses")
def test_importing_the_worker_loads_no_part_of_the_server() -> None:
    """Nor an HTTP library."""
    asked = subprocess.run(
        [sys.executable, "-c", "import cqueue; cqueue.Worker; import sys; print(*sys.modules)"],
        capture_output=True,
        check=True,
        text=True,
    )
    loaded = {name.partition(".")[0] for name in asked.stdout.split()}
    assert (
        loaded & {"flask", "gevent", "gunicorn", "pysyncobj", "cryptography", "click", "httptools", "urllib3"} == set()
    )
