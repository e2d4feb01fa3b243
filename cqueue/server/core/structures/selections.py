"""Caches of the ready jobs with keys that consumers of many types ask for, in the order in which they are served.

Each type ranks its own jobs. But the turn of a fairness key, or the opening of a limit key, outdates the ranks of all
types with that key, so comparing the types takes time for each of them. A selection ranks the jobs of its types
together. It changes no result, so it is in no snapshot, and its memory is not counted.
"""

from itertools import islice
from typing import Final

from cqueue.server.core.structures.job_table import Jobs
from cqueue.server.core.structures.keyed_jobs import QueueKeys, TypeQueue
from cqueue.server.core.structures.ranking import Ageing
from cqueue.server.core.structures.searches import Search
from cqueue.server.core.structures.sorted_list import SortedList
from cqueue.server.core.types.jobs import Job

Wanted = tuple[str, ...] | Search | None
"""The jobs that a dequeue asks for: those of some types, those that a search finds, or all."""

_SELECTIONS_MAX: Final = 8
"""The most selections of a queue. Dequeues for further lists of types compare their types one by one."""
_UNUSED_MAX: Final = 1_000
"""A selection is dropped when this many dequeues of its queue in a row have not used it."""
_FILL_JOBS: Final = 2_000
"""How many ready jobs each dequeue examines for a new selection, so that a large backlog stalls no node."""


class _Selection:
    """The jobs that are `wanted`.

    end: jobs from this id on are still missing; None once the selection is complete.
    used: the number of the last dequeue that has asked for it.
    """

    __slots__ = ("end", "jobs", "used", "wanted")

    def __init__(self, wanted: Wanted, jobs: TypeQueue) -> None:
        self.wanted = frozenset(wanted) if isinstance(wanted, tuple) else wanted
        self.jobs = jobs
        self.end: int | None = 0
        self.used = 0

    def covers(self, job: Job) -> bool:
        if self.end is not None and job.id >= self.end:
            return False
        if isinstance(self.wanted, Search):
            return self.wanted.fits(job)
        return self.wanted is None or job.ready_type in self.wanted


class Selections:
    """The selections of one queue, by their types. ids: those of the queue's ready jobs with keys."""

    __slots__ = ("_dequeues", "_ids", "_jobs", "_keys", "_order", "by_types")

    def __init__(self, jobs: Jobs, ids: SortedList[int], keys: QueueKeys, order: Ageing) -> None:
        self._jobs, self._ids, self._keys, self._order = jobs, ids, keys, order
        self.by_types: dict[Wanted, _Selection] = {}
        self._dequeues = 0

    def note_dequeue(self, types: Wanted, *, are_many: bool) -> None:
        """Drop unused selections. If the dequeue's types `are_many`, begin or continue to fill their selection."""
        self._dequeues += 1
        for unused in [key for key, each in self.by_types.items() if each.used + _UNUSED_MAX < self._dequeues]:
            del self.by_types[unused]
        if are_many and types not in self.by_types and len(self.by_types) < _SELECTIONS_MAX:
            self.by_types[types] = _Selection(types, TypeQueue(self._dequeues, self._order))
        if are_many and (selection := self.by_types.get(types)) is not None:
            selection.used = self._dequeues
            if selection.end is not None:
                ids = list(islice(self._ids.since(selection.end), _FILL_JOBS))
                selection.end = ids[-1] + 1 if len(ids) == _FILL_JOBS else None
                for job in filter(selection.covers, self._jobs.some(ids)):
                    selection.jobs.add(job, *self._keys.of(job))

    def of(self, types: Wanted) -> TypeQueue | None:
        """The jobs of these types, if their selection is complete."""
        selection = self.by_types.get(types)
        return selection.jobs if selection is not None and selection.end is None else None

    def numbered(self, number: int) -> TypeQueue | None:
        """The jobs of the selection whose `TypeQueue.what` is `number`, unless that selection was dropped."""
        return next((each.jobs for each in self.by_types.values() if each.jobs.what == number), None)

    def add(self, job: Job) -> None:
        """Add a job that has become ready."""
        for selection in self.by_types.values():
            if selection.covers(job):
                selection.jobs.add(job, *self._keys.of(job))

    def discard(self, job: Job) -> None:
        """Remove a job that is no longer ready."""
        for selection in self.by_types.values():
            if selection.covers(job):
                selection.jobs.discard(job)
