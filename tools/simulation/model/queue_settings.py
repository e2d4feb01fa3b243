"""The model's operations on the settings of queues, the state of their push targets, and the limits of the cluster."""

from __future__ import annotations

from cqueue.server.core.lifecycle.eviction import MARGIN
from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_3, V0_4, V0_5, V0_6, V0_8, V1_4
from cqueue.server.core.types.operations import DropQueue, NotePush, Reach, SetBounds, SetQueue
from cqueue.server.core.types.settings import KEY_LIMITS, PushNote
from tools.simulation.model import costs, jobs, own_values, rate_limits, room
from tools.simulation.model.enqueue import are_too_many
from tools.simulation.model.jobs import FINISHED, UNFINISHED, Record, fairness_key, limit_key
from tools.simulation.model.responses import label_chars, show_queue
from tools.simulation.model.settle import purge
from tools.simulation.model.state import ROUND, SETTINGS, State


def set_queue(state: State, operation: SetQueue, _reach: Reach | None) -> Record:
    """Change settings; those not given stay unchanged."""
    is_missing = operation.must_exist and not state.has_queue(operation.queue)
    if is_missing or are_too_many(state, {operation.queue}, operation.reach):
        return {"code": "queue_not_found" if is_missing else "too_many_queues"}
    if state.rules >= V0_5 and closes_circle(state, operation):
        return {"code": "invalid_field"}
    if (
        len(rate_limits.overrides_after(state.settings(operation.queue), operation.key_change))
        > constants.KEY_OVERRIDES_MAX
    ):
        return {"code": "too_many_limits"}
    labels = {**state.settings(operation.queue)["labels"], **(operation.labels or {})}
    labels = {name: value for name, value in labels.items() if value is not None}
    if len(labels) > constants.LABELS_MAX or label_chars(labels) > constants.LABELS_CHARS_MAX:
        return {"code": "invalid_field"}
    grown_bytes = jobs.label_bytes(labels) - jobs.label_bytes(state.settings(operation.queue)["labels"])
    if grown_bytes > 0 and (
        state.full_quota([(operation.queue, grown_bytes)], MARGIN)
        or (state.rules >= V0_4 and not room.make_room(state, grown_bytes))
    ):
        return {"code": "queue_full"}
    return change_queue(state, operation, labels)


def change_queue(state: State, operation: SetQueue, labels: dict[str, str]) -> Record:
    """Carry out a change of settings that was accepted. labels: all that the queue has afterwards."""
    queue = state.queue(operation.queue)
    before = dict(queue)
    given = {name: value for name in SETTINGS if (value := getattr(operation, name, None)) is not None}
    given["labels"] = labels
    given["set_to_default"] = chosen_defaults(queue, operation)
    given["is_explicit"] = state.rules >= V0_3
    left = rate_limits.queue_tokens(queue, state.now_ms) if queue["rate_milli"] else None
    old_limits = {key: rate_limits.limits_of_key(state, queue, key) for key in rate_limits.busy_keys(state, queue)}
    for changes in ({}, given):  # the balance grows at the old rate, and then gets the new bounds
        queue.update(changes)
        queue["balance"] = costs.pay(queue["balance"], rate_limits.rate_of(queue), state.now_ms)
    if state.rules < V0_3 or any(before[name] != queue[name] for name in KEY_LIMITS):
        queue.update(old_limits=old_limits, unreached_keys=list(old_limits))
        rate_limits.reach_keys(state, queue)
    if before["fairness_by"] != queue["fairness_by"]:
        queue["served"] = max(queue["served"] + ROUND, queue["debts_end"])
    if operation.push_url is not None:
        queue["push"] = None
    left = rate_limits.queue_tokens(queue, state.now_ms) if left is None else left
    rate_limits.set_queue_tokens(queue, state.now_ms, left)
    state.plan_cleanup(queue)
    if state.rules >= V0_5:
        own_values.note_pause(state, queue)
        begin_switches(state, queue, before)
    if operation.paused is False and state.rules >= V0_8:
        rate_limits.resume(state, queue, state.jobs_of(operation.queue, "SCHEDULED"))
    if operation.key_change is not None:
        rate_limits.change_key(state, queue, operation.key_change)
    shown = show_queue(state, operation.queue)
    state.delete_unused_queues()
    return shown


def chosen_defaults(queue: Record, operation: SetQueue) -> tuple[str, ...]:
    """The retry settings that are set to their default values after a change."""
    kept = [name for name in queue["set_to_default"] if getattr(operation, name) is None]
    return tuple(name for name in ("backoff", "max_attempts") if name in kept or name in operation.set_to_default)


def begin_switches(state: State, queue: Record, before: Record) -> None:
    """Start to update ready jobs in batches after expiry or ageing was toggled. Expiry is switched off at once."""
    stored_ids = range(state.last_job_id + 1)
    if bool(before["expires_in_ms"]) != bool(queue["expires_in_ms"]):
        state.reach(queue, "expiry", stored_ids if queue["expires_in_ms"] else range(0))
    if bool(before["ageing_ms"]) != bool(queue["ageing_ms"]):
        state.reach(queue, "ageing", stored_ids)
    ready = state.jobs_of(queue["name"], "QUEUED")
    excess = len(set(map(limit_key, ready)) - {""}) - len(set(map(fairness_key, ready)))
    if before["ageing_ms"] != queue["ageing_ms"] and excess > constants.SWEEP_JOBS_MAX and state.rules >= V1_4:
        state.reach(queue, "age_order", stored_ids)


def closes_circle(state: State, operation: SetQueue) -> bool:
    """Whether the dead letters of a queue would come back to it from its new dead-letter queue."""
    target = operation.dead_letter_queue or operation.queue
    return target != operation.queue and operation.queue in state.way_of_dead(target)


def drop_queue(state: State, operation: DropQueue, _reach: Reach | None) -> Record:
    """Delete a queue with its finished jobs. Refused if jobs are unfinished, still needed, or too many to delete."""
    if not state.has_queue(operation.queue):
        return {"code": "queue_not_found"}
    finished = state.jobs_of(operation.queue, *FINISHED)
    is_needed = not state.kept_ids().isdisjoint(job["id"] for job in finished)
    if state.jobs_of(operation.queue, *UNFINISHED) or is_needed or len(finished) > constants.SETTLE_JOBS_MAX:
        return {"code": "queue_not_empty"}
    for job in finished:
        purge(state, job)
    state.queues = [queue for queue in state.queues if queue["name"] != operation.queue]
    if state.rules >= V0_5:
        state.unique_keys = [key for key in state.unique_keys if key["queue"] != operation.queue]
    return {}


def note_push(state: State, operation: NotePush, _reach: Reach | None) -> Record:
    """Record the state of a queue's push target."""
    if state.settings(operation.queue)["push_url"]:
        queue = state.queue(operation.queue)
        known = (None, 0) if queue["push"] is None else (queue["push"].error, queue["push"].error_ms)
        error = known if operation.error is None else (operation.error, state.now_ms)
        queue["push"] = PushNote(operation.state, operation.until_ms, *error)
    return {}


def set_bounds(state: State, operation: SetBounds, _reach: Reach | None) -> Record:
    """Set the limits of the cluster."""
    state.jobs_max, state.bytes_max = operation.max_jobs, operation.max_bytes
    state.memory_bytes = operation.memory_bytes if state.rules >= V0_6 else 0
    if operation.first_id:
        state.last_job_id = max(state.last_job_id, operation.first_id - 1)
        state.last_token = max(state.last_token, 10**15 - 1)
    return {}
