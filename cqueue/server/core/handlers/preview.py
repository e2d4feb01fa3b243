"""Answers `Preview`: says what an operator's operation would do, with the checks of the operation itself.

Each job is judged by the present state, apart from ancestors that the operation would start again. So a preview does
not foresee that two of its jobs compete, for example for a unique key or for a queue's capacity.
"""

from collections.abc import Iterable
from itertools import chain, islice

from cqueue.server.core.handlers.blocking import doomed_dependents
from cqueue.server.core.handlers.operator_verbs import Repair, foresee, returns_to_source, rewind_of
from cqueue.server.core.handlers.queries import out_of_reach
from cqueue.server.core.handlers.steps import groups_from
from cqueue.server.core.lifecycle.rewinds import failed_steps, repeated_steps
from cqueue.server.core.lifecycle.steps import steps_of
from cqueue.server.core.state.children import ids_in
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import CONCLUDED, FINISHED, Job
from cqueue.server.core.types.queries import Preview
from cqueue.server.core.types.results import Done, Outcome, Previewed, Refusal


def preview(state: State, query: Preview) -> Previewed | Refusal:
    """Answer `Preview`, without changing the state."""
    # The checks of older levels evict jobs. A new cluster has no level until its first entry.
    if not state.rules.eviction_is_decided_first and state.next_id > 1:
        return Refusal("not_upgraded", "a dry run needs all nodes to be upgraded")
    operation, revived, cancelled = query.operation, set(query.revived), _Cancelled(state)
    outcomes: dict[int, Outcome] = {}
    repeated: dict[int, tuple[str, ...]] = {}
    for job_id in sorted(set(operation.ids)):
        job = state.jobs.get(job_id)
        if job is None or not _is_accessible(state, job, query):
            outcomes[job_id] = state.missing(job_id) if job is None else out_of_reach(job_id)
            continue
        outcomes[job_id] = foresee(state, job, operation, revived)
        if isinstance(outcomes[job_id], Done):
            cancelled.add_effects(job, operation)
            if (names := _repeated_by(operation, job)) is not None:
                repeated[job_id] = names
            if state.children.is_parent(job_id) and _revives(job, operation):
                revived.add(job_id)
    failing = state.jobs.some(sorted(cancelled.named | cancelled.descendants | cancelled.dependents))
    cleanups = [job.id for job in failing if job.cleanup.is_reserved]
    return Previewed(
        outcomes=[outcomes[job_id] for job_id in operation.ids],
        descendants=sorted(cancelled.descendants),
        dependents=sorted(cancelled.dependents),
        with_cleanups=cleanups,
        revived=sorted(revived - query.revived),
        repeated_steps=repeated,
    )


def _repeated_by(operation: ops.ById, job: Job) -> tuple[str, ...] | None:
    """The steps that would run again, or None if the operation lets the job forget no steps."""
    if isinstance(operation, Repair) and (first := rewind_of(operation).from_step):
        return repeated_steps(steps_of(job), first)
    if isinstance(operation, ops.Redrive) and operation.failed_steps:
        return failed_steps(steps_of(job))
    return None


def _is_accessible(state: State, job: Job, query: Preview) -> bool:
    returns = isinstance(query.operation, ops.Redrive) and returns_to_source(state, job)
    queues = (job.queue, job.with_details().dead_letter_source) if returns else (job.queue,)
    return all(ops.reaches(query.reach, name) for name in queues)


def _revives(job: Job, operation: ops.ById) -> bool:
    if isinstance(operation, ops.Update):
        return job.is_dead_letter and operation.changes.queue not in {None, job.queue}
    if not isinstance(operation, ops.Redrive):
        return False
    # A finished dead letter runs again in its dead-letter queue, and keeps its clean-up.
    return not (job.cleanup.job_id and job.is_dead_letter and job.finished_ms)


class _Cancelled:
    """Collects the ids of the jobs that an operation would cancel, up to about `constants.LOOK_JOBS_MAX`.

    named: the jobs that a cancel names itself.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self.named: set[int] = set()
        self.descendants: set[int] = set()
        self.dependents: set[int] = set()

    def add_effects(self, job: Job, operation: ops.ById) -> None:
        """Add the jobs that are cancelled if the operation is applied to `job`."""
        state = self._state
        if isinstance(operation, ops.Cancel) and job.status not in FINISHED:
            self.named.add(job.id)
            self._add_below([job.id])
        elif isinstance(operation, ops.Purge) and job.status != CONCLUDED:
            self._add_below([job.id])
        elif isinstance(operation, Repair) and (first := rewind_of(operation).from_step):
            child_ids = self._limited(ids_in(chain(*groups_from(job, first))))
            children = list(filter(None, state.jobs.find(child_ids)))
            self._add_below([child.id for child in children])
            self.descendants.update([each.id for each in children if not (each.finished_ms or each.is_dead_letter)])

    def _add_below(self, pending: list[int]) -> None:
        """Add the unfinished descendants and the dependents of these jobs, and theirs in turn."""
        while pending:
            job_id = pending.pop()
            below = () if job_id in self.descendants else self._state.children.unfinished_descendants(job_id)
            doomed = doomed_dependents(self._state, job_id, constants.LOOK_JOBS_MAX)
            for found, ids in ((self.descendants, below), (self.dependents, doomed)):
                outside = [each for each in self._limited(ids) if each not in self.descendants]
                new_ids = [each for each in outside if each not in found]
                found.update(new_ids)
                pending += new_ids

    def _limited(self, ids: Iterable[int]) -> list[int]:
        return list(islice(ids, max(constants.LOOK_JOBS_MAX - len(self.descendants) - len(self.dependents), 0)))
