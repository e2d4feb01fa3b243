"""The time that leaders stamp into the log."""

from __future__ import annotations

import pytest

from cqueue.server.raft.clock import SLEW, SLEW_MS_MAX, LeaderClock
from tests.server.raft.media import ManualClock


class WallClock(ManualClock):
    """A clock whose wall time is wrong by `wrong_ms`."""

    def __init__(self, wrong_ms: int = 0) -> None:
        super().__init__()
        self.wrong_ms = wrong_ms

    def wall_ms(self) -> int:
        """See `cqueue.server.raft.clock.Clock`."""
        return super().wall_ms() + self.wrong_ms


HOUR_MS = 3_600_000


def test_the_first_leader_starts_from_its_wall_clock() -> None:
    """No other time is known."""
    clock = LeaderClock(WallClock(HOUR_MS))
    clock.lead(0)
    assert clock.now_ms() == 1_000_000 + HOUR_MS


def test_a_new_leader_continues_the_previous_leaders_time() -> None:
    """At the rate of its monotonic clock, whatever its wall clock says."""
    machine = WallClock(HOUR_MS)
    clock = LeaderClock(machine)
    assert clock.known_ms is None
    clock.follow(1_000_000)
    machine.now_s += 2.5
    clock.lead(0)
    assert clock.now_ms() == clock.known_ms == 1_002_500


def test_a_leader_approaches_its_wall_clock_slowly() -> None:
    """By one part in `SLEW`, in either direction; time never runs backwards."""
    for wrong_ms in (-HOUR_MS, HOUR_MS):
        machine = WallClock(wrong_ms)
        clock = LeaderClock(machine)
        clock.follow(1_000_000)
        clock.lead(0)
        machine.now_s += 10
        clock.adjust(0)
        assert clock.now_ms() == 1_010_000 + (10_000 // SLEW if wrong_ms > 0 else -10_000 // SLEW)


def test_a_small_difference_is_corrected_exactly() -> None:
    """Afterwards the log's time equals the wall clock's."""
    machine = WallClock(-30)
    clock = LeaderClock(machine)
    clock.follow(1_000_000)
    clock.lead(0)
    for _ in range(10):
        machine.now_s += 1
        clock.adjust(0)
    assert clock.now_ms() == machine.wall_ms()


def test_a_leader_is_never_behind_its_log() -> None:
    """After a restart the log may be ahead of the wall clock; time continues from there."""
    machine = WallClock()
    clock = LeaderClock(machine)
    clock.lead(0)
    clock.adjust(1_000_000 + HOUR_MS)
    machine.now_s += 1
    assert clock.now_ms() == 1_001_000 + HOUR_MS


def test_a_delayed_message_does_not_set_the_time_back() -> None:
    """Within a term, the leader slows the time down by at most one part in `SLEW`."""
    machine = WallClock()
    clock = LeaderClock(machine)
    clock.follow(1_000_000)
    machine.now_s += 2
    clock.follow(1_000_500)
    assert clock.now_ms() == 1_002_000 - 2_000 // SLEW


def test_a_clock_that_knows_no_leader_shows_its_wall_time() -> None:
    assert LeaderClock(WallClock(HOUR_MS)).now_ms() == 1_000_000 + HOUR_MS


@pytest.mark.parametrize("term", [1, 2])
def test_a_message_from_before_a_suspend_does_not_undo_its_time(term: int) -> None:
    machine = WallClock()
    clock = LeaderClock(machine)
    clock.observe(1_000_000, 1, machine.now_s)
    machine.now_s += 8 * 3_600
    clock.observe(1_000_100, term, machine.now_s)
    assert clock.now_ms() == machine.wall_ms()


def test_a_suspend_lets_no_wrong_wall_clock_move_the_time_at_once() -> None:
    machine = WallClock(HOUR_MS)
    clock = LeaderClock(machine)
    clock.follow(1_000_000)
    machine.now_s += 8 * 3_600
    clock.adjust(0)
    assert clock.now_ms() == 1_000_000 + 8 * HOUR_MS + SLEW_MS_MAX


DAY_MS = 24 * HOUR_MS


@pytest.mark.parametrize(
    ("own_ms", "others_ms", "starts_ms"),
    [
        (365 * DAY_MS, [5], 5),
        (365 * DAY_MS, [5, 9], 9),
        (5, [365 * DAY_MS], 5),
        (5, [-2 * DAY_MS], 5),
        (-2 * DAY_MS, [5], 5),
        (-2 * DAY_MS, [-3 * DAY_MS], 0),
        (5, [-HOUR_MS], 0),
        (HOUR_MS, [None], HOUR_MS),
    ],
)
def test_the_first_leader_starts_at_the_lower_median_of_the_plausible_clocks(own_ms, others_ms, starts_ms) -> None:
    """All times count from the newest entry. None is a member whose clock is unknown."""
    newest_ms, clock = 1_000_000, LeaderClock(WallClock(own_ms))
    clock.note_wall_clock("not connected", newest_ms + 1)
    for number, wall_ms in enumerate(others_ms):
        if wall_ms is not None:
            clock.note_wall_clock(str(number), newest_ms + wall_ms)
    clock.lead(newest_ms, [str(number) for number in range(len(others_ms))])
    assert clock.now_ms() == newest_ms + starts_ms


@pytest.mark.parametrize(("wrong_ms", "warnings"), [(HOUR_MS, 0), (2 * DAY_MS, 1)])
def test_a_start_long_after_the_newest_entry_is_logged(wrong_ms, warnings, caplog) -> None:
    LeaderClock(WallClock(wrong_ms)).lead(1_000_000)
    assert caplog.text.count("clock_far_after_log") == warnings


@pytest.mark.parametrize(
    ("own_ms", "others_ms", "jump_ms"),
    [
        (0, [HOUR_MS, DAY_MS], HOUR_MS),
        (DAY_MS, [0, 0], 0),
        (DAY_MS, [None, None], 0),
        (0, [DAY_MS, DAY_MS, None, None], 0),
        (0, [-HOUR_MS, -HOUR_MS], 0),
    ],
)
def test_the_time_catches_up_only_with_a_majority_of_all_members(own_ms, others_ms, jump_ms) -> None:
    clock = LeaderClock(WallClock(own_ms))
    clock.follow(1_000_000)
    for number, wall_ms in enumerate(others_ms):
        if wall_ms is not None:
            clock.note_wall_clock(str(number), 1_000_000 + wall_ms)
    assert clock.catch_up([str(number) for number in range(len(others_ms))]) == bool(jump_ms)
    assert clock.now_ms() == 1_000_000 + jump_ms
