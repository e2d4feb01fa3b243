"""Proposals that the leader makes without a client, when something is due: schedules, retries, expired leases.

They advance the time in the log. An idle cluster in which nothing is due logs nothing.
"""

from itertools import islice
from math import inf
from typing import Final

from cqueue import logs
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.operations import Plan, Planned
from cqueue.server.core.types.schedules import Schedule
from cqueue.server.node import cron, ipc
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.node import Consensus

log = logs.of(__name__)

PROPOSE_AGAIN_S: Final = 1.0
"""Time after which a schedule's occurrences are proposed again, since a proposal may be lost."""
AHEAD_MS: Final = 86_400_000
"""How far ahead a schedule's occurrences are logged, apart from the next one. So new time zones apply in a day."""
PLANS_MAX: Final = 100
"""Maximum number of schedules planned in one iteration."""
PLANNING_S_MAX: Final = 0.01
"""Time limit for planning in one iteration; the other schedules follow in the next one."""


class LeaderDuties:
    """Proposes ticks (empty entries that advance the log's time) and occurrences of schedules when due."""

    def __init__(self, clock: Clock) -> None:
        self._planner = Planner(clock)

    def perform(self, consensus: Consensus, machine: StateMachine) -> None:
        """On the leader: propose a tick if something is due, and occurrences for schedules that need them."""
        if consensus.is_leader:
            consensus.adjust_time(machine.now_ms)
        self._planner.plan(consensus, machine)
        if self._due_in_s(consensus, machine) <= 0:
            consensus.propose(log_entry.TICK)

    def wait_s_max(self, consensus: Consensus, machine: StateMachine) -> float:
        """Seconds until the leader has to propose something, unless an entry is applied before then."""
        return 0.0 if self._planner.has_work(consensus, machine) else self._due_in_s(consensus, machine)

    def _due_in_s(self, consensus: Consensus, machine: StateMachine) -> float:
        if not consensus.is_leader or consensus.has_unapplied:
            return inf
        now_ms, from_ms = consensus.now_ms(), machine.due_from_ms()
        due_ms = from_ms if from_ms > now_ms else machine.next_due_ms()
        return inf if due_ms is None else (due_ms - now_ms) / 1000


class Planner:
    """Computes the next occurrences of each schedule, and proposes them to the log before they are due.

    The state machine ignores a proposal that does not continue from the last occurrence in the log. So it does no
    harm if occurrences are proposed twice, or by two leaders.

    _last: the last plan proposed, which may not be applied yet.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last: Planned | None = None
        self._again_s = 0.0

    def has_work(self, consensus: Consensus, machine: StateMachine) -> bool:
        """Whether this node leads, and some schedule needs occurrences that are not proposed yet."""
        if not machine.state.schedules.unplanned or not consensus.is_leader:
            return False
        if self._last is None or self._again_s <= self._clock.monotonic_s():
            return True
        schedule = machine.state.schedules.get(self._last.name)
        return schedule is None or (schedule.changed_index, schedule.planned_ms) != (
            self._last.changed_index,
            self._last.after_ms,
        )

    def plan(self, consensus: Consensus, machine: StateMachine) -> None:
        """Propose occurrences for some of the schedules that have few left."""
        if not self.has_work(consensus, machine):
            return
        schedules, plans = machine.state.schedules, []
        now_ms = max(consensus.now_ms(), machine.now_ms)
        until_s = self._clock.monotonic_s() + PLANNING_S_MAX
        for name in list(islice(schedules.unplanned, PLANS_MAX)):
            schedule = schedules.get(name)
            occurrences = schedule and self._next_occurrences(schedule, now_ms)
            if schedule and occurrences:
                plans.append(Planned(name, schedule.changed_index, schedule.planned_ms, occurrences))
            else:
                # Nothing to plan, or not before its next occurrence has come up, which puts the schedule
                # back into `unplanned`.
                schedules.unplanned.pop(name)
            if self._clock.monotonic_s() >= until_s:
                break
        if plans:
            self._last, self._again_s = plans[-1], until_s + PROPOSE_AGAIN_S
            consensus.propose(log_entry.encode(0, 0, 0, [ipc.encode(Plan(plans))]))

    def _next_occurrences(self, schedule: Schedule, now_ms: int) -> tuple[int, ...]:
        try:
            return _next_occurrences(schedule, now_ms)
        except cron.UnreadableRule as error:
            log.warning("schedule_not_planned", schedule=schedule.name, why=str(error))
            return ()


def _next_occurrences(schedule: Schedule, now_ms: int) -> tuple[int, ...]:
    """A schedule's next occurrences after those already logged, without missed runs that will not be caught up on."""
    rule, after_ms = schedule.settings.rule, cron.plan_end_ms(schedule)
    late_ms = now_ms - constants.OCCURRENCE_LATE_MS
    missed: tuple[int, ...] = ()
    if after_ms < late_ms:
        if schedule.slots:
            # These occurrences come up first, which determines how many missed ones are caught up on.
            return ()
        if after_ms < schedule.came_up_ms:
            late_ms = min(late_ms, schedule.came_up_ms + 1)
        # Include one more than will be caught up on, so that the log can tell that occurrences were missed.
        missed_max = 1 + max(schedule.settings.missed_max - schedule.missed_before(after_ms + 1), 0)
        found = cron.next_slots(rule, after_ms, min(missed_max, constants.OCCURRENCES_PLANNED_MAX))
        missed = tuple(at_ms for at_ms in found if at_ms < late_ms)
        after_ms = late_ms - 1 if len(missed) == missed_max else max(missed, default=after_ms)
    occurrences = missed + cron.next_slots(rule, after_ms, constants.OCCURRENCES_PLANNED_MAX - len(missed))
    soon = tuple(at_ms for at_ms in occurrences if at_ms <= now_ms + AHEAD_MS)
    return soon if soon or schedule.slots else occurrences[:1]
