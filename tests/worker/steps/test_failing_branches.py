"""A step fails in one branch: a `TaskGroup` outlasts that, other waits begin, and no late step stays hidden."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import anyio
import pytest

from cqueue import Dead
from cqueue.worker.engine import reporter
from tests.worker.steps.running import DAY_S, Effects, worker_of


class Declined(Dead):
    pass


class Trip:
    """One call of a handler. `pay` is declined, and a `slow` step ends only after that. `failures` are by name."""

    def __init__(self, context, effects, failures):
        self.context, self.effects, self._failures = context, effects, failures
        self.is_declined = asyncio.Event()

    async def pay(self):
        try:
            await self.context.step_async("pay", self._decline)
        finally:
            self.is_declined.set()

    def _decline(self):
        self.effects.append("pay")
        raise Declined

    async def book(self, *names):
        for name in names:
            await self.context.step_async(name, self._call, name)

    async def _call(self, name):
        if name.startswith("slow"):
            await self.is_declined.wait()
        if self._failures.get(name):
            self._failures[name] -= 1
            raise ConnectionError(name)
        self.effects.append(name)


@pytest.fixture
def play(q):
    """A function that runs a workflow with all its retries, and returns its job and its effects."""
    effects = Effects()
    q.enqueue(backoff={"seconds": 1, "jitter": 0})

    def run(workflow, failures=None, *, retries=True, **settings):
        async def handler(_job, context):
            await workflow(Trip(context, effects, failures or {}))

        q.run_due(worker_of(q, handler, fork=False, **settings), retries=retries)
        return q.get(1), effects

    return run


def test_a_branch_that_anyio_has_cancelled_may_have_missed_its_stored_step(q, play):
    def racing(read):
        async def workflow(trip):
            async with anyio.create_task_group() as group:
                group.start_soon(read, trip)
                await trip.book("fast")
                if "hotel" in trip.effects and trip.context.job.steps:
                    group.cancel_scope.cancel()
            await trip.context.sleep_async("pause", DAY_S)
            await trip.book("mail")

        return workflow

    play(racing(lambda trip: trip.book("hotel")), retries=False)
    q.advance(DAY_S)
    assert play(racing(lambda _: asyncio.Event().wait()), retries=False)[0].status == "CONCLUDED"


def test_items_behind_a_semaphore_in_a_task_group_outlast_an_outage(play):
    async def workflow(trip):
        limit = asyncio.Semaphore(1)

        async def item(name):
            async with limit:
                await trip.book(name)

        async with asyncio.TaskGroup() as group:
            for name in "abc":
                group.create_task(item(name))

    job, effects = play(workflow, {"a": 8})
    assert (job.status, effects) == ("CONCLUDED", [*"abc"])


def test_a_member_of_a_gather_may_refund_after_another_has_told_it_of_an_error(play):
    async def workflow(trip):
        async def refund():
            await trip.is_declined.wait()
            await trip.book("refund")

        with suppress(Declined):
            await asyncio.gather(trip.pay(), refund())
        await trip.book("mail")

    assert "refund" in play(workflow)[1]


# -- late steps


@pytest.mark.parametrize("is_refunded", [False, True])
def test_the_error_of_a_job_with_branches_lists_the_steps_that_succeeded_after_it(play, is_refunded, wording):
    async def workflow(trip):
        await trip.book("early")
        booking = asyncio.create_task(trip.book("slow hotel"))
        try:
            await asyncio.create_task(trip.pay())
        finally:
            await booking
            if is_refunded:
                await trip.book("refund")

    job, _ = play(workflow)
    [line] = [line for line in job.errors[-1].error.splitlines() if "succeeded" in line]
    assert job.status == "DEAD"
    assert line == wording


def test_the_error_of_a_job_without_branches_lists_none(play):
    async def workflow(trip):
        try:
            await trip.pay()
        finally:
            await trip.book("refund")

    assert "succeeded" not in play(workflow)[0].errors[-1].error


# -- a wait beside a failing step


async def reminding(trip):
    async def remind():
        await trip.context.sleep_async("later", 5)
        await trip.book("remind")

    await asyncio.gather(remind(), trip.book("crm"))


def to_the_end(q, play, workflow, failures):
    """Run a workflow as the time passes, until its job has ended."""
    job, effects = play(workflow, failures, retries=False)
    while not job.is_finished:
        q.advance(max((job.run_at - q.now).total_seconds(), 0) if job.run_at else 0)
        job, _ = play(workflow, failures, retries=False)
    return job, effects


def test_a_sleep_begins_although_another_branch_keeps_failing(q, play):
    assert to_the_end(q, play, reminding, {"crm": 6})[1] == ["remind", "crm"]


def test_a_cluster_below_that_feature_level_gets_no_waits_with_a_failure(play, monkeypatch):
    monkeypatch.setattr(reporter, "WAITS_OF_FAILURE_LEVEL", 1_000)
    job, _ = play(reminding, {"crm": 1}, retries=False)
    assert (len(job.errors), job.waits) == (1, ())


def test_a_branch_that_polls_does_not_shorten_the_tries_of_a_step(q, play):
    async def workflow(trip):
        async def poll():
            for number in range(20):
                await trip.context.sleep_async(f"pause {number}", 0.5)
                await trip.book(f"look {number}")

        with suppress(ConnectionError):
            await asyncio.gather(trip.book("crm"), poll())
        await trip.book("refund")

    job, effects = to_the_end(q, play, workflow, {"crm": 99})
    [refund] = [step for step in job.steps if step.name == "refund"]
    assert "look 0" in effects
    assert (refund.at - job.created_at).total_seconds() >= 15
