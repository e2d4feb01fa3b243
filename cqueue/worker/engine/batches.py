"""Collects jobs of one type into batches, and calls one function for each batch.

Each job of a batch stays an attempt of its own, with its lease, time limit, middleware and outcome. The attempt is a
task of the handlers' event loop, which waits until the function of its batch has ended.

A full batch counts as one job against `concurrency`: only the job that fills the batch is counted. So the worker goes
on taking jobs while a batch is collected, and stops when it holds `concurrency` full batches.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from contextvars import copy_context
from copy import copy
from inspect import isawaitable
from typing import Any

from cqueue.worker.context import Context
from cqueue.worker.engine import pool_calls
from cqueue.worker.engine.attempts import Attempt, Attempts
from cqueue.worker.outcomes import Cancelled, Dead
from cqueue.worker.plan import Batching
from cqueue.worker.processes import this_process


class BatchContext(Context):
    """The context of a batch function. Progress, output and log lines go to all of its jobs.

    `reason` is set when all of the jobs have to stop, because the function cannot leave out a single job.
    """

    def __init__(self, members: Sequence[Context]) -> None:
        super().__init__()
        self.members = members
        self.has_results = False
        """For the worker: whether the function has returned, and at least one of the jobs has succeeded."""
        self._cuts = 0

    def note_cut(self) -> None:
        """See `Context.note_cut`."""
        super().note_cut()
        self._cuts += 1

    def note_returned(self, outcomes: Iterable[Any]) -> None:
        """Let the results count if the function has returned every `Cancelled` of a stop as the outcome of a job."""
        returned = {each for each in outcomes if isinstance(each, Cancelled | asyncio.CancelledError)}
        if self.firm_reason == "stopping" and len(returned) >= max(self._cuts, 1):
            self.is_cut_short = False

    def progress(self, percent: float | None = None, note: str | None = None) -> None:
        """Report this progress for each job of the batch. Raises `Cancelled` if all of the jobs have to stop."""
        self.check()
        for member in self.members:
            with suppress(Cancelled):
                member.progress(percent, note)

    def log(self, text: str) -> None:
        """Add this text to the log of each job of the batch."""
        for member in self.members:
            member.log(text)

    def write(self, chunk: Any, *, step: str | None = None) -> None:
        """Add this chunk to the output of each job of the batch. Raises `Cancelled` if all of the jobs have to stop."""
        self.check()
        for member in self.members:
            with suppress(Cancelled):
                member.write(chunk, step=step)

    def used(self, cost: float) -> None:
        """Divide this cost between the jobs of the batch, in proportion to their estimates."""
        estimates = [member.job.cost or 1 for member in self.members]
        total = sum(estimates)
        for member, estimate in zip(self.members, estimates, strict=True):
            member.used(cost * estimate / total)

    def enqueue_next(self, jobs: Any, *, if_unread: Any = None) -> None:  # noqa: ARG002 - as in `Context`
        """Raise `Dead`: next jobs are added with the result of a single job, so a batch cannot have any."""
        raise Dead("a batch function cannot call `enqueue_next`: use a handler that takes one job at a time")

    def _own_steps(self) -> Any:
        raise Dead("a batch function cannot use steps or waits: use a handler that takes one job at a time")


class _Batch:
    """Jobs that are collected, and then run together."""

    def __init__(self) -> None:
        self.items: dict[Attempt, Any] = {}
        self.is_due = False
        self.variables = copy_context()
        """The context variables of the job that has opened the batch, such as its trace."""
        self.context: BatchContext | None = None
        """The context that the batch function gets; None until the function begins."""
        self.running: asyncio.Task[None] | None = None
        self.ended = asyncio.Event()
        self.outcomes: dict[Attempt, Any] = {}
        """The result or the exception of each job."""


class Collector:
    """Collects the jobs of one handler into batches, and runs them. Call its methods in the handlers' event loop.

    running_max: how many batches run at a time.
    give_up_room: stops counting a job against `concurrency`, so that the executor starts another job.
    """

    def __init__(
        self, batching: Batching, running_max: int, held: Attempts, give_up_room: Callable[[Attempt], None]
    ) -> None:
        self._batching, self._running_max, self._held, self._give_up_room = batching, running_max, held, give_up_room
        self._waiting: list[_Batch] = []
        """The batches that have not begun, oldest first. All but the last one are full."""
        self._running = 0
        self._is_hurried = False

    def hurry(self, *, is_hurried: bool) -> None:
        """With True, begin batches without waiting for more jobs, because none will come. With False, wait again."""
        self._is_hurried = is_hurried
        self._begin_soon()

    async def join(self, attempt: Attempt, item: Any) -> Any:
        """Add a job to the next batch, and return the job's result or raise its exception."""
        if not self._waiting or self._is_full(self._waiting[-1]):
            self._waiting.append(_Batch())
            asyncio.get_running_loop().call_later(self._batching.wait_s, self._make_due, self._waiting[-1])
        batch = self._waiting[-1]
        batch.items[attempt] = item
        self._held.move(attempt, "collected")
        if not self._is_full(batch):
            self._give_up_room(attempt)
        if self._is_full(batch) or self._is_hurried:
            self._begin_soon()
        while not batch.ended.is_set():
            try:
                await batch.ended.wait()
            except asyncio.CancelledError:
                if not self._withdraw(batch, attempt):
                    raise
        outcome = batch.outcomes[attempt]
        if isinstance(outcome, BaseException):
            raise _copy_of(outcome)
        return outcome

    def _withdraw(self, batch: _Batch, attempt: Attempt) -> bool:
        """Handle a job that has to stop. Returns whether the job has to wait for the end of the function anyway.

        A job must not be reported while the function works on it, or the next job of its order key could begin.
        """
        reason = attempt.context.reason
        if batch.context is None:
            del batch.items[attempt]
            if not batch.items:
                self._waiting.remove(batch)
            return False
        if reason is not None and all(each.context.reason for each in batch.items):
            batch.context.stop(reason)
            if self._batching.is_async and batch.running is not None:
                is_cancelled = batch.running.cancel()
                batch.context.is_cut_short |= is_cancelled and reason == "stopping"
        return reason is not None  # without a reason, the event loop is being closed

    def _is_full(self, batch: _Batch) -> bool:
        return len(batch.items) >= self._batching.size

    def _make_due(self, batch: _Batch) -> None:
        batch.is_due = True
        self._begin()

    def _begin_soon(self) -> None:
        """Begin the due batches, but only after the asyncio tasks that are ready, whose jobs may still join."""
        loop = asyncio.get_running_loop()
        loop.call_soon(loop.call_soon, self._begin)

    def _begin(self) -> None:
        while self._waiting and self._running < self._running_max:
            batch = self._waiting[0]
            if not (batch.is_due or self._is_hurried or self._is_full(batch) or len(self._waiting) > 1):
                return
            del self._waiting[0]
            self._running += 1
            batch.context = self._batching.context_class([attempt.context for attempt in batch.items])
            for attempt in batch.items:
                self._held.move(attempt, "running")
                attempt.batch = batch.context
                attempt.begun_s = asyncio.get_running_loop().time()
                if not self._batching.is_async and attempt.context.reason is None:
                    attempt.watched = batch.context
            batch.running = asyncio.create_task(self._run(batch, batch.context), context=batch.variables)
            batch.running.add_done_callback(lambda _, batch=batch: self._end(batch))  # type: ignore[misc]

    async def _run(self, batch: _Batch, context: BatchContext) -> None:
        pool_calls.share(list(batch.items))
        items, function = list(batch.items.values()), self._batching.function
        try:
            if self._batching.is_async:
                returned = function(items, context)
            else:
                returned = await asyncio.wrap_future(
                    this_process.start(lambda: function(items, context), "cqueue-batch")
                )
            if isawaitable(returned):
                returned = await returned
            batch.outcomes = dict(zip(batch.items, _outcomes_of(returned, len(batch.items)), strict=True))
            context.has_results = not all(isinstance(each, BaseException) for each in batch.outcomes.values())
            if context.is_cut_short:
                context.note_returned(batch.outcomes.values())
        except BaseException as error:  # noqa: BLE001 - any exception ends only these attempts
            batch.outcomes = dict.fromkeys(batch.items, error)

    def _end(self, batch: _Batch) -> None:
        # A task that is cancelled before its first step has set no outcomes.
        batch.outcomes = batch.outcomes or dict.fromkeys(batch.items, asyncio.CancelledError())
        batch.ended.set()
        self._running -= 1
        self._begin()


def _outcomes_of(returned: Any, count: int) -> Sequence[Any]:
    """The result or exception of each job, from what the function of a batch has returned."""
    if returned is None:
        return [None] * count
    if isinstance(returned, list | tuple) and len(returned) == count:
        return returned
    got = f"{len(returned)} results" if isinstance(returned, list | tuple) else f"a {type(returned).__name__}"
    raise Dead(
        f"the batch function returned {got} for {count} jobs: expected None, or a list with one result for each job"
    )


def _copy_of(error: BaseException) -> BaseException:
    """Copy a batch's exception for one job: each `raise` extends a traceback, and Sentry takes an object only once."""
    with suppress(Exception):  # not every class can be copied
        own = copy(error)
        if str(own) == str(error):
            own.__cause__, own.__context__ = error.__cause__, error.__context__
            own.__suppress_context__ = error.__suppress_context__
            return own.with_traceback(error.__traceback__)
    return error
