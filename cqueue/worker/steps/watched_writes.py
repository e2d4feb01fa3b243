"""Collects the `open_writes` of a step. It loads the watcher for SQLAlchemy only if the program uses that library."""

from collections.abc import Iterator
from contextlib import contextmanager

from cqueue.worker.steps.open_writes import OpenWrites, has_sqlalchemy, of_step


def watch_sqlalchemy() -> None:
    """If the program has imported SQLAlchemy 2 or later, note the writes of steps from now on."""
    if has_sqlalchemy():
        from cqueue.worker.steps import sqlalchemy_writes  # noqa: PLC0415 - it imports the library

        sqlalchemy_writes.watch()


@contextmanager
def watched() -> Iterator[OpenWrites]:
    """Collect the writes while the function of a step runs."""
    watch_sqlalchemy()  # The handler itself may have imported the library.
    writes = OpenWrites()
    token = of_step.set(writes)
    try:
        yield writes
    finally:
        of_step.reset(token)
