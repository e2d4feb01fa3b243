"""The processes of a node: some are replaced when they die, others end the node, and none is left behind."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.client import InFlight, NoAnswer
from tests.harness.fixtures import StartNode
from tests.support import eventually


def test_all_processes_of_a_node_are_in_its_process_group(start_node: StartNode) -> None:
    """Supervisor, replica, web master and two workers: a signal to the group reaches all of them."""
    node = start_node(workers=2)
    eventually(lambda: len(node.worker_pids) == 2)

    processes = node.processes()

    assert {process.pid for process in processes} == {node.pid, node.replica_pid, node.web_pid, *node.worker_pids}
    assert {process.group for process in processes} == {node.pid}


def test_a_killed_supervisor_leaves_no_process_behind(start_node: StartNode) -> None:
    """Even with a request in progress."""
    node = start_node(workers=2)
    waiting = node.send_waiting({"wait": 60})
    eventually(lambda: len(node.worker_pids) == 2)

    node.kill()

    assert node.processes() == []
    assert _promises_nothing(waiting)


def test_killing_a_suspended_supervisor_leaves_no_process_behind(start_node: StartNode) -> None:
    """Although every process of the node is stopped."""
    node = start_node()

    node.pause()
    node.kill()

    assert node.processes() == []


def test_a_killed_node_leaves_no_file_behind(start_node: StartNode, tmp_path: Path) -> None:
    """The directory for temporary files is empty, also if its path is too long for a unix socket."""
    temporary = tmp_path / ("long" * 30)
    temporary.mkdir()
    node = start_node(workers=2, variables={"TMPDIR": str(temporary)})
    assert node.call("PUT", "/jobs/enqueue").status == 201

    node.kill()

    assert list(temporary.iterdir()) == []


@pytest.mark.parametrize("who", ["replica", "web"])
def test_the_node_stops_if_its_replica_or_web_master_dies(start_node: StartNode, who: str) -> None:
    """With an exit code other than 0."""
    node = start_node()

    os.kill(node.replica_pid if who == "replica" else node.web_pid, signal.SIGKILL)

    assert node.wait() == 1
    node.wait_gone()
    assert f"node_failed process={who}" in node.log
    assert "Traceback" not in node.log


def test_a_dead_web_worker_is_replaced_without_losing_jobs(start_node: StartNode) -> None:
    """Leases and results are kept as well."""
    node = start_node(workers=1)
    ids = node.call("PUT", "/jobs/enqueue", [{"payload": number} for number in range(50)]).body["ids"]
    held = node.call("POST", "/jobs/dequeue").body
    node.call("POST", "/jobs/dequeue")
    node.call("POST", "/jobs/2/conclude")
    before = [node.call("GET", f"/jobs/{job_id}").data for job_id in ids]
    (worker,) = node.worker_pids

    os.kill(worker, signal.SIGKILL)

    eventually(lambda: worker not in (pids := node.worker_pids) and len(pids) == 1)
    assert [node.call("GET", f"/jobs/{job_id}").data for job_id in ids] == before
    assert node.call("POST", "/jobs/1/conclude", {"lease_token": held["lease_token"]}).status == 200
    assert node.call("PUT", "/jobs/enqueue").body == {"id": 51}


def test_consumers_of_a_dead_worker_get_no_job(start_node: StartNode) -> None:
    """The next job stays available to other consumers."""
    node = start_node(workers=1)
    waiting = node.send_waiting({"wait": 60})
    (worker,) = node.worker_pids

    os.kill(worker, signal.SIGKILL)
    with pytest.raises(NoAnswer):
        waiting.answer()
    eventually(lambda: worker not in (pids := node.worker_pids) and len(pids) == 1)

    job_id = node.call("PUT", "/jobs/enqueue").body["id"]
    handed = node.call("POST", "/jobs/dequeue")
    assert (handed.status, handed.body["id"], handed.body["attempt"]) == (200, job_id, 1)


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize(
    "module",
    ["cqueue.server.node.supervisor", "cqueue.server.web.serving.gunicorn", "cqueue.server.replica.event_loop"],
)
def test_no_process_imports_optional_modules_at_start(module: str) -> None:
    """Those for certificates, tokens and tables would take a third of the start time."""
    loaded = subprocess.run(
        [sys.executable, "-c", f"import {module}, sys; print(*sys.modules)"], capture_output=True, check=True, text=True
    ).stdout.split()
    assert module in loaded
    assert {"cryptography.x509", "jwt", "rich"}.isdisjoint(loaded)


def _promises_nothing(request: InFlight) -> bool:
    """Whether the request got no answer or 504, depending on which process died first."""
    try:
        return request.answer().is_unknown
    except NoAnswer:
        return True
