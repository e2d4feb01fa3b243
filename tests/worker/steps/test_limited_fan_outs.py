"""Branches behind a semaphore or in a small pool, where a failed step frees its slot for the next step."""

from __future__ import annotations

import asyncio
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import anyio
import pytest

from cqueue import Dead
from tests.worker.steps.running import Effects, worker_of

ITEMS = ["a", "b", "c", "d"]
TRIES = 2
OUTAGE_ATTEMPTS = 7


def work(q, handler, **settings):
    settings = {"fork": False, "step_tries": TRIES, **settings}
    q.run_due(worker_of(q, handler, **settings), retries=True)
    return q.get(1)


class Service(Effects):
    """Records its successful calls. The item "bad" fails until "undo" has run, and the others during an outage."""

    def __init__(self, outage_attempts=0):
        super().__init__()
        self.outage_attempts = outage_attempts
        self.is_repaired = False
        self.failures = 0

    def step(self, context, name):
        return context.step(name, self.call, context, name)

    async def step_async(self, context, name):
        return await context.step_async(name, self.call, context, name)

    def call(self, context, name):
        is_broken = name == "bad" and "undo" not in self and not self.is_repaired
        if is_broken or context.job.attempt <= self.outage_attempts:
            self.failures += 1
            raise ConnectionError(name)
        self.append(name)


def limited(function, context, names=ITEMS, slots=1):
    limit = asyncio.Semaphore(slots)

    async def one(name):
        async with limit:
            await function(context, name)

    return [one(name) for name in names]


async def in_gather(step, context):
    await asyncio.gather(*limited(step, context, slots=2))


async def in_task_group(step, context):
    async with asyncio.TaskGroup() as group:
        for each in limited(step, context, slots=2):
            group.create_task(each)


async def in_anyio(step, context):
    limit = anyio.Semaphore(2)

    async def one(name):
        async with limit:
            await step(context, name)

    async with anyio.create_task_group() as group:
        for name in ITEMS:
            group.start_soon(one, name)


@pytest.mark.parametrize("fan_out", [in_gather, in_task_group, in_anyio])
def test_tasks_behind_a_semaphore_outlast_an_outage_with_25_tries(q, fan_out):
    service = Service(OUTAGE_ATTEMPTS)

    async def handler(_job, context):
        await fan_out(service.step_async, context)

    q.enqueue()
    assert (work(q, handler, step_tries=25).status, sorted(service)) == ("CONCLUDED", ITEMS)


def results_in_the_block(service, context, names=ITEMS):
    with ThreadPoolExecutor(1) as pool:
        for call in [pool.submit(service.step, context, name) for name in names]:
            call.result()


def mapped(service, context):
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(service.step, [context] * len(ITEMS), ITEMS))


def in_own_loop(service, context):
    asyncio.run(in_gather(service.step_async, context))


@pytest.mark.parametrize("fan_out", [results_in_the_block, mapped, in_own_loop])
def test_a_plain_handler_with_more_items_than_slots_outlasts_an_outage_with_25_tries(q, fan_out):
    service = Service(OUTAGE_ATTEMPTS)
    q.enqueue()
    job = work(q, lambda _job, context: fan_out(service, context), step_tries=25)
    assert (job.status, sorted(service)) == ("CONCLUDED", ITEMS)


def test_a_redrive_of_the_failed_steps_revives_a_fan_out_that_has_died_in_an_outage(q):
    service = Service()

    def handler(_job, context):
        results_in_the_block(service, context, ["a", "bad", "b"])

    q.enqueue()
    assert (work(q, handler).status, service) == ("DEAD", ["a", "b"])
    service.is_repaired = True
    q.redrive(1)
    assert work(q, handler).status == "DEAD"
    q.redrive(1, failed_steps=True)
    assert (work(q, handler).status, service) == ("CONCLUDED", ["a", "b", "bad"])


# -- a new step begins immediately, also after the error of another branch


async def fail_after(event, context, attempts):
    """Fails in so many attempts. The last of its `TRIES` fails only after the event."""
    if context.job.attempt == TRIES:
        await event.wait()
    if context.job.attempt <= attempts:
        raise ConnectionError("crm")


def test_a_job_concludes_although_an_optional_item_fails_beside_a_step_in_an_outage(q):
    """The item "mail" is called while "crm" runs, so it does not follow the error of "crm"."""
    service = Service()

    async def handler(_job, context):
        is_mail_called = asyncio.Event()

        async def optional(context, name):
            if name == "mail":
                is_mail_called.set()
            with suppress(ConnectionError):
                await service.step_async(context, name)

        crm = context.step_async("crm", fail_after, is_mail_called, context, OUTAGE_ATTEMPTS)
        for outcome in await asyncio.gather(crm, *limited(optional, context, ["bad", "mail"]), return_exceptions=True):
            if outcome is not None:
                raise outcome

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ["mail"])


def test_a_refund_outside_of_an_except_block_runs_beside_a_sibling_that_keeps_failing(q):
    service = Service()

    async def handler(_job, context):
        is_refund_called = asyncio.Event()
        shipping = asyncio.create_task(service.step_async(context, "bad"))

        async def refund():
            await asyncio.wait([shipping])
            if isinstance(shipping.exception(), ConnectionError):
                is_refund_called.set()
                await service.step_async(context, "undo")

        await asyncio.gather(context.step_async("crm", fail_after, is_refund_called, context, math.inf), refund())

    q.enqueue(max_attempts=5)
    assert (work(q, handler).status, service, service.failures) == ("DEAD", ["undo"], TRIES)


async def undo_here(service, context):
    await service.step_async(context, "undo")


async def undo_in_tasks_of_tasks(service, context):
    async def middle():
        await asyncio.gather(service.step_async(context, "undo"))

    await asyncio.gather(middle())


async def undo_in_a_thread(service, context):
    with ThreadPoolExecutor() as pool:
        await asyncio.wrap_future(pool.submit(service.step, context, "undo"))


@pytest.mark.parametrize("undo", [undo_here, undo_in_tasks_of_tasks, undo_in_a_thread])
def test_an_undoing_in_the_except_block_of_a_branch_runs(q, undo):
    service = Service()

    async def saga(context, name):
        try:
            await service.step_async(context, name)
        except ConnectionError:
            await undo(service, context)
            raise

    async def handler(_job, context):
        await asyncio.gather(*limited(saga, context, ["bad"]))

    q.enqueue()
    assert (work(q, handler).status, service) == ("DEAD", ["undo"])


def test_the_handler_continues_after_it_has_collected_an_error(q):
    service = Service()

    async def handler(_job, context):
        await asyncio.gather(service.step_async(context, "bad"), return_exceptions=True)
        await service.step_async(context, "undo")

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ["undo"])


async def same_task(service, context):
    with suppress(ConnectionError):
        await service.step_async(context, "bad")
    await service.step_async(context, "undo")


async def tasks_of_its_own(service, context):
    with suppress(ConnectionError):
        await asyncio.create_task(service.step_async(context, "bad"))
    await asyncio.create_task(service.step_async(context, "undo"))


async def same_pool_call(service, context):
    def call():
        with suppress(ConnectionError):
            service.step(context, "bad")
        service.step(context, "undo")

    with ThreadPoolExecutor() as pool:
        await asyncio.wrap_future(pool.submit(call))


async def blocking_step_of_a_sibling(service, context):
    async def step(context, name):
        await service.step_async(context, name) if name == "bad" else service.step(context, name)

    await asyncio.gather(*limited(step, context, ["bad", "undo"]), return_exceptions=True)


@pytest.mark.parametrize("branch", [same_task, tasks_of_its_own, same_pool_call, blocking_step_of_a_sibling])
def test_a_branch_that_has_caught_the_error_or_blocks_its_way_continues(q, branch):
    service = Service()

    async def handler(_job, context):
        await asyncio.gather(branch(service, context))

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ["undo"])


def test_a_pool_that_the_handler_starts_after_a_caught_error_runs(q):
    service = Service()

    def handler(_job, context):
        with suppress(ConnectionError):
            service.step(context, "bad")
        mapped(service, context)

    q.enqueue()
    assert (work(q, handler).status, sorted(service)) == ("CONCLUDED", ITEMS)


def test_a_step_that_was_called_before_a_refund_begins_before_it(q):
    service = Service()

    async def handler(_job, context):
        try:
            await asyncio.gather(*limited(service.step_async, context, ["bad", "reserve"]))
        except ConnectionError:
            await service.step_async(context, "undo")

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ["reserve", "undo"])


def test_the_next_items_run_after_a_caught_error_without_tries(q):
    service = Service()

    async def skip(context, name):
        with suppress(ConnectionError):
            await context.retrying(1).step_async(name, service.call, context, name)

    async def handler(_job, context):
        await asyncio.gather(*limited(skip, context, ["bad", *ITEMS]))

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ITEMS)


def test_a_step_that_an_event_wakes_makes_the_error_final_when_it_begins(q):
    service = Service()

    async def handler(_job, context):
        is_done = asyncio.Event()

        async def migrate():
            try:
                await service.step_async(context, "bad")
            finally:
                is_done.set()

        async def unlock():
            await is_done.wait()
            await service.step_async(context, "undo")

        error, _ = await asyncio.gather(migrate(), unlock(), return_exceptions=True)
        raise error

    q.enqueue()
    work(q, handler)
    q.redrive(1)
    assert (work(q, handler).status, service) == ("DEAD", ["undo"])


async def skip_and_continue(service, context):
    await asyncio.gather(*limited(service.step_async, context, ["bad", "mail"]), return_exceptions=True)


def test_the_wait_of_another_branch_does_not_suspend_the_job_before_the_next_item(q):
    service = Service()

    async def handler(_job, context):
        await asyncio.gather(context.sleep_async("pause", 30), skip_and_continue(service, context))

    q.enqueue(backoff={"seconds": 0})
    q.run_due(worker_of(q, handler, step_tries=2))
    assert (q.get(1).waiting_for, service) == ("pause", ["mail"])


@pytest.mark.parametrize(("error", "status"), [(None, "CONCLUDED"), (Dead, "DEAD")])
def test_the_next_item_runs_although_the_handler_ends_its_job_without_awaiting_it(q, error, status):
    service = Service()

    async def handler(_job, context):
        try:
            await asyncio.gather(*limited(service.step_async, context, ["bad", "mail"]))
        except ConnectionError as cause:
            if error:
                raise error from cause

    q.enqueue()
    assert (work(q, handler).status, service) == (status, ["mail"])


def refund_here(service, context):
    service.step(context, "undo")


def refund_in_a_pool_whose_errors_are_ignored(service, context):
    with ThreadPoolExecutor() as pool:
        pool.submit(service.step, context, "undo")


def refund_in_a_thread_whose_errors_are_ignored(service, context):
    def refund():
        with suppress(BaseException):
            service.step(context, "undo")

    thread = threading.Thread(target=refund)
    thread.start()
    thread.join()


@pytest.mark.parametrize(
    "refund", [refund_here, refund_in_a_pool_whose_errors_are_ignored, refund_in_a_thread_whose_errors_are_ignored]
)
def test_the_queued_calls_of_a_pool_run_before_the_refund_around_that_pool(q, refund):
    service = Service()

    def handler(_job, context):
        try:
            results_in_the_block(service, context, ["bad", "a"])
        except ConnectionError:
            refund(service, context)
            raise

    q.enqueue()
    job = work(q, handler)
    assert (job.status, len(job.errors), service) == ("DEAD", 2, ["a", "undo"])


@pytest.mark.parametrize(("is_caught", "status"), [(True, "CONCLUDED"), (False, "DEAD")])
def test_the_queued_calls_of_a_pool_run_before_the_job_ends(q, is_caught, status):
    service = Service()

    def handler(_job, context):
        try:
            results_in_the_block(service, context, ["bad", "a"])
        except ConnectionError as error:
            if not is_caught:
                raise Dead from error

    q.enqueue()
    assert (work(q, handler).status, service) == (status, ["a"])
