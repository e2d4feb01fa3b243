"""The simulated cluster that several tests share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from cqueue.simulation.cluster import Cluster, Setup
from cqueue.simulation.runner import simulated
from cqueue.simulation.virtual_time import World
from tests.replica.simulated import (
    replicas,
    until,
)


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
