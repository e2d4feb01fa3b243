"""Lets the steps of a handler pause and call their functions, either by blocking a thread or in an asyncio task.

`Steps` implements each rule once, as a coroutine that awaits only its `Caller`. `BlockingCaller` never suspends that
coroutine, so `complete` can run it without an event loop. A branch is one thread or task of a handler.
"""

import asyncio
import math
import sys
import threading
import time
from asyncio.tasks import sleep  # The tests of a program may mock `asyncio.sleep`.
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from inspect import isawaitable
from typing import Any, Final, NamedTuple, Protocol

from cqueue.patches.event_loops import running_loop
from cqueue.worker.outcomes import RUNS_AGAIN, Cancelled, Suspended
from cqueue.worker.steps.timing import POLL_S, REACTION_ITERATIONS, REACTION_S, SPREAD_ITERATIONS

HANDLER_THREADS: Final = "cqueue-handler"
"""The names of the threads that call handlers begin with this."""


calling_tasks: Final[dict[object, object]] = {}
"""For each asyncio task that runs the function of a step, the task that has called the step."""

Position = tuple[int, int]
"""The sort key of a step's stored result or error: it gives the order in which the handler first got the outcomes."""


class Returned(NamedTuple):
    """The result or the error of a step. The error is passed as a value: a coroutine would change `StopIteration`."""

    value: Any = None
    error: Exception | None = None

    def result(self) -> Any:
        """The value, or raise the error."""
        if self.error is not None:
            raise self.error
        return self.value


class Caller(Protocol):
    """The thread or asyncio task in which a handler has called a step or wait, with its way to pause and to call."""

    async def sleep(self, seconds: float) -> None:
        """Pause the calling thread or task."""

    async def let_others_begin(self) -> None:
        """Pause briefly, so that the handler's other threads or tasks can reach their next steps."""

    async def let_react(self) -> None:
        """Pause while another branch reacts to the outcome that it has just got."""

    async def let_tasks_start(self) -> None:
        """Let the asyncio tasks that the handler has just created run to their first pause."""

    async def until(self, woken: Future[None], seconds: float) -> None:
        """Pause until the future is done, but for at most this time."""

    def blocks_tasks(self) -> bool:
        """Whether a pause also stops the handler's asyncio tasks, so that the caller must not wait for them."""

    async def call(self, function: Callable[[], object]) -> Returned:
        """Call the function of a step, and return its result or its exception."""

    async def wait[T](self, storing: Future[T]) -> T:
        """Wait for a request to the queue that the engine's thread sends, and return the future's result."""

    def check(self) -> None:
        """Raise the cancellation that was put off until the step was stored, if there is one."""


class BlockingCaller:
    """Runs steps by blocking the calling thread."""

    async def sleep(self, seconds: float) -> None:
        """Block the current thread for this time."""
        await sleep_blocking(seconds)

    async def let_others_begin(self) -> None:
        """Pause so that other threads reach their next steps, but only in a thread that the handler has started."""
        await self.sleep(POLL_S if is_branch() else 0)

    async def let_react(self) -> None:
        """Let the other threads run for a moment."""
        await self.sleep(REACTION_S)

    async def let_tasks_start(self) -> None:
        """Do nothing: threads start by themselves."""

    async def until(self, woken: Future[None], seconds: float) -> None:
        """Block until the future is done, but for at most this time."""
        with suppress(TimeoutError):
            woken.result(seconds)

    def blocks_tasks(self) -> bool:
        """Whether this thread runs an event loop."""
        return running_loop() is not None

    async def call(self, function: Callable[[], object]) -> Returned:
        """Call the function of a step in this thread, and return its result or its exception."""
        try:
            return Returned(function())
        except Exception as error:  # noqa: BLE001 - the handler gets it
            return Returned(error=error)

    async def wait[T](self, storing: Future[T]) -> T:
        """Block until a request to the queue is done, and return its result. Raises `Cancelled` if the worker ends."""
        try:
            return storing.result()
        except CancelledError:  # the worker has ended
            raise Cancelled from None

    def check(self) -> None:
        """Do nothing: a thread cannot be cancelled, so there is never a deferred cancellation to raise."""


def is_branch() -> bool:
    """Whether the current thread was started by a handler, and is not one in which the worker calls handlers."""
    thread = threading.current_thread()
    return not thread.name.startswith(HANDLER_THREADS) and thread is not threading.main_thread()


def may_have_siblings() -> bool:
    """Whether the current task or thread was started by a handler, so that other branches may run beside it."""
    loop = running_loop()
    task = asyncio.current_task(loop) if loop else None
    return is_branch() if task is None else task.get_name() != HANDLER_THREADS


class _CatchableSuspended(Suspended, Exception):
    """A `Suspended` that is also an `Exception`, for `multiprocessing.pool.ThreadPool`.

    Any other exception would kill the pool's thread, and the call of the pool would hang.
    """


def suspended_class() -> type[Suspended]:
    """The class to raise in the current thread to suspend the job: `Suspended`, or a subclass for `ThreadPool`."""
    return _CatchableSuspended if type(threading.current_thread()).__name__ == "DummyProcess" else Suspended


async def sleep_blocking(seconds: float) -> None:
    """Block the thread for this time, in a coroutine that runs without an event loop."""
    time.sleep(seconds)  # noqa: ASYNC251 - there is no event loop


def complete[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends to its end, without an event loop, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a step function tried to await, although the step is not async")


async def _shielded[T](future: asyncio.Future[T]) -> T:
    """As `asyncio.shield`, which would log an error of the future after a cancellation, even one that is handled."""
    await asyncio.wait([future])  # This pauses even if the future is done, so a pending cancellation always arrives.
    return future.result()


def _retrieve_exception(ended: asyncio.Future[Any]) -> None:
    """Keep asyncio from logging the exception of a future that is no longer awaited."""
    if not ended.cancelled():
        ended.exception()


def _shielded_from_anyio() -> AbstractContextManager[object]:
    """Keep a cancel scope of anyio from cancelling the task again, which it does in each iteration of the loop."""
    scope = getattr(sys.modules.get("anyio"), "CancelScope", None)
    return nullcontext() if scope is None else scope(shield=True)


def _is_cancelled_by_anyio() -> bool:
    """Whether the current task is in a cancelled scope. Its message would make a step's task group swallow the stop."""
    deadline_of = getattr(sys.modules.get("anyio"), "current_effective_deadline", None)
    return deadline_of is not None and deadline_of() == -math.inf


class Branches:
    """Coordinates the asyncio tasks that run steps of one attempt. `reason` says why the handler must stop, if so."""

    def __init__(self, reason: Callable[[], str | None]) -> None:
        self.reason = reason
        self.spreading_failures = 0
        """How many tasks have just ended because a step has failed. A `TaskGroup` then cancels its other tasks."""

    def note_error(self) -> None:
        """Watch the current task, which gets a step's error: if the task fails, its `TaskGroup` cancels others."""
        if (task := asyncio.current_task()) is not None:
            task.add_done_callback(self._ended)

    def note_cancellation(self) -> None:
        """Watch the current task, which a failed step has cancelled: when it ends, outer task groups cancel more."""
        if (task := asyncio.current_task()) is not None:
            task.add_done_callback(lambda _: self._spread())

    @contextmanager
    def quietly(self) -> Iterator[None]:
        """Keep asyncio from warning of an unretrieved exception if `Suspended` or `Cancelled` ends this task."""
        try:
            yield
        except Suspended, Cancelled:
            if (task := asyncio.current_task()) is not None:
                task.add_done_callback(_retrieve_exception)
            raise

    def _ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and task.exception() is not None:
            self._spread()

    def _spread(self, iterations: int = 0) -> None:
        """Raise `spreading_failures` by 1 for some loop iterations. A timer could end too early on a busy host."""
        if iterations == 0:
            self.spreading_failures += 1
        if iterations < SPREAD_ITERATIONS:
            asyncio.get_running_loop().call_soon(self._spread, iterations + 1)
        else:
            self.spreading_failures -= 1


class TaskCaller:
    """Runs one step or wait in the asyncio task that has called it."""

    def __init__(self, branches: Branches) -> None:
        self._branches = branches
        self._cancellation: asyncio.CancelledError | None = None

    async def sleep(self, seconds: float) -> None:
        """Pause the current task for this time."""
        with self._cancelled_once():
            await sleep(seconds)

    async def let_others_begin(self) -> None:
        """Yield to the event loop a few times, so that the handler's other tasks can reach their next steps."""
        for _ in range(2 * REACTION_ITERATIONS):
            await sleep(0)

    async def let_react(self) -> None:
        """Yield to the event loop a few times."""
        with self._cancelled_once():
            for _ in range(REACTION_ITERATIONS):
                await sleep(0)

    async def let_tasks_start(self) -> None:
        """Yield to the event loop once."""
        await sleep(0)

    async def until(self, woken: Future[None], seconds: float) -> None:
        """Pause the current task until the future is done, but for at most this time."""
        with self._cancelled_once():
            await asyncio.wait([asyncio.wrap_future(woken)], timeout=seconds)

    def blocks_tasks(self) -> bool:
        """False, because other tasks run while this task pauses."""
        return False

    async def call(self, function: Callable[[], object]) -> Returned:
        """Call the function of a step, which may be `async def`, and return its result or its exception."""
        try:
            result = function()
            return Returned(await self._finish(result) if isawaitable(result) else result)
        except Exception as error:  # noqa: BLE001 - the handler gets it
            return Returned(error=error)

    async def _finish(self, result: Awaitable[Any]) -> Any:
        """Await a step's function. Pass a cancellation on to it, unless the failure of a parallel step caused it."""
        running = asyncio.ensure_future(result)
        if running is not result:
            calling_tasks[running] = asyncio.current_task()
            running.add_done_callback(calling_tasks.pop)
        try:
            await asyncio.wait([running])
        except asyncio.CancelledError as cancellation:
            if running.done() or self._branches.spreading_failures:
                self._put_off(cancellation)
            try:
                with self._cancelled_once():
                    while self._cancellation and not running.done() and self._branches.reason() is None:
                        await asyncio.wait([running], timeout=POLL_S)
            finally:
                message = () if _is_cancelled_by_anyio() else cancellation.args[:1]
                is_cut_short = running.cancel(*message)
            is_stopped = is_cut_short and self._branches.reason() in RUNS_AGAIN
            try:
                with _shielded_from_anyio():  # The function may await something in a `finally` block.
                    value = await running
            except asyncio.CancelledError:
                raise cancellation from None  # anyio knows its own cancellation by the message.
            if is_stopped:
                raise  # The function has caught the stop, so its result may stand for half of the work.
            return value
        return await running

    async def wait[T](self, storing: Future[T]) -> T:
        """Await a request that stores a step. A first cancellation is deferred, so that finished work is not lost."""
        # Shielded, because the request may have the steps of other jobs, too.
        stored = asyncio.wrap_future(storing)
        try:
            with self._cancelled_once():
                return await _shielded(stored)
        except asyncio.CancelledError as cancellation:
            if self._branches.reason() == "lease_lost":
                stored.add_done_callback(_retrieve_exception)
                raise
            self._put_off(cancellation)
            with self._cancelled_once():
                return await _shielded(stored)

    def _cancelled_once(self) -> AbstractContextManager[object]:
        """The context of a pause. While a cancellation is deferred, anyio must not repeat that cancellation."""
        return nullcontext() if self._cancellation is None else _shielded_from_anyio()

    def _put_off(self, cancellation: asyncio.CancelledError) -> None:
        self._cancellation = cancellation
        if self._branches.spreading_failures:
            self._branches.note_cancellation()

    def check(self) -> None:
        """Raise the cancellation that was deferred until the step was stored, if there is one."""
        if self._cancellation is not None:
            raise self._cancellation


async def sleep_to_the_end(seconds: float) -> None:
    """Sleep, and swallow a cancellation. It is used after a handler has ended, when nothing is left to cancel."""
    with suppress(asyncio.CancelledError):
        await sleep(seconds)
