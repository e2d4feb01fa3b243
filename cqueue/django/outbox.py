"""The option `outbox`: stores tasks in a table within the caller's transaction, and later moves them to the queue.

`cqueue.relay` does the moving. The id of a task's result begins with a cursor after the last job that the relay had
added, so that the search for the task's own job can start there.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from functools import partial
from typing import Any, Final, NoReturn

import msgspec
from django.db import Error, connections, transaction

from cqueue import logs, system
from cqueue.client.models import Job
from cqueue.client.requests.request import cursor_after
from cqueue.client.sync_client import Client
from cqueue.django.models import Outbox, OutboxPosition
from cqueue.errors import CqueueError
from cqueue.forking import fork
from cqueue.relay import Mover, PostgreSQL
from cqueue.relay.database import CREATED_AS_TEXT, Blocked
from cqueue.relay.mover import QUEUE_DEFAULT
from cqueue.relay.postgresql import NOTIFY, check_row_security, listen, remedy_for, turn_limit, wait_for_rows
from cqueue.worker import preloading
from cqueue.worker.processes import importing

log = logs.of(__name__)

PAUSE_S: Final = 1.0
"""The pause before the relay tries again after an error of the database or the nodes, or after its death."""


class DjangoDatabase:
    """Gives the relay's `Mover` access to the outbox table through one of Django's database connections."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        features = connections[alias].features
        self._is_locking = features.has_select_for_update_skip_locked
        self.lock = " FOR UPDATE SKIP LOCKED" if self._is_locking else ""
        self.text = "job"
        self.created = CREATED_AS_TEXT
        if connections[alias].vendor == "postgresql":
            self.created = PostgreSQL.created
            connections[alias].ensure_connection()
            with connections[alias].wrap_database_errors:
                listen(connections[alias].connection)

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
        """Wait until it is time to check for new rows."""
        connection = connections[self._alias]
        with connection.wrap_database_errors:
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


def move_all(client: Client, alias: str, queue: str = QUEUE_DEFAULT) -> bool:
    """Move all rows of the outbox to the queue, except those whose queues are full. Returns whether any was moved."""
    mover = Mover(DjangoDatabase(alias), client, queue)
    before = cursor_after_last(alias)
    try:
        while mover.move():
            pass
    except CqueueError as error:
        error.detail = _with_remedy(error, queue)
        error.args = (error.detail,)
        raise
    return cursor_after_last(alias) != before


def _with_remedy(error: CqueueError, queue: str) -> str:
    """The detail of a relay's error. If a token lacks the queue of a row, the row only waits, and no error arrives."""
    if error.code != "insufficient_scope":
        return error.detail
    return (
        f"{error.detail}. The relay records its progress in the queue {queue}, where its token needs the roles "
        "producer, viewer and operator. If the token does not allow that queue, set the option outbox_queue"
    )


def start_relay(client: Client, alias: str, queue: str = QUEUE_DEFAULT) -> None:
    """Start the relay in a child that dies with this process. The relay may safely be killed at any moment.

    The relay is a thread on Windows, which cannot fork, and in a worker without preloading, which forks no application.
    """
    run = partial(relay, client, alias, queue)

    def keep_up() -> NoReturn:
        drop_inherited_connections()
        while True:
            os.waitpid(fork(run, ignore_interrupt=True), 0)
            time.sleep(PAUSE_S)

    def keep_up_in_thread() -> NoReturn:
        while True:
            try:
                run()
            except Exception:
                log.exception("process_failed")
            connections.close_all()  # those of this thread
            time.sleep(PAUSE_S)

    if system.IS_UNIX and importing.parent is None:
        drop_inherited_connections = preloading.prepare_databases()
        fork(keep_up, ignore_interrupt=True)
    else:
        threading.Thread(target=keep_up_in_thread, name="cqueue-relay", daemon=True).start()


def relay(client: Client, alias: str, queue: str = QUEUE_DEFAULT) -> int:
    """Move rows from the outbox table to the queue for ever, and retry after errors of the database or the nodes."""
    while True:
        try:
            database = DjangoDatabase(alias)
            mover = Mover(database, client, queue)
            while True:
                if not mover.move():
                    database.wait()
        except (Error, Blocked) as error:
            log.warning("database_failed", error=remedy_for(error.__cause__ or error) or str(error))
            connections[alias].close()
        except CqueueError as error:  # also a refused token, as the worker has no other relay
            log.warning("sending_failed", code=error.code, error=_with_remedy(error, queue))
        time.sleep(PAUSE_S)
