"""TLS between real nodes."""

from __future__ import annotations

from pathlib import Path

from tests.harness.fixtures import StartCluster
from tests.harness.processes import HOST
from tests.server.raft.authority import Authority


def test_a_cluster_works_over_tls(start_cluster: StartCluster, tmp_path: Path) -> None:
    """It elects, replicates and answers as usual; each node logs the certificates it loaded."""
    files = Authority(tmp_path).given_files(HOST)
    cluster = start_cluster(raft_tls_cert=files.cert, raft_tls_key=files.key, raft_tls_ca=files.ca)
    ids = [node.call("PUT", "/jobs/enqueue").body["id"] for node in cluster.nodes]
    assert ids == [1, 2, 3]
    for node in cluster.nodes:
        assert {node.call("GET", f"/jobs/{job}").body["status"] for job in ids} == {"QUEUED"}
        assert f"raft_tls_loaded cert={files.cert}" in node.log
        assert b'cqueue_certificate_expiry_timestamp_seconds{port="raft"} ' in node.ask("GET", "/metrics").data
        assert "link_refused" not in node.log
