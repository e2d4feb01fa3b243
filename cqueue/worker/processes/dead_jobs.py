"""`DeadJobs`: passes the jobs that have died in a crash to a process that can report them.

The lease keeper fails such jobs. Without preloading, it lacks the logging and the error tracker of the application.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from cqueue.client.sync_client import Client

_ID_BYTES: Final = 8


class DeadJobs:
    """A pipe for the ids of jobs, which all processes of a worker share. It never blocks."""

    def __init__(self) -> None:
        self._reader, self.writer = os.pipe()
        os.set_blocking(self._reader, False)
        os.set_blocking(self.writer, False)

    def take(self) -> list[int]:
        """Remove and return the ids that the pipe has."""
        ids = []
        with suppress(BlockingIOError):
            while data := os.read(self._reader, _ID_BYTES):
                ids.append(int.from_bytes(data))
        return ids


def pass_on(writer: int, job_id: int) -> bool:
    """Write an id to the pipe. Returns False if the pipe is full, or if the whole worker has ended."""
    try:
        os.write(writer, job_id.to_bytes(_ID_BYTES))
    except OSError:
        return False
    return True


def report(client: Client, ids: Iterable[int]) -> None:
    """Log the last failure of these jobs, and send it to Sentry."""
    from cqueue.worker import failures  # noqa: PLC0415 - the lease keeper imports it only when needed

    with suppress(Exception):  # the caller has other jobs to attend to, whatever the error
        for job in map(client.get, ids):
            failures.report_job(job, job.errors[-1].error or "", is_last=True)
        failures.flush()
