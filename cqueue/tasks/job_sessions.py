"""Gives each job its own sessions of the scoped SQLAlchemy session that its app names, and closes them at its end.

The usual scopes do not fit a worker: a thread runs many jobs, and an `async` step runs in an asyncio task of its own.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextvars import ContextVar
from typing import Any

from sqlalchemy.util import ScopedRegistry

from cqueue import logs
from cqueue.worker.context import Middleware, is_async
from cqueue.worker.steps.callers import calling_tasks

log = logs.of(__name__)


def middleware_for(scoped: Any) -> Middleware:
    """The middleware within which a scoped session, plain or `async`, has only the sessions of one job."""
    if not isinstance(scoped.registry, _Registry):
        scoped.registry = _Registry(scoped.registry)
    registry: _Registry = scoped.registry
    return registry.around_async if is_async(scoped.remove) else registry.around


class _Registry:
    """Replaces the registry of a scoped session. It passes each use on to that of the job, or else to the original."""

    def __init__(self, original: Any) -> None:
        self._original = original
        self._current: ContextVar[Any] = ContextVar("cqueue_sessions", default=original)
        self._original_scope: Callable[[], object] = getattr(original, "scopefunc", threading.current_thread)

    def __call__(self) -> Any:
        return self._current.get()()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._current.get(), name)

    def around(self, *_job: object) -> Iterator[None]:
        sessions = self._begin()
        try:
            yield
        finally:
            for session in _unused(sessions):
                try:
                    session.close()
                except Exception as error:  # noqa: BLE001 - the job may have committed, and must not run again
                    log.warning("database_failed", error=str(error))

    async def around_async(self, *_job: object) -> AsyncIterator[None]:
        sessions = self._begin()
        try:
            yield
        finally:
            for session in _unused(sessions):
                try:
                    await asyncio.shield(session.close())
                except Exception as error:  # noqa: BLE001 - as above
                    log.warning("database_failed", error=str(error))

    def _begin(self) -> Any:
        own = ScopedRegistry(self._original.createfunc, self._scope)
        self._current.set(own)  # Each job has its own context variables, so this needs no reset.
        return own.registry

    def _scope(self) -> object:
        scope = self._original_scope()
        return calling_tasks.get(scope, scope) if isinstance(scope, asyncio.Task) else scope


def _unused(sessions: dict[object, Any]) -> Iterator[Any]:
    """Yield the sessions of a job that has ended, except those of asyncio tasks that it has left running."""
    for scope, session in list(sessions.items()):
        if not isinstance(scope, asyncio.Task) or scope.done() or scope is asyncio.current_task(scope.get_loop()):
            yield session
