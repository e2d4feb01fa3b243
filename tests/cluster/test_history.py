"""Real nodes under SIGKILL, SIGSTOP and cut links; the simulator's checkers verify the answers.

`FAULTS_SECONDS` is the duration (`make faults`: 60), `TEST_SEED` determines the faults.
"""

from __future__ import annotations

import os
import random
import time
from contextlib import ExitStack
from typing import Final

import pytest

from cqueue.server.core.types.operations import Enqueue
from cqueue.server.node import ipc
from tests.harness.fixtures import StartCluster
from tests.harness.history import Clients, told
from tests.harness.journals import log_of
from tests.harness.network import Network
from tests.harness.trouble import faults_of, some_nodes, trouble
from tests.support import SEED
from tools.simulation import checkers
from tools.simulation.workload import Request as Asked

SECONDS: Final = float(os.environ.get("FAULTS_SECONDS", "12"))


@pytest.fixture
def network(cleanup: ExitStack) -> Network:
    """A virtual network for the nodes."""
    network = Network(3)
    cleanup.callback(network.close)
    return network


@pytest.mark.gate("clusters")
@pytest.mark.root
@pytest.mark.timeout(10 * SECONDS + 240)  # The naive model takes several times as long as the nodes.
def test_real_nodes_stay_consistent_under_faults(start_cluster: StartCluster, network: Network) -> None:
    """All answers agree with the log: no acknowledged operation is lost or applied twice, and no read is stale."""
    seed = SEED
    chance = random.Random(seed)  # noqa: S311 - it has to be repeatable
    cluster = start_cluster(durable=True, patient=False, network=network, request_timeout_s=2)
    clients = Clients(cluster.nodes, random.Random(seed))  # noqa: S311

    with clients.running():
        story = trouble(
            faults_of(cluster.nodes, network),
            lambda: some_nodes(cluster.nodes, chance),
            chance,
            time.monotonic() + SECONDS,
        )
        cluster.wait_ready()
    log = log_of(cluster.nodes)

    answered = sum(asked.outcome == ipc.RESULT for asked in clients.history)
    summary = f"{len(clients.history)} requests, {answered} answered, {len(log)} entries"
    print(f"TEST_SEED={seed}", *story, summary, sep="\n")  # noqa: T201 - pytest shows it with a failure
    assert clients.surprises == []
    assert checkers.check(log, clients.history, checkers.Replay(told)) == []
    assert _is_missed(log, clients.history), "the checkers see nothing"


@pytest.mark.gate("clusters")
@pytest.mark.root
def test_a_leader_whose_messages_are_lost_is_replaced(start_cluster: StartCluster, network: Network) -> None:
    """It still receives messages; once it can send again, it follows the new leader."""
    cluster = start_cluster(patient=False, network=network)
    old = cluster.leader()

    with network.losing(network.links_from(cluster.nodes.index(old))):
        new = cluster.leader(cluster.others(old))
        assert new.call("PUT", "/jobs/enqueue", {"payload": "meanwhile"}).status == 201

    old.wait_ready()
    assert old.call("GET", "/jobs/1").body["payload"] == "meanwhile"


def _is_missed(log: dict[int, bytes], history: list[Asked]) -> bool:
    """Whether the checkers detect that an acknowledged job is missing from the log."""
    index = next(asked.index for asked in history if isinstance(asked.what, Enqueue) and asked.outcome == ipc.RESULT)
    rest = {other: data for other, data in log.items() if other != index}
    return checkers.check(rest, history, checkers.Replay(told)) != []
