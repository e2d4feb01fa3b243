"""An outbox that a worker reaches through the application's SQLAlchemy engine, with that engine's driver.

With an `async` driver, the relay runs in a greenlet of SQLAlchemy, on an event loop of its own.
"""

import asyncio
import copy
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import lru_cache
from itertools import count
from typing import Any, NamedTuple

from sqlalchemy import Connection, CursorResult, Engine, QueuePool
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.util import await_only, greenlet_spawn

from cqueue.patches.sqlalchemy import is_autocommit
from cqueue.relay.database import CREATE_TABLES_FROM_METADATA, POLL_S, RESTORE_POSITION, Blocked, Database, has_table
from cqueue.relay.postgresql import CHANNEL, LOCK_POSITION, PostgreSQL, check_row_security, turn_limit, wait_for_rows
from cqueue.relay.sqlite import SQLite


def execute(connection: Connection, sql: str, parameters: Sequence[Any] = (), **options: Any) -> CursorResult[Any]:
    """Run a statement with `%s` for each parameter, whatever the driver's style is."""
    return connection.exec_driver_sql(_in_style(sql, connection.dialect.paramstyle), tuple(parameters), options)


@lru_cache(64)
def _in_style(sql: str, style: str) -> str:
    if style == "qmark":
        return sql.replace("%s", "?")
    if style == "numeric_dollar":
        first, *parts = sql.split("%s")
        return first + "".join(map("${}{}".format, count(1), parts))
    return sql


class EngineSource:
    """Connects to the database of an engine, which for an `AsyncEngine` is its `sync_engine`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.errors: tuple[type[Exception], ...] = (SQLAlchemyError, OSError, engine.dialect.loaded_dbapi.Error)
        if engine.dialect.driver == "asyncpg":  # SQLAlchemy does not wrap the errors of its `connect`.
            self.errors += (engine.dialect.loaded_dbapi.asyncpg.PostgresError,)

    def use[T](self, work: Callable[[Database], T]) -> T:
        """Call `work` with a connection, and return its result."""
        if not self._engine.dialect.is_async:
            return self._use(work)
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            result: T = runner.run(greenlet_spawn(self._use, work))
        return result

    def _use[T](self, work: Callable[[Database], T]) -> T:
        engine = self._engine
        has_own_pool = isinstance(engine.pool, QueuePool)  # Other pools keep nothing, or a database in memory.
        if has_own_pool:  # The tasks need their connections, and `async` ones belong to the event loop of the tasks.
            engine = copy.copy(engine)
            engine.pool = engine.pool.recreate()
        try:
            with engine.connect() as connection:
                try:
                    return work(EngineDatabase(connection))
                except self.errors:
                    if has_own_pool:  # A wait on the driver may have lost the connection, unknown to SQLAlchemy.
                        connection.invalidate()
                    raise
        finally:
            if has_own_pool:
                engine.pool.dispose()

    def disconnect(self) -> None:
        """Do nothing, because `use` leaves nothing open."""


class _Rows(NamedTuple):
    """The whole result of a statement, with the part of a cursor's interface that the relay uses."""

    rows: Sequence[Any]
    rowcount: int
    description: Sequence[tuple[str]]

    def fetchone(self) -> Any:
        return self.rows[0] if self.rows else None

    def fetchall(self) -> Sequence[Any]:
        return self.rows


class EngineDatabase:
    """Gives the relay's `Mover` access to the outbox table through a connection of SQLAlchemy."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.dialect = connection.dialect.name
        self._is_postgresql = self.dialect == "postgresql"
        kind = PostgreSQL if self._is_postgresql else SQLite
        self.text, self.created, self.lock = kind.text, kind.created, kind.lock
        self._has_tables = False
        self._notified: asyncio.Event | None = None
        """From the first `wait` on, an event that asyncpg sets at each notification."""
        if self._is_postgresql:
            connection.execution_options(isolation_level="READ COMMITTED")
        elif is_autocommit(connection):
            connection.execution_options(isolation_level="SERIALIZABLE")

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> _Rows:
        """Run a statement, in the open transaction or in one of its own."""
        with self.write():
            result = execute(self._connection, sql, parameters)
            if not result.returns_rows:
                return _Rows([], result.rowcount, [])
            return _Rows(result.fetchall(), 0, [(name,) for name in result.keys()])  # noqa: SIM118 - no dict

    def check_access(self) -> bool:
        """Raise `Blocked` if the outbox is missing or hidden. Returns False if row-level security may hide rows."""
        self._has_tables = self._has_tables or has_table(self, "cqueue_outbox")
        if not self._has_tables:
            raise Blocked(f"the database has no table cqueue_outbox: {CREATE_TABLES_FROM_METADATA}")
        return not self._is_postgresql or check_row_security(self)

    @contextmanager
    def read(self, sql: str, parameters: Sequence[Any]) -> Iterator[Any]:
        """Run a query, and yield a result for which the server sends only the rows that are fetched."""
        with self.write(), execute(self._connection, sql, parameters, stream_results=self._is_postgresql) as result:
            yield result

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Surround one move of rows with a transaction that holds its locks, if the database can lock rows."""
        if not self._is_postgresql:
            yield
            return
        with self.write():
            self.execute(turn_limit())
            yield

    def write(self) -> AbstractContextManager[Any]:
        """Return a context manager that runs its statements in one transaction."""
        return nullcontext() if self._connection.in_transaction() else self._connection.begin()

    def restore_position(self) -> bool:
        """Give the table of the position its one row. Returns False if the table already has it."""
        if self._is_postgresql:
            self.execute(LOCK_POSITION)
        return bool(self.execute(RESTORE_POSITION).rowcount)

    def wait(self) -> None:
        """Wait up to `POLL_S` for new rows. The first call only begins to listen."""
        driver: Any = self._connection.connection.driver_connection
        if self._notified is None:
            self._notified = asyncio.Event()
            self._listen(driver, self._notified)
        elif self._connection.dialect.is_async:
            await_only(_wait_for_rows_async(driver, self._notified))
        else:
            wait_for_rows(driver)

    def _listen(self, driver: Any, notified: asyncio.Event) -> None:
        """Do what `postgresql.listen` does, for the drivers that can wait for notifications."""
        name = self._connection.dialect.driver
        if name not in {"asyncpg", "psycopg"}:
            return
        announced_pid = driver.get_server_pid() if name == "asyncpg" else driver.info.backend_pid
        if self.execute("SELECT pg_backend_pid()").fetchone()[0] != announced_pid:
            return
        if name == "asyncpg":
            await_only(driver.add_listener(CHANNEL, lambda *_: notified.set()))
        else:
            self.execute(f"LISTEN {CHANNEL}")


async def _wait_for_rows_async(driver: Any, notified: asyncio.Event) -> None:
    if hasattr(driver, "notifies"):  # psycopg
        async for _ in driver.notifies(timeout=POLL_S, stop_after=1):
            pass
        return
    with suppress(TimeoutError):
        await asyncio.wait_for(notified.wait(), POLL_S)
    notified.clear()
