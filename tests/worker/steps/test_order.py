"""Branches get their outcomes in one order, and a wait strands none. generated_handlers has the random races."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

import pytest

from cqueue import Dead, Suspended
from cqueue.worker.handler_run import HandlerRun
from cqueue.worker.steps import order, waits
from tests.worker.steps.failing import failing
from tests.worker.steps.running import DAY_S, Effects, resume, run, worker_of

FOR_EVER_S = 3_600.0


@pytest.fixture
def patient(monkeypatch):
    """A worker that waits needlessly now hangs, and a slow machine cannot use up the time of a branch."""
    monkeypatch.setattr(order, "IDLE_S_MAX", FOR_EVER_S)
    monkeypatch.setattr(waits, "BUSY_BRANCH_S", FOR_EVER_S)


@pytest.mark.usefixtures("patient")
def test_a_listener_hears_of_an_answer_no_earlier_than_in_the_first_run(q):
    heard = []

    async def handler(job, context):
        stop = asyncio.create_task(context.wait_for_async("stop"))
        for name in "abc":
            await asyncio.sleep(0.02)
            heard.append(stop.done())
            await context.step_async(name, lambda: q.answer(job.id, "stop", 1).id)
        await stop

    assert (run(q, handler).status, heard) == ("CONCLUDED", [False] * 6)


@pytest.mark.usefixtures("patient")
def test_a_thread_that_asks_late_still_gets_its_outcome_first(q):
    has_asked, is_stored, seen = threading.Event(), threading.Event(), []

    def handler(_job, context):
        def first():
            time.sleep(0.1)
            has_asked.set()
            context.step("first", int)
            is_stored.set()

        has_asked.clear()
        with ThreadPoolExecutor() as pool:
            pool.submit(first)
            context.step("second", is_stored.wait)
            seen.append(has_asked.is_set())
        context.sleep("again", 0)

    assert (run(q, handler).status, seen) == ("CONCLUDED", [True, True])


@pytest.mark.usefixtures("patient")
def test_a_retried_step_skips_the_reaction_to_its_error_and_keeps_the_order_of_an_earlier_race(q):
    effects, orders = Effects(), set()

    async def handler(_job, context):
        seen, has_ended = [], asyncio.Event()

        async def reader():
            await asyncio.sleep(0.05)
            seen.append(await context.step_async("a", str, "a"))
            has_ended.set()

        async def other():
            seen.append(await context.step_async("b", has_ended.wait))

        await asyncio.gather(reader(), other())
        orders.add(tuple(seen))
        try:
            await context.step_async("ship", failing, effects, "ship", OSError())
        except OSError:
            await context.step_async("alert", int)
            raise

    run(q, handler)
    q.advance(DAY_S)
    assert (resume(q, handler).status, orders) == ("CONCLUDED", {("a", True)})


def test_removed_steps_cost_a_run_only_one_idle_time(q, monkeypatch):
    monkeypatch.setattr(order, "IDLE_S_MAX", 0.05)
    given_up, expect_no_more = [], order.OutcomeOrder.expect_no_more
    monkeypatch.setattr(order.OutcomeOrder, "expect_no_more", lambda own: given_up.append(expect_no_more(own)))

    async def handler(job, context):
        async def branch(name):
            for part in ("b", "d") if job.steps else "abcd":
                await context.step_async(name + part, int)

        given_up.clear()
        await asyncio.gather(branch("x"), branch("y"))
        await context.sleep_async("again", 0)
        return len(given_up)

    assert run(q, handler).result == 1


@pytest.mark.parametrize("timeout_s", [None, 4 * FOR_EVER_S])
def test_the_waits_for_reading_branches_keep_the_order_and_restart_a_time_limit(q, monkeypatch, timeout_s):
    """Each read takes 0.7 idle times on the clock of the order, so the second read uses up a quarter of the limit."""
    now_s, events = [0.0], []
    monkeypatch.setattr(HandlerRun, "restart_time_limit", lambda _: events.append("restart"))
    monkeypatch.setattr(order, "IDLE_S_MAX", FOR_EVER_S)
    monkeypatch.setattr(order, "clock", SimpleNamespace(monotonic=lambda: now_s[0]))

    async def handler(job, context):
        async def branch(name):
            await context.wait_for_async(f"signed {name}")
            if len(job.steps) > 8:
                for _ in range(100):
                    await asyncio.sleep(0)
                now_s[0] += 0.7 * FOR_EVER_S
            await context.step_async(f"file {name}", int)
            events.append(name)

        events.clear()
        await asyncio.gather(*map(branch, "abcd"))
        await context.sleep_async("again", 0)

    q.enqueue()
    for name in "abcd":
        q.run_due(worker_of(q, handler, timeout_s=timeout_s))
        q.answer(1, f"signed {name}", 1)
    q.run_due(worker_of(q, handler, timeout_s=timeout_s))
    assert q.get(1).status == "CONCLUDED"
    assert [each for each in events if each != "restart"] == list("abcd")
    assert ("restart" in events) == (timeout_s is not None)


def test_work_that_stays_missing_restarts_the_time_limit_only_once(monkeypatch):
    """Otherwise a handler that polls behind the gap would never time out."""
    monkeypatch.setattr(order, "clock", SimpleNamespace(monotonic=count().__next__))
    restarts = []
    flow = SimpleNamespace(
        may_have_branches=True, expected_positions=lambda: [(0, 0)], restart_time_limit=lambda: restarts.append(1)
    )
    line = order.OutcomeOrder(time_limit_s=1)
    waits_left = [5]

    async def until(woken, _seconds):
        waits_left[0] -= 1
        if not waits_left[0]:
            raise TimeoutError
        woken.set_result(None)

    caller = SimpleNamespace(blocks_tasks=bool, until=until)
    with pytest.raises(TimeoutError):
        asyncio.run(line.wait_until_next(line.enter((1, 0)), flow, caller))
    assert restarts == [1]


async def with_gather(context, review):
    results = await asyncio.gather(review(), context.wait_for_async("boss"), return_exceptions=True)
    raise results[0]


async def with_wait(context, review):
    tasks = [asyncio.create_task(each) for each in (review(), context.wait_for_async("boss"))]
    await asyncio.wait(tasks)
    tasks[1].exception()
    tasks[0].result()


@pytest.mark.parametrize(("join", "has_own_loop"), [(with_gather, False), (with_gather, True), (with_wait, False)])
def test_an_error_with_which_a_task_has_ended_before_the_wait_fails_the_attempt(q, join, has_own_loop):
    async def review():
        raise ConnectionError

    async def handler(_job, context):
        await join(context, review)

    job = run(q, (lambda *given: asyncio.run(handler(*given))) if has_own_loop else handler)
    assert ["ConnectionError" in each.error for each in job.errors] == [True]


def review():
    raise ConnectionError


def fails_in_a_call(context):
    with ThreadPoolExecutor() as pool:
        calls = [pool.submit(review), pool.submit(context.wait_for, "boss")]
    return [call.result() for call in calls]


def fails_in_the_block(context):
    with ThreadPoolExecutor() as pool:
        pool.submit(context.wait_for, "boss")
        review()


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("handler", [fails_in_a_call, fails_in_the_block])
def test_an_error_before_the_wait_of_a_pool_fails_the_attempt(q, handler):
    job = run(q, lambda _job, context: handler(context))
    assert ["ConnectionError" in each.error for each in job.errors] == [True]


@pytest.mark.parametrize(
    ("error", "max_attempts", "failures"),
    [(Dead, 25, 0), (ConnectionError, 25, 4), (ConnectionError, 3, 2), (KeyError, 25, 4)],
)
def test_one_bad_row_keeps_no_other_row_from_its_sleep_and_its_mail(q, error, max_attempts, failures):
    effects = Effects()

    async def handler(_job, context):
        async def mail(row):
            if row == 0:
                raise error("no address")
            await context.sleep_async(f"pause {row}", 30)
            await context.step_async(f"mail {row}", effects.add, row)

        await context.step_async("load", int)
        for outcome in await asyncio.gather(*map(mail, range(3)), return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome

    q.enqueue(max_attempts=max_attempts, backoff={"seconds": 0})
    q.run_due(worker_of(q, handler))
    assert (q.get(1).waiting_for, len(q.get(1).errors)) == ("pause 1", failures)
    q.advance(30)
    q.run_due(worker_of(q, handler))
    assert (sorted(effects), q.get(1).result) == ([1, 2], None)


@pytest.mark.usefixtures("patient")
def test_a_handler_that_gives_up_beside_a_waiting_thread_first_waits_for_that_thread(q):
    def handler(_job, context):
        with ThreadPoolExecutor() as pool:
            pool.submit(refund, context)
            raise Dead("sold out")

    job = run(q, handler)
    assert (job.status, [step.name for step in job.steps]) == ("DEAD", ["settle", "refund"])


def test_a_refund_that_sleeps_is_not_lost_to_the_older_error_of_another_branch(q):
    async def handler(_job, context):
        async def hotel():
            raise Dead("sold out")

        async def flight():
            await context.sleep_async("settle", 0)
            await context.step_async("refund", int)

        error, _ = await asyncio.gather(hotel(), flight(), return_exceptions=True)
        raise error

    job = run(q, handler)
    assert (job.status, [step.name for step in job.steps]) == ("DEAD", ["settle", "refund"])


def refund(context):
    context.sleep("settle", 0)
    context.step("refund", int)


def refunds_in_a_pool(_job, context):
    try:
        raise ConnectionError
    finally:
        with ThreadPoolExecutor() as pool:
            pool.submit(refund, context)


async def refunds_in_a_task(_job, context):
    async def book():
        raise ConnectionError

    booking = asyncio.create_task(book())
    try:
        await booking
    finally:
        await asyncio.gather(asyncio.to_thread(refund, context), return_exceptions=True)


def refunds_in_an_inner_block(_job, context):
    try:
        raise ConnectionError
    finally:
        try:
            review()
        except ConnectionError:
            with ThreadPoolExecutor() as pool:
                pool.submit(refund, context)


def refunds_in_a_thread(_job, context):
    def book():
        raise ConnectionError

    def undo():
        with suppress(Suspended):
            refund(context)

    try:
        with ThreadPoolExecutor() as pool:
            booking = pool.submit(book)
        booking.result()
    finally:
        thread = threading.Thread(target=undo)
        thread.start()
        thread.join()


@pytest.mark.parametrize(
    "handler", [refunds_in_a_pool, refunds_in_a_task, refunds_in_an_inner_block, refunds_in_a_thread]
)
def test_an_older_error_does_not_count_while_a_branch_undoes_its_work(q, handler):
    job = run(q, handler)
    assert (len(job.errors), [step.name for step in job.steps]) == (1, ["settle", "refund"])


def checks_futures(_job, context):
    with ThreadPoolExecutor() as pool:
        if pool.submit(context.wait_for, "boss").exception():
            raise Dead("a branch has failed")


async def checks_threads(_job, context):
    if (await asyncio.gather(asyncio.to_thread(context.wait_for, "boss"), return_exceptions=True)) != [None]:
        raise Dead("a branch has failed")


def checks_own_thread(_job, context):
    def wait():
        with suppress(Suspended):
            answers.append(context.wait_for("boss"))

    answers = []
    thread = threading.Thread(target=wait)
    thread.start()
    thread.join()
    return answers[0]


@pytest.mark.parametrize("handler", [checks_futures, checks_threads, checks_own_thread])
def test_an_error_that_the_wait_of_a_thread_has_caused_does_not_count(q, handler):
    job = run(q, handler)
    assert (job.waiting_for, job.errors) == ("boss", ())


def test_an_error_that_the_answer_to_a_running_step_has_caused_does_not_count(q):
    async def handler(job, context):
        steps = [
            context.step_async("price", lambda: q.answer(job.id, "price", 7) and 0),
            context.step_async("tax", int),
        ]
        results = await asyncio.gather(*steps, return_exceptions=True)
        if any(isinstance(each, BaseException) for each in results):
            raise Dead("a branch has failed")
        return results

    assert run(q, handler).result == [7, 0]


async def in_group(branches):
    async with asyncio.TaskGroup() as group:
        for branch in branches:
            group.create_task(branch)


async def in_turn(branches):
    for task in [*map(asyncio.create_task, branches)]:
        await task


async def as_they_end(branches):
    for task in asyncio.as_completed(branches):
        await task


async def in_the_handler(branches):
    *others, last = branches
    tasks = [*map(asyncio.create_task, others)]
    await last
    await asyncio.wait(tasks)


async def gathered(branches):
    await asyncio.gather(*branches)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("has_own_loop", [False, True])
@pytest.mark.parametrize("side_by_side", [gathered, in_group, in_turn, as_they_end, in_the_handler])
def test_a_job_sleeps_as_soon_as_all_its_tasks_wait(q, side_by_side, has_own_loop):
    async def handler(_job, context):
        async def approve(who, read_s):
            await asyncio.sleep(read_s)
            await context.wait_for_async(who, DAY_S)

        await side_by_side([approve("sales", 0), approve("legal", 0.05), approve("finance", 0.1)])

    assert len(run(q, (lambda *both: asyncio.run(handler(*both))) if has_own_loop else handler).waits) == 3


@pytest.mark.usefixtures("patient")
def test_a_job_sleeps_as_soon_as_all_its_threads_wait(q):
    def handler(_job, context):
        with ThreadPoolExecutor() as pool:
            futures = [pool.submit(context.wait_for, "sales")]
            time.sleep(0.1)
            futures.append(pool.submit(lambda: time.sleep(0.1) or context.wait_for("legal")))
            return [each.result() for each in as_completed(futures)]

    assert len(run(q, handler).waits) == 2


@pytest.mark.usefixtures("patient")
def test_a_branch_that_polls_strands_another_branch_for_only_a_minute(q):
    effects = Effects()

    async def handler(job, context):
        async def upload():
            await asyncio.sleep(0.1 if len(job.steps) > 1 else FOR_EVER_S)
            await context.step_async("upload", effects.add, "upload")

        async def poll():
            while True:
                await context.sleep_async("poll", 40)

        await asyncio.gather(upload(), poll())

    run(q, handler)
    for _ in range(2):
        q.advance(40)
        resume(q, handler)
    assert effects == ["upload"]


def test_an_error_that_follows_from_a_wait_is_only_logged(q, wording):
    async def handler(_job, context):
        return sum(await asyncio.gather(context.wait_for_async("cents"), return_exceptions=True))

    job = run(q, handler)
    assert (job.waiting_for, job.errors) == ("cents", ())
    assert [line.text for line in q.log(1).lines] == wording


def test_an_error_that_follows_from_a_wait_in_an_except_block_is_only_logged(q):
    async def handler(_job, context):
        try:
            return await context.step_async("card", failing, Effects(), "card", OSError())
        except OSError:
            return sum(await asyncio.gather(context.wait_for_async("cents"), return_exceptions=True))

    job = run(q, handler, step_tries=1)
    assert (job.waiting_for, job.errors) == ("cents", ())
    q.answer(1, "cents", 5)
    assert resume(q, handler, step_tries=1).result == 5


def test_the_waits_of_several_branches_are_no_error_for_the_log(q):
    async def handler(_job, context):
        await asyncio.gather(context.wait_for_async("boss"), context.wait_for_async("legal"))

    assert (len(run(q, handler).waits), q.log(1).lines) == (2, ())


def test_an_error_from_before_the_answer_to_a_running_step_fails_that_attempt(q):
    calls = []

    async def handler(job, context):
        async def read():
            calls.append(job.attempt)
            raise ConnectionError

        price = context.step_async("price", lambda: q.answer(job.id, "price", 7) and 0)
        raise (await asyncio.gather(read(), price, return_exceptions=True))[0]

    assert (len(run(q, handler).errors), len(calls)) == (1, 1)


@pytest.mark.usefixtures("patient")
def test_the_steps_before_the_first_branch_hold_no_later_outcome_back(q):
    async def handler(_job, context):
        await context.step_async("load", int)
        await asyncio.gather(context.step_async("a", int), context.step_async("b", int))
        await context.sleep_async("again", 0)

    assert run(q, handler).status == "CONCLUDED"


@pytest.mark.usefixtures("patient")
def test_a_step_that_outlasts_its_handler_does_not_wait_for_work_that_the_handler_has_skipped(q):
    async def handler(_job, context):
        has_begun = asyncio.Event()
        mail = asyncio.create_task(context.step_async("mail", has_begun.set))
        await has_begun.wait()
        return mail.done()

    q.answer(run(q, lambda _job, context: [context.step("removed", int), context.wait_for("paid")]), "paid", 1)
    assert [step.name for step in resume(q, handler).steps] == ["removed", "paid", "mail"]
