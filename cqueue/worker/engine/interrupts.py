"""The option `interrupt`: raises `Cancelled` inside a plain function that is forced to stop.

Python raises the exception in a thread between two of its instructions, so a call into C has to return first. In the
main thread of a forked process a signal raises it, which also ends a sleep or a wait for a socket.

The interrupt waits while the thread is in a part of the standard library that would keep a shared lock, or swallow the
exception. A thread that never leaves such a part counts as hung.
"""

from __future__ import annotations

import ctypes
import logging
import sys
import threading
import time
from collections.abc import Callable, Container
from dataclasses import replace
from functools import partial
from traceback import walk_stack
from typing import Any, Final

from msgspec import Struct

from cqueue.system import signals
from cqueue.worker.context import CALLED_OFF, Context, Entry, Reason
from cqueue.worker.databases import cancel_queries
from cqueue.worker.outcomes import Cancelled
from cqueue.worker.processes.this_process import start

AGAIN_S: Final = 0.005
"""The pause between two checks whether a thread can be interrupted."""
_FRAGILE_FILES: Final = frozenset((logging.__file__, "<frozen importlib._bootstrap>"))
_WAITS: Final = frozenset(("wait", "join", "_wait_for_tstate_lock"))
"""The functions of `threading` that expect an exception, because they block."""


def interruptible(entry: Entry) -> Entry:
    """Return an entry whose plain function can be interrupted. An `async def` is cancelled anyway."""
    reasons = {"timed_out", *CALLED_OFF} if entry.interrupt == "always" else {"timed_out"}
    if (batching := entry.batching) is not None and not batching.is_async:
        return replace(entry, batching=batching._replace(function=partial(_call, batching.function, reasons)))
    return entry if entry.is_async else replace(entry, handler=partial(_call, entry.handler, reasons))


def _call(function: Callable[[Any, Any], Any], reasons: Container[str | None], work: Any, context: Context) -> Any:
    """Call the function of a job or a batch. The exception is raised only meanwhile, and never in the next job."""
    call = _Call(context, reasons, threading.get_ident(), threading.Lock())
    if call.thread == threading.main_thread().ident:
        call.signal_main_thread = signals.interrupter_of_main_thread(call.raise_if_running)
    try:
        context.on_stop = call.interrupt
        if context.firm_reason in reasons:  # during a slow middleware
            raise Cancelled(context.firm_reason)
        return function(work, context)
    finally:
        call.is_running = False
        with call.lock:
            context.on_stop = None


class _Call(Struct):
    """A running call of a function, which a stop for one of the `reasons` interrupts."""

    context: Context
    reasons: Container[str | None]
    thread: int
    lock: threading.Lock
    signal_main_thread: Callable[[], object] | None = None
    is_running: bool = True

    def interrupt(self, reason: Reason) -> None:
        if reason in self.reasons:
            self.reasons = ()  # only once, so that the handler can clean up
            start(self._send_when_safe, "cqueue-interrupt")

    def raise_if_running(self) -> None:
        if self.is_running:
            cancel_queries()
            raise Cancelled(self.context.firm_reason)

    def _send_when_safe(self) -> None:
        # At each try, this thread has just got the GIL, so the handler stands still between the check and the sending.
        while self.is_running:
            with self.lock:
                if self.is_running and not _is_cleaning_up(self.thread) and not _is_fragile(self.thread):
                    self._send()
                    return
            time.sleep(AGAIN_S)

    def _send(self) -> None:
        if self.signal_main_thread is not None:
            self.signal_main_thread()
        else:
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(self.thread), ctypes.py_object(Cancelled))


def _is_cleaning_up(thread: int) -> bool:
    """Whether a thread handles `Cancelled` already, because it has checked its context."""
    handled: Any = sys._current_exceptions().get(thread)
    error = handled[1] if isinstance(handled, tuple) else handled  # a tuple before Python 3.12
    return isinstance(error, Cancelled)


def _is_fragile(thread: int) -> bool:
    """Whether a thread logs, imports, or takes or releases a lock of `threading`."""
    innermost = sys._current_frames()[thread]
    if innermost.f_code.co_filename == threading.__file__ and innermost.f_code.co_name not in _WAITS:
        return True
    for frame, _ in walk_stack(innermost):
        if frame.f_code is _call.__code__:  # The worker itself may run within an import.
            break
        if frame.f_code.co_filename in _FRAGILE_FILES:
            return True
    return False
