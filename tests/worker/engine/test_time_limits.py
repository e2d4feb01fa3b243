"""What follows when a handler does not stop, in simulated time. A snapshot has the timeline of each script."""

from __future__ import annotations

from asyncio import CancelledError, sleep

import pytest

from cqueue.system.programs import Program
from cqueue.text.error_lines import last_line
from cqueue.worker.engine import time_limits
from cqueue.worker.engine.lease_keeper import BLOCKED
from tests.worker.timeline import CHECK_INS, DEQUEUES, DONE, EXTENSIONS, STOP, played, stubborn, work

LIMITED, PLAIN = {"timeout_s": 0.45}, {"is_async": False}
ALWAYS = {"interrupt": "always"}


def errors_of(line, job_id):
    return [last_line(each["error"]) for each in line.job(job_id).get("errors", ())]


@pytest.mark.parametrize("kind", [{}, PLAIN], ids=["async", "plain"])
@played(STOP)
async def test_hanging_handlers_end_with_their_process_after_the_healthy_jobs(line, kind):
    line.add(50, 50, type="hangs")
    line.add(3)
    line.start_forked(stubborn, kind, {"hangs": LIMITED | kind}, concurrency=3)
    await sleep(2.5)
    assert line.statuses == ["IN_PROGRESS"] * 3
    assert await line.exit() == ["SCHEDULED", "SCHEDULED", DONE]
    assert (line.engine.is_worn_out, line.engine.has_left_handlers) == (False, True)


@pytest.mark.parametrize(
    ("run_s", "share", "retires"), [(4, 0, False), (4, 1, True), (50, 0, True)], ids=["waits", "computes", "hangs"]
)
@played()
async def test_a_cancelled_handler_that_only_waits_gets_the_grace_period(line, monkeypatch, run_s, share, retires):
    monkeypatch.setattr(time_limits, "thread_processor_s", lambda _thread: share * line.loop.time())
    monkeypatch.setattr(time_limits, "own_programs", list)
    line.add(run_s)
    line.start_forked(stubborn, PLAIN | ALWAYS)
    await sleep(0.1)
    line.intervene("cancel", 1)
    await sleep(6)
    assert line.task.done() == retires
    assert await (line.exit() if retires else line.stop_after(0)) == ["CANCELLED"]


@played(DEQUEUES)
async def test_a_process_that_waits_for_its_turn_works_until_it_has_no_healthy_job(line):
    line.add(50, type="hangs")
    line.add(3)
    line.start(stubborn, PLAIN, {"hangs": LIMITED | PLAIN}, replace=lambda: False)
    await sleep(2)
    line.add(1)
    assert await line.exit() == ["SCHEDULED", DONE, DONE]


@played()
async def test_a_process_that_is_replaced_returns_its_prefetched_jobs_at_once(line):
    line.add(50, type="hangs")
    line.add(2, 2, 2)
    line.start_forked(stubborn, PLAIN, {"hangs": LIMITED | PLAIN}, concurrency=1, prefetch=3)
    await sleep(1.7)
    assert line.statuses == ["IN_PROGRESS", "QUEUED", "QUEUED", "QUEUED"]
    assert await line.exit() == ["SCHEDULED", "QUEUED", "QUEUED", "QUEUED"]


@pytest.mark.parametrize("forks", [True, False])
@played(CHECK_INS)
async def test_a_hanging_handler_is_reported_after_the_grace_if_its_process_cannot_end(line, forks, wording):
    line.add(6, type="hangs")
    line.add(7)
    (line.start_forked if forks else line.start)(stubborn, PLAIN, {"hangs": LIMITED | PLAIN})
    await sleep(4)
    assert line.statuses == ["SCHEDULED", "IN_PROGRESS"]
    assert errors_of(line, 1) == [wording]
    assert await line.stop_after(4) == ["SCHEDULED", DONE]


@played()
async def test_a_coroutine_that_blocks_a_forked_process_hands_the_other_coroutines_back(line):
    line.add(50, type="blocks")
    line.add(50)
    line.delays_s["check-in"] = 1
    line.start_forked(stubborn, {"timeout_s": 1}, {"blocks": LIMITED})
    await sleep(0.1)
    line.block_loop(1)
    assert await line.exit() == ["SCHEDULED", "QUEUED"]
    assert [BLOCKED in error for error in errors_of(line, 1)] == [True]
    assert [(each["jobs"], each["blocked_by"]) for each in line.logged("jobs_handed_back")] == [([2], 1)]


@played()
async def test_blocked_coroutines_do_not_wait_for_a_plain_function_in_their_process(line):
    line.add(50, type="blocks")
    line.add(50)
    line.add(6, type="plain")
    line.start_forked(stubborn, (), {"blocks": LIMITED, "plain": PLAIN}, concurrency=3)
    await sleep(0.1)
    line.block_loop(1)
    blocked = line.attempt(2).context
    await sleep(4)
    assert (line.statuses, blocked.reason) == (["SCHEDULED", "QUEUED", "IN_PROGRESS"], "stopping")
    assert await line.exit() == ["SCHEDULED", "QUEUED", DONE]


@played()
async def test_a_hanging_function_does_not_cut_a_healthy_coroutine_short(line):
    line.add(50, type="hangs")
    line.add(6)
    line.start_forked(work, (), {"hangs": LIMITED | PLAIN})
    assert await line.exit() == ["SCHEDULED", DONE]


@played()
async def test_a_forked_process_waits_for_its_coroutines_again_when_their_loop_is_free(line):
    line.add(50, type="blocks")
    line.add(5)
    line.delays_s["check-in"] = 1
    line.start_forked(stubborn, (), {"blocks": LIMITED})
    await sleep(0.1)
    line.block_loop(1)
    while not line.logged("jobs_handed_back"):  # noqa: ASYNC110 - simulated time
        await sleep(0.05)
    line.block_loop(None)
    assert await line.exit() == ["SCHEDULED", DONE]


@played()
async def test_a_cancelled_coroutine_that_blocks_the_loop_has_not_timed_out(line):
    line.add(50)
    line.start_forked(stubborn, ALWAYS)
    await sleep(0.1)
    line.block_loop(1)
    line.intervene("cancel", 1)
    assert await line.exit() == ["CANCELLED"]
    assert (errors_of(line, 1), line.logged("job_failed")) == ([], [])


@pytest.mark.parametrize("cause", ["many", "blocked"])
@played(CHECK_INS)
async def test_a_process_that_cannot_be_replaced_ends_with_an_error_when_it_is_stuck(line, monkeypatch, cause, wording):
    monkeypatch.setattr(time_limits, "HUNG_MAX", 2)
    monkeypatch.setattr(time_limits, "BLOCKED_S_MAX", 4)
    line.add(*[50] * (2 if cause == "many" else 1))
    line.start(stubborn, LIMITED)
    await sleep(0.1)
    line.block_loop(1 if cause == "blocked" else None)
    with pytest.raises(RuntimeError) as raised:
        await line.exit()
    assert str(raised.value) == wording
    line.has_exited = True


@pytest.mark.parametrize(("verb", "status"), [("cancel", "CANCELLED"), ("conclude", DONE)])
@pytest.mark.parametrize("seconds", [2, 6])
@played()
async def test_with_always_a_job_that_is_called_off_gives_up_its_slot(line, seconds, verb, status):
    line.add(seconds, seconds, 0)
    line.start(stubborn, ALWAYS | PLAIN | {"on_timeout": lambda *_: line.note("(on_timeout)")})
    await sleep(0.1)
    line.intervene(verb, 1)
    line.intervene(verb, 2)
    await sleep(1.5)
    assert line.statuses[2] == DONE
    assert await line.stop_after(5) == [status, status, DONE]
    assert not line.logged("job_failed")


@played()
async def test_without_always_a_cancelled_function_keeps_its_slot_until_its_time_limit(line):
    line.add(4, 0)
    line.start(stubborn, PLAIN | {"timeout_s": 2.95}, concurrency=1)
    await sleep(0.1)
    line.intervene("cancel", 1)
    await sleep(2.5)
    assert line.statuses[1] == "QUEUED"
    assert await line.stop_after(2) == ["CANCELLED", DONE]


@played()
async def test_the_limit_of_a_handler_that_has_lost_its_lease_still_frees_its_slot(line):
    line.add(4, 4, 0)
    line.start(stubborn, PLAIN | {"timeout_s": 1.95})
    await sleep(0.1)
    line.intervene("conclude", 1)
    line.intervene("conclude", 2)
    await sleep(2.5)
    assert line.statuses == [DONE] * 3
    await line.stop_after(2)


def run_program(monkeypatch, line, start_s, end_s):
    """Let the worker's process have a program between these times of the timeline."""
    program = Program(1 + start_s, None)
    monkeypatch.setattr(time_limits, "own_programs", lambda: [program] if line.loop.time() < 1 + end_s else [])


async def obeys(job, _context):
    """Ends when it is asked to stop, in the way that the payload names."""
    try:
        await sleep(50)
    except CancelledError:
        if job.payload == "raises":
            raise ValueError from None
        if job.payload != "returns":
            raise


@pytest.mark.parametrize(
    ("cause", "ending", "program_s", "forks", "is_held"),
    [
        ("cancel", "stops", 0.05, True, True),
        ("cancel", "raises", 0.05, True, True),
        ("limit", "stops", 0.05, True, True),
        ("cancel", "returns", 0.05, True, False),
        ("cancel", "stops", -1, True, False),
        ("cancel", "stops", 0.05, False, False),
    ],
)
@played(EXTENSIONS)
async def test_a_stopped_job_is_held_while_a_program_of_its_handler_runs(  # noqa: PLR0917 - a table of cases
    line, monkeypatch, cause, ending, program_s, forks, is_held
):
    run_program(monkeypatch, line, program_s, 1.45)
    line.add(ending)
    (line.start_forked if forks else line.start)(obeys, LIMITED if cause == "limit" else (), cleanup_s=2)
    await sleep(0.1)
    if cause == "cancel":
        line.intervene("cancel", 1)
    await sleep(1.3)
    assert (line.statuses == ["IN_PROGRESS"]) == is_held
    await sleep(0.3)
    assert line.statuses != ["IN_PROGRESS"]
    await line.stop_after(0)


@played()
async def test_a_process_ends_with_the_program_of_a_cancelled_job(line, monkeypatch):
    run_program(monkeypatch, line, 0.05, 100)
    line.add("stops")
    line.start_forked(obeys)
    await sleep(0.1)
    line.intervene("cancel", 1)
    assert await line.exit() == ["CANCELLED"]
    assert line.engine.has_left_handlers


@pytest.mark.parametrize("has_keeper", [True, False])
@pytest.mark.parametrize("handler", [stubborn, work])
@played(STOP)
async def test_a_forked_process_that_stops_leaves_running_jobs_to_its_keeper(line, monkeypatch, handler, has_keeper):
    """Without a keeper, the process releases them itself. A job uses no attempt either way."""

    async def costly(job, context):
        context.used(3)
        await handler(job, context)

    run_program(monkeypatch, line, 0.05, 100)
    line.add(50)
    line.start_forked(costly, grace_s=0.5, cleanup_s=0.5)
    line.keeper.is_possible = has_keeper
    assert await line.stop_after(0.1) == ["IN_PROGRESS" if has_keeper else "QUEUED"]
    assert await line.exit() == ["QUEUED"]
    assert not errors_of(line, 1)


@played(EXTENSIONS)
async def test_the_keeper_gives_a_handler_more_time_while_its_step_waits_for_a_node(line):
    async def handle(_job, context):
        line.is_down = True
        await context.step_async("one", int)

    line.add(None)
    line.start(handle, {"timeout_s": 2})
    await sleep(0.5)
    due_s, row = line.keeper.held.due_s, line.attempt(1).row
    before_s = due_s[row]
    await sleep(3)
    assert due_s[row] - before_s == pytest.approx(2.5, abs=0.15)
    line.is_down = False
    assert await line.stop_after(3) == [DONE]


@played()
async def test_the_time_of_steps_that_are_answered_counts_for_the_limit(line):
    async def handle(_job, context):
        for number in range(100):
            await context.step_async(f"step-{number}", int)

    line.add(None)
    line.start(handle, LIMITED)
    assert await line.stop_after(2) == ["SCHEDULED"]
