"""Clocks: monotonic time for timers, and the log's time, with which the leader stamps entries.

The logic of consensus and of the replica reads the time from a `Clock`, so the simulator and tests can pass their own.
"""

import time
from collections.abc import Collection
from statistics import median_low
from typing import Final, Protocol

from cqueue import logs
from cqueue.system.clock import monotonic_with_sleep

log = logs.of(__name__)

SLEW: Final = 20
"""The log's time runs at most 1/20 slower or faster while it is adjusted to the leader's wall clock."""
SLEW_MS_MAX: Final = 500
"""The largest single adjustment. A twentieth of a night's suspend would skip the grace period of all leases."""
STALE_MS: Final = 10_000
"""After twice this time without a leader, a message whose time has moved on by less than this has been held up."""
FAR_MS: Final = 86_400_000
"""A wall clock that is this far before the newest entry has lost its time, and has no say in the log's first time."""
DISAGREE_MS: Final = 60_000
"""After all nodes were down, a smaller difference between clocks is left to `SLEW`, which removes it in 20 minutes."""
AWAIT_APART_MS: Final = 300_000
AWAIT_CLOCKS_S: Final = 10.0
"""How long the first election waits for missing members, if the present clocks differ by over `AWAIT_APART_MS`."""
FOLLOW_S: Final = 0.05
"""How often a follower sets its copy of the log's time from the leader's messages."""


class Clock(Protocol):
    """A monotonic clock for timers, and a wall clock for the log's time."""

    def monotonic_s(self) -> float:
        """Seconds since some fixed point, including the machine's suspends; never runs backwards."""

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch; may be set, even backwards."""

    def travelled_ms(self) -> int:
        """How far tests have moved the wall clock of all nodes forward, in ms. The log's time jumps by as much."""


class SystemClock:
    """The machine's clock."""

    monotonic_s = staticmethod(monotonic_with_sleep)  # called dozens of times per request

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch."""
        return time.time_ns() // 1_000_000

    def travelled_ms(self) -> int:
        """Always 0, because tests do not move the machine's clock forward."""
        return 0


class LeaderClock:
    """The log's time, in ms since the Unix epoch. It does not jump when the leader changes.

    Followers take it from the leader's messages and continue it with their own monotonic clock, so that a new
    leader goes on where the last one stopped. Only the first leader after all nodes were down starts from the wall
    clocks of the members. A wall clock that is wrong or is changed therefore ends no lease early or late. The leader
    adjusts the time to its wall clock slowly (see `SLEW`), since schedules and `run_at` refer to the time of day.

    _walls_ms: {node id: how far its wall clock was ahead of this node's monotonic clock}.
    _heard_ms: the last time that this node has taken from another node, or has had as the leader.
    _awaited_s: since when this node has waited for the clocks of missing members, or None.
    """

    __slots__ = (
        "_awaited_s",
        "_clock",
        "_follow_at_s",
        "_heard_ms",
        "_is_known",
        "_offset_ms",
        "_slewed_s",
        "_term",
        "_walls_ms",
    )

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._is_known = False
        self._slewed_s = clock.monotonic_s()
        self._offset_ms = 0
        self._term = -1
        self._follow_at_s = 0.0
        self._heard_ms = 0
        self._awaited_s: float | None = None
        self._walls_ms: dict[str, int] = {}
        self._set(clock.wall_ms())

    def observe(self, log_ms: int, term: int, now_s: float) -> None:
        """Adopt the time `log_ms` from a leader's message, at most once per `FOLLOW_S` unless `term` is new."""
        if term == self._term and now_s < self._follow_at_s:
            return
        was_away = self._is_known and self.now_ms() - self._heard_ms > 2 * STALE_MS
        if was_away and abs(log_ms - self._heard_ms) < STALE_MS:
            return  # The message was sent before a suspend, and would undo the time of that suspend.
        self._follow_at_s = now_s + FOLLOW_S
        self.follow(log_ms, term)

    def follow(self, log_ms: int, term: int = 0) -> None:
        """Take over the time from the leader of `term`, or from another node that has heard from a leader.

        A delayed message carries a time that is too old. Within a term, the time is therefore set back only as far as
        the leader could have slowed it down (`SLEW`).
        """
        slew_ms = self._slew_ms()
        self._set(max(log_ms, self.now_ms() - slew_ms) if term == self._term else log_ms)
        self._term = term
        self._heard_ms = log_ms
        self._is_known = True

    def note_wall_clock(self, node_id: str, wall_ms: int) -> None:
        """Record what the wall clock of another node shows now."""
        self._walls_ms[node_id] = wall_ms - int(self._clock.monotonic_s() * 1000)

    def _wall_clocks_ms(self, others: Collection[str]) -> list[int]:
        """What the wall clocks of this node and of `others` show now, as far as they are known; the highest first."""
        monotonic_ms = int(self._clock.monotonic_s() * 1000)
        others_ms = [monotonic_ms + self._walls_ms[member] for member in others if member in self._walls_ms]
        return sorted([self._clock.wall_ms(), *others_ms], reverse=True)

    def awaits_clocks(self, others: Collection[str]) -> bool:
        """Whether to put off an election, because only the missing ones of the other members can decide the time."""
        if self._is_known:
            return False
        walls_ms = self._wall_clocks_ms(others)
        apart_ms = walls_ms[0] - walls_ms[-1]
        if len(walls_ms) > len(others) or apart_ms <= AWAIT_APART_MS:
            return False
        if self._awaited_s is None:
            self._awaited_s = self._clock.monotonic_s()
            log.warning("clocks_disagree", apart_s=apart_ms // 1000, wait_s=AWAIT_CLOCKS_S)
        return self._clock.monotonic_s() < self._awaited_s + AWAIT_CLOCKS_S

    def catch_up(self, others: Collection[str]) -> bool:
        """Jump to the time that the clocks of a majority have reached, if that is far ahead. Returns whether it is."""
        walls_ms = self._wall_clocks_ms(others)
        majority = (len(others) + 1) // 2 + 1
        if len(walls_ms) < majority or walls_ms[majority - 1] <= self.now_ms() + DISAGREE_MS:
            return False
        self.follow(walls_ms[majority - 1], self._term)
        return True

    def lead(self, newest_ms: int, connected: Collection[str] = ()) -> None:
        """On becoming leader: if the log's time is unknown, start it at the median of the members' wall clocks.

        Of two clocks the earlier one counts: a time that is behind only delays jobs, but one that is ahead deletes
        them. newest_ms: the stamp of the newest entry, before which the time never starts. connected: the ids of the
        other members that are connected.
        """
        if self._is_known:
            return
        plausible_ms = [wall_ms for wall_ms in self._wall_clocks_ms(connected) if wall_ms >= newest_ms - FAR_MS]
        start_ms = max(newest_ms, median_low(plausible_ms or [newest_ms]))
        if newest_ms and start_ms > newest_ms + FAR_MS:
            # Only the operator can tell a long rest from a wrong clock.
            log.warning("clock_far_after_log", ahead_s=(start_ms - newest_ms) // 1000, clocks=len(plausible_ms))
        self.follow(start_ms)

    def adjust(self, log_ms: int) -> None:
        """On the leader, periodically: move the time a little toward the wall clock, and at least up to `log_ms`."""
        slew_ms, now_ms = self._slew_ms(), self.now_ms()
        if slew_ms:
            self._heard_ms = now_ms
            slew_ms = min(slew_ms, SLEW_MS_MAX)
            now_ms += max(-slew_ms, min(slew_ms, self._clock.wall_ms() - now_ms))
        if slew_ms or now_ms < log_ms:
            self._set(max(now_ms, log_ms))

    def _slew_ms(self) -> int:
        """How far the time may be adjusted for the period since the last call, in ms."""
        now_s = self._clock.monotonic_s()
        slew_ms = int((now_s - self._slewed_s) * 1000) // SLEW
        if slew_ms:
            self._slewed_s = now_s
        return slew_ms

    def now_ms(self) -> int:
        """The log's time now, for the next entry's stamp."""
        return self._offset_ms + int(self._clock.monotonic_s() * 1000) + self._clock.travelled_ms()

    @property
    def known_ms(self) -> int | None:
        """The log's time if this node took it from a leader or leads itself; else None."""
        return self.now_ms() if self._is_known else None

    def _set(self, now_ms: int) -> None:
        self._offset_ms = now_ms - int(self._clock.monotonic_s() * 1000) - self._clock.travelled_ms()
