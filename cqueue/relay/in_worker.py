"""Runs the relay inside a worker, over the database library of the application."""

import os
import threading
import time
from collections.abc import Callable
from typing import Final, NoReturn, Protocol

from cqueue import logs, system
from cqueue.client.sync_client import Client
from cqueue.errors import CqueueError, Unusable
from cqueue.forking import fork
from cqueue.relay.database import Blocked, Database
from cqueue.relay.mover import Mover, OtherRelay, last_marker
from cqueue.relay.postgresql import remedy_for
from cqueue.worker import preloading
from cqueue.worker.processes import importing

log = logs.of("cqueue.django.outbox")  # the released name

PAUSE_S: Final = 1.0
"""The pause before the relay tries again after an error of the database or the nodes, or after its death."""
OTHER_RELAY_S: Final = 60.0
"""The pause while the outbox belongs to a relay with another queue."""


class Source(Protocol):
    """The database of an application, to which any thread or fork can connect."""

    @property
    def errors(self) -> tuple[type[Exception], ...]:
        """What a failed connection or statement raises."""

    def use[T](self, work: Callable[[Database], T]) -> T:
        """Call `work` with a connection, and return its result."""

    def disconnect(self) -> None:
        """Close what `use` has left open for this thread."""


class WorkerRelay:
    """The relay of a worker. `queue` holds its markers. Any number of relays may run, and be killed at any moment."""

    def __init__(self, source: Source, client: Client, queue: str) -> None:
        self._source, self._client, self._queue = source, client, queue
        self._stopped = threading.Event()

    def move_all(self) -> bool:
        """Move all rows of the outbox, except those whose queues are full. Returns whether any was moved.

        Raises:
            Unusable: the outbox is missing, or the database keeps the relay from its rows.
        """
        try:
            return self._source.use(self._move_all)
        except OtherRelay as error:
            log.warning("outbox_of_other_relay", error=str(error))
            return False
        except Blocked as error:
            raise Unusable(str(error)) from None
        except CqueueError as error:
            error.detail = self._with_remedy(error)
            error.args = (error.detail,)
            raise

    def start(self) -> None:
        """Start the relay in a child that dies with this process.

        It is a thread on Windows, which cannot fork, and in a worker without preloading, which forks no application.
        """

        def keep_up() -> NoReturn:
            drop_inherited_connections()
            while True:
                os.waitpid(fork(self._run, ignore_interrupt=True), 0)
                time.sleep(PAUSE_S)

        if system.IS_UNIX and importing.parent is None:
            drop_inherited_connections = preloading.prepare_databases()
            fork(keep_up, ignore_interrupt=True)
        else:
            self.start_thread()

    def start_thread(self) -> None:
        """Start the relay in a thread, which runs until `stop`."""

        def keep_up() -> None:
            while not self._stopped.is_set():
                try:
                    self._run()
                except Exception:
                    log.exception("process_failed")
                self._source.disconnect()
                self._stopped.wait(PAUSE_S)

        threading.Thread(target=keep_up, name="cqueue-relay", daemon=True).start()

    def stop(self) -> None:
        """Let the thread of the relay end after its current turn."""
        self._stopped.set()

    def _run(self) -> int:
        """Move rows until `stop`, and retry after errors of the database or the nodes."""
        pause_s = 0.0
        database_errors: tuple[type[Exception], ...] = (*self._source.errors, Blocked)
        while not self._stopped.wait(pause_s):
            pause_s = PAUSE_S
            try:
                self._source.use(self._move_until_stop)
            except OtherRelay as error:
                log.warning("outbox_of_other_relay", error=str(error))
                pause_s = OTHER_RELAY_S
            except database_errors as error:
                log.warning("database_failed", error=remedy_for(error.__cause__ or error) or str(error))
                self._source.disconnect()
            except CqueueError as error:  # also a refused token, as the worker has no other relay
                log.warning("sending_failed", code=error.code, error=self._with_remedy(error))
        return 0

    def _move_until_stop(self, database: Database) -> None:
        mover = Mover(database, self._client, self._queue, takes_over=False)
        while not self._stopped.is_set():
            if not mover.move():
                database.wait()

    def _move_all(self, database: Database) -> bool:
        mover = Mover(database, self._client, self._queue, takes_over=False)
        database.check_access()
        before = last_marker(database)
        while mover.move():
            pass
        return last_marker(database) != before

    def _with_remedy(self, error: CqueueError) -> str:
        """The detail of an error. If a token lacks the queue of a row, the row only waits, and no error arrives."""
        if error.code != "insufficient_scope":
            return error.detail
        return (
            f"{error.detail}. The relay records its progress in the queue {self._queue}, where its token needs the "
            "roles producer, viewer and operator. If the token does not allow that queue, set the option outbox_queue"
        )
