"""What the planted code calls. In the clone, this file is `cqueue/planted.py`.

`MUTANT` has the number of the one bug that is switched on. If `MUTANT_NOTES` names a file, each process appends a line
for each bug that would have made a difference to the current test.
"""

from __future__ import annotations

# By name, because tests replace these functions in `os` to simulate faults of disks.
from os import O_APPEND, O_WRONLY, close, environ, write
from os import open as open_file
from typing import Any, Final

_ACTIVE: Final = int(environ.get("MUTANT", "-1"))
_NOTES: Final = environ.get("MUTANT_NOTES")
_noted: Final[set[str]] = set()


def is_on(number: int) -> bool:
    """Whether this bug is switched on. Call this only where the bug would make a difference."""
    if _NOTES:
        _note(_NOTES, number)
    return number == _ACTIVE


def never(number: int, value: Any) -> Any:
    """A condition that never holds with this bug."""
    return False if value and is_on(number) else value


def always(number: int, value: Any) -> Any:
    """A condition that always holds with this bug."""
    return True if not value and is_on(number) else value


def nothing(number: int, value: Any) -> Any:
    """An amount that is zero or empty with this bug."""
    return value * 0 if value and is_on(number) else value


def _note(path: str, number: int) -> None:
    test = environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
    line = f"{number} {test}\n"
    if line not in _noted:
        _noted.add(line)
        file = open_file(path, O_WRONLY | O_APPEND)
        write(file, line.encode())
        close(file)
