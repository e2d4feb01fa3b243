"""The model's timed changes, a limited number per log entry: ends of leases and delays, expiry, and schedules."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.feature_level import V0_3, V0_4, V0_5, V0_7, V3_0
from cqueue.server.core.types.operations import Cancel, ChangeSchedule, Enqueue, Plan, Reach, ResumeAll, SetSchedule
from tools.simulation.model import children, costs, output, own_values, rate_limits, retries, turns
from tools.simulation.model.dependencies import follow_up
from tools.simulation.model.enqueue import enqueue
from tools.simulation.model.jobs import UNFINISHED, WAITING, Record, is_within, needed_bytes
from tools.simulation.model.settle import settle
from tools.simulation.model.state import State

NO_SLOTS: Final[Record] = {"slots": (), "due_ms": 0}


def process_due(state: State) -> None:
    """Process the timed changes that are due, up to a limit for each kind: earliest first, then by id or name."""
    go_on_switching(state)
    for job in due(state, [] if state.paused_ms else state.jobs, "due_ms", "id"):
        if job["status"] == "IN_PROGRESS":
            state.run_out(job)
        elif job["status"] == "SCHEDULED":
            job["due_ms"] = 0
            state.change_status(job, "become_due", "QUEUED")
    if not state.paused_ms:
        expire(state)
    for each in due(state, output_ends(state), "due_ms", "id"):
        output.expire(each["job"])
    for queue in due(state, state.queues, "cleanup_ms", "name")[:1]:
        clean_up(state, queue)
    refill(state)
    expired = due(state, state.unique_keys, "until_ms", "queue", "key")
    state.unique_keys = [key for key in state.unique_keys if key not in expired]
    follow_up(state)
    schedules = [] if state.paused_ms else state.schedules
    for schedule in due(state, schedules, "due_ms", "name")[: constants.SWEEP_SLOTS_MAX]:
        run_slot(state, schedule)
    follow_up(state)


def resume_all(state: State, _operation: ResumeAll, _reach: Reach | None) -> Record:
    """End the pause after a restore, which counts neither for waits for children nor for the expiry of queues."""
    since_ms, state.paused_ms = state.paused_ms, 0
    if not since_ms:
        return {}
    for job in state.jobs:
        for wait in [wait for wait in job["waits"] if set(wait.names) & set(children.groups_of(job))]:
            later = replace(wait, ends_ms=wait.ends_ms + state.now_ms - since_ms)
            job["waits"] = tuple(later if each == wait else each for each in job["waits"])
            if job["status"] == "SCHEDULED" and job["waits_for"]:
                first = min(job["waits"], key=lambda each: each.ends_ms)
                job.update(due_ms=first.ends_ms, waits_for=first.names[0])
    for queue in state.queues:
        overlapping = [pause for pause in queue["pauses"] if pause[1] is None or pause[1] >= since_ms]
        begin_ms = min([since_ms, *(pause[0] for pause in overlapping)])
        queue["pauses"] = [*(pause for pause in queue["pauses"] if pause not in overlapping), (begin_ms, None)]
        own_values.note_pause(state, queue)
    return {}


def output_ends(state: State) -> list[Record]:
    """When the output of each job is deleted."""
    return [{"due_ms": job["output"]["due_ms"], "id": job["id"], "job": job} for job in state.jobs if job["output"]]


def go_on_switching(state: State) -> None:
    """Apply a change of one queue's settings to its next keys or jobs."""
    behind = [queue for queue in state.queues if queue["unreached"] or queue["unreached_keys"]]
    for queue in sorted(behind, key=lambda each: each["name"])[:1]:
        if queue["unreached_keys"]:
            rate_limits.reach_keys(state, queue)
        else:
            state.reach(queue, min(queue["unreached"]), queue["unreached"][min(queue["unreached"])])


def refill(state: State) -> None:
    """Update the buckets and balances of the queues and keys that are due."""
    opening = [{"name": queue["name"], "due_ms": rate_limits.queue_opens_ms(queue)} for queue in state.queues]
    for queue in [state.queue(each["name"]) for each in due(state, opening, "due_ms", "name")]:
        queue.update(refill_ms=None, balance=costs.pay(queue["balance"], rate_limits.rate_of(queue), state.now_ms))
    for refill_ms, _, queue, key in key_refills(state)[: state.due_max]:
        if refill_ms <= state.now_ms:
            rate_limits.refresh_key(state, queue, key)


def due(state: State, records: list[Record], field: str, *then_by: str) -> list[Record]:
    """The records that are due, earliest first, up to the limit per entry."""
    over = [record for record in records if record[field] and record[field] <= state.now_ms]
    return sorted(over, key=lambda record: [record[name] for name in (field, *then_by)])[: state.due_max]


def expire(state: State) -> None:
    """Expire the jobs whose own deadline has passed, and then the jobs that waited longer than their queue allows."""
    for job in due(state, state.jobs_of(None, *WAITING), "expires_ms", "id"):
        state.finish(job, "expire", "EXPIRED")
    for _, _, _, _, job in waited_too_long(state)[: state.due_max]:
        state.finish(job, "expire", "EXPIRED")


def waited_too_long(state: State) -> list[tuple[int, str, int, int, Record]]:
    """The ready jobs that exceeded their queue's expiry, as sorted (deadline, queue, ready time, id, job)."""
    waiting = [
        (own_values.waits_until_ms(state, job, job["ready_ms"]), job["queue"], job["ready_ms"], job["id"], job)
        for job in state.jobs_of(None, "QUEUED")
        if state.rules >= V0_5
    ]
    return sorted(each for each in waiting if 0 < each[0] <= state.now_ms)


def clean_up(state: State, queue: Record) -> None:
    """Delete finished jobs of a queue that are too many or too old, up to the limit per entry."""
    for _ in range(constants.SWEEP_JOBS_MAX):
        finished = state.deletable(queue["name"])
        too_many = state.too_many(queue)
        for job in state.first_of_each_kind(finished):
            if job in too_many or job["finished_ms"] + queue["retention_ms"] <= state.now_ms:
                state.delete(job)
                break
    state.plan_cleanup(queue)


def key_refills(state: State) -> list[tuple[int, str, Record, str]]:
    """When the token buckets of limit keys must be updated, as (ms, name of the queue, queue, key), earliest first."""
    refills = [
        (rate_limits.key_refill_ms(state, queue, key), queue["name"], queue, key)
        for queue in state.queues
        for key in {*queue["buckets"], *queue["balances"]}
    ]
    return sorted(refills, key=lambda refill: (refill[0], refill[1], refill[3]))


def next_due_ms(state: State) -> int | None:
    """The next time at which something changes without an operation."""
    times = [job["due_ms"] for job in (*state.jobs, *state.schedules, *output_ends(state)) if job["due_ms"]]
    times += [job["expires_ms"] for job in state.jobs_of(None, *WAITING) if job["expires_ms"]]
    times += [ends_ms for job in state.jobs_of(None, "QUEUED") if (ends_ms := own_values.expires_ms(state, job))]
    times += [queue["cleanup_ms"] for queue in state.queues if queue["cleanup_ms"] is not None]
    times += filter(None, map(rate_limits.queue_opens_ms, state.queues))
    times += [refill[0] for refill in key_refills(state)] + rate_limits.shared_refills(state) + turns.due_times(state)
    times += [key["until_ms"] for key in state.unique_keys if key["until_ms"] is not None]
    times += [state.now_ms for _ in (*state.notifications, *state.planned)]
    times += [state.now_ms] if 0 < state.erased_index == state.index else []
    times += [state.now_ms for queue in state.queues if queue["unreached"] or queue["unreached_keys"]]
    return min(times, default=None)


# -- schedules -------------------------------------------------------------------------------------
# A slot is a planned run time of a schedule. Each slot gives one job, unless a policy skips it.


def find_schedule(state: State, name: str, reach: Reach | None = None) -> Record | None:
    """The schedule, or None if it does not exist or its queue matches none of the caller's patterns, `reach`."""
    for schedule in state.schedules:
        if schedule["name"] == name and is_within(schedule["settings"].job.queue, reach):
            return schedule
    return None


def show_schedule(state: State, name: str, reach: Reach | None = None) -> Record:
    """The schedule in a response."""
    schedule = find_schedule(state, name, reach)
    return {"code": "schedule_not_found"} if schedule is None else dict(schedule)


def new_schedule(state: State, operation: SetSchedule) -> Record:
    """A schedule that has never run."""
    schedule = {"name": operation.name, "settings": operation.settings, "paused": False, "came_up_ms": 0, "missed": 0}
    schedule.update(last_id=0, last_ms=0, skipped_ms=0, skipped="")
    return {**schedule, **NO_SLOTS, "planned_ms": state.now_ms, "changed_index": state.index}


def as_understood(state: State, operation: SetSchedule) -> SetSchedule:
    """Below feature level 18, the unique key of a schedule is never a lock."""
    if state.rules >= V3_0:
        return operation
    job = operation.settings.job
    options = job.options and replace(job.options, shares_key=False)
    return replace(operation, settings=replace(operation.settings, job=replace(job, options=options)))


def set_schedule(state: State, operation: SetSchedule, _reach: Reach | None) -> Record:
    """Create or replace a schedule. A changed timing rule discards the run times that were already planned."""
    operation = as_understood(state, operation)
    name, known = operation.name, find_schedule(state, operation.name)
    most, new = constants.SCHEDULES_MAX, operation.settings.job
    own = [each for each in state.schedules if find_schedule(state, each["name"], operation.reach)]
    is_greedy = operation.reach is not None and len(own) >= most // constants.SHARE and state.rules >= V0_7
    if known is None and len(state.schedules) >= most - is_greedy * (most // constants.RESERVE):
        return {"code": "too_many_schedules"}
    if known is not None and known not in own:
        return {"code": "insufficient_scope"}
    freed_bytes = needed_bytes(known["settings"].job) if known and known["settings"].job.queue == new.queue else 0
    if needed_bytes(new) > freed_bytes and state.full_quota([(new.queue, needed_bytes(new) - freed_bytes)]):
        return {"code": "queue_full"}
    if known is None:
        known = new_schedule(state, operation)
        state.schedules.append(known)
    if known["settings"].rule != operation.settings.rule:
        known.update(NO_SLOTS, planned_ms=state.now_ms)
    known.update(settings=operation.settings, changed_index=state.index)
    return show_schedule(state, name)


def change_schedule(state: State, operation: ChangeSchedule, _reach: Reach | None) -> Record:
    """Run, pause, resume or delete a schedule."""
    schedule = find_schedule(state, operation.name, operation.reach)
    if schedule is None:
        return {"code": "schedule_not_found"}
    if operation.verb == "run":
        if schedule["settings"].overlap == "skip" and is_unfinished(state, schedule):
            return {"code": "last_unfinished"}
        response = start_job(state, schedule, 0)
        if "ids" in response and not is_duplicate(state, response):
            schedule.update(last_id=response["ids"][0], last_ms=0)
        return response
    if operation.verb == "drop":
        state.schedules.remove(schedule)
        return {}
    if schedule["paused"] != (operation.verb == "pause"):
        schedule.update(NO_SLOTS, changed_index=state.index, planned_ms=state.now_ms, paused=not schedule["paused"])
    return show_schedule(state, operation.name)


def plan(state: State, operation: Plan, _reach: Reach | None) -> Record:
    """Append the leader's planned run times to each schedule, unless the schedule has changed since the planning."""
    for planned in operation.plans:
        schedule = find_schedule(state, planned.name)
        slots = [planned.after_ms, *planned.slots]
        if (
            schedule
            and not schedule["paused"]
            and (schedule["changed_index"], schedule["planned_ms"]) == (planned.changed_index, planned.after_ms)
            and slots == sorted(set(slots))
        ):
            schedule["slots"] += planned.slots
            schedule["planned_ms"] = slots[-1]
            schedule["due_ms"] = schedule["due_ms"] or slots[1]
    return {}


def run_slot(state: State, schedule: Record) -> None:
    """Handle a schedule's first planned run time, which is due: enqueue its job, skip the run, or retry later."""
    slot_ms = schedule["slots"][0]
    is_missed = state.now_ms - slot_ms > constants.OCCURRENCE_LATE_MS
    # A slot that was not due yet when the previous one was processed starts a new sequence of missed slots.
    before = schedule["missed"] if slot_ms <= schedule["came_up_ms"] else 0
    missed = before + 1 if is_missed else 0
    if missed > schedule["settings"].missed_max:
        schedule.update(skipped="missed", skipped_ms=slot_ms)
    elif schedule["settings"].overlap == "skip" and is_unfinished(state, schedule):
        schedule.update(skipped="overlap", skipped_ms=slot_ms)
        retries.bring_forward_with_children(state, state.find(schedule["last_id"]))
    else:
        response = start_job(state, schedule, slot_ms)
        if "code" in response:
            schedule["due_ms"] = state.now_ms + constants.OCCURRENCE_RETRY_MS
            return
        if is_duplicate(state, response):
            schedule.update(skipped="duplicate", skipped_ms=slot_ms)
        else:
            schedule.update(last_id=response["ids"][0], last_ms=slot_ms)
    slots = schedule["slots"][1:]
    schedule.update(slots=slots, due_ms=slots[0] if slots else 0, missed=missed, came_up_ms=state.now_ms)


def start_job(state: State, schedule: Record, slot_ms: int) -> Record:
    """Enqueue a job of a schedule. It may replace the previous job, which stays if the new one is refused."""
    last_id = schedule["last_id"]
    replaces = schedule["settings"].overlap == "replace" and is_unfinished(state, schedule)
    if replaces and state.rules < V0_3:
        settle(state, Cancel([last_id]), None)
    replaced = state.find(last_id) if replaces and state.rules >= V0_3 else None
    response = enqueue(state, Enqueue([schedule["settings"].job]), None, replaced)
    if "code" in response or response["duplicates"]:
        return response
    job = state.find(response["ids"][0])
    if job:
        job["slot_ms"] = slot_ms
    if replaced:
        settle(state, Cancel([last_id]), None)
    return response


def is_duplicate(state: State, response: Record) -> bool:
    """Whether a schedule's enqueue met a taken unique key, so that the returned job does not belong to the schedule."""
    return bool(response["duplicates"]) and state.rules >= V0_5


def is_unfinished(state: State, schedule: Record) -> bool:
    """Whether the schedule's last job is unfinished, and was neither dead-lettered nor moved to another queue."""
    job = state.find(schedule["last_id"])
    if job is None or job["status"] not in UNFINISHED or job["dead_letter_source"]:
        return False
    return state.rules < V0_4 or job["own"] is None or bool(job["queue"] == schedule["settings"].job.queue)
