"""Frees the variables that the exceptions of an ended run keep in memory.

An exception refers to its frames, and a frame often refers back to the exception, for example through a future. Only
the garbage collector would free such a cycle, and it counts objects, not bytes. So the worker deletes the variables of
these frames. The tracebacks stay whole, for any code that keeps the exceptions.

Logs, Sentry and middleware get the exception before that, with its variables.
"""

from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from traceback import walk_tb
from types import FrameType
from typing import Final

keeps_variables: Final = ContextVar("cqueue_keeps_variables", default=False)
"""Whether the exception of the current run is raised again in a test, whose debugger needs the variables."""


def clear_frames(errors: Iterable[BaseException | None]) -> None:
    """Delete the variables of all ended calls that these exceptions and their causes refer to."""
    if keeps_variables.get():
        return
    seen: set[FrameType] = set()
    for error in _with_causes(errors):
        for innermost, _line in walk_tb(error.__traceback__):
            frame: FrameType | None = innermost
            while frame is not None and frame not in seen and _clear_if_ended(frame):
                seen.add(frame)
                frame = frame.f_back


def _with_causes(errors: Iterable[BaseException | None]) -> Iterator[BaseException]:
    pending = list(errors)
    seen: dict[int, BaseException] = {}
    while pending:
        error = pending.pop()
        if error is None or id(error) in seen:
            continue
        seen[id(error)] = error
        yield error
        pending += [error.__cause__, error.__context__]
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions


def _clear_if_ended(frame: FrameType) -> bool:
    try:
        frame.clear()
    except RuntimeError:  # The call still runs, or is suspended.
        return False
    return True
