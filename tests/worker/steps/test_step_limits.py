"""A step with `retrying(n)` runs at most n times for each call, whatever else fails in its job."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from cqueue import Retry, Throttled
from tests.support import eventually
from tests.worker.steps.running import DAY_S, Effects, worker_of

ALWAYS = 10_000


def effect(effects, name, failures=ALWAYS, kind=ConnectionError):
    effects.append(name)
    if effects.count(name) <= failures:
        raise kind


def work(q, handler, **settings):
    """Run the first job until it has ended."""
    for _ in range(10):
        q.run_due(worker_of(q, handler, fork=False, **settings), retries=True)
        if q.get(1).status in {"DEAD", "CONCLUDED"}:
            break
        q.advance(DAY_S)
    return q.get(1)


@pytest.fixture
def effects(q):
    q.enqueue(max_attempts=6)
    return Effects()


@pytest.mark.parametrize(("limit", "on", "runs"), [(1, Exception, 1), (3, Exception, 3), (3, KeyError, 1)])
def test_an_uncaught_error_ends_the_job_and_a_redrive_by_filter_gives_new_tries(q, effects, limit, on, runs):
    def handler(_job, context):
        context.retrying(limit, on=on).step("charge", effect, effects, "charge")

    job = work(q, handler)
    assert (job.status, len(effects), job.step_errors) == ("DEAD", runs, ())
    assert "redrive the job" in job.errors[-1].error
    assert job.errors[-1].error.endswith("ConnectionError")
    assert q.redrive_where(queue="default").matched == 1
    assert (work(q, handler).status, len(effects)) == ("DEAD", 2 * runs)


def test_a_caught_error_is_kept_through_the_retries_of_other_code_until_the_job_dies(q, effects):
    def handler(_job, context):
        with suppress(ConnectionError):
            context.retrying(1).step("charge", effect, effects, "charge")
        effect(effects, "read")

    job = work(q, handler)
    assert (job.status, effects, job.step_errors) == ("DEAD", ["charge", *["read"] * 6], ())


def test_a_timeout_around_the_step_does_not_repeat_it(q, effects):
    async def charge(limit):
        effects.append("charge")
        limit.reschedule(0)
        await asyncio.Event().wait()

    async def handler(_job, context):
        async with asyncio.timeout(None) as limit:
            await context.retrying(1).step_async("charge", charge, limit)

    assert (work(q, handler).status, effects) == ("DEAD", ["charge"])


@pytest.mark.parametrize(("kind", "failures"), [(ConnectionError, 6), (Throttled(0), 2)])
def test_the_failures_of_another_branch_do_not_repeat_the_step(q, effects, kind, failures):
    async def handler(_job, context):
        async def charge():
            with suppress(ConnectionError):
                await context.retrying(2, backoff=0).step_async("charge", effect, effects, "charge")

        await asyncio.gather(charge(), context.step_async("mail", effect, effects, "mail", failures, kind))

    work(q, handler)
    assert effects.count("charge") == 2


@pytest.mark.parametrize("request_of_handler", [Retry, partial(Throttled, 0)])
@pytest.mark.parametrize("is_in_except_block", [False, True])
def test_the_handler_can_ask_for_another_call(q, effects, request_of_handler, is_in_except_block):
    def handler(_job, context):
        try:
            return context.retrying(1).step("charge", effect, effects, "charge", 2)
        except ConnectionError as error:
            if is_in_except_block:
                raise request_of_handler() from error
        raise request_of_handler()

    assert (work(q, handler).status, len(effects)) == ("CONCLUDED", 3)


def test_each_call_of_a_loop_has_its_own_tries(q, effects):
    def handler(_job, context):
        for _ in range(2):
            with suppress(ConnectionError):
                context.retrying(2).step("charge", effect, effects, "charge")
        context.retrying(2).step("charge", effect, effects, "charge")

    assert (work(q, handler).status, len(effects)) == ("DEAD", 6)


def test_throttling_is_no_try(q, effects):
    def handler(_job, context):
        context.retrying(1).step("charge", effect, effects, "charge", 2, Throttled(0))

    assert (work(q, handler).status, len(effects)) == ("CONCLUDED", 3)


def test_a_redrive_does_not_repeat_a_step_that_another_step_has_followed(q, effects):
    def handler(_job, context):
        try:
            context.retrying(1).step("ship", effect, effects, "ship")
        finally:
            context.step("refund", effects.add, "refund")

    work(q, handler)
    q.redrive(1)
    assert (work(q, handler).status, effects) == ("DEAD", ["ship", "refund"])


def test_the_advice_of_a_dead_job_names_the_steps_that_may_have_had_a_fallback(q, effects):
    def handler(_job, context):
        try:
            context.retrying(1).step("card", effect, effects, "card")
        except ConnectionError:
            context.step("transfer", effects.add, "transfer")
        try:
            context.retrying(1).step("mail", effect, effects, "mail")
        finally:
            context.step("alert", effects.add, "alert")

    advice = work(q, handler).errors[-1].error
    assert "if it is safe to also repeat card, for which a fallback" in advice
    assert "If that is not safe, rewind the job to mail." in advice


# -- the time limit --------------------------------------------------------------------------------

LIMIT_S = 0.01


@pytest.fixture
def overrun(ready_for_limit):
    """A function that lets the time limit pass, and returns when the worker has asked the handler to stop."""

    def overrun(context):
        ready_for_limit.set()
        try:
            context.cancelled.wait()
        finally:
            ready_for_limit.clear()

    return overrun


@pytest.fixture
def slow_charge(effects, overrun):
    def charge(context):
        effects.append("charge")
        overrun(context)
        context.check()

    return charge


@pytest.mark.parametrize("limit", [1, 3])
def test_a_try_that_the_time_limit_interrupts_counts_and_a_redrive_gives_new_tries(q, effects, slow_charge, limit):
    def handler(_job, context):
        context.retrying(limit, on=KeyError).step("charge", slow_charge, context)

    job = work(q, handler, timeout_s=LIMIT_S)
    assert (job.status, len(effects), job.step_errors) == ("DEAD", limit, ())
    assert "TimeoutError" in job.errors[-1].error
    q.redrive(1)
    assert (work(q, handler, timeout_s=LIMIT_S).status, len(effects)) == ("DEAD", 2 * limit)


def test_the_handler_can_catch_the_timeout_of_the_last_try_of_an_async_step(q, effects, ready_for_limit):
    async def charge():
        effects.append("charge")
        ready_for_limit.set()
        try:
            await asyncio.Event().wait()
        finally:
            ready_for_limit.clear()

    async def handler(_job, context):
        try:
            await context.retrying(2).step_async("charge", charge)
        except TimeoutError:
            await context.step_async("ask", effects.add_async, "ask")

    assert (work(q, handler, timeout_s=LIMIT_S).status, effects) == ("CONCLUDED", ["charge", "charge", "ask"])


def test_a_redrive_gives_new_tries_if_the_time_limit_has_ended_the_last_attempt(q, effects, slow_charge):
    def handler(_job, context):
        context.retrying(6).step("charge", slow_charge, context)

    assert (work(q, handler, timeout_s=LIMIT_S).status, len(effects)) == ("DEAD", 6)
    q.redrive(1)
    assert (work(q, handler, timeout_s=LIMIT_S).status, len(effects)) == ("DEAD", 12)


def test_a_try_that_returns_after_the_time_limit_keeps_its_result(q, effects, overrun):
    def handler(_job, context):
        return context.retrying(1).step("charge", lambda: overrun(context) or effects.add("charge", "paid"))

    job = work(q, handler, timeout_s=LIMIT_S, interrupt=False)
    assert (job.result, effects, job.step_errors) == ("paid", ["charge"], ())


@pytest.mark.parametrize("place", ["inside the step", "after its error"])
def test_a_try_counts_although_the_handler_hangs(q, effects, overrun, place):
    def hang(context):
        overrun(context)
        stored.append(eventually(lambda: q.get(1).step_errors))

    def charge(context):
        effects.append("charge")
        if place == "inside the step":
            hang(context)
        raise ConnectionError

    def handler(job, context):
        with suppress(ConnectionError, TimeoutError):
            context.retrying(1).step("charge", charge, context)
        if job.attempt == 1 and not stored:
            hang(context)

    stored = []
    assert (work(q, handler, timeout_s=LIMIT_S, interrupt=False).status, effects) == ("CONCLUDED", ["charge"])
    assert len(stored) == 1
