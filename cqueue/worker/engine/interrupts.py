"""The option `interrupt`: raises `Cancelled` inside a plain function that has reached its time limit.

Python raises the exception in a thread between two of its instructions, so a call into C has to return first. In the
main thread of a forked process a signal raises it, which also ends a sleep or a wait for a socket.
"""

from __future__ import annotations

import ctypes
import threading
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from cqueue.system import signals
from cqueue.worker.context import Context, Entry
from cqueue.worker.databases import cancel_queries
from cqueue.worker.outcomes import Cancelled


def interruptible(entry: Entry) -> Entry:
    """Return an entry whose plain function is interrupted at its time limit. An `async def` is cancelled anyway."""
    if (batching := entry.batching) is not None and not batching.is_async:
        return replace(entry, batching=batching._replace(function=partial(_call, batching.function)))
    return entry if entry.is_async else replace(entry, handler=partial(_call, entry.handler))


def _call(function: Callable[[Any, Any], Any], work: Any, context: Context) -> Any:
    """Call the function of a job or a batch. The exception is raised only meanwhile, and never in the next job."""
    lock, is_running = threading.Lock(), True

    def raise_if_running() -> None:
        if is_running:
            cancel_queries()
            raise Cancelled("timed_out")

    if threading.current_thread() is threading.main_thread():
        send = signals.interrupter_of_main_thread(raise_if_running)
    else:
        thread = ctypes.c_ulong(threading.get_ident())
        send = partial(ctypes.pythonapi.PyThreadState_SetAsyncExc, thread, ctypes.py_object(Cancelled))

    def interrupt() -> None:
        with lock:
            if is_running:
                send()

    try:
        context.at_time_limit = interrupt
        if context.firm_reason == "timed_out":  # during a slow middleware
            raise_if_running()
        return function(work, context)
    finally:
        with lock:
            is_running = False
