"""An error that goes straight up and ends the handler leaves the job its attempts, although it frees a slot."""

from __future__ import annotations

import asyncio
import operator
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
import pytest

from cqueue import Dead
from cqueue.worker.steps import delayed_steps, flow, step_tries, waits
from tests.worker.running import END_S
from tests.worker.steps.running import Effects, worker_of

ITEMS = ["a", "b", "c", "d"]
OUTAGE_ATTEMPTS = 4


def work(q, handler, **settings):
    q.run_due(worker_of(q, handler, **{"defaults": "1.6", "fork": False, "step_tries": 2, **settings}), retries=True)
    return q.get(1)


@pytest.fixture(autouse=True)
def delay(monkeypatch):
    """Sets the length of the delay. By default, a test that waits for its end does not end in time."""
    monkeypatch.setattr(waits, "BUSY_BRANCH_S", 0.05)
    monkeypatch.setattr(delayed_steps, "BUSY_BRANCH_S", 100 * END_S)
    return lambda seconds: monkeypatch.setattr(delayed_steps, "BUSY_BRANCH_S", seconds)


class Service(Effects):
    """Records its successful calls. The item "bad" fails until "undo" has run, and the others during an outage."""

    def __init__(self, outage_attempts=0):
        super().__init__()
        self.outage_attempts = outage_attempts

    def step(self, context, name):
        return context.step(name, self.call, context, name)

    async def step_async(self, context, name):
        return await context.step_async(name, self.call, context, name)

    def call(self, context, name):
        if context.job.attempt <= self.outage_attempts or (name == "bad" and "undo" not in self):
            raise ConnectionError(name)
        self.append(name)


def limited(function, context, names=ITEMS, slots=1):
    limit = asyncio.Semaphore(slots)

    async def one(name):
        async with limit:
            await function(context, name)

    return [one(name) for name in names]


@asynccontextmanager
async def session():
    """Closes itself in a task of its own, as the session of SQLAlchemy does."""
    try:
        yield
    finally:
        await asyncio.create_task(asyncio.sleep(0.05))


async def in_gather(step, context):
    async with session():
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
def test_tasks_behind_a_semaphore_outlast_an_outage(q, fan_out):
    service = Service(OUTAGE_ATTEMPTS)

    async def handler(_job, context):
        await fan_out(service.step_async, context)

    q.enqueue()
    assert (work(q, handler).status, sorted(service)) == ("CONCLUDED", ITEMS)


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
def test_a_plain_handler_with_more_items_than_slots_outlasts_an_outage(q, fan_out):
    service = Service(OUTAGE_ATTEMPTS)
    q.enqueue()
    assert (work(q, lambda _job, context: fan_out(service, context)).status, sorted(service)) == ("CONCLUDED", ITEMS)


def test_an_error_in_a_pool_gets_its_time_after_the_slow_try_of_an_earlier_item(q, delay, monkeypatch):
    """The clock of the delay moves only while the first item is tried."""
    service, now_s = Service(OUTAGE_ATTEMPTS), [0.0]
    delay(1.0)
    for module in (delayed_steps, step_tries):
        monkeypatch.setattr(module, "clock", SimpleNamespace(monotonic=lambda: now_s[0]))

    def handler(job, context):
        is_running, has_second_failed = threading.Event(), threading.Event()

        def slow():
            is_running.set()
            if 1 < job.attempt <= OUTAGE_ATTEMPTS:
                has_second_failed.wait(END_S)
                for _ in range(3):
                    threading.Event().wait(0.05)
                    now_s[0] += 0.4
            service.call(context, "a")

        with ThreadPoolExecutor(2) as pool:
            calls = [pool.submit(context.step, "a", slow)]
            is_running.wait(END_S)
            calls += [pool.submit(service.step, context, name) for name in ITEMS[1:]]
            calls[1].add_done_callback(lambda _: has_second_failed.set())
            for call in calls:
                call.result()

    q.enqueue()
    assert (work(q, handler).status, sorted(service)) == ("CONCLUDED", ITEMS)


# -- what the delay must not harm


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
def test_an_undoing_in_the_except_block_of_a_branch_begins_at_once(q, undo):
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


def test_a_step_of_the_handler_itself_begins_at_once(q):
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
def test_a_branch_that_has_caught_the_error_or_blocks_its_way_continues_at_once(q, branch):
    service = Service()

    async def handler(_job, context):
        await asyncio.gather(branch(service, context))

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ["undo"])


def test_a_pool_that_the_handler_starts_after_a_caught_error_begins_at_once(q):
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


def test_the_timer_around_a_delayed_step_chooses_no_refund(q):
    service = Service()

    async def handler(_job, context):
        async def ship(context, name):
            is_delayed = name == "ship" and all(each.will_retry for each in context.job.step_errors)
            try:
                async with asyncio.timeout(0.1 if is_delayed else None):
                    await service.step_async(context, name)
            except TimeoutError:
                await service.step_async(context, "refund")

        await asyncio.gather(*limited(ship, context, ["bad", "ship"]), return_exceptions=True)

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ["ship"])


async def slowly_failing(service, context, join):
    """The error of "bad" frees the slot of "reserve", and is then on its way until that step has run or waits."""
    limit, is_called = asyncio.Semaphore(1), asyncio.Event()

    async def bad():
        try:
            async with limit:
                await service.step_async(context, "bad")
        finally:
            await is_called.wait()

    async def reserve():
        async with limit:
            step = asyncio.ensure_future(service.step_async(context, "reserve"))
            is_final = any(not each.will_retry for each in context.job.step_errors)
            await asyncio.wait([step], timeout=None if is_final else 0.05)
            is_called.set()
            await step

    await join(bad(), reserve())


async def in_group(*branches):
    async with asyncio.TaskGroup() as group:
        for each in branches:
            group.create_task(each)


def cancelled_by_asyncio_run(service, context):
    asyncio.run(slowly_failing(service, context, asyncio.gather))


def cancelled_by_a_group(service, context):
    asyncio.run(slowly_failing(service, context, in_group))


def left_in_a_stopped_loop(service, context):
    loop = asyncio.new_event_loop()
    service.loops.append(loop)
    loop.run_until_complete(slowly_failing(service, context, asyncio.gather))


@pytest.mark.parametrize("fan_out", [cancelled_by_asyncio_run, cancelled_by_a_group, left_in_a_stopped_loop])
def test_a_delayed_step_that_can_no_longer_begin_runs_in_a_replay_before_the_refund(q, monkeypatch, fan_out):
    monkeypatch.setattr(flow, "BUSY_BRANCH_S", 0.1)
    service = Service()
    service.loops = []

    def handler(_job, context):
        try:
            fan_out(service, context)
        except* ConnectionError:
            service.step(context, "undo")

    q.enqueue()
    job = work(q, handler)
    for loop in service.loops:
        if tasks := asyncio.all_tasks(loop):
            loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
        loop.close()
    assert (job.status, service) == ("CONCLUDED", ["reserve", "undo"])


def in_pool(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(function, *arguments).result()


@pytest.mark.parametrize("call", [operator.call, in_pool])
def test_a_blocking_refund_does_not_overtake_a_delayed_step(q, monkeypatch, call):
    monkeypatch.setattr(flow, "BUSY_BRANCH_S", 0.1)
    service = Service()

    async def handler(_job, context):
        try:
            await slowly_failing(service, context, asyncio.gather)
        except ConnectionError:
            call(service.step, context, "undo")

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ["reserve", "undo"])


def test_an_error_without_tries_delays_nothing(q):
    service = Service()

    async def skip(context, name):
        with suppress(ConnectionError):
            await context.retrying(1).step_async(name, service.call, context, name)

    async def handler(_job, context):
        await asyncio.gather(*limited(skip, context, ["bad", *ITEMS]))

    q.enqueue()
    assert (work(q, handler).status, service) == ("CONCLUDED", ITEMS)


def test_a_step_that_an_event_wakes_makes_the_error_final_when_it_begins(q, delay):
    service = Service()
    delay(0.05)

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


def test_the_wait_of_another_branch_does_not_suspend_the_job_before_a_delayed_step(q, delay):
    service = Service()
    delay(0.3)

    async def handler(_job, context):
        await asyncio.gather(context.sleep_async("pause", 30), skip_and_continue(service, context))

    q.enqueue(backoff={"seconds": 0})
    q.run_due(worker_of(q, handler, defaults="1.6", step_tries=2))
    assert (q.get(1).waiting_for, service) == ("pause", ["mail"])


@pytest.mark.parametrize(("error", "status"), [(None, "CONCLUDED"), (Dead, "DEAD")])
def test_a_delayed_step_runs_although_the_handler_ends_its_job_without_awaiting_it(q, error, status):
    service = Service()

    async def handler(_job, context):
        try:
            await asyncio.gather(*limited(service.step_async, context, ["bad", "mail"]))
        except ConnectionError as cause:
            if error:
                raise error from cause

    q.enqueue()
    assert (work(q, handler).status, service) == (status, ["mail"])


@pytest.mark.realtime
def test_the_delay_does_not_count_for_the_time_limit(q, delay):
    service = Service()
    delay(2.0)

    async def handler(_job, context):
        await skip_and_continue(service, context)

    q.enqueue()
    assert (len(work(q, handler, timeout_s=1).errors), service) == (1, ["mail"])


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


def test_the_queued_calls_of_a_pool_run_in_the_last_attempt(q):
    service = Service()
    q.enqueue(max_attempts=4)
    job = work(q, lambda _job, context: results_in_the_block(service, context, ["bad", "a"]))
    assert (job.status, len(job.errors), service) == ("DEAD", 4, ["a"])
