"""Makes context managers of middleware functions, and lets an `async def` middleware run around a plain function."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from concurrent import futures
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from contextvars import Context, copy_context
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from typing import Any, cast

from cqueue.worker.context import Around, Middleware

Start = Callable[[Coroutine[Any, Any, Any]], futures.Future[Any]]
"""Runs a coroutine in the event loop of the handlers, with the context variables of the calling thread."""


def around_of(middleware: Middleware) -> Around:
    """Turn a middleware that has a `yield` into a function that returns a context manager; leave others unchanged.

    Raises:
        TypeError: the middleware is an `async def` without a `yield`.
    """
    if iscoroutinefunction(middleware):
        raise TypeError(
            "middleware: the `async def` function has no `yield`; add one `yield` where the handler should run"
        )
    if isasyncgenfunction(middleware):
        return asynccontextmanager(middleware)
    return cast("Around", contextmanager(middleware) if isgeneratorfunction(middleware) else middleware)


@contextmanager
def held_in_loop(manager: AbstractAsyncContextManager[Any], start: Start) -> Iterator[None]:
    """Keep an asynchronous context manager open in the event loop, while the calling thread runs the `with` block.

    The block sees the context variables that the manager has set, and the manager sees the block's exception. One task
    enters and leaves the manager, as task groups and cancel scopes require.
    """
    entered: futures.Future[Context] = futures.Future()
    left: futures.Future[BaseException | None] = futures.Future()

    async def hold() -> BaseException | None:
        try:
            async with manager:
                entered.set_result(copy_context())
                if (error := await asyncio.shield(asyncio.wrap_future(left))) is not None:
                    raise error  # noqa: TRY301 - for the manager
        except BaseException as error:  # noqa: BLE001 - raised in the thread, as a `SystemExit` would stop the loop
            return error
        return None

    held = start(hold())
    futures.wait([entered, held], return_when=futures.FIRST_COMPLETED)
    if not entered.done():
        raise held.result()
    for variable, value in entered.result().items():
        variable.set(value)
    try:
        yield
    except BaseException as error:  # noqa: BLE001 - the manager decides
        left.set_result(error)
    else:
        left.set_result(None)
    if (remaining := held.result()) is not None:
        raise remaining
