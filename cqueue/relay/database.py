"""What a relay needs from a database, and the SQL that all databases share."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, Protocol

POLL_S: Final = 0.5
"""How often to check for new rows, because a database may not notify at all, and does not notify of every commit."""
CONNECT_S: Final = 10

POSITION: Final = """CREATE TABLE cqueue_outbox_position (marker BIGINT NOT NULL PRIMARY KEY);
INSERT INTO cqueue_outbox_position VALUES (0);
"""
"""Logical replication needs the primary key: without one, PostgreSQL refuses to update a published table."""
RESTORE_POSITION: Final = (
    "INSERT INTO cqueue_outbox_position (marker) SELECT 0 WHERE NOT EXISTS (SELECT 1 FROM cqueue_outbox_position)"
)
CREATED_AS_TEXT: Final = "CAST(created_at AS CHAR)"
"""`Database.created` for SQLite and MySQL."""
CREATE_TABLES: Final = "create the tables with the SQL that `cqueue relay --print-schema` prints"
CREATE_TABLES_FROM_METADATA: Final = (
    "call `cqueue.sqlalchemy.add_tables(Base.metadata)` beside your models, and create the tables with Alembic or"
    " `create_all`"
)


class Blocked(Exception):
    """The database keeps the relay from its rows until an operator acts. The message names the cause and the remedy."""


class Statements(Protocol):
    """A connection that runs SQL."""

    @property
    def dialect(self) -> str:
        """The kind of the database, such as `postgresql` or `sqlite`."""

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Any:
        """Run a statement, with `%s` for each parameter; returns a cursor."""


class Database(Statements, Protocol):
    """The database interface of a relay. A turn is one round of reading rows, enqueueing them and deleting them.

    `cqueue.django.outbox` implements the interface over a Django connection, and `sqlalchemy` over an engine.
    """

    text: str
    """The SQL expression that reads the column `job` as text."""
    created: str
    """The SQL expression that reads `created_at` as a text that does not depend on the driver or the time zone."""
    lock: str
    """The locking clause for the first SELECT of a turn, which then finds no row while another relay holds the lock."""

    def check_access(self) -> bool:
        """Raise `Blocked` if the database silently hides all rows. Returns False if it may hide some rows."""

    def read(self, sql: str, parameters: Sequence[Any]) -> AbstractContextManager[Any]:
        """Run a query within a turn, with a cursor for which the server sends only the rows that are fetched."""

    def turn(self) -> AbstractContextManager[Any]:
        """Return the transaction around a whole turn, or a no-op if it would block programs that insert rows."""

    def write(self) -> AbstractContextManager[Any]:
        """Return the transaction that records which rows have arrived, or a no-op if the turn is a transaction."""

    def restore_position(self) -> bool:
        """Give the table of the position its one row, within a turn. Returns False if the table already has it."""

    def wait(self) -> None:
        """Wait for new rows, up to `POLL_S`."""


def has_table(database: Statements, name: str) -> bool:
    """Whether PostgreSQL or SQLite has this table."""
    query = "SELECT 1 FROM sqlite_master WHERE name = %s"
    if database.dialect == "postgresql":
        query = "SELECT 1 WHERE to_regclass(%s) IS NOT NULL"
    return database.execute(query, (name,)).fetchone() is not None


def has_creation_times(database: Database) -> bool:
    """Whether the outbox has the column `created_at`, which a table that a user has defined may lack."""
    columns = database.execute("SELECT * FROM cqueue_outbox LIMIT 0").description
    return any(column[0].lower() == "created_at" for column in columns)
