"""The stored schedules, and the index of their due times."""

from collections.abc import Iterator

from cqueue.server.core.memory.job_memory import needed_by
from cqueue.server.core.structures.timers import TimerWheel
from cqueue.server.core.types import constants
from cqueue.server.core.types.schedules import Schedule


class Schedules:
    """All schedules by name.

    due: when to process each of them. unplanned: names of those that need more occurrences; not part of a snapshot.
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
        if schedule.paused or len(schedule.slots) >= constants.OCCURRENCES_PLANNED_MIN:
            self.unplanned.pop(name, None)
        else:
            self.unplanned[name] = None

    def drop(self, schedule: Schedule) -> None:
        """Delete a schedule."""
        self.due.discard(schedule.due_ms, schedule.name)
        self.unplanned.pop(schedule.name, None)
        del self._by_name[schedule.name]
