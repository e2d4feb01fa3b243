"""Steps in the threads and tasks of one handler: the order of their replay, and how they end at a stop."""

from __future__ import annotations

import asyncio
import gc
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from cqueue import Cancelled, Context, Suspended
from cqueue.client.job_fields import Step
from cqueue.worker.context import run_of
from cqueue.worker.link import NoWorker, made_up_job
from cqueue.worker.steps import callers
from cqueue.worker.steps.child_pages import Child
from tests.worker.running import END_S


def stored(name, value=None, **fields):
    return Step(name, value, datetime(2026, 1, 1, tzinfo=UTC), **{"attempt": 1, "with_errors": True, **fields})


class Unanswered(NoWorker):
    """An engine whose requests end only when the test completes `response`."""

    def __init__(self):
        super().__init__()
        self.response = Future()

    def store_step(self, *_):
        return self.response

    def gather_children(self, *_):
        return self.response


async def some_iterations():
    for _ in range(4 * callers.SPREAD_ITERATIONS):
        await asyncio.sleep(0)


async def forever():
    await asyncio.Event().wait()


def fail():
    raise KeyError


@pytest.mark.slow
def test_threads_get_their_stored_results_in_the_stored_order(monkeypatch):
    monkeypatch.setattr(callers, "POLL_S", END_S)
    context = Context(job=made_up_job(steps=(stored("first", 1), stored("second", 2))))
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(context.step, "second", int)
        with pytest.raises(TimeoutError):
            second.result(0.01)
        assert (context.step("first", int), second.result()) == (1, 2)


def test_a_step_that_was_stored_after_a_gather_is_replayed_after_its_children_are_read():
    """Otherwise the step would win a race that it had lost."""
    steps = stored("parts", [[2, 2]], has_children=True), stored("parts#gathered"), stored("mail")
    link, order = Unanswered(), []
    context = Context(link, 0, made_up_job(steps=steps))

    async def note(name, awaitable):
        await awaitable
        order.append(name)

    async def handler():
        both = asyncio.gather(
            note("parts", context.gather_async("parts", [{"type": "part"}])),
            note("mail", context.step_async("mail", int)),
        )
        await some_iterations()
        link.response.set_result([Child(2, made_up_job(type="part", status="CONCLUDED"))])
        await both

    asyncio.run(handler())
    assert order == ["parts", "mail"]


@pytest.mark.parametrize("begin", ["step", "gather"])
def test_a_cancellation_during_a_request_arrives_after_the_request_and_no_step_follows(begin):
    link, effects = Unanswered(), []
    context = Context(link, 0, made_up_job())

    async def handler():
        if begin == "gather":
            await context.gather_async("parts", [{"type": "part"}])
        with suppress(KeyError):
            await context.step_async("charge", fail)
        await context.step_async("mail", effects.append, "mail")

    async def cancel():
        task = asyncio.create_task(handler())
        await some_iterations()
        task.cancel()
        await some_iterations()
        assert not task.done()
        link.response.set_result(None)
        await asyncio.wait([task])
        return task.cancelled()

    assert (asyncio.run(cancel()), effects) == (True, [])


@pytest.mark.slow
def test_a_step_whose_lease_is_lost_does_not_wait_for_its_request_whose_failure_causes_no_warning():
    problems = []

    async def cancel():
        asyncio.get_running_loop().set_exception_handler(lambda _loop, problem: problems.append(problem))
        link = Unanswered()
        context = Context(link, 0, made_up_job())
        task = asyncio.create_task(context.step_async("charge", int))
        await some_iterations()
        context.stop("lease_lost")
        task.cancel()
        await some_iterations()
        assert task.cancelled()
        link.response.set_exception(Cancelled())
        await some_iterations()
        with pytest.raises(Cancelled):
            await run_of(context).end_steps_async()

    asyncio.run(cancel())
    gc.collect()
    assert problems == []


@pytest.mark.parametrize("failure", ["caught", "earlier", "now, but the job is cancelled"])
def test_only_a_failure_that_spreads_just_now_lets_a_cancelled_step_finish(failure):
    context = Context(job=made_up_job())

    async def failing_branch():
        with suppress(*[KeyError] * (failure == "caught")):
            await context.step_async("hotel", fail)

    async def handler():
        flight = asyncio.create_task(context.step_async("flight", forever))
        await asyncio.gather(failing_branch(), return_exceptions=True)
        if failure == "earlier":
            await some_iterations()
        if failure.startswith("now"):
            context.stop("cancelled")
        flight.cancel()
        await some_iterations()
        return flight.cancelled()

    assert (asyncio.run(handler()), callers.calling_tasks) == (True, {})


def test_a_cancelled_step_may_be_called_again():
    context = Context(job=made_up_job())

    async def handler():
        first = asyncio.create_task(context.step_async("charge", forever))
        await some_iterations()
        first.cancel()
        await asyncio.wait([first])
        return await context.step_async("charge", int)

    assert asyncio.run(handler()) == 0


def test_the_end_of_an_attempt_waits_for_no_step_once_the_lease_is_lost():
    context, begun, may_end = Context(job=made_up_job()), threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(context.step, "charge", lambda: [begun.set(), may_end.wait(END_S)])
        begun.wait(END_S)
        context.stop("lease_lost")
        run_of(context).end_steps()
        assert not running.done()
        may_end.set()


def test_a_wait_that_outlives_its_handler_ends():
    context = Context(job=made_up_job())

    async def handler():
        left = asyncio.create_task(context.wait_for_async("cancellation"))
        await asyncio.sleep(0)
        await run_of(context).end_steps_async()
        await asyncio.wait([left])
        return type(left.exception())

    assert asyncio.run(handler()) is Cancelled


@pytest.mark.slow
def test_a_forgotten_task_that_is_suspended_causes_no_warning_of_asyncio():
    context, problems = Context(job=made_up_job()), []

    async def handler():
        asyncio.get_running_loop().set_exception_handler(lambda _loop, problem: problems.append(problem))
        await asyncio.wait([asyncio.create_task(context.wait_for_async("paid"))])

    asyncio.run(handler())
    with pytest.raises(Suspended):
        run_of(context).end_steps()
    context = None  # Its exception refers to the task.
    gc.collect()
    assert problems == []


def test_the_steps_of_an_attempt_end_only_once():
    """A framework may end them within the handler, before the worker does."""
    context = Context(job=made_up_job())
    with suppress(Suspended):
        context.wait_for("paid")
    with pytest.raises(Suspended):
        run_of(context).end_steps()
    run_of(context).end_steps()


def test_a_stop_before_a_marker_does_not_park_the_job():
    context = Context(job=made_up_job(steps=(stored("review#patched", {"required": True}),)))
    context.stop("stopping")
    with pytest.raises(Cancelled):  # noqa: PT012 - as the worker calls a handler
        try:
            context.check()
        finally:
            run_of(context).end_steps()
