"""Fault scenarios with nodes in containers, and two faults that need containers: a new address and a full volume."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.deploy.containers.compose import DATA, Project
from tests.deploy.containers.conftest import BringUp
from tests.harness.outages.play import others, play
from tests.harness.outages.served import Lent, ServedCluster
from tests.support import eventually

pytestmark = [pytest.mark.docker, pytest.mark.timeout(900)]


class Containers(ServedCluster):
    """A cluster of containers. project: the compose project that they belong to."""

    def __init__(self, project: Project) -> None:
        super().__init__(project.nodes, project.cut_off)
        self.project = project


@pytest.fixture(scope="module")
def lent(bring_up: BringUp, image: str) -> Iterator[Lent]:
    """A cluster of three containers, shared by all tests of this module."""

    def start(stack: ExitStack) -> ServedCluster:
        return Containers(bring_up(stack, image, "compose.cluster.yaml", "tests/deploy/containers/trial.yaml"))

    lent = Lent(start)
    yield lent
    lent.close()


@pytest.mark.parametrize(
    ("victims", "fault"),
    [
        ("all at once", "killed"),
        ("a follower", "stopped"),
        ("the leader", "paused"),
        ("the leader", "cut off"),
    ],
)
def test_the_history_stays_consistent_under_faults(lent: Lent, victims: str, fault: str) -> None:
    """Each kind of fault once, because Docker makes it in its own way. Processes and the simulator play all stories."""
    with lent.cluster() as cluster:
        play(cluster, victims, fault)


def test_a_node_that_restarts_with_another_address_is_found(lent: Lent) -> None:
    """Its name stays, and the other nodes resolve it again. First the leader restarts, then a follower."""
    with lent.cluster() as cluster:
        raft = cluster.project.network("raft")
        with cluster.working():
            cluster.go_on(cluster.names)
            leader = cluster.leader()
            for number, name in enumerate((leader, others(cluster, [leader])[0]), 100):
                node = cluster.nodes[name]
                node.kill()
                raft.disconnect(node.container, force=True)
                raft.connect(node.container, aliases=[f"{name}-raft"], ipv4_address=f"198.19.255.{number}")
                node.start()
                cluster.go_on(cluster.names)
        assert cluster.judge() == []


def test_a_node_with_a_full_volume_stops_and_recovers_once_there_is_space(lent: Lent) -> None:
    """It logs the cause and keeps its data, and the other nodes continue."""
    with lent.cluster() as cluster:
        holder, full = cluster.project.container("holder"), cluster.nodes["node3"]

        def fill() -> bool:
            """Take the space that the node has freed, use up some that its journal has; whether the node stopped."""
            dd = ["dd", "if=/dev/zero", f"of={DATA}/filler", "bs=64k", "oflag=append", "conv=notrunc"]
            assert holder.exec_run(dd).exit_code != 0
            # A first payload of 0 tells the checkers that none of their clients sent the request.
            jobs = [{"queue": "large", "payload": payload} for payload in (0, "x" * 50_000)]
            cluster.nodes["node1"].ask("PUT", "/jobs/enqueue", jobs)
            return b"the disk is full. Enlarge it" in full.container.logs(tail=20)

        with cluster.working():
            cluster.go_on(cluster.names)
            eventually(fill, within_s=200)
            cluster.go_on(others(cluster, [full.name]))
            assert holder.exec_run(["rm", f"{DATA}/filler"]).exit_code == 0
            cluster.go_on(cluster.names)
        assert cluster.judge() == []
        assert b"Traceback" not in full.container.logs()
