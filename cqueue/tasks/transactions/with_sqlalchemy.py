"""Runs transaction steps in a session of SQLAlchemy, plain or `async`.

With an `AsyncEngine`, the step runs in a greenlet of SQLAlchemy, so it needs no second implementation.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial
from importlib import import_module
from inspect import isawaitable
from typing import Any, Final

from cqueue.client.extras import explain_old
from cqueue.patches import sqlalchemy as patches
from cqueue.relay.database import CREATE_TABLES_FROM_METADATA
from cqueue.tasks.transactions.databases import COMMITS, DIALECTS, Refuse, ends_transaction
from cqueue.worker.context import is_async

with explain_old("SQLAlchemy", "the option engine"):
    from sqlalchemy import Connection, Engine, event
    from sqlalchemy.orm import Session
    from sqlalchemy.util import ScopedRegistry, await_only, greenlet_spawn

    from cqueue.relay.sqlalchemy import EngineSource, execute
    from cqueue.tasks import sessions

_AUTOCOMMIT: Final = "needs transactions, but the App's `engine` or its driver is in the mode AUTOCOMMIT"
_calling: Final[ContextVar[_Transaction | None]] = ContextVar("cqueue_calling_transaction", default=None)
_by_connection: Final[dict[Connection, _Transaction]] = {}
"""The transactions whose functions are running. A thread of such a function may lack the context variable."""


class EngineDatabase:
    """The database of the option `engine`: an engine or a `sessionmaker`, plain or `async`.

    scoped: the app's scoped session, if it has one. During a step's function, it stands for the step's session.

    Raises:
        TypeError: `given` is none of these.
    """

    how_to_create_tables = CREATE_TABLES_FROM_METADATA

    def __init__(self, given: Any, scoped: Any = None) -> None:
        is_factory = hasattr(given, "class_") and hasattr(given, "kw")
        engine = given.kw.get("bind") if is_factory else given
        self._engine = getattr(engine, "sync_engine", engine)
        if not isinstance(self._engine, Engine):
            expected = "an Engine or AsyncEngine of SQLAlchemy, or a sessionmaker that is bound to one"
            raise TypeError(f"engine: expected {expected}, but got a {type(given).__name__}")
        if self._engine.dialect.name not in DIALECTS:
            raise ValueError(f"engine: expected PostgreSQL or SQLite, but got {self._engine.dialect.name}")
        self.is_async = engine is not self._engine
        self._scoped = scoped if scoped is not None and is_async(scoped.remove) == self.is_async else None
        if is_factory:
            self._new_session = given
        elif self._scoped is not None:
            self._new_session = partial(self._scoped.session_factory, bind=engine)
        elif self.is_async:
            self._new_session = partial(import_module("sqlalchemy.ext.asyncio").AsyncSession, engine)
        else:
            self._new_session = partial(Session, engine)

    @property
    def source(self) -> EngineSource:
        """See `AppDatabase`."""
        return EngineSource(self._engine)

    def check(self, function: Callable[..., Any]) -> str | None:
        """See `AppDatabase`."""
        if not self.is_async and is_async(function):
            return "has an `async def` function, which needs an AsyncEngine as the App's `engine`"
        outer = self._outer_session()
        if outer is not None and sessions.has_uncommitted_writes_to(outer, self._engine):
            return (
                "has not run, because the App's scoped session has uncommitted writes, which the step would not commit,"
                " and whose locks could block it. Make these writes inside the step"
            )
        return None

    def expire_session(self) -> None:
        """See `AppDatabase`."""
        outer = self._outer_session()
        if outer is not None and outer.expire_on_commit:
            sessions.expire_unchanged(outer)  # as its own commit would, or later queries would return the old rows

    def _outer_session(self) -> Session | None:
        """The session that the task has outside of the step."""
        return None if self._scoped is None else sessions.current_of(self._scoped)

    @contextmanager
    def begin(self, refuse: Refuse) -> Iterator[_Transaction]:
        """See `AppDatabase`."""
        _watch_commits()
        session = self._new_session()
        plain: Session = getattr(session, "sync_session", session)
        with plain, plain.begin():
            yield _Transaction(session, plain, self._scoped, refuse)

    def from_async[T](self, function: Callable[[], T]) -> Awaitable[T]:
        """See `AppDatabase`."""
        return greenlet_spawn(function) if self.is_async else asyncio.to_thread(function)

    def blocking[T](self, function: Callable[[], T]) -> T:
        """See `AppDatabase`."""
        return await_only(asyncio.to_thread(function)) if self.is_async else function()


class _Transaction:
    def __init__(self, session: Any, plain: Session, scoped: Any, refuse: Refuse) -> None:
        self.on_commit, self._plain, self._scoped, self.refuse = session, plain, scoped, refuse
        self.connection = plain.connection()
        self.dialect = self.connection.dialect.name
        self.owned = (plain, self.connection)
        if _commits_each_statement(self.connection):
            raise refuse(_AUTOCOMMIT)

    def is_named_by(self, on_commit: object) -> bool:
        return any(on_commit is each for each in (self.on_commit, self._plain, self._scoped))

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Any:
        result = execute(self.connection, sql, parameters)
        driver = self.connection.connection.driver_connection
        if sql.startswith("INSERT") and getattr(driver, "in_transaction", None) is False:  # aiosqlite hides its mode.
            raise self.refuse(_AUTOCOMMIT)
        return result

    def call(self, function: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        driver = self.connection.connection.driver_connection
        root = self.connection.get_transaction()
        has_begun = getattr(driver, "in_transaction", None) is True  # Only the drivers of SQLite tell.
        with self._guarded(), self._as_scoped_session():
            result = self._result_of(function, args, kwargs)
            is_open = root is not None and root.is_active
            if not is_open or (has_begun and not driver.in_transaction):  # type: ignore[union-attr]
                raise self.refuse(COMMITS)
            self._plain.flush()
        return result

    def _result_of(self, function: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        result = function(self.on_commit, *args, **kwargs)
        is_awaited = self.on_commit is not self._plain and isawaitable(result)
        return await_only(result) if is_awaited else result

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        _by_connection[self.connection] = self
        token = _calling.set(self)
        try:
            yield
        finally:
            _calling.reset(token)
            del _by_connection[self.connection]

    @contextmanager
    def _as_scoped_session(self) -> Iterator[None]:
        if self._scoped is None:
            yield
            return
        registry = ScopedRegistry(lambda: self.on_commit, lambda: None)
        registry.set(self.on_commit)
        current = patches.switch_registry(self._scoped).current
        token = current.set(registry)
        try:
            yield
        finally:
            current.reset(token)


def _commits_each_statement(connection: Connection) -> bool:
    """Whether a connection that SQLAlchemy has begun has no transaction in the database, and will get none."""
    driver = connection.connection.driver_connection
    in_transaction = getattr(driver, "in_transaction", None)  # Only the drivers of SQLite tell.
    if in_transaction:
        return False
    if in_transaction is False and getattr(driver, "isolation_level", "") is None:
        return True
    return patches.is_autocommit(connection)


@cache
def _watch_commits() -> None:
    event.listen(Engine, "commit", _refuse_commit)
    event.listen(Engine, "before_cursor_execute", _refuse_end)


def _refuse_commit(connection: Connection) -> None:
    """Refuse a commit of a step's function, also in another session of the same engine, as a repository may open."""
    transaction = _by_connection.get(connection) or _calling.get()
    if transaction is None or transaction.connection not in _by_connection:
        return
    if connection.engine.pool is transaction.connection.engine.pool:
        connection.dialect.do_rollback(connection.connection)  # After a failed commit, SQLAlchemy would not.
        raise transaction.refuse(COMMITS)


def _refuse_end(connection: Connection, _cursor: object, statement: str, *_others: object) -> None:
    if connection in _by_connection and ends_transaction(statement):
        raise _by_connection[connection].refuse(COMMITS)
