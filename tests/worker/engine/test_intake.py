"""How an engine asks for jobs when tokens, proxies or limits get in its way. A snapshot has each timeline."""

from __future__ import annotations

from asyncio import sleep

import pytest

from cqueue import Refused, Retry
from cqueue.client.transport.sends import Lost
from cqueue.worker.engine import intake
from cqueue.worker.engine.health import SUSPECT_STREAK
from tests.worker.timeline import DEQUEUES, DONE, NOTHING_LEFT, WAITS, played, work

BAD_TOKEN = (401, "invalid_token")


@pytest.mark.parametrize(
    ("refusal", "has_token_file", "waits"),
    [(BAD_TOKEN, True, True), (BAD_TOKEN, False, False), ((403, "forbidden"), True, False)],
)
@played(DEQUEUES)
async def test_a_refused_worker_ends_unless_its_token_may_be_renewed_soon(
    line, monkeypatch, refusal, has_token_file, waits
):
    monkeypatch.setattr(intake, "TOKEN_S", 2.5)
    line.add(0)
    line.start(work, has_token_file=has_token_file, concurrency=1)
    await sleep(0.02)
    line.refusals[b'"wait":%d' % intake.WAIT_S] = refusal
    await sleep(2)
    assert line.task.done() != waits
    with pytest.raises(Refused):
        await line.task


@played(DEQUEUES)
async def test_a_job_whose_response_a_proxy_blocks_does_not_hold_up_the_others(line):
    async def proxy(request, forward):
        response = await forward(request)
        return Lost("closed") if b"forbidden" in response.body else response

    async def handle(_job, _context):
        pass

    line.add("fine", "forbidden", "fine")
    line.proxy = proxy
    line.start(handle, concurrency=3)
    assert await line.stop_after(16) == [DONE, "IN_PROGRESS", DONE]
    assert len(line.logged("job_not_received")) == 1


@played(DEQUEUES)
async def test_a_worker_whose_jobs_cannot_begin_leaves_them_to_others_for_a_while(line):
    """As when a coroutine blocks the event loop of the handlers."""
    line.add(0)
    line.start(work, prefetch=None, concurrency=1)
    coroutines = line.engine._executors.coroutines
    coroutines._free_slots = 0
    await sleep(2)
    coroutines.add_slot()
    await sleep(intake.STALLED_S - 1.5)
    assert line.statuses == ["QUEUED"]
    assert await line.stop_after(1) == [DONE]


async def add_quick_jobs(line):
    for _ in range(2):
        await sleep(0.06)
        line.add(0)
    await sleep(0.04)


def spare_dequeues(line):
    return [body for body in line.sent("dequeue") if body["wait"] == intake.SPARE_WAIT_S]


@played(DEQUEUES)
async def test_a_stop_returns_the_jobs_that_a_spare_dequeue_brings(line):
    async def slow_spare(request, forward):
        response = await forward(request)
        await sleep(0.15 if b'"wait":1.0' in request.body else 0)
        return response

    line.proxy = slow_spare
    line.start(work, prefetch=None, concurrency=4)
    await add_quick_jobs(line)
    assert spare_dequeues(line)
    line.engine.stop()
    line.add(*[0] * 20)
    assert await line.stop_after(0) == [DONE] * 2 + ["QUEUED"] * 20


@pytest.mark.parametrize("reason", [None, "max_jobs", "failure", "pause", "step"])
@played(DEQUEUES, WAITS)
async def test_a_worker_sends_no_spare_dequeue_if_it_may_not_want_more_jobs(line, reason):
    async def handle(job, context):
        if job.type == "broken":
            raise ValueError
        await work(job, context)

    line.advice = {"ok_elsewhere": ["broken"]}
    line.add(*[0] * SUSPECT_STREAK * (reason == "step"), type="broken")
    line.is_down = reason == "failure"
    options = {"queues": ["default"], "types": ["mail", "broken"]}
    line.start(handle, options=options, prefetch=None, concurrency=12, max_jobs=99 if reason == "max_jobs" else None)
    await sleep(intake.TAKE_S + 0.5 if line.is_down else 0.3)
    line.is_down = False
    await sleep(2 if reason == "failure" else 0)
    line.requests.clear()
    if reason == "pause":
        line.add(*[0] * 8)
        await sleep(intake.AHEAD_S + 0.1)
        line.requests.clear()
        line.add(0.5)
    else:
        await add_quick_jobs(line)
    await line.stop_after(0.1)
    assert bool(spare_dequeues(line)) == (reason is None)


@played(DEQUEUES, WAITS)
async def test_a_worker_that_drains_its_queue_waits_for_a_job_that_a_limit_holds_back(line):
    line.responses["left"] = lambda: NOTHING_LEFT | {"ready": int(not line.ids)}
    line.start(work, until_empty=True)
    line.loop.call_later(0.5, line.add, 0)
    await line.task
    assert line.statuses == [DONE]


@played(DEQUEUES, WAITS)
async def test_a_worker_that_drains_its_queue_takes_a_retry_that_was_not_ready_when_it_asked(line):
    async def handle(job, _context):
        await sleep(0.1)
        if job.attempt == 1:
            raise Retry(in_seconds=0)

    line.add(None)
    line.responses["left"] = lambda: NOTHING_LEFT
    line.delays_s["left"] = 0.5
    line.start(handle, until_empty=True)
    await line.task
    assert line.statuses == [DONE]


@played(DEQUEUES, WAITS)
async def test_a_worker_that_drains_its_queue_counts_no_jobs_while_its_slots_are_full(line):
    line.add(0.05, 0.05, 1)
    line.responses["left"] = lambda: NOTHING_LEFT
    line.start(work, until_empty=True, prefetch=None, concurrency=1)
    await sleep(1)
    assert not line.sent("left")
    await line.task


@played(DEQUEUES)
async def test_a_short_outage_is_not_worth_a_warning(line):
    line.is_down = True
    line.start(work)
    await sleep(0.3)
    line.is_down = False
    await line.stop_after(2)
    assert not line.logged("no_node_reached")
