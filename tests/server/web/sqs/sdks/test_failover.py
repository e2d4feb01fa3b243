"""Celery and boto3 lose nothing when the leader of three nodes is killed.

They call one address, that of HAProxy, with the configuration in `deploy/haproxy`.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import Final

import pytest

from tests.deploy.proxies import haproxy
from tests.harness.fixtures import StartCluster, StartCommand
from tests.harness.processes import HOST, Cluster, Command, Ports
from tests.server.web.sqs.sdks.sdk import FOLDER, PYTHON, variables
from tests.support import do_without, eventually

pytestmark = pytest.mark.sqs

COUNT: Final = 1_000
"""Tasks and messages, of the programs that the tests start."""
FINISHED_S: Final = 240
"""Far above what they take, as the machine may be busy."""


@pytest.fixture
def cluster(start_cluster: StartCluster) -> Cluster:
    """Three nodes."""
    return start_cluster(3, patient=False)


@pytest.fixture
def address(cluster: Cluster, ports: Ports, start_command: StartCommand, tmp_path: Path) -> str:
    """`host:port` of a proxy in front of the nodes."""
    if shutil.which("haproxy") is None:
        do_without("no haproxy (`make tools` installs it)")
    port = ports.reserve()
    start_command(haproxy(tmp_path, port, [f"{node.host}:{node.port}" for node in cluster.nodes]))
    return f"{HOST}:{port}"


def kill_leader_after(program: Command, line: str, cluster: Cluster) -> None:
    """Kill the leader once the program has printed this line."""

    def is_printed() -> bool:
        assert program.processes(), f"it ended:\n{program.log}"
        return f"{line}\n" in program.log

    eventually(is_printed)
    cluster.leader().kill()


def test_a_celery_worker_finishes_every_task(
    cluster: Cluster, address: str, start_command: StartCommand, tmp_path: Path
) -> None:
    """With retries and countdowns, while tasks are enqueued."""
    results = tmp_path / "results"
    results.mkdir()
    environment = {
        **variables(f"http://{address}"),
        "BROKER": f"sqs://anyone:any@{address}//",
        "RESULTS": results.as_uri(),
        "PYTHONPATH": str(FOLDER),
    }
    celery = [PYTHON, "-m", "celery", "-A", "celery_app", "worker", "--concurrency", "2"]
    worker = start_command(celery, environment)
    producer = start_command([PYTHON, "-m", "celery_app"], environment)
    kill_leader_after(producer, f"sent {COUNT // 3}", cluster)
    assert producer.wait(FINISHED_S) == 0
    assert len(list(results.iterdir())) == COUNT
    assert worker.processes(), "the worker has ended"


def test_boto3_receives_every_message(cluster: Cluster, address: str, start_command: StartCommand) -> None:
    """Consumers wait for messages while the leader dies. No message is added twice, though boto3 repeats calls."""
    program = start_command([PYTHON, str(FOLDER / "relay.py")], {**variables(f"http://{address}"), "QUEUE": "numbers"})
    kill_leader_after(program, f"deleted {COUNT // 3}", cluster)
    assert program.wait(FINISHED_S) == 0
    assert {int(number) for number in re.findall(r"deleted (\d+)", program.log)} == set(range(COUNT))
    alive = [node for node in cluster.nodes if node.processes()]
    eventually(lambda: alive[0].call("GET", "/queues/numbers").body["jobs"]["CONCLUDED"] == COUNT)
