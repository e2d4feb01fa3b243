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

from cqueue.system import signals
from cqueue.worker.context import CALLED_OFF, Context, Reason
from cqueue.worker.databases import cancel_queries
from cqueue.worker.outcomes import Cancelled
from cqueue.worker.plan import Entry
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
        return replace(entry, batching=batching._replace(function=_Interruptible(batching.function, reasons).call))
    return entry if entry.is_async else replace(entry, handler=_Interruptible(entry.handler, reasons).call)


class _Interruptible:
    """The function of jobs or batches, which a stop for one of the `reasons` interrupts.

    A call creates no objects, because with `interrupt="always"` every job passes here.
    """

    def __init__(self, function: Callable[[Any, Any], Any], reasons: Container[str | None]) -> None:
        self._function, self._reasons = function, reasons
        self._main_thread = threading.get_ident()  # The thread that runs the worker is the main thread of its forks.
        self._sending = threading.Lock()
        self._signal_main_thread: Callable[[], object] = int
        self._on_stop = self._interrupt

    def call(self, work: Any, context: Context) -> Any:
        """Call the function. The exception is raised only meanwhile, and never in the next job."""
        thread = context.thread = threading.get_ident()
        if thread == self._main_thread:
            self._signal_main_thread = signals.interrupter_of_main_thread(partial(_raise_if_running, context))
        try:
            context.on_stop = self._on_stop
            if context.firm_reason in self._reasons:  # during a slow middleware
                raise Cancelled(context.firm_reason)
            return self._function(work, context)
        finally:
            context.thread = 0
            if context.firm_reason is not None:
                with self._sending:  # An exception that is being sent arrives here.
                    context.on_stop = None

    def _interrupt(self, context: Context, reason: Reason) -> None:
        if reason in self._reasons:
            context.on_stop = None  # only once, so that the handler can clean up
            start(partial(self._send_when_safe, context), "cqueue-interrupt")

    def _send_when_safe(self, context: Context) -> None:
        # At each try, this thread has just got the GIL, so the handler stands still between the check and the sending.
        while thread := context.thread:
            with self._sending:
                if context.thread and not _is_cleaning_up(thread) and not _is_fragile(thread):
                    self._send(thread)
                    return
            time.sleep(AGAIN_S)

    def _send(self, thread: int) -> None:
        if thread == self._main_thread:
            self._signal_main_thread()
        else:
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(Cancelled))


def _raise_if_running(context: Context) -> None:
    if context.thread:
        cancel_queries()
        raise Cancelled(context.firm_reason)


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
        if frame.f_code is _Interruptible.call.__code__:  # The worker itself may run within an import.
            break
        if frame.f_code.co_filename in _FRAGILE_FILES:
            return True
    return False
