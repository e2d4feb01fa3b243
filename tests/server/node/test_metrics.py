"""Metrics of a whole node: all its processes together, dead workers, and restarts."""

from __future__ import annotations

import os
import signal
from pathlib import Path

from tests.harness.fixtures import StartNode
from tests.harness.processes import Node
from tests.server.web.routes.samples import Shown, samples_of
from tests.support import eventually

ENQUEUED = 'cqueue_http_requests_total{code="201",method="PUT",route="/jobs/enqueue"}'

OF_JOBS = '{queue="default",type="NOT_TIME_CRITICAL"}'


def shown_by(node: Node) -> Shown:
    """The current metrics of a node."""
    return samples_of(node.call("GET", "/metrics").data.decode())


def test_the_counts_of_a_dead_worker_are_kept(start_node: StartNode) -> None:
    """Its successor adds to them."""
    node = start_node()
    for _ in range(3):
        node.call("PUT", "/jobs/enqueue")
    assert shown_by(node)[ENQUEUED] == 3
    [worker] = node.worker_pids
    os.kill(worker, signal.SIGKILL)
    eventually(lambda: node.worker_pids not in ([], [worker]))
    node.wait_ready()
    node.call("PUT", "/jobs/enqueue")
    assert shown_by(node)[ENQUEUED] == 4


def test_a_restart_resets_only_the_nodes_own_counters(start_node: StartNode, tmp_path: Path) -> None:
    """Entries that are applied again count for the queue, and not for the node."""
    node = start_node(data_dir=str(tmp_path / "data"), patient=False)
    node.call("PUT", "/jobs/enqueue", [{}, {}])
    node.call("POST", "/jobs/dequeue")
    node.call("POST", "/jobs/1/conclude")
    before = shown_by(node)
    assert [before[f"cqueue_job_{name}_seconds_count{OF_JOBS}"] for name in ("wait", "run")] == [1, 1]
    assert before["cqueue_journal_sync_seconds_count"] > 0
    node.kill()
    node.start_ready()
    after = shown_by(node)
    of_queue = [name for name in before if name.startswith("cqueue_jobs")]
    assert {name: after[name] for name in of_queue} == {name: before[name] for name in of_queue}
    assert not [name for name in after if OF_JOBS in name]
    assert ENQUEUED not in after
