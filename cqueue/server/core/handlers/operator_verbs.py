"""What an operator or a producer does with a job that it does not hold: answer, cancel, redrive, purge and update.

Each verb has a check, which changes nothing and so also serves a dry run, and a function that makes the change.
`handlers.settle` finds the job, and checks that the caller may access it.
"""

from collections.abc import Callable, Container
from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.handlers.blocking import cancel_cleanup, cancelled_with, may_restart, redrive, restart
from cqueue.server.core.handlers.steps import (
    check_answer,
    check_step,
    forget_failed_steps,
    forget_steps,
    is_repeated,
    redrive_children,
    store_answer,
    with_stored_name,
)
from cqueue.server.core.handlers.update import check_growth, check_newest, check_update, update, wake
from cqueue.server.core.lifecycle import cleanups, eviction, given_up, retries, transitions
from cqueue.server.core.lifecycle.finished_lists import resized
from cqueue.server.core.lifecycle.rewinds import answers_after
from cqueue.server.core.lifecycle.steps import steps_of, waits_of
from cqueue.server.core.state.children import open_groups
from cqueue.server.core.state.state import State
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import CANCELLED, CONCLUDED, DEAD, FINISHED, IN_PROGRESS, REDRIVABLE, WAITING, Job
from cqueue.server.core.types.results import Done, Outcome, Refusal

Repair = ops.Redrive | ops.Update
"""The operations that can rewind a job, or let a failed job run again."""


def apply(state: State, job: Job, operation: ops.ById) -> Outcome:
    """Apply an operation to one job, or refuse it."""
    outcome = foresee(state, job, operation)
    if isinstance(outcome, Refusal):
        return outcome
    if state.jobs.get(job.id) is None and isinstance(operation, ops.Purge | ops.Redrive):
        return state.missing(job.id)  # Below feature level 13, the end of its lease has just deleted the job.
    refusal = _CHANGES[type(operation)](state, job, operation)
    is_cancelling = job.status == IN_PROGRESS and job.cancel_requested
    return refusal or replace(outcome, status=job.status, cancel_requested=is_cancelling)


def foresee(state: State, job: Job, operation: ops.ById, revived: Container[int] = ()) -> Outcome:
    """The outcome that an operation will have for one job, but with the job's present status.

    revived: in a dry run, the parent jobs that would have started again by now, and so have lost their clean-ups.
    """
    if isinstance(operation, Repair):
        return _foresee_repair(state, job, operation, revived)
    if isinstance(operation, ops.AnswerStep):
        return _foresee_answer(state, job, operation)
    refusal = _check_purge(state, job, operation) if isinstance(operation, ops.Purge) else _check_cancel(job)
    return refusal or Done(job.status)


def rewind_of(operation: Repair) -> ops.Redrive | ops.Changes:
    """The part of an operation that has `from_step` and `drop_answers`."""
    return operation.changes if isinstance(operation, ops.Update) else operation


def with_skipped(state: State, job_id: int, outcome: Outcome) -> Outcome:
    """Add to the outcome of a redrive how many failed children do not run again, because of their clean-ups."""
    job = state.jobs.get(job_id)
    if job is None or not job.has_steps or isinstance(outcome, Refusal):
        return outcome
    return replace(outcome, skipped=cleanups.skipped_children(state, job))


def with_dependents(state: State, ids: list[int], outcomes: list[Outcome]) -> list[Outcome]:
    """Add to the outcomes of a cancel how many other jobs it cancels."""
    counted = set(ids)
    completed: list[Outcome] = []
    for job_id, outcome in zip(ids, outcomes, strict=True):
        if isinstance(outcome, Done) and outcome.status == CANCELLED:
            completed.append(replace(outcome, dependents=cancelled_with(state, job_id, counted)))
        else:
            completed.append(outcome)
    return completed


def _foresee_answer(state: State, job: Job, operation: ops.AnswerStep) -> Outcome:
    if refusal := check_answer(state, job, operation):
        return refusal
    operation = with_stored_name(state, job, operation)
    repeated = state.rules.repeated_answers_are_reported and is_repeated(state, job, operation)
    # The handler of a dead-letter queue may wait for answers of its own.
    is_stranded = job.is_dead_letter and not any(wait.is_of_dead_letter for wait in waits_of(job))
    is_unread = job.status in REDRIVABLE or job.cancel_requested or is_stranded
    return Done(job.status, repeated=int(repeated), is_unread=is_unread and state.rules.results_describe_answers)


def _answer(state: State, job: Job, operation: ops.AnswerStep) -> Refusal | None:
    """Store an outside client's answer as a step of the job, and wake the job if it sleeps until that answer.

    A corrected answer also ends any other delay of a job that has run, because the wrong value may be its cause.
    """
    operation = with_stored_name(state, job, operation)
    if is_repeated(state, job, operation):
        return None
    may_go_on = store_answer(state, job, operation)
    if isinstance(may_go_on, Refusal):
        return may_go_on
    details = job.with_details()
    is_stuck = bool(details.waits_for) or (operation.replace and job.lease_token > 0)
    ends_sleep = may_go_on and is_stuck and job.status in WAITING
    is_woken = ends_sleep or job.parking is not None
    if may_go_on:
        details.waits_for = ""
    if not is_woken or not state.rules.answers_are_in_history:
        state.emit("answer", [job])
    if is_woken:
        wake(state, job)
    if operation.message_id and state.rules.messages_end_backoff:
        retries.bring_forward(state, job)
    if job.status not in FINISHED:
        eviction.trim_quotas(state, [job.queue], eviction.MARGIN)
    return None


def _check_cancel(job: Job) -> Refusal | None:
    has_ended = job.status in FINISHED and job.status != CANCELLED
    return Refusal("already_finished", f"job {job.id} is {job.status}") if has_ended else None


def _cancel(state: State, job: Job, _: ops.Cancel) -> None:
    if job.status == IN_PROGRESS:
        if not job.cancel_requested:
            # The consumer sees the request in the answer to its next extend or progress.
            job.with_details().cancel_requested_ms = state.now_ms
            state.record(job, "request_cancel", was_leased=True)
    elif job.status not in FINISHED:
        transitions.finish(state, job, "cancel")
    elif job.was_cancelled_by_parent and state.rules.cancel_outlasts_parent_redrive:
        with resized(state, job):
            state.record(job, "cancel")  # Redriving the parent no longer revives the job.


def _foresee_repair(state: State, job: Job, operation: Repair, revived: Container[int]) -> Outcome:
    is_withdrawn = bool(revived) and _loses_cleanups(state, job, revived)
    if isinstance(operation, ops.Update):
        refusal = check_update(state, job, operation, force=is_withdrawn)
    else:
        refusal = _check_redrive(state, job, operation, force=operation.force or is_withdrawn)
    if refusal is not None or not (job.origin or job.has_steps):
        return refusal or Done(job.status)
    rewind, rules = rewind_of(operation), state.rules
    names_ancestor = isinstance(operation, ops.Redrive) and rules.families_give_up_work
    names_answers = rewind.from_step and not rewind.drop_answers and rules.results_describe_answers
    refusal = given_up.check_wanted(state, job, operation, revived)
    if refusal is not None:
        return refusal
    return Done(
        job.status,
        given_up_by=given_up.given_up_by(state, job, revived) if names_ancestor else 0,
        kept_answers=answers_after(steps_of(job), rewind.from_step) if names_answers else (),
    )


def _loses_cleanups(state: State, job: Job, revived: Container[int]) -> bool:
    """Whether clean-ups keep a job from running again, but all of them belong to ancestors in `revived`."""
    with_cleanups = [each.id for each in state.lineage(job) if each.cleanup.job_id]
    return bool(with_cleanups) and all(job_id in revived for job_id in with_cleanups)


def _as_update(state: State, job: Job, operation: ops.Redrive) -> ops.Update | None:
    """The update that a redrive amounts to, if it moves a dead letter back or rewinds a job that has not failed."""
    source = job.with_details().dead_letter_source if returns_to_source(state, job) else None
    if source is None and not (operation.from_step and _only_waits(state, job)):
        return None
    changes = ops.Changes(queue=source, from_step=operation.from_step, drop_answers=operation.drop_answers)
    return ops.Update([job.id], replace(changes, payload=operation.payload))


def _only_waits(state: State, job: Job) -> bool:
    """Whether a waiting job has not failed itself, so that a redrive can only rewind it or redrive its children."""
    return state.rules.redrive_takes_waiting_jobs and not may_restart(state, job)


def _check_redrive(state: State, job: Job, operation: ops.Redrive, *, force: bool) -> Refusal | None:
    is_waiting = job.status in WAITING
    if is_waiting and (as_update := _as_update(state, job, operation)):
        return check_update(state, job, as_update, force=force)
    if is_waiting and _only_waits(state, job):
        tally = state.children.tally(open_groups(job).values())
        refusal = None if tally is not None and tally.failed else _check_restart(state, job)
    else:
        refusal = _check_restart(state, job) or cleanups.check_redrive(state, job, force=force)
        loses_steps = bool(operation.from_step) or operation.failed_steps
        refusal = refusal or cleanups.check_rewind(state, job, loses_steps=loses_steps)
        refusal = refusal or check_step(state, job, operation.from_step) or eviction.check_redrive(state, job)
    if refusal is None and operation.payload is not None:
        return check_growth(state, job, ops.Changes(payload=operation.payload))
    return refusal


def _redrive(state: State, job: Job, operation: ops.Redrive) -> None:
    if operation.failed_steps:
        forget_failed_steps(state, job)
    is_waiting = job.status in WAITING
    if is_waiting and (as_update := _as_update(state, job, operation)):
        update(state, job, as_update)
        return
    if operation.from_step:
        forget_steps(state, job, operation.from_step, drop_answers=operation.drop_answers)
    if not state.rules.redrive_takes_all_stopped_jobs:
        redrive(state, job, "redrive")
        return
    if not (is_waiting and _only_waits(state, job)):
        restart(state, job)
    redrive_children(state, job)
    if operation.payload is not None:
        update(state, job, ops.Update([job.id], ops.Changes(payload=operation.payload)))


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


def _check_purge(state: State, job: Job, operation: ops.Purge) -> Refusal | None:
    if job.status == IN_PROGRESS and not operation.force:
        return Refusal("in_progress", f"job {job.id} is held by a consumer: cancel it instead")
    parent = None
    if operation.by_filter and job.origin and job.origin.is_kept:
        parent = state.jobs.get(job.origin.parent_id)
    if parent is not None and parent.status != CONCLUDED:
        return Refusal("needed_by_parent", f"job {parent.id} still needs the outcome of its child, job {job.id}")
    return None if operation.force else cleanups.check_purge(state, job, by_filter=operation.by_filter)


def _purge(state: State, job: Job, _: ops.Purge) -> None:
    transitions.purge(state, job)
    cancel_cleanup(state, job.cleanup.job_id, f"job {job.id} was purged")


_CHANGES: Final[dict[type, Callable[[State, Job, Any], Refusal | None]]] = {
    ops.AnswerStep: _answer,
    ops.Cancel: _cancel,
    ops.Redrive: _redrive,
    ops.Purge: _purge,
    ops.Update: update,
}
