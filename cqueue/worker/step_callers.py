"""How a step pauses and calls its function: by blocking its thread, or in a task of an event loop.

`Steps` has each rule once, as a coroutine that awaits only its caller. `BlockingCaller` never suspends that coroutine,
so `complete` can run it without an event loop.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import contextmanager, suppress
from heapq import heappop, heappush
from inspect import isawaitable
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from cqueue.worker.outcomes import Cancelled, Suspended

POLL_S: Final = 0.02
HANDLER_THREADS: Final = "cqueue-handler"
"""The names of the threads that call handlers begin with this."""

TURN_ITERATIONS: Final = 8
"""Iterations of the event loop in which a handler can react to one stored outcome before it gets the next one."""
TURN_S: Final = 0.0002
"""The same for threads."""
SPREAD_ITERATIONS: Final = 32
"""Iterations of the event loop in which nested task groups cancel their tasks after a failure. Each takes up to 3."""

T = TypeVar("T")

Position = tuple[int, int]
"""Orders the stored outcomes of a job as the handler got them."""


class Returned(NamedTuple):
    """A result or an error. The error is not raised on its way, as a coroutine would change a `StopIteration`."""

    value: Any = None
    error: Exception | None = None

    def result(self) -> Any:
        """The value, or raise the error."""
        if self.error is not None:
            raise self.error
        return self.value


class Caller(Protocol):
    """The thread or task that has called one step or wait."""

    async def sleep(self, seconds: float) -> None:
        """Pause."""

    async def let_others_begin(self) -> None:
        """Pause until the branches that have just begun, or got an outcome, have reached their next steps."""

    async def take_turn(self, position: Position) -> None:
        """Pause until other branches have got their earlier outcomes, so that the same branch wins a race again."""

    async def call(self, function: Callable[[], object]) -> Returned:
        """Call the function of a step."""

    async def wait(self, storing: Future[T]) -> T:
        """Wait until the queue has stored something."""

    def check(self) -> None:
        """Raise the cancellation that was put off until the step was stored, if there is one."""


class BlockingCaller:
    """A `Caller` that is a thread. positions: of the outcomes that the handler has stored."""

    def __init__(self, positions: Iterable[Position]) -> None:
        self._untaken = sorted(positions, reverse=True)

    async def sleep(self, seconds: float) -> None:
        """See `Caller`."""
        await sleep_blocking(seconds)

    async def let_others_begin(self) -> None:
        """See `Caller`. Only threads that a handler has started pause: most handlers have no branches."""
        await self.sleep(POLL_S if _is_branch() else 0)

    async def take_turn(self, position: Position) -> None:
        """See `Caller`. No thread may ever ask for an earlier outcome, so the pause has a limit."""
        if _is_branch():
            until_s = time.monotonic() + POLL_S
            while self._untaken[-1:] < [position] and self._untaken and time.monotonic() < until_s:
                await self.sleep(TURN_S)
            await self.sleep(TURN_S)
        with suppress(IndexError):
            while self._untaken[-1] <= position:
                self._untaken.pop()

    async def call(self, function: Callable[[], object]) -> Returned:
        """See `Caller`."""
        try:
            return Returned(function())
        except Exception as error:  # noqa: BLE001 - the handler gets it
            return Returned(error=error)

    async def wait(self, storing: Future[T]) -> T:
        """See `Caller`."""
        try:
            return storing.result()
        except CancelledError:  # the worker has ended
            raise Cancelled from None

    def check(self) -> None:
        """See `Caller`. A thread cannot be cancelled."""


def _is_branch() -> bool:
    """Whether a handler has started the current thread."""
    thread = threading.current_thread()
    return not thread.name.startswith(HANDLER_THREADS) and thread is not threading.main_thread()


class _CatchableSuspended(Suspended, Exception):
    """For `multiprocessing.pool.ThreadPool`, whose threads die of all but an `Exception`, so that its calls hang."""


def suspended_class() -> type[Suspended]:
    """The class of the exception that leaves the handler from the current thread."""
    return _CatchableSuspended if type(threading.current_thread()).__name__ == "DummyProcess" else Suspended


async def sleep_blocking(seconds: float) -> None:
    """Pause in a coroutine that `complete` runs."""
    time.sleep(seconds)  # noqa: ASYNC251 - there is no event loop


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that awaits nothing but a `BlockingCaller`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a blocking step was suspended")


class Branches:
    """The tasks that run the steps of one attempt. reason: returns why the handler must stop, or None."""

    def __init__(self, reason: Callable[[], str | None]) -> None:
        self.reason = reason
        self.spreading_failures = 0
        """How many tasks have just ended because a step has failed. A `TaskGroup` then cancels its other tasks."""
        self._turns: dict[asyncio.AbstractEventLoop, list[tuple[Position, int, asyncio.Future[None]]]] = {}
        """For each event loop, a heap of the steps that wait for their turn."""

    def turn(self, position: Position) -> asyncio.Future[None]:
        """A future that is done when no earlier outcome is asked for."""
        loop = asyncio.get_running_loop()
        if loop not in self._turns:
            self._turns[loop] = []
            loop.call_soon(self._give_turn, loop, 0)
        turn = loop.create_future()
        heappush(self._turns[loop], (position, id(turn), turn))
        return turn

    def _give_turn(self, loop: asyncio.AbstractEventLoop, iterations: int) -> None:
        """After so many iterations of the loop, let the step with the earliest outcome go on."""
        turns = self._turns[loop]
        if not iterations and not (turn := heappop(turns)[-1]).cancelled():
            turn.set_result(None)
        if turns:
            loop.call_soon(self._give_turn, loop, (iterations or TURN_ITERATIONS) - 1)
        else:
            del self._turns[loop]

    def note_error(self) -> None:
        """Note that the current task gets the error of a step, which it may catch or end with."""
        if (task := asyncio.current_task()) is not None:
            task.add_done_callback(self._ended)

    def note_cancellation(self) -> None:
        """Note that a failure has cancelled the current task. Its group passes the error on when the task has ended."""
        if (task := asyncio.current_task()) is not None:
            task.add_done_callback(lambda _: self._spread())

    @contextmanager
    def quietly(self) -> Iterator[None]:
        """Surrounds a step or wait. A task that the worker ends need not be awaited, so asyncio must not warn of it."""
        try:
            yield
        except (Suspended, Cancelled):
            if (task := asyncio.current_task()) is not None:
                task.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
            raise

    def _ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and task.exception() is not None:
            self._spread()

    def _spread(self, iterations: int = 0) -> None:
        """Count a failure as spreading for some iterations of the loop. A timer could end too early on a busy host."""
        if iterations == 0:
            self.spreading_failures += 1
        if iterations < SPREAD_ITERATIONS:
            asyncio.get_running_loop().call_soon(self._spread, iterations + 1)
        else:
            self.spreading_failures -= 1


class TaskCaller:
    """A `Caller` that is a task."""

    def __init__(self, branches: Branches) -> None:
        self._branches = branches
        self._cancellation: asyncio.CancelledError | None = None

    async def sleep(self, seconds: float) -> None:
        """See `Caller`."""
        await asyncio.sleep(seconds)

    async def let_others_begin(self) -> None:
        """See `Caller`."""
        for _ in range(2 * TURN_ITERATIONS):
            await asyncio.sleep(0)

    async def take_turn(self, position: Position) -> None:
        """See `Caller`."""
        await self._branches.turn(position)

    async def call(self, function: Callable[[], object]) -> Returned:
        """See `Caller`. The function may be `async def`."""
        try:
            result = function()
            return Returned(await self._finish(result) if isawaitable(result) else result)
        except Exception as error:  # noqa: BLE001 - the handler gets it
            return Returned(error=error)

    async def _finish(self, result: Awaitable[Any]) -> Any:
        """Await the result. A cancellation reaches the function, unless a step beside this one has caused it."""
        running = asyncio.ensure_future(result)
        try:
            await asyncio.wait([running])
        except asyncio.CancelledError as cancellation:
            if running.done() or self._branches.spreading_failures:
                self._put_off(cancellation)
            try:
                while self._cancellation and not running.done() and self._branches.reason() is None:
                    await asyncio.wait([running], timeout=POLL_S)
            finally:
                running.cancel()
        return await running

    async def wait(self, storing: Future[T]) -> T:
        """See `Caller`. What a step has done must not be done again, so a first cancellation is put off."""
        # Shielded, because the request may have the steps of other jobs, too.
        stored = asyncio.wrap_future(storing)
        try:
            return await asyncio.shield(stored)
        except asyncio.CancelledError as cancellation:
            if self._branches.reason() == "lease_lost":
                raise
            self._put_off(cancellation)
            return await asyncio.shield(stored)

    def _put_off(self, cancellation: asyncio.CancelledError) -> None:
        self._cancellation = cancellation
        if self._branches.spreading_failures:
            self._branches.note_cancellation()

    def check(self) -> None:
        """See `Caller`."""
        if self._cancellation is not None:
            raise self._cancellation


async def sleep_to_the_end(seconds: float) -> None:
    """Pause after a handler has ended, when there is nothing left to cancel."""
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(seconds)
