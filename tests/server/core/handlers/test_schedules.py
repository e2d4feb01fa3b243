"""Schedules in the state machine: each slot is processed once, by the settings of its schedule."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import Unique
from cqueue.server.core.types.operations import (
    ChangeSchedule,
    Idempotent,
    NewJob,
    Options,
    Overlap,
    Plan,
    Planned,
    Rule,
    ScheduleSettings,
    SetSchedule,
)
from cqueue.server.core.types.queries import GetSchedule, ListSchedules
from cqueue.server.core.types.results import Accepted, Enqueued, Refusal, ScheduleFound, SchedulesFound
from tests.server.core.driver import START_MS, Driver
from tests.server.core.schedules import FIRST_MS, MINUTE_MS, RULE, change, found, given_schedule, given_slots, plan
from tools.simulation import invariants


def slots_of(queue: Driver) -> list[int]:
    """The slot of each job, in minutes since the first slot; -1 for a job without one."""
    details = [job.details for job in queue.page(count=100).jobs]
    return [(each.slot_ms - FIRST_MS) // MINUTE_MS if each and each.slot_ms else -1 for each in details]


def test_a_slot_enqueues_its_job_exactly_when_it_is_due(queue: Driver) -> None:
    """With the options that the schedule has for it, and the time of the slot."""
    given_slots(queue)
    assert queue.machine.next_due_ms() == FIRST_MS
    queue.pass_time(MINUTE_MS - 1)
    assert slots_of(queue) == []
    queue.pass_time(1)
    [job] = queue.page().jobs
    assert (job.type, job.queue, job.payload, job.tags) == ("report", "reports", b"1", {"of": "nightly"})
    assert job.details is not None
    assert job.details.slot_ms == FIRST_MS
    assert (found(queue).last_id, found(queue).last_ms) == (job.id, FIRST_MS)
    queue.pass_time(0)
    assert slots_of(queue) == [0]
    queue.pass_time(2 * MINUTE_MS)
    queue.pass_time(0)
    assert slots_of(queue) == [0, 1, 2]
    assert queue.machine.next_due_ms() != FIRST_MS
    assert invariants.check(queue.machine) == []


def test_an_outdated_plan_is_ignored(queue: Driver) -> None:
    """A former leader may have proposed the same slots."""
    given_slots(queue, 1)
    before = found(queue)
    plan(queue, FIRST_MS, FIRST_MS + 1, after_ms=START_MS)
    plan(queue, FIRST_MS + 1, changed_index=before.changed_index - 1)
    plan(queue, FIRST_MS + 5, FIRST_MS + 5)
    plan(queue, FIRST_MS)
    queue.perform(Plan([Planned("another", 1, START_MS, (FIRST_MS,))]))
    assert found(queue) == before


def test_a_snapshot_contains_the_planned_slots(queue: Driver) -> None:
    """And the state of the schedule."""
    given_slots(queue)
    queue.pass_time(MINUTE_MS)
    before = queue.machine.snapshot()
    queue.restart()
    assert queue.machine.snapshot() == before
    assert list(queue.machine.state.schedules.unplanned) == ["nightly"]
    queue.pass_time(MINUTE_MS)
    assert slots_of(queue) == [0, 1]


@pytest.mark.parametrize(("missed_max", "made_up_for"), [(0, []), (1, [0]), (3, [0, 1, 2]), (9, [0, 1, 2, 3, 4])])
def test_missed_slots_enqueue_their_jobs_later_up_to_missed_max(
    queue: Driver, missed_max: int, made_up_for: list[int]
) -> None:
    """The first ones. Slots that are only slightly late do not count as missed."""
    given_slots(queue, 7, missed_max=missed_max)
    queue.pass_time(6 * MINUTE_MS + constants.OCCURRENCE_LATE_MS + 1 - MINUTE_MS)
    for _ in range(8):
        queue.pass_time(0)
    assert slots_of(queue) == [*made_up_for, 5]
    schedule = found(queue)
    assert schedule.missed == 0
    assert (schedule.skipped, schedule.skipped_ms) == (
        ("", 0) if missed_max > 5 else ("missed", FIRST_MS + 4 * MINUTE_MS)
    )


def test_missed_max_applies_to_each_outage(queue: Driver) -> None:
    """In each of two outages, two slots are missed, and one of them enqueues its job."""
    given_schedule(queue, missed_max=1)
    plan(queue, *(FIRST_MS + n * MINUTE_MS for n in (0, 1, 10, 11)))
    for _ in range(2):
        queue.pass_time(10 * MINUTE_MS)
        queue.pass_time(0)
        assert (found(queue).missed, found(queue).skipped) == (2, "missed")
    assert slots_of(queue) == [0, 10]


@pytest.mark.parametrize(("overlap", "slots"), [("start", [0, 1]), ("skip", [0]), ("replace", [0, 1])])
def test_overlap_decides_what_a_slot_does_while_the_last_job_is_unfinished(
    queue: Driver, overlap: Overlap, slots: list[int]
) -> None:
    """It adds another job, adds none, or replaces the last one."""
    given_slots(queue, overlap=overlap)
    queue.pass_time(MINUTE_MS)
    queue.pass_time(MINUTE_MS)
    assert slots_of(queue) == slots
    assert queue.status(1) == ("CANCELLED" if overlap == "replace" else "QUEUED")
    assert found(queue).skipped == ("overlap" if overlap == "skip" else "")
    for job in queue.dequeue(2, queues=("reports",)):
        queue.conclude(job.id)
    queue.pass_time(MINUTE_MS)
    assert slots_of(queue)[-1] == 2


def given_a_last_job(queue: Driver, *, is_held: bool, unique: Unique | None = None) -> None:
    """A schedule that replaces its last job, which waits or is leased."""
    given_slots(queue, job=NewJob("report", b"1", "reports", Options(unique=unique)), overlap="replace")
    queue.pass_time(MINUTE_MS)
    if is_held:
        queue.dequeue(queues=("reports",), lease_ms=9 * MINUTE_MS)


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("unique", [Unique("k"), Unique("k", "queued"), Unique("k", "window", 9 * MINUTE_MS)])
def test_a_job_that_replaces_another_takes_over_its_unique_key(queue: Driver, unique: Unique, *, is_held: bool) -> None:
    """So each slot can add its job, however long the key is taken."""
    given_a_last_job(queue, is_held=is_held, unique=unique)
    for _ in range(2):
        queue.pass_time(MINUTE_MS)
    if is_held:
        assert queue.conclude(1) == "CANCELLED"
    assert queue.statuses(1, 2, 3) == ["CANCELLED", "CANCELLED", "QUEUED"]
    assert queue.enqueue("report", queue="reports", unique=unique) == [3]
    assert slots_of(queue) == [0, 1, 2]
    assert invariants.check(queue.machine) == []


@pytest.mark.parametrize("is_held", [False, True])
def test_the_last_job_is_not_cancelled_if_it_cannot_be_replaced(queue: Driver, *, is_held: bool) -> None:
    """Another job has the unique key, so none is enqueued."""
    given_a_last_job(queue, is_held=is_held)
    queue.enqueue("report", queue="reports", unique=Unique("k"))
    given_schedule(queue, job=NewJob("report", b"1", "reports", Options(unique=Unique("k"))), overlap="replace")
    assert change(queue, "run") == Enqueued([2], [0])
    assert queue.statuses(1, 2) == ["IN_PROGRESS" if is_held else "QUEUED", "QUEUED"]
    assert not queue.job(1).cancel_requested


@pytest.mark.parametrize("overlap", ["replace", "skip"])
def test_a_job_that_was_moved_away_is_not_the_last_one(queue: Driver, overlap: Overlap) -> None:
    """The owner of the schedule may not access its new queue. Back in its own, it is the last one again."""
    given_slots(queue, job=NewJob("report", b"1", "reports"), overlap=overlap)
    queue.pass_time(MINUTE_MS)
    queue.update(1, queue="others")
    queue.pass_time(MINUTE_MS)
    assert queue.statuses(1, 2) == ["QUEUED", "QUEUED"]
    queue.update(2, queue="others")
    queue.update(2, queue="reports")
    queue.pass_time(MINUTE_MS)
    assert queue.status(2) == ("CANCELLED" if overlap == "replace" else "QUEUED")
    assert (queue.status(3) == "QUEUED") == (overlap == "replace")


def test_a_run_that_is_refused_changes_nothing(queue: Driver) -> None:
    """The last job is cancelled only if the new one is accepted. The same applies to a slot."""
    queue.set_queue("reports", max_depth=1)
    given_a_last_job(queue, is_held=False)
    assert change(queue, "run") == Enqueued([2])
    assert queue.statuses(1, 2) == ["CANCELLED", "QUEUED"]
    queue.dequeue(queues=("reports",), lease_ms=9 * MINUTE_MS)
    queue.enqueue("mail", queue="reports")
    assert change(queue, "run").code == "queue_full"
    queue.pass_time(MINUTE_MS)
    assert queue.machine.occurrence_outcomes == ["refused"]
    assert not queue.job(2).cancel_requested


def test_a_slot_is_retried_while_its_queue_is_full(queue: Driver) -> None:
    """After a short delay, so that no job is lost."""
    given_slots(queue)
    queue.set_queue("reports", max_depth=1)
    queue.enqueue("mail", queue="reports")
    queue.pass_time(MINUTE_MS)
    assert slots_of(queue) == [-1]
    assert queue.machine.next_due_ms() == queue.now_ms + constants.OCCURRENCE_RETRY_MS
    queue.cancel(1)
    queue.pass_time(constants.OCCURRENCE_RETRY_MS)
    assert slots_of(queue) == [-1, 0]


def test_a_slot_whose_unique_key_is_taken_adds_nothing(queue: Driver) -> None:
    """The schedule shows why, and does not take the job that has the key for its own."""
    queue.enqueue("report", queue="reports", unique=Unique("k"))
    given_slots(queue, job=NewJob("report", b"1", "reports", Options(unique=Unique("k"))))
    queue.pass_time(MINUTE_MS)
    assert slots_of(queue) == [-1]
    assert (found(queue).last_id, found(queue).skipped) == (0, "duplicate")


def test_the_outcome_of_each_occurrence_is_reported(queue: Driver) -> None:
    """The node counts the outcomes for its metrics."""
    queue.set_queue("reports", max_depth=1)
    unique = NewJob("report", b"1", "reports", Options(unique=Unique("k")))
    given_slots(queue, 9)
    for settings, minutes, outcome in (
        ({"job": unique}, 1, "enqueued"),
        ({"job": unique}, 1, "duplicate"),
        ({"overlap": "skip"}, 1, "overlap"),
        ({}, 1, "refused"),
        ({"missed_max": 0}, 2, "missed"),
    ):
        given_schedule(queue, **settings)
        assert queue.machine.occurrence_outcomes == []
        queue.pass_time(minutes * MINUTE_MS)
        assert queue.machine.occurrence_outcomes == [outcome]


def test_a_paused_schedule_has_no_slots(queue: Driver) -> None:
    """Slots during the pause do not count as missed, and a plan from before the pause is ignored."""
    given_slots(queue)
    before = found(queue)
    paused = change(queue, "pause").schedule
    assert (paused.paused, paused.slots) == (True, ())
    assert change(queue, "pause").schedule == paused
    assert not queue.machine.state.schedules.unplanned
    plan(queue, FIRST_MS + 9 * MINUTE_MS, changed_index=before.changed_index, after_ms=before.planned_ms)
    queue.pass_time(5 * MINUTE_MS)
    resumed = change(queue, "resume").schedule
    assert (resumed.paused, resumed.slots, resumed.planned_ms) == (False, (), queue.now_ms)
    assert list(queue.machine.state.schedules.unplanned) == ["nightly"]
    assert slots_of(queue) == []


def test_a_schedule_can_be_run_manually(queue: Driver) -> None:
    """The job has no slot. With the overlap `skip`, the run is refused while the last job is unfinished."""
    given_slots(queue, overlap="skip")
    change(queue, "pause")
    assert change(queue, "run") == Enqueued([1])
    assert slots_of(queue) == [-1]
    refusal = change(queue, "run")
    assert isinstance(refusal, Refusal)
    assert refusal.code == "last_unfinished"
    queue.cancel(1)
    queue.set_queue("reports", max_depth=1)
    queue.enqueue("mail", queue="reports")
    assert change(queue, "run").code == "queue_full"
    assert found(queue).last_id == 1


def test_a_schedule_keeps_its_slots_until_its_rule_changes(queue: Driver) -> None:
    """Deployments send it again and again; no slot may be processed twice or skipped because of that."""
    given_slots(queue)
    slots = found(queue).slots
    assert given_schedule(queue, missed_max=0).slots == slots
    queue.pass_time(5)
    settings = ScheduleSettings(Rule("0 3 * * *", "UTC"), NewJob("report", b"1"))
    [changed] = queue.perform(SetSchedule("nightly", settings))
    assert (changed.schedule.slots, changed.schedule.planned_ms) == ((), queue.now_ms)
    assert queue.machine.next_due_ms() is None


def test_a_dropped_schedule_enqueues_no_more_jobs(queue: Driver) -> None:
    """Its existing jobs stay."""
    given_slots(queue)
    queue.pass_time(MINUTE_MS)
    assert change(queue, "drop") == Accepted()
    queue.pass_time(9 * MINUTE_MS)
    assert slots_of(queue) == [0]
    for verb in ("drop", "pause", "resume", "run"):
        assert change(queue, verb).code == "schedule_not_found"


def test_the_number_of_schedules_is_limited(queue: Driver, limit: Callable[..., None]) -> None:
    """Existing ones can be changed at the limit."""
    limit(SCHEDULES_MAX=1)
    given_schedule(queue)
    [refusal] = queue.perform(SetSchedule("another", ScheduleSettings(RULE, NewJob("report", b"1"))))
    assert refusal.code == "too_many_schedules"
    given_schedule(queue, missed_max=0)


def test_one_entry_processes_a_limited_number_of_slots(queue: Driver, limit: Callable[..., None]) -> None:
    """So it does not delay other requests, however many schedules are due at the same time."""
    limit(SWEEP_SLOTS_MAX=2)
    for name in "abcde":
        given_schedule(queue, name)
        plan(queue, FIRST_MS, name=name)
    queue.pass_time(MINUTE_MS)
    for jobs in (2, 4, 5, 5):
        assert len(slots_of(queue)) == jobs
        queue.pass_time(0)


def test_a_caller_may_access_only_the_schedules_of_its_queues(queue: Driver, wording) -> None:
    """Others are treated as unknown."""
    given_schedule(queue, "a")
    given_schedule(queue, "b", NewJob("mail", b"1", "mail"))
    settings = ScheduleSettings(RULE, NewJob("mail", b"2", "mail"))
    mine = ("mail",)
    refusal = queue.machine.query(GetSchedule("a", mine))
    assert (refusal.code, refusal.detail) == ("schedule_not_found", wording)
    assert isinstance(queue.machine.query(GetSchedule("b", mine)), ScheduleFound)
    [change, drop, refused] = queue.perform(
        SetSchedule("b", settings, mine), ChangeSchedule("a", "drop", mine), SetSchedule("a", settings, mine)
    )
    assert change.schedule.settings == settings
    assert (drop.code, refused.code) == ("schedule_not_found", "insufficient_scope")
    page = queue.machine.query(ListSchedules(reach=mine))
    assert isinstance(page, SchedulesFound)
    assert ([schedule.name for schedule in page.schedules], page.next) == (["b"], None)


def test_a_change_with_an_idempotency_key_takes_effect_once(queue: Driver) -> None:
    """The answer to a repeated request shows the current schedule, if it still exists."""
    given_slots(queue)
    pause = Idempotent("k", b"", ChangeSchedule("nightly", "pause"))
    run = Idempotent("l", b"", ChangeSchedule("nightly", "run"))
    assert pause.weight == 1
    assert queue.perform(pause, run)[1] == Enqueued([1])
    change(queue, "resume")
    [again, ran] = queue.perform(pause, run)
    assert not again.schedule.paused
    assert ran == Enqueued([1])
    change(queue, "drop")
    assert queue.perform(pause)[0].code == "schedule_not_found"


def test_a_repeated_creation_succeeds_although_the_schedule_was_deleted_since(queue: Driver) -> None:
    settings = ScheduleSettings(Rule(every_ms=MINUTE_MS), NewJob("A", b"0"), 0, "start")
    creation = Idempotent("k", b"", SetSchedule("nightly", settings))
    queue.perform(creation)
    change(queue, "drop")
    [again] = queue.perform(creation)
    assert again.schedule.settings == settings
    assert queue.machine.query(GetSchedule("nightly")).code == "schedule_not_found"


SLOTS = (FIRST_MS, FIRST_MS + MINUTE_MS)


@pytest.mark.parametrize(
    "spoilt",
    [
        {"slots": SLOTS[::-1]},
        {"planned_ms": 1},
        {"paused": True},
        {"due_ms": START_MS + 1},
        {"slots": ()},
    ],
)
def test_an_inconsistent_schedule_is_reported(queue: Driver, spoilt: dict[str, Any], wording) -> None:
    """Each case breaks one rule about the slots and the timer."""
    given_slots(queue, 2)
    assert invariants.check(queue.machine) == []
    queue.machine.state.schedules.put(replace(found(queue), **spoilt))
    assert invariants.check(queue.machine) == wording


def test_a_schedule_without_a_timer_is_reported(queue: Driver, wording) -> None:
    """And a timer without a schedule."""
    given_slots(queue, 2)
    due = queue.machine.state.schedules.due
    due.discard(FIRST_MS, "nightly")
    due.add(5, ["x"])
    assert invariants.check(queue.machine)[:2] == wording
