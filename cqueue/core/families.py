"""Walks through a family: a job, its children, their children, and so on."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from cqueue.core.children import groups_of, ids_in
from cqueue.core.jobs import Job
from cqueue.core.state import State


def ancestors_of(state: State, job: Job) -> Iterator[Job]:
    """The parent of a child job, the parent of that parent, and so on, as far as they are stored."""
    while job.origin is not None and (parent := state.jobs.get(job.origin.parent_id)) is not None:
        yield (job := parent)


def root_of(state: State, job: Job) -> Job:
    """The first job of the family that `job` belongs to."""
    return [job, *ancestors_of(state, job)][-1]


def has_unfinished_descendants(state: State, job_id: int) -> bool:
    """Whether a job is stored, and one of its children or further descendants has not ended."""
    pending = [*filter(None, state.jobs.find([job_id]))]
    while pending:
        groups = groups_of(pending.pop()).values()
        if any(map(state.children.unfinished, groups)):
            return True
        pending += [child for child in state.jobs.find(list(ids_in(chain(*groups)))) if child and child.has_steps]
    return False
