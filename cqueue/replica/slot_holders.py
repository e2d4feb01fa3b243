"""Finds the type of jobs that holds the slots of busy workers, for `explain` and the status."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final, NamedTuple

from cqueue.core.state.state import State
from cqueue.core.types.jobs import QUEUED
from cqueue.core.types.results import Finding
from cqueue.replica.roster import Roster, Worker

LEASES_MAX: Final = 1_000
"""So many running jobs are examined for one queue's workers."""
QUEUES_MAX: Final = 20
"""The status examines so many queues, those with the most ready jobs."""


class Holder(NamedTuple):
    """A type with at least half of the running jobs of some workers.

    is_failing: whether the type is not healthy at one of these workers, or most of its running jobs are retries.
    """

    queue: str
    type: str
    is_failing: bool


def holder_of(state: State, workers: Collection[Worker]) -> Holder | None:
    """The type that holds the slots of these workers; None if no type does, or if half of their slots are free."""
    names = {each.record.consumer for each in workers}
    queues = filter(None, map(state.queues.get, sorted({name for each in workers for name in each.wish.queues})))
    leased = state.jobs.some(list(islice((job_id for queue in queues for job_id in queue.leased), LEASES_MAX)))
    jobs = [job for job in leased if job.consumer in names]
    if not jobs or 2 * sum([each.record.busy for each in workers]) < sum([each.record.slots for each in workers]):
        return None
    [((queue, kind), held)] = Counter([(job.queue, job.type) for job in jobs]).most_common(1)
    if 2 * held < len(jobs):
        return None
    retries = sum([job.type == kind and job.counted_attempts > 1 for job in jobs])
    is_troubled = any(each.record.health.get(kind, "ok") != "ok" for each in workers)
    return Holder(queue, kind, is_troubled or 2 * retries > held)


def findings(state: State, roster: Roster) -> Iterator[Finding]:
    """The queues with a backlog whose workers a failing type occupies. The detail is that type's queue and name."""
    backlogs = Counter({name: queue.counts[QUEUED] for name, queue in state.queues.items() if queue.counts[QUEUED]})
    for name, _ in backlogs.most_common(QUEUES_MAX):
        holder = holder_of(state, roster.workers_of(name))
        if holder is not None and holder.is_failing:
            yield Finding("slots_held", name, detail=f"{holder.queue}\n{holder.type}")
