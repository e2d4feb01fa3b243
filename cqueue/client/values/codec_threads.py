"""Runs the calls of blocking codecs for async code, so that a call that hangs delays no other call.

A pool of a fixed size would be full of hanging uploads, and a thread for each call would make quick calls slow. So the
calls of one iteration of the event loop, a *burst*, share a thread, and get more threads only while calls have to wait.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Final

from cqueue.client.transport.per_process import PerProcess

WAIT_S: Final = 0.01
"""While calls of a burst wait, the burst gets another thread this often."""
IDLE_S: Final = 0.5
"""A thread waits this long for another burst, because a codec may keep a connection for each thread."""

_gathering: Final[dict[asyncio.AbstractEventLoop, _Burst]] = {}
_idle_inboxes: Final[PerProcess[list[SimpleQueue[_Burst]]]] = PerProcess(list)


def in_codec_thread[T](work: Callable[[], T]) -> asyncio.Future[T]:
    """Call `work` in another thread, with the caller's context variables."""
    loop = asyncio.get_running_loop()
    if loop not in _gathering:
        _gathering[loop] = _Burst(loop)
        loop.call_soon(lambda: _gathering.pop(loop).add_thread())
    future: asyncio.Future[T] = loop.create_future()
    _gathering[loop].waiting.append((future, partial(copy_context().run, work)))
    return future


class _Burst:
    """waiting: the calls that no thread has begun. _ended: the results and errors that the loop has not taken."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.waiting: deque[tuple[asyncio.Future[Any], Callable[[], Any]]] = deque()
        self._ended: deque[tuple[asyncio.Future[Any], Callable[[Any], None], Any]] = deque()
        self._is_scheduled = False

    def add_thread(self) -> None:
        if not self.waiting:
            return
        self._loop.call_later(WAIT_S, self.add_thread)
        try:
            inbox = _idle_inboxes.get().pop()
        except IndexError:
            inbox = SimpleQueue()
            threading.Thread(target=_serve, args=(inbox,), name="cqueue-codec", daemon=True).start()
        inbox.put(self)

    def run_calls(self) -> None:
        with suppress(IndexError, RuntimeError):  # No call is left, or the loop is closed.
            while True:
                self._run_call(*self.waiting.popleft())

    def _run_call(self, future: asyncio.Future[Any], work: Callable[[], Any]) -> None:
        if future.cancelled():
            return
        try:
            self._ended.append((future, future.set_result, work()))
        except BaseException as error:  # noqa: BLE001 - raised where the result is needed
            self._ended.append((future, future.set_exception, error))
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon_threadsafe(self._settle_futures)

    def _settle_futures(self) -> None:
        self._is_scheduled = False
        while self._ended:
            future, settle, outcome = self._ended.popleft()
            if not future.cancelled():
                settle(outcome)


def _serve(inbox: SimpleQueue[_Burst]) -> None:
    idle = _idle_inboxes.get()
    while True:
        try:
            inbox.get(timeout=IDLE_S).run_calls()
            idle.append(inbox)
        except Empty:
            with suppress(ValueError):  # A burst has just taken this thread.
                idle.remove(inbox)
                return
