"""`Handover`: the memory through which a worker process passes leased jobs to its solo process, one at a time.

`cqueue.worker.engine.solo` says which jobs these are. Neither process waits for the other, because either may crash.
"""

import mmap
import os
from typing import Final

import msgspec

from cqueue.client.job_reader import read_job
from cqueue.client.models import Job
from cqueue.system.files import memory_file

WANTED: Final = 0
"""The flag that says that the worker process holds a job for the solo process."""
READY: Final = 1
"""The flag that says that the solo process is idle."""
FULL: Final = 2
"""The flag that says that a job was sent, and has not been received."""
UNAVAILABLE: Final = 3
"""The flag with which the parent says that the solo process cannot start."""
STARTING: Final = 4
"""The flag that says that the solo process imports the application, or opens the lifespan."""
SURVIVED: Final = 5
"""The flag that says that the solo process has outlived the last job that it was sent."""
DIED: Final = 6
"""The flag with which the parent says that the solo process has crashed since the last job was sent."""
_FLAGS: Final = 7


class Handover:
    """The `flags`, and a buffer for one job. The parent creates it before it forks."""

    def __init__(self) -> None:
        self.flags = mmap.mmap(-1, _FLAGS)
        self._descriptor = memory_file()

    def __del__(self) -> None:
        os.close(self._descriptor)

    @property
    def needs_process(self) -> bool:
        """Whether there is work for a solo process."""
        return bool(self.flags[WANTED] or self.flags[FULL]) and not self.flags[UNAVAILABLE]

    @property
    def can_send(self) -> bool:
        """Whether the solo process waits for a job."""
        return not self.flags[FULL] and bool(self.flags[READY])

    def send(self, job: Job) -> None:
        """Pass a job on, with its lease."""
        with os.fdopen(self._descriptor, "wb", closefd=False) as file:
            file.seek(0)
            file.write(msgspec.json.encode(job))
            file.truncate()
        self.flags[SURVIVED] = self.flags[DIED] = 0
        self.flags[FULL] = 1

    def receive(self) -> Job:
        """Take the job that was sent."""
        with os.fdopen(self._descriptor, "rb", closefd=False) as file:
            file.seek(0)
            job = read_job(file.read())
        self.flags[READY] = 0
        self.flags[FULL] = 0
        return job
