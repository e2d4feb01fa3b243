"""What an engine does, and when. Each script checks how its jobs end, and a snapshot has the timeline."""

from __future__ import annotations

from asyncio import sleep, wrap_future

import pytest

from cqueue.server.core.types.operations import Dequeue
from cqueue.worker import unsent_output
from cqueue.worker.context import run_of
from cqueue.worker.engine.batches import BatchContext
from cqueue.worker.engine.lease_keeper import CRASHED
from cqueue.worker.engine.solo import next_suspect
from cqueue.worker.plan import Batching
from cqueue.worker.processes.handover import UNAVAILABLE, Handover
from cqueue.worker.processes.held_jobs import KeeperNotice
from tests.worker.timeline import (
    CHECK_INS,
    DEQUEUES,
    DONE,
    FULL,
    INVALID,
    LOST,
    STOP,
    TOO_OLD,
    played,
    stubborn,
    work,
)


async def report(job, context):
    """Send the kind of report that the payload names."""
    match job.payload:
        case "step":
            context.used(2)
            await context.step_async("one", lambda: context.write("chunk") or "marked")
        case "next":
            context.enqueue_next([{"queue": "next", "payload": "marked"}])
        case "error":
            raise ValueError("marked")
        case "log":
            context.log("marked")
        case "output":
            context.write("marked")
            await sleep(0.5)
            context.write("more")
        case "sleep":
            await context.sleep_async("marked", 100)
        case "defaults":
            for _ in range(2):
                await wrap_future(run_of(context).link.store_defaults(run_of(context).row, job, {"max_attempts": 9}))
    return "marked" if job.payload == "result" else None


@pytest.mark.parametrize(
    ("kind", "part", "refusal", "status"),
    [
        ("result", b"marked", INVALID, "DEAD"),
        ("result", b'"next"', INVALID, DONE),
        ("step", b"nothing", INVALID, DONE),
        ("step", b"marked", INVALID, "DEAD"),
        ("next", b"marked", INVALID, "DEAD"),
        ("next", b"marked", LOST, "IN_PROGRESS"),
        ("next", b'"enqueue"', FULL, "SCHEDULED"),
        ("error", b"marked", INVALID, "SCHEDULED"),
        ("error", b'"error"', INVALID, "IN_PROGRESS"),
        ("log", b"marked", INVALID, DONE),
        ("output", b"marked", INVALID, DONE),
        ("sleep", b"marked", INVALID, "DEAD"),
        ("defaults", b"defaults", TOO_OLD, "SCHEDULED"),
        ("defaults", b"defaults", INVALID, "DEAD"),
    ],
)
@played()
async def test_a_refused_report_harms_no_other_job(line, kind, part, refusal, status):
    line.refusals[part] = refusal
    line.delays_s["1/progress"] = 0.005  # Versions of Python order the effects of simultaneous responses differently.
    line.add(kind, None, None)
    line.start(report)
    assert await line.stop_after(2.5) == [status, DONE, DONE]


@pytest.mark.parametrize("prefetch", [0, 2, None])
@played(DEQUEUES)
async def test_a_free_slot_gets_the_next_job_at_once(line, prefetch):
    line.add(0.21, 0.33, 0.21, 0.33, 0.21)
    line.start(work, prefetch=prefetch)
    await sleep(1)
    for _ in range(4):
        line.add(0)
        await sleep(0.06)
    assert await line.stop_after(0.1) == [DONE] * 9


@played(DEQUEUES)
async def test_prefetched_jobs_do_not_wait_behind_a_slow_job(line):
    line.add(*[0] * 8, 8, 0, 0)
    line.start(work, prefetch=None, concurrency=1)
    await sleep(2)
    assert line.statuses[-3:] == ["IN_PROGRESS", "QUEUED", "QUEUED"]
    assert await line.stop_after(7) == [DONE] * 11


@played(STOP)
async def test_a_stop_returns_waiting_jobs_at_once_and_slow_jobs_after_the_grace(line):
    line.add(1, 50, 0)
    line.start(work, prefetch=1)
    assert await line.stop_after(0.5) == [DONE, "QUEUED", "QUEUED"]


@played(DEQUEUES, STOP)
async def test_a_job_that_arrives_during_a_stop_goes_back(line):
    line.start(work)
    line.loop.call_later(1.1, line.add, 0)
    assert await line.stop_after(1) == ["QUEUED"]
    assert line.job(1)["attempt"] == 0


@pytest.mark.parametrize("limit", [{"max_jobs": 2}, {"max_memory_mib": 1}])
@played(DEQUEUES, STOP)
async def test_a_process_at_its_limit_finishes_its_jobs_and_ends(line, limit):
    line.add(0.2, 0.7, 0)
    line.start(work, **limit)
    await line.task
    assert (line.statuses, line.engine.is_worn_out) == ([DONE, DONE, "QUEUED"], True)


@pytest.mark.parametrize(("verb", "status"), [("cancel", "CANCELLED"), ("conclude", DONE)])
@pytest.mark.parametrize("kind", ["extend", "progress", "write", "step"])
@played()
async def test_each_response_can_stop_a_handler(line, kind, verb, status):
    async def handle(job, context):
        line.intervene(verb, job.id)
        if kind == "step":
            await context.step_async("one", int)
        elif kind != "extend":
            getattr(context, kind)(1)
        await sleep(50)

    line.add(None)
    line.start(handle)
    await sleep(2)
    assert (line.statuses, len(line.engine._held)) == ([status], 0)
    await line.stop_after(0)


@pytest.mark.parametrize("notice", [KeeperNotice.CANCEL_REQUESTED, KeeperNotice.LOST])
@played()
async def test_a_notice_of_the_keeper_stops_a_handler(line, notice):
    line.add(50)
    line.start(work, max_jobs=1)
    await sleep(0.15)
    [attempt] = line.engine._held
    line.engine._held.table.answer(attempt.row, attempt.job.lease_token, notice)
    await sleep(0.15)
    assert not attempt.is_held
    await line.task


@pytest.mark.parametrize("seconds", [2, 4, 8])
@played()
async def test_a_handler_beyond_its_limit_gives_up_its_slot(line, seconds):
    line.add(seconds, 0)
    entry = {"timeout_s": 0.45, "on_timeout": lambda *_: line.note("(on_timeout)"), "max_attempts": 9}
    line.start(stubborn, entry, concurrency=1)
    assert (await line.stop_after(9))[1] == DONE


@played()
async def test_an_outage_pauses_the_limit_of_a_handler_that_waits_for_its_step(line):
    async def handle(_job, context):
        line.is_down = True
        await context.step_async("one", int)

    line.add(None)
    line.start(handle, {"timeout_s": 2}, concurrency=1)
    await sleep(3.5)
    line.is_down = False
    assert await line.stop_after(3) == [DONE]


@played()
async def test_an_outcome_waits_for_the_end_of_an_outage(line):
    line.add(0.5, 0.7)
    line.start(work)
    await sleep(0.2)
    line.is_down = True
    await sleep(3)
    line.is_down = False
    assert await line.stop_after(2) == [DONE, DONE]


@played()
async def test_output_beyond_the_limit_is_cut_once(line, monkeypatch):
    monkeypatch.setattr(unsent_output, "WRITTEN_BYTES_MAX", 10)
    monkeypatch.setattr(unsent_output, "REPORT_BYTES", 20)

    async def handle(_job, context):
        for number in range(9):
            context.write(number)

    line.add(None)
    line.start(handle)
    assert await line.stop_after(1) == [DONE]


def start_batches(line, seconds, **settings):
    async def function(items, context):
        line.note(f"(a batch of {len(items)} begins)")
        context.progress(50)
        context.write(1)
        context.log("line")
        context.used(6)
        await sleep(seconds)

    line.start(work, {"batching": Batching(function, True, 3, 2.05, BatchContext)}, concurrency=1, **settings)


@pytest.mark.parametrize("stop_s", [1, 3])
@played()
async def test_a_batch_begins_when_it_is_full_or_due_or_the_worker_stops(line, stop_s):
    line.add(0, 0, 0, 0)
    start_batches(line, 0.33)
    assert await line.stop_after(stop_s) == [DONE] * 4


@played(STOP)
async def test_a_retiring_process_waits_for_no_full_batch(line):
    line.add(0, 0)
    start_batches(line, 0, max_jobs=2)
    await sleep(0.5)
    assert (line.statuses, line.task.done()) == ([DONE] * 2, True)


@pytest.mark.parametrize(("jobs", "cancelled"), [(1, 1), (2, 1), (3, 1), (3, 3)])
@played()
async def test_a_batch_goes_on_for_the_jobs_that_are_not_cancelled(line, jobs, cancelled):
    line.add(*[0] * jobs)
    start_batches(line, 2.5)
    await sleep(0.5)
    for job_id in line.ids[:cancelled]:
        line.intervene("cancel", job_id)
    assert (await line.stop_after(5))[cancelled:] == [DONE] * (jobs - cancelled)


@pytest.mark.parametrize(
    ("event", "status"), [("stop", "QUEUED"), ("unavailable", DONE), ("cancel", "CANCELLED"), ("busy", "QUEUED")]
)
@played()
async def test_a_suspect_of_a_crash_does_not_wait_for_ever(line, event, status):
    handover = Handover()
    line.add(0, 0)
    for job in line.node.apply(Dequeue(2)).jobs:
        line.intervene("fail", job.id, error=CRASHED, retry_in_seconds=0)
    line.start(work, handover=handover)
    await sleep(0.2)
    assert (await next_suspect(handover)).id == 1
    line.intervene("conclude", 1)
    handover.flags[UNAVAILABLE] = event == "unavailable"
    if event == "cancel":
        line.intervene("cancel", 2)
    assert await line.stop_after(0 if event == "stop" else 5.5) == [DONE, status]
    assert not handover.needs_process


@played(DEQUEUES, CHECK_INS)
async def test_prefetched_jobs_go_to_an_idle_worker(line):
    line.add(*[0] * 8, 2, 0, 0)
    line.advice = {"give_back": True, "unserved": {"other": ["video"]}}
    line.start(work, prefetch=None, concurrency=1)
    await sleep(0.4)
    assert line.statuses[-2:] == ["QUEUED"] * 2
    assert await line.stop_after(2) == [DONE] * 11


@pytest.mark.parametrize("others", ["healthy", "failing", "unknown"])
@played(CHECK_INS)
async def test_a_failing_worker_steps_back_only_for_healthy_workers(line, others):
    line.add(*["error"] * 12)
    line.advice = {"ok_elsewhere": ["mail"] if others == "healthy" else []}
    line.refusals = {b"health": INVALID} if others == "unknown" else {}
    line.start(report, concurrency=1)
    await sleep(2)
    assert ("QUEUED" in line.statuses) == (others == "healthy")
    line.advice = {}
    await line.stop_after(8)


@pytest.mark.parametrize("watch", [True, False])
@played(CHECK_INS)
async def test_an_idle_worker_checks_in_only_if_it_is_to_watch(line, watch):
    line.advice = {"watch": watch}
    line.start(work)
    await sleep(22)
    assert sum("check-in" in text for _, text in line.notes) == (4 if watch else 1)
    await line.stop_after(0)


@played()
async def test_a_terminal_gets_sums_while_many_jobs_end(line, monkeypatch):
    monkeypatch.setattr("cqueue.logs.is_terminal", lambda: True)
    line.start(work, log_jobs=None, concurrency=12)
    for count in (12, 1, 1, 12):
        await sleep(1.1)
        line.add(*[0] * count)
    assert await line.stop_after(0.2) == [DONE] * 26
