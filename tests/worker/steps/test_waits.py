"""Which answer each wait of a handler gets, also if the handler has cancelled a wait or left it behind."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from cqueue import Context
from cqueue.worker.steps import waits
from cqueue.worker.steps.waits import WaitNumbers
from tests.worker.steps.running import DAY_S, Effects, resume, run

pytestmark = pytest.mark.usefixtures("still_clock")


@pytest.fixture(autouse=True)
def _no_pause_for_lost_races(monkeypatch):
    monkeypatch.setattr(waits, "LOST_RACE_S", 0.0)


@pytest.mark.parametrize(
    ("outcomes_since", "may_take_over", "number", "given_up"), [(0, True, 2, 0), (1, True, 1, 1), (1, False, 2, 0)]
)
def test_a_wait_takes_over_an_open_one_only_if_the_handler_has_gone_on_since(
    outcomes_since, may_take_over, number, given_up
):
    numbers = WaitNumbers()
    with (
        numbers.waiting(["ok"], 0, may_take_over=True),
        numbers.waiting(["ok"], outcomes_since, may_take_over=may_take_over) as second,
    ):
        assert (second.numbers, second.given_up) == ({"ok": number}, given_up)


@pytest.mark.slow
def test_the_wait_after_a_cancelled_wait_gets_the_answer_and_its_own_timeout(q):
    async def handler(_job, context):
        first = asyncio.create_task(context.wait_for_async("ok", DAY_S))
        await context.sleep_async("hour", 3_600)
        first.cancel()
        with suppress(asyncio.CancelledError):
            await first
        return await context.wait_for_async("ok", 7 * DAY_S)

    run(q, handler)
    q.advance(3_600)
    [wait] = resume(q, handler).waits
    assert (wait.names, round((wait.until - q.now).total_seconds() / DAY_S)) == (("ok",), 7)
    q.answer(1, "ok", 0)
    assert resume(q, handler).result == 0


@pytest.mark.slow
def test_a_job_does_not_sleep_in_a_wait_that_its_handler_has_cancelled(q):
    async def handler(_job, context):
        lost = asyncio.create_task(context.wait_for_async("cancellation"))
        await context.step_async("pack", asyncio.sleep, 0.01)
        lost.cancel()
        await context.wait_for_async("paid")

    assert [wait.names for wait in run(q, handler).waits] == [("paid",)]


@pytest.mark.slow
def test_a_wait_that_the_handler_leaves_behind_does_not_suspend_its_job(q):
    left = []

    async def handler(_job, context):
        left.append(asyncio.create_task(context.wait_for_async("cancellation")))
        return await context.step_async("pack", asyncio.sleep, 0.01, "packed")

    assert run(q, handler).result == "packed"


@pytest.mark.slow
@pytest.mark.parametrize("order", ["step, wait", "failed step, wait", "wait, step", "step, step"])
def test_a_name_that_a_handler_uses_twice_ends_the_job(q, order):
    effects = Effects()

    def handler(_job, context):
        for kind in order.split(", "):
            if kind == "wait":
                context.sleep("pay", 0)
            elif kind == "step":
                context.step("pay", effects.add, "pay")
            else:
                with suppress(ZeroDivisionError):
                    context.step("pay", lambda: 1 / 0)
        effects.add("went on")

    job = run(q, handler, step_tries=1)
    assert (job.status, job.parked, effects) == ("DEAD", None, ["pay"] * order.startswith("step"))


@pytest.mark.slow
def test_a_step_that_was_replayed_and_a_wait_of_that_name_are_a_mistake_and_no_deployment(q):
    def handler(_job, context):
        with suppress(ZeroDivisionError):
            context.step("pay", lambda: 1 / 0)
        context.sleep("night", 0)
        context.wait_for("pay")

    job = run(q, handler, step_tries=1)
    assert (job.status, job.parked) == ("DEAD", None)


def test_outside_of_a_worker_each_wait_ends_at_once():
    context = Context()
    assert (context.sleep("night", DAY_S), context.wait_for("ok"), context.wait_for_any(["a", "b"])) == (None,) * 3


def test_a_string_is_no_list_of_names():
    with pytest.raises(TypeError):
        Context().wait_for_any("ok")


@pytest.mark.parametrize("name", ["", "x" * 129, "two\nlines", 5])
def test_an_invalid_name_is_refused(name):
    with pytest.raises(ValueError, match=r"^name"):
        Context().wait_for(name)


@pytest.mark.parametrize("error", [None, KeyError()])
def test_a_wait_after_the_outcome_of_a_step_replaces_the_wait_that_was_left_behind(q, error):
    def work():
        if error:
            raise error

    async def handler(_job, context):
        listener = asyncio.create_task(context.wait_for_async("stop", 30))
        await asyncio.sleep(0)
        await asyncio.gather(context.step_async("work", work), return_exceptions=True)
        return [await context.wait_for_async("stop", 50), await listener]

    assert (run(q, handler, step_tries=1).run_at - q.now).total_seconds() == pytest.approx(50, abs=1)
    q.answer(1, "stop", "now")
    assert resume(q, handler, step_tries=1).result == ["now", "now"]


@pytest.mark.parametrize("next_note", [None, "Ask the manager?"])
def test_the_note_of_a_cancelled_wait_is_cleared_but_not_that_of_the_next_wait(q, next_note):
    async def handler(_job, context):
        context.progress(note="Ask the clerk?")
        clerk = asyncio.create_task(context.wait_for_async("clerk"))
        await context.sleep_async("hour", 3_600)
        clerk.cancel()
        context.progress(50, next_note)
        with suppress(asyncio.CancelledError):
            await clerk
        await context.wait_for_async("manager")

    assert run(q, handler).progress.note == "Ask the clerk?"
    q.advance(3_600)
    job = resume(q, handler)
    assert ("manager",) in [wait.names for wait in job.waits]
    assert job.progress.note == (next_note or "")


def test_a_branch_does_not_wait_with_the_note_of_another_branch_that_has_its_answer(q):
    async def handler(_job, context):
        async def ask(name):
            context.progress(note=f"Refund the {name}?")
            await context.wait_for_async(name)

        await asyncio.gather(ask("teapot"), ask("kettle"))

    q.answer(run(q, handler).id, "kettle", True)
    job = resume(q, handler)
    assert (job.waiting_for, job.progress.note) == ("teapot", "")
