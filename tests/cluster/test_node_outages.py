"""The fault scenarios of tests.harness.outages, with nodes as real processes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.harness.network import Network, NoNetwork
from tests.harness.outages.play import each_outage, play
from tests.harness.outages.served import Lent, ServedCluster
from tests.harness.processes import Cluster, Ports
from tests.harness.trouble import faults_of

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def network() -> Iterator[Network | None]:
    """A virtual network for the nodes; None if it cannot be created."""
    try:
        network = Network(3)
    except NoNetwork:
        yield None
    else:
        yield network
        network.close()


@pytest.fixture(scope="module")
def lent(network: Network | None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lent]:
    """A cluster of three processes, which the tests share."""

    def start(stack: ExitStack) -> ServedCluster:
        ports = Ports()
        stack.callback(ports.close)
        directory = tmp_path_factory.mktemp("cluster")
        cluster = Cluster(ports, directory, 3, durable=True, settings={"request_timeout_s": 2}, network=network)
        stack.callback(cluster.close)
        cluster.start()
        cluster.wait_ready()
        return ServedCluster(cluster.nodes, faults_of(cluster.nodes, network).get("cut off"))

    lent = Lent(start)
    yield lent
    lent.close()


@each_outage
def test_a_cluster_stays_consistent_whichever_nodes_fail(
    lent: Lent, network: Network | None, victims: str, fault: str
) -> None:
    """All scenarios run on the same cluster, one after another."""
    if fault == "cut off" and network is None:  # no message: the name of a fault
        pytest.skip("cutting links takes root and iproute2")
    with lent.cluster() as cluster:
        play(cluster, victims, fault)
