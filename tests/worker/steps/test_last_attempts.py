"""Replays after a step has failed in the job's last attempt, or with an error that is hard to rebuild."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import cache

import pytest

from cqueue import Dead
from tests.worker.steps.failing import failing
from tests.worker.steps.running import DAY_S, Effects, worker_of


def work(q, handler, **settings):
    q.run_due(worker_of(q, handler, **settings))
    return q.get(1)


@pytest.mark.parametrize(
    ("reaction", "is_parked"),
    [
        ("refund", True),
        ("end", True),
        ("die", True),
        ("post", False),
    ],
)
@pytest.mark.usefixtures("still_clock")
def test_an_error_that_cannot_be_rebuilt_parks_only_a_job_that_takes_another_path(q, monkeypatch, reaction, is_parked):
    effects, down = Effects(), type("Down", (ConnectionError,), {"__module__": __name__})

    def handler(_job, context):
        way = reaction
        with suppress(Exception):
            try:
                context.step("courier", failing, effects, "courier", down())
            except ConnectionError:
                way = "post"
        if way == "die":
            raise Dead("no courier")
        if way != "end":
            context.step(way, effects.add, way)
            context.sleep("travel", DAY_S)

    q.enqueue()
    with monkeypatch.context() as patch:
        patch.setitem(globals(), "Down", down)
        work(q, handler, step_tries=1)
    down.__qualname__ = "Renamed"
    q.advance(DAY_S)
    assert (bool(work(q, handler, step_tries=1).parked), effects) == (is_parked, ["courier", "post"])


class ClientError(Exception):
    pass


@pytest.mark.parametrize("copies", [0, 1, 2])
@pytest.mark.usefixtures("still_clock")
def test_a_loop_over_unsent_rows_may_catch_the_base_of_a_class_that_is_made_at_run_time(q, copies):
    effects = Effects()
    kind, *_of_other_sessions = [type(f"NoSuchKey{copies}", (ClientError,), {}) for _ in range(copies or 1)]

    def handler(_job, context):
        context.optional(*"abcd")
        with suppress(ClientError):
            context.step("logo", failing, effects, "logo", kind())
        for row in [row for row in "abcd" if row not in effects][:2]:
            context.step(row, effects.add, row)
        context.sleep("pause", DAY_S)

    q.enqueue()
    work(q, handler, step_tries=1)
    if not copies:
        kind.__qualname__ = "NotInThisProcess"
    q.advance(DAY_S)
    assert (work(q, handler, step_tries=1).status, effects) == ("CONCLUDED", ["logo", *"abcd"])


def test_a_fallback_of_the_last_attempt_stays_chosen(q):
    effects, is_last_at_the_end = Effects(), []

    def handler(_job, context):
        try:
            context.step("card", failing, effects, "card", OSError(), OSError())
        except OSError:
            if not context.is_last_attempt:
                raise
            context.step("invoice", effects.add, "invoice")
        context.sleep("pack", 0)
        is_last_at_the_end.append(context.is_last_attempt)

    q.enqueue(max_attempts=2, backoff={"seconds": 0})
    assert work(q, handler).status == "CONCLUDED"
    assert (effects.count("card"), effects.count("invoice"), is_last_at_the_end) == (2, 1, [False])


def refunding(effects):
    def handler(_job, context):
        try:
            context.step("ship", failing, effects, "ship", OSError("down"), OSError("down"))
        except OSError:
            if context.is_last_attempt:
                context.step("refund", effects.add, "refund")
                context.step("mail", failing, effects, "mail", ValueError())
            raise

    return handler


@pytest.mark.parametrize("replay", [False, True])
def test_a_refund_in_the_last_attempt_gives_the_failed_step_no_retry(q, replay, wording):
    effects = Effects()
    q.replay = replay
    q.enqueue(max_attempts=2, backoff={"seconds": 0})
    job = work(q, refunding(effects))
    assert job.status == "DEAD"
    assert [effects.count(name) for name in ("ship", "refund", "mail")] == [2, 1, 2]
    why, _, traceback = job.errors[-1].error.partition("\n")
    assert why == wording
    assert "in handler" in traceback
    q.redrive(1)
    assert (work(q, refunding(effects)).status, effects.count("ship")) == ("DEAD", 2)


def test_a_refunded_job_dies_if_the_replay_of_its_refund_is_a_last_attempt_too(q):
    effects = Effects()

    def handler(_job, context):
        try:
            context.step("ship", failing, effects, "ship", OSError(), OSError())
        except OSError:
            if context.is_last_attempt:
                context.step("refund", effects.add, "refund")
                failing(effects, "alert", ValueError())
            raise

    q.enqueue(max_attempts=2, backoff={"seconds": 0})
    assert (work(q, handler).status, effects.count("ship"), effects.count("alert")) == ("DEAD", 2, 2)


@pytest.mark.parametrize("replay", [False, True])
def test_a_refund_in_a_branch_gives_the_failed_step_no_retry(q, replay):
    effects = Effects()

    async def ship(context):
        try:
            await asyncio.wait_for(context.step_async("ship", failing, effects, "ship", OSError(), OSError()), DAY_S)
        except OSError:
            if context.is_last_attempt:
                await asyncio.shield(context.step_async("refund", effects.add, "refund"))
            raise

    async def handler(_job, context):
        errors = await asyncio.gather(ship(context), return_exceptions=True)
        raise BaseExceptionGroup("failed", errors)

    q.replay = replay
    q.enqueue(max_attempts=2, backoff={"seconds": 0})
    assert (work(q, handler).status, effects) == ("DEAD", ["ship", "ship", "refund"])


def test_outer_blocks_and_middleware_see_the_last_attempt_after_a_refund(q):
    effects = Effects()
    seen = []

    def handler(job, context):
        try:
            refunding(effects)(job, context)
        except OSError:
            if context.is_last_attempt:
                context.step("restock", effects.add, "restock")
            raise

    worker = worker_of(q, handler)

    @worker.middleware
    def alert(_job, context):
        try:
            yield
        finally:
            seen.append(context.is_last_attempt)

    q.enqueue(max_attempts=2, backoff={"seconds": 0})
    q.run_due(worker)
    assert (q.get(1).status, effects.count("ship"), effects.count("restock")) == ("DEAD", 2, 1)
    assert seen == [False, False, True]


def test_reading_the_last_attempt_does_not_take_the_attempts_that_another_branch_gives_back(q):
    effects = Effects()

    async def handler(_job, context):
        has_failed = asyncio.Event()

        async def ship():
            try:
                await context.step_async("ship", failing, effects, "ship", OSError(), OSError())
            finally:
                context.log(f"last: {context.is_last_attempt}")
                has_failed.set()

        async def mail():
            await has_failed.wait()
            failing(effects, "mail", OSError())

        outcomes = await asyncio.gather(ship(), context.step_async("mail", mail), return_exceptions=True)
        errors = [each for each in outcomes if isinstance(each, OSError)]
        if errors:
            raise ExceptionGroup("failed", errors)

    q.enqueue(max_attempts=2, backoff={"seconds": 0})
    assert (work(q, handler).status, effects.count("ship")) == ("CONCLUDED", 3)


def test_a_step_that_succeeds_in_the_last_attempt_gives_the_next_step_all_attempts(q):
    effects = Effects()
    seen = []

    def handler(_job, context):
        seen.append(context.is_last_attempt)
        context.step("charge", failing, effects, "charge", OSError())
        context.step("ship", failing, effects, "ship", OSError())

    q.enqueue(max_attempts=2, backoff={"seconds": 0})
    assert (work(q, handler).status, seen) == ("CONCLUDED", [False, True, True])


class Request:
    def __init__(self):
        self._url = "https://example.com"

    @property
    def url(self):
        return self._url


class RequestError(Exception):
    def __init__(self):
        self.request = Request()

    def __str__(self):
        return self.request.url


def test_an_error_whose_text_needs_a_lost_attribute_parks_no_job(q):
    def handler(_job, context):
        try:
            context.step("fetch", failing, Effects(), "fetch", RequestError())
        except RequestError as error:
            context.sleep("later", 0)
            return str(error)
        return None

    q.enqueue()
    assert work(q, handler, step_tries=1).result == "https://example.com"


@pytest.mark.parametrize("catches_base", [False, True])
@pytest.mark.usefixtures("still_clock")
def test_a_class_that_each_run_makes_anew_parks_a_job_that_takes_another_path(q, catches_base):
    """Each session of boto3 makes its own classes, but only when they are first needed."""
    effects, made = Effects(), []

    def handler(_job, context):
        @cache
        def no_such_key():
            made.append(type(f"NoSuchKey{catches_base}", (LookupError,), {}))
            return made[-1]

        def fetch():
            raise no_such_key()

        def expected():
            return LookupError if catches_base else no_such_key()

        try:
            context.step("fetch", fetch)
        except expected():
            context.step("create", effects.add, "create")
        except LookupError:
            context.step("alert", effects.add, "alert")
        context.sleep("travel", DAY_S)

    q.enqueue()
    work(q, handler, step_tries=1)
    q.advance(DAY_S)
    assert (work(q, handler, step_tries=1).status, effects) == (
        "CONCLUDED" if catches_base else "SCHEDULED",
        ["create"],
    )
