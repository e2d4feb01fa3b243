"""Schedules and their run times, called slots. `cqueue.core.handlers.schedules` enqueues a job for each due slot.

Slots are the times at which a schedule enqueues its job. They are computed outside of the state machine, which knows
neither time zones nor cron, and are logged in advance, a few at a time (`operations.Plan`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from cqueue.core import limits
from cqueue.core.job_history import needed_by
from cqueue.core.operations import ScheduleSettings
from cqueue.core.structures.containers import TimerWheel

Outcome = Literal["enqueued", "duplicate", "missed", "overlap", "refused"]
"""What happened when a schedule was due.

`duplicate` means that the job's unique key was taken. `refused` means that there was no capacity, so the run is
retried.
"""


class Schedule(Struct, array_like=True, frozen=True, gc=False):
    """One schedule, in snapshots and in answers.

    Attributes:
        changed_index: log index of the last change; plans made before it are outdated.
        planned_ms: slots are planned up to this time.
        slots: the planned slots that have not been processed, ascending.
        due_ms: when to process the first of them; 0: there is none.
        came_up_ms: when a slot was processed last. Slots up to this time continue the same series of missed slots.
        missed: number of slots missed in this series.
        last_id, last_ms: the last job, and its slot; 0: none.
        skipped_ms, skipped: the last slot without a job, and the reason.
    """

    name: str
    settings: ScheduleSettings
    changed_index: int
    planned_ms: int
    paused: bool = False
    slots: tuple[int, ...] = ()
    due_ms: int = 0
    came_up_ms: int = 0
    missed: int = 0
    last_id: int = 0
    last_ms: int = 0
    skipped_ms: int = 0
    skipped: Literal["", "missed", "overlap", "duplicate"] = ""

    def missed_before(self, slot_ms: int) -> int:
        """Number of consecutive runs (slots) that the schedule missed just before the run at `slot_ms`."""
        return self.missed if slot_ms <= self.came_up_ms else 0


class Schedules:
    """All schedules by name.

    due: when to process each of them. unplanned: names of those that need more slots; not part of a snapshot.
    """

    __slots__ = ("_by_name", "due", "unplanned")

    def __init__(self) -> None:
        self._by_name: dict[str, Schedule] = {}
        self.due: TimerWheel[str] = TimerWheel()
        self.unplanned: dict[str, None] = {}

    def __len__(self) -> int:
        return len(self._by_name)

    def __iter__(self) -> Iterator[Schedule]:
        """All schedules, in order of creation."""
        return iter(self._by_name.values())

    def __getitem__(self, name: str) -> Schedule:
        return self._by_name[name]

    def get(self, name: str) -> Schedule | None:
        """The schedule `name`, or None."""
        return self._by_name.get(name)

    def memory(self) -> list[tuple[str, int]]:
        """The queue of each schedule, and the bytes that the schedule counts for that queue's quotas."""
        return [(each.settings.job.queue, needed_by([each.settings.job])) for each in self]

    def put(self, schedule: Schedule) -> None:
        """Add a schedule, or replace the one with the same name."""
        name = schedule.name
        before = self._by_name.get(name)
        self.due.move(name, 0 if before is None else before.due_ms, schedule.due_ms)
        self._by_name[name] = schedule
        if schedule.paused or len(schedule.slots) >= limits.SLOTS_PLANNED_MIN:
            self.unplanned.pop(name, None)
        else:
            self.unplanned[name] = None

    def drop(self, schedule: Schedule) -> None:
        """Delete a schedule."""
        self.due.discard(schedule.due_ms, schedule.name)
        self.unplanned.pop(schedule.name, None)
        del self._by_name[schedule.name]
