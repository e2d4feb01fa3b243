"""The simulated clusters that several tests share, and their log."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import pytest

from cqueue import logs
from tests.server.replica.simulated import (
    replicas,
    start_calm,
    until,
)
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three nodes with a leader. They create a snapshot after every few entries, and then drop those entries."""
    with simulated(None):
        world = World(7)
        made = Cluster(world, Setup(3, compact_bytes=2_000, trailing_entries=0))
        until(made, lambda: all(replica.status().not_ready is None for replica in replicas(made)))
        until(made, lambda: all(replica.status().origin != "unnamed" for replica in replicas(made)))
        world.run_until(world.now_s + 0.3)  # until the members are all in the log
        yield made


@pytest.fixture
def calm(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Nodes that take no snapshot by themselves, and whose messages are never late. The parameter is their `Setup`."""
    with simulated(None):
        yield start_calm(getattr(request, "param", Setup(3)))


@pytest.fixture
def logged(monkeypatch: pytest.MonkeyPatch) -> defaultdict[str, list[dict[str, Any]]]:
    """The fields of the logged lines by their event. `caplog` gets no lines, because a simulation turns logging off."""
    lines = defaultdict(list)
    monkeypatch.setattr(logs.Log, "log", lambda _log, _level, event, /, **fields: lines[event].append(fields))
    return lines
