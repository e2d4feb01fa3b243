"""A cluster in which nothing breaks gives no errors. The tests of faults cannot show that, as they accept errors."""

from __future__ import annotations

import json
import os
import shutil
import signal
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import pytest

from tests.deploy.everyday_load import WORKER, EverydayLoad
from tests.deploy.proxies import haproxy
from tests.harness.client import Client
from tests.harness.fixtures import Ports, StartCluster, StartCommand
from tests.harness.processes import CQUEUE, HOST, START_S, Command, Node
from tests.support import eventually

JOBS_MIN: Final = 1500
PROBES_MIN: Final = 1000
JSON_LOGS: Final = {"CQUEUE_LOG_FORMAT": "json"}


def warnings_of(command: Command) -> list[dict[str, Any]]:
    """The warnings and errors in a log, except for `round_longest`, which measures how busy the machine is."""
    records = [json.loads(line) for line in command.log.split("\n")[:-1] if line.startswith("{")]
    return [each for each in records if each["level"] != "info" and each["event"] != "round_longest"]


def renew_web_workers(node: Node) -> None:
    """Let the web workers connect to the replica after the other nodes; at the start, either order can occur.

    The replica reads its connections in that order. So a probe now also meets entries that are committed, but not
    applied yet, which is the harder case.
    """
    pids = set(node.worker_pids)
    for pid in pids:
        os.kill(pid, signal.SIGTERM)
    eventually(lambda: pids.isdisjoint(node.worker_pids), within_s=START_S)
    node.wait_ready()


@pytest.mark.skipif(shutil.which("haproxy") is None, reason="no haproxy on this machine")
def test_no_request_or_probe_fails_and_no_process_warns(
    start_cluster: StartCluster, start_command: StartCommand, ports: Ports, tmp_path: Path
) -> None:
    """The election timeouts are longer than in production, so that a busy machine is no fault."""
    cluster = start_cluster(
        durable=True,
        patient=False,
        fsync="always",
        workers=1,
        election_ms_min=3000,
        election_ms_max=5000,
        variables=JSON_LOGS,
    )
    for node in cluster.nodes:
        renew_web_workers(node)
    port = ports.reserve()
    proxy = start_command(haproxy(tmp_path, port, [f"{node.host}:{node.port}" for node in cluster.nodes]))
    with closing(Client(HOST, port)) as client:
        client.call("GET", "/readyz")
    (tmp_path / "everyday.py").write_text(WORKER)
    variables = JSON_LOGS | {"CQUEUE_NODE": client.url}
    worker = start_command([*CQUEUE, "worker", "everyday:app"], variables | {"PYTHONPATH": str(tmp_path)})
    archiver = start_command([*CQUEUE, "backup", "--follow", str(tmp_path / "archive")], variables)
    eventually(lambda: "archive_snapshot_made" in archiver.log and "worker_started" in worker.log, within_s=START_S)

    load = EverydayLoad(port, [node.port for node in cluster.nodes])
    with load.consuming():
        with load.producing():
            eventually(lambda: load.errors or len(load.enqueued) >= JOBS_MIN, within_s=START_S)
            eventually(lambda: load.errors or len(load.probes) >= PROBES_MIN, within_s=START_S)
        eventually(lambda: load.errors or len(load.concluded) >= len(load.enqueued), within_s=START_S)

    assert load.errors == []
    assert sorted(load.concluded) == sorted(load.enqueued)
    assert "DOWN" not in proxy.log
    for command in (*cluster.nodes, worker, archiver):
        assert command.processes()
        assert "Traceback" not in command.log
        assert warnings_of(command) == []
