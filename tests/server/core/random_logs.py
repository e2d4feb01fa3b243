"""Random logs from the cases of the swarm, for the tests that apply one log in two ways."""

from __future__ import annotations

from typing import NamedTuple

from cqueue.server.core.types.feature_level import LEVEL
from tests.server.core.swarm.cases import Case
from tests.server.core.swarm.runs import Run, lowered

CONSTANTS = "types.constants"
CASE_ENTRIES = 25
"""A log continues with another case after so many entries, so that a few logs have most features."""


class Log(NamedTuple):
    """Stamped entries from index 1 on, and the lowered constants with which they are applied."""

    constants: dict[str, int]
    entries: list[bytes]


def random_log(seed, levels, length, features=LEVEL):
    """A log of `length` entries, of which each of `levels` stamps an equal part, in that order.

    features: the level whose operations and fields the log may use.
    """
    run = Run(levels[0])
    thresholds = {name: value for name, value in Case(seed).setup.thresholds.items() if name[0] == CONSTANTS}
    with lowered(thresholds):
        for number in range(length):
            if number % CASE_ENTRIES == 0:
                case = Case(f"{seed} {number}", features)
            run.level = levels[number * len(levels) // length]
            run.apply(case.entry(run, number + 1))
    return Log({name: value for (_, name), value in thresholds.items()}, run.entries)
