"""Tasks report what they have cost, and pause their limit when a provider throttles them."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from typing import Any

import pytest

from cqueue import App, Refused, Throttled, context
from cqueue.testing import LocalQueue
from tests.cli.running import at, good
from tests.harness.wording import without_numbers


def test_the_sum_of_what_a_task_has_used_replaces_its_estimate(app: App, q: LocalQueue) -> None:
    """A batch divides it in proportion to the estimates, and the debt of each key shows its part."""

    @app.task(batch=2)
    def embed(texts: list[str]) -> None:
        context().used(3_000)
        context().used(1_000)

    q.configure_queue("default", key_cost_per_second=1)
    for key, cost in (("ada", 1), ("bob", 3)):
        embed.using(limit_key=key, cost=cost).enqueue(key)
    app.worker().run(until_empty=True)

    ends = [q.explain(q.enqueue(limit_key=key)).until for key in ("ada", "bob")]
    assert ends[0] is not None
    assert ends[1] is not None
    assert round((ends[1] - ends[0]).total_seconds(), -2) == 2_000
    assert q.get_queue("default").cost_rate > 0


def test_a_throttled_step_runs_again_without_an_error_or_an_attempt(app: App) -> None:
    """That also holds for a step with retries, and within a `TaskGroup`."""
    calls: list[str] = []

    async def ask() -> str:
        calls.append("ask")
        if len(calls) < 4:
            raise Throttled(0)
        return "answer"

    @app.task(max_attempts=1)
    async def agent() -> str:
        async with asyncio.TaskGroup() as group:
            asking = group.create_task(context().retrying(2).step_async("ask", ask))
        return asking.result()

    handle = agent.enqueue()
    app.worker().run(until_empty=True)
    job = handle.job()
    assert (job.result, job.attempt, job.errors, job.step_errors, len(calls)) == ("answer", 1, (), (), 4)


@pytest.mark.parametrize(
    ("given", "seconds"), [(2, 2), ("2.5", 2.5), (timedelta(minutes=1), 60), (None, 5), ("soon", 5), (-1, 0.1)]
)
def test_a_pause_may_be_the_text_of_a_header(given: Any, seconds: float) -> None:
    """An unusable header must not turn the pause into a failure."""
    assert Throttled(given).in_seconds == seconds
    assert 3_000 < Throttled(format_datetime(datetime.now(UTC) + timedelta(hours=1), usegmt=True)).in_seconds <= 3_600


def test_the_commands_pause_a_limit_and_say_until_when(q: LocalQueue, wording) -> None:
    """A pause excludes a delay."""
    q.enqueue(limit_key="ada", cost=7)
    job = q.dequeue()
    assert job is not None
    with pytest.raises(Refused) as raised:
        q.release(job, pause_seconds=60, delay_seconds=1)
    assert str(raised.value) == wording
    good(at(q, "release", str(job.id), "--pause-seconds", "600", "--used", "2"))

    assert (job.cost, good(at(q, "explain", str(job.id))).rows[0][2]) == (7, wording)
    assert without_numbers(good(at(q, "status")).stdout) == wording


def test_an_operator_ends_the_pause_of_a_shared_limit(q: LocalQueue) -> None:
    q.set_limit("api", consumers_adjust=True)
    q.enqueue(shared_limit="api")
    q.release(q.dequeue(), pause_seconds=3_600)
    assert q.dequeue() is None
    good(at(q, "limit", "resume", "api"))
    assert q.dequeue() is not None
