"""What a consumer does with its leased job: conclude, fail, release, extend, report progress, and add new jobs.

The end of a lease is here, too. `handlers.settle` finds the job, and checks that the caller may access it.
"""

from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.handlers.defaults import take_defaults
from cqueue.server.core.handlers.parking import park
from cqueue.server.core.handlers.queue_settings import closes_circle
from cqueue.server.core.handlers.spawn import bring
from cqueue.server.core.handlers.steps import (
    begin_waits,
    store_answers_read,
    store_report,
    wanted_waits,
)
from cqueue.server.core.handlers.update import check_moved_memory
from cqueue.server.core.lifecycle import (
    eviction,
    job_output,
    margin,
    queue_limits,
    retries,
    shared_time,
    transitions,
    tries,
)
from cqueue.server.core.lifecycle.job_changes import expire_when_due
from cqueue.server.core.lifecycle.steps import steps_of, waits_of
from cqueue.server.core.memory.job_memory import (
    CHILD_BYTES,
    STEP_BYTES,
    add_log,
    forget_log,
    log_bytes,
    reserved,
    reserved_for_steps,
    shorten_errors,
    tail,
)
from cqueue.server.core.memory.repeated_errors import last_error, shorten_if_repeated
from cqueue.server.core.memory.shared_pages import keep_utf8
from cqueue.server.core.state.failing import tries_of
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import (
    CONCLUDED,
    DEAD,
    IN_PROGRESS,
    Backoff,
    Details,
    Event,
    Job,
    Tries,
    delay_ms,
)
from cqueue.server.core.types.operations import Reach
from cqueue.server.core.types.results import Done, Outcome, Refusal

_OfLease = ops.Conclusion | ops.FailedAttempt | ops.Held | ops.Extension | ops.EarlyEnd | ops.Report | ops.Spawning
"""The items that name one leased job each, in the operations of consumers."""
_BY_ITSELF: Final = frozenset(("dead_letter", "hold_back", "unblock"))
"""Events after the end of a lease that no client caused."""


def needs_of(state: State, job: Job, item: Any) -> eviction.Needs:
    """The memory for the result, steps, waits and next jobs in a report, beyond what is reserved for the job."""
    needs: dict[str, int] = {}
    if job.status == CONCLUDED:
        return needs
    if isinstance(item, ops.Spawning) and not item.step:
        link_bytes = state.rules.next_jobs_store_creator * CHILD_BYTES
        needs, item = eviction.needs_of(item.jobs, link_bytes), item.conclusion or item.held
    added_bytes = 0
    if isinstance(item, ops.Conclusion) and len(item.result or b"") > constants.SMALL_RESULT_BYTES_MAX:
        added_bytes = len(item.result or b"") - reserved(job)
    elif isinstance(item, ops.Report):
        added_bytes = _bytes_of_new_steps(job, item) - reserved_for_steps(job)
    elif isinstance(item, ops.Held):
        added_bytes = _bytes_of_new_waits(job, item) - reserved_for_steps(job)
    return {**needs, job.queue: needs.get(job.queue, 0) + added_bytes} if added_bytes > 0 else needs


def _bytes_of_new_steps(job: Job, report: ops.Report) -> int:
    stored = {(name, step.value) for name, step in steps_of(job).items()}
    errors = [(error.name, error.value) for error in report.step_errors or ()]
    total = 0
    for name, value in (*report.steps, *errors):
        if value and (name, value) not in stored:
            total += STEP_BYTES + len(name) + len(value)
    return total


def _bytes_of_new_waits(job: Job, held: ops.Held) -> int:
    running = {wait.names for wait in waits_of(job)}
    new_waits = [wait for wait in wanted_waits(held) if wait.names not in running]
    return sum([STEP_BYTES + len(name) for wait in new_waits for name in wait.names])


def refuse_and_fail(state: State, job: Job, why: str) -> Refusal:
    """Fail a held job for good, because its report can never be accepted. The refusal makes its consumer stop."""
    if job.status == IN_PROGRESS:
        _fail(state, job, ops.FailedAttempt(job.id, error=why, retryable=False))
    return Refusal("lease_lost", f"job {job.id} has failed, because {why}")


def check_lease(state: State, job: Job, item: _OfLease) -> Refusal | None:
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
    queue = lost_in(job)
    if queue is not None and not state.rules.late_conclude_undoes_failure:
        queue = job.queue if job.status != DEAD else None
    return queue in state.queues and state.queues[queue].settings.accept_late_conclude


def lost_in(job: Job) -> str | None:
    """The queue in which a job's last lease expired; None if it did not expire, or a client changed the job since."""
    changes = job.details.changes if job.details else ()
    event = next((change.event for change in reversed(changes) if change.event not in _BY_ITSELF), None)
    if event == "lose_last_lease" and job.details and job.status != DEAD:
        return job.details.dead_letter_source
    return job.queue if event in {"lose_lease", "lose_last_lease"} else None


def run_out(state: State, job: Job) -> None:
    """Handle a lease whose time is up: it expires, unless its holder still gets time to renew it after an outage."""
    if ends_ms := state.grace.prolong(job, state.now_ms):
        job.due_ms = state.due.move(job.id, job.due_ms, ends_ms)
    else:
        _expire_lease(state, job)


def _expire_lease(state: State, job: Job) -> None:
    """Handle an expired lease: cancel the job if requested, else requeue it, or let it die if no attempts are left."""
    if state.queues[job.queue].settings.fairness_by == "time":
        shared_time.charge_lost_lease(state, job)
    tries.fail_attempt(state, job, None)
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
    if not name or name == source.name or not _can_move(state, job, name):
        transitions.finish(state, job, event, error)
    else:
        transitions.dead_letter(state, job, event, error)


def _can_move(state: State, job: Job, name: str) -> bool:
    """Whether a failed job may move to the dead-letter queue `name`."""
    can_move = name in state.queues or len(state.queues) < constants.QUEUES_MAX
    must_stay = job.cleanup.failed_id or (job.cleanup.job_id and state.rules.undone_jobs_do_not_continue)
    can_move = can_move and not must_stay and not check_moved_memory(state, job, name, eviction.MARGIN)
    return can_move and not (state.rules.dead_letter_cycles_are_refused and closes_circle(state, job.queue, name))


def _conclude(state: State, job: Job, item: ops.Conclusion) -> None:
    if job.status == CONCLUDED:
        return
    if job.status != IN_PROGRESS and state.rules.late_conclude_undoes_failure:
        transitions.undo_failure(state, job, lost_in(job))
    if state.queues[job.queue].settings.fairness_by == "time" and job.status == IN_PROGRESS:
        shared_time.charge(state, job, item.run_ms)
    _correct_cost(state, job, item.used)
    if job.details is not None and job.status == IN_PROGRESS and _stores_last_run(job, job.details):
        tries.end_run(state, job, tries_of(job), item.run_ms)
    if not job.cancel_requested:
        if job.output_bytes:
            job_output.conclude(state, job)
        transitions.note_runs(state, [item])
    transitions.finish(state, job, "cancel" if job.cancel_requested else "conclude", result=item.result)


def _stores_last_run(job: Job, details: Details) -> bool:
    """Whether a conclusion adds to the job's record. A batch of conclusions does not, but it has no such jobs."""
    return bool(details.steps and details.changes) or job.cancel_requested


def _correct_cost(state: State, job: Job, used: int | None) -> None:
    """Apply the cost in a report that is about to end a lease. A lease that was lost keeps its charge."""
    if used is not None and job.status == IN_PROGRESS and state.rules.reports_correct_costs:
        queue_limits.correct(state, job, used)


def _fail(state: State, job: Job, item: ops.FailedAttempt) -> None:
    if state.queues[job.queue].settings.fairness_by == "time":
        shared_time.charge(state, job, item.run_ms)
    if item.used is not None:
        _correct_cost(state, job, item.used)
    tries.fail_attempt(state, job, item.run_ms)
    is_cancelled = job.cancel_requested
    counts_run = state.rules.reports_give_run_times and not is_cancelled
    if counts_run and item.run_ms is not None and state.statistics is not None:
        state.statistics.runs_ms[job.id] = item.run_ms
    may_shorten = item.error and state.rules.old_errors_are_shortened
    if may_shorten and job.details is not None and job.details.changes:
        _shorten_older_errors(state, job, job.details)
    if item.error and state.rules.errors_need_memory and not _has_memory_for_error(state, job, len(item.error)):
        item = replace(item, error=tail(item.error, constants.SHORT_ERROR_CHARS_MAX))
    if is_cancelled:
        transitions.finish(state, job, "cancel", item.error)
    elif not item.retryable or job.counted_attempts >= state.queues[job.queue].attempts_max(job):
        end_attempts(state, job, "give_up", item.error)
    else:
        _retry(state, job, item)


def _retry(state: State, job: Job, item: ops.FailedAttempt) -> None:
    if item.waits:
        _begin_waits_beside_retry(state, job, item.waits)
    wait_ms = retries.plan_retry(state, job, item.retry_in_ms, item.failures)
    transitions.requeue(state, job, "retry" if wait_ms else "retry_now", wait_ms, item.error)
    expire_when_due(state, job, job.due_ms)


def _begin_waits_beside_retry(state: State, job: Job, waits: tuple[ops.NewWait, ...]) -> None:
    """Start the clocks of these waits, but do not let the job sleep, because an answer must not end its backoff.

    A failure is never refused. Waits that do not fit into the job or its quota begin with a later report, if at all.
    """
    needs = needs_of(state, job, ops.Held(job.id, waits=waits))
    if eviction.check_quotas(state, needs, eviction.MARGIN) is None:
        begin_waits(state, job, waits)
        job.with_details().waits_for = ""


def _shorten_older_errors(state: State, job: Job, details: Details) -> None:
    """Shorten the stored errors of a job that is about to get a newer error."""
    account, whole = state.account_of(job), last_error(details)
    account.grow(size=shorten_errors(job))
    if whole and state.rules.repeated_errors_are_short:
        reserved_before = reserved(job)
        account.grow(size=shorten_if_repeated(details, whole))
        account.reserve(reserved(job) - reserved_before)
    keep_utf8(details.changes)  # a shortened error begins or ends with an ellipsis


def _has_memory_for_error(state: State, job: Job, error_bytes: int) -> bool:
    is_at_quota = state.accounts.quotas and eviction.check_quotas(state, {job.queue: error_bytes}, eviction.MARGIN)
    return not is_at_quota and eviction.evict_to_fit(state, error_bytes, only_concluded=True)


def _release(state: State, job: Job, item: ops.Held) -> Refusal | None:
    if item.is_unbegun and state.rules.unbegun_jobs_use_nothing:
        tries.end_run(state, job, tries_of(job), 0)
        transitions.undo_hand_out(state, job)
        return None
    waits = () if job.cancel_requested else wanted_waits(item)
    record = tries.with_waits(job, waits)
    wait_ms = begin_waits(state, job, waits) if waits else item.delay_ms
    if isinstance(wait_ms, Refusal):
        return wait_ms
    store_answers_read(state, job, item)
    _end_released_run(state, job, item, record)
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
    if item.parked:
        park(state, job, item)
    elif item.delay_ms and not waits and margin.was_refused(state, job):
        margin.wait_for_capacity(state, job, item.delay_ms)
    else:
        event: Event = "release_later" if wait_ms else "release"
        transitions.requeue(state, job, event, wait_ms, why, keeps_wait=is_throttled)
    expire_when_due(state, job, job.due_ms)
    job.attempt -= 1
    return None


def _end_released_run(state: State, job: Job, item: ops.Held, record: Tries) -> None:
    if state.queues[job.queue].settings.fairness_by == "time":
        shared_time.charge(state, job, item.run_ms)
    tries.end_run(state, job, record, item.run_ms)
    if wanted_waits(item) and state.rules.jobs_record_tries and state.statistics is not None:
        state.statistics.suspended(job, state.now_ms, item.run_ms, is_failing=record.is_failing)


def _back_off(job: Job, pause_ms: int) -> tuple[int, str | None]:
    """Count that a job was throttled. From the second time on, returns a wait beyond the pause, and its reason."""
    details, pause_ms = job.with_details(), min(pause_ms, constants.PAUSE_MS_MAX)
    details.throttles += 1
    if details.throttles == 1:
        return 0, None
    backoff = Backoff("exponential", pause_ms, constants.PAUSE_MS_MAX)
    return pause_ms + delay_ms(backoff, job.id, details.throttles), f"throttled {details.throttles} times in a row"


def spawn(state: State, job: Job, item: ops.Spawning, reach: Reach | None) -> Outcome:
    """Add the new jobs of a report, and then conclude or release the job if the report asks for that."""
    if not state.rules.jobs_spawn_jobs:
        return Refusal("not_upgraded", "the cluster is about to change to feature level 6: try again")
    ends_lease = item.conclusion is not None or item.held is not None
    adds_nothing = job.status == CONCLUDED or (job.cancel_requested and ends_lease)
    before, step = tries_of(job), steps_of(job).get(item.step)
    ids = [] if adds_nothing else bring(state, job, item, reach)
    if isinstance(ids, Refusal):
        return refuse_and_fail(state, job, ids.detail) if ids.code == "lease_lost" else ids
    job, refusal = state.jobs[job.id], None
    tries.note_steps(state, job, before, has_progress=steps_of(job).get(item.step) != step)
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
    if item.defaults is not None:
        take_defaults(state, job, item.defaults)
    store_answers_read(state, job, item)
    tries.note_open_steps(state, job, item)
    if item.used is not None and state.rules.progress_charges_costs:
        queue_limits.charge_overrun(state, job, item.used)
    if item.percent is not None:
        details.percent = item.percent
    if item.note is not None and not eviction.check_quotas(state, {job.queue: len(item.note)}, eviction.FULL):
        state.account_of(job).grow(size=len(item.note) - len(details.note or ""))
        details.note = item.note
        keep_utf8(item.note)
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
    """Add lines to the log of a job, or drop them if its quota or the cluster has no free memory."""
    added_bytes = log_bytes(lines)
    is_at_quota = eviction.check_quotas(state, {job.queue: added_bytes}, eviction.FULL) is not None
    if is_at_quota or (state.rules.memory_counts_labels_and_logs and not eviction.evict_to_fit(state, added_bytes)):
        forget_log(job, len(lines))
    else:
        add_log(job, lines, state.now_ms, state.account_of(job))
        eviction.trim_quotas(state, [job.queue], eviction.FULL)


HANDLERS: Final[dict[type, Callable[[State, Job, Any], Refusal | None]]] = {
    ops.Conclude: _conclude,
    ops.Fail: _fail,
    ops.Release: _release,
    ops.Extend: _extend,
    ops.EndLease: _end_lease,
    ops.Progress: _progress,
}
