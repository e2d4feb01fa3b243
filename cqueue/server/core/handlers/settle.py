"""Handles operations on jobs by id ("settling"), such as conclude, fail, release, cancel, redrive and purge.

Each job has its own outcome: a refusal for one does not affect the others. This module finds the jobs and checks the
caller's access. `handlers.consumer_verbs` and `handlers.operator_verbs` say what each operation does to one job.
"""

from itertools import groupby, islice
from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.handlers import consumer_verbs, operator_verbs
from cqueue.server.core.handlers.queries import out_of_reach
from cqueue.server.core.handlers.spawn import jobs_to_add, note_refused
from cqueue.server.core.lifecycle import cleanups, eviction, transitions
from cqueue.server.core.lifecycle.expiry import as_answer
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.job_table import are_consecutive
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import (
    CONCLUDED,
    IN_PROGRESS,
    QUEUED,
    Job,
)
from cqueue.server.core.types.log_entry import PURGE_JOBS_MAX
from cqueue.server.core.types.operations import Reach, reaches
from cqueue.server.core.types.results import Done, Outcome, Refusal, Settled

_CONCLUDED: Final = Done(CONCLUDED)
_WITH_DATA: Final = (
    ops.Conclude,
    ops.Fail,
    ops.Progress,
    ops.Release,
    ops.Spawn,
    ops.AnswerStep,
    ops.Update,
    ops.Redrive,
)
"""The operations that can have data of their job."""


def settle(state: State, operation: ops.PerJob, reach: Reach | None = None) -> Settled:
    """Apply `operation` to each of its jobs, in order.

    reach: queues that the caller may access; jobs in others are `not_found`. None: all.
    """
    items: list[Any]
    if isinstance(operation, ops.Conclude) and (reach is None or reaches_all(state, reach, operation)):
        items, outcomes = operation.jobs, _conclude_all(state, operation, reach)
    elif isinstance(operation, ops.Redrive) and state.rules.redrive_goes_by_id:
        items, outcomes = operation.ids, _redrive_all(state, operation, reach)
    else:
        items = operation.ids if isinstance(operation, ops.ById) else operation.jobs
        outcomes = _purge_ready(state, operation.ids, reach) if isinstance(operation, ops.Purge) else []
        outcomes = outcomes or [settle_one(state, operation, item, reach) for item in items]
        if isinstance(operation, ops.Cancel) and state.rules.cancel_counts_dependents:
            outcomes = operator_verbs.with_dependents(state, operation.ids, outcomes)
        elif isinstance(operation, ops.Purge) and state.rules.purge_removes_errors:
            purged = zip(operation.ids, outcomes, strict=True)
            state.forget_errors({job_id for job_id, outcome in purged if type(outcome) is Done})
    return Settled(outcomes) if getattr(operation, "omits_job", False) else settled(state, items, outcomes)


def settled(state: State, items: list[Any], outcomes: list[Outcome]) -> Settled:
    """The result of an operation on these jobs. It includes the job if there is only one, and that has succeeded."""
    job = None
    if len(outcomes) == 1 and isinstance(outcomes[0], Done):
        job_id = _id(items[0])
        job = state.jobs.get(job_id)
        state.shown.add(job_id)
    return Settled(outcomes, job and as_answer(state, job))


def _purge_ready(state: State, ids: list[int], reach: Reach | None) -> list[Outcome]:
    """Purge a backlog as one batch, if its jobs are ready in one queue and have no details. Otherwise do nothing."""
    jobs = _find_backlog(state, ids)
    if not jobs or not reaches(reach, jobs[0].queue):
        return []
    transitions.purge_ready(state, state.queues[jobs[0].queue], jobs)
    return [Done(QUEUED)] * len(jobs)


def _find_backlog(state: State, ids: list[int]) -> list[Job]:
    """The jobs with these ids, if they are distinct, ready in one queue and without details. Otherwise no jobs."""
    ready = [job for job in state.jobs.stored(ids) if job.status == QUEUED]
    jobs = [job for job in ready if job.details is None]
    are_all_distinct = len(jobs) == len(ids) == len(set(ids))
    if not are_all_distinct or len({job.queue for job in jobs}) != 1:
        return []
    return jobs


def is_quick_purge(state: State, operation: ops.Operation) -> bool:
    """Whether an operation is a page of a purge by filter that takes only milliseconds, and so need not be split.

    Such a purge has no idempotency key, so its repetition need not be split in the same way.
    """
    purge = operation.operation if isinstance(operation, ops.Scoped) else operation
    if not isinstance(purge, ops.Purge) or not purge.by_filter or len(purge.ids) > PURGE_JOBS_MAX:
        return False
    jobs = _find_backlog(state, purge.ids)
    return bool(jobs) and state.queues[jobs[0].queue].has_plain_index


def _redrive_all(state: State, operation: ops.Redrive, reach: Reach | None) -> list[Outcome]:
    """Redrive jobs in the order of their ids, so that a job redriven with its parents waits for them again."""
    positions = sorted(range(len(operation.ids)), key=operation.ids.__getitem__)
    outcomes = {position: settle_one(state, operation, operation.ids[position], reach) for position in positions}
    return [
        operator_verbs.with_skipped(state, operation.ids[position], outcome)
        for position, outcome in sorted(outcomes.items())
    ]


def reaches_all(state: State, reach: Reach, operation: ops.Conclude) -> bool:
    """Whether the caller may access the queues of all stored jobs of `operation`, by the patterns in `reach`."""
    jobs = state.jobs.find([item.id for item in operation.jobs])
    queues = {job.queue for job in jobs if job is not None}
    return all(reaches(reach, queue) for queue in queues)


def _id(item: Any) -> int:
    job_id: int = item if type(item) is int else item.id
    return job_id


def settle_one(state: State, operation: ops.PerJob, item: Any, reach: Reach | None) -> Outcome:
    """Apply `operation` to one job. `item` is the job's id, or the element of `operation.jobs` that names the job."""
    job_id = _id(item)
    job = state.jobs.get(job_id)
    if job is not None and reach is not None:
        if not _is_accessible(state, operation, job, item, reach):
            return out_of_reach(job_id)
        job = state.jobs.get(job_id)  # The check may have copied the job or, below feature level 13, deleted it.
    if job is None:
        return _settle_missing(state, operation, job_id, reach)
    job = current(state, job)
    if type(item) is int:
        return operator_verbs.apply(state, job, operation)  # type: ignore[arg-type] # only `ops.ById` has bare ids
    refusal = consumer_verbs.check_lease(state, job, item)
    if refusal is None and job.details is not None and cleanups.continues_undone_job(state, job, item):
        return consumer_verbs.refuse_and_fail(
            state, job, f"the job must not continue: the clean-up job {job.cleanup.job_id} undoes its work"
        )
    if type(item) is ops.Spawning:
        item = replace(item, jobs=jobs_to_add(state, job, item))
    needs = consumer_verbs.needs_of(state, job, item) if state.accounts.quotas and refusal is None else None
    if needs and (refusal := eviction.check_quotas(state, needs, eviction.MARGIN)):
        return _refuse_beyond_margin(state, job, needs, refusal)
    if type(item) is ops.Spawning:
        outcome = refusal or consumer_verbs.spawn(state, job, item, reach)
    else:
        refusal = refusal or consumer_verbs.HANDLERS[type(operation)](state, job, item)
        outcome = refusal or Done(job.status, job.status == IN_PROGRESS and job.cancel_requested)
    if needs and isinstance(outcome, Done):
        eviction.trim_quotas(state, needs, eviction.MARGIN)
    return outcome


def _refuse_beyond_margin(state: State, job: Job, needs: eviction.Needs, refusal: Refusal) -> Refusal:
    """A job can wait for the quota of other queues to drain. Waiting for its own quota, it might wait for itself."""
    of_others = eviction.check_quotas(state, needs, eviction.MARGIN, job.queue)
    if of_others and state.rules.next_jobs_wait_for_other_quotas:
        note_refused(state, job, of_others)
        return of_others
    why = f"its result, steps or next jobs do not fit: {refusal.detail}, and so is its margin"
    return consumer_verbs.refuse_and_fail(state, job, why)


def _settle_missing(state: State, operation: ops.PerJob, job_id: int, reach: Reach | None) -> Outcome:
    """Refuse an operation on a job that is not stored, unless it is a purge that frees a unique key of that job."""
    if job_id in state.erased_ids and isinstance(operation, _WITH_DATA):
        state.erased_index = state.index  # so that the members drop this entry, too
    left = state.uniques.left_by(job_id) if isinstance(operation, ops.Purge) else []
    freed = [taken for taken in left if reaches(reach, taken.queue)]
    for taken in freed:
        state.uniques.free(taken)
    return _CONCLUDED if freed else state.missing(job_id)


def _is_accessible(state: State, operation: ops.PerJob, job: Job, item: Any, reach: Reach) -> bool:
    # A lease that has run out can move the job to a dead-letter queue that the caller may not access.
    if reaches(reach, job.queue) and reaches(reach, (job := current(state, job)).queue):
        returns = isinstance(operation, ops.Redrive) and operator_verbs.returns_to_source(state, job)
        return not returns or reaches(reach, job.with_details().dead_letter_source)
    concludes_last_lease = isinstance(item, ops.Conclusion) and item.lease_token == job.lease_token
    if not (concludes_last_lease and state.rules.late_conclude_undoes_failure):
        return False
    if job.status == IN_PROGRESS and state.rules.dead_letter_lease_needs_access:
        return False  # the lease is one of the dead-letter queue
    lost_in = consumer_verbs.lost_in(state.jobs[job.id])
    return lost_in is not None and reaches(reach, lost_in)


def current(state: State, job: Job) -> Job:
    """The job to modify, after handling a lease that has already run out."""
    if job.lease_token >= state.entry_token or state.shown:
        job = state.writable(job)
    if job.status == IN_PROGRESS and job.due_ms <= state.now_ms:
        # The timers processed per entry are limited, so that a lease may have run out without having been handled.
        consumer_verbs.run_out(state, job)
    return job


def _conclude_all(state: State, operation: ops.Conclude, reach: Reach | None) -> list[Outcome]:
    """Conclude typical jobs as batches and the others one by one, with the same result."""
    jobs, are_plain = _find_plain(state, operation.jobs)
    if jobs and all(are_plain):
        transitions.conclude_all(state, jobs, operation.jobs)
        return [_CONCLUDED] * len(jobs)
    outcomes: list[Outcome] = []
    for is_plain, run in groupby(are_plain):
        at = slice(len(outcomes), len(outcomes) + len(list(run)))
        if is_plain:
            transitions.conclude_all(state, jobs[at], operation.jobs[at])
            outcomes += [_CONCLUDED] * len(jobs[at])
        else:
            outcomes += [settle_one(state, operation, item, reach) for item in operation.jobs[at]]
    return outcomes


def conclude_each(state: State, operations: list[ops.Conclude]) -> list[Settled] | None:
    """Apply several concludes as one batch. Returns None, without a change, if they must be applied one by one."""
    items = [item for operation in operations for item in operation.jobs]
    jobs, are_plain = _find_plain(state, items)
    if not items or not all(are_plain) or _need_own_operations(state, jobs, items):
        return None
    transitions.conclude_all(state, jobs, items)
    left = iter(jobs)
    results: list[Settled] = []
    for operation in operations:
        own = list(islice(left, len(operation.jobs)))
        state.shown.update([job.id for job in own] if len(own) == 1 else ())
        results.append(Settled([_CONCLUDED] * len(own), own[0] if len(own) == 1 else None))
    return results


def _need_own_operations(state: State, jobs: list[Job], items: list[ops.Conclusion]) -> bool:
    """Whether it matters where one conclude ends and the next begins.

    The next job of an order key is unblocked after each operation. And a job that retention deletes at once is missing
    from its result, unless all jobs of the batch have a lease token and no details, as in every earlier version.
    """
    for job, item in zip(jobs, items, strict=True):
        if job.details is not None or item.lease_token is None:
            return any(each.order_key or not state.queues[each.queue].finished[0] for each in jobs)
    return False


def _find_plain(state: State, items: list[ops.Conclusion]) -> tuple[list[Job], list[bool]]:
    """The jobs (None if not stored), and for each whether it can be concluded in a batch."""
    ids = [item.id for item in items]
    are_distinct = are_consecutive(ids)
    jobs = state.jobs.find_run(ids) if are_distinct else state.jobs.find(ids)
    if state.shown or not (are_distinct or len(set(ids)) == len(ids)):
        return jobs, [False] * len(ids)  # type: ignore[return-value]
    if state.accounts.quotas and _has_large_result_under_quota(state, items, jobs):
        return jobs, [False] * len(ids)  # type: ignore[return-value]
    now_ms, entry_token, queues = state.now_ms, state.entry_token, state.queues
    # Only leased and SCHEDULED jobs are due, and SCHEDULED ones have details. Results of this entry refer to the jobs
    # that it handed out.
    # Hot path: with a function for each job, this check takes 1.1 times as long.
    return jobs, [  # type: ignore[return-value]
        job is not None
        and (
            item.lease_token == job.lease_token
            or (item.lease_token is None and not queues[job.queue].settings.require_lease_token)
        )
        and job.lease_token < entry_token
        and job.due_ms > now_ms
        and (job.details is None or (job.status == IN_PROGRESS and transitions.ends_alone(state, job, job.details)))
        and item.used is None
        for item, job in zip(items, jobs, strict=True)
    ]


def _has_large_result_under_quota(state: State, items: list[ops.Conclusion], jobs: list[Job | None]) -> bool:
    """Whether one of the results may reach a quota, and so has to be checked by itself."""
    most_bytes = constants.SMALL_RESULT_BYTES_MAX
    results = [item.result for item in items if item.result is not None]
    if max(map(len, results), default=0) <= most_bytes:
        return False
    added_bytes = sum([len(item.result or b"") for item in items])
    return not eviction.has_space(state, {job.queue for job in jobs if job is not None}, added_bytes)
