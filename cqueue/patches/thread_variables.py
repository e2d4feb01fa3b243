"""Passes a context variable to the threads of a handler, which Python does not do by itself."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from functools import cache, partial
from types import MethodType
from typing import Any


@cache
def pass_to_threads(variable: ContextVar[Any]) -> None:
    """From now on, a new thread and a call in a thread pool get their caller's value. The default must be None."""
    start, submit = threading.Thread.start, ThreadPoolExecutor.submit

    def start_with_context(thread: threading.Thread) -> None:
        if variable.get() is not None:
            # It has to stay a method, because Sentry wraps it, too, and passes the thread as an argument.
            run = partial(_call_with, variable, variable.get(), thread.run)
            thread.run = MethodType(lambda _thread: run(), thread)  # type: ignore[method-assign]
        start(thread)

    def submit_with_context(pool: ThreadPoolExecutor, function: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        if _has_own_interpreters(pool):
            return submit(pool, function, *args, **kwargs)
        return submit(pool, _call_with, variable, variable.get(), partial(function, *args, **kwargs))

    threading.Thread.start = start_with_context  # type: ignore[method-assign,assignment]
    ThreadPoolExecutor.submit = submit_with_context  # type: ignore[method-assign,assignment]
    _pass_to_pool(variable)


def _has_own_interpreters(pool: ThreadPoolExecutor) -> bool:
    """Whether the pool sends its calls to other interpreters, which cannot receive a context variable."""
    module = sys.modules.get("concurrent.futures.interpreter")  # loaded only if the program uses it
    return isinstance(pool, getattr(module, "InterpreterPoolExecutor", ()))


def _pass_to_pool(variable: ContextVar[Any]) -> None:
    """Do the same for `multiprocessing`, whose threads would keep the value of the job that has created the pool."""
    from multiprocessing.pool import ThreadPool  # noqa: PLC0415 - most programs need neither it nor this function

    def with_context(method: Callable[..., Any]) -> Callable[..., Any]:
        def submit(pool: ThreadPool, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            return method(pool, partial(_call_with, variable, variable.get(), func), *args, **kwargs)

        return submit

    for name in ("apply_async", "map", "map_async", "starmap", "starmap_async", "imap", "imap_unordered"):
        setattr(ThreadPool, name, with_context(getattr(ThreadPool, name)))


def _call_with[T](
    variable: ContextVar[Any], value: object, function: Callable[..., T], /, *args: Any, **kwargs: Any
) -> T:
    token = variable.set(value)
    try:
        return function(*args, **kwargs)
    finally:
        variable.reset(token)
