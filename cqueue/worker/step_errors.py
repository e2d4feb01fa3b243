"""`StoredError` and `printing`. Jobs store the name of this module, so it stays outside of `steps`."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final


class StoredError(Exception):
    """Stands in for the stored error of a step that cannot be rebuilt, for example because its class was renamed."""


missed_in_printing: Final[ContextVar[list[str] | None]] = ContextVar("missed_in_printing", default=None)
"""Within `printing`, the names of the missing attributes that were read."""


@contextmanager
def printing() -> Iterator[list[str]]:
    """Let the missing attributes of rebuilt errors raise `AttributeError`, and park no job. Yields their names."""
    missed: list[str] = []
    token = missed_in_printing.set(missed)
    try:
        yield missed
    finally:
        missed_in_printing.reset(token)
