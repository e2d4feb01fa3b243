"""Reads the stacks of other threads without a deadlock.

Python 3.11 may collect garbage while `sys._current_frames` holds the lock of its list of threads. If that garbage has
a `threading.local`, as each lock of redis-py does, freeing it waits for the same lock, and the whole process hangs.
"""

from __future__ import annotations

import gc
import sys
import threading
from collections.abc import Callable
from operator import call
from types import FrameType
from typing import Any


def current_frames() -> dict[int, FrameType]:
    """The innermost frame of each thread."""
    if not gc.isenabled():
        return sys._current_frames()
    # `map` makes all calls within one instruction, so no other thread, fork or signal finds the collector disabled.
    calls: list[Callable[[], Any]] = [gc.disable, sys._current_frames, gc.enable]
    results: list[dict[int, Any]] = list(map(call, calls))
    return results.pop(1)  # The result has this frame, so a variable would keep all frames alive in a cycle.


def waits_for_a_thread(thread: int) -> bool:
    """Whether a thread is blocked until another thread wakes it, as in `Future.result`, `as_completed` or `join`."""
    frame = current_frames().get(thread)
    is_waiting = False
    while frame is not None and frame.f_globals is vars(threading):
        if frame.f_code.co_name == "start":  # `Thread.start` waits only for a moment.
            return False
        is_waiting = is_waiting or frame.f_code.co_name in {"wait", "join"}
        frame = frame.f_back
    return is_waiting
