"""The jobs of a crash run alone: which jobs these are, and how they get to the solo process and run there."""

from __future__ import annotations

import os
from asyncio import sleep
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from cqueue.client.job_reader import read_job
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.web.schemas.job import job_json
from cqueue.worker.engine.batches import BatchContext
from cqueue.worker.engine.lease_keeper import BLOCKED, CRASHED, ENDED
from cqueue.worker.engine.solo import WAIT_S_MAX, is_suspect, next_suspect
from cqueue.worker.link import made_up_job
from cqueue.worker.plan import Batching
from cqueue.worker.processes.handover import DIED, READY, STARTING, SURVIVED, UNAVAILABLE, WANTED, Handover
from tests.worker.timeline import DEQUEUES, DONE, STOP, played, work

FAILED_AT = datetime(2030, 1, 1, tzinfo=UTC)
TIMED_OUT = "timed out after 1 s"


@pytest.mark.parametrize(
    ("errors", "step_s", "runs_alone"),
    [
        ([], None, False),
        ([CRASHED], None, True),
        ([CRASHED], -1, True),
        ([CRASHED], 1, False),
        ([CRASHED, "ValueError"], None, False),
        ([ENDED], None, False),
        ([TIMED_OUT], None, False),
        ([TIMED_OUT + BLOCKED], None, True),
    ],
)
def test_a_job_runs_alone_after_a_crash_until_it_stores_a_step(errors, step_s, runs_alone):
    steps = [] if step_s is None else [SimpleNamespace(attempt=1, at=FAILED_AT + timedelta(seconds=step_s))]
    job = made_up_job(errors=[SimpleNamespace(error=error, at=FAILED_AT) for error in errors], steps=steps)
    assert is_suspect(job) == runs_alone


def test_a_handover_passes_one_job_at_a_time():
    handover = Handover()
    assert (handover.can_send, handover.needs_process) == (False, False)
    for payload in ("long" * 9, "short"):
        handover.flags[READY] = 1
        assert handover.can_send
        handover.send(made_up_job(payload=payload))
        assert (handover.can_send, handover.needs_process) == (False, True)
        assert handover.receive().payload == payload
        assert (handover.can_send, handover.needs_process) == (False, False)
    handover.flags[WANTED] = handover.flags[UNAVAILABLE] = 1
    assert not handover.needs_process


def test_a_handover_closes_its_file():
    descriptor = Handover()._descriptor
    with pytest.raises(OSError):
        os.fstat(descriptor)


def add_suspects(line, *payloads, **options):
    line.add(*payloads, **options)
    for job in line.node.apply(Dequeue(len(payloads))).jobs:
        line.intervene("fail", job.id, error=CRASHED, retry_in_seconds=0)


@pytest.mark.parametrize("is_batch", [False, True])
@played(DEQUEUES, STOP)
async def test_a_solo_process_runs_only_the_jobs_that_it_is_handed(line, is_batch):
    handover = Handover()
    line.add(0.1, 0.1, 0.1)
    handover.flags[WANTED] = 1
    batching = Batching(lambda *_: sleep(0), True, 3, 50, BatchContext) if is_batch else None
    line.start(work, {"batching": batching}, handover=handover, is_solo=True)
    assert line.client.load().endswith(".0"), "the nodes must leave no jobs for this process"
    for job in line.node.apply(Dequeue(2)).jobs:
        await sleep(0.3)
        assert handover.can_send
        handover.send(read_job(job_json(job)))
    handover.flags[WANTED] = 0
    await line.task
    assert line.statuses == [DONE, DONE, "QUEUED"]


@played()
async def test_a_process_with_one_slot_runs_a_suspect_itself(line):
    handover = Handover()
    add_suspects(line, 0)
    line.start(work, handover=handover, concurrency=1)
    assert await line.stop_after(0.2) == [DONE]


@played()
async def test_a_retiring_process_returns_its_suspects(line):
    add_suspects(line, 0, type="video")
    line.add(0.2)
    line.start(work, handover=Handover(), max_memory_mib=1)
    await line.task
    assert line.statuses == ["QUEUED", DONE]


@played()
async def test_a_suspect_that_expires_is_not_passed_on(line):
    handover = Handover()
    add_suspects(line, 0, expires_in_seconds=1)
    line.start(work, handover=handover)
    await sleep(1.5)
    line.node.apply()
    assert (line.statuses, await next_suspect(handover)) == (["EXPIRED"], None)
    await line.stop_after(0)


@played()
async def test_a_suspect_waits_for_a_solo_process_that_starts_slowly(line):
    handover = Handover()
    add_suspects(line, 0, 0)
    line.start(work, handover=handover)
    line.keeper.held.handed_over[0] = handover.flags[STARTING] = 1  # An earlier solo process has ended.
    await sleep(5.5)
    handover.flags[READY] = 1
    await sleep(0.005)
    assert (await next_suspect(handover)).id == 1
    line.intervene("conclude", 1)
    await line.stop_after(0)


@played()
async def test_without_a_solo_process_the_suspects_take_turns(line):
    handover = Handover()
    handover.flags[UNAVAILABLE] = 1
    add_suspects(line, 1, 1)
    line.start(work, handover=handover)
    assert await line.stop_after(0.5) == [DONE, "QUEUED"]


async def take_in_solo(handover, outcome=None):
    """Act as the solo process: take the next job, and set the flag of its outcome. Returns its id."""
    job = await next_suspect(handover)
    if outcome is not None:
        await sleep(0.1)
        handover.flags[outcome] = 1
    return job.id


async def start_after_crash(line, handover):
    """Start a worker with one suspect and two new jobs of its type."""
    add_suspects(line, 0)
    line.add(0, 0)
    line.start(work, handover=handover)
    await sleep(0.1)


@played()
async def test_new_jobs_of_a_crashing_type_run_apart_until_one_survives(line):
    handover = Handover()
    await start_after_crash(line, handover)
    assert [await take_in_solo(handover, DIED), await take_in_solo(handover, SURVIVED)] == [2, 3]
    for job_id in (2, 3):
        line.intervene("conclude", job_id)
    line.add(0)
    await sleep(1)
    assert await line.stop_after(0) == ["QUEUED", DONE, DONE, DONE]


@played()
async def test_new_jobs_do_not_wait_for_a_long_job_after_a_single_crash(line):
    handover = Handover()
    await start_after_crash(line, handover)
    job_id = await take_in_solo(handover)
    await sleep(WAIT_S_MAX + 0.5)
    line.intervene("conclude", job_id)
    assert await line.stop_after(0) == ["QUEUED", DONE, DONE]


@pytest.mark.parametrize(("crash_s", "doubt_s"), [(0.1, WAIT_S_MAX), (4, 8)])
@played()
async def test_after_two_crashes_new_jobs_wait_until_a_solo_job_has_outlived_them(line, crash_s, doubt_s):
    handover = Handover()
    add_suspects(line, 0, 0)
    line.start(work, handover=handover)
    await sleep(0.1)
    for _ in range(2):
        job_id = await take_in_solo(handover)
        await sleep(crash_s)
        handover.flags[DIED] = 1
        line.intervene("fail", job_id, error=CRASHED, retryable=False)
    await sleep(10)  # This pause does not count as the time until a crash.
    line.add(0, 0)
    while not handover.flags[WANTED]:  # noqa: ASYNC110 - as the parent does
        await sleep(0.1)
    job_id = await take_in_solo(handover)
    line.intervene("extend", job_id, lease_seconds=60)
    for pause_s, has_run in [(doubt_s - 1, False), (1, True)]:
        await sleep(pause_s)
        line.node.changed.set()  # The waiting job may have returned to the queue.
        await sleep(0.5)
        assert (DONE in line.statuses) == has_run
    line.intervene("conclude", job_id)
    assert await line.stop_after(0) == ["DEAD", "DEAD", DONE, DONE]
