"""Reads the stacks of other threads."""

import sys
import threading
from collections.abc import Iterator
from types import FrameType


def current_frames() -> dict[int, FrameType]:
    """The innermost frame of each thread."""
    return sys._current_frames()


def error_handled_by(thread: int) -> BaseException | None:
    """The exception that a thread is handling, as in an `except` block or in `__exit__`."""
    return sys._current_exceptions().get(thread)


def outwards(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame of any thread, and then its callers."""
    while frame is not None:
        yield frame
        frame = frame.f_back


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
