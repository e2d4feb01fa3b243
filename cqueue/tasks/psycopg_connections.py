"""Writes calls into the outbox through a plain connection of psycopg, whose commits cannot be observed."""

import sys
from collections.abc import Awaitable, Iterable
from typing import Any, Final

from cqueue.relay.postgresql import NOTIFY
from cqueue.tasks.unsent import NOT_RELAYED, Unsent

_INSERT: Final = "INSERT INTO cqueue_outbox (job) VALUES (%s)"
"""psycopg sends a string without a type, so this fits a column of JSON, and Django's column of text."""


def is_connection(database: object) -> bool:
    """Whether the option `on_commit` is a connection of psycopg, plain or `async`."""
    psycopg = sys.modules.get("psycopg")
    return psycopg is not None and isinstance(database, psycopg.Connection | psycopg.AsyncConnection)


def is_async(database: object) -> bool:
    """Whether the option `on_commit` is an `AsyncConnection`."""
    psycopg = sys.modules.get("psycopg")
    return psycopg is not None and isinstance(database, psycopg.AsyncConnection)


def hold(
    unsent: Unsent,
    rows: Iterable[bytes] | None,
    connection: Any,
    inserts: list[Awaitable[None]] | None,
    *,
    has_outbox: bool,
) -> bool:
    """Insert the rows of calls within the connection's transaction. Returns False if the calls have no rows.

    inserts: gets the statements of an `AsyncConnection`; None if the caller cannot await them.

    Raises:
        TypeError: the calls would have to wait in memory, or the caller cannot use an `AsyncConnection`.
    """
    if not has_outbox or unsent.message is not None:
        raise TypeError(
            "on_commit: cqueue cannot see the commits of a psycopg connection, so it takes only the tasks of an app"
            " with outbox=True, and no messages"
        )
    if rows is None:
        return False
    values = [(row.decode(),) for row in rows]
    if not is_async(connection):
        _insert(connection, values)
    elif inserts is not None:
        inserts.append(_insert_async(connection, values))
    else:
        raise TypeError("on_commit: with an AsyncConnection, await enqueue_async")
    _note_inserted(unsent)
    return True


def _insert(connection: Any, values: list[tuple[str]]) -> None:
    with sys.modules["psycopg"].Cursor(connection) as cursor:  # The connection's own class may take no `%s`.
        cursor.executemany(_INSERT, values)
        cursor.execute(f"SELECT {NOTIFY}")


async def _insert_async(connection: Any, values: list[tuple[str]]) -> None:
    async with sys.modules["psycopg"].AsyncCursor(connection) as cursor:
        await cursor.executemany(_INSERT, values)
        await cursor.execute(f"SELECT {NOTIFY}")


def _note_inserted(unsent: Unsent) -> None:
    unsent.why_no_id = f"the call's transaction is still open or was rolled back, or {NOT_RELAYED}"
    unsent.may_be_committed = lambda: True
    unsent.has_unseen_commit = True
