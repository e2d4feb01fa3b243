"""Runs the handlers of a worker: `def` handlers in threads, and `async def` handlers as tasks of one event loop.

An executor receives attempts, runs a limited number at a time, and reports the outcome of each, once. It does not know
the queue. It can only ask a handler to stop: a thread runs until its handler checks its context. A handler that does
not end keeps running, but no longer counts against `concurrency`, so that another job can start.

All coroutines share one event loop for as long as the worker runs, because the connection pools of a program belong to
the loop in which they were made. While one coroutine blocks that loop, all other coroutines wait.
"""

from __future__ import annotations

import asyncio
import decimal
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Sequence
from concurrent import futures
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from functools import partial
from inspect import isgeneratorfunction
from queue import Empty, SimpleQueue
from types import CoroutineType
from typing import Any, Final, NoReturn, cast

from cqueue.processes import EXIT_FAILED, exit_now
from cqueue.worker import failures, outcomes, processes
from cqueue.worker.batches import Collector
from cqueue.worker.context import Around, Attempt, Batching, Middleware, Owner, Plan
from cqueue.worker.outcomes import RELEASED, UNBEGUN, AttemptOutcome, Cancelled
from cqueue.worker.processes import BlockingCalls
from cqueue.worker.step_callers import HANDLER_THREADS

_NOTHING: Final = ExitStack()
"""An empty `ExitStack` for all handlers without middleware: making one takes longer than the rest of `run_function`."""

_probe: Final = Context()
_probe.run(decimal.getcontext)
_DECIMALS: Final = next(iter(_probe))
"""The context variable of `decimal`."""

WaitFor = Callable[[Attempt, Coroutine[Any, Any, Any]], Any]
_INTERRUPTED: Final = outcomes.failed("an exception was raised as the handler ended")
_current: Final[ContextVar[Attempt]] = ContextVar("cqueue_attempt")
"""The attempt whose code runs in the current asyncio task, also in tasks that the handler has started."""


class ThreadExecutor:
    """Runs `def` handlers in `plan.concurrency` threads. `wait_for` runs a coroutine that a handler returns."""

    def __init__(self, plan: Plan, owner: Owner, wait_for: WaitFor) -> None:
        self._plan, self._owner, self._wait_for = plan, owner, wait_for
        self._waiting: SimpleQueue[Attempt | None] = SimpleQueue()
        self._started = 0

    def put(self, attempts: Iterable[Attempt]) -> None:
        """Queue these attempts. Their handlers run in this order, as threads become free."""
        while self._started < self._plan.concurrency:
            self.add_room()
        for attempt in attempts:
            self._waiting.put(attempt)

    def take_back(self) -> list[Attempt]:
        """Remove and return the attempts that have not started; they are not reported."""
        taken: list[Attempt | None] = []
        with suppress(Empty):
            while True:
                taken.append(self._waiting.get_nowait())
        return [attempt for attempt in taken if attempt is not None]

    def add_room(self) -> None:
        """Run one more handler at a time: start a thread, or use the main thread if the plan asks for that."""
        self._started += 1
        if self._plan.in_main_thread is not None:
            self._plan.in_main_thread(self._run)
        else:
            # A daemon thread, so that Python does not wait for a handler that never ends.
            threading.Thread(target=self._run, name=f"{HANDLER_THREADS}-{self._started}", daemon=True).start()

    def close(self) -> None:
        """Start no more handlers. Running handlers continue."""
        for _ in range(self._plan.concurrency):
            self._waiting.put(None)

    def _run(self) -> None:
        # Programs raise exceptions in other threads, such as for a time limit, and some arrive when the handler has
        # ended. Python raises them between two instructions, even between `get` and the use of its result. So `map`
        # puts the attempt into `taken` in the same instruction, and after an exception the loop continues from there.
        taken: list[Any] = []
        """The job in work: empty, then `[attempt]`, and `[attempt, outcome]` once the handler has begun."""
        waiting = map(taken.append, iter(self._waiting.get, None))
        while True:
            with suppress(BaseException):
                while taken or next(waiting, self) is None:
                    is_interrupted = len(taken) > 1
                    if not is_interrupted:
                        self._run_handler(taken)
                    has_room = self._owner.ended(*taken)
                    taken.clear()
                    if not has_room and not is_interrupted:
                        return  # another thread has taken over
                return

    def _run_handler(self, taken: list[Any]) -> None:
        (attempt,) = taken
        if self._owner.begin(attempt):
            taken.append(_INTERRUPTED)
            # Copy the context variables, so that a handler's settings, such as its language, end with the handler.
            taken[1] = copy_context().run(run_function, attempt, self._plan.middleware, self._wait_for)
        else:
            taken.append(UNBEGUN)


class LoopExecutor:
    """Runs up to `plan.concurrency` handlers as tasks of an event loop in a separate thread.

    It is not the engine's loop: a handler that blocks by mistake must not stop the worker from taking jobs.
    """

    def __init__(self, plan: Plan, owner: Owner) -> None:
        self._room, self._middleware, self._owner = plan.concurrency, plan.middleware, owner
        self._waiting: deque[Attempt] = deque()
        self._tasks: dict[Attempt, asyncio.Task[Any]] = {}
        batchings = {entry.batching for entry in plan.entries.values() if entry.batching}
        self._batches: dict[Batching | None, Collector] = {
            batching: Collector(batching, plan.concurrency, owner, self._fill) for batching in batchings
        }
        self._closing = self._is_over = False
        self._is_silent = False
        """Whether the loop has not run since the last call of `blocking`."""
        self._context = copy_context()
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(BlockingCalls())
        self.ended: futures.Future[None] = futures.Future()
        """Done once the loop is closed, and the tasks that handlers have left could clean up."""
        self._thread = threading.Thread(target=self._run, name="cqueue-handlers", daemon=True)
        self._thread.start()

    def put(self, attempts: Iterable[Attempt]) -> None:
        """Queue these attempts. Their handlers start in this order, as running handlers end."""
        self._waiting.extend(attempts)
        self._loop.call_soon_threadsafe(self._fill)

    def take_back(self) -> list[Attempt]:
        """Remove and return the attempts that have not started; they are not reported."""
        taken: list[Attempt] = []
        with suppress(IndexError):
            while True:
                taken.append(self._waiting.popleft())
        return taken

    def running(self) -> list[Attempt]:
        """The attempts that have a task in the loop, including `def` handlers that have returned a coroutine."""
        return list(self._tasks)

    def blocking(self) -> Attempt | None:
        """The attempt whose code has blocked the event loop since the last call; None if no attempt has."""
        if self._is_silent:
            # Each callback runs with context variables, which name its attempt.
            frame = sys._current_frames().get(self._thread.ident or 0)
            while frame is not None:
                if frame.f_code is asyncio.Handle._run.__code__:
                    return cast("Attempt | None", frame.f_locals["self"]._context.get(_current))
                frame = frame.f_back
        elif self._tasks:
            self._is_silent = True
            self._loop.call_soon_threadsafe(setattr, self, "_is_silent", False)
        return None

    def interrupt(self, attempt: Attempt) -> None:
        """Cancel the asyncio task of an attempt, if it has one. The caller has set `context.reason` before."""
        self._loop.call_soon_threadsafe(self._cancel, attempt)

    def add_room(self) -> None:
        """Run one more handler at a time."""
        self._loop.call_soon_threadsafe(self._fill, 1)

    def hurry_batches(self, *, is_hurried: bool = True) -> None:
        """Make batches of jobs begin without waiting until they are full, or with False, make them wait again."""
        for batches in self._batches.values():
            self._loop.call_soon_threadsafe(partial(batches.hurry, is_hurried=is_hurried))

    def start(self, coroutine: Coroutine[Any, Any, None]) -> futures.Future[None]:
        """Run a coroutine that is no handler in the event loop of the handlers."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def close(self) -> None:
        """End the event loop as soon as no handler runs in it. Running handlers continue."""
        self._loop.call_soon_threadsafe(self._close)

    def wait_for(self, attempt: Attempt, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Run a coroutine that a `def` handler has returned, and block the handler's thread until its result.

        The coroutine does not count against the `concurrency` of this executor.
        """

        async def run() -> Any:
            _current.set(attempt)
            self._tasks[attempt] = asyncio.current_task()  # type: ignore[assignment] # never None within a task
            if attempt.context.reason is not None:
                self._cancel(attempt)
            try:
                return await coroutine
            finally:
                del self._tasks[attempt]
                # Deferred, so that the thread receives its result first.
                self._loop.call_soon(self._end_if_closed)

        try:
            return asyncio.run_coroutine_threadsafe(run(), self._loop).result()
        except futures.CancelledError:
            raise asyncio.CancelledError from None

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        try:
            # At its end, the runner cancels the tasks that handlers have left, and closes their async generators.
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                while not self._is_over:
                    # A `SystemExit` in a task that a handler started is passed to the handler, and also stops the loop.
                    # So does an exception that the program raises in this thread.
                    with suppress(BaseException):
                        runner.get_loop().run_forever()
        finally:
            self.ended.set_result(None)

    def _fill(self, added: int = 0) -> None:
        self._room += added
        while self._room > 0 and self._waiting:
            try:
                attempt = self._waiting.popleft()
            except IndexError:
                return  # taken back in the meantime
            if not self._owner.begin(attempt):
                self._owner.ended(attempt, UNBEGUN)
                continue
            self._room -= 1
            # Not a copy of the current context, which may be that of another job.
            context = self._context.copy()
            context.run(_current.set, attempt)
            task = self._tasks[attempt] = self._loop.create_task(self._run_attempt(attempt), context=context)
            task.add_done_callback(partial(self._over, attempt))

    async def _run_attempt(self, attempt: Attempt) -> AttemptOutcome:
        # Another handler may have blocked the event loop since this task was made.
        if self._owner.has_expired(attempt):
            return UNBEGUN
        return await run_coroutine(attempt, self._middleware, self._batches.get(attempt.entry.batching))

    def _over(self, attempt: Attempt, task: asyncio.Task[AttemptOutcome]) -> None:
        del self._tasks[attempt]
        try:
            ending = task.result()
        except asyncio.CancelledError:  # before its first step; later, `run_coroutine` returns the outcome
            ending = UNBEGUN
        except BaseException:  # noqa: BLE001 - every attempt has an end
            ending = _INTERRUPTED
        self._fill(self._owner.ended(attempt, ending))
        self._end_if_closed()

    def _cancel(self, attempt: Attempt) -> None:
        task = self._tasks.get(attempt)
        if task is not None:
            task.cancel()

    def _close(self) -> None:
        self._closing = True
        self._end_if_closed()

    def _end_if_closed(self) -> None:
        if self._closing and not self._tasks:
            self._is_over = True
            self._loop.stop()


def around_of(middleware: Middleware) -> Around:
    """Turn a middleware that has a `yield` into a function that returns a context manager; leave others unchanged."""
    return cast("Around", contextmanager(middleware) if isgeneratorfunction(middleware) else middleware)


def run_function(attempt: Attempt, middleware: Sequence[Around], wait_for: WaitFor) -> AttemptOutcome:
    """Run a `def` handler within its middleware, and return the outcome. `wait_for` runs a coroutine it returns."""
    job, context = attempt.job, attempt.context
    result = None
    with failures.scope_of(job):
        try:
            with ExitStack() if middleware else _NOTHING as stack:
                for around in middleware:
                    stack.enter_context(around(job, context))
                try:
                    result = attempt.entry.handler(job, context)
                    if processes.is_fork:
                        sys.exit()
                    if type(result) is CoroutineType:
                        result = wait_for(attempt, result)
                finally:
                    if not processes.is_fork:
                        context.end_steps()
        except BaseException as error:  # noqa: BLE001 - any exception ends only this attempt
            return _ending_of(error, attempt)
        return _ending_with(result, attempt)


async def run_coroutine(attempt: Attempt, middleware: Sequence[Around], batches: Collector | None) -> AttemptOutcome:
    """Run an `async def` handler within its middleware, and return the outcome.

    batches: for a job that runs in a batch, the collector that gets what the handler returns; otherwise None.
    """
    # A task has a copy of the context, but would share the object in it that has the precision of decimals.
    if _DECIMALS.get(None) is not None:
        decimal.setcontext(decimal.getcontext().copy())
    job, context = attempt.job, attempt.context
    result = None
    with failures.scope_of(job):
        try:
            with ExitStack() as stack:
                for around in middleware:
                    stack.enter_context(around(job, context))
                try:
                    result = await attempt.entry.handler(job, context)
                    if batches is not None:
                        result = await batches.join(attempt, result)
                    if processes.is_fork:
                        sys.exit()
                finally:
                    if not processes.is_fork:
                        await context.end_steps_async()
        except BaseException as error:  # noqa: BLE001 - any exception ends only this attempt
            return _ending_of(error, attempt)
        return _ending_with(result, attempt)


def timed_out(attempt: Attempt) -> AttemptOutcome:
    """The failure to report after a time limit. It is final if the handler has a `may_retry(job)` that says no."""
    may_retry = getattr(attempt.entry.handler, "may_retry", None)
    final = {} if may_retry is None or may_retry(attempt.job) else {"retryable": False}
    return outcomes.failed(f"timed out after {attempt.entry.timeout_s:g} s", **final)


def _ending_with(result: Any, attempt: Attempt) -> AttemptOutcome:
    """The outcome of a handler that has returned. It is a failure if the result cannot be stored."""
    ending = outcomes.concluded(result)
    if ending.verb == "fail":
        failures.report(attempt, ending)
    return ending


def _ending_of(error: BaseException, attempt: Attempt) -> AttemptOutcome:
    """Turn the exception that a handler has raised into the outcome to report, and log it if it is a failure."""
    if processes.is_fork:
        _leave(error)
    reason = attempt.context.reason
    if reason is None or not isinstance(error, Cancelled | asyncio.CancelledError):
        ending = outcomes.raised(error, attempt.entry.final)
        if ending.verb == "fail":
            failures.report(attempt, ending, error)
        return ending
    if reason != "timed_out":
        return RELEASED  # the queue makes a cancelled job CANCELLED whatever is reported
    ending = timed_out(attempt)
    if attempt.entry.is_async and attempt.ending is None:  # `TimeLimits` reports the time limits of functions
        failures.report(attempt, ending)
    return ending


def _leave(error: BaseException) -> NoReturn:
    """Exit a child process that a handler has forked, as Python would exit after this uncaught exception."""
    if isinstance(error, SystemExit) and isinstance(error.code, int | None):
        exit_now(error.code or 0)
    sys.excepthook(type(error), error, error.__traceback__)
    exit_now(EXIT_FAILED)
