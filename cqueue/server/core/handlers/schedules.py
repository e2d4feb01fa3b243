"""Handles operations on schedules, and enqueues a schedule's job when one of its occurrences (run times) is due.

The occurrences are in the log, and the entry that finds one due enqueues its job. So each occurrence is processed once,
whichever node leads. An occurrence processed more than `constants.OCCURRENCE_LATE_MS` late counts as missed.
"""

from itertools import pairwise

from msgspec.structs import replace

from cqueue.server.core.handlers.enqueue import enqueue
from cqueue.server.core.handlers.queries import find_schedule, is_accessible
from cqueue.server.core.handlers.settle import settle
from cqueue.server.core.lifecycle import eviction, retries
from cqueue.server.core.memory.job_memory import needed_by
from cqueue.server.core.state.state import State
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import FINISHED
from cqueue.server.core.types.operations import (
    Cancel,
    ChangeSchedule,
    Enqueue,
    Plan,
    Reach,
    SetSchedule,
)
from cqueue.server.core.types.results import Accepted, Enqueued, Refusal, ScheduleFound
from cqueue.server.core.types.schedules import Outcome, Schedule, stored_settings


def set_schedule(state: State, operation: SetSchedule) -> ScheduleFound | Refusal:
    """Create a schedule or change its settings. Its planned occurrences stay valid if its rule does not change."""
    schedules, settings, name = state.schedules, stored_settings(operation.settings, state.rules), operation.name
    known = schedules.get(name)
    if known is None and len(schedules) >= constants.SCHEDULES_MAX:
        return Refusal("too_many_schedules", f"there are {constants.SCHEDULES_MAX} schedules, no more can be made")
    if known is None and state.rules.schedules_have_reserve and _exceeds_share(state, operation.reach):
        detail = f"nearly {constants.SCHEDULES_MAX} schedules exist: the last ones are for callers that have few"
        return Refusal("too_many_schedules", detail)
    if known is None:
        schedule = Schedule(name, settings, state.index, state.now_ms)
    elif not is_accessible(known, operation.reach):
        return Refusal("insufficient_scope", f"your token does not allow the queue of the schedule {name}")
    elif known.settings.rule == settings.rule:
        schedule = replace(known, settings=settings, changed_index=state.index)
    else:
        schedule = _without_occurrences(state, replace(known, settings=settings))
    queue, added_bytes = settings.job.queue, needed_by([settings.job])
    if known is not None and known.settings.job.queue == queue:
        added_bytes -= needed_by([known.settings.job])
    if added_bytes > 0 and (refusal := eviction.check_quotas(state, {queue: added_bytes})):
        return refusal
    if known is not None:
        _book(state, known, -1)
    _book(state, schedule, 1)
    schedules.put(schedule)
    return ScheduleFound(schedule)


def _exceeds_share(state: State, reach: Reach | None) -> bool:
    """Whether a new schedule would use the reserve, although the caller has its share of all schedules."""
    most = constants.SCHEDULES_MAX
    if reach is None or len(state.schedules) < most - most // constants.RESERVE:
        return False
    return sum([is_accessible(each, reach) for each in state.schedules]) >= most // constants.SHARE


def _book(state: State, schedule: Schedule, sign: int) -> None:
    job = schedule.settings.job
    state.accounts.grow_schedule(job.queue, sign * needed_by([job]))


def change_schedule(state: State, operation: ChangeSchedule) -> ScheduleFound | Enqueued | Accepted | Refusal:
    """Pause, resume, run or drop a schedule."""
    schedule = find_schedule(state, operation.name, operation.reach)
    if isinstance(schedule, Refusal):
        return schedule
    if operation.verb == "run":
        return _run(state, schedule)
    if operation.verb == "drop":
        _book(state, schedule, -1)
        state.schedules.drop(schedule)
        return Accepted()
    paused = operation.verb == "pause"
    if schedule.paused != paused:
        # Occurrences that pass during a pause do not count as missed.
        schedule = replace(_without_occurrences(state, schedule), paused=paused)
        state.schedules.put(schedule)
    return ScheduleFound(schedule)


def plan(state: State, operation: Plan) -> Accepted:
    """Add planned occurrences. A plan that does not continue from the schedule's state is outdated and ignored."""
    schedules = state.schedules
    for planned in operation.plans:
        schedule = schedules.get(planned.name)
        if schedule is None or schedule.paused:
            continue
        continues = (schedule.changed_index, schedule.planned_ms) == (planned.changed_index, planned.after_ms)
        if continues and all(before < after for before, after in pairwise((planned.after_ms, *planned.slots))):
            occurrences = schedule.slots + planned.slots
            due_ms = schedule.due_ms or occurrences[0]
            schedules.put(replace(schedule, slots=occurrences, due_ms=due_ms, planned_ms=occurrences[-1]))
            # Even if the plan has few occurrences, stop planning: the schedule's rule gives no more.
            schedules.unplanned.pop(planned.name, None)
    return Accepted()


def _without_occurrences(state: State, schedule: Schedule) -> Schedule:
    """The schedule without occurrences: planning restarts from the current time."""
    return replace(schedule, changed_index=state.index, planned_ms=state.now_ms, slots=(), due_ms=0)


def run_due_occurrences(state: State) -> list[Outcome]:
    """Process due occurrences, one for each schedule and at most `constants.SWEEP_SLOTS_MAX`."""
    schedules = state.schedules
    outcomes = []
    for name in schedules.due.take_due(state.now_ms, constants.SWEEP_SLOTS_MAX):
        schedule, outcome = _run_occurrence(state, schedules[name])
        schedules.put(schedule)
        outcomes.append(outcome)
    return outcomes


def _run_occurrence(state: State, schedule: Schedule) -> tuple[Schedule, Outcome]:
    """Process the first occurrence of a schedule. If its job is refused, it stays and is retried later."""
    occurrence_ms, occurrences = schedule.slots[0], schedule.slots[1:]
    due_ms = occurrences[0] if occurrences else 0
    is_missed = occurrence_ms + constants.OCCURRENCE_LATE_MS < state.now_ms
    missed = schedule.missed_before(occurrence_ms) + 1 if is_missed else 0
    after = replace(schedule, slots=occurrences, due_ms=due_ms, came_up_ms=state.now_ms, missed=missed)
    if missed > schedule.settings.missed_max:
        return replace(after, skipped_ms=occurrence_ms, skipped="missed"), "missed"
    if schedule.settings.overlap == "skip" and _has_unfinished(state, schedule):
        retries.bring_forward_with_children(state, state.jobs[schedule.last_id])
        return replace(after, skipped_ms=occurrence_ms, skipped="overlap"), "overlap"
    started = _start(state, schedule, occurrence_ms)
    if isinstance(started, Refusal):
        return replace(schedule, due_ms=state.now_ms + constants.OCCURRENCE_RETRY_MS), "refused"
    if started.duplicates and state.rules.schedule_skips_duplicates:
        return replace(after, skipped_ms=occurrence_ms, skipped="duplicate"), "duplicate"
    [job_id] = started.ids
    after = replace(after, last_id=job_id, last_ms=occurrence_ms)
    return after, "duplicate" if started.duplicates else "enqueued"


def _run(state: State, schedule: Schedule) -> Enqueued | Refusal:
    """Enqueue a job now, in addition to the schedule's occurrences."""
    if schedule.settings.overlap == "skip" and _has_unfinished(state, schedule):
        return Refusal("last_unfinished", f"job {schedule.last_id}, the last one of {schedule.name}, is not finished")
    started = _start(state, schedule, 0)
    if isinstance(started, Enqueued) and not (started.duplicates and state.rules.schedule_skips_duplicates):
        state.schedules.put(replace(schedule, last_id=started.ids[0], last_ms=0))
    return started


def _start(state: State, schedule: Schedule, occurrence_ms: int) -> Enqueued | Refusal:
    """Enqueue the schedule's job for `occurrence_ms`, or for a manual run if that is 0.

    With the overlap `replace`, the previous job is cancelled only after the new job was added.
    """
    replaces = schedule.settings.overlap == "replace" and _has_unfinished(state, schedule)
    if replaces and not state.rules.schedule_enqueues_before_cancel:
        settle(state, Cancel([schedule.last_id]))
    replaced = state.jobs[schedule.last_id] if replaces and state.rules.schedule_enqueues_before_cancel else None
    started = enqueue(state, Enqueue([schedule.settings.job]), replaced=replaced)
    if isinstance(started, Enqueued) and not started.duplicates:
        if occurrence_ms:
            state.jobs[started.ids[0]].with_details().slot_ms = occurrence_ms
        if replaced is not None:
            settle(state, Cancel([replaced.id]))
    return started


def _has_unfinished(state: State, schedule: Schedule) -> bool:
    """Whether the schedule's last job is unfinished. A moved job does not count: the owner may have no access to it."""
    last = state.jobs.get(schedule.last_id)
    if last is None or last.status in FINISHED or last.is_dead_letter:
        return False
    has_left = last.details is not None and last.details.own is not None
    return not has_left or last.queue == schedule.settings.job.queue or not state.rules.schedule_ignores_moved_job
