"""Opens and closes a lifespan: the context manager in which a program holds its pools while a worker process runs.

A plain (not `async`) lifespan runs in the thread that calls `Worker.run`, around the engine. An `async` lifespan runs
in the event loop of the handlers, because a pool belongs to the loop in which it was made.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from inspect import isasyncgenfunction, isgeneratorfunction
from typing import Any, Final

from cqueue import logs
from cqueue.worker.context import Lifespan
from cqueue.worker.engine.executors import LoopExecutor

log = logs.of("cqueue.worker.lifespans")

CLOSE_S_MIN: Final = 0.5


@contextmanager
def opened_if_plain(
    lifespan: Lifespan | None, close_s: float, give_up: Callable[[], None]
) -> Iterator[AbstractAsyncContextManager[Any] | None]:
    """Enter a synchronous lifespan, and yield None. For an `async` lifespan, yield it for the engine to enter.

    give_up: is called in another thread if a plain lifespan has not closed within `close_s` seconds.
    """

    def warn_and_give_up() -> None:
        log.warning("lifespan_not_closed", seconds=round(max(close_s, CLOSE_S_MIN), 1))
        give_up()

    make: Any = lifespan
    if isasyncgenfunction(make):
        make = asynccontextmanager(make)
    elif isgeneratorfunction(make):
        make = contextmanager(make)
    manager: Any = None if make is None else make()
    if make is None or isinstance(manager, AbstractAsyncContextManager):
        yield manager
    elif hasattr(manager, "__enter__"):
        timer = threading.Timer(max(close_s, CLOSE_S_MIN), warn_and_give_up)
        timer.daemon = True
        try:
            with manager:
                yield None
                timer.start()
        finally:
            timer.cancel()
    else:
        raise TypeError("lifespan: expected a function with one `yield`, or one that returns a context manager")


class HeldLifespan:
    """Keeps an `async` lifespan open in the handlers' event loop until `close`. With None, it does nothing.

    One task enters and leaves the lifespan, as task groups and cancel scopes require. The future `ended` is done when
    that task has ended, and has the task's exception.
    """

    def __init__(self, lifespan: AbstractAsyncContextManager[Any] | None, executor: LoopExecutor) -> None:
        self._loop = asyncio.get_running_loop()
        self._over: Future[None] = Future()
        self.opened = asyncio.Event()
        if lifespan is None:
            self.opened.set()
        self.ended = asyncio.wrap_future(self._over if lifespan is None else executor.start(self._hold(lifespan)))

    async def _hold(self, lifespan: AbstractAsyncContextManager[Any]) -> None:
        async with lifespan:
            self._loop.call_soon_threadsafe(self.opened.set)
            await asyncio.shield(asyncio.wrap_future(self._over))

    async def close(self, within_s: float) -> None:
        """Exit the lifespan, or cancel it if it is still opening. Warns if it has not ended after `within_s`."""
        self._over.set_result(None)
        if not self.opened.is_set():
            self.ended.cancel()
        await asyncio.wait([self.ended], timeout=max(within_s, CLOSE_S_MIN))
        if not self.ended.done():
            log.warning("lifespan_not_closed", seconds=round(within_s, 1))
