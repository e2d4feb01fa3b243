"""Handles operations on queues, shared limits and quotas, and sets the limits of the cluster."""

from msgspec.structs import replace

from cqueue.server.core.handlers.queries import find_limit, limit_state, queue_state
from cqueue.server.core.lifecycle import eviction, expiry, rollouts
from cqueue.server.core.lifecycle.finished_lists import rebuild_if_damaged
from cqueue.server.core.lifecycle.queue_limits import change_limit, plan_refill, update_key, update_limit
from cqueue.server.core.lifecycle.retention import check_queues, delete_job, delete_queue, plan_check
from cqueue.server.core.lifecycle.transitions import requeue
from cqueue.server.core.memory.job_memory import labels_bytes, tags_chars
from cqueue.server.core.state.queues import Queue
from cqueue.server.core.state.state import State
from cqueue.server.core.structures.budgets import resumed
from cqueue.server.core.structures.fair_queue import FairQueue
from cqueue.server.core.structures.limiters import KeyLimiter
from cqueue.server.core.types import constants
from cqueue.server.core.types.id_ranges import TIMED_TOKENS
from cqueue.server.core.types.operations import (
    DropLimit,
    DropQueue,
    DropQuota,
    KeyChange,
    NotePush,
    ResumeLimit,
    SetBounds,
    SetLimit,
    SetQueue,
    SetQuota,
)
from cqueue.server.core.types.results import Accepted, LimitState, QueueState, Refusal
from cqueue.server.core.types.settings import NO_OVERRIDE, KeyOverride, PushNote


def set_queue(state: State, operation: SetQueue) -> QueueState | Refusal:
    """Change the given settings of a queue, which is created if necessary."""
    name = operation.queue
    if operation.must_exist and name not in state.queues:
        return Refusal("queue_not_found", f"there is no queue {name}")
    refusal = None if name in state.queues else check_queues(state, [name], operation.reach)
    refusal = refusal or _check_circle(state, name, operation.dead_letter_queue or "")
    refusal = refusal or _check_overrides(state, name, operation.key_change)
    if refusal is None and operation.labels is not None:
        labels = _add_labels(state, name, operation.labels)
        if isinstance(labels, Refusal):
            refusal = labels
        else:
            operation = replace(operation, labels=labels)
    if refusal is not None:
        return refusal
    return _change_queue(state, state.queue_of(name), operation)


def _change_queue(state: State, queue: Queue, operation: SetQueue) -> QueueState:
    before = queue.settings
    if operation.fairness_by == "time":
        queue.as_fair()
    queue.change(operation, state.now_ms, is_explicit=state.rules.configured_queue_stays)
    plan_check(state, queue)
    plan_refill(state, queue)
    if queue.settings.ageing_ms:
        queue.as_fair()
    if state.rules.jobs_follow_queue_settings:
        expiry.follow_pauses(state, queue)
        rollouts.begin(state, queue, before)
        expiry.plan(state, queue)
    rollouts.change_key_limits(state, queue, before)
    if operation.paused is False and state.rules.resume_ends_throttling:
        _end_throttling(state, queue)
    if operation.key_change is not None:
        _change_key(state, queue, operation.key_change)
    state.settings_changed(queue)
    if not queue.settings.paused:
        # Jobs may have been held back by the previous settings.
        state.mark_open(queue)
    shown = queue_state(state, queue)
    if queue.is_forgettable:
        delete_queue(state, queue)
    return shown


def _overrides_after(queue: Queue, change: KeyChange) -> dict[str, KeyOverride]:
    overrides = dict(queue.settings.key_overrides)
    before = overrides.pop(change.limit_key, NO_OVERRIDE)
    paused = before.paused if change.paused is None else change.paused
    after = KeyOverride(paused, change.limits or before.limits)
    if after != NO_OVERRIDE:
        overrides[change.limit_key] = after
    return overrides


def _check_overrides(state: State, name: str, change: KeyChange | None) -> Refusal | None:
    most = constants.KEY_OVERRIDES_MAX
    if change is None or name not in state.queues or len(_overrides_after(state.queues[name], change)) <= most:
        return None
    what = f"the queue {name} has {most} limit keys with a pause or limits of their own"
    return Refusal("too_many_limits", f"{what}: resume a key, or remove its limits")


def _change_key(state: State, queue: Queue, change: KeyChange) -> None:
    """Pause, resume or limit one limit key. A resume also ends the key's throttling."""
    key, is_resume = change.limit_key, change.paused is False
    queue.settings = replace(queue.settings, key_overrides=_overrides_after(queue, change))

    def adopt(limiter: KeyLimiter) -> None:
        limiter.override = queue.settings.key_overrides.get(key, NO_OVERRIDE)
        limiter.refresh(queue.settings, state.now_ms)
        if is_resume:
            limiter.resume(state.now_ms)

    if isinstance(queue.ready, FairQueue):
        queue.ready.change(queue.settings)
        update_key(state, queue, key, adopt)
    if is_resume:
        _wake_throttled(state, [job_id for job_id in queue.demand.throttled if state.jobs[job_id].limit_key == key])


def _end_throttling(state: State, queue: Queue) -> None:
    """End the pauses of a queue and of its limit keys, and the waits of its throttled jobs."""
    queue.budget = resumed(queue.budget)
    plan_refill(state, queue)
    if isinstance(queue.ready, FairQueue):
        for key in queue.ready.keys.paused_keys():
            update_key(state, queue, key, lambda limiter: limiter.resume(state.now_ms))
    _wake_throttled(state, list(queue.demand.throttled))


def _wake_throttled(state: State, job_ids: list[int]) -> None:
    for job in state.jobs.some(sorted(job_ids)[: constants.SWEEP_JOBS_MAX]):
        requeue(state, state.writable(job), "become_due")


def closes_circle(state: State, queue: str, target: str) -> bool:
    """Whether dead letters of a queue would come back to it if `target` were its dead-letter queue."""
    passed = {queue}
    while target not in passed and target in state.queues:
        passed.add(target)
        target = state.queues[target].settings.dead_letter_queue
    return target == queue


def _check_circle(state: State, name: str, target: str) -> Refusal | None:
    if target in {"", name} or not state.rules.dead_letter_cycles_are_refused or not closes_circle(state, name, target):
        return None
    return Refusal(
        "invalid_field", f"dead_letter_queue: the dead letters of {name} would come back to it from {target}"
    )


def _add_labels(state: State, name: str, added: dict[str, str | None]) -> dict[str, str] | Refusal:
    """Merge `added` into a queue's labels and count their memory. Returns all labels, or a refusal beyond a limit."""
    known = state.queues[name].settings.labels if name in state.queues else {}
    labels = {label: value for label, value in {**known, **added}.items() if value is not None}
    if len(labels) > constants.LABELS_MAX or tags_chars(labels) > constants.LABELS_CHARS_MAX:
        most = f"{constants.LABELS_MAX} labels, of {constants.LABELS_CHARS_MAX} characters together"
        return Refusal("invalid_field", f"a queue has at most {most}")
    grown_bytes = labels_bytes(labels) - labels_bytes(known)
    if grown_bytes > 0 and (refusal := eviction.check_quotas(state, {name: grown_bytes}, eviction.MARGIN)):
        return refusal
    if grown_bytes > 0 and state.rules.memory_counts_labels_and_logs and not eviction.evict_to_fit(state, grown_bytes):
        return Refusal("queue_full", f"there is no memory for more labels: all take {state.max_bytes} bytes")
    state.accounts.of(name).grow(later=grown_bytes)
    return labels


def drop_queue(state: State, operation: DropQueue) -> Accepted | Refusal:
    """Delete a queue that has no unfinished jobs."""
    queue = state.queues.get(operation.queue)
    if queue is None:
        return Refusal("queue_not_found", f"there is no queue {operation.queue}")
    if not queue.is_idle:
        return Refusal("queue_not_empty", f"the queue {queue.name} has jobs that are not finished")
    listed = queue.kept + sum(map(len, queue.spared))
    if listed < sum(queue.counts.values()):
        return Refusal("queue_not_empty", f"the queue {queue.name} has jobs whose results other jobs still need")
    if listed > constants.SETTLE_JOBS_MAX:
        return Refusal("queue_not_empty", f"the queue {queue.name} keeps too many finished jobs: purge them first")
    rebuild_if_damaged(state, queue)
    finished_ids = queue.finished_ids()
    if state.rules.redrivable_jobs_keep_parents:
        # Oldest first: the order decides in which order parents in other queues are no longer spared.
        finished_ids = sorted(finished_ids)
    for job_id in finished_ids:
        job = state.jobs[job_id]
        state.uniques.release(job, in_window=state.rules.purge_frees_unique_window)
        delete_job(state, job)
    if queue.name in state.queues:
        delete_queue(state, queue)
    for taken in state.uniques.left_in(queue.name):
        state.uniques.free(taken)
    return Accepted()


def note_push(state: State, operation: NotePush) -> Accepted:
    """Store the state of a queue's push target, and its last error."""
    queue = state.queues.get(operation.queue)
    if queue is not None and queue.settings.push_url:
        error, error_ms = operation.error, state.now_ms
        if error is None:
            error, error_ms = (queue.push.error, queue.push.error_ms) if queue.push else (None, 0)
        queue.push = PushNote(operation.state, operation.until_ms, error, error_ms)
    return Accepted()


def set_bounds(state: State, operation: SetBounds) -> Accepted:
    """Set the limits of the cluster; existing jobs stay even if they exceed them."""
    state.max_jobs, state.max_bytes = operation.max_jobs, operation.max_bytes
    if state.rules.idempotency_counts_bytes:
        state.memory_bytes = operation.memory_bytes
    if operation.first_id:
        state.next_id = max(state.next_id, operation.first_id)
        state.next_token = max(state.next_token, TIMED_TOKENS)
    return Accepted()


def set_limit(state: State, operation: SetLimit) -> LimitState | Refusal:
    """Define a limit, or replace its settings."""
    defined = state.shared_limits.defined
    if operation.limit not in defined and len(defined) >= constants.SHARED_LIMITS_MAX:
        return Refusal("too_many_limits", f"there are {constants.SHARED_LIMITS_MAX} shared limits, no more can be made")
    return limit_state(state, change_limit(state, operation.limit, operation.settings))


def resume_limit(state: State, operation: ResumeLimit) -> LimitState | Refusal:
    """End the pause of a shared limit, and the waits of its throttled jobs."""
    known = find_limit(state, operation.limit)
    if isinstance(known, Refusal):
        return known
    limit = state.shared_limits[operation.limit]
    limit.budget = resumed(limit.budget)
    update_limit(state, limit)
    jobs = state.jobs.some([job_id for queue in state.queues.values() for job_id in queue.demand.throttled])
    _wake_throttled(state, [job.id for job in jobs if job.group_keys and job.group_keys.shared == limit.name])
    return limit_state(state, limit)


def drop_limit(state: State, operation: DropLimit) -> Accepted | Refusal:
    """Delete a limit. Its jobs stay, and are no longer limited."""
    known = find_limit(state, operation.limit)
    if isinstance(known, Refusal):
        return known
    change_limit(state, operation.limit, None)
    return Accepted()


def set_quota(state: State, operation: SetQuota) -> Accepted | Refusal:
    """Define a quota, or change its size. Existing jobs stay even if they exceed it."""
    accounts = state.accounts
    if operation.pattern in accounts.quotas:
        accounts.drop_quota(operation.pattern)
    elif len(accounts.quotas) >= constants.QUOTAS_MAX:
        return Refusal("too_many_limits", f"there are {constants.QUOTAS_MAX} quotas, no more can be made")
    accounts.add_quota(operation.pattern, operation.max_bytes, state.schedules.memory())
    return Accepted()


def drop_quota(state: State, operation: DropQuota) -> Accepted | Refusal:
    """Delete a quota."""
    if operation.pattern not in state.accounts.quotas:
        return Refusal("not_found", f"there is no quota {operation.pattern!r}")
    state.accounts.drop_quota(operation.pattern)
    return Accepted()
