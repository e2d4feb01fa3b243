"""A replay follows the path that its job has stored, or the job stops."""

from __future__ import annotations

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import count
from multiprocessing.pool import ThreadPool
from queue import Queue
from types import ModuleType

import pytest

from cqueue import Dead, Retry, Throttled
from cqueue.worker.context import run_of
from tests.support import eventually
from tests.worker.steps.failing import failing
from tests.worker.steps.running import DAY_S, Effects, worker_of


@pytest.fixture
def effects():
    return Effects()


@pytest.fixture
def work(q):
    """A function that runs the first job after a day, with all retries that are due by then."""
    q.enqueue(backoff={"seconds": 0})

    def run(handler, **settings):
        q.advance(DAY_S)
        q.run_due(worker_of(q, handler, fork=False, **settings))
        return q.get(1)

    return run


def doing(effects, program, optional=()):
    """A handler with these steps. The name `pause` is a sleep, `paid` a wait, `parts` a gather, and `down` fails."""

    def handler(job, context):
        if job.type == "part":
            return
        context.optional(*optional)
        for name in program.split():
            if name == "pause":
                context.sleep(name, DAY_S)
            elif name == "paid":
                context.wait_for(name)
            elif name == "parts":
                context.gather(name, [{"type": "part", "delay_seconds": DAY_S}])
            elif name == "down":
                context.step(name, failing, Effects(), name, Retry(in_seconds=DAY_S))
            else:
                context.step(name, effects.add, name)

    return handler


# -- no new work while stored work is skipped


@pytest.mark.parametrize(
    "changed", ["pay pause", "pause pay", "pause ship", "audit charge pause", "charge ship", "paid", "parts"]
)
def test_changed_code_parks_a_job_until_it_is_rolled_back(work, effects, changed):
    work(doing(effects, "charge pause ship"))
    assert work(doing(effects, changed)).parked
    assert (work(doing(effects, "charge pause ship")).status, effects) == ("CONCLUDED", ["charge", "ship"])


def test_the_reason_names_the_skipped_steps(work, effects, wording):
    work(doing(effects, "charge parts"))
    assert work(doing(effects, "pay")).parked.reason == wording


@pytest.mark.parametrize(
    ("changed", "optional", "done"),
    [
        ("audit charge pause ship", ["audit"], "charge audit ship"),
        ("pause ship", ["ch*"], "charge ship"),
        ("charge ship", ["mail", "pause"], "charge ship"),
    ],
)
def test_a_parked_job_continues_once_its_step_is_optional(work, effects, changed, optional, done):
    work(doing(effects, "charge pause"))
    assert work(doing(effects, changed, ["other"])).parked
    assert (work(doing(effects, changed, optional)).status, effects) == ("CONCLUDED", done.split())


def test_optional_takes_only_strings_and_only_outside_of_steps(work):
    def handler(_job, context):
        with pytest.raises(TypeError):
            context.optional(["mail"])
        context.step("inside", context.optional, "mail")

    assert "optional cannot be called inside a step" in work(handler).errors[-1].error


def test_optional_steps_keep_an_old_job_on_the_old_path_of_a_change(work, effects):
    work(doing(effects, "charge pause"))
    assert work(lambda _job, context: [context.optional("*"), context.patched("review")]).result == [None, False]


def test_a_failing_step_may_be_replaced(work, effects):
    work(doing(effects, "charge down"))
    work(doing(effects, "charge ship pause"))
    assert work(doing(effects, "charge ship pause")).status == "CONCLUDED"


@pytest.mark.parametrize("is_optional", [False, True])
def test_replay_shows_a_name_that_changes(q, work, effects, is_optional):
    numbers = count()

    def handler(_job, context):
        context.optional("charge *" if is_optional else "other")
        context.step(f"charge {next(numbers)}", effects.add, "charge")

    q.replay = True
    assert (work(handler).parked is None, len(effects)) == (is_optional, 1 + is_optional)


@pytest.mark.parametrize(("replay", "sent"), [(False, "abcd"), (True, "ac")])
def test_replay_exposes_numbered_steps_over_a_shrinking_list(q, work, effects, replay, sent):
    def handler(_job, context):
        for number, row in enumerate([row for row in "abcd" if row not in effects]):
            context.step(f"send {number}", effects.add, row)

    q.replay = replay
    assert (work(handler).attempt, "".join(effects)) == (1, sent)


# -- early ends


@pytest.mark.parametrize("program", ["charge pause", "charge parts", "charge down", "down", "pause"])
def test_a_job_does_not_conclude_before_the_place_at_which_it_has_stopped(work, effects, program):
    work(doing(effects, program))
    assert "would conclude the job" in work(lambda _job, _context: None).parked.reason
    assert work(doing(effects, "", ["*"])).status == "CONCLUDED"


def test_a_job_may_return_early_after_an_error_of_plain_code(work, effects):
    def handler(job, context):
        if "ship" not in effects:
            doing(effects, "pause ship")(job, context)
            raise ConnectionError

    work(handler)
    assert work(handler).status == "CONCLUDED"


def test_replay_shows_a_return_that_depends_on_the_effect_of_a_step(q, work, effects):
    q.replay = True
    assert work(lambda *both: effects or doing(effects, "charge pause ship")(*both)).parked


# -- an error outside of steps


def refunding(effects, optional="other", error=ConnectionError):
    def handler(_job, context):
        context.optional(optional)
        try:
            context.step("ship", effects.add, "ship")
            failing(effects, "label", error())
        except Exception:
            context.step("refund", effects.add, "refund")
            raise

    return handler


@pytest.mark.parametrize("error", [ConnectionError, KeyError, Dead])
def test_an_error_of_plain_code_ends_a_job_that_has_reacted_with_a_step(q, work, effects, error):
    assert work(refunding(effects, error=error)).status == "DEAD"
    assert q.redrive_where(queue="default").refused == {"handled": 1}
    assert effects == ["ship", "label", "refund"]


def test_that_job_continues_as_its_error_says(q, work, effects, wording):
    assert work(refunding(effects)).errors[-1].error.partition("\n")[0] == wording
    q.redrive(1, from_step="refund")
    assert work(refunding(effects)).status == "CONCLUDED"


def test_a_plain_redrive_does_not_ship_the_refunded_order(q, work, effects):
    def handler(job, context):
        refunding(effects)(job, context)
        context.step("deliver", effects.add, "deliver")

    work(handler)
    q.redrive(1)
    assert (bool(work(handler).parked), "deliver" in effects) == (True, False)


def test_an_optional_reaction_leaves_the_retry(work, effects):
    assert work(refunding(effects, "refund")).status == "CONCLUDED"


def test_a_reaction_counts_in_the_tasks_that_an_except_block_starts(work, effects):
    async def handler(_job, context):
        try:
            failing(effects, "label", ConnectionError())
        except ConnectionError:
            await asyncio.gather(context.step_async("refund", int), context.step_async("restock", int))
            raise

    assert work(handler).status == "DEAD"


def test_an_error_that_the_handler_has_overcome_does_not_end_the_job_at_the_next_error(work, effects):
    def handler(_job, context):
        try:
            {}["user"]
        except KeyError:
            context.step("create", int)
            failing(effects, "read", ConnectionError())

    assert work(handler).status == "CONCLUDED"


# -- a repeat that the handler asks for


@pytest.mark.parametrize("signal", [Retry, lambda: Throttled(0)])
@pytest.mark.parametrize(
    ("reaction", "is_parked"), [("pause", False), ("alert", False), ("unlock", True), ("refund#17", True)]
)
def test_a_step_is_repeated_after_a_sleep_or_an_optional_step_but_not_after_an_unlock(
    work, effects, signal, reaction, is_parked
):
    def handler(job, context):
        context.optional("alert")
        try:
            context.retrying(1).step("upload", failing, effects, "upload", OSError())
        except OSError as error:
            doing(effects, reaction)(job, context)
            raise signal() from error
        context.step("mail", int)

    for _ in range(3):
        job = work(handler)
    assert (bool(job.parked), job.is_finished) == (is_parked, not is_parked)


@pytest.mark.parametrize("refunds", [False, True])
def test_a_second_repeat_excuses_the_items_since_the_first_but_no_refund(work, effects, refunds):
    def handler(_job, context):
        errors = []
        for row, failures in (("a", 2), ("b", 1)):
            try:
                context.retrying(1).step(row, failing, effects, row, *[OSError()] * failures)
            except OSError as error:
                errors.append(error)
                if refunds and effects.count("a") == 2:
                    context.step("refund", int)
        if errors:
            raise Retry from ExceptionGroup("rows", errors)

    job = work(handler)
    assert (bool(job.parked), job.is_finished, effects.count("a")) == (refunds, not refunds, 2 if refunds else 3)


def test_a_repeat_of_one_item_excuses_the_later_items_but_not_the_earlier_ones(work, effects):
    def sending(rows):
        def handler(_job, context):
            errors = []
            for row in rows:
                try:
                    context.retrying(1).step(row, failing, effects, row, *[OSError()] * (row == "b"))
                except OSError as error:
                    errors.append(error)
            if errors:
                raise Retry from errors[0]
            context.sleep("pause", DAY_S)

        return handler

    assert (work(sending("abc")).waiting_for, effects) == ("pause", [*"abcb"])
    assert work(sending("xbc")).parked


# -- repairs


def with_fallback(effects, wait):
    def handler(job, context):
        try:
            context.retrying(1).step("card", failing, effects, "card", OSError())
        except OSError:
            doing(effects, f"invoice {wait}")(job, context)
            raise Dead from None
        doing(effects, "ship pause mail" if wait == "paid" else "ship")(job, context)

    return handler


def test_a_result_by_hand_excuses_the_steps_and_the_open_wait_before_it(q, work, effects):
    handler = with_fallback(effects, "paid")
    work(handler)
    q.answer(1, "card", "R-1")
    work(handler)
    q.advance(400 * DAY_S)
    assert (work(handler).status, effects) == ("CONCLUDED", ["card", "invoice", "ship", "mail"])


def test_a_result_by_hand_lets_a_renamed_step_pass(q, work, effects):
    work(doing(effects, "charge pause ship"))
    assert work(doing(effects, "pay pause ship")).parked
    q.answer(1, "pay", "R-1")
    assert (work(doing(effects, "pay pause ship")).status, effects) == ("CONCLUDED", ["charge", "ship"])


def test_a_redrive_of_the_failed_steps_excuses_their_fallback(q, work, effects):
    work(with_fallback(effects, ""))
    q.redrive(1, failed_steps=True)
    assert work(with_fallback(effects, "")).status == "CONCLUDED"


@pytest.mark.parametrize("repair", ["payload", "answer", "delay"])
def test_a_corrected_value_excuses_only_the_steps_before_it(q, work, effects, repair):
    def shipping(name):
        def handler(job, context):
            is_rejected = context.wait_for("review") == "no" and job.payload != "yes"
            doing(effects, "reject paid" if is_rejected else f"{name} pause mail")(job, context)

        return handler

    q.answer(1, "review", "no")
    work(shipping("ship"))
    if repair == "answer":
        q.answer(1, "review", "yes", replace=True)
    elif repair == "payload":
        q.update(1, payload="yes", delay_seconds=0)
    else:
        q.update(1, payload=None, delay_seconds=0)
        assert work(doing(effects, "ship")).parked
        return
    assert work(shipping("ship")).waiting_for == "pause"
    assert work(shipping("renamed")).parked


def test_the_handler_of_dead_letters_may_have_steps_of_its_own(q, work, effects):
    q.configure_queue("default", dead_letter_queue="failed")

    def handler(_job, context):
        context.step("charge", int)
        context.step("ship", failing, effects, "ship", Dead())

    work(handler)
    q.advance(1)
    for _ in range(2):
        job = work(doing(effects, "alert pause page paid"), queues=["failed"])
    assert job.waiting_for == "paid"
    q.redrive(1)
    assert work(handler).status == "CONCLUDED"


def test_a_repeat_of_a_step_that_new_code_has_lost_excuses_no_later_work(work, effects):
    def first(_job, context):
        try:
            context.retrying(1).step("lookup", failing, effects, "lookup", OSError())
        except OSError as error:
            failure = error
        context.step("note", int)
        if "lookup" in effects:
            raise Retry(in_seconds=DAY_S / 2) from failure

    work(first)
    work(doing(effects, "note pay pause"))
    assert work(doing(effects, "note charge pause")).parked
    assert effects == ["lookup", "pay"]


def test_a_job_that_no_framework_retries_dies_of_its_own_error(work):
    def handler(_job, context):
        run_of(context).forbid_retries()
        try:
            raise ValueError("bad row")
        finally:
            context.step("unlock", int)

    assert "is not retried" not in work(handler).errors[0].error


@pytest.mark.parametrize("verb", ["answer", "send"])
def test_code_that_parks_a_job_leaves_no_trace_in_its_path(q, work, effects, verb):
    work(doing(effects, "charge pause"))
    q.answer(1, "paid", 1) if verb == "answer" else q.send("paid", 1, job=1)
    assert work(doing(effects, "paid ship")).parked
    assert (work(doing(effects, "charge pause refund")).status, effects) == ("CONCLUDED", ["charge", "refund"])


def test_the_handler_of_dead_letters_may_share_the_first_step(q, work, effects):
    q.configure_queue("default", dead_letter_queue="failed")
    work(lambda job, context: [doing(effects, "load charge")(job, context), failing(effects, "ship", Dead())])
    assert work(doing(effects, "load refund"), queues=["failed"]).status == "CONCLUDED"
    assert effects == ["load", "charge", "ship", "refund"]


def test_a_class_that_is_loaded_after_a_later_wait_parks_nothing(work, monkeypatch):
    module = ModuleType("mailer")
    module.Refused = type("Refused", (Exception,), {"__module__": "mailer"})
    loading = partial(monkeypatch.setitem, sys.modules, "mailer", module)

    def handler(_job, context):
        with suppress(Exception):
            context.retrying(1).step("greet", failing, [], "greet", module.Refused())
        context.sleep("pause", DAY_S)
        loading()

    loading()
    work(handler)
    monkeypatch.delitem(sys.modules, "mailer")
    assert work(handler).status == "CONCLUDED"


# -- branches


async def after_a_gather(context):
    await asyncio.gather(context.step_async("a", int), context.step_async("b", int))


async def after_a_task_group(context):
    async with asyncio.TaskGroup() as group:
        group.create_task(context.step_async("a", int))
        group.create_task(context.step_async("b", int))


def after_a_pool(context):
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda name: context.step(name, int), "ab"))


def after_an_own_loop(context):
    asyncio.run(after_a_gather(context))


@pytest.mark.parametrize("changed", ["pay pause", ""])
@pytest.mark.parametrize("branches", [after_a_gather, after_a_task_group, after_a_pool, after_an_own_loop])
def test_the_rules_hold_after_parallel_steps_have_ended(work, effects, branches, changed):
    def handler_of(program):
        async def in_task(job, context):
            await branches(context)
            doing(effects, program)(job, context)

        def in_thread(job, context):
            branches(context)
            doing(effects, program)(job, context)

        return in_thread if branches in {after_a_pool, after_an_own_loop} else in_task

    work(handler_of("charge pause"))
    assert (bool(work(handler_of(changed)).parked), effects) == (True, ["charge"])


def test_an_idle_thread_does_not_switch_the_rules_off(work, effects):
    calls = Queue()

    def handler(job, context):
        idle = threading.Thread(target=calls.get)
        idle.start()
        try:
            while not calls.not_empty._waiters:
                idle.join(0.001)
            doing(effects, "pay")(job, context)
        finally:
            calls.put(None)
            idle.join()

    work(doing(effects, "charge pause"))
    assert work(handler).parked


@pytest.mark.parametrize("is_pooled", [False, True])
def test_a_branch_that_waits_for_a_semaphore_may_still_reach_its_stored_step(work, effects, is_pooled):
    limit = threading.Semaphore(0)

    def handler(_job, context):
        def side():
            with limit:
                context.step("side", int)

        context.optional("down")
        thread = threading.Thread(target=side)
        call = pool.apply_async(side) if is_pooled else thread.start()
        try:
            eventually(lambda: limit._cond._waiters)
            context.step("main", int)
        finally:
            limit.release()
            call.wait() if is_pooled else thread.join()

    work(doing(effects, "side down"))
    with ThreadPool(1) as pool:
        assert work(handler).status == "CONCLUDED"
    pool.join()


@pytest.mark.parametrize("is_pooled", [False, True])
def test_a_thread_may_take_any_time_to_reach_its_stored_step(work, effects, is_pooled):
    def handler(_job, context):
        may_begin = threading.Event()

        def side():
            may_begin.wait(DAY_S)
            context.step("side", int)

        with ThreadPoolExecutor() as pool:
            thread = threading.Thread(target=side)
            pool.submit(side) if is_pooled else thread.start()
            try:
                context.step("main", may_begin.set)
            finally:
                may_begin.set()
                is_pooled or thread.join()

    work(doing(effects, "side down"))
    assert work(lambda job, context: [context.optional("down"), handler(job, context)]).status == "CONCLUDED"


@pytest.mark.parametrize("has_own_loop", [False, True])
def test_a_cancelled_task_may_have_missed_its_stored_step(work, effects, has_own_loop):
    async def handler(_job, context):
        reading = asyncio.create_task(asyncio.Event().wait())
        await context.step_async("fast", int)
        reading.cancel()
        with suppress(asyncio.CancelledError):
            await reading
        await context.sleep_async("pause", DAY_S)
        await context.step_async("new", int)

    work(doing(effects, "fast slow pause"))
    assert work((lambda *both: asyncio.run(handler(*both))) if has_own_loop else handler).status == "CONCLUDED"


def test_a_task_that_waits_with_a_timeout_may_still_reach_its_stored_step(work, effects):
    async def handler(_job, context):
        await context.sleep_async("pause", DAY_S)
        await asyncio.wait([asyncio.create_task(context.step_async("slow", int))], timeout=DAY_S)
        await context.step_async("progress", int)

    work(doing(effects, "progress pause"))
    assert work(handler).status == "CONCLUDED"


@pytest.mark.parametrize("has_factory", [False, True])
def test_an_eager_task_may_begin_a_step_before_its_sibling_exists(work, effects, has_factory):
    async def handler(_job, context):
        loop = asyncio.get_running_loop()
        options = {} if has_factory else {"eager_start": True}
        loop.set_task_factory(asyncio.eager_task_factory if has_factory else None)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(context.step_async("down", int), **options)
                group.create_task(context.step_async("car", int), **options)
        finally:
            loop.set_task_factory(None)

    work(doing(effects, "car down"))
    assert work(handler).status == "CONCLUDED"


def test_an_old_error_lets_no_task_group_cancel_a_refund(work, effects):
    async def handler(_job, context):
        async def hotel():
            await context.wait_for_async("hotel", DAY_S)
            await context.step_async("refund", refund)

        async def refund():
            effects.append("refund")

        async def flight():
            await context.wait_for_async("flight", DAY_S)
            raise Dead

        with suppress(OSError):
            await context.retrying(1).step_async("greet", failing, effects, "greet", OSError())
        await context.step_async("charge", int)
        async with asyncio.TaskGroup() as group:
            group.create_task(hotel())
            group.create_task(flight())

    work(handler)
    assert (work(handler).status, effects) == ("DEAD", ["greet", "refund"])
