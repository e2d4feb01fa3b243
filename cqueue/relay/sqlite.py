"""An outbox in an SQLite file."""

import os
import sqlite3
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, ClassVar

from cqueue.relay.database import CONNECT_S, CREATE_TABLES, CREATED_AS_TEXT, POLL_S, POSITION, RESTORE_POSITION


class SQLite:
    """An outbox in an SQLite file. No lock is held while jobs are sent, because it would block all other writers."""

    dialect = "sqlite"
    text = "CAST(job AS TEXT)"
    created = CREATED_AS_TEXT
    lock = ""
    oldest_age_s = "(julianday('now') - julianday(MIN(CASE WHEN error IS NULL THEN created_at END))) * 86400"
    schema: ClassVar = f"""CREATE TABLE cqueue_outbox (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    job TEXT NOT NULL,
    created_at TEXT NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
    error TEXT
);
{POSITION}"""

    def __init__(self, url: str) -> None:
        path = url.removeprefix("sqlite://").removeprefix("/").replace("#", "%23")  # SQLite would end the path there
        # Do not create a file: that would hide a wrong path.
        self._connection = sqlite3.connect(f"file:{path}?mode=rw", timeout=CONNECT_S, isolation_level=None, uri=True)
        self._connection.text_factory = bytes  # a text that is not UTF-8 must not stop the relay
        self.close = self._connection.close
        self._file = Path(os.fsdecode(self.execute("PRAGMA database_list").fetchone()[2]))
        self._inode = self._current_inode()

    @staticmethod
    def errors() -> type[Exception]:
        """Return the base class of the database driver's exceptions."""
        return sqlite3.Error

    @staticmethod
    def why_unusable(error: Exception) -> str | None:
        """Explain an error which says that the database file or a table does not exist. Returns None for others."""
        if "no such table" in str(error) or "unable to open" in str(error):
            return f"the database has no outbox: {error}; {CREATE_TABLES}"
        return None

    def check_access(self) -> bool:
        """Return True, because SQLite hides no rows."""
        return True

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Any:
        """Run a statement, with `%s` for each parameter, and return its cursor."""
        return self._connection.execute(sql.replace("%s", "?"), parameters)

    def read(self, sql: str, parameters: Sequence[Any]) -> AbstractContextManager[Any]:
        """Run a query, and return its cursor as a context manager."""
        return closing(self.execute(sql, parameters))

    def turn(self) -> AbstractContextManager[Any]:
        """Return a no-op: a round of moving rows has no transaction, which would block other writers."""
        return nullcontext()

    @contextmanager
    def write(self) -> Iterator[None]:
        """Run the block in a write transaction."""
        self.execute("BEGIN IMMEDIATE")
        with self._connection:
            yield

    def restore_position(self) -> bool:
        """Give the table of the position its one row. Returns False if the table already has it."""
        return bool(self.execute(RESTORE_POSITION).rowcount)

    def wait(self) -> None:
        """Sleep for `POLL_S`, because SQLite cannot notify of new rows.

        Raises `sqlite3.OperationalError` if a restore has replaced the file, as this connection would see no new row.
        """
        time.sleep(POLL_S)
        if self._current_inode() != self._inode:
            raise sqlite3.OperationalError(f"{self._file} has been replaced, so the relay opens it again")

    def _current_inode(self) -> int | None:
        with suppress(OSError):
            return self._file.stat().st_ino
        return None
