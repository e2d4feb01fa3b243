"""Fixtures that start real processes.

All processes are killed at the end of the test. If it failed, pytest shows their output. Nodes have long timeouts
and do not sync. A test of elections, disks or readiness passes `patient=False`, for the defaults of production.
"""

from __future__ import annotations

import fcntl
import ssl
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Protocol

import pytest

from tests.harness.network import Network, NoNetwork
from tests.harness.processes import START_S, Cluster, Command, Node, Ports
from tests.support import eventually


class StartNode(Protocol):
    """Starts a single node and waits until it is ready, unless `wait` is False."""

    def __call__(
        self,
        *,
        wait: bool = True,
        variables: Mapping[str, str] | None = None,
        tls: ssl.SSLContext | None = None,
        patient: bool = True,
        **settings: str | int,
    ) -> Node:
        """Start it with these settings, by their names; `tls` is the TLS context of its clients."""
        ...


class StartCluster(Protocol):
    """Starts a cluster and waits until every node is ready."""

    def __call__(
        self,
        count: int = 3,
        *,
        durable: bool = False,
        network: Network | None = None,
        variables: Mapping[str, str] | None = None,
        patient: bool = True,
        **settings: str | int,
    ) -> Cluster:
        """Start `count` nodes with these settings, by their names; `durable` ones have a data directory.

        `network` replaces 127.0.0.1; `variables` are environment variables.
        """
        ...


class StartCommand(Protocol):
    """Starts any command."""

    def __call__(self, arguments: Sequence[str], variables: Mapping[str, str] | None = None) -> Command:
        """Start it with these environment variables."""
        ...


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    """Callbacks for the end of the test."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def ports(cleanup: ExitStack) -> Ports:
    """Ports that stay reserved during the test."""
    kept = Ports()
    cleanup.callback(kept.close)
    return kept


@pytest.fixture
def start_node(subprocesses: None, ports: Ports, cleanup: ExitStack, tmp_path: Path) -> StartNode:
    """Starts single nodes, each on a different port."""
    count = 0

    def start(
        *,
        wait: bool = True,
        variables: Mapping[str, str] | None = None,
        tls: ssl.SSLContext | None = None,
        patient: bool = True,
        **settings: str | int,
    ) -> Node:
        nonlocal count
        count += 1
        node = Node(ports, tmp_path / f"single{count}.log", settings, variables, patient=patient, tls=tls)
        cleanup.callback(_end, node)
        node.start()
        if wait:
            node.wait_ready()
        return node

    return start


@pytest.fixture
def start_cluster(subprocesses: None, ports: Ports, cleanup: ExitStack, tmp_path: Path) -> StartCluster:
    """Starts a cluster."""

    def start(
        count: int = 3,
        *,
        durable: bool = False,
        network: Network | None = None,
        variables: Mapping[str, str] | None = None,
        patient: bool = True,
        **settings: str | int,
    ) -> Cluster:
        cluster = Cluster(
            ports,
            tmp_path,
            count,
            durable=durable,
            settings=settings,
            network=network,
            variables=variables,
            patient=patient,
        )
        for node in cluster.nodes:
            cleanup.callback(_end, node)
        cluster.start()
        cluster.wait_ready()
        # The cluster's id follows moments after the election. Older versions have none.
        eventually(
            lambda: count == 1 or all("cluster-" in node.status().get("origin", "cluster-") for node in cluster.nodes),
            within_s=START_S,
        )
        return cluster

    return start


@pytest.fixture
def start_command(subprocesses: None, cleanup: ExitStack, tmp_path: Path) -> StartCommand:
    """Starts commands."""
    count = 0

    def start(arguments: Sequence[str], variables: Mapping[str, str] | None = None) -> Command:
        nonlocal count
        count += 1
        command = Command(arguments, tmp_path / f"command{count}.log", variables)
        cleanup.callback(_end, command)
        command.start()
        return command

    return start


def _end(command: Command) -> None:
    command.close()
    print(f"--- {command.log_path.stem}\n{command.log}")  # noqa: T201 - pytest shows it with a failure


@pytest.fixture
def prefix(cleanup: ExitStack) -> list[str]:
    """The start of a command that runs in an empty network namespace, as the examples use fixed ports.

    Without root they use the network of this machine, and a lock lets only one page run at a time.
    """
    try:
        network = Network(1)
    except NoNetwork:
        alone = cleanup.enter_context((Path(tempfile.gettempdir()) / "cqueue-pages.lock").open("w"))
        fcntl.flock(alone, fcntl.LOCK_EX)
        return []
    cleanup.callback(network.close)
    return network.command(0)
