"""Nodes with nearly full disks refuse new jobs, and continue otherwise; the small volumes require root."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from tests.harness.client import Unreachable
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.processes import Node
from tests.harness.volumes import Volume
from tests.support import eventually

pytestmark = [pytest.mark.root, pytest.mark.gate("clusters")]

VOLUME_BYTES: Final = 48 * 1024 * 1024
BATCH: Final = [{"payload": "x" * 100_000}] * 8
BATCHES_MAX: Final = VOLUME_BYTES // 800_000

MakeVolume = Callable[[str], Volume]


@pytest.fixture
def make_volume(cleanup: ExitStack, tmp_path: Path) -> MakeVolume:
    """Mounts a small volume as the data directory with this name."""

    def make(name: str) -> Volume:
        volume = Volume(tmp_path / name, VOLUME_BYTES)
        cleanup.callback(volume.close)
        return volume

    return make


def fill_with_jobs(nodes: list[Node]) -> list[int]:
    """Enqueue at each node in turn until new jobs are refused; returns the ids of those that were accepted."""
    accepted: list[int] = []
    for number in range(BATCHES_MAX):
        answer = nodes[number % len(nodes)].ask("PUT", "/jobs/enqueue", BATCH)
        if answer.status != 201:
            assert (answer.status, answer.body["code"]) == (503, "disk_full")
            assert "retry-after" in answer.headers
            return accepted
        accepted += answer.body["ids"]
    raise AssertionError("the volumes took more than they hold")


def accepts_jobs(node: Node) -> bool:
    """Whether a node accepts a job."""
    return node.ask("PUT", "/jobs/enqueue", {}).status == 201


def test_a_cluster_with_full_disks_accepts_jobs_after_a_purge(
    make_volume: MakeVolume, start_cluster: StartCluster
) -> None:
    """Before that, it still concludes jobs, and keeps every accepted one across a restart."""
    for name in ("node1", "node2", "node3"):
        make_volume(name)
    cluster = start_cluster(durable=True, patient=False)
    first = cluster.nodes[0]
    accepted = fill_with_jobs(cluster.nodes)
    assert len(accepted) > len(BATCH)

    job = first.call("POST", "/jobs/dequeue", {}).body
    assert first.call("POST", f"/jobs/{job['id']}/conclude", {"lease_token": job["lease_token"]}).status == 200
    for node in cluster.nodes:
        assert node.stop() == 0
    cluster.start()
    cluster.wait_ready()
    assert (
        first.call("GET", "/queues/default").body["jobs"] | {"QUEUED": len(accepted) - 1, "CONCLUDED": 1}
        == (first.call("GET", "/queues/default").body["jobs"])
    )

    assert first.call("POST", "/queues/default/purge", {}).status == 200
    # Jobs may be refused once more, until all nodes have made their disks free.
    eventually(lambda: len(fill_with_jobs(cluster.nodes)) > len(BATCH), within_s=60)
    assert all(node.processes() for node in cluster.nodes)


def test_a_node_stopped_by_a_full_disk_can_be_restarted_and_purged(
    make_volume: MakeVolume, start_node: StartNode, tmp_path: Path, wording
) -> None:
    """Although another program's file still fills the disk."""
    volume = make_volume("data")
    node = start_node(data_dir=str(tmp_path / "data"), patient=False)
    eventually((tmp_path / "data" / "ballast").exists)
    assert len(fill_with_jobs([node])) > len(BATCH)
    job = node.call("POST", "/jobs/dequeue", {}).body
    volume.fill()

    with pytest.raises(Unreachable):
        eventually(lambda: node.ask("POST", f"/jobs/{job['id']}/conclude", {"result": "x" * 900_000}).status == 500)
    assert node.wait() != 0
    assert [line for line in node.log.splitlines() if line.startswith("cqueue: ")] == wording

    node.start_ready()
    assert not accepts_jobs(node)
    assert node.call("POST", "/queues/default/purge", {}).status == 200
    assert node.call("GET", "/queues/default").body["jobs"]["QUEUED"] == 0
