"""When a replay parks a job, because the code has changed or an error has lost its class, and when it must not."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from cqueue import Dead
from cqueue.worker.steps import flow, order, steps
from tests.worker.steps.failing import failing
from tests.worker.steps.running import Effects, worker_of

FOR_EVER_S = 3_600.0

pytestmark = pytest.mark.usefixtures("still_clock")


def work(q, handler, **settings):
    q.run_due(worker_of(q, handler, fork=False, **settings))
    return q.get(1)


def deploy(q, old, new, meanwhile=lambda: None, **settings):
    """Run the old handler until its job waits or has failed, and then the new handler."""
    q.enqueue(backoff={"seconds": 3_600})
    if work(q, old, **settings).waiting_for:
        q.answer(1, "paid", 1)
    else:
        q.update(1, run_now=True)
    meanwhile()
    return work(q, new, **settings)


# -- markers


def test_a_new_step_before_a_marker_parks_a_job_without_branches_at_once(q, monkeypatch):
    monkeypatch.setattr(flow, "ASKED_S", FOR_EVER_S)
    effects = Effects()
    job = deploy(
        q,
        lambda _job, context: [context.patched("review"), context.wait_for("paid")],
        lambda _job, context: context.step("ship", effects.add, "ship"),
    )
    assert ("patched('review')" in job.parked.reason, effects) == (True, [])


def test_a_handler_that_returns_before_the_marker_of_a_branch_parks_its_job(q):
    async def old(_job, context):
        await asyncio.gather(context.patched_async("review"))
        await context.wait_for_async("paid")

    assert "would conclude the job" in deploy(q, old, lambda _job, _context: None).parked.reason


def test_a_handler_may_ask_for_one_change_twice(q):
    q.enqueue()
    assert work(q, lambda _job, context: [context.patched("review"), context.patched("review")]).result == [True, True]


def with_a_reading_branch(second=None, third=None):
    """A handler whose step `b` waits in a replay, because the step `a` before it belongs to a branch that reads."""

    async def handler(job, context):
        async def read_and_step():
            await asyncio.sleep(0.2 if job.steps else 0)
            await context.step_async("a", int)

        async def step_and_more():
            if not job.steps:
                await first
            await context.step_async("b", int)
            await (second(context) if second else asyncio.sleep(0))

        first = asyncio.create_task(read_and_step())
        results = await asyncio.gather(first, step_and_more(), third(context) if third else asyncio.sleep(0))
        if not job.steps:
            raise ConnectionError
        return results[-1]

    return handler


def test_a_new_step_waits_for_a_marker_whose_branch_waits_for_its_turn(q, monkeypatch):
    monkeypatch.setattr(flow, "ASKED_S", 0.04)
    monkeypatch.setattr(order, "IDLE_S_MAX", FOR_EVER_S)

    def review(context):
        return context.patched_async("review")

    new = with_a_reading_branch(review, lambda context: context.step_async("new", str, "done"))
    assert deploy(q, with_a_reading_branch(review), new).result == "done"


def test_a_new_marker_waits_for_the_branches_that_wait_for_their_turn(q, monkeypatch):
    monkeypatch.setattr(steps, "ASKED_S", 0.04)
    monkeypatch.setattr(order, "IDLE_S_MAX", FOR_EVER_S)

    new = with_a_reading_branch(third=lambda context: context.patched_async("review"))
    assert deploy(q, with_a_reading_branch(), new).result is True


# -- names


def test_a_step_under_the_name_of_stored_children_parks_the_job(q):
    def old(job, context):
        if job.type != "part":
            context.gather("parts", [{"type": "part"}])
            context.wait_for("paid")

    assert "children" in deploy(q, old, lambda _job, context: context.step("parts", int)).parked.reason


def test_a_later_name_that_is_used_twice_ends_the_job_even_after_a_caught_error(q):
    def handler(_job, context):
        with suppress(Dead):
            context.step("optional", failing, Effects(), "optional", Dead())
        context.step("mail", int)
        context.step("mail", int)

    q.enqueue()
    assert "two steps with the name mail" in work(q, handler).errors[-1].error


def test_a_handler_that_starts_over_after_it_has_cancelled_a_step_ends_its_job(q):
    """A cancellation is no error with which the attempt could fail."""

    async def handler(_job, context):
        for _ in range(2):
            await context.step_async("charge", int)
            with suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await context.step_async("ask", asyncio.Event().wait)

    q.enqueue()
    assert "no retrying decorator" in work(q, handler).errors[-1].error


def test_a_decorator_that_starts_the_handler_over_and_then_gives_up_does_not_conclude_the_job(q, wording):
    def handler(_job, context):
        for _ in range(3):
            with suppress(BaseException):
                context.step("charge", int)
                context.step("ship", failing, Effects(), "ship", OSError("down"))

    q.enqueue(backoff={"seconds": 3_600})
    job = work(q, handler, step_tries=1)
    assert (job.status, "OSError: down" in job.errors[-1].error) == ("SCHEDULED", True)
    assert [line.text for line in q.log(1).lines] == wording


# -- an error that has lost its class


@pytest.fixture
def kind():
    """A class of this module, until `kind.rename()`."""

    def rename():
        del globals()["Down"]
        down.__qualname__ = "Renamed"

    down = type("Down", (ConnectionError,), {"__module__": __name__, "rename": staticmethod(rename)})
    globals()["Down"] = down
    yield down
    globals().pop("Down", None)


def after_a_lost_class(q, kind, new):
    """The step `card` has failed before the stored step `mail`. The class of its error cannot be found any more."""

    def old(_job, context):
        with suppress(Exception):
            context.retrying(1).step("card", failing, Effects(), "card", kind())
        context.step("mail", int)
        context.wait_for("paid")

    return deploy(q, old, new, meanwhile=kind.rename)


def fails_otherwise(_job, context):
    with suppress(Exception):
        context.step("card", int)
    raise ConnectionError


async def gives_up_beside_a_branch(_job, context):
    await asyncio.wait([asyncio.create_task(context.step_async("card", int))])
    busy = asyncio.create_task(asyncio.Event().wait())
    raise Dead(str(busy))


async def has_an_optional_step(_job, context):
    context.optional("*")
    await asyncio.gather(context.step_async("card", int), return_exceptions=True)
    await context.step_async("new", int)


def gives_up_in_the_except_block(_job, context):
    try:
        context.step("card", int)
    except Exception:  # noqa: BLE001 - the class is gone
        raise Dead  # noqa: B904 - with a cause, the job would be parked


@pytest.mark.parametrize(
    ("new", "status"),
    [
        (fails_otherwise, "SCHEDULED"),
        (gives_up_beside_a_branch, "DEAD"),
        (has_an_optional_step, "CONCLUDED"),
        (gives_up_in_the_except_block, "DEAD"),
    ],
)
def test_a_lost_class_parks_no_job_that_may_have_bypassed_its_steps_for_another_reason(q, kind, new, status):
    job = after_a_lost_class(q, kind, new)
    assert (job.status, job.parked) == (status, None)


def test_a_final_error_that_has_lost_its_class_parks_the_job_that_it_would_end(q, kind):
    """The handler has caught the true error, and might catch it again."""
    job = after_a_lost_class(q, kind, lambda _job, context: context.step("card", int))
    assert "cannot be rebuilt" in job.parked.reason


def test_a_lost_class_parks_the_job_even_if_its_step_has_succeeded_since(q, kind):
    effects = Effects()

    def handler(_job, context):
        try:
            context.step("card", failing, effects, "card", kind())
        except Exception:
            context.step("card", failing, effects, "card", kind())
            context.wait_for("paid")
            raise

    assert "cannot be rebuilt" in deploy(q, handler, handler, kind.rename, step_tries=1).parked.reason
