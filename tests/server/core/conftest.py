"""Fixtures of the core tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from cqueue.server.core.types import constants
from tests.server.core.driver import Driver
from tests.simulation.compared import Compared
from tools.simulation import invariants


@pytest.fixture
def queue() -> Driver:
    """An empty queue."""
    return Driver()


@pytest.fixture
def shop() -> Iterator[Compared]:
    """A cluster whose answers are compared with those of the model."""
    queue = Compared()
    yield queue
    queue.compare()
    queue.restart()
    assert invariants.check(queue.machine) == []


@pytest.fixture
def limit(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Lowers limits for one test, so that they are reached: `limit(SWEEP_JOBS_MAX=2)`."""

    def set_limits(**limits_by_name: int) -> None:
        for name, value in limits_by_name.items():
            monkeypatch.setattr(constants, name, value)

    return set_limits


@pytest.fixture
def soundness(queue: Driver) -> Iterator[None]:
    """After the test the invariants hold, and a restart changes nothing."""
    yield
    before = queue.machine.snapshot()
    assert invariants.check(queue.machine) == []
    queue.restart()
    assert invariants.check(queue.machine) == []
    assert queue.machine.snapshot() == before
