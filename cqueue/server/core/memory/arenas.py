"""Allocates and frees the objects of a large backlog in large steps, so that their memory can go back to the system.

Python returns memory only in arenas of 1 MiB without any object, and it puts a new object where it has last freed one
of the same size. So a few long-lived objects, such as the indexes of log entries, can keep all arenas of a backlog in
use after its jobs are gone. Nothing here is part of the replicated state.
"""

from typing import Final

from cqueue.server.core.types.jobs import Job

_SPARE_IDS_MAX: Final = 128 * 1024
"""The most ids that are created in advance. They take four arenas, and about 3 ms."""
_STEP_BYTES: Final = 16 * 1024 * 1024
"""The memory of the purged jobs that are freed together, which takes about 10 ms."""


class IdStock:
    """The integer objects for the ids of the next jobs.

    Ids that are created together with their jobs put some integers into every arena of a backlog. Other integers would
    then be stored among them.
    """

    __slots__ = ("_ids",)

    def __init__(self) -> None:
        self._ids = [0]

    def ids_from(self, first: int, count: int, jobs: int) -> list[int]:
        """`count` consecutive ids. The more `jobs` are stored, the more ids are created in advance."""
        at = first - self._ids[0]
        if not 0 <= at <= len(self._ids) - count:
            at, self._ids = 0, list(range(first, first + count + min(jobs + 1, _SPARE_IDS_MAX)))
        return self._ids[at : at + count]


class PurgedJobs:
    """Deleted jobs whose memory is not freed yet.

    One log entry purges about an arena of jobs. If it freed them, another client's next job would land in that arena.
    """

    __slots__ = ("_bytes", "jobs")

    def __init__(self) -> None:
        self.jobs: list[Job] = []
        self._bytes = 0

    def add(self, jobs: list[Job], taken_bytes: int, *, is_last: bool) -> None:
        """Keep jobs that take `taken_bytes`. Free all jobs if there are enough, or if no further jobs will follow."""
        self.jobs += jobs
        self._bytes += taken_bytes
        if is_last or self._bytes >= _STEP_BYTES:
            self.free()

    def free(self) -> None:
        """Free all jobs."""
        self.jobs, self._bytes = [], 0
