"""The simulator finds a call of the shipped client that takes effect after its report."""

import pytest

from cqueue.client.transport import retry
from cqueue.server.core.types.rules import Rules
from tools.simulation import calls
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import judge, simulated
from tools.simulation.virtual_time import START_S, World

pytestmark = pytest.mark.slow


def violations():
    """Run only the program, on a cluster whose only faults are frozen web processes."""
    world = World(1)
    with simulated(None), calls.simulated_client(world):
        cluster = Cluster(world, Setup(3))
        program = calls.Program(cluster)
        world.run_until(START_S + 15)
        program.stop()
        found = judge(1, cluster, [], program).violations
    assert {"success", "Refused"} <= {call.report for call in program.calls}
    return found


def test_no_call_takes_effect_after_its_report():
    assert violations() == []


def test_a_refusal_that_is_not_stored_is_found(monkeypatch):
    monkeypatch.setattr(Rules, "sessions_keep_refusals", False)
    assert any("Refused" in line for line in violations())


def test_a_change_that_is_repeated_without_a_key_is_found(monkeypatch):
    monkeypatch.setattr(retry, "_is_harmless_late", lambda call: call.again is retry.RetryMode.ALWAYS)
    assert any("success" in line for line in violations())
