"""The findings that a check accepts by name. packages/javascript/src/worker/steps/accepted.ts has the same rules."""

import re
from collections.abc import Iterable
from typing import Final

from cqueue.worker.steps.stored_path import pattern_of

_REMOVABLE: Final = ("field:", "schedule:", "queue:")


class Accepted:
    """In each name, `*` matches anything.

    added: `WAIT` or `TYPE:WAIT`, for a wait that keeps its old deadline.
    removed: `field:TYPE:PATH`, `schedule:NAME` or `queue:NAME`.

    Raises:
        ValueError: a removed name is that of a step.
    """

    def __init__(self, added: Iterable[str] = (), removed: Iterable[str] = ()) -> None:
        if isinstance(added, str) or isinstance(removed, str):
            raise TypeError("the accepted changes have to be a list of names, not a string")
        self._added = list(added)
        self._removed = list(removed)
        for name in self._removed:
            if not name.startswith(_REMOVABLE):
                raise ValueError(
                    f"expected field:TYPE:PATH, schedule:NAME or queue:NAME, but got {name!r}. To let jobs skip a step,"
                    " name it in `context().optional`"
                )

    def is_dropped(self, name: str) -> bool:
        """Whether the code may lack this field, schedule or queue."""
        return any(re.fullmatch(pattern_of(each), name) for each in self._removed)

    def keeps_deadline(self, kind: str, wait: str) -> bool:
        """Whether jobs of this type may keep the old deadline of a wait."""
        return any(_matches(each, kind, wait) for each in self._added)


def _matches(text: str, kind: str, wait: str) -> bool:
    """Whether a text names a wait. Without a colon, `mail*` must not match all waits of the type `mailing`."""
    names = [wait, f"{kind}:{wait}"] if ":" in text else [wait]
    return any(re.fullmatch(pattern_of(text), name) for name in names)
