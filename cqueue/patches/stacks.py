"""Reads the stacks of other threads without a deadlock or a crash.

Python 3.11 may collect garbage while `sys._current_frames` holds the lock of its list of threads. If that garbage has
a `threading.local`, as each lock of redis-py does, freeing it waits for the same lock, and the whole process hangs.
Python 3.11 may also collect garbage while it reads a frame's `f_back` or `f_locals`. If a finalizer then lets the
frame's thread continue, Python uses a frame that no longer exists. So the collector pauses during each such read.
"""

from __future__ import annotations

import gc
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from operator import call
from types import FrameType
from typing import Any, TypeVar

T = TypeVar("T")


def _without_collector(read: Callable[[], T]) -> T:
    """Call a function that is written in C while the garbage collector is disabled."""
    if not gc.isenabled():
        return read()
    # `map` makes all calls within one instruction, so no other thread, fork or signal finds the collector disabled.
    calls: list[Callable[[], Any]] = [gc.disable, read, gc.enable]
    results: list[T] = list(map(call, calls))
    return results.pop(1)  # The result may have this frame, so a variable would keep all frames alive in a cycle.


def current_frames() -> dict[int, FrameType]:
    """The innermost frame of each thread."""
    return _without_collector(sys._current_frames)


def error_handled_by(thread: int) -> BaseException | None:
    """The exception that a thread is handling, as in an `except` block or in `__exit__`."""
    handled: Any = _without_collector(sys._current_exceptions).get(thread)
    error: BaseException | None = handled[1] if isinstance(handled, tuple) else handled  # a tuple in Python 3.11
    return error


def caller_of(frame: FrameType) -> FrameType | None:
    """The `f_back` of a frame, which may belong to another thread."""
    caller: FrameType | None = _without_collector(partial(getattr, frame, "f_back"))
    return caller


def outwards(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame of any thread, and then its callers."""
    while frame is not None:
        yield frame
        frame = caller_of(frame)


def variable_of(frame: FrameType, name: str) -> Any:
    """A local variable of a frame of any thread, or None if the variable is not set."""
    return _without_collector(partial(getattr, frame, "f_locals")).get(name)


def waits_for_a_thread(thread: int) -> bool:
    """Whether a thread is blocked until another thread wakes it, as in `Future.result`, `as_completed` or `join`."""
    is_waiting = False
    for frame in outwards(current_frames().get(thread)):
        if frame.f_globals is not vars(threading):
            break
        if frame.f_code.co_name == "start":  # `Thread.start` waits only for a moment.
            return False
        is_waiting = is_waiting or frame.f_code.co_name in {"wait", "join"}
    return is_waiting
