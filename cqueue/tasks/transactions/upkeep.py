"""`Upkeep`: what a worker does for the database of its app. It runs the relay, and deletes old records of steps.

An app without the option `outbox` needs a relay only for the tasks that its transaction steps enqueue. Its worker
starts one when a step needs it, or when it finds records of its jobs, because a worker that has died may have left
such tasks.
"""

import threading
from collections.abc import Callable
from contextvars import Context
from typing import Final

from cqueue import logs
from cqueue.client.job_fields import Job
from cqueue.client.sync_client import Client
from cqueue.errors import CqueueError
from cqueue.relay.database import Database, has_table
from cqueue.relay.in_worker import Source, WorkerRelay
from cqueue.relay.mover import Mover, last_marker
from cqueue.system import clock
from cqueue.tasks import in_tests
from cqueue.tasks.transactions import records
from cqueue.tasks.transactions.databases import DIALECTS

log = logs.of(__name__)

CHECK_S: Final = 3_600.0
"""How often a worker's process looks for old records."""
RETRY_S: Final = 60.0
"""The pause after a failed look. It doubles up to `CHECK_S`, because a worker may have no use for the database."""


class Upkeep:
    """Lasts for one run of a worker.

    has_outbox: whether the relay has to run from the start. is_relayed: whether the worker relays this outbox anyway.
    """

    def __init__(self, source: Source, client: Client, queue: str, *, has_outbox: bool, is_relayed: bool) -> None:
        self._source, self._client = source, client
        self._errors: tuple[type[Exception], ...] = (*source.errors, CqueueError)
        self._queue = queue
        self._relay = WorkerRelay(source, client, queue)
        self._has_relay = is_relayed
        self._needs_relay = has_outbox
        self._is_until_empty = False
        self._check_at_s = 0.0
        self._retry_s = RETRY_S

    def run(self, run: Callable[[], None]) -> None:
        """Call `run`, the run of a worker whose processes call `start_needed_relay` and `check` now and then."""
        is_guest = threading.current_thread() is not threading.main_thread()  # for example, of a web application
        if self._needs_relay and not is_guest:
            self._has_relay = True
            self._relay.start()
        self.start_needed_relay()
        try:
            run()
        finally:
            self._relay.stop()

    def run_until_empty(self, run: Callable[[], None]) -> None:
        """Call `run`, which returns when no job is left, and repeat it until the outbox is empty, too."""
        self._is_until_empty = True
        self._move_all()
        run()
        if not in_tests.is_test():  # A test may forbid queries.
            self.check()
        while self._move_all():
            run()

    def _move_all(self) -> bool:
        return self._needs_relay and not self._has_relay and not in_tests.is_immediate() and self._relay.move_all()

    def send_calls(self) -> None:
        """After the commit of a step, move its calls unless a relay does. The process may end before one starts."""
        self._needs_relay = True
        if self._is_until_empty:
            return
        try:
            Context().run(self._move_all)  # The relay's statements and markers are no part of the step.
        except Exception as error:  # noqa: BLE001 - the step has committed, so its handler must get no error
            log.warning("sending_failed", error=" ".join(str(error).split()))

    def start_needed_relay(self) -> None:
        """Start the relay in a thread, if the outbox may have rows and this worker has no relay yet."""
        if self._needs_relay and not self._has_relay:
            self._has_relay = True
            self._relay.start_thread()

    def check(self) -> None:
        """Delete the old records that no job needs, if that is due."""
        if clock.monotonic() < self._check_at_s:
            return
        self._check_at_s = clock.monotonic() + self._retry_s
        self._retry_s = min(2 * self._retry_s, CHECK_S)
        try:
            self._source.use(self._check)
        except self._errors as error:
            log.warning("records_not_checked", error=" ".join(str(error).split()))
        else:
            self._check_at_s = clock.monotonic() + CHECK_S
            self._retry_s = RETRY_S
        if not self._is_until_empty:  # Each call has a thread of its own.
            self._source.disconnect()

    def _check(self, database: Database) -> None:
        if database.dialect not in DIALECTS or not has_table(database, records.TABLE):
            return
        jobs = records.newest_jobs(database)
        if not jobs:
            return
        if not self._needs_relay and has_table(database, "cqueue_outbox"):
            self._needs_relay |= self._is_own_outbox(database, jobs)
        while records.delete_old(database, self._client):
            pass

    def _is_own_outbox(self, database: Database, jobs: set[str]) -> bool:
        """Whether the outbox belongs to this worker's nodes, and not to those of another app in the same database."""
        found = [records.find(self._client, job) for job in jobs]
        if any(isinstance(each, Job) for each in found):
            return True
        if marker := last_marker(database):
            return Mover(database, self._client, self._queue).has_marker(marker)
        return "gone" in found  # No relay has ever run, and retention has deleted the jobs.
