"""With `step_tries`, a step is retried before the handler gets its error, and never after its undoing."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from cqueue import App, ChildrenFailed, Dead, Encryption, FailedJob, Retry, Throttled, context, testing
from cqueue.worker.steps import waits
from tests.worker.steps.failing import Declined, failing
from tests.worker.steps.running import DAY_S, Effects, leave_as_version_1, worker_of

ALWAYS = 10_000


def work(q, handler, *, retries=True, **settings):
    q.run_due(worker_of(q, handler, **{"fork": False, **settings}), retries=retries)
    return q.get(1)


def effect(effects, name, failures=0, kind=ConnectionError):
    effects.append(name)
    if effects.count(name) <= failures:
        raise kind(f"{name} is down")
    return name


def saga(effects, ship=ALWAYS, refund=0, then=lambda error: error, kind=ConnectionError, *, optional=()):
    def handler(_job, context):
        context.optional(*optional)
        context.step("charge", effect, effects, "charge")
        try:
            context.step("ship", effect, effects, "ship", ship, kind)
        except Exception as error:
            context.step("refund", effect, effects, "refund", refund)
            if (ending := then(error)) is error:
                raise
            raise ending from error

    return handler


@pytest.fixture(params=[False, True], ids=["", "replay"])
def also_replayed(q, request):
    q.replay = request.param


# -- the rule


@pytest.mark.parametrize("failures", [1, 4])
@pytest.mark.usefixtures("also_replayed")
def test_a_step_that_recovers_within_its_tries_is_never_undone(q, failures):
    effects = Effects()
    q.enqueue()
    job = work(q, saga(effects, failures))
    assert (job.status, effects) == ("CONCLUDED", ["charge", *["ship"] * (failures + 1)])
    assert (len(job.errors), job.step_errors, job.steps[-1].retries) == (failures, (), failures)


@pytest.mark.parametrize("kind", [ConnectionError, Retry])
@pytest.mark.parametrize("then", [lambda error: error, lambda _: Dead("refunded"), lambda _: RuntimeError()])
@pytest.mark.usefixtures("also_replayed")
def test_a_job_dies_after_its_undoing_and_a_plain_redrive_runs_no_step(q, then, kind):
    effects = Effects()
    handler = saga(effects, 5, then=then, kind=kind)
    q.enqueue()
    assert (work(q, handler).status, effects) == ("DEAD", ["charge", *["ship"] * 5, "refund"])
    assert q.redrive_where(queue="default", skip_handled=True).refused == {"handled": 1}
    q.redrive(1)
    job = work(q, handler)
    assert (job.status, len(effects)) == ("DEAD", 7)
    assert "refund followed" in job.errors[-1].error
    q.redrive(1, from_step="ship")
    assert (work(q, handler).status, effects[7:]) == ("CONCLUDED", ["ship"])


def test_the_error_of_such_a_job_names_the_way_out_and_keeps_the_traceback(q, wording):
    q.enqueue()
    why, *traceback = work(q, saga(Effects())).errors[-1].error.splitlines()
    assert why == wording
    assert traceback[-1] == "ConnectionError: ship is down"


@pytest.mark.usefixtures("still_clock")
def test_the_error_of_a_try_has_the_frames_of_the_handler_and_its_own_context(q):
    def ship():
        try:
            {}["address"]
        except KeyError:
            raise ConnectionError  # noqa: B904

    def order(_job, context):
        context.step("ship", ship)

    q.enqueue()
    error = work(q, order, retries=False).errors[0].error
    assert [word in error for word in ("in order", "in ship", "KeyError", "Suspended")] == [True, True, True, False]


@pytest.mark.parametrize("max_attempts", [3, 5, 25])
@pytest.mark.usefixtures("also_replayed")
def test_the_step_after_a_final_error_has_all_its_tries(q, max_attempts):
    effects, tries = Effects(), min(max_attempts, 5)
    q.enqueue(max_attempts=max_attempts)
    assert work(q, saga(effects, refund=tries - 1)).status == "DEAD"
    assert effects == ["charge", *["ship"] * tries, *["refund"] * tries]


@pytest.mark.parametrize(("max_attempts", "tries"), [(None, 25), (1, 1)])
def test_an_uncaught_error_gets_the_attempts_of_its_job_and_a_redrive_gives_all_tries_back(q, max_attempts, tries):
    effects = Effects()
    q.enqueue(max_attempts=max_attempts)
    job = work(q, lambda _job, context: context.step("ship", effect, effects, "ship", ALWAYS))
    assert (job.status, len(effects), job.step_errors) == ("DEAD", tries, ())
    assert [step.name for step in job.tries.failed_steps] == ["ship"]


def test_the_tries_have_the_backoff_of_the_job_and_each_counts_as_one_failure(q):
    effects = Effects()
    q.enqueue(max_attempts=7, backoff={"kind": "fixed", "seconds": 60, "jitter": 0})
    for tries in range(1, 7):
        job = work(q, lambda _job, context: context.step("ship", effect, effects, "ship", ALWAYS), retries=False)
        assert (len(effects), job.tries.failures, len(job.errors), job.step_errors[0].retries) == (tries,) * 4
        assert [step.name for step in job.tries.failed_steps] == ["ship"]
        q.advance(60)


@pytest.mark.usefixtures("still_clock")
def test_an_attempt_that_a_message_has_brought_forward_is_no_try(q):
    effects = Effects()
    q.enqueue()
    for _ in range(7):
        q.advance(3_600)
        work(q, saga(effects), retries=False, step_tries=9)
    for _ in range(3):
        q.send("news", 1, job=1)
        q.advance(11)
        job = work(q, saga(effects), retries=False, step_tries=9)
    assert effects.count("ship") > 7
    assert (job.step_errors[0].error["tries"], "refund" in effects) == (7, False)


@pytest.mark.parametrize(
    ("steps_of", "error", "tries"),
    [
        (lambda context: context, Dead(), 1),
        (lambda context: context, Declined(), 1),
        (lambda context: context.retrying(1), OSError(), 1),
        (lambda context: context.retrying(3, on=KeyError), OSError(), 1),
        (lambda context: context.retrying(3, on=OSError), OSError(), 3),
    ],
)
def test_an_expected_error_arrives_at_once_and_is_final_too(q, steps_of, error, tries):
    effects, app = Effects(), App()

    @app.task(final=Declined)
    def migrate():
        try:
            steps_of(context()).step("migrate", failing, effects, "migrate", *[error] * tries)
        finally:
            context().step("unlock", effect, effects, "unlock")

    handle = migrate.enqueue()
    q.run_due(app, retries=True)
    assert (handle.status(), effects) == ("DEAD", [*["migrate"] * tries, "unlock"])


@pytest.mark.parametrize("then", [lambda _: Retry(), lambda _: Throttled(0)])
def test_a_handler_that_asks_for_it_repeats_the_step_after_an_optional_step(q, then):
    effects = Effects()
    q.enqueue()
    assert (work(q, saga(effects, 5, then=then, optional=["refund"])).status, effects[-2:]) == (
        "CONCLUDED",
        ["refund", "ship"],
    )


def test_a_handler_that_keeps_asking_for_a_retry_runs_out_of_attempts(q):
    effects = Effects()
    q.enqueue(max_attempts=12)
    assert (work(q, saga(effects, then=lambda _: Retry(), optional=["refund"])).status, effects.count("refund")) == (
        "DEAD",
        1,
    )


@pytest.mark.usefixtures("still_clock")
def test_the_delay_that_a_step_asks_for_holds_between_its_tries(q):
    def poll():
        raise Retry(in_seconds=600)

    q.enqueue()
    job = work(q, lambda _job, context: context.step("poll", poll), retries=False)
    assert round((job.run_at - q.now).total_seconds()) == 600


@pytest.mark.parametrize("is_retrying", [False, True])
def test_a_try_stores_only_the_class_and_the_message_of_its_error(q, is_retrying):
    def charge():
        error = ConnectionError("the bank is away")
        error.login = "hidden"
        raise error from KeyError("hidden")

    def handler(_job, context):
        (context.retrying(backoff=600) if is_retrying else context).step("charge", charge)

    q.enqueue(backoff={"seconds": 600})
    [stored] = work(q, handler, retries=False).step_errors
    assert (stored.error["class"], stored.error["message"]) == ("builtins:ConnectionError", "the bank is away")
    assert stored.error.keys().isdisjoint({"args", "attributes", "missing"})


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([Throttled(0)], ["ship", "ship"]),
        ([Throttled(0), ExceptionGroup("inner", [Throttled(0)])], ["ship", "ship"]),
        ([Dead()], ["ship", "refund ExceptionGroup"]),
    ],
)
def test_a_step_unwraps_only_a_group_whose_members_all_give_the_job_back(q, errors, expected):
    effects = Effects()

    def handler(_job, context):
        try:
            context.step("ship", failing, effects, "ship", ExceptionGroup("task group", errors))
        except Exception as error:
            context.step("refund", effects.add, f"refund {type(error).__name__}")
            raise

    q.enqueue()
    work(q, handler)
    assert effects == expected


@pytest.mark.parametrize("pauses", [False, True])
@pytest.mark.usefixtures("also_replayed")
def test_a_further_call_has_one_try_and_costs_no_attempt(q, pauses):
    effects = Effects()

    def handler(_job, context):
        for call in range(5):
            with suppress(ConnectionError):
                context.step("ask", effect, effects, "ask", 7)
                context.sleep("again", 0)
                return call
            if pauses:
                context.sleep("pause", 0)
        return None

    q.enqueue()
    job = work(q, handler)
    assert (job.result, len(effects), len(job.errors)) == (3, 8, 4)


def test_a_retry_repeats_only_the_calls_that_nothing_has_followed(q):
    effects, seen = Effects(), []

    def handler(_job, context):
        try:
            context.step("ask", effect, effects, "ask", 6)
        except ConnectionError:
            seen.append(context.step("log in", effect, effects, "log in"))
            context.step("ask", effect, effects, "ask", 6)

    q.enqueue()
    assert (work(q, handler).status, effects[5:], len(seen)) == ("CONCLUDED", ["log in", "ask", "ask"], 2)


def test_a_replay_gets_the_stored_value_of_is_last_attempt(q):
    effects = Effects()

    def handler(_job, context):
        try:
            context.step("ship", effect, effects, "ship", ALWAYS)
        except ConnectionError:
            if context.is_last_attempt:
                context.step("refund", effect, effects, "refund", 2)
            raise

    q.enqueue(max_attempts=7)
    assert (work(q, handler).status, effects) == ("DEAD", ["ship"] * 7 + ["refund"] * 3)


def test_each_caught_error_takes_one_of_the_steps_of_its_job(q):
    effects = Effects()

    def handler(_job, context):
        for row in range(8):
            with suppress(ConnectionError):
                context.step(f"mail {row}", effect, effects, f"mail {row}", ALWAYS)

    q.enqueue()
    job = work(q, handler)
    assert (job.status, len(effects), job.steps, len(job.step_errors)) == ("CONCLUDED", 40, (), 8)


# -- branches


def in_threads(context, branches):
    with ThreadPoolExecutor(len(branches)) as pool:
        for future in [pool.submit(each, context) for each in branches]:
            future.result()


async def in_gather(context, branches):
    await asyncio.gather(*[each(context) for each in branches])


async def in_group(context, branches):
    async with asyncio.TaskGroup() as group:
        for each in branches:
            group.create_task(each(context))


async def in_settled(context, branches):
    for outcome in await asyncio.gather(*[each(context) for each in branches], return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome


@pytest.mark.parametrize("beside_a_wait", [False, True])
@pytest.mark.parametrize("join", [in_threads, in_gather, in_group, in_settled])
@pytest.mark.usefixtures("still_clock")
def test_eight_branches_without_except_survive_an_outage_of_ten_minutes(q, monkeypatch, join, beside_a_wait):
    monkeypatch.setattr(waits, "LOST_RACE_S", 0.0)
    effects, begun = Effects(), q.now

    def call(name):
        if name.endswith("b") and (q.now - begun).total_seconds() < 600:
            raise ConnectionError
        effects.append(name)

    def branch_of(names):
        def plain(context):
            for name in names:
                context.sleep(name, 900) if name == "nap" else context.step(name, call, name)

        async def awaited(context):
            for name in names:
                await (context.sleep_async(name, 900) if name == "nap" else context.step_async(name, call, name))

        return plain if join is in_threads else awaited

    lists = [["nap", "after"]] * beside_a_wait + [[f"{at}{part}" for part in "abc"] for at in range(8)]

    async def handler(_job, context):
        await join(context, [*map(branch_of, lists)])

    plain = (lambda _job, context: join(context, [*map(branch_of, lists)])) if join is in_threads else handler
    q.enqueue()
    for seconds in (2, 4, 8, 16, 32, 64, 128, 256, 1_024, 1_024, 0):
        job = work(q, plain, retries=False)
        q.advance(seconds)
    assert (job.status, sorted(effects)) == ("CONCLUDED", sorted({name for each in lists for name in each} - {"nap"}))


def test_a_retry_does_not_wait_for_a_step_that_waits_for_the_failed_branch(q, monkeypatch):
    monkeypatch.setattr(waits, "BUSY_BRANCH_S", 0.05)
    effects = Effects()

    def handler(_job, context):
        has_begun, is_done = threading.Event(), threading.Event()

        def consume():
            has_begun.set()
            is_done.wait()

        with ThreadPoolExecutor() as pool:
            consumer = pool.submit(context.step, "consume", consume)
            try:
                if "consume" not in [step.name for step in context.job.steps]:
                    has_begun.wait()
                context.step("produce", effect, effects, "produce", 2)
            finally:
                is_done.set()
        consumer.result()

    q.enqueue()
    assert (work(q, handler).status, effects) == ("CONCLUDED", ["produce"] * 3)


def test_a_branch_that_waits_within_its_undoing_finishes_that_before_the_job_dies(q):
    effects = Effects()

    async def handler(_job, context):
        async def branch(name, pause_s):
            try:
                await context.step_async(name, effect, effects, name, ALWAYS)
            except ConnectionError:
                if pause_s:
                    await context.sleep_async("pause", pause_s)
                await context.step_async(f"undo {name}", effect, effects, f"undo {name}")
                raise

        outcomes = await asyncio.gather(branch("a", 0), branch("b", DAY_S), return_exceptions=True)
        raise outcomes[0]

    q.enqueue()
    assert work(q, handler).status == "SCHEDULED"
    q.advance(DAY_S)
    assert (work(q, handler).status, effects[-2:]) == ("DEAD", ["undo a", "undo b"])


@pytest.mark.parametrize("names", [("hotel", "flight"), ("flight", "hotel")])
@pytest.mark.parametrize("hotel_tries", [1, 5])
def test_a_branch_that_the_handler_has_left_behind_does_not_run_after_the_undoing(q, names, hotel_tries):
    """The flight has tries left, or fails for the last time during the refund."""
    effects = Effects()

    async def handler(_job, context):
        refunding = asyncio.Event()

        async def book(name):
            if name == "flight" and effects.count(name) == 4:
                await refunding.wait()
            return effect(effects, name, hotel_tries, Dead if name == "hotel" and hotel_tries == 1 else ConnectionError)

        async def refund():
            refunding.set()
            effects.append("refund")

        try:
            await asyncio.gather(*[context.step_async(name, book, name) for name in names])
        except ConnectionError, Dead:
            await context.step_async("refund", refund)
            raise

    q.enqueue()
    assert work(q, handler).status == "DEAD"
    q.redrive(1)
    assert (work(q, handler).status, effects.count("flight"), effects.count("refund")) == ("DEAD", hotel_tries, 1)
    q.redrive(1, from_step="hotel")
    assert (work(q, handler).status, effects.count("refund")) == ("CONCLUDED", 1)


def test_a_saga_gets_its_tries_although_the_saga_of_another_branch_has_failed(q):
    effects = Effects()

    async def handler(_job, context):
        async def ship(name, kind):
            try:
                await context.step_async(name, effect, effects, name, 1, kind)
            except ConnectionError, Dead:
                await context.step_async(f"refund {name}", effect, effects, f"refund {name}")
                raise

        await asyncio.gather(ship("a", Dead), ship("b", ConnectionError))

    q.enqueue()
    assert (work(q, handler).status, sorted(effects)) == ("DEAD", ["a", "b", "b", "refund a"])


def test_a_slow_declined_step_does_not_run_again_after_a_retry_has_ended_the_attempt(q, monkeypatch):
    monkeypatch.setattr(waits, "BUSY_BRANCH_S", 0.05)
    effects = Effects()

    async def handler(_job, context):
        async def charge():
            await asyncio.wait([mail])
            effect(effects, "charge", ALWAYS)

        mail = asyncio.ensure_future(context.step_async("mail", effect, effects, "mail", 1))
        await asyncio.gather(context.retrying(1).step_async("charge", charge), mail, return_exceptions=True)

    q.enqueue()
    assert (work(q, handler).status, effects) == ("CONCLUDED", ["mail", "charge", "mail"])


@pytest.mark.usefixtures("still_clock")
def test_a_step_keeps_its_own_backoff_beside_the_tries_of_another_branch(q):
    effects = Effects()

    async def handler(_job, context):
        patient = context.retrying(3, backoff={"kind": "fixed", "seconds": 3_600, "jitter": 0})
        pay = patient.step_async("pay", effect, effects, "pay", 1)
        await asyncio.gather(pay, context.step_async("mail", effect, effects, "mail", 2))

    q.enqueue(backoff={"kind": "fixed", "seconds": 100, "jitter": 0})
    for seconds in (100, 100, 3_300, 101):
        work(q, handler, retries=False)
        assert effects.count("pay") == 1
        q.advance(seconds)
    assert (work(q, handler, retries=False).status, effects.count("pay")) == ("CONCLUDED", 2)


def test_a_new_step_of_another_branch_does_not_follow_an_error_of_older_rules(q):
    effects = Effects()

    def handler(_job, context):
        with ThreadPoolExecutor(1) as pool:
            calls = [pool.submit(context.step, name, effect, effects, name, int(name in "ab")) for name in "abc"]
        for call in calls:
            call.result()

    effects += "abc"
    leave_as_version_1(q, "b", {"c": "c", "a#handled": None})
    assert (work(q, handler).status, effects) == ("CONCLUDED", [*"abcab"])


def test_a_retry_loop_with_a_bare_except_ends(q):
    effects = Effects()

    def handler(_job, context):
        with ThreadPoolExecutor() as pool:
            pool.submit(context.step, "earlier branch", int)
        for _ in range(100):
            with suppress(BaseException):
                return context.step("ship", effect, effects, "ship", 2)
        effects.append("gave up")
        return None

    q.enqueue()
    assert (work(q, handler, retries=False).result, effects) == ("ship", ["ship"] * 3)


def test_the_rewind_that_an_error_names_repeats_all_steps_that_have_failed_together(q):
    effects = Effects()

    def handler(_job, context):
        try:
            with ThreadPoolExecutor() as pool:
                calls = [pool.submit(context.step, name, effect, effects, name, 5) for name in ("hotel", "flight")]
            calls[0].result()
        except ConnectionError:
            context.step("refund", effect, effects, "refund")
            raise

    q.enqueue()
    q.redrive(1, from_step=work(q, handler).errors[-1].error.partition("--from-step ")[2].split()[0])
    assert (work(q, handler).status, effects.count("flight"), effects.count("refund")) == ("CONCLUDED", 6, 1)


@pytest.mark.usefixtures("also_replayed")
def test_a_redrive_of_the_failed_steps_repeats_no_finished_item(q):
    effects = Effects()

    def handler(_job, context):
        with ThreadPoolExecutor(1) as pool:
            calls = [pool.submit(context.retrying(1).step, at, effect, effects, at, int(at in "ac")) for at in "abcd"]
        return [call.result() for call in calls]

    q.enqueue()
    assert "--failed-steps" in work(q, handler).errors[-1].error
    q.redrive(1, failed_steps=True)
    assert (work(q, handler).result, effects) == ([*"abcd"], [*"abcdac"])


def test_a_step_with_retries_of_its_own_does_not_retry_an_error_that_dead_has_caused(q):
    effects = Effects()

    def call():
        effects.append("call")
        raise ValueError from Dead("declined")

    q.enqueue()
    assert (work(q, lambda _job, context: context.retrying(3).step("call", call)).status, effects) == ("DEAD", ["call"])


def test_a_declined_step_does_not_run_again_with_the_tries_of_another_branch(q):
    effects = Effects()

    async def handler(_job, context):
        charge = context.retrying(1).step_async("charge", effect, effects, "charge", ALWAYS)
        mail = context.step_async("mail", effect, effects, "mail", 3)
        await asyncio.gather(charge, mail, return_exceptions=True)

    q.enqueue()
    assert (work(q, handler).status, effects.count("charge")) == ("CONCLUDED", 1)


def test_a_step_that_the_handler_cancels_between_its_tries_does_not_run_after_the_fallback(q):
    effects = Effects()

    async def handler(_job, context):
        ship = asyncio.create_task(context.step_async("ship", effect, effects, "ship", 1))
        await context.step_async("deadline", asyncio.sleep, 0.05)
        ship.cancel()
        await context.step_async("refund", effect, effects, "refund")
        await context.sleep_async("again", 0)

    q.enqueue()
    assert (work(q, handler).status, effects) == ("CONCLUDED", ["ship", "refund"])


# -- other features


def test_a_failed_gather_is_not_retried_and_stays_failed_after_its_undoing(q):
    effects = Effects()

    def handler(job, context):
        if job.type == "child":
            raise Dead(effects.add("child"))
        try:
            context.gather("parts", [{"type": "child"}])
        except ChildrenFailed:
            context.step("refund", effect, effects, "refund")
            raise

    q.enqueue()
    assert len(work(q, handler).errors) == 1
    q.redrive(1)
    assert (work(q, handler).status, effects) == ("DEAD", ["child", "refund"])


def test_a_marker_is_no_undoing(q):
    effects = Effects()

    def handler(_job, context):
        try:
            context.step("ship", effect, effects, "ship", 6)
        except ConnectionError:
            context.patched("alert")
            raise

    q.enqueue()
    assert work(q, handler).status == "CONCLUDED"


def test_a_dead_letter_keeps_its_final_error(q):
    effects = Effects()
    q.configure_queue("default", dead_letter_queue="dead")
    q.enqueue()
    assert work(q, saga(effects, 5)).queue == "dead"
    q.update(1, queue="default")
    assert (work(q, saga(effects, 5)).queue, len(effects)) == ("dead", 7)


def test_the_cleanup_of_such_a_job_sees_its_refund(q):
    effects, app = Effects(), App()

    @app.task
    def undo(failed: FailedJob):
        effects.append(sorted(failed.steps))

    @app.task(on_failure=undo)
    def order():
        saga(effects)(None, context())

    order.enqueue()
    q.run_due(app, retries=True)
    assert effects[-1] == ["charge", "refund"]


def test_the_rule_holds_with_encryption():
    effects, codec = Effects(), Encryption({"k": "A" * 43 + "="}, default="k")
    with testing.queue(codec=codec) as q:
        q.enqueue()
        assert work(q, saga(effects, refund=1), codec=codec).status == "DEAD"
        assert effects == ["charge", *["ship"] * 5, "refund", "refund"]


def test_a_changing_name_before_a_failing_step_parks_the_job(q):
    effects = Effects()

    def handler(_job, context):
        context.step(f"charge {len(effects)}", effect, effects, "charge")
        context.step("ship", effect, effects, "ship", ALWAYS)

    q.enqueue(max_attempts=7)
    assert (bool(work(q, handler).parked), effects.count("charge")) == (True, 1)


def test_a_bug_inside_a_step_is_not_parked_between_its_tries(q):
    effects = Effects()
    q.enqueue()
    assert work(q, saga(effects, kind=KeyError), step_tries=9).status == "DEAD"


@pytest.mark.usefixtures("still_clock")
def test_a_failing_step_may_be_renamed(q):
    q.enqueue()
    work(q, lambda _job, context: context.step("old", lambda: 1 / 0), retries=False)
    q.advance(60)
    assert work(q, lambda _job, context: context.step("new", int)).status == "CONCLUDED"


def test_an_error_before_a_refund_is_final_although_an_older_worker_has_stored_it(q):
    effects = Effects()

    def handler(_job, context):
        try:
            context.step("ship", effect, effects, "ship", 1)
        except ConnectionError:
            context.step("refund", effect, effects, "refund")
            context.sleep("pause", DAY_S)
            raise

    effects += ["ship", "refund"]
    leave_as_version_1(q, "ship", {"refund": "refund"}, wait_for="pause", delay_seconds=DAY_S)
    q.advance(DAY_S)
    assert (work(q, handler).status, effects) == ("DEAD", ["ship", "refund"])


def test_an_immediate_task_reaches_its_except_block(q):
    effects, app = Effects(), App()

    @app.task(step_tries=3)
    def order() -> str:
        with suppress(ConnectionError):
            context().step("ship", effect, effects, "ship", ALWAYS)
        return "by post"

    q.immediate = True
    assert (order.enqueue().result(), len(effects)) == ("by post", 3)


@pytest.mark.parametrize("tries", [-1, 1.5, True, "5"])
def test_a_task_refuses_other_tries_than_a_whole_number(tries):
    with pytest.raises(ValueError, match="step_tries"):
        App().task(step_tries=tries)(lambda: None)


def test_a_step_that_polls_leaves_the_status_healthy(q):
    def poll():
        raise Retry(in_seconds=600)

    q.enqueue()
    for _ in range(8):
        q.advance(601)
        job = work(q, lambda _job, context: context.step("poll", poll), retries=False, step_tries=20)
    assert job.step_errors[0].error["attributes"] == {"in_seconds": 600}
    assert (job.step_errors[0].error["tries"], q.status().problems) == (8, ())
