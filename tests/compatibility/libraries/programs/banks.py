"""One small application for each library. Its table `bookings` has the column `what`.

A bank hides whether its library is `async`. Steps and tasks are written as coroutines, and `task` and `transaction` run
them without an event loop for the plain libraries.
"""
# ruff: noqa: PLC0415 - only one library is imported

import asyncio
from functools import wraps
from unittest.mock import patch

from cqueue import App, context
from cqueue.worker.steps.callers import complete

TABLE = "CREATE TABLE IF NOT EXISTS bookings (what TEXT)"


def plain(function):
    """A plain function for a coroutine function that never suspends."""

    @wraps(function)
    def call(*args, **kwargs):
        return complete(function(*args, **kwargs))

    return call


class Bank:
    """is_async: whether its tasks are `async def`. has_async_steps: whether the functions of their steps are."""

    is_async = has_async_steps = False

    def task(self, app, **options):
        options = {"backoff": {"kind": "fixed", "seconds": 0}, **options}
        return lambda function: app.task(**options)(function if self.is_async else plain(function))

    async def transaction(self, name, function, *args, steps=None):
        steps, function = steps or context(), self.adapted(function if self.has_async_steps else plain(function))
        if self.is_async:
            return await steps.transaction_async(name, function, *args)
        return steps.transaction(name, function, *args)

    def adapted(self, function):
        return function

    async def enqueue(self, task, *args):
        return await task.enqueue_async(*args) if self.has_async_steps else task.enqueue(*args)

    async def book(self, session, what):
        await self.execute(session, f"INSERT INTO bookings VALUES ('{what}')")  # noqa: S608 - of a test

    def bookings(self):
        return sorted(what for (what,) in self.query("SELECT what FROM bookings"))


class WithSQLAlchemy(Bank):
    def __init__(self, url, *, is_async):
        from sqlalchemy import create_engine
        from sqlalchemy.ext.asyncio import create_async_engine
        from sqlalchemy.pool import NullPool

        self.is_async, self.has_async_steps = is_async, "asyncpg" in url or "aiosqlite" in url or "_async" in url
        self.engine = create_async_engine(url, poolclass=NullPool) if self.has_async_steps else create_engine(url)
        self._admin = create_engine(url.replace("+aiosqlite", "").replace("asyncpg", "psycopg").replace("_async", ""))

    def app(self, **options):
        return App(engine=self.engine, **options)

    def migrate(self):
        from sqlalchemy import MetaData

        from cqueue.sqlalchemy import add_tables

        add_tables(metadata := MetaData())
        metadata.create_all(self._admin)
        self.query(TABLE)

    def query(self, sql):
        with self._admin.begin() as connection:
            result = connection.exec_driver_sql(sql)
            return result.fetchall() if result.returns_rows else None

    async def execute(self, session, sql):
        from sqlalchemy import text

        result = session.execute(text(sql))
        return await result if self.has_async_steps else result

    async def commit(self, session):
        await session.commit() if self.has_async_steps else session.commit()

    def around_commits(self, around):
        """Let `around` call each commit of the driver. Returns the function that undoes this."""
        dialect = self.engine.dialect
        original = dialect.do_commit
        dialect.do_commit = lambda connection: around(lambda: original(connection))
        return lambda: vars(dialect).pop("do_commit")


class WithDjango(Bank):
    def __init__(self, url, *, is_async):
        import django
        from django.conf import settings

        self.is_async = self.has_async_steps = is_async
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": url.removeprefix("sqlite:///")}
        if url.startswith("postgresql"):  # The variables of libpq name the server.
            database = {"ENGINE": "django.db.backends.postgresql", "NAME": url.rpartition("/")[2]}
        settings.configure(INSTALLED_APPS=["cqueue.django"], DATABASES={"default": database})
        django.setup()

    def app(self, **options):
        return App(django=True, **options)

    def adapted(self, function):
        """Django's steps get no session."""
        return wraps(function)(lambda *args: function(None, *args))

    def migrate(self):
        from django.core.management import call_command

        call_command("migrate", verbosity=0)
        self.query(TABLE)

    def query(self, sql):
        from django.db import connection

        with connection.cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchall() if cursor.description else None

    async def execute(self, _session, sql):
        from asgiref.sync import sync_to_async

        return await sync_to_async(self.query)(sql) if self.is_async else self.query(sql)

    async def commit(self, session):
        await self.execute(session, "COMMIT")

    def around_commits(self, around):
        """As above."""
        from django.db.backends.base.base import BaseDatabaseWrapper

        original = BaseDatabaseWrapper._commit
        patched = patch.object(BaseDatabaseWrapper, "_commit", lambda connection: around(lambda: original(connection)))
        patched.start()
        return patched.stop


def bank_for(library, url, *, is_async):
    return (WithDjango if library == "django" else WithSQLAlchemy)(url, is_async=is_async)


def finish(result):
    """The result of a direct call of a task, which may be `async def`."""
    return asyncio.run(result) if asyncio.iscoroutine(result) else result
