"""Passes context variables to the threads of a handler, and to its calls in pools that other jobs share."""

import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context, ContextVar, Token, copy_context
from functools import cache, partial
from importlib import import_module
from types import MethodType
from typing import Any, Final

_OWN: Final = "cqueue_"
"""How the names of the context variables start that belong to a job."""


@cache
def pass_to_threads(variable: ContextVar[Any]) -> None:
    """From now on, a new thread and a call in a thread pool get their caller's value. The default must be None."""
    start = threading.Thread.start

    def start_with_context(thread: threading.Thread) -> None:
        if variable.get() is not None:
            # It has to stay a method, because Sentry wraps it, too, and passes the thread as an argument.
            run = partial(_call_with, variable, variable.get(), thread.run)
            thread.run = MethodType(lambda _thread: run(), thread)  # type: ignore[method-assign]
        start(thread)

    threading.Thread.start = start_with_context  # type: ignore[method-assign,assignment]
    _bind_calls(lambda function: partial(_call_with, variable, variable.get(), function))


@cache
def follow_callers_in_pools() -> None:
    """Where threads inherit context variables, give each call in a thread pool cqueue's variables of its caller.

    A pool's thread would otherwise keep those of the job that has started it. The program's variables stay as they are.
    """
    if sys.flags.thread_inherit_context:
        _record_inherited_variables()
        _bind_calls(lambda function: partial(_call_for, copy_context(), function))


def _record_inherited_variables() -> None:
    """Give each new thread of a pool the tokens of cqueue's variables, because only a token can remove a variable."""
    targets = (import_module("concurrent.futures.thread")._worker, import_module("multiprocessing.pool").worker)
    start = threading.Thread.start

    def start_with_tokens(thread: Any) -> None:
        if getattr(thread, "_target", None) in targets:
            inherited = copy_context()
            thread._context = Context()
            thread._context.run(_set_variables, inherited, own=False)
            thread.cqueue_tokens = thread._context.run(_set_variables, inherited, own=True)
        start(thread)

    threading.Thread.start = start_with_tokens  # type: ignore[method-assign,assignment]


def _bind_calls(bind: Callable[[Callable[..., Any]], Callable[..., Any]]) -> None:
    """Let the thread pools of the standard library run `bind(function)`, which is made in the caller's thread."""
    from multiprocessing.pool import ThreadPool  # noqa: PLC0415 - most programs need neither it nor this function

    submit = ThreadPoolExecutor.submit

    def submit_with_context(pool: ThreadPoolExecutor, function: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        if _has_own_interpreters(pool):
            return submit(pool, function, *args, **kwargs)
        return submit(pool, bind(function), *args, **kwargs)

    def with_context(method: Callable[..., Any]) -> Callable[..., Any]:
        def apply(pool: ThreadPool, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            return method(pool, bind(func), *args, **kwargs)

        return apply

    ThreadPoolExecutor.submit = submit_with_context  # type: ignore[method-assign,assignment]
    for name in ("apply_async", "map", "map_async", "starmap", "starmap_async", "imap", "imap_unordered"):
        setattr(ThreadPool, name, with_context(getattr(ThreadPool, name)))


def _has_own_interpreters(pool: ThreadPoolExecutor) -> bool:
    """Whether the pool sends its calls to other interpreters, which cannot receive a context variable."""
    module = sys.modules.get("concurrent.futures.interpreter")  # loaded only if the program uses it
    return isinstance(pool, getattr(module, "InterpreterPoolExecutor", ()))


def _call_for[T](caller: Context, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    """Call a function with cqueue's variables of `caller`, and with all other variables of this thread."""
    with _without_inherited_variables():
        tokens = _set_variables(caller, own=True)
        try:
            return function(*args, **kwargs)
        finally:
            _reset(tokens)


@contextmanager
def _without_inherited_variables() -> Iterator[None]:
    """Hide the job that has started this thread. A pool's initializer and callbacks run outside, and still see it."""
    thread: Any = threading.current_thread()
    inherited = copy_context()
    try:
        _reset(thread.cqueue_tokens)
    except AttributeError, ValueError:  # The thread is older than the worker, or a library has entered another context.
        is_hidden = False
    else:
        is_hidden = True
    try:
        yield
    finally:
        if is_hidden:
            thread.cqueue_tokens = _set_variables(inherited, own=True)


def _reset(tokens: list[Token[Any]]) -> None:
    for token in tokens:
        token.var.reset(token)


def _set_variables(source: Context, *, own: bool) -> list[Token[Any]]:
    return [variable.set(value) for variable, value in source.items() if variable.name.startswith(_OWN) == own]


def _call_with[T](
    variable: ContextVar[Any], value: object, function: Callable[..., T], /, *args: Any, **kwargs: Any
) -> T:
    token = variable.set(value)
    try:
        return function(*args, **kwargs)
    finally:
        variable.reset(token)
