"""How an engine looks after its keeper and its leases, and how it stops. A snapshot has the timeline of each script."""

from __future__ import annotations

import logging
from asyncio import CancelledError, Event, sleep
from contextlib import asynccontextmanager, suppress

import pytest

from cqueue.server.core.types.operations import Dequeue, Outage
from cqueue.worker.engine import engine, lifespans
from cqueue.worker.outcomes import GivenBack
from cqueue.worker.processes.held_jobs import STOPPING
from tests.worker.timeline import DEQUEUES, DONE, EXTENSIONS, LEASE_S, NOTHING_LEFT, STOP, played, stubborn, work


@played()
async def test_a_keeper_that_has_ended_is_replaced_only_while_jobs_need_it(line):
    line.start(work)
    for seconds in (0, 1.5):
        line.keeper.has_ended = True
        await sleep(1)
        assert line.keeper.has_ended
        line.add(seconds)
        await sleep(0.05)
        assert not line.keeper.has_ended
    line.keeper.has_ended = True
    await sleep(1.2)
    assert not line.keeper.has_ended
    assert await line.stop_after(1) == [DONE, DONE]


@played()
async def test_an_idle_engine_does_not_wake_up_to_watch(line):
    line.add(0)
    line.start(work)
    await sleep(1)
    watched_s = line.keeper.held.clock[0]
    await line.stop_after(1)
    assert line.keeper.held.clock[0] == watched_s


@pytest.mark.parametrize("until_empty", [False, True])
@played()
async def test_only_a_worker_that_waits_for_jobs_checks_the_names_of_its_queues(line, until_empty):
    line.responses["left"] = lambda: NOTHING_LEFT
    line.start(work, until_empty=until_empty)
    await line.stop_after(0.1)
    assert line.checked_queues == ["default"] * (not until_empty)


@played()
async def test_an_outcome_whose_wake_up_was_lost_is_still_reported(line):
    """An exception that a program raises in the thread of a handler can interrupt the wake-up."""
    line.add(0.2)
    line.start(work)
    line.engine._executors._is_scheduled = True
    await sleep(0.4)
    assert line.statuses == [DONE]
    await line.stop_after(0)


@played()
async def test_an_engine_notices_that_a_handler_has_patched_its_threads(line, monkeypatch):
    def exit_if_patched():
        raise OSError

    line.add(0.2)
    line.start(work)
    monkeypatch.setattr(engine, "exit_if_patched", exit_if_patched)
    with pytest.raises(OSError):
        await line.task


@played()
async def test_a_process_below_its_memory_limit_goes_on(line):
    line.add(0, 0)
    line.start(work, concurrency=1, max_memory_mib=10**9)
    assert await line.stop_after(0.2) == [DONE, DONE]


@played()
async def test_a_retry_gets_the_attempts_of_the_worker_before_it_begins(line):
    """Its earlier attempt may have ended with its lease, when no worker could store the number."""
    line.add(0.5)
    line.intervene("fail", line.node.apply(Dequeue(1)).jobs[0].id, retry_in_seconds=0)
    line.start(work, {"max_attempts": 9})
    await sleep(0.2)
    assert line.job(1)["max_attempts"] == 9
    await line.stop_after(0.5)


@played(STOP)
async def test_a_stop_hands_back_the_jobs_of_handlers_that_go_on_but_names_no_cancelled_job(line):
    line.add(6, 6)
    line.start(stubborn, grace_s=2)
    await sleep(0.1)
    line.intervene("cancel", 2)
    line.engine.stop()
    assert line.keeper.held.flags[0] == STOPPING, "after a kill, the keeper would count a crash"
    assert await line.exit() == ["QUEUED", "CANCELLED"]
    assert [each["jobs"] for each in line.logged("jobs_handed_back")] == ["mail #1"]


@played(STOP)
async def test_a_stop_names_the_interrupted_functions_that_have_not_ended(line, monkeypatch):
    monkeypatch.setattr(engine, "interrupt_for_exit", lambda _: True)
    line.add(4, 60)
    line.start_forked(stubborn, grace_s=2, unwind_s=2)
    await sleep(0.1)
    line.engine.stop()
    assert (await line.exit())[1] == "QUEUED"
    assert [each["jobs"] for each in line.logged("cleanup_not_finished")] == ["mail #2"]


@played(STOP)
async def test_a_stopping_worker_without_a_node_gives_up_its_requests_and_names_the_lost_outcomes(line):
    line.add(0.2)
    line.start(work, grace_s=2)
    await sleep(0.1)
    line.refusals[b""] = (503, "no_leader")
    line.engine.stop()
    await sleep(0.4)
    asked = len(line.sent("check-in") + line.sent("dequeue"))
    await line.task
    line.has_exited = True
    assert len(line.sent("check-in") + line.sent("dequeue")) == asked
    assert [each["id"] for each in line.logged("outcome_not_reported")] == [1]


@played(DEQUEUES, STOP)
async def test_a_job_that_arrives_after_the_stop_has_given_up_its_dequeue_is_not_taken(line):
    line.add(2)
    line.start(work)
    line.loop.call_later(1, line.add, 0)
    assert await line.stop_after(0.1) == [DONE, "QUEUED"]
    assert not line.sent("release")


@played(STOP)
async def test_a_lifespan_that_does_not_close_holds_up_a_stop_only_for_the_cleanup(line):
    @asynccontextmanager
    async def lifespan():
        yield
        await Event().wait()

    line.start(work, lifespan=lifespan(), cleanup_s=lifespans.CLOSE_S_MIN)
    await line.stop_after(0.1)
    line.has_exited = True
    assert line.logged("lifespan_not_closed")


def end_outage(line, seconds):
    """Let the node respond again, and keep the leases as after an outage of the whole cluster."""
    line.is_down = False
    line.node.apply(Outage(line.node.now_ms(), int(seconds * 1000)))


@pytest.mark.parametrize("is_async", [False, True])
@played(EXTENSIONS)
async def test_a_lease_is_in_doubt_only_while_no_node_extends_it(line, is_async):
    """A coroutine is cancelled once, and its job goes back. A function that does not look at its context goes on."""
    cancellations = []

    async def handle(_job, _context):
        for _ in range(19):
            try:
                await sleep(1)
            except CancelledError:
                cancellations.append(line.loop.time())

    line.add(None)
    line.start(handle, {"is_async": is_async}, max_jobs=1)
    for _ in range(2):
        await sleep(0.5)
        line.is_down = True
        await sleep(LEASE_S + 1)
        end_outage(line, LEASE_S + 1)
        await sleep(1)
    await line.task
    assert (line.statuses, len(cancellations)) == (["QUEUED" if is_async else DONE], is_async)


@played()
async def test_a_late_extension_of_a_finished_job_casts_no_doubt_on_the_next_job_in_its_slot(line):
    """The new lease would seem as old as that extension, and the handler would be cancelled."""
    line.delays_s["extend"] = LEASE_S + 2
    line.add(2)
    line.start(work, concurrency=1)
    await sleep(LEASE_S + 2)
    line.delays_s.clear()
    line.add(3)
    assert await line.stop_after(4) == [DONE, DONE]
    assert not line.logged("lease_in_doubt")


@played(EXTENSIONS)
async def test_a_job_that_has_ended_is_neither_doubted_nor_cancelled(line):
    contexts = []

    async def handle(job, context):
        contexts.append(context)
        line.intervene("cancel", job.id)
        line.is_down = True

    line.add(None)
    line.refusals[b"run_seconds"] = (503, "no_leader")
    line.start(handle, concurrency=1, max_jobs=1)
    await sleep(LEASE_S + 1.5)
    end_outage(line, LEASE_S + 1.5)
    await sleep(1.5)
    line.refusals.clear()
    await line.task
    assert (line.logged("lease_in_doubt"), contexts[0].reason) == ([], None)


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("verb", ["conclude", "release"])
@played()
async def test_only_a_result_that_comes_too_late_is_worth_a_warning(line, verb, is_lost):
    async def handle(job, _context):
        if is_lost:
            line.intervene("fail", job.id, retryable=False)
        if verb == "release":
            raise GivenBack(50)

    logging.getLogger("cqueue").setLevel(logging.DEBUG)
    line.add(None)
    line.responses["history"] = lambda: {"id": 1, "changes": []}
    line.start(handle, {"may_report": True})
    await line.stop_after(0.1)
    [record] = [record for record in line.records if record.event == "job_settled"]
    assert (record.levelname == "WARNING", record.fields["verb"]) == (is_lost and verb == "conclude", verb)
    line.note(record.fields["outcome"])


@played()
async def test_a_function_that_returns_early_because_of_a_doubt_has_not_finished_its_job(line):
    async def handle(_job, context):
        line.is_down = True
        while not context.lease_lost:  # noqa: ASYNC110 - as a plain function would
            await sleep(0.5)
        end_outage(line, LEASE_S + 2)

    line.add(None)
    line.start(handle, {"is_async": False}, max_jobs=1)
    await line.task
    assert line.statuses == ["QUEUED"]


@played(EXTENSIONS)
async def test_only_one_extension_is_under_way_and_it_names_waiting_jobs_first(line):
    """A handler that learns of a cancel frees its slot at once, for a job that may be cancelled, too."""
    line.add(4, 0)
    line.delays_s["extend"] = 1.5
    line.start(work, concurrency=1, prefetch=1)
    await sleep(2.5)
    assert [[each["id"] for each in body["jobs"]] for body in line.sent("extend")] == [[2, 1]]
    await line.stop_after(2)


@played(EXTENSIONS)
async def test_a_prefetched_job_that_is_cancelled_never_begins(line):
    line.add(1.5, 0)
    line.start(work, concurrency=1, prefetch=1)
    await sleep(0.1)
    line.intervene("cancel", 2)
    assert await line.stop_after(2) == [DONE, "CANCELLED"]
    assert line.sent("release")[0]["jobs"][0]["begun"] is False


@pytest.mark.parametrize(("writes", "status"), [(False, DONE), (True, "SCHEDULED")])
@played()
async def test_the_keeper_concludes_a_job_of_a_killed_worker_only_if_no_output_would_be_missing(line, writes, status):
    async def handle(_job, context):
        line.is_down = True
        if writes:
            context.write("last")

    line.add(None)
    line.start(handle)
    await sleep(0.1)
    line.keeper.settle()
    line.has_exited = True
    assert line.statuses == [status]


@played()
async def test_a_coroutine_that_swallows_its_sleep_still_sleeps(line):
    async def handle(_job, context):
        with suppress(BaseException):
            await context.sleep_async("night", 100)

    line.add(None)
    line.start(handle)
    assert await line.stop_after(0.5) == ["SCHEDULED"]


@played(STOP)
async def test_a_stop_does_not_wait_for_a_check_in_that_hangs(line):
    line.delays_s["check-in"] = 50
    line.start(work)
    await line.stop_after(0.1)
    assert line.loop.time() < 2
