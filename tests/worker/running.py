"""Runs a worker in a thread for the duration of a test."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from cqueue import Worker
from tests import support

PATIENCE_S = 60
END_S = 60


def eventually[T](predicate: Callable[[], T], *, ignoring: type[Exception] | tuple[type[Exception], ...] = ()) -> T:
    """As `tests.support.eventually`, with more time for processes that start on a busy machine."""
    return support.eventually(predicate, within_s=END_S, ignoring=ignoring)


@contextmanager
def running(worker: Worker) -> Iterator[None]:
    """Run the worker during a `with` statement, then stop it gracefully."""
    thread = threading.Thread(target=worker.run, daemon=True)
    thread.start()
    try:
        yield
    finally:
        worker.stop()
        thread.join(END_S)
    assert not thread.is_alive(), "it did not stop"


def has_ended(pid):
    try:
        return not Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return True
