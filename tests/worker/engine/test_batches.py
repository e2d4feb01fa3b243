"""When batches begin while others run, or while their jobs leave. A snapshot has the timeline of each script."""

from __future__ import annotations

from asyncio import sleep

import pytest

from cqueue import Cancelled, Context
from cqueue.worker.engine.batches import BatchContext
from cqueue.worker.plan import Batching
from cqueue.worker.processes.held_jobs import KeeperNotice
from tests.worker.timeline import DEQUEUES, DONE, NOTHING_LEFT, played, work


def start(line, seconds, size=2, error=None, **settings):
    """Returns a list that gets the ids of each batch."""
    batches = []

    async def function(_items, context):
        batches.append([member.job.id for member in context.members])
        line.note(f"(the batch {batches[-1]} begins)")
        await sleep(seconds)
        if error:
            raise error

    line.start(work, {"batching": Batching(function, True, size, 1.02, BatchContext)}, **settings)
    return batches


@pytest.mark.parametrize("report", ["progress", "write"])
def test_a_report_tells_the_function_that_its_batch_has_to_stop(report):
    context = BatchContext([Context()])
    context.stop("cancelled")
    with pytest.raises(Cancelled):
        getattr(context, report)(1)


@played(DEQUEUES)
async def test_a_due_batch_waits_for_a_free_slot(line):
    line.add(0)
    batches = start(line, 3, concurrency=1)
    await sleep(1.5)
    line.add(0)
    await sleep(2.4)
    assert batches == [[1]]
    await sleep(0.3)
    assert batches == [[1], [2]]
    assert await line.stop_after(3) == [DONE, DONE]


@played()
async def test_a_batch_that_has_lost_a_job_does_not_wait_while_newer_jobs_fill_the_next(line):
    batches = start(line, 3)
    for count, seconds in ((1, 1.2), (1, 2.3), (3, 0.1)):
        line.add(*[0] * count)
        await sleep(seconds)
    line.notify(3, KeeperNotice.CANCEL_REQUESTED)
    line.intervene("cancel", 3)
    await sleep(0.6)
    assert batches == [[1], [2], [4]]
    assert await line.stop_after(5) == [DONE, DONE, "CANCELLED", DONE, DONE]


@played()
async def test_no_batch_begins_without_jobs(line):
    line.add(0)
    batches = start(line, 0)
    await sleep(0.1)
    line.notify(1, KeeperNotice.CANCEL_REQUESTED)
    line.intervene("cancel", 1)
    assert (await line.stop_after(2), batches) == (["CANCELLED"], [])


@played()
async def test_a_job_that_joins_during_a_stop_waits_for_no_other(line):
    line.add(0.5)
    start(line, 0, grace_s=0.5)
    assert await line.stop_after(0.1) == [DONE]


@played()
async def test_each_job_of_a_batch_fails_with_an_exception_of_its_own(line):
    """Sentry takes an exception only once."""
    line.add(0, 0)
    start(line, 0, error=ValueError("broken"))
    assert await line.stop_after(0.1) == ["SCHEDULED"] * 2
    first, second = (record.exc_info[1] for record in line.records if record.event == "job_failed")
    assert (first is second, first.args) == (False, second.args)


@played(DEQUEUES)
async def test_a_worker_that_drains_its_queue_waits_again_for_full_batches_when_new_jobs_come(line):
    line.responses["left"] = lambda: NOTHING_LEFT
    line.add(0)
    batches = start(line, 0.5, until_empty=True)
    await sleep(0.3)
    line.add(0, 0.01, 0.2)
    await line.task
    assert batches == [[1], [2, 3], [4]]
