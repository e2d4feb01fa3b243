"""`Context.log`: lines reach the log of the job before its outcome, in few requests."""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
from msgspec import UNSET, Meta, UnsetType

from cqueue import Context, Worker
from cqueue.client.models import Job
from cqueue.core import limits
from cqueue.testing import LocalQueue
from cqueue.web.schemas import settle
from cqueue.worker import context as constants
from cqueue.worker.outcomes import ERROR_CHARS_MAX_BEFORE
from cqueue.worker.reporter import REPORT_BYTES_MAX
from tests.worker.running import eventually, running
from tests.worker.test_taking import requests_of

if TYPE_CHECKING:
    import pytest

PATIENCE_S = 60


def lines_of(q: LocalQueue, job_id: int) -> list[str]:
    """The texts in the log of a job."""
    return [line.text for line in q.log(job_id).lines]


def test_lines_are_readable_while_the_handler_runs(q: LocalQueue) -> None:
    """A text may have several. The reported progress stays."""
    go = threading.Event()
    worker = Worker(q.address)

    @worker.job()
    def handler(_job: Job, context: Context) -> None:
        context.progress(50)
        context.log("page 1\npage 2")
        context.log("")
        go.wait(PATIENCE_S)
        context.log("half of a pair: \ud800")

    added = q.enqueue()
    with running(worker):
        eventually(lambda: lines_of(q, added.id) == ["page 1", "page 2", ""])
        go.set()
        job = eventually(lambda: (job := q.get(added.id)).is_finished and job)
    assert lines_of(q, added.id)[3:] == ["half of a pair: ?"]
    assert job.progress is not None
    assert job.progress.percent == 50


def test_the_last_lines_arrive_before_the_outcome(q: LocalQueue) -> None:
    """Those of many jobs in few requests, whatever they do and however they end."""

    def handler(job: Job, context: Context) -> None:
        context.log(f"begin {job.payload}")
        if job.payload == 7:
            raise LookupError
        context.log(f"end {job.payload}")

    async def awaited(job: Job, context: Context) -> None:
        await asyncio.sleep(0)
        handler(job, context)

    worker = Worker(q.address, concurrency=50, prefetch=200)
    worker.job("sync")(handler)
    worker.job("async")(awaited)
    kinds = ("sync", "async")
    q.enqueue_many([{"type": kinds[at % 2], "payload": at, "backoff": {"seconds": 3600}} for at in range(200)])
    worker.run(until_empty=True)
    for job in q.iter_jobs():
        ends = [] if job.payload == 7 else [f"end {job.payload}"]
        assert lines_of(q, job.id) == [f"begin {job.payload}", *ends]
    assert requests_of(q)["/jobs/progress", "200"] < 100


def test_long_logs_are_cut_as_the_queue_does(q: LocalQueue) -> None:
    """The newest lines and the start of each, in requests that a node accepts."""
    worker = Worker(q.address, concurrency=4)

    @worker.job()
    def handler(_job: Job, context: Context) -> None:
        context.log("\n".join(["x" * (limits.LOG_LINE_CHARS_MAX + 1)] * (limits.LOG_LINES_MAX + 50)) + "\nlast")

    q.enqueue_many([{}] * 4)
    worker.run(until_empty=True)
    for job in q.iter_jobs():
        *lines, last = lines_of(q, job.id)
        assert lines == ["x" * limits.LOG_LINE_CHARS_MAX] * (limits.LOG_LINES_MAX - 1)
        assert last == "last"
    assert 4 * limits.LOG_LINES_MAX * limits.LOG_LINE_CHARS_MAX > REPORT_BYTES_MAX


def test_an_older_node_gets_no_log_and_shorter_errors(q: LocalQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    """But the progress of the job, and whether it is retried."""

    class OldProgress(settle.HeldBody):
        percent: int | UnsetType = UNSET
        note: UnsetType = UNSET
        log: UnsetType = UNSET
        steps: UnsetType = UNSET
        step_errors: UnsetType = UNSET

    class OldFail(settle.HeldBody):
        error: Annotated[str, Meta(max_length=ERROR_CHARS_MAX_BEFORE)] | UnsetType = UNSET
        retryable: bool = True
        retry_in_seconds: UnsetType = UNSET

    for verb, body in (("progress", OldProgress), ("fail", OldFail)):
        old: Any = settle._many(settle.ManyBody, body)
        monkeypatch.setattr(settle.VERBS[verb], "_many", msgspec.json.Decoder(old))
        monkeypatch.setattr(settle.VERBS[verb], "takes_next", False)
    worker = Worker(q.address)

    @worker.job()
    def handler(job: Job, context: Context) -> None:
        context.progress(job.payload)
        context.log("a line")
        raise ValueError("x" * ERROR_CHARS_MAX_BEFORE + "the end")

    q.enqueue_many([{"payload": number, "backoff": {"seconds": 3600}} for number in range(3)])
    worker.run(until_empty=True)
    for job in q.iter_jobs():
        assert job.status == "SCHEDULED"
        assert job.progress is not None
        assert job.progress.percent == job.payload
        (failed,) = job.errors
        assert failed.error is not None
        assert failed.error.endswith("xthe end")
        assert len(failed.error) == ERROR_CHARS_MAX_BEFORE


def test_the_limits_are_those_of_the_queue() -> None:
    """The worker imports no part of the server."""
    assert constants.LOG_REPORT_LINES_MAX == limits.LOG_REPORT_LINES_MAX
    assert constants.LOG_LINE_CHARS_MAX == limits.LOG_LINE_CHARS_MAX
    assert constants.LOG_LINES_MAX == limits.LOG_LINES_MAX
