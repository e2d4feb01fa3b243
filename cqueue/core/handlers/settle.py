"""Handles operations on jobs by id ("settling"), such as conclude, fail, release, cancel, redrive and purge.

Each job has its own outcome: a refusal for one does not affect the others.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby, islice
from typing import Any, Final

from msgspec.structs import replace

from cqueue.core.handlers.blocking import cancel_cleanup, cancelled_with, may_restart, redrive, restart
from cqueue.core.handlers.queries import out_of_reach
from cqueue.core.handlers.queue_settings import closes_circle
from cqueue.core.handlers.spawn import bring, with_fairness_key
from cqueue.core.handlers.steps import (
    begin_waits,
    check_answerable,
    check_repetition,
    check_step,
    forget_steps,
    is_repeated,
    redrive_children,
    store_answer,
    store_report,
    wanted_waits,
)
from cqueue.core.handlers.update import check_moved_memory, check_newest, update, wake
from cqueue.core.lifecycle import cleanups, eviction, job_output, queue_limits, transitions
from cqueue.core.lifecycle.expiry import as_answer
from cqueue.core.lifecycle.job_changes import expire_when_due
from cqueue.core.lifecycle.retention import resized
from cqueue.core.lifecycle.steps import steps_of
from cqueue.core.memory.job_memory import (
    STEP_BYTES,
    add_lease,
    add_log,
    forget_log,
    log_bytes,
    reserved,
    reserved_for_steps,
    shorten_errors,
    tail,
)
from cqueue.core.state.children import open_groups
from cqueue.core.state.state import State
from cqueue.core.structures.containers import follow_each_other
from cqueue.core.types import constants
from cqueue.core.types import operations as ops
from cqueue.core.types.jobs import (
    CANCELLED,
    CONCLUDED,
    DEAD,
    FINISHED,
    IN_PROGRESS,
    WAITING,
    Backoff,
    Event,
    Job,
    delay_ms,
)
from cqueue.core.types.operations import Reach, reaches
from cqueue.core.types.results import Done, Outcome, Refusal, Settled

_ById = ops.AnswerStep | ops.Cancel | ops.Redrive | ops.Purge | ops.Update
"""Operations whose items are ids."""
_OfLease = ops.Conclusion | ops.FailedAttempt | ops.Held | ops.Extension | ops.EarlyEnd | ops.Report | ops.Spawning
"""The items that name one leased job each, in the operations of consumers."""
_CONCLUDED: Final = Done(CONCLUDED)
_BY_ITSELF: Final = frozenset(("dead_letter", "hold_back", "unblock"))
"""Events after the end of a lease that no client caused."""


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
        items = operation.ids if isinstance(operation, _ById) else operation.jobs
        outcomes = [settle_one(state, operation, item, reach) for item in items]
        if isinstance(operation, ops.Cancel) and state.rules.cancel_counts_dependents:
            outcomes = _with_dependents(state, operation.ids, outcomes)
    job = None
    if len(outcomes) == 1 and isinstance(outcomes[0], Done) and not getattr(operation, "omits_job", False):
        job_id = _id(items[0])
        job = state.jobs.get(job_id)
        state.shown.add(job_id)
    return Settled(outcomes, job and as_answer(state, job))


def _redrive_all(state: State, operation: ops.Redrive, reach: Reach | None) -> list[Outcome]:
    """Redrive jobs in the order of their ids, so that a job redriven with its parents waits for them again."""
    positions = sorted(range(len(operation.ids)), key=operation.ids.__getitem__)
    outcomes = {position: settle_one(state, operation, operation.ids[position], reach) for position in positions}
    return [_with_skipped(state, operation.ids[position], outcome) for position, outcome in sorted(outcomes.items())]


def _with_skipped(state: State, job_id: int, outcome: Outcome) -> Outcome:
    """Add to the outcome of a redrive how many failed children do not run again, because of their clean-ups."""
    job = state.jobs.get(job_id)
    if job is None or not job.has_steps or isinstance(outcome, Refusal):
        return outcome
    return replace(outcome, skipped=cleanups.skipped_children(state, job))


def _with_dependents(state: State, ids: list[int], outcomes: list[Outcome]) -> list[Outcome]:
    """Add to the outcomes of a cancel how many other jobs it cancels."""
    counted = set(ids)
    return [
        replace(outcome, dependents=cancelled_with(state, job_id, counted))
        if isinstance(outcome, Done) and outcome.status == CANCELLED
        else outcome
        for job_id, outcome in zip(ids, outcomes, strict=True)
    ]


def reaches_all(state: State, reach: Reach, operation: ops.Conclude) -> bool:
    """Whether the caller may access the queues of all stored jobs of `operation`, by the patterns in `reach`."""
    jobs = state.jobs.find([item.id for item in operation.jobs])
    return all(job is None or reaches(reach, job.queue) for job in jobs)


def _id(item: Any) -> int:
    job_id: int = item if isinstance(item, int) else item.id
    return job_id


def settle_one(state: State, operation: ops.PerJob, item: Any, reach: Reach | None) -> Outcome:
    """Apply `operation` to one job. `item` is the job's id, or the element of `operation.jobs` that names the job."""
    job_id = _id(item)
    job = state.jobs.get(job_id)
    if job is None:
        left = state.uniques.left_by(job_id) if isinstance(operation, ops.Purge) else []
        freed = [taken for taken in left if reaches(reach, taken.queue)]
        for taken in freed:
            state.uniques.free(taken)
        return _CONCLUDED if freed else state.missing(job_id)
    if reach is not None and not _is_accessible(state, operation, job, item, reach):
        return out_of_reach(job_id)
    job = _current(state, state.jobs[job_id])
    refusal = None if isinstance(item, int) else _check_lease(state, job, item)
    if refusal is None and cleanups.continues_undone_job(state, job, item):
        return _refuse_and_fail(
            state, job, f"the job must not continue: the clean-up job {job.cleanup.job_id} undoes its work"
        )
    if type(item) is ops.Spawning and job.fairness_key and state.rules.new_jobs_inherit_fairness_key:
        item = replace(item, jobs=[with_fairness_key(new, job.fairness_key) for new in item.jobs])
    needs = _needs_of(job, item) if state.accounts.quotas and refusal is None else None
    if needs and (refusal := eviction.check_quotas(state, needs, eviction.MARGIN)):
        why = f"its result, steps or next jobs do not fit: {refusal.detail}, and so is its margin"
        return _refuse_and_fail(state, job, why)
    if isinstance(item, ops.Spawning):
        outcome = refusal or _spawn(state, job, item, reach)
    else:
        repeated = 0
        if type(operation) is ops.AnswerStep and state.rules.repeated_answers_are_reported:
            repeated = int(is_repeated(state, job, operation))
        refusal = refusal or _HANDLERS[type(operation)](state, job, operation if isinstance(item, int) else item)
        outcome = refusal or Done(job.status, job.status == IN_PROGRESS and job.cancel_requested, repeated=repeated)
    if needs and isinstance(outcome, Done):
        eviction.trim_quotas(state, needs, eviction.MARGIN)
    return outcome


def _needs_of(job: Job, item: Any) -> eviction.Needs:
    """The memory for the result, steps, waits and next jobs in a report, beyond what is reserved for the job."""
    needs: dict[str, int] = {}
    if job.status == CONCLUDED:
        return needs
    if isinstance(item, ops.Spawning) and not item.step:
        needs, item = eviction.needs_of(item.jobs), item.conclusion or item.held
    added_bytes = 0
    if isinstance(item, ops.Conclusion) and len(item.result or b"") > constants.SMALL_RESULT_BYTES_MAX:
        added_bytes = len(item.result or b"") - reserved(job)
    elif isinstance(item, ops.Report):
        stored = {(name, step.value) for name, step in steps_of(job).items()}
        steps = [*item.steps, *((error.name, error.value) for error in item.step_errors or ())]
        sizes = [STEP_BYTES + len(name) + len(value) for name, value in steps if value and (name, value) not in stored]
        added_bytes = sum(sizes) - reserved_for_steps(job)
    elif isinstance(item, ops.Held):
        running = {wait.names for wait in (job.details.waits if job.details else ())}
        names = [name for wait in wanted_waits(item) if wait.names not in running for name in wait.names]
        added_bytes = sum([STEP_BYTES + len(name) for name in names]) - reserved_for_steps(job)
    return {**needs, job.queue: needs.get(job.queue, 0) + added_bytes} if added_bytes > 0 else needs


def _refuse_and_fail(state: State, job: Job, why: str) -> Refusal:
    """Fail a held job for good, because its report can never be accepted. The refusal makes its consumer stop."""
    if job.status == IN_PROGRESS:
        _fail(state, job, ops.FailedAttempt(job.id, error=why, retryable=False))
    return Refusal("lease_lost", f"job {job.id} has failed, because {why}")


def _is_accessible(state: State, operation: ops.PerJob, job: Job, item: Any, reach: Reach) -> bool:
    # A lease that has run out can move the job to a dead-letter queue that the caller may not access.
    if reaches(reach, job.queue) and reaches(reach, (job := _current(state, job)).queue):
        returns = isinstance(operation, ops.Redrive) and _returns_to_source(state, job)
        return not returns or reaches(reach, job.with_details().dead_letter_source)
    concludes_last_lease = isinstance(item, ops.Conclusion) and item.lease_token == job.lease_token
    if not (concludes_last_lease and state.rules.late_conclude_undoes_failure):
        return False
    if job.status == IN_PROGRESS and state.rules.dead_letter_lease_needs_access:
        return False  # the lease is one of the dead-letter queue
    lost_in = _lost_in(state.jobs[job.id])
    return lost_in is not None and reaches(reach, lost_in)


def _current(state: State, job: Job) -> Job:
    """The job to modify, after handling a lease that has already run out."""
    if job.lease_token >= state.entry_token or state.shown:
        job = state.writable(job)
    if job.status == IN_PROGRESS and job.due_ms <= state.now_ms:
        # The timers processed per entry are limited, so that a lease may have run out without having been handled.
        run_out(state, job)
    return job


def _check_lease(state: State, job: Job, item: _OfLease) -> Refusal | None:
    """Refuse an item unless it has the current lease token, or none and the queue of the job requires none.

    The job must be IN_PROGRESS; for a `Conclusion` it may already be CONCLUDED, or have lost its lease in a queue that
    accepts that. A conclusion that brings new jobs can be repeated, but never be late.
    """
    token = item.lease_token
    if token is None:
        if state.queues[job.queue].settings.require_lease_token:
            return Refusal("token_required", f"the queue {job.queue} wants the lease token of job {job.id}")
    elif token != job.lease_token:
        return Refusal("lease_lost", f"lease token {token} of job {job.id} is no longer current")
    if job.status == IN_PROGRESS or (isinstance(item, ops.Conclusion) and _may_conclude(state, job, token)):
        return None
    if job.status == CONCLUDED and isinstance(item, ops.Spawning) and item.conclusion is not None:
        return None
    if token is not None:
        return Refusal("lease_lost", f"the lease of job {job.id} is over: it is {job.status}")
    # Receipts of idempotency keys store this text, which must be the same on nodes of all versions.
    return Refusal("not_in_progress", f"job {job.id} is {job.status}: nobody holds it")


def _may_conclude(state: State, job: Job, token: int | None) -> bool:
    """Whether a job whose lease is over can be concluded: again, or late if its queue accepts that.

    A job that has a clean-up has failed for good.
    """
    if job.status == CONCLUDED or token is None or job.cleanup.job_id:
        return job.status == CONCLUDED
    lost_in = _lost_in(job)
    if lost_in is not None and not state.rules.late_conclude_undoes_failure:
        lost_in = job.queue if job.status != DEAD else None
    return lost_in in state.queues and state.queues[lost_in].settings.accept_late_conclude


def _lost_in(job: Job) -> str | None:
    """The queue in which a job's last lease expired; None if it did not expire, or a client changed the job since."""
    changes = job.details.changes if job.details else ()
    event = next((change.event for change in reversed(changes) if change.event not in _BY_ITSELF), None)
    if event == "lose_last_lease" and job.details and job.status != DEAD:
        return job.details.dead_letter_source
    return job.queue if event in {"lose_lease", "lose_last_lease"} else None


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
    if not items or not all(are_plain):
        return None
    transitions.conclude_all(state, jobs, items)
    left = iter(jobs)
    results: list[Settled] = []
    for operation in operations:
        own = list(islice(left, len(operation.jobs)))
        state.shown.update([job.id for job in own] if len(own) == 1 else ())
        results.append(Settled([_CONCLUDED] * len(own), own[0] if len(own) == 1 else None))
    return results


def _find_plain(state: State, items: list[ops.Conclusion]) -> tuple[list[Job], list[bool]]:
    """The jobs (None if not stored), and for each whether it can be concluded in a batch."""
    ids = [item.id for item in items]
    are_distinct = follow_each_other(ids)
    jobs = state.jobs.find_run(ids) if are_distinct else state.jobs.find(ids)
    if state.shown or not (are_distinct or len(set(ids)) == len(ids)):
        return jobs, [False] * len(ids)  # type: ignore[return-value]
    if state.accounts.quotas and _has_large_result_under_quota(state, items, jobs):
        return jobs, [False] * len(ids)  # type: ignore[return-value]
    now_ms, entry_token = state.now_ms, state.entry_token
    # Only leased and SCHEDULED jobs are due, and SCHEDULED ones have details. Results of this entry refer to the jobs
    # that it handed out.
    return jobs, [  # type: ignore[return-value]
        job is not None
        and item.lease_token == job.lease_token < entry_token
        and job.due_ms > now_ms
        and job.details is None
        and item.used is None
        for item, job in zip(items, jobs, strict=True)
    ]


def _has_large_result_under_quota(state: State, items: list[ops.Conclusion], jobs: list[Job | None]) -> bool:
    """Whether one of the results may reach a quota, and so has to be checked by itself."""
    most_bytes = constants.SMALL_RESULT_BYTES_MAX
    if not [item for item in items if item.result is not None and len(item.result) > most_bytes]:
        return False
    added_bytes = sum([len(item.result or b"") for item in items])
    return not eviction.has_space(state, {job.queue for job in jobs if job is not None}, added_bytes)


def run_out(state: State, job: Job) -> None:
    """Handle a lease whose time is up: it expires, unless its holder still gets time to renew it after an outage."""
    if ends_ms := state.grace.prolong(job, state.now_ms):
        job.due_ms = state.due.move(job.id, job.due_ms, ends_ms)
    else:
        _expire_lease(state, job)


def _expire_lease(state: State, job: Job) -> None:
    """Handle an expired lease: cancel the job if requested, else requeue it, or let it die if no attempts are left."""
    if job.cancel_requested:
        transitions.finish(state, job, "cancel")
    elif job.counted_attempts >= state.queues[job.queue].attempts_max(job):
        end_attempts(state, job, "lose_last_lease")
    else:
        transitions.requeue(state, job, "lose_lease")


def end_attempts(state: State, job: Job, event: Event, error: str | None = None) -> None:
    """Make a leased job DEAD, or move it to the dead-letter queue of its queue, if that can be created.

    Of the limits of the dead-letter queue, only the margin of another quota keeps the job out. For its dependents, the
    job has failed either way. A clean-up never moves, because it could expire in the other queue. A dead letter with a
    clean-up never moves, because a redrive would then cancel the clean-up without running the job's work again.
    """
    source = state.queues[job.queue]
    name = source.settings.dead_letter_queue
    can_move = name in state.queues or len(state.queues) < constants.QUEUES_MAX
    must_stay = job.cleanup.failed_id or (job.cleanup.job_id and state.rules.undone_jobs_do_not_continue)
    can_move = can_move and not must_stay and not check_moved_memory(state, job, name, eviction.MARGIN)
    is_cycle = name and state.rules.dead_letter_cycles_are_refused and closes_circle(state, source.name, name)
    if name in {"", source.name} or not can_move or is_cycle:
        transitions.finish(state, job, event, error)
    else:
        transitions.dead_letter(state, job, event, error)


def _conclude(state: State, job: Job, item: ops.Conclusion) -> None:
    if job.status == CONCLUDED:
        return
    if job.status != IN_PROGRESS and state.rules.late_conclude_undoes_failure:
        transitions.undo_failure(state, job, _lost_in(job))
    _correct_cost(state, job, item.used)
    if not job.cancel_requested:
        if job.output_bytes:
            job_output.conclude(state, job)
        transitions.note_runs(state, [item])
    transitions.finish(state, job, "cancel" if job.cancel_requested else "conclude", result=item.result)


def _correct_cost(state: State, job: Job, used: int | None) -> None:
    """Apply the cost in a report that is about to end a lease. A lease that was lost keeps its charge."""
    if used is not None and job.status == IN_PROGRESS and state.rules.reports_correct_costs:
        queue_limits.correct(state, job, used)


def _fail(state: State, job: Job, item: ops.FailedAttempt) -> None:
    _correct_cost(state, job, item.used)
    counts_run = state.rules.reports_give_run_times and not job.cancel_requested
    if counts_run and item.run_ms is not None and state.statistics is not None:
        state.statistics.runs_ms[job.id] = item.run_ms
    if item.error and state.rules.old_errors_are_shortened:
        state.account_of(job).grow(size=shorten_errors(job))
    if item.error and state.rules.errors_need_memory and not _has_room_for_error(state, job, len(item.error)):
        item = replace(item, error=tail(item.error, constants.SHORT_ERROR_CHARS_MAX))
    if job.cancel_requested:
        transitions.finish(state, job, "cancel", item.error)
    elif not item.retryable or job.counted_attempts >= state.queues[job.queue].attempts_max(job):
        end_attempts(state, job, "give_up", item.error)
    else:
        wait_ms = item.retry_in_ms
        if wait_ms is None:
            backoff = (job.details and job.details.backoff) or state.queues[job.queue].settings.backoff
            wait_ms = delay_ms(backoff, job.id, job.counted_attempts)
        transitions.requeue(state, job, "retry" if wait_ms else "retry_now", wait_ms, item.error)
        expire_when_due(state, job, job.due_ms)


def _has_room_for_error(state: State, job: Job, error_bytes: int) -> bool:
    is_at_quota = eviction.check_quotas(state, {job.queue: error_bytes}, eviction.MARGIN) is not None
    return not is_at_quota and eviction.make_room(state, error_bytes, only_concluded=True)


def _release(state: State, job: Job, item: ops.Held) -> Refusal | None:
    if item.is_unbegun and state.rules.unbegun_jobs_use_nothing:
        transitions.undo_hand_out(state, job)
        return None
    waits = () if job.cancel_requested else wanted_waits(item)
    wait_ms = begin_waits(state, job, waits) if waits else item.delay_ms
    if isinstance(wait_ms, Refusal):
        return wait_ms
    is_throttled = item.pause_ms > 0 and state.rules.throttling_pauses_limits
    _correct_cost(state, job, (item.used or 0) if is_throttled else item.used)
    if is_throttled:
        queue_limits.pause(state, job, item.pause_ms, pauses_queue=item.pauses_queue)
    if job.cancel_requested:
        transitions.finish(state, job, "cancel")
        return None
    why = None
    if is_throttled and state.rules.throttled_jobs_back_off:
        wait_ms, why = _back_off(job, item.pause_ms)
    transitions.requeue(state, job, "release_later" if wait_ms else "release", wait_ms, why, keeps_wait=is_throttled)
    expire_when_due(state, job, job.due_ms)
    job.attempt -= 1
    return None


def _back_off(job: Job, pause_ms: int) -> tuple[int, str | None]:
    """Count that a job was throttled. From the second time on, returns a wait beyond the pause, and its reason."""
    details, pause_ms = job.with_details(), min(pause_ms, constants.PAUSE_MS_MAX)
    details.throttles += 1
    if details.throttles == 1:
        return 0, None
    backoff = Backoff("exponential", pause_ms, constants.PAUSE_MS_MAX)
    return pause_ms + delay_ms(backoff, job.id, details.throttles), f"throttled {details.throttles} times in a row"


def _spawn(state: State, job: Job, item: ops.Spawning, reach: Reach | None) -> Outcome:
    if not state.rules.jobs_spawn_jobs:
        return Refusal("not_upgraded", "the cluster is about to change to feature level 6: try again")
    ends_lease = item.conclusion is not None or item.held is not None
    adds_nothing = job.status == CONCLUDED or (job.cancel_requested and ends_lease)
    ids = [] if adds_nothing else bring(state, job, item, reach)
    if isinstance(ids, Refusal):
        return _refuse_and_fail(state, job, ids.detail) if ids.code == "lease_lost" else ids
    job, refusal = state.jobs[job.id], None
    if item.conclusion is not None:
        _conclude(state, job, item.conclusion)
    elif item.held is not None:
        refusal = _release(state, job, item.held)  # only if the children were added before
    return refusal or Done(job.status, job.status == IN_PROGRESS and job.cancel_requested, enqueued=tuple(ids))


def _extend(state: State, job: Job, item: ops.Extension) -> None:
    # Counted from now, not from the old deadline: otherwise a consumer could accumulate lease time.
    due_ms = state.now_ms + (item.lease_ms or state.queues[job.queue].lease_ms(job))
    job.due_ms = state.due.move(job.id, job.due_ms, due_ms)
    if state.rules.grace_follows_last_extension:
        state.grace.allowed_ms[job.id] = due_ms - state.now_ms, 0
    state.emit("extend", [job])
    if state.statistics is not None:
        state.statistics.is_alive(job, state.now_ms)


def _end_lease(state: State, job: Job, item: ops.EarlyEnd) -> None:
    if item.in_ms:
        _extend(state, job, ops.Extension(job.id, lease_ms=min(item.in_ms, job.due_ms - state.now_ms)))
    else:
        _expire_lease(state, job)


def _progress(state: State, job: Job, item: ops.Report) -> Refusal | None:
    if (item.steps or item.step_errors) and (refusal := store_report(state, job, item)):
        return refusal
    details = job.with_details()
    details.progress_ms = state.now_ms
    if item.used is not None and state.rules.progress_charges_costs:
        queue_limits.charge_overrun(state, job, item.used)
    if item.percent is not None:
        details.percent = item.percent
    if item.note is not None and not eviction.check_quotas(state, {job.queue: len(item.note)}, eviction.FULL):
        state.account_of(job).grow(size=len(item.note) - len(details.note or ""))
        details.note = item.note
    if item.log:
        _log(state, job, item.log)
    if state.rules.jobs_have_output:
        job_output.write(state, job, item)
    if not item.is_only_output:  # Several reports a second from each job would push all other events out.
        state.emit("progress", [job])
    if state.statistics is not None:
        state.statistics.is_alive(job, state.now_ms)
    return None


def _log(state: State, job: Job, lines: tuple[str, ...]) -> None:
    """Add lines to the log of a job, or drop them if its quota or the cluster has no room."""
    added_bytes = log_bytes(lines)
    is_at_quota = eviction.check_quotas(state, {job.queue: added_bytes}, eviction.FULL) is not None
    if is_at_quota or (state.rules.memory_counts_labels_and_logs and not eviction.make_room(state, added_bytes)):
        forget_log(job, len(lines))
    else:
        add_log(job, lines, state.now_ms, state.account_of(job))
        eviction.trim_quotas(state, [job.queue], eviction.FULL)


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
    is_woken = may_go_on and bool(details.waits_for) and job.status in WAITING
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
    if _returns_to_source(state, job):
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


def _returns_to_source(state: State, job: Job) -> bool:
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


_HANDLERS: Final[dict[type, Callable[[State, Job, Any], Refusal | None]]] = {
    ops.AnswerStep: _answer,
    ops.Conclude: _conclude,
    ops.Fail: _fail,
    ops.Release: _release,
    ops.Extend: _extend,
    ops.EndLease: _end_lease,
    ops.Progress: _progress,
    ops.Cancel: _cancel,
    ops.Redrive: _redrive,
    ops.Purge: _purge,
    ops.Update: update,
}
