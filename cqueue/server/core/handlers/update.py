"""Changes the options of waiting jobs, by an update or a debouncing enqueue, and moves jobs to other queues."""

from typing import Any, Final

from msgspec.structs import replace

from cqueue.server.core.handlers import at_once
from cqueue.server.core.handlers.blocking import unblock, withdraw_cleanup
from cqueue.server.core.handlers.steps import (
    awaited_retries,
    check_step,
    end_waits_of_dead_letter,
    forget_steps,
    move_wait,
    redrive_children,
)
from cqueue.server.core.lifecycle import cleanups, eviction, expiry, retries
from cqueue.server.core.lifecycle.job_changes import (
    effect_of,
    expire_by_old_rules,
    expire_when_due,
    options_of,
    renew,
    wait_max_ms,
)
from cqueue.server.core.lifecycle.repairs import excuse_steps, note_new_call
from cqueue.server.core.lifecycle.retention import check_capacity
from cqueue.server.core.lifecycle.transitions import (
    add_delay,
    change_queue,
    drop_timer,
    join_waitlist,
    requeue,
    unindexed,
)
from cqueue.server.core.memory.job_memory import is_backing_off, memory_of, reserved
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import (
    BLOCKED,
    FINISHED,
    IN_PROGRESS,
    NEVER,
    SCHEDULED,
    ChangeEvent,
    Details,
    Job,
    Options,
)
from cqueue.server.core.types.operations import Changes, NewJob, Update
from cqueue.server.core.types.results import Refusal

_FIELDS: Final = ("payload", "priority", "tags", "backoff", "max_attempts", "lease_ms")
"""The fields of `Changes` that are copied to the job's field of the same name."""


def check_update(state: State, job: Job, operation: Update, *, force: bool = False) -> Refusal | None:
    """Refuse an update that the job cannot take. A move to another queue must pass that queue's limits on new jobs.

    force: a dead letter may leave its queue even if its clean-up has begun.
    """
    changes, name = operation.changes, operation.changes.queue or job.queue
    if operation.must_exist and name not in state.queues:
        return Refusal("queue_not_found", f"there is no queue {name}")
    if job.status == IN_PROGRESS:
        return Refusal("in_progress", f"job {job.id} is held by a consumer")
    if job.status in FINISHED:
        return Refusal("already_finished", f"job {job.id} is {job.status}")
    if _stays_asleep(job, operation):
        return Refusal("asleep", f"job {job.id} sleeps, or waits for an answer")
    refusal = None
    source = state.queues[job.queue].settings if "max_attempts" in changes.of_queue else changes
    attempts_max = source.max_attempts or constants.ATTEMPTS_MAX_MAX + 1
    if name != job.queue:
        refusal = cleanups.check_move(state, job, name, force=force) if job.is_dead_letter else None
        refusal = refusal or _check_move(state, job, name)
    elif attempts_max <= job.counted_attempts:
        refusal = Refusal("attempts_used", f"job {job.id} has had {job.counted_attempts} attempts already")
    else:
        refusal = cleanups.check_rewind(state, job, loses_steps=bool(changes.from_step))
    refusal = cleanups.check_expiry(job, changes) or refusal
    return refusal or check_step(state, job, changes.from_step) or check_growth(state, job, changes)


def _stays_asleep(job: Job, operation: Update) -> bool:
    """Whether a job sleeps, and the update may end none of its waits."""
    is_asleep = job.details is not None and bool(job.details.waits_for)
    return is_asleep and operation.which_wait == "" and not _retries_to_end(job, operation)


def _retries_to_end(job: Job, operation: Update) -> list[str]:
    return awaited_retries(job) if operation.ends_retries and operation.changes.delay_ms == 0 else []


def update(state: State, job: Job, operation: Update) -> None:
    """Apply an update that `check_update` has accepted."""
    changes, name = operation.changes, operation.changes.queue or job.queue
    may_grow = _may_grow(job, changes)
    for step in _retries_to_end(job, operation):
        move_wait(job, step, state.now_ms)
    if name == job.queue:
        _change(state, job, changes, operation.which_wait)
    else:
        _move(state, job, changes, operation.which_wait, name)
        eviction.trim_quotas(state, [name])
    if may_grow:
        eviction.trim(state, [name])


def _move(state: State, job: Job, changes: Changes, which_wait: str | None, name: str) -> None:
    """Change a job, and move it to the queue `name`."""
    takes_expiry = not state.rules.moves_keep_own_values and name in state.default_times
    if takes_expiry and changes.expires_in_ms is None and not wait_max_ms(job):
        changes = replace(changes, expires_in_ms=state.default_times[name][1] or None)
    if job.is_dead_letter and state.rules.move_back_ends_waits:
        if job.with_details().waits_for and changes.delay_ms is None and changes.run_at_ms is None:
            changes = replace(changes, delay_ms=0)
        end_waits_of_dead_letter(state, job)
    was_dead_letter = job.is_dead_letter
    change_queue(state, job, name)
    _change(state, job, changes, which_wait)
    if was_dead_letter:
        at_once.hold_back_returned(state, job)
        redrive_children(state, job)
        withdraw_cleanup(state, job)
    join_waitlist(state, job)
    if job.status == BLOCKED:
        unblock(state, job)  # only its old queue may have held it back


def wake(state: State, job: Job) -> None:
    """End the sleep of a waiting job that has got its answer, or whose children have ended."""
    _set(state, job, {}, state.now_ms, None, event="answer" if state.rules.answers_are_in_history else "update")


def _check_move(state: State, job: Job, name: str) -> Refusal | None:
    unique = job.details and job.details.unique
    holder = state.uniques.holder(name, unique.key, state.now_ms) if unique else None
    refusal = check_capacity(state, [NewJob(job.type, b"", name)], 0, job, ignores_depth=job.origin is not None)
    refusal = refusal or check_moved_memory(state, job, name, eviction.NEW_WORK)
    refusal = refusal or (eviction.check_redrive(state, job) if job.is_dead_letter else None)
    if refusal is None and holder is not None and holder != job.id:
        return Refusal("unique_key_taken", f"job {holder} of the queue {name} has the unique key of job {job.id}")
    if refusal is None and job.details and name == job.details.dead_letter_source:
        return check_newest(state, job)
    return refusal


def check_moved_memory(state: State, job: Job, name: str, share: eviction.Share) -> Refusal | None:
    """Refuse to move a job into the queue `name` if that would fill more than `share` of another quota."""
    if not state.accounts.quotas:
        return None
    return eviction.check_quotas(state, {name: memory_of([job]) + reserved(job)}, share, job.queue)


def check_newest(state: State, job: Job) -> Refusal | None:
    """Refuse to start a dead debounced job again if a newer job with its key has died, too."""
    newer = state.dead_debounced.newer_than(job)
    if newer is None:
        return None
    return Refusal("unique_key_taken", f"job {newer} has the key of job {job.id}, is newer, and has died, too")


def _may_grow(job: Job, changes: Changes) -> bool:
    has_longer_payload = len(changes.payload or b"") > len(job.payload)
    return has_longer_payload or bool(changes.tags or changes.expires_in_ms)


def check_growth(state: State, job: Job, changes: Changes) -> Refusal | None:
    """Refuse changes that make a job larger if there is no memory for them."""
    if not _may_grow(job, changes):
        return None
    options = Options(tags=changes.tags, expires_in_ms=changes.expires_in_ms or 0)
    new = NewJob(job.type, changes.payload or b"", changes.queue or job.queue, options)
    return eviction.check_memory(state, [new], has_options=True)


def _change(state: State, job: Job, changes: Changes, which_wait: str | None) -> None:
    """Give a waiting job the options that `changes` names. which_wait: see `Update`."""
    given: dict[str, Any] = {name: value for name in _FIELDS if (value := getattr(changes, name)) is not None}
    given |= {name: None if name == "backoff" else 0 for name in _FIELDS if name in changes.of_queue}
    expires_in_ms = 0 if "expires_in_ms" in changes.of_queue else changes.expires_in_ms
    if state.rules.jobs_follow_queue_settings and changes.expires_in_ms == 0:
        expires_in_ms = NEVER
    run_at_ms = None
    if changes.delay_ms is not None or changes.run_at_ms is not None:
        run_at_ms = max(state.now_ms + (changes.delay_ms or 0), changes.run_at_ms or 0)
    elif job.parking is not None:
        run_at_ms = state.now_ms
    details = job.with_details()
    if changes.from_step:
        if details.waits_for and run_at_ms is None:
            run_at_ms = state.now_ms
        forget_steps(state, job, changes.from_step, drop_answers=changes.drop_answers)
        if state.rules.rewind_redrives_children:
            redrive_children(state, job)
    if changes.payload is not None:
        _note_new_payload(state, job, changes.payload)
    if run_at_ms is not None:
        run_at_ms = max(move_wait(job, which_wait, run_at_ms), state.now_ms)
    if details.own is not None and not state.rules.jobs_follow_queue_settings:
        own = {"max_attempts": changes.max_attempts, "expires_in_ms": changes.expires_in_ms}
        details.own = replace(details.own, **{name: value for name, value in own.items() if value is not None})
    _set(state, job, given, run_at_ms, expires_in_ms)


def _note_new_payload(state: State, job: Job, payload: bytes) -> None:
    """Record what a replaced payload means for the replay of a job, and for that of its parent."""
    details = job.with_details()
    if payload != job.payload:
        excuse_steps(state, job)
    if details.origin is not None and state.rules.updated_children_are_marked:
        details.origin = replace(details.origin, is_updated=True)


def debounce(state: State, job: Job, new: Job, debounce_ms: int) -> None:
    """Give the waiting `job` the options of `new`, which is not enqueued because `job` holds its unique key.

    debounce_ms: the delay of `job` ends at most this long after its creation; 0 sets no limit.
    """
    replaced, queue = effect_of("debounce", state.rules).of_request, state.queues[job.queue]
    given = options_of(new, replaced)
    if job.cleanup.job_id:
        del given["cleanup"]  # a dead letter keeps the clean-up that it already has
    run_at_ms = new.due_ms or state.now_ms
    if debounce_ms:
        run_at_ms = max(min(run_at_ms, job.created_ms + debounce_ms), state.now_ms)
    has_failed = is_backing_off(job) if state.rules.debounce_keeps_backoff else job.attempt > 0
    gives_way = retries.gives_way(job)
    if has_failed and not gives_way:
        run_at_ms = max(run_at_ms, job.due_ms)
    queue.count(job.status, job.type, -1)
    queue.count(job.status, given.get("type", job.type), 1)
    if state.statistics is not None and state.rules.statistics_know_debounced_type:
        state.statistics.enqueued(job.queue, new.type, 0)  # the history has a depth only for types that it knows
    job.with_details().own = None
    with expiry.left(state, job):
        renew(state, job, "debounce")
    note_new_call(state, job)
    expires_in_ms = new.with_details().expires_in_ms if state.rules.jobs_follow_queue_settings else wait_max_ms(new)
    _set(state, job, given, run_at_ms, expires_in_ms if "expires_in_seconds" in replaced else None)
    if gives_way:
        job.with_details().retry_ms = job.due_ms  # for the next debounce


def _postpones(state: State, details: Details, run_at_ms: int) -> bool:
    """Whether a new ready time is a delay that the job stores. For a sleeping job, it only moves the wait."""
    return run_at_ms > state.now_ms and not details.waits_for and state.rules.updated_delay_is_stored


def _set(
    state: State,
    job: Job,
    given: dict[str, Any],
    run_at_ms: int | None,
    expires_in_ms: int | None,
    *,
    event: ChangeEvent = "update",
) -> None:
    """Set the `given` options of a waiting job, its ready time and its expiry. A time that is None stays unchanged."""
    group_keys = given.get("group_keys", job.group_keys)
    keeps_turn = (group_keys.fairness if group_keys else "") == job.fairness_key
    with unindexed(state, job, is_ready="priority" in given or "tags" in given, keeps_turn=keeps_turn) as details:
        for name, value in given.items():
            setattr(job if name in Job.__struct_fields__ else details, name, value)
        details.tags = details.tags or None
        if run_at_ms is not None and job.status == BLOCKED:
            details.run_at_ms = run_at_ms if run_at_ms > state.now_ms else 0
        elif run_at_ms is not None and details.run_at_ms:
            # Never 0 here: the history shows that the job was enqueued with a delay.
            details.run_at_ms = run_at_ms
        elif run_at_ms and _postpones(state, details, run_at_ms):
            details.run_at_ms, details.is_postponed = run_at_ms, True  # so that a redrive keeps the delay
    if expires_in_ms is not None and state.rules.jobs_follow_queue_settings:
        expiry.expire_in(state, job, expires_in_ms)
    elif expires_in_ms is not None:
        expire_by_old_rules(state, job, expires_in_ms, run_at_ms)
    elif run_at_ms is not None:
        expire_when_due(state, job, run_at_ms)
    if run_at_ms is not None and details.retry_ms > 0:
        details.retry_ms = 0
    state.record(job, event)
    if run_at_ms is not None and job.status != BLOCKED:
        _reschedule(state, job, run_at_ms)


def _reschedule(state: State, job: Job, run_at_ms: int) -> None:
    """Make a job that is not BLOCKED ready at `run_at_ms`, or now if that time has passed."""
    wait_ms = run_at_ms - state.now_ms
    if job.status == SCHEDULED and wait_ms > 0:
        drop_timer(state, job)
        add_delay(state, job, run_at_ms)
    elif job.status == SCHEDULED:
        requeue(state, job, "become_due")
    elif wait_ms > 0:
        requeue(state, job, "delay", wait_ms)
