"""The fault scenarios of tests.harness.outages, with nodes as real processes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from tests.harness.network import Network
from tests.harness.outages.play import each_outage, play
from tests.harness.outages.served import Lent, ServedCluster
from tests.harness.processes import Cluster, Ports
from tests.harness.trouble import faults_of

pytestmark = pytest.mark.root


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    """A virtual network for the nodes."""
    with closing(Network(3)) as network:
        yield network


@pytest.fixture(scope="module")
def lent(network: Network, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lent]:
    """A cluster of three processes, which the tests share."""

    def start(stack: ExitStack) -> ServedCluster:
        ports = Ports()
        stack.callback(ports.close)
        directory = tmp_path_factory.mktemp("cluster")
        cluster = Cluster(
            ports, directory, 3, durable=True, settings={"request_timeout_s": 2}, network=network, patient=False
        )
        stack.callback(cluster.close)
        cluster.start()
        cluster.wait_ready()
        return ServedCluster(cluster.nodes, faults_of(cluster.nodes, network)["cut off"])

    lent = Lent(start)
    yield lent
    lent.close()


@each_outage
def test_a_cluster_stays_consistent_whichever_nodes_fail(lent: Lent, victims: str, fault: str) -> None:
    """All scenarios run on the same cluster, one after another."""
    with lent.cluster() as cluster:
        play(cluster, victims, fault)
