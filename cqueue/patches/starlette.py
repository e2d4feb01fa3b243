"""Adds the hook that Starlette, and so FastAPI, lacks for the code between its middleware and its routes."""

from collections.abc import Awaitable, Callable
from functools import cache, partial, wraps
from typing import Any


@cache
def wrap_routes(middleware_class: Any, around: Callable[..., Awaitable[None]]) -> None:
    """Have `around` call the routes and their exception handlers. It gets them, and the three arguments of ASGI."""
    original = middleware_class.__call__

    @wraps(original)
    async def call(middleware: Any, scope: Any, receive: Any, send: Any) -> None:
        await around(partial(original, middleware), scope, receive, send)

    middleware_class.__call__ = call
