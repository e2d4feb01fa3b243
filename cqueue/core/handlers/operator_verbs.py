"""What an operator or a producer does with a job that it does not hold: answer, cancel, redrive, purge and update.

`handlers.settle` finds the job, and checks that the caller may access it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from cqueue.core.handlers.blocking import cancel_cleanup, cancelled_with, may_restart, redrive, restart
from cqueue.core.handlers.steps import (
    check_answerable,
    check_repetition,
    check_step,
    forget_steps,
    is_repeated,
    redrive_children,
    store_answer,
)
from cqueue.core.handlers.update import check_newest, update, wake
from cqueue.core.lifecycle import cleanups, eviction, transitions
from cqueue.core.lifecycle.retention import resized
from cqueue.core.memory.job_memory import (
    add_lease,
)
from cqueue.core.state.children import open_groups
from cqueue.core.state.state import State
from cqueue.core.types import operations as ops
from cqueue.core.types.jobs import (
    CANCELLED,
    CONCLUDED,
    DEAD,
    FINISHED,
    IN_PROGRESS,
    WAITING,
    Job,
)
from cqueue.core.types.results import Done, Outcome, Refusal


def with_skipped(state: State, job_id: int, outcome: Outcome) -> Outcome:
    """Add to the outcome of a redrive how many failed children do not run again, because of their clean-ups."""
    job = state.jobs.get(job_id)
    if job is None or not job.has_steps or isinstance(outcome, Refusal):
        return outcome
    return replace(outcome, skipped=cleanups.skipped_children(state, job))


def with_dependents(state: State, ids: list[int], outcomes: list[Outcome]) -> list[Outcome]:
    """Add to the outcomes of a cancel how many other jobs it cancels."""
    counted = set(ids)
    return [
        replace(outcome, dependents=cancelled_with(state, job_id, counted))
        if isinstance(outcome, Done) and outcome.status == CANCELLED
        else outcome
        for job_id, outcome in zip(ids, outcomes, strict=True)
    ]


def _answer(state: State, job: Job, operation: ops.AnswerStep) -> Refusal | None:
    """Store an outside client's answer as a step of the job, and wake the job if it sleeps until that answer."""
    if state.rules.gathers_refuse_answers and (refusal := check_answerable(job, operation.name)):
        return refusal
    if is_repeated(state, job, operation):
        return check_repetition(state, job, operation.name)
    may_go_on = store_answer(state, job, operation)
    if isinstance(may_go_on, Refusal):
        return may_go_on
    details = job.with_details()
    is_woken = (may_go_on and bool(details.waits_for) and job.status in WAITING) or job.parking is not None
    if may_go_on:
        details.waits_for = ""
    if not is_woken or not state.rules.answers_are_in_history:
        state.emit("answer", [job])
    if is_woken:
        wake(state, job)
    if job.status not in FINISHED:
        eviction.trim_quotas(state, [job.queue], eviction.MARGIN)
    return None


def _cancel(state: State, job: Job, _: ops.Cancel) -> Refusal | None:
    if job.status == IN_PROGRESS:
        if not job.cancel_requested:
            # The consumer sees the request in the answer to its next extend or progress.
            job.with_details().cancel_requested_ms = state.now_ms
            add_lease(job, state.account_of(job), state.rules)
            state.record(job, "request_cancel")
    elif job.status not in FINISHED:
        transitions.finish(state, job, "cancel")
    elif job.status != CANCELLED:
        return Refusal("already_finished", f"job {job.id} is {job.status}")
    elif job.was_cancelled_by_parent and state.rules.cancel_outlasts_parent_redrive:
        with resized(state, job):
            state.record(job, "cancel")  # Redriving the parent no longer revives the job.
    return None


def _redrive(state: State, job: Job, operation: ops.Redrive) -> Refusal | None:
    if returns_to_source(state, job):
        changes = ops.Changes(queue=job.with_details().dead_letter_source, from_step=operation.from_step)
        return update(state, job, ops.Update([job.id], changes), force=operation.force)
    if state.rules.redrive_takes_waiting_jobs and job.status in WAITING and not may_restart(state, job):
        return _redrive_waiting(state, job, operation.from_step)
    refusal = _check_restart(state, job) or cleanups.check_redrive(state, job, force=operation.force)
    refusal = refusal or cleanups.check_rewind(state, job, operation.from_step)
    if refusal := refusal or check_step(state, job, operation.from_step) or eviction.check_redrive(state, job):
        return refusal
    if operation.from_step:
        forget_steps(state, job, operation.from_step)
    if state.rules.redrive_takes_all_stopped_jobs:
        restart(state, job)
        redrive_children(state, job)
    else:
        redrive(state, job, "redrive")
    return None


def _redrive_waiting(state: State, job: Job, from_step: str) -> Refusal | None:
    """Let a job that has not failed itself start again from a step, or else run its failed children again."""
    if from_step:
        return update(state, job, ops.Update([job.id], ops.Changes(from_step=from_step)))
    tally = state.children.tally(open_groups(job).values())
    if tally is None or not tally.failed:
        return _check_restart(state, job)
    redrive_children(state, job)
    return None


def _check_restart(state: State, job: Job) -> Refusal | None:
    if not state.rules.redrive_takes_all_stopped_jobs and job.status != DEAD:
        return Refusal("not_dead", f"job {job.id} is {job.status}, only a dead job can be redriven")
    if state.rules.redrive_takes_all_stopped_jobs and not may_restart(state, job):
        return Refusal("not_dead", f"job {job.id} is {job.status}, and waits for no job that has ended")
    holder = state.uniques.other_holder(job, state.now_ms) if state.rules.redrive_checks_unique_key else None
    if holder is not None:
        return Refusal("unique_key_taken", f"the unique key of job {job.id} was taken by job {holder} meanwhile")
    return check_newest(state, job)


def returns_to_source(state: State, job: Job) -> bool:
    """Whether the job is a waiting dead letter, which a redrive moves back to the queue in which it failed."""
    return state.rules.redrive_returns_dead_letters and job.is_dead_letter and job.status in WAITING


def _purge(state: State, job: Job, operation: ops.Purge) -> Refusal | None:
    if job.status == IN_PROGRESS and not operation.force:
        return Refusal("in_progress", f"job {job.id} is held by a consumer: cancel it instead")
    parent = state.jobs.get(job.origin.parent_id) if operation.by_filter and job.origin and job.origin.is_kept else None
    if parent is not None and parent.status != CONCLUDED:
        return Refusal("needed_by_parent", f"job {parent.id} still needs the outcome of its child, job {job.id}")
    if not operation.force and (refusal := cleanups.check_purge(state, job, by_filter=operation.by_filter)):
        return refusal
    transitions.purge(state, job)
    cancel_cleanup(state, job.cleanup.job_id, f"job {job.id} was purged")
    return None


HANDLERS: Final[dict[type, Callable[[State, Job, Any], Refusal | None]]] = {
    ops.AnswerStep: _answer,
    ops.Cancel: _cancel,
    ops.Redrive: _redrive,
    ops.Purge: _purge,
    ops.Update: update,
}
