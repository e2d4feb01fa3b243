"""The option `outbox`: stores tasks in a table within the caller's transaction, and later moves them to the queue.

`cqueue.relay` does the moving. The id of a task's result begins with a cursor after the last job that the relay had
added, so that the search for the task's own job can start there.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from typing import Any

import msgspec
from django.db import Error, connections, transaction

from cqueue.client.models import Job
from cqueue.client.requests.request import cursor_after
from cqueue.django.models import Outbox, OutboxPosition
from cqueue.relay import PostgreSQL
from cqueue.relay.database import CREATED_AS_TEXT, Database
from cqueue.relay.postgresql import NOTIFY, check_row_security, listen, turn_limit, wait_for_rows


class DjangoDatabase:
    """Gives the relay's `Mover` access to the outbox table through one of Django's database connections."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        features = connections[alias].features
        self._is_locking = features.has_select_for_update_skip_locked
        self.lock = " FOR UPDATE SKIP LOCKED" if self._is_locking else ""
        self.text = "job"
        self.created = CREATED_AS_TEXT
        self.dialect: str = connections[alias].vendor
        self._has_to_listen = self.dialect == "postgresql"
        if self.dialect == "postgresql":
            self.created = PostgreSQL.created

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Any:
        """Run an SQL statement, and return its cursor."""
        cursor = connections[self._alias].cursor()
        cursor.execute(sql, parameters)
        return cursor

    def check_access(self) -> bool:
        """Raise `Blocked` if PostgreSQL's row-level security hides all rows. Returns False if it may hide some rows."""
        return connections[self._alias].vendor != "postgresql" or check_row_security(self)

    @contextmanager
    def read(self, sql: str, parameters: Sequence[Any]) -> Iterator[Any]:
        """Run a query, and yield a cursor that fetches its rows in chunks."""
        with closing(connections[self._alias].chunked_cursor()) as cursor:
            cursor.execute(sql, parameters)
            yield cursor

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Surround one move of rows with a transaction that holds its locks, if the database can lock rows."""
        connection = connections[self._alias]
        # A transaction that is open already is that of a test, which goes on after the turn.
        is_limited = connection.vendor == "postgresql" and not connection.in_atomic_block
        with self.write() if self._is_locking else nullcontext():
            if is_limited:
                self.execute(turn_limit())
            yield

    def write(self) -> AbstractContextManager[Any]:
        """Return a context manager that runs its statements in one transaction."""
        atomic: AbstractContextManager[Any] = transaction.atomic(self._alias)
        return atomic

    def restore_position(self) -> bool:
        """Give the table of the position its one row. Returns False if the table already has it."""
        return bool(OutboxPosition.objects.using(self._alias).get_or_create(pk=1)[1])

    def wait(self) -> None:
        """Wait until it is time to check for new rows. With PostgreSQL, the first call only begins to listen."""
        connection = connections[self._alias]
        with connection.wrap_database_errors:
            if self._has_to_listen:
                self._has_to_listen = False
                listen(connection.connection)
            else:
                wait_for_rows(connection.connection)


def store(jobs: Iterable[bytes], alias: str, result_id: str | None) -> None:
    """Insert the JSON of each job into the outbox table. `result_id` is that of a single Django task, or None."""
    Outbox.objects.using(alias).bulk_create(Outbox(job=job.decode(), result=result_id) for job in jobs)
    if connections[alias].vendor == "postgresql":
        connections[alias].cursor().execute(f"SELECT {NOTIFY}")


def prepare_write(alias: str) -> None:
    """Let a transaction of SQLite wait for its turn to write. After a read, it would fail while the relay writes."""
    connection = connections[alias]
    if connection.vendor == "sqlite" and connection.in_atomic_block:
        connection.cursor().execute("DELETE FROM cqueue_outbox WHERE 0")


def cursor_after_last(alias: str) -> str:
    """A cursor into the list of jobs, after the last job that the relay has added; "" if it has added none."""
    marker = OutboxPosition.objects.using(alias).values_list("marker", flat=True).first()
    return cursor_after(marker or 0) or ""


def find(result_id: str, alias: str) -> tuple[Job, str | None] | None:
    """Return a task's job from the outbox table, with the queue's error if it was refused; None if there is no row."""
    row = Outbox.objects.using(alias).filter(result=result_id).first()
    if row is None:
        return None
    fields = {"id": 0, "status": "QUEUED", "attempt": 0, "max_attempts": 0, "created_at": row.created_at}
    return msgspec.convert(msgspec.json.decode(row.job) | fields, Job, strict=False), row.error


class DjangoSource:
    """Connects a worker's relay to one of Django's databases, through the connection of the calling thread."""

    errors = (Error,)

    def __init__(self, alias: str) -> None:
        self._alias = alias

    def use[T](self, work: Callable[[Database], T]) -> T:
        """Call `work` with the connection, and return its result."""
        return work(DjangoDatabase(self._alias))

    def disconnect(self) -> None:
        """Close the connection."""
        connections[self._alias].close()
