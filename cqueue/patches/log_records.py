"""Names the running job in log records. A filter would reach only one logger or handler."""

import logging
from contextvars import ContextVar
from functools import cache
from typing import Any


@cache
def name_jobs_in_records(running_job: ContextVar[Any]) -> None:
    """From now on, the program's records get `job_id` and `job_type`, unless the variable is None."""
    # With a record factory instead, a program's own `extra={"job_id": …}` would raise `KeyError`.
    make = logging.Logger.makeRecord

    def make_with_job(logger: logging.Logger, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record, job = make(logger, *args, **kwargs), running_job.get()
        # The engine's callbacks inherit the context of whichever handler has scheduled them.
        if job is not None and not logger.name.startswith("cqueue."):
            vars(record).setdefault("job_id", job.id)
            vars(record).setdefault("job_type", job.type)
        return record

    logging.Logger.makeRecord = make_with_job  # type: ignore[method-assign,assignment]
