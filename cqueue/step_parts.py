"""Declares the suffixes of the steps that cqueue stores beside those of a program, and how each reader treats them.

The suffixes are a stored format, so none of them may change. `make contract` copies the constants and the table to the
Node.js package and to the dashboard. The simulator's model has its own literals, because it checks the core.
"""

import re
from typing import Final, Literal

ERASED: Final = "#erased"
"""An operator's answer, whose value replaces the result of each erased child."""
ERRORS: Final = "#errors"
"""The earlier error of a step that has a result by now."""
GATHERED: Final = "#gathered"
"""The handler has got the outcomes of its children."""
HANDLED: Final = "#handled"
"""The error of a step has ended an attempt after other steps, such as a refund."""
KEPT: Final = "#kept"
"""An answer that a rewind keeps until the handler reaches its wait again. A number may follow, as in `yes#kept#2`."""
LENGTH: Final = "#of-"
"""The length of a list of children that takes several requests. The length follows, as in `pages#of-5000`."""
PATCHED: Final = "#patched"
"""The marker of a change of the handler's code."""
TIMEOUT: Final = "#timeout"
"""A wait for children has timed out."""
UNSENT: Final = "#unsent"
"""A worker could not send the job's report. The whole name is `report#unsent`."""

Treatment = Literal["hidden", "no_row", "no_undo", "not_repeated", "of_its_step", "skippable", "unplaced"]
"""A column of `PARTS`.

hidden: `cqueue show` leaves the step out.
no_row: the dashboard's timeline gives the step no row of its own.
no_undo: a clean-up does not find the step among those of the failed job.
not_repeated: the preview of a rewind does not name the step.
of_its_step: messages and `cqueue check` call the step by the name before the suffix.
skippable: a handler in Node.js need not reach the step in a replay.
unplaced: a codec gets no place for the step's value. A change of this column changes stored bytes.
"""

PARTS: Final[dict[str, tuple[Treatment, ...]]] = {
    ERASED: ("no_row", "no_undo", "skippable"),
    ERRORS: ("no_row", "not_repeated", "of_its_step"),
    GATHERED: ("hidden", "no_row", "not_repeated", "of_its_step"),
    HANDLED: ("hidden", "no_row", "no_undo", "not_repeated", "skippable", "unplaced"),
    f"{KEPT}(?:#[0-9]+)?": ("no_undo",),
    f"{LENGTH}[0-9]+": ("hidden", "no_row", "not_repeated", "of_its_step", "unplaced"),
    PATCHED: ("no_undo", "not_repeated"),
    TIMEOUT: ("no_row", "of_its_step"),
    UNSENT: ("no_row", "no_undo", "skippable"),
    "#[0-9]+": ("of_its_step",),  # The second and later outcomes of waits with one name, such as `paid#2`.
}
"""The treatments of each suffix. A key is a regular expression that means the same in Python and in JavaScript."""


def suffixes(treatment: Treatment) -> str:
    """A regular expression, in one group, that matches any one suffix with this treatment."""
    treated = [suffix for suffix, treatments in PARTS.items() if treatment in treatments]
    return f"(?:{'|'.join(treated)})"


def at_end(treatment: Treatment) -> re.Pattern[str]:
    """A pattern that finds a suffix with this treatment at the end of a step's name."""
    return re.compile(f"{suffixes(treatment)}$")
