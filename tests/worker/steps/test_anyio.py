"""The timeouts and task groups of anyio work around steps as those of asyncio do."""

import asyncio

import anyio
import pytest

from cqueue import Retry
from tests.worker.steps.failing import failing
from tests.worker.steps.running import Effects, resume, run


@pytest.mark.parametrize("timer", [anyio.fail_after, anyio.move_on_after])
def test_a_timeout_cancels_its_step_once_and_fires_again_on_a_replay(q, timer):
    effects = Effects()

    async def handler(_job, context):
        async def hang(scope):
            effects.add("asked")
            scope.deadline = anyio.current_time()
            try:
                await asyncio.Event().wait()
            finally:
                for _ in range(5):
                    await asyncio.sleep(0)
                effects.add("closed")

        try:
            with timer(0 if effects else None) as scope:
                await context.step_async("model", hang, scope)
        except TimeoutError:
            assert timer is anyio.fail_after
        await context.wait_for_async("review")
        return scope.cancelled_caught

    q.answer(run(q, handler), "review", 1)
    job = resume(q, handler)
    assert (job.result, job.errors, effects) == (True, (), ["asked", "closed"])


def test_a_step_that_has_timed_out_runs_again_in_a_retry_although_another_step_has_followed(q):
    effects = Effects()

    async def handler(_job, context):
        async def fetch(scope):
            effects.add("fetch")
            if effects == ["fetch"]:
                scope.deadline = anyio.current_time()
                await asyncio.Event().wait()

        context.optional("note")
        try:
            with anyio.fail_after(0.1 if effects else None) as scope:
                await context.step_async("fetch", fetch, scope)
        except TimeoutError as error:
            await context.step_async("note", effects.add, "note")
            raise Retry from error

    run(q, handler)
    q.advance(3_600)
    resume(q, handler)
    assert effects == ["fetch", "note", "fetch"]


def test_a_failed_step_in_a_task_group_lets_the_running_steps_finish(q):
    effects = Effects()

    async def handler(_job, context):
        begun = asyncio.Event()

        async def book(scope):
            effects.add("flight")
            begun.set()
            while not scope.cancel_called:  # noqa: ASYNC110 - no event says so
                await asyncio.sleep(0)
            for _ in range(50):
                await asyncio.sleep(0)

        async def refuse():
            await begun.wait()
            failing(effects, "hotel", KeyError())

        async def branch(name, function, *arguments):
            await context.step_async(name, function, *arguments)

        async with anyio.create_task_group() as group:
            group.start_soon(branch, "flight", book, group.cancel_scope)
            group.start_soon(branch, "hotel", refuse)

    job = run(q, handler)
    assert ([step.name for step in job.steps], effects) == (["flight"], ["flight", "hotel"])
    assert "KeyError" in job.errors[0].error


def test_a_result_is_stored_although_its_scope_is_cancelled_meanwhile(q):
    async def handler(_job, context):
        with anyio.CancelScope() as scope:
            await context.step_async("card", scope.cancel)
        return scope.cancelled_caught

    job = run(q, handler)
    assert (job.result, [step.name for step in job.steps]) == (True, ["card"])


def test_a_cancelled_step_with_a_task_group_of_its_own_stays_cancelled(q):
    """From 4.7 to 4.15, a task group swallows each cancellation whose message is that of any cancel scope."""
    effects, messages = Effects(), []

    async def handler(_job, context):
        async def rebuild(scope):
            async with anyio.create_task_group() as group:
                group.start_soon(anyio.sleep_forever)
                scope.cancel()
            effects.add("published half of the pages")

        async def watch(scope):
            scope.cancel()
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError as cancellation:
                messages.extend(cancellation.args)
                raise

        caught = []
        for function in (rebuild, watch):
            with anyio.CancelScope() as scope:
                await context.step_async(function.__name__, function, scope)
            caught.append(scope.cancelled_caught)
        return caught

    job = run(q, handler)
    assert (job.result, job.steps, effects, messages) == ([True, True], (), [], [])


def test_the_function_of_a_step_gets_the_message_of_any_other_cancellation(q):
    messages = []

    async def handler(_job, context):
        async def watch():
            task.cancel("superseded")
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError as cancellation:
                messages.extend(cancellation.args)
                raise

        task = asyncio.create_task(context.step_async("watch", watch))
        await asyncio.wait([task])

    assert (run(q, handler).status, messages) == ("CONCLUDED", ["superseded"])
