"""Schedules and their occurrences. `cqueue.server.core.handlers.schedules` enqueues a job for each due occurrence.

Occurrences are the times at which a schedule enqueues its job. They are computed outside of the state machine, which
knows neither time zones nor cron, and are logged in advance, a few at a time (`operations.Plan`).
"""

from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from cqueue.server.core.types.operations import ScheduleSettings
from cqueue.server.core.types.rules import Rules

Outcome = Literal["enqueued", "duplicate", "missed", "overlap", "refused"]
"""What happened when a schedule was due.

`duplicate` means that the job's unique key was taken. `refused` means that there was no capacity, so the run is
retried.
"""


class Schedule(Struct, array_like=True, frozen=True, gc=False):
    """One schedule, in snapshots and in answers.

    Attributes:
        changed_index: log index of the last change; plans made before it are outdated.
        planned_ms: occurrences are planned up to this time.
        slots: the planned occurrences that have not been processed, ascending.
        due_ms: when to process the first of them; 0: there is none.
        came_up_ms: when an occurrence was last processed. Occurrences up to then continue the same series of misses.
        missed: number of occurrences missed in this series.
        last_id, last_ms: the last job, and its occurrence; 0: none.
        skipped_ms, skipped: the last occurrence without a job, and the reason.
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

    def missed_before(self, occurrence_ms: int) -> int:
        """Number of consecutive occurrences that the schedule missed just before the one at `occurrence_ms`."""
        return self.missed if occurrence_ms <= self.came_up_ms else 0


def stored_settings(settings: ScheduleSettings, rules: Rules) -> ScheduleSettings:
    """The settings without `shares_key` while a member may lack that field, and would store another state."""
    job = settings.job
    if job.options is None or rules.keys_belong_to_types:
        return settings
    return replace(settings, job=replace(job, options=replace(job.options, shares_key=False)))
