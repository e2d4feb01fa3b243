"""Leaders notice every kind of outage, so that holders can renew their leases afterwards."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest

from cqueue.server.core.types.operations import Dequeue, Extend, Extension, Operation
from tools.simulation import mutations
from tools.simulation.cluster import Setup
from tools.simulation.runner import simulated
from tools.simulation.scenario_steps import Stage, is_done
from tools.simulation.workload import Request, submit

LEASE_MS: Final = 4_000
OUTAGE_S: Final = 12.0


def ask(stage: Stage, operation: Operation) -> str:
    """Send an operation to the first node as soon as it is ready; returns the status of job 1 afterwards."""
    node = stage.cluster.nodes[stage.ids[0]]
    stage.reach(lambda: stage.node(node.id).is_current, 10.0)
    request = Request(0, node.id, operation, stage.world.now_s)
    submit(stage.cluster, request, 0, lambda _request: None)
    stage.reach(lambda: is_done(request), 5.0)
    assert node.replica is not None
    return node.replica.machine.state.jobs[1].status


def crash(stage: Stage, ids: list[str]) -> None:
    """These nodes are down during the outage."""
    for node_id in ids:
        stage.cluster.crash(node_id, wipe=False)


def suspend(stage: Stage, ids: list[str]) -> None:
    """These nodes are suspended during the outage, and then read the messages that were sent to them."""
    for node_id in ids:
        stage.cluster.nodes[node_id].paused_until_s = stage.world.now_s + OUTAGE_S


def cut_off(stage: Stage, ids: list[str]) -> None:
    """These nodes reach no other node during the outage."""
    for node_id in ids:
        stage.isolate(node_id)


def status_after_two_outages(nodes: int, fault: Callable[[Stage, list[str]], None], first: int) -> str:
    """Hit the nodes from position `first` on twice. The holder of job 1 renews two seconds after each outage."""
    with simulated(None):
        stage = Stage(1, Setup(nodes, durable=True))
        stage.open()
        status = ask(stage, Dequeue(1, LEASE_MS))
        for _ in range(2):
            fault(stage, list(stage.ids[first:]))
            stage.run(OUTAGE_S)
            stage.repair()
            stage.run(2.0)
            status = ask(stage, Extend([Extension(1, 1, LEASE_MS)]))
        return status


@pytest.mark.parametrize(
    ("nodes", "fault", "first"),
    [(1, crash, 0), (1, suspend, 0), (3, crash, 0), (3, crash, 1), (3, suspend, 0), (3, suspend, 1), (3, cut_off, 1)],
)
def test_a_lease_outlasts_outages(nodes: int, fault: Callable[[Stage, list[str]], None], first: int) -> None:
    """All nodes or the followers fail for three times the length of the lease."""
    assert status_after_two_outages(nodes, fault, first) == "IN_PROGRESS"


def test_without_the_rule_the_lease_expires() -> None:
    """This shows that the outages of the test above are long enough."""
    with mutations.without("time-to-renew"):
        assert status_after_two_outages(3, crash, 1) == "QUEUED"


@pytest.mark.slow
def test_a_quiet_time_before_an_election_is_no_outage() -> None:
    """The lease would gain 20 seconds if the time since the last entry counted."""
    with simulated(None):
        stage = Stage(1, Setup(3, durable=True))
        stage.open()
        ask(stage, Dequeue(1, 25_000))
        stage.run(20.0)
        stage.cluster.crash(stage.ids[0], wipe=False)
        stage.run(7.5)  # The leader may slow the log's time down by 5 %.

        replica = stage.cluster.nodes[stage.ids[1]].replica
        assert replica is not None
        assert replica.machine.state.jobs[1].status == "QUEUED"
