"""Which tries of a step count, and what its job remembers of them. test_step_tries.py has the rule of the tries."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from cqueue import Dead, Parked, Retry
from cqueue.worker.steps import waits
from tests.worker.steps.running import DAY_S, Effects, leave_as_version_1, worker_of

ALWAYS = 10_000

pytestmark = pytest.mark.usefixtures("still_clock")


def work(q, handler, *, retries=True, **settings):
    q.run_due(worker_of(q, handler, **{"fork": False, "step_tries": 2, **settings}), retries=retries)
    return q.get(1)


def effect(effects, name, failures=0):
    effects.append(name)
    if effects.count(name) <= failures:
        raise ConnectionError(name)
    return name


async def settled(*branches):
    """Let all branches end, and raise the first error that is no `Suspended`."""
    for outcome in await asyncio.gather(*branches, return_exceptions=True):
        if isinstance(outcome, Exception):
            raise outcome


# -- what a job keeps


def test_a_concluded_job_shows_the_error_that_its_handler_has_caught_last(q):
    def handler(_job, context):
        with suppress(ConnectionError):
            context.step("optional", effect, Effects(), "optional", ALWAYS)

    q.enqueue()
    assert [(each.name, each.will_retry) for each in work(q, handler).step_errors] == [("optional", False)]


def test_a_caught_error_that_no_step_has_followed_is_forgotten_if_the_attempt_fails(q):
    effects = Effects()

    def handler(_job, context):
        with suppress(ConnectionError):
            context.step("optional", effect, effects, "optional", 1)
        effect(effects, "read", 1)

    q.enqueue()
    assert (work(q, handler, step_tries=1).status, effects) == ("CONCLUDED", ["optional", "read"] * 2)


def test_a_job_that_its_handler_parks_keeps_the_error_that_has_caused_that(q):
    def handler(_job, context):
        try:
            context.retrying(1).step("ship", effect, Effects(), "ship", 1)
        except ConnectionError as error:
            raise Parked("look at this") from error

    q.enqueue()
    assert [each.name for each in work(q, handler, retries=False).step_errors] == ["ship"]


def test_a_crash_could_not_find_the_error_of_an_outage_before_a_step_has_followed_it(q):
    effects, seen = Effects(), []

    async def handler(job, context):
        async def look():
            seen[:] = [(each.name, each.will_retry) for each in q.get(1).step_errors]
            effect(effects, "b", 1)

        first = asyncio.create_task(context.step_async("a", effect, effects, "a", 2))
        if job.attempt == 2:
            await asyncio.wait([first])
        await settled(first, context.step_async("b", look))

    q.enqueue()
    assert (work(q, handler).status, sorted(seen)) == ("CONCLUDED", [("a", True), ("b", True)])


def test_a_job_that_dies_of_its_own_decision_gets_all_tries_back_from_a_redrive(q):
    effects = Effects()

    def handler(_job, context):
        try:
            context.step("ship", effect, effects, "ship", ALWAYS)
        except ConnectionError as error:
            raise Dead from error

    q.enqueue()
    work(q, handler)
    q.redrive(1)
    assert (work(q, handler).status, len(effects)) == ("DEAD", 4)


def test_a_bare_dead_after_a_refund_keeps_the_traceback_of_the_failed_step(q):
    def handler(_job, context):
        try:
            context.retrying(1).step("ship", effect, Effects(), "ship", 1)
        except ConnectionError as error:
            context.step("refund", int)
            raise Dead from error

    q.enqueue()
    assert "ConnectionError: ship" in work(q, handler).errors[-1].error


# -- attempts


def test_a_final_error_gives_the_attempts_back_before_the_refund_runs(q):
    def handler(_job, context):
        with suppress(ConnectionError):
            context.step("ship", effect, Effects(), "ship", ALWAYS)
        return [context.is_last_attempt, context.step("refund", lambda: context.is_last_attempt)]

    q.enqueue(max_attempts=2)
    assert work(q, handler).result == [True, False]


def test_the_replay_of_a_final_error_gives_no_attempts_back(q):
    effects = Effects()

    def handler(_job, context):
        with suppress(ConnectionError):
            context.retrying(1).step("optional", effect, effects, "optional", ALWAYS)
        context.step("ship", effect, effects, "ship", 5)

    q.enqueue(max_attempts=3)
    assert (work(q, handler).status, effects.count("ship")) == ("DEAD", 3)


def test_an_earlier_error_of_a_step_that_has_succeeded_since_does_not_end_the_job(q):
    effects = Effects()

    def handler(_job, context):
        try:
            context.retrying(1).step("ask", effect, effects, "ask", 1)
        except ConnectionError:
            context.step("log in", int)
            context.step("ask", effect, effects, "ask", 1)
            raise

    q.enqueue()
    assert work(q, handler, retries=False).status == "SCHEDULED"


def test_the_longest_delay_that_a_branch_asks_for_holds_for_the_job(q):
    def poll(seconds):
        raise Retry(in_seconds=seconds)

    async def handler(_job, context):
        await asyncio.gather(*[context.step_async(str(seconds), poll, seconds) for seconds in (10, 600, 20)])

    q.enqueue()
    assert round((work(q, handler, retries=False).run_at - q.now).total_seconds()) == 600


def test_an_operator_can_end_the_backoff_of_a_step_with_retries_of_its_own(q):
    effects = Effects()

    def handler(_job, context):
        return context.retrying(2, backoff=DAY_S).step("pay", effect, effects, "pay", 1)

    q.enqueue()
    work(q, handler, retries=False)
    q.update(1, run_now=True)
    assert work(q, handler, retries=False).result == "pay"


# -- branches


@pytest.mark.parametrize("in_group", [False, True])
def test_a_try_does_not_count_while_its_retry_interrupts_a_branch_that_makes_progress(q, monkeypatch, in_group):
    """Each page ends only when the failed branch is left, and a task group lets that page finish."""
    monkeypatch.setattr(waits, "BUSY_BRANCH_S", 0.05)
    effects = Effects()

    async def handler(_job, context):
        is_left = asyncio.Event()

        async def copy(page):
            await is_left.wait()
            for _ in range(20):
                await asyncio.sleep(0)
            effects.append(page)

        async def pages():
            for page in ("page 1", "page 2", "page 3"):
                await context.step_async(page, copy, page)

        async def ship():
            try:
                await context.step_async("ship", effect, effects, "ship", 4)
            except ConnectionError:
                await context.step_async("refund", effects.add, "refund")
            finally:
                is_left.set()

        if in_group:
            async with asyncio.TaskGroup() as group:
                group.create_task(pages())
                group.create_task(ship())
        else:
            await asyncio.gather(pages(), ship())

    q.enqueue()
    assert work(q, handler, step_tries=4).status == "CONCLUDED"
    assert [each for each in effects if each != "ship"] == ["page 1", "page 2", "page 3"]


def test_a_wait_that_a_failed_attempt_has_called_does_not_follow_a_later_error(q):
    effects = Effects()

    async def handler(job, context):
        ship = asyncio.create_task(context.step_async("ship", effect, effects, "ship", 3))
        if job.attempt > 1:
            await asyncio.wait([ship])
        await settled(ship, asyncio.create_task(context.sleep_async("reminder", 0)))

    q.enqueue()
    assert (work(q, handler).status, effects) == ("CONCLUDED", ["ship"] * 4)


@pytest.mark.parametrize(("is_in_except", "status"), [(True, "DEAD"), (False, "CONCLUDED")])
def test_the_further_call_of_another_step_follows_an_error_only_in_its_except_block(q, is_in_except, status):
    effects = Effects()

    async def handler(_job, context):
        async def alert():
            with suppress(ConnectionError):
                await context.retrying(1).step_async("alert", effect, effects, "alert", ALWAYS)

        async def branch():
            await alert()
            try:
                return await context.retrying(1).step_async("ship", effect, effects, "ship", 1)
            except ConnectionError as error:
                failure = error
                if is_in_except:
                    await alert()
                    raise
            await alert()
            raise failure

        await asyncio.gather(branch())

    q.enqueue()
    assert work(q, handler).status == "DEAD"
    q.redrive(1)
    assert work(q, handler).status == status


def test_a_step_that_an_older_worker_has_tried_once_still_gets_its_retry(q):
    effects = Effects()

    async def handler(_job, context):
        async def remind():
            await context.sleep_async("pause", 30)
            await context.step_async("mail", int)

        outcomes = await asyncio.gather(
            context.step_async("ship", effect, effects, "ship", 1), remind(), return_exceptions=True
        )
        if outcomes[1] is None and isinstance(outcomes[0], Exception):
            raise outcomes[0]

    effects.append("ship")
    leave_as_version_1(q, "ship", {}, wait_for="pause", delay_seconds=30)
    q.advance(30)
    assert (work(q, handler).status, effects) == ("CONCLUDED", ["ship", "ship"])


def test_a_step_whose_own_retries_are_used_up_does_not_run_again_with_the_tries_of_another_branch(q):
    effects = Effects()

    async def handler(_job, context):
        charge = context.retrying(2, backoff=0).step_async("charge", effect, effects, "charge", ALWAYS)
        await asyncio.gather(charge, context.step_async("mail", effect, effects, "mail", 3), return_exceptions=True)

    q.enqueue()
    assert (work(q, handler, step_tries=5).status, effects.count("charge")) == ("CONCLUDED", 2)


# -- a handler that does not let its step be retried


def test_a_loop_with_a_bare_except_gets_the_same_errors_in_a_replay(q):
    effects = Effects()

    def handler(_job, context):
        for call in range(1, 5):  # noqa: B007 - the result is the last value
            with suppress(BaseException):
                context.step("ship", effect, effects, "ship", 1)
                break
        context.sleep("again", 0)
        return call

    q.enqueue()
    assert work(q, handler, retries=False).result == 2


def test_a_loop_with_a_bare_except_cannot_keep_an_attempt_that_has_ended_another_branch(q):
    effects = Effects()

    async def handler(_job, context):
        pause = asyncio.create_task(context.sleep_async("pause", 30))
        for _ in range(3):
            with suppress(BaseException):
                await context.step_async("ship", effect, effects, "ship", 1)
            await asyncio.wait([pause])

    q.enqueue()
    job = work(q, handler, retries=False)
    assert (job.status, len(job.errors), effects) == ("SCHEDULED", 1, ["ship"])


def test_a_step_that_is_cancelled_between_its_tries_fails_no_attempt(q):
    effects = Effects()

    async def handler(_job, context):
        ship = asyncio.create_task(context.step_async("ship", effect, effects, "ship", 1))
        await context.step_async("deadline", asyncio.sleep, 0.05)
        ship.cancel()
        await context.sleep_async("pause", 30)

    q.enqueue()
    job = work(q, handler, retries=False)
    assert (job.waiting_for, job.errors) == ("pause", ())


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_step_that_is_cancelled_during_its_try_keeps_its_time_unless_that_fails_the_attempt(q, is_caught):
    async def handler(_job, context):
        async def hang():
            ask.cancel()
            await asyncio.Event().wait()

        ask = asyncio.create_task(context.step_async("ask", hang))
        with suppress(*[asyncio.CancelledError] * is_caught):
            await ask

    q.enqueue()
    job = work(q, handler, retries=False)
    assert [each.run_seconds is not None for each in job.step_errors] == [True] * is_caught
    assert len(job.errors) == (not is_caught)
