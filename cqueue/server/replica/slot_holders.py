"""Finds the type and the keys of the jobs that hold the slots of busy workers, for `explain` and the status."""

from collections import Counter
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from cqueue.server.core.state.state import State
from cqueue.server.core.types.jobs import QUEUED, Job
from cqueue.server.core.types.results import Explanation, Finding
from cqueue.server.replica.roster import Roster, Worker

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


def running_at(state: State, workers: Collection[Worker]) -> list[Job]:
    """The jobs that these workers hold, among the oldest leases of their queues."""
    names = {each.record.consumer for each in workers}
    queues = filter(None, map(state.queues.get, sorted({name for each in workers for name in each.wish.queues})))
    leased = state.jobs.some(list(islice((job_id for queue in queues for job_id in queue.leased), LEASES_MAX)))
    return [job for job in leased if job.consumer in names]


def running_in(state: State, queue: str) -> list[Job]:
    """The jobs with the oldest leases of a queue."""
    return state.jobs.some(list(islice(state.queues[queue].leased, LEASES_MAX)))


def with_busy_keys(found: Explanation, job: Job, running: list[Job]) -> Explanation:
    """Name the keys that most of the running jobs have, except the job's own keys, and those of other queues."""
    neighbours = [each for each in running if each.queue == job.queue]

    def majority(keys: list[str], own: str) -> str:
        others = Counter([key for key in keys if key != own])
        return next((key for key, held in others.items() if 2 * held > len(running)), "")

    limit_key = majority([each.limit_key for each in neighbours], job.limit_key)
    fairness_key = majority([each.fairness_key for each in neighbours], job.fairness_key)
    return replace(found, busy_limit_key=limit_key, busy_fairness_key=fairness_key)


def with_type_at_key_limit(found: Explanation, job: Job, running: list[Job]) -> Explanation:
    """Name another type that has most of the running jobs with the job's limit key."""
    types = Counter([each.type for each in running if each.limit_key == job.limit_key])
    for kind, held in types.items():
        if kind != job.type and 2 * held > types.total():
            return replace(found, busy_with=kind)
    return found


def holder_of(state: State, workers: Collection[Worker]) -> Holder | None:
    """The type that holds the slots of these workers; None if no type does, or if half of their slots are free."""
    jobs = running_at(state, workers)
    busy = sum([each.record.busy for each in workers])
    slots = sum([each.record.slots for each in workers])
    if not jobs or 2 * busy < slots:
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
