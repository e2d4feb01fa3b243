"""The last failure of a job is an error in the log. tests/compatibility/libraries has the same for Sentry."""

from __future__ import annotations

import asyncio
import logging

import pytest

from cqueue import Context, Dead, Job, Worker
from cqueue.testing import LocalQueue
from tests.worker.running import END_S


def raises(_job: Job, _context: Context) -> None:
    """Fails with a traceback."""
    raise ValueError


def gives_up(_job: Job, _context: Context) -> None:
    """Fails for good."""
    raise Dead


def returns_no_json(_job: Job, _context: Context) -> object:
    """Fails for good, too."""
    return object()


def raises_late(_job: Job, context: Context) -> None:
    """Raises after its time limit has ended the attempt."""
    context.cancelled.wait(END_S)
    context.check()


async def takes_too_long(_job: Job, _context: Context) -> None:
    """Is cancelled at its time limit."""
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("handler", "attempts"), [(raises, 2), (gives_up, 1), (returns_no_json, 1), (raises_late, 2), (takes_too_long, 2)]
)
def test_only_the_last_failure_is_an_error(
    q: LocalQueue, caplog: pytest.LogCaptureFixture, handler: object, attempts: int
) -> None:
    """Each attempt has one line."""
    worker = Worker(q.address)
    worker.job(timeout_s=0.05 if handler in {raises_late, takes_too_long} else None)(handler)
    added = q.enqueue(max_attempts=2, backoff={"seconds": 0})
    worker.run(until_empty=True)
    assert q.get(added).status == "DEAD"
    levels = [record.levelno for record in caplog.records if record.event == "job_failed"]
    assert levels == [*[logging.WARNING] * (attempts - 1), logging.ERROR]
