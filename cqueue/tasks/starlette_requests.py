"""Knows whether a route of Starlette or FastAPI has raised. Middleware gets only the response to that exception."""

import sys
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

from cqueue.patches.starlette import wrap_routes


@dataclass(slots=True)
class Route:
    """One run of a route."""

    has_raised: bool = False


current: Final[ContextVar[Route | None]] = ContextVar("cqueue_route", default=None)
"""The route that the calling code belongs to. Middleware runs outside of it."""


def watch() -> None:
    """If the program has imported Starlette, note from now on which routes raise."""
    if middleware_class := getattr(sys.modules.get("starlette.middleware.exceptions"), "ExceptionMiddleware", None):
        wrap_routes(middleware_class, _run_route)


async def _run_route(app: Callable[..., Awaitable[None]], scope: Any, receive: Any, send: Any) -> None:
    route, outer_error = Route(), sys.exception()

    async def note_and_send(message: Any) -> None:
        # Starlette sends the response of an exception handler from within its `except` block.
        if message["type"] != "websocket.send":  # A route may report an error to its client, and continue.
            route.has_raised |= sys.exception() is not outer_error
        await send(message)

    token = current.set(route)
    try:
        await app(scope, receive, note_and_send)
    except BaseException:
        route.has_raised = True
        raise
    finally:
        current.reset(token)
