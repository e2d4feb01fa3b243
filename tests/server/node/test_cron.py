"""Slots of schedules: cron expressions in time zones with daylight saving time, and intervals."""

from __future__ import annotations

import zoneinfo
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from importlib.resources import files
from itertools import islice, takewhile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cqueue.server.core.types.operations import Rule
from cqueue.server.node import cron as timetable

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
BERLIN = "Europe/Berlin"


def ms(text: str) -> int:
    """Milliseconds from the epoch to a time in UTC."""
    return (datetime.fromisoformat(f"{text}+00:00") - EPOCH) // timedelta(milliseconds=1)


def next_slots(cron: str, after: str, zone: str = BERLIN, count: int = 3) -> list[str]:
    """The next slots after a time; both are in UTC."""
    found = islice(timetable.slots(Rule(cron, zone), ms(after)), count)
    return [(EPOCH + timedelta(milliseconds=slot_ms)).strftime("%m-%d %H:%M") for slot_ms in found]


@pytest.mark.parametrize(
    ("cron", "after", "slots"),
    [
        ("0 3 * * *", "2026-01-02T03:00", ["01-03 02:00", "01-04 02:00", "01-05 02:00"]),
        # Clocks go from 02:00 to 03:00 on March 29, so the slot at 02:30 moves to 03:00.
        ("30 2 * * *", "2026-03-28T02:00", ["03-29 01:00", "03-30 00:30", "03-31 00:30"]),
        ("*/30 * * * *", "2026-03-29T00:00", ["03-29 00:30", "03-29 01:00", "03-29 01:30"]),
        # Clocks go from 03:00 back to 02:00 on October 25, and only the first 02:30 is a slot.
        ("30 2 * * *", "2026-10-24T02:00", ["10-25 00:30", "10-26 01:30", "10-27 01:30"]),
        ("30 2 * * *", "2026-10-25T00:45", ["10-26 01:30", "10-27 01:30", "10-28 01:30"]),
        ("30 2 * * *", "2026-10-25T01:15", ["10-26 01:30", "10-27 01:30", "10-28 01:30"]),
        ("*/30 * * * *", "2026-10-25T00:00", ["10-25 00:30", "10-25 01:00", "10-25 01:30"]),
        ("0 12 L * *", "2026-01-31T12:00", ["02-28 11:00", "03-31 10:00", "04-30 10:00"]),
    ],
)
def test_cron_slots_are_those_of_debians_cron(cron: str, after: str, slots: list[str]) -> None:
    """Also on the days when the clocks change."""
    assert next_slots(cron, after) == slots


@pytest.fixture
def outdated_system(tmp_path: Path) -> Iterator[None]:
    """A machine whose own time zone data has no daylight saving time in Berlin."""
    (tmp_path / "Europe").mkdir()
    (tmp_path / BERLIN).write_bytes(files("tzdata").joinpath("zoneinfo", "Etc", "GMT-1").read_bytes())
    before = zoneinfo.TZPATH
    zoneinfo.reset_tzpath([tmp_path])
    zoneinfo.ZoneInfo.clear_cache()
    yield
    zoneinfo.reset_tzpath(before)
    zoneinfo.ZoneInfo.clear_cache()


@pytest.mark.usefixtures("outdated_system")
def test_the_time_zones_of_the_machine_do_not_matter() -> None:
    """All nodes use those of the package `tzdata`."""
    assert next_slots("0 3 * * *", "2026-07-02T03:00", count=1) == ["07-03 01:00"]


def test_an_interval_is_counted_from_the_epoch() -> None:
    """So its slots do not depend on the starting time."""
    rule = Rule(every_ms=90_000)
    assert list(islice(timetable.slots(rule, 90_000), 2)) == [180_000, 270_000]
    assert next(timetable.slots(rule, 89_999)) == 90_000


FIELDS = st.sampled_from(["*", "*/2", "1-3", "0,30", "2", "3"])


@given(
    minute=st.sampled_from(["*", "*/20", "0", "30", "0,45"]),
    hour=FIELDS.filter(lambda field: field != "0,30"),
    zone=st.sampled_from([BERLIN, "America/New_York", "Australia/Lord_Howe", "UTC"]),
    start=st.sampled_from(["2026-03-07T20:00", "2026-03-28T20:00", "2026-04-04T10:00", "2026-10-24T20:00"]),
    minutes=st.integers(0, 900),
)
def test_cron_slots_do_not_depend_on_the_starting_time(
    minute: str, hour: str, zone: str, start: str, minutes: int
) -> None:
    """So a new leader continues with the slots that the previous one would have planned."""
    rule = Rule(f"{minute} {hour} * * *", zone)
    first_ms = ms(start)
    later_ms, end_ms = first_ms + minutes * 60_000, first_ms + 86_400_000

    def until_end(after_ms: int) -> list[int]:
        return list(takewhile(lambda slot_ms: slot_ms <= end_ms, timetable.slots(rule, after_ms)))

    slots = until_end(first_ms)
    assert slots == sorted(set(slots))
    assert until_end(later_ms) == [slot_ms for slot_ms in slots if slot_ms > later_ms]


@pytest.mark.parametrize(
    ("cron", "is_valid"),
    [
        *(
            (cron, False)
            for cron in ("", "* * * * * *", "@daily", "60 * * * *", "* * 31 2 *", "* * */20 * 1L", "0 0 * 2 MON#5")
        ),
        ("0 3 * * *", True),
        ("0 0 29 2 *", True),
    ],
)
def test_an_invalid_cron_expression_is_refused_with_a_reason(cron: str, wording, *, is_valid: bool) -> None:
    """Also one whose next slot is more than ten years away."""
    said = timetable.why_no_cron(Rule(cron, BERLIN), ms("2026-01-02T03:04"))
    assert said == (None if is_valid else wording)


@given(cron=st.text("*/-,#L0123456789MONW ", max_size=20) | st.text(max_size=12))
def test_no_cron_expression_raises_an_exception(cron: str) -> None:
    """Any text is either valid or refused with a reason."""
    timetable.why_no_cron(Rule(f"0 0 {cron} * {cron}", BERLIN), ms("2026-01-02T03:04"))


def test_an_unknown_time_zone_raises_unreadable_rule(wording) -> None:
    """The log may have one that only other nodes know. An invalid cron expression raises the same exception."""
    with pytest.raises(timetable.UnreadableRule, match="Mars/Olympus"):
        next(timetable.slots(Rule("0 3 * * *", "Mars/Olympus"), 0))
    with pytest.raises(timetable.UnreadableRule) as raised:
        next(timetable.slots(Rule("", "UTC"), 0))
    assert str(raised.value) == wording


@pytest.mark.parametrize(("name", "is_one"), [("Europe/Berlin", True), ("UTC", True), ("Europe", False), ("", False)])
def test_time_zones_are_those_of_the_iana_database(name: str, *, is_one: bool) -> None:
    """By their full names."""
    assert (timetable.why_no_zone(name) is None) == is_one
