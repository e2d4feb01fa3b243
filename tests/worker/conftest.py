"""Provides an empty queue for each test, and the fixtures that start real processes."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from cqueue import testing
from cqueue.testing import LocalQueue
from tests.cluster.fixtures import cleanup, ports, start_cluster, start_command, start_node

__all__ = ["cleanup", "ports", "q", "start_cluster", "start_command", "start_node"]


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """A node in this process, with an adjustable clock."""
    with testing.queue() as local:
        yield local


class StillClock(testing.MovableClock):
    """The time of the log moves only with `advance`. The timers of the node, such as those of waits, run as usual."""

    def __init__(self) -> None:
        self._begun_s, self._begun_ms = time.monotonic(), time.time_ns() // 1_000_000

    def wall_ms(self) -> int:
        """See `Clock`."""
        return self._begun_ms + int(self.ahead_s * 1000)

    def travelled_ms(self) -> int:
        """Takes back the real time that has passed, which the log's time would otherwise follow."""
        return int((self._begun_s - time.monotonic()) * 1000)


@pytest.fixture
def still_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """With `usefixtures`, no lease of `q` ends unless the test advances the clock, however slow the machine is."""
    monkeypatch.setattr(testing, "MovableClock", StillClock)
