"""`job_context()`: the context of the running Django task, also in the threads that the task starts."""

from contextvars import ContextVar
from typing import Final

from cqueue.patches import thread_variables
from cqueue.worker.context import Context

current: Final[ContextVar[Context | None]] = ContextVar("cqueue_job_context", default=None)


def job_context() -> Context:
    """The context of the running job, to report progress, log lines, and notice that it was cancelled.

    Outside of a worker, such as in tests, the context reports nothing, and its sleeps and waits end at once.
    """
    return current.get() or Context()


def pass_to_threads() -> None:
    """Let `job_context` find the job in threads that a task starts, and in calls that it submits to a thread pool.

    Python passes no context variables to threads. Without the job's context, a thread's steps would not be stored,
    and its waits would be skipped.
    """
    thread_variables.pass_to_threads(current)
