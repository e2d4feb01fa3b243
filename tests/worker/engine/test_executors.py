"""The threads and the event loop in which handlers run, without a queue."""

from __future__ import annotations

import asyncio
import decimal
import threading
from contextlib import asynccontextmanager

import pytest

from cqueue.worker.context import is_async
from cqueue.worker.engine.attempts import Attempts
from cqueue.worker.engine.executors import Executors
from cqueue.worker.link import NoWorker, made_up_job
from cqueue.worker.outcomes import CONCLUDED, RELEASED
from cqueue.worker.plan import Entry, Plan
from cqueue.worker.settings import Settings
from tests.worker.running import END_S
from tests.worker.simulation import NoKeeper


class Bench:
    """The executors of a worker with one slot."""

    def __init__(self, handler):
        plan = Plan(
            {},
            Settings(lease_seconds=30, concurrency=1, prefetch=0, grace_s=1, cleanup_s=1),
            entries={None: Entry(handler, is_async(handler), None)},
        )
        self._held, self._outcomes = Attempts(plan, NoKeeper(plan).held), asyncio.Queue()
        self.executors = Executors(plan, self._held, self._take_outcomes)
        self._is_closed = False

    def _take_outcomes(self):
        for outcome in self.executors.take_outcomes():
            self._outcomes.put_nowait(outcome)

    def put(self):
        attempt = self._held.add(made_up_job(), NoWorker(), 0)
        self.executors.put([attempt])
        return attempt

    async def outcome_of(self, attempt):
        while (outcome := await self._outcomes.get())[0] is not attempt:
            pass
        return outcome[1]

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self.executors.close()


@asynccontextmanager
async def bench_of(handler):
    """Afterwards the executors are closed, and their event loop has to end."""
    bench = Bench(handler)
    async with asyncio.timeout(END_S):
        try:
            yield bench
        finally:
            bench.close()
        await asyncio.wrap_future(bench.executors.coroutines.ended)


def as_kind(function, kind):
    """An `async def` function, or a plain function that returns its coroutine."""

    def plain(job, context):
        return function(job, context)

    return function if kind == "async" else plain


@pytest.mark.parametrize("kind", ["async", "returned"])
def test_a_coroutine_is_named_as_blocking_from_the_second_look_and_may_end_after_the_close(kind):
    begun, blocks, may_end, may_block = threading.Event(), threading.Event(), threading.Event(), asyncio.Event()

    async def block(_job, _context):
        begun.set()
        await may_block.wait()
        blocks.set()
        may_end.wait(END_S)
        await asyncio.sleep(0.001)

    async def wake():
        may_block.set()

    async def run():
        async with bench_of(as_kind(block, kind)) as bench:
            attempt, coroutines = bench.put(), bench.executors.coroutines
            assert (begun.wait(END_S), coroutines.blocking()) == (True, None)
            coroutines.start(wake())
            try:
                assert (blocks.wait(END_S), coroutines.blocking(), coroutines.blocking()) == (True, None, attempt)
                bench.close()
            finally:
                may_end.set()
            assert await bench.outcome_of(attempt) is CONCLUDED

    asyncio.run(run())


def test_the_coroutine_of_a_function_that_was_asked_to_stop_is_cancelled():
    def stopped(_job, context):
        context.stop("cancelled")
        return asyncio.Event().wait()

    async def run():
        async with bench_of(stopped) as bench:
            assert await bench.outcome_of(bench.put()) is RELEASED

    asyncio.run(run())


def test_a_thread_goes_on_after_an_exception_that_arrives_as_it_passes_on_an_outcome(monkeypatch):
    errors, ended = [TimeoutError], Executors.ended

    def interrupted(*arguments):
        has_freed_slot = ended(*arguments)
        if errors:
            raise errors.pop()
        return has_freed_slot

    async def run():
        async with bench_of(lambda _job, _context: None) as bench:
            assert [await bench.outcome_of(bench.put()) for _ in range(2)] == [CONCLUDED] * 2

    monkeypatch.setattr(Executors, "ended", interrupted)
    asyncio.run(run())


def test_the_precision_that_a_coroutine_sets_for_decimals_ends_with_it():
    precisions = [decimal.getcontext().prec]

    async def compute(_job, _context):
        precisions.append(decimal.getcontext().prec)
        decimal.getcontext().prec += 1

    async def run():
        async with bench_of(compute) as bench:
            for _ in range(2):
                await bench.outcome_of(bench.put())

    asyncio.run(run())
    assert precisions == precisions[:1] * 3


def test_the_threads_of_blocking_calls_end_with_the_loop():
    kept = []

    async def call(_job, _context):
        kept.extend([asyncio.get_running_loop(), await asyncio.to_thread(threading.current_thread)])

    async def run():
        async with bench_of(call) as bench:
            await bench.outcome_of(bench.put())

    asyncio.run(run())
    assert not kept[1].is_alive()


def test_blocking_calls_work_in_a_loop_that_hides_its_default_executor():
    """As uvloop does."""

    async def call(_job, _context):
        loop = asyncio.get_running_loop()
        hidden, loop._default_executor = loop._default_executor, None
        try:
            await asyncio.to_thread(int)
        finally:
            loop.set_default_executor(hidden)

    async def run():
        async with bench_of(call) as bench:
            assert await bench.outcome_of(bench.put()) is CONCLUDED

    asyncio.run(run())
