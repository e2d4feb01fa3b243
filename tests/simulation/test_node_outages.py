"""The fault scenarios of `tests.harness.outages`, with simulated nodes."""

from __future__ import annotations

import pytest

from tests.harness.outages.play import each_outage, play
from tests.harness.outages.simulated import SimulatedCluster
from tools.simulation.runner import simulated

pytestmark = pytest.mark.slow

SEEDS = 2


@each_outage
def test_a_cluster_survives_the_fault(victims: str, fault: str) -> None:
    """With a few seeds each."""
    for seed in range(SEEDS):
        with simulated(None):
            play(SimulatedCluster(seed), victims, fault)
