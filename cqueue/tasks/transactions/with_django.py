"""Runs transaction steps in `atomic`, on one of Django's databases."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from inspect import isawaitable
from typing import Any

from asgiref.sync import async_to_sync, sync_to_async
from django.apps import apps
from django.db import connections, transaction

from cqueue.relay.in_worker import Source
from cqueue.tasks.django_commits import outbox_module, own_blocks
from cqueue.tasks.transactions.databases import COMMITS, DIALECTS, Refuse, ends_transaction


class DjangoDatabase:
    """The database with the name `alias` in the setting `DATABASES`."""

    is_async = False
    how_to_create_tables = 'add "cqueue.django" to INSTALLED_APPS, and run `manage.py migrate`'

    def __init__(self, alias: str) -> None:
        self._alias = alias

    @property
    def source(self) -> Source | None:
        """See `AppDatabase`."""
        if not apps.ready or not apps.is_installed("cqueue.django"):
            return None
        source: Source = outbox_module().DjangoSource(self._alias)
        return source

    def check(self, _function: Callable[..., Any]) -> str | None:
        """See `AppDatabase`."""
        connection = connections[self._alias]
        if connection.vendor not in DIALECTS:
            return f"needs PostgreSQL or SQLite, but the database is {connection.vendor}"
        is_connected = connection.connection is not None
        autocommit = connection.autocommit if is_connected else connection.settings_dict["AUTOCOMMIT"]
        if own_blocks(connection) or not (autocommit or connection.in_atomic_block):
            return "is inside another transaction, whose rollback would undo the step. Call it outside of `atomic`"
        return None

    def expire_session(self) -> None:
        """Do nothing, because Django has no sessions."""

    @contextmanager
    def begin(self, refuse: Refuse) -> Iterator[_Transaction]:
        """See `AppDatabase`."""
        connection = connections[self._alias]
        try:
            with transaction.atomic(self._alias):
                yield _Transaction(connection, refuse)
        except BaseException:
            if not connection.in_atomic_block:  # The next transaction has to look for the record.
                connection.close_if_unusable_or_obsolete()
            raise

    def from_async[T](self, function: Callable[[], T]) -> Awaitable[T]:
        """Call a function in the thread of the job's queries."""
        awaitable: Awaitable[T] = sync_to_async(function)()
        return awaitable

    def blocking[T](self, function: Callable[[], T]) -> T:
        """See `AppDatabase`."""
        return function()


class _Transaction:
    def __init__(self, connection: Any, refuse: Refuse) -> None:
        self._connection, self._refuse = connection, refuse
        self.dialect: str = connection.vendor
        self.on_commit: str = connection.alias
        self.owned = (connection,)

    def is_named_by(self, on_commit: object) -> bool:
        return on_commit == self.on_commit or (on_commit is True and self.on_commit == "default")

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Any:
        cursor = self._connection.cursor()
        cursor.execute(sql, parameters)
        return cursor

    def call(self, function: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        wrappers = self._connection.execute_wrappers
        wrappers.append(self._refuse_end)  # Django itself refuses `commit()` and `rollback()`.
        try:
            result = function(*args, **kwargs)
            # The queries of a coroutine come back to this thread, and so to this transaction.
            return async_to_sync(_awaited)(result) if isawaitable(result) else result
        finally:
            wrappers.remove(self._refuse_end)

    def _refuse_end(self, execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        if ends_transaction(sql):
            raise self._refuse(COMMITS)
        return execute(sql, *arguments)


async def _awaited(result: Awaitable[Any]) -> Any:
    return await result
