"""Nodes of clusters that answer as one, and the ids of their jobs."""

from __future__ import annotations

import re
from pathlib import Path

from cqueue.server.core.types.id_ranges import first_id
from tests.harness.fixtures import StartCluster, StartNode
from tests.server.web.clusters.clusters_file import clusters


def test_a_cluster_with_jobs_continues_as_number_0_only(start_node: StartNode, tmp_path: Path, wording) -> None:
    """With another number, its jobs could be taken for those of the cluster 0, so it does not start."""
    node = start_node(data_dir=str(tmp_path / "data"))
    assert node.call("PUT", "/jobs/enqueue").body == {"id": 1}
    assert node.stop() == 0

    node.variables |= clusters(tmp_path, "south")
    node.start()

    assert node.wait() == 4
    assert re.findall(r"--cluster: .*", node.log)[0] == wording

    node.variables |= clusters(tmp_path, "north")
    node.start_ready()
    assert node.call("PUT", "/jobs/enqueue").body == {"id": 2}
    assert node.call("GET", "/jobs/1").status == 200


def test_the_jobs_of_other_clusters_have_ids_that_begin_with_its_number(
    start_cluster: StartCluster, tmp_path: Path
) -> None:
    """From the first one on: no job is added before the members have agreed on that."""
    cluster = start_cluster(variables=clusters(tmp_path, "south"))
    assert cluster.nodes[1].call("PUT", "/jobs/enqueue").body == {"id": first_id(1)}
