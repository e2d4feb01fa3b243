"""Provides a simulated cluster."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World


@pytest.fixture
def world() -> Iterator[World]:
    """A simulation without random faults."""
    with simulated(None):
        yield World(7)
