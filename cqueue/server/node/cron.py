"""Computes the slots of a schedule, which are the times at which it enqueues a job, from a cron rule or an interval.

The slots depend only on the rule, never on the start of the search. Daylight saving is handled as in Debian's cron:
slots in a skipped hour run at its end, and slots at a fixed time run once in a repeated hour.
"""

import itertools
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache
from importlib.resources import files
from typing import Final
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from cqueue.server.core.types.operations import Rule
from cqueue.server.core.types.schedules import Schedule

CRON_FIELDS: Final = 5
CRON_CHARS_MAX: Final = 256
ZONE_CHARS_MAX: Final = 64
YEARS_MAX: Final = 10
"""A rule whose next slot is further away is rejected as a mistake."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MS: Final = timedelta(milliseconds=1)
_DAY: Final = timedelta(days=1)
_YEAR_MS: Final = 366 * 86_400_000
_SHIFT_MS: Final = 2 * 3_600_000
"""How far a slot moves at most when a country changes its time zone. A whole day (Samoa, 2011) is an exception."""
_SHIFT_STEP_MS: Final = 15 * 60_000
"""The offsets of time zones differ by multiples of a quarter of an hour."""


class UnreadableRule(Exception):
    """This node cannot interpret the rule. Another node, with newer time zone data, may have accepted it."""


def slots(rule: Rule, after_ms: int) -> Iterator[int]:
    """The slots after a time, ascending, in ms since the Unix epoch.

    Raises:
        UnreadableRule: the cron expression is invalid, or the time zone unknown.
    """
    if rule.every_ms:
        yield from itertools.count((after_ms // rule.every_ms + 1) * rule.every_ms, rule.every_ms)
        return
    if rule.zone not in _zones():
        raise UnreadableRule(f"unknown time zone {rule.zone!r}")
    zone = UTC if rule.zone == "UTC" else _zone(rule.zone)
    begin = _EPOCH + after_ms * _MS
    a_day_before = (begin - _DAY).astimezone(zone)
    if a_day_before.utcoffset() != begin.astimezone(zone).utcoffset():
        # Starting during a change of the clocks would give other slots than starting before it.
        begin = a_day_before
    try:
        found = CronSim(rule.cron, begin.astimezone(zone))
    except CronSimError as error:
        raise UnreadableRule(str(error).lower()) from error
    for at in found:
        at_ms = (at - _EPOCH) // _MS
        # A time in a repeated hour refers to its first occurrence, which may have passed.
        if at_ms > after_ms:
            yield at_ms


@lru_cache(maxsize=1_024)
def next_slots(rule: Rule, after_ms: int, count: int) -> tuple[int, ...]:
    """Up to `count` next slots, ending with the first that is more than a year away, because finding those is slow.

    Cached: many schedules share a rule, and soon also the time of their last slot.
    """
    found: list[int] = []
    for slot_ms in itertools.islice(slots(rule, after_ms), count):
        found.append(slot_ms)
        if slot_ms - after_ms > _YEAR_MS:
            break
    return tuple(found)


def plan_end_ms(schedule: Schedule) -> int:
    """Return the time after which to search for new slots, beyond the slots that are already planned in the log.

    The last planned slot may come from a node with different time zone data. This node may compute the same slot up to
    `_SHIFT_MS` later, and must not plan it a second time. Only a distance of whole quarter hours counts as such a
    shift. Any other distance means that the rule was changed in the millisecond of the last slot.
    """
    rule, end_ms = schedule.settings.rule, schedule.planned_ms
    is_slot = end_ms in {*schedule.slots[-1:], schedule.last_ms, schedule.skipped_ms}
    if not is_slot or rule.every_ms or next(slots(rule, end_ms - 1), None) == end_ms:
        return end_ms
    around = itertools.takewhile(lambda slot_ms: slot_ms <= end_ms + _SHIFT_MS, slots(rule, end_ms - _SHIFT_MS))
    shifted = [slot_ms for slot_ms in around if (slot_ms - end_ms) % _SHIFT_STEP_MS == 0]
    return max(end_ms, min(shifted, key=lambda slot_ms: abs(slot_ms - end_ms), default=end_ms))


def why_no_zone(name: str) -> str | None:
    """Return the error message for an unknown time zone name, or None if the name is valid."""
    return None if name in _zones() else "expected a time zone of the IANA database, such as Europe/Berlin"


def why_no_cron(rule: Rule, now_ms: int) -> str | None:
    """Return the error message for an invalid cron expression, or None if it is valid. The zone must be valid."""
    if len(rule.cron.split()) != CRON_FIELDS:
        return f"expected {CRON_FIELDS} fields: minute, hour, day of the month, month, day of the week"
    try:
        first_ms = next(slots(rule, now_ms), None)
    except UnreadableRule as error:
        return f"invalid cron expression: {error}"
    if first_ms is None or (_EPOCH + first_ms * _MS).year > (_EPOCH + now_ms * _MS).year + YEARS_MAX:
        return f"the cron expression matches no time in the next {YEARS_MAX} years"
    return None


# Time zones are those of the `tzdata` package, which is installed with cqueue. `ZoneInfo(name)` would prefer the
# system's database, which differs between machines.


@cache
def _zones() -> frozenset[str]:
    return frozenset(files("tzdata").joinpath("zones").read_text().split())


@cache
def _zone(name: str) -> ZoneInfo:
    with files("tzdata").joinpath("zoneinfo", *name.split("/")).open("rb") as data:
        return ZoneInfo.from_file(data, key=name)
