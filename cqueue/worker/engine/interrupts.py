"""The option `interrupt`: raises `Cancelled` inside a plain function that is forced to stop.

Python raises the exception in a thread between two of its instructions, so a call into C has to return first. In the
main thread of a forked process a signal raises it, which also ends a sleep or a wait for a socket.
"""

from __future__ import annotations

import ctypes
import threading
from collections.abc import Callable, Container
from dataclasses import replace
from functools import partial
from typing import Any

from cqueue.system import signals
from cqueue.worker.context import CALLED_OFF, Context, Entry, Reason
from cqueue.worker.databases import cancel_queries
from cqueue.worker.outcomes import Cancelled


def interruptible(entry: Entry) -> Entry:
    """Return an entry whose plain function can be interrupted. An `async def` is cancelled anyway."""
    reasons = {"timed_out", *CALLED_OFF} if entry.interrupt == "always" else {"timed_out"}
    if (batching := entry.batching) is not None and not batching.is_async:
        return replace(entry, batching=batching._replace(function=partial(_call, batching.function, reasons)))
    return entry if entry.is_async else replace(entry, handler=partial(_call, entry.handler, reasons))


def _call(function: Callable[[Any, Any], Any], reasons: Container[str | None], work: Any, context: Context) -> Any:
    """Call the function of a job or a batch. The exception is raised only meanwhile, and never in the next job."""
    lock, thread = threading.Lock(), threading.get_ident()
    is_running, signal_main_thread = True, None

    if thread == threading.main_thread().ident:

        def raise_if_running() -> None:
            if is_running:
                cancel_queries()
                raise Cancelled(context.firm_reason)

        signal_main_thread = signals.interrupter_of_main_thread(raise_if_running)

    def interrupt(reason: Reason) -> None:
        with lock:
            if context.on_stop is None or reason not in reasons:
                return
            context.on_stop = None  # only once, so that the handler can clean up
            if signal_main_thread is not None:
                signal_main_thread()
            else:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(Cancelled))

    try:
        context.on_stop = interrupt
        if context.firm_reason in reasons:  # during a slow middleware
            raise Cancelled(context.firm_reason)
        return function(work, context)
    finally:
        with lock:
            is_running = False
            context.on_stop = None
