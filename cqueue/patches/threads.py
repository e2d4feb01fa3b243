"""Records the threads that a program starts, for which the standard library has no hook."""

import queue
import threading
from collections.abc import Callable
from concurrent.futures import thread as executors
from functools import cache, wraps

from cqueue.patches import stacks


@cache
def report_threads(report: Callable[[threading.Thread], None]) -> None:
    """From now on, call `report` with each new thread, in the thread that starts it. `pools` covers executors."""
    start = threading.Thread.start

    @wraps(start)
    def report_and_start(thread: threading.Thread) -> None:
        if getattr(thread, "_target", None) is not executors._worker:
            report(thread)
        start(thread)

    threading.Thread.start = report_and_start  # type: ignore[method-assign,assignment]


def is_active(thread: threading.Thread) -> bool:
    """Whether a thread is alive, and can continue by itself. An idle thread of a pool waits for a `Queue`."""
    if not thread.is_alive() or thread.ident is None:
        return False
    frame = stacks.current_frames().get(thread.ident)
    is_waiting = frame is not None and frame.f_code is threading.Condition.wait.__code__
    if frame is None or not is_waiting:
        return True
    if frame.f_back is None or frame.f_back.f_code is not queue.Queue.get.__code__:
        return True  # Another job may release the semaphore, or set the event.
    variables = frame.f_locals
    is_notified = "waiter" in variables and variables["waiter"] not in variables["self"]._waiters
    return is_notified or variables["timeout"] is not None
