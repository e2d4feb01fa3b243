"""Makes the output of handlers usable: their log records name the job, and `print` arrives by the line."""

import sys
from contextlib import suppress
from contextvars import ContextVar
from io import TextIOWrapper
from typing import Final

from cqueue.client.models import Job
from cqueue.patches.log_records import name_jobs_in_records

running_job: Final[ContextVar[Job | None]] = ContextVar("cqueue_running_job", default=None)


def prepare() -> None:
    """Call this before handlers run."""
    name_jobs_in_records(running_job)
    if sys.stdout is sys.__stdout__ and isinstance(sys.stdout, TextIOWrapper):
        with suppress(ValueError, OSError):  # the stream is closed
            # With PYTHONUNBUFFERED, a text and its line break would be two writes, and other lines could come between.
            sys.stdout.reconfigure(line_buffering=True, write_through=False)
