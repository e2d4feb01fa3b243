"""Intercepts the end of one `asyncio.gather`, and reads which tasks await each other. asyncio has no such hooks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from inspect import isfunction
from typing import Any


def gather_of(task: asyncio.Task[Any]) -> asyncio.Future[Any] | None:
    """The future of the `asyncio.gather` that a task awaits, or None."""
    awaited = getattr(task, "_fut_waiter", None)
    return awaited if hasattr(awaited, "_children") else None


def members_of(gather: Any) -> list[asyncio.Future[Any]]:
    """The unfinished tasks and futures of a gather, with those of the gathers that were passed to it."""
    members = []
    for child in gather._children:
        if hasattr(child, "_children"):
            members += members_of(child)
        elif not child.done():
            members.append(child)
    return members


def awaiters_of(task: object) -> list[asyncio.Task[Any]]:
    """The tasks that await a task, also through `gather`, `wait`, `shield` or a `TaskGroup`."""
    return list(getattr(task, "_asyncio_awaited_by", None) or ())


def is_made_by_gather(task: object) -> bool:
    """Whether `gather` has made this task of a coroutine, so that the program cannot await the task again."""
    return not getattr(task, "_log_destroy_pending", True)


def intercept(gather: Any, holds: Callable[[BaseException], bool]) -> None:
    """Offer each error of a member to `holds`. After one is held, only `end` or a declined error ends the gather."""

    def set_exception(error: BaseException) -> None:
        if holds(error):
            gather.set_result = lambda _results: None
        else:
            end(gather, error)

    if not isfunction(gather.set_exception):
        gather.set_exception = set_exception
        gather.add_done_callback(_restore)


def end(gather: asyncio.Future[Any], error: BaseException) -> None:
    """Let a gather raise this error, unless it has ended."""
    if not gather.done():
        asyncio.Future.set_exception(gather, error)


def _restore(gather: Any) -> None:
    del gather.set_exception
    if isfunction(gather.set_result):
        del gather.set_result
