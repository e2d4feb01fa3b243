"""Finds the child or later descendant whose failures hold up a job, for the job's explanation."""

from collections import deque
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from cqueue.server.core.lifecycle.steps import awaited_names
from cqueue.server.core.state.children import groups_of, ids_in
from cqueue.server.core.state.failing import failure_of, last_failed_attempt
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DEAD, WAITING, Job
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.results import FailingChild

PARENTS_MAX: Final = 200
"""Of how many waiting jobs the children are examined. All of them together read `constants.LOOK_JOBS_MAX` ids."""


def awaited_children(job: Job) -> Iterator[int]:
    """The ids of the children for which a job waits."""
    groups = groups_of(job) if job.status in WAITING else {}
    names = sorted(groups.keys() & awaited_names(job))
    return ids_in(chain.from_iterable(groups[name] for name in names))


def failing_child(state: State, job: Job, reach: Reach | None) -> FailingChild | None:
    """The awaited descendant in the worst trouble: an unfinished one before a dead one, then by most attempts."""
    troubles = [(child, error) for child in _descendants(state, job, reach) if (error := _trouble(child)) is not None]
    if not troubles:
        return None
    child, error = max(troubles, key=lambda each: (each[0].status != DEAD, each[0].attempt))
    return FailingChild(child.id, child.type, child.status, child.attempt, error)


def _descendants(state: State, job: Job, reach: Reach | None) -> Iterator[Job]:
    """The awaited children of a job, then their awaited children, and so on, up to the limits."""
    parents = deque((job,))
    ids_left = constants.LOOK_JOBS_MAX
    for _ in range(PARENTS_MAX):
        if not parents:
            return
        ids = list(islice(awaited_children(parents.popleft()), ids_left))
        ids_left -= len(ids)
        children = [child for child in state.jobs.stored(ids) if reaches(reach, child.queue)]
        parents += [child for child in children if child.details and child.details.waits_for]
        yield from children


def _trouble(child: Job) -> str | None:
    """Why the child is parked, or the error of its failed try ("" without a text). None: the child is healthy."""
    if child.parking is not None:
        return child.parking.reason
    failure = last_failed_attempt(child) if child.is_dead_letter else failure_of(child)
    return None if failure is None else failure.error
