"""Decides when a dequeue asks for the free places of a batch, instead of one job for each free slot.

A batch fills one slot. If its jobs came one by one, `wait_s` would be over before the batch is full.

- A worker that has only batch tasks asks for a whole batch at once, and prefetches no less than a batch.
- Any other worker could get long jobs of other tasks that way, and keep them from idle workers. So once a backlog has
  opened a batch, the worker sends one dequeue for that type alone.
- A job's last retry may run alone, and then needs a whole slot. So the worker gives such a job back if it has come for
  a free place, and asks for no free places until it gets other jobs again.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from cqueue.client.models import Job
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.engine.executors import Executors
from cqueue.worker.engine.failed_batches import is_last_retry
from cqueue.worker.plan import Batching, Plan


class TopUp(NamedTuple):
    """A dequeue that fills the open batch of one type."""

    type: str
    places: int


class BatchPlaces:
    """The free places in the batches of a worker process."""

    def __init__(self, plan: Plan, executors: Executors) -> None:
        self._executors = executors
        self._batchings = {kind: entry.batching for kind, entry in plan.entries.items() if entry.batching}
        self._has_other_tasks = len(self._batchings) < len(plan.entries)
        self._backlogs: dict[str, Batching] = {}
        """The types of which more jobs may be ready than the worker has asked for."""
        self._has_last_retries = False

    def for_any_type(self) -> int:
        """How many jobs fit into one free slot, whichever of the worker's types they have; 0 if that may be one job."""
        if self._has_other_tasks or self._has_last_retries:
            return 0
        return min(map(self._executors.coroutines.free_places, self._batchings.values()), default=0)

    def worth_prefetching(self, count: int) -> int:
        """Returns `count`, or 0 if these jobs could only open a batch, whose `wait_s` would then begin too early."""
        if self._has_other_tasks or self._has_last_retries:
            return count
        fills_a_batch = any(count >= batching.size for batching in self._batchings.values())
        return count if fills_a_batch else 0

    def note_backlog(self, jobs: Sequence[Job]) -> None:
        """Remember the batch tasks in a response that had all the jobs that the worker had asked for."""
        if self._batchings:
            self._backlogs |= {job.type: self._batchings[job.type] for job in jobs if job.type in self._batchings}

    def take_top_up(self, types: Collection[str] | None, usual_count: int) -> TopUp | None:
        """The dequeue to send instead of a usual one, if an open batch lacks more jobs than that would bring.

        types: those that the worker wants now; None for all types.
        """
        if self._has_last_retries:
            return None
        for kind, batching in self._backlogs.items():
            places = self._executors.coroutines.free_places(batching)
            if usual_count < places < batching.size and (types is None or kind in types):
                del self._backlogs[kind]
                return TopUp(kind, places)
        return None

    def refuse(self, attempts: Sequence[Attempt], usual_count: int) -> set[int]:
        """Returns the ids of the new jobs to give back. usual_count: how many of the jobs have not come for a place."""
        if not self._batchings:
            return set()
        batched = [each for each in attempts if each.entry.batching]
        retries = {each.job.id for each in batched if is_last_retry(each)}
        self._has_last_retries = bool(retries)
        return retries.intersection(each.job.id for each in attempts[usual_count:])
