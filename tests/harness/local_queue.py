"""Fixtures for a node in the process of the test, and for its clock."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator

import pytest

from cqueue import testing
from cqueue.server import embedded_node
from cqueue.testing import LocalQueue
from cqueue.worker.engine.time_limits import TimeLimits


@pytest.fixture
def q() -> Iterator[LocalQueue]:
    """A node in this process, with an adjustable clock."""
    with testing.queue() as local:
        yield local


class StillClock(embedded_node.MovableClock):
    """The time of the log moves only with `advance`. The timers of the node, such as those of waits, run as usual."""

    def __init__(self, _wall_ms: int | None = None) -> None:
        self._begun_ms = time.time_ns() // 1_000_000
        self._read_s = 0.0

    def monotonic_s(self) -> float:
        """See `Clock`."""
        self._read_s = super().monotonic_s()
        return self._read_s

    def wall_ms(self) -> int:
        """See `Clock`."""
        return self._begun_ms + round(self.ahead_s * 1000)

    def travelled_ms(self) -> int:
        """Takes back the monotonic time that `LeaderClock` has just read. A second reading would be a little later."""
        return self.wall_ms() - int(self._read_s * 1000)


@pytest.fixture
def still_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """With `usefixtures`, no lease of `q` ends unless the test advances the clock, however slow the machine is."""
    monkeypatch.setattr(embedded_node, "MovableClock", StillClock)


@pytest.fixture
def ready_for_limit(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """No time limit is enforced until a handler sets this event, so a short limit cannot pass before it has begun."""
    ready, enforce = threading.Event(), TimeLimits.enforce
    monkeypatch.setattr(TimeLimits, "enforce", lambda *arguments: ready.is_set() and enforce(*arguments))
    return ready
