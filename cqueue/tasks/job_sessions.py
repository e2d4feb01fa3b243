"""Gives each job its own sessions of the scoped SQLAlchemy session that its app names, and closes them at its end.

The usual scopes do not fit a worker: a thread runs many jobs, and an `async` step runs in an asyncio task of its own.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

from sqlalchemy.util import ScopedRegistry

from cqueue import logs
from cqueue.patches.sqlalchemy import SwitchedRegistry, switch_registry
from cqueue.worker.context import Middleware, is_async
from cqueue.worker.outcomes import Dead
from cqueue.worker.steps.callers import calling_tasks

log = logs.of(__name__)


def middleware_for(scoped: Any) -> Middleware:
    """The middleware within which a scoped session, plain or `async`, has only the sessions of one job."""
    sessions = _JobSessions(switch_registry(scoped))
    return sessions.around_async if is_async(scoped.remove) else sessions.around


class _JobSessions:
    """Switches a scoped session to a new registry for each job."""

    def __init__(self, registry: SwitchedRegistry) -> None:
        self._original = registry.original
        self._current = registry.current
        self._original_scope: Callable[[], object] = getattr(self._original, "scopefunc", threading.current_thread)

    def around(self, *_job: object) -> Iterator[None]:
        sessions = self._begin()
        try:
            yield
        finally:
            errors: list[Exception] = []
            for session in _unused(sessions):
                try:
                    session.close()
                except Exception as error:  # noqa: BLE001 - the other sessions have to be closed, too
                    errors.append(error)
            _report(errors)

    async def around_async(self, *_job: object) -> AsyncIterator[None]:
        sessions = self._begin()
        try:
            yield
        finally:
            errors: list[Exception] = []
            for session in _unused(sessions):
                try:
                    await asyncio.shield(session.close())
                except Exception as error:  # noqa: BLE001 - as above
                    errors.append(error)
            _report(errors)

    def _begin(self) -> Any:
        own = ScopedRegistry(self._original.createfunc, self._scope)
        self._current.set(own)  # Each job has its own context variables, so this needs no reset.
        return own.registry

    def _scope(self) -> object:
        scope = self._original_scope()
        return calling_tasks.get(scope, scope) if isinstance(scope, asyncio.Task) else scope


def _report(errors: list[Exception]) -> None:
    """Raise the error of dropped calls. Others are only logged: the job may have committed, and must not run again."""
    for error in errors:
        if not isinstance(error, Dead):
            log.warning("database_failed", error=str(error))
    for error in errors:
        if isinstance(error, Dead):
            raise error


def _unused(sessions: dict[object, Any]) -> Iterator[Any]:
    """Yield the sessions of a job that has ended, except those of asyncio tasks that it has left running."""
    for scope, session in list(sessions.items()):
        if not isinstance(scope, asyncio.Task) or scope.done() or scope is asyncio.current_task(scope.get_loop()):
            yield session
