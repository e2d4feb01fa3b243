"""A step's error leaves `asyncio.gather` only when the steps that have begun have finished; waits begin beside it."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress

import anyio
import pytest

from cqueue import Dead
from cqueue.worker.engine import reporter
from cqueue.worker.steps.timing import SPREAD_ITERATIONS
from tests.worker.steps.running import DAY_S, Effects, worker_of


class Declined(Dead):
    pass


class Trip:
    """One call of a handler. `pay` is declined, and a `slow` step ends only after that. `failures` are by name."""

    def __init__(self, context, effects, failures):
        self.context, self.effects, self._failures = context, effects, failures
        self.booked = []
        self.is_declined = asyncio.Event()

    async def pay(self):
        try:
            await self.context.step_async("pay", self._decline)
        finally:
            self.is_declined.set()

    def _decline(self):
        self.effects.append("pay")
        raise Declined

    async def book(self, *names, steps=None):
        for name in names:
            await (steps or self.context).step_async(name, self._call, name)
            self.booked.append(name)

    async def _call(self, name):
        if name.startswith("slow"):
            await self.is_declined.wait()
        if self._failures.get(name):
            self._failures[name] -= 1
            raise ConnectionError(name)
        self.effects.append(name)

    @asynccontextmanager
    async def saga(self):
        try:
            yield
        except Declined, ConnectionError:
            await self.book("refund", *[f"cancel {name}" for name in self.booked])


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


async def of_coroutines(trip, *members):
    await asyncio.gather(trip.pay(), *members)


async def of_tasks(trip, *members):
    await asyncio.gather(*map(asyncio.create_task, (trip.pay(), *members)))


async def of_gathers(trip, *members):
    await asyncio.gather(asyncio.gather(trip.pay()), asyncio.gather(*members))


async def of_regions(trip, *members):
    async def region(member):
        await asyncio.gather(member)

    await asyncio.gather(*map(region, (trip.pay(), *members)))


@pytest.mark.parametrize("failures", [{}, {"slow hotel": 2, "refund": 1}], ids=["", "flaky"])
@pytest.mark.parametrize("gather", [of_coroutines, of_tasks, of_gathers, of_regions])
def test_a_begun_step_finishes_before_the_refund_and_no_other_begins(play, gather, failures):
    async def workflow(trip):
        async with trip.saga():
            await gather(trip, trip.book("slow hotel", "car"))

    job, effects = play(workflow, dict(failures))
    assert (job.status, effects) == ("CONCLUDED", ["pay", "slow hotel", "refund", "cancel slow hotel"])


def test_the_refund_waits_for_the_backoff_of_a_sibling(q, play):
    async def workflow(trip):
        async with trip.saga():
            await of_coroutines(trip, trip.book("slow hotel", steps=trip.context.retrying(2, backoff=DAY_S)))

    assert play(workflow, {"slow hotel": 1}, retries=False)[1] == ["pay"]
    q.advance(DAY_S)
    assert play(workflow)[1] == ["pay", "slow hotel", "refund", "cancel slow hotel"]


def test_the_refund_does_not_wait_for_the_sleep_of_a_sibling(play):
    async def workflow(trip):
        async with trip.saga():
            await of_coroutines(trip, trip.context.sleep_async("later", DAY_S))

    assert play(workflow, retries=False)[1] == ["pay", "refund"]


def test_the_refund_does_not_wait_for_a_step_beside_the_gather(play):
    async def workflow(trip):
        is_refunded = asyncio.Event()
        beside = asyncio.create_task(trip.context.step_async("beside", is_refunded.wait))
        async with trip.saga():
            await of_coroutines(trip, trip.book("slow hotel"))
        is_refunded.set()
        await beside

    assert play(workflow)[0].status == "CONCLUDED"


@pytest.mark.parametrize("names", [["slow hotel"], ["slow hotel", "car"]], ids=["at its end", "stopped"])
def test_the_finally_block_of_a_member_runs_before_the_refund(play, names):
    async def workflow(trip):
        async def locked():
            try:
                await trip.book(*names)
            finally:
                await trip.context.step_async("unlock", trip.effects.append, "unlock")

        async with trip.saga():
            await of_coroutines(trip, locked())

    assert play(workflow)[1] == ["pay", "slow hotel", "unlock", "refund", "cancel slow hotel"]


def test_a_member_that_has_awaited_the_failed_task_may_refund(play):
    async def workflow(trip):
        paying = asyncio.create_task(trip.pay())

        async def watch():
            await asyncio.wait([paying])
            await trip.book("refund")

        await asyncio.gather(paying, watch())

    assert play(workflow)[1] == ["pay", "refund"]


def test_a_task_continues_if_the_handler_awaits_it_again(play):
    async def workflow(trip):
        booking = asyncio.create_task(trip.book("slow hotel", "car"))
        try:
            await of_coroutines(trip, booking)
        except Declined:
            await trip.book("alert")
            await booking

    assert play(workflow)[1] == ["pay", "slow hotel", "alert", "car"]


@pytest.mark.parametrize("gather", [of_coroutines, of_tasks])
def test_a_stopped_member_frees_the_lock_that_the_refund_needs(play, gather):
    async def workflow(trip):
        lock = asyncio.Lock()

        async def locked(*names):
            async with lock:
                await trip.book(*names)

        try:
            await gather(trip, locked("slow hotel", "car"))
        except Declined:
            await locked("refund")

    assert play(workflow)[1] == ["pay", "slow hotel", "refund"]


def test_a_stopped_task_frees_a_lock_that_the_function_of_the_refund_needs(play):
    async def workflow(trip):
        lock = asyncio.Lock()

        async def locked():
            async with lock:
                await trip.book("slow hotel", "car")

        try:
            await of_tasks(trip, locked())
        except Declined:
            await trip.context.step_async("refund", lock.acquire)

    assert play(workflow)[0].status == "CONCLUDED"


def test_a_replay_holds_the_error_while_a_stored_booking_waits_for_another_branch(q, play):
    async def workflow(trip):
        is_replay = "refund" in trip.effects

        async def beside():
            await trip.is_declined.wait()
            await asyncio.sleep(0.05 * is_replay)
            await trip.book("beside")

        async def hotel():
            await trip.context.step_async("hotel", lambda: asyncio.shield(other))
            trip.booked.append("hotel")

        other = asyncio.create_task(beside())
        async with trip.saga():
            await of_coroutines(trip, hotel())
        await trip.context.sleep_async("pause", DAY_S)
        trip.effects.append(f"booked {trip.booked.count('hotel')}, cancelled {trip.booked.count('cancel hotel')}")

    play(workflow, retries=False)
    q.advance(DAY_S)
    assert play(workflow)[1][-1] == "booked 1, cancelled 1"


def test_a_job_whose_booking_version_2_has_stored_after_the_refund_keeps_its_path(q, play):
    async def without_join(trip):
        booking = asyncio.create_task(trip.context.step_async("hotel", (is_refunded := asyncio.Event()).wait))
        async with trip.saga():
            await trip.pay()
        is_refunded.set()
        await booking
        await trip.context.sleep_async("pause", DAY_S)

    async def workflow(trip):
        async with trip.saga():
            await of_coroutines(trip, trip.book("hotel"))
        await trip.context.sleep_async("pause", DAY_S)

    play(without_join, retries=False)
    q.advance(DAY_S)
    job, effects = play(workflow, retries=False)
    assert (job.status, effects) == ("CONCLUDED", ["pay", "refund"])


def test_a_cancellation_does_not_hide_the_held_error(play):
    async def workflow(trip):
        async def hang(limit):
            await trip.is_declined.wait()
            for _ in range(2 * SPREAD_ITERATIONS):
                await asyncio.sleep(0)
            limit.reschedule(0)
            await asyncio.Event().wait()

        async def member(limit):
            await trip.context.step_async("hang", hang, limit)

        async with trip.saga(), asyncio.timeout(None) as limit:
            await of_coroutines(trip, member(limit))

    assert play(workflow)[1] == ["pay", "refund"]


def test_a_member_that_is_quicker_in_a_replay_does_not_run_after_the_refund(q, play):
    async def workflow(trip):
        is_replay = "refund" in trip.effects

        async def reading():
            is_replay or await trip.is_declined.wait()
            await trip.book("ship")

        async with trip.saga():
            await asyncio.gather(reading(), trip.pay())
        await trip.context.sleep_async("pause", DAY_S)

    play(workflow, retries=False)
    q.advance(DAY_S)
    job, effects = play(workflow)
    assert (job.status, effects) == ("CONCLUDED", ["pay", "refund"])


@pytest.mark.parametrize("gather", [of_coroutines, of_tasks])
def test_a_stopped_member_does_not_switch_the_check_of_the_path_off(q, play, gather):
    def mailing(name):
        async def workflow(trip):
            async with trip.saga():
                await gather(trip, trip.book("slow hotel", "car"))
            await trip.book(name)
            await trip.context.sleep_async("pause", DAY_S)

        return workflow

    play(mailing("mail"), retries=False)
    q.advance(DAY_S)
    job, effects = play(mailing("renamed"), retries=False)
    assert (bool(job.parked), effects[-1]) == (True, "mail")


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


async def in_a_task_group(members):
    async with asyncio.TaskGroup() as group:
        for member in members:
            group.create_task(member)


@pytest.mark.parametrize("fan_out", [lambda members: asyncio.gather(*members), in_a_task_group])
def test_items_behind_a_semaphore_outlast_an_outage(play, fan_out):
    async def workflow(trip):
        limit = asyncio.Semaphore(1)

        async def item(name):
            async with limit:
                await trip.book(name)

        await fan_out(map(item, "abc"))

    job, effects = play(workflow, {"a": 8})
    assert (job.status, effects) == ("CONCLUDED", [*"abc"])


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
