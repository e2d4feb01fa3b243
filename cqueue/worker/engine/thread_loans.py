"""`ThreadLoan`: lets a batch function run in the only thread of the plain handlers, between two of these handlers."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any


class ThreadLoan:
    """A request for the thread, which waits in the same queue as the plain handlers.

    The thread calls `serve`. All other methods belong to the event loop that has created the loan.

    on_granted: is called in that event loop once the thread is free, and waits for `start` or `end`.
    """

    def __init__(self, on_granted: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._on_granted = on_granted
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._has_ended = False
        self._thread_continues = True
        self.is_granted = False

    def serve(self) -> bool:
        """Run the borrower's calls until the loan ends. Returns whether this thread continues with the next handler."""
        self.is_granted = True
        with suppress(RuntimeError):  # The loan has ended while it waited, and the event loop is closed.
            self._loop.call_soon_threadsafe(self._on_granted)
        while not self._has_ended or not self._calls.empty():
            call = self._calls.get()
            if call is not None:
                call()
        return self._thread_continues

    def start(self, call: Callable[[], Any]) -> Future[Any]:
        """Run `call` in the thread, with the caller's context variables, and return the future of its result."""
        future: Future[Any] = Future()
        self._calls.put(partial(copy_context().run, _call_into, future, call))
        return future

    def end(self, *, thread_continues: bool = True) -> None:
        """Return the thread, or withdraw the request. A running call ends first."""
        self._thread_continues = thread_continues
        self._has_ended = True
        self._calls.put(None)


def _call_into(future: Future[Any], call: Callable[[], Any]) -> None:
    try:
        future.set_result(call())
    except BaseException as error:  # noqa: BLE001 - raised where the result is needed
        future.set_exception(error)
