"""Creates, plans and changes schedules in the state machine."""

from __future__ import annotations

from typing import Any

from cqueue.server.core.types.operations import (
    ChangeSchedule,
    NewJob,
    Options,
    Plan,
    Planned,
    Rule,
    ScheduleSettings,
    SetSchedule,
)
from cqueue.server.core.types.queries import GetSchedule
from cqueue.server.core.types.results import Accepted, ScheduleFound
from cqueue.server.core.types.schedules import Schedule
from tests.server.core.driver import START_MS, Driver

MINUTE_MS = 60_000
RULE = Rule(every_ms=MINUTE_MS)
FIRST_MS = START_MS + MINUTE_MS


def given_schedule(queue: Driver, name: str = "nightly", job: NewJob | None = None, **settings: Any) -> Schedule:
    """A new schedule without slots."""
    said = ScheduleSettings(RULE, job or NewJob("report", b"1", "reports", Options(tags={"of": name})), **settings)
    [result] = queue.perform(SetSchedule(name, said))
    assert isinstance(result, ScheduleFound)
    return result.schedule


def plan(queue: Driver, *slots: int, name: str = "nightly", **instead: int) -> None:
    """Plan slots as the leader does: after those planned already, unless `instead` has other values."""
    schedule = found(queue, name)
    from_there = {"changed_index": schedule.changed_index, "after_ms": schedule.planned_ms} | instead
    assert queue.perform(Plan([Planned(name, slots=slots, **from_there)])) == [Accepted()]


def given_slots(queue: Driver, count: int = 3, **settings: Any) -> None:
    """A schedule with `count` slots, one every minute."""
    given_schedule(queue, **settings)
    plan(queue, *(FIRST_MS + n * MINUTE_MS for n in range(count)))


def found(queue: Driver, name: str = "nightly") -> Schedule:
    """The schedule as it is now."""
    result = queue.machine.query(GetSchedule(name))
    assert isinstance(result, ScheduleFound)
    return result.schedule


def change(queue: Driver, verb: Any, name: str = "nightly") -> Any:
    """The answer to a change of the schedule."""
    [result] = queue.perform(ChangeSchedule(name, verb))
    return result
