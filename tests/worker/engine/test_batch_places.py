"""Batches are full while a backlog waits, although `wait_s` is hardly longer than one request. In simulated time."""

from __future__ import annotations

from asyncio import sleep

import pytest

from cqueue.worker.engine.batches import BatchContext
from cqueue.worker.plan import Batching
from tests.worker.timeline import DELAY_S, DONE, NOTHING_LEFT, played, work


def batch_task(sizes, wait_s=2 * DELAY_S, error=None):
    """The fields of an `Entry` with batches of 8, whose sizes are added to `sizes`."""

    async def function(items, _context):
        sizes.append(len(items))
        await sleep(1.2)
        if error:
            raise error

    return {"batching": Batching(function, True, 8, wait_s, BatchContext)}


@pytest.mark.parametrize("prefetch", [0, None])
@played()
async def test_a_worker_with_only_batch_tasks_asks_for_whole_batches(line, prefetch):
    sizes = []
    line.add(*[0] * 24)
    line.start(work, batch_task(sizes, wait_s=DELAY_S / 2), concurrency=1, prefetch=prefetch)
    await sleep(0.5)
    assert line.statuses.count("IN_PROGRESS") == 8
    assert await line.stop_after(4) == [DONE] * 24
    assert sizes == [8, 8, 8]


@played()
async def test_a_worker_with_other_tasks_fills_a_batch_and_leaves_their_jobs_to_other_workers(line):
    sizes = []
    line.add(0, type="embed")
    line.add(1, 1)
    line.add(*[0] * 15, type="embed")
    line.start(work, types={"embed": batch_task(sizes)}, concurrency=1)
    await sleep(0.5)
    assert line.statuses[1:3] == ["QUEUED", "QUEUED"]
    assert await line.stop_after(5) == [DONE] * 18
    assert sizes == [8, 8]


@played()
async def test_an_open_batch_costs_one_dequeue_and_holds_up_no_other_task(line):
    line.add(0, type="embed")
    line.add(0, 0, 0)
    line.responses["left"] = lambda: NOTHING_LEFT
    line.start(work, types={"embed": batch_task([], wait_s=60)}, concurrency=1, until_empty=True)
    assert await line.exit() == [DONE] * 4
    assert [body["count"] for body in line.sent("dequeue") if body.get("types")] == [7]


@played()
async def test_a_batch_takes_no_more_jobs_than_max_jobs_allows(line):
    sizes = []
    line.add(*[0] * 8)
    line.start(work, batch_task(sizes, wait_s=60), concurrency=1, max_jobs=5)
    assert await line.exit() == [DONE] * 5 + ["QUEUED"] * 3
    assert sizes == [5]


@played()
async def test_last_retries_that_run_alone_stay_in_the_queue_for_other_workers(line):
    sizes = []
    line.add(*[0] * 4, max_attempts=2, backoff={"kind": "fixed", "seconds": 0})
    line.start(work, batch_task(sizes, error=OSError()), concurrency=1)
    await sleep(1.5)
    line.node.changed.set()  # The simulated node does not wake a dequeue for a retry.
    await sleep(0.5)
    assert line.statuses.count("IN_PROGRESS") == 1
    assert await line.stop_after(5) == ["DEAD"] * 4
    assert sizes == [4, 1, 1, 1, 1]
