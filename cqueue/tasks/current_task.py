"""Knows whether the calling code runs as a task. Calls and handles ask here, because `TaskContext` depends on them."""

from contextvars import ContextVar
from typing import Any, Final

current: Final[ContextVar[Any]] = ContextVar("cqueue_task_context")
"""The `TaskContext` of the running task."""
own_transaction: Final[ContextVar[Any]] = ContextVar("cqueue_transaction_step", default=None)
"""The `TransactionStep` whose transaction is open; otherwise None."""
is_imported_by_worker: Final = ContextVar("cqueue_is_imported_by_worker", default=False)
"""Whether a command is importing the module of the tasks, which happens before any job runs."""


def is_in_job() -> bool:
    """Whether a worker runs the calling code as a task."""
    running = current.get(None)
    return running is not None and any(job.id for job in running.jobs)
