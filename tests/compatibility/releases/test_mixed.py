"""Two versions in one cluster: older nodes may be members until all agree on a higher feature level."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from cqueue.server.core.types.feature_level import LEVEL, LEVEL_MIN
from cqueue.server.core.types.id_ranges import TIMED_TOKENS
from tests.cli.running import run
from tests.compatibility.releases.upgrades import install, restart
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.load import Load
from tests.harness.processes import CQUEUE, HOST, Cluster, Command, Node, Ports
from tests.harness.wording import without_numbers
from tests.server.web.clusters.clusters_file import clusters
from tests.support import eventually

WITHIN_S: Final = 60
DATA: Final = 4
"""Exit code of a node that cannot read what it kept."""


def go_back(node: Node, version: Mapping[str, str]) -> None:
    """Start an older version, which gets its data from the other nodes."""
    assert node.stop() == 0
    shutil.rmtree(str(node.settings["data_dir"]))
    install(node, version)
    node.start_ready()


def wait_level(nodes: list[Node], level: int) -> None:
    """Wait until these nodes report that the members have agreed on this feature level."""
    eventually(lambda: {node.status()["level"] for node in nodes} == {level}, within_s=WITHIN_S)


def add(cluster: Cluster, node: Node, **options: float) -> tuple[int, str]:
    """Add the node to the members; returns the status and the body of the answer."""
    answer = cluster.nodes[0].call("POST", "/cluster/members", {"id": node.settings["raft_addr"], **options})
    return answer.status, answer.data.decode()


def has_newest_rules(node: Node) -> bool:
    """Whether a job is refused if one of another type holds its unique key, as it is from level 18 on."""
    job = {"queue": "keys", "unique_key": "taken"}
    node.call("PUT", "/jobs/enqueue", {**job, "type": "first"})
    return node.ask("PUT", "/jobs/enqueue", {**job, "type": "second"}).body.get("code") == "unique_key_taken"


@pytest.mark.gate("clusters")
@pytest.mark.long
def test_a_cluster_with_two_versions_can_be_upgraded_under_load(
    start_cluster: StartCluster, start_node: StartNode, ports: Ports, older: Mapping[str, str]
) -> None:
    """The history stays consistent. A node can go back until the last one is upgraded, and an older one can join."""
    cluster = start_cluster(durable=True, variables=older)
    before = cluster.nodes[0].status()["level"]
    assert before < LEVEL
    load = Load(cluster.nodes, is_older=True)
    with load.running():
        for node in cluster.nodes[:2]:
            load.wait_progress(5, cluster.nodes)
            restart(node, {})
        load.wait_progress(5, cluster.nodes)
        go_back(cluster.nodes[1], older)
        load.wait_progress(5, cluster.nodes)
        restart(cluster.nodes[1], {})
        another = start_node(
            wait=False,
            variables=cluster.nodes[2].variables,
            raft_addr=f"{HOST}:{ports.reserve()}",
            peers=",".join(str(node.settings["raft_addr"]) for node in cluster.nodes),
        )
        assert add(cluster, another)[0] == 200
        another.wait_ready()
        load.wait_progress(5, cluster.nodes)
        wait_level([*cluster.nodes, another], before)
        assert cluster.nodes[0].call("DELETE", f"/cluster/members/{another.settings['raft_addr']}").status == 200
        restart(cluster.nodes[2], {})
        wait_level(cluster.nodes, LEVEL)
        load.wait_progress(5, cluster.nodes)
    load.record.check(cluster.nodes)
    assert has_newest_rules(cluster.nodes[0])

    status, said = add(cluster, another, wait=20)
    assert (status, "not_caught_up" in said) == (409, True), said
    # The older node may learn the level and end before the leader has heard of its version. Its log then says why.
    assert re.search(rf"level {before}\b.*level {LEVEL}\b|level {LEVEL}\b.*level {before}\b", said + another.log), said
    back = cluster.nodes[2]
    back.stop()
    install(back, older)
    back.start()
    assert back.wait() == DATA
    assert "the stored data cannot be read" in back.log
    install(back, {})
    back.start_ready()


def take_snapshots(nodes: list[Node]) -> None:
    """Let all nodes replace their snapshots, which they do after any erasure."""
    paths = [Path(str(node.settings["data_dir"]), "snapshot") for node in nodes]
    contents = [path.read_bytes() if path.exists() else b"" for path in paths]
    run("erase", "--tag", "customer:nobody", "--yes", node=nodes[0].url)
    for path, content in zip(paths, contents, strict=True):
        eventually(lambda path=path, old=content: path.exists() and path.read_bytes() != old, within_s=WITHIN_S)


@pytest.mark.gate("clusters")
@pytest.mark.long
@pytest.mark.parametrize("is_cluster", [False, True])
def test_with_the_level_held_all_nodes_go_back_under_load_and_through_a_snapshot(
    start_cluster: StartCluster, start_node: StartNode, older: Mapping[str, str], tmp_path: Path, *, is_cluster: bool
) -> None:
    if is_cluster:
        nodes = start_cluster(durable=True, variables=older).nodes
    else:
        nodes = [start_node(variables=older, data_dir=str(tmp_path / "data"))]
    wait_level(nodes, LEVEL - 1)
    assert nodes[0].call("PATCH", "/queues/default", {"lease_seconds": 3600}).status == 200
    load = Load(nodes, is_older=True)
    with load.running():
        for node in nodes:
            load.wait_progress(5, nodes)
            restart(node, {"CQUEUE_HOLD_LEVEL": str(LEVEL - 1)})
        take_snapshots(nodes)
        eventually(lambda: "problems" not in nodes[0].call("GET", "/status").body, within_s=WITHIN_S)
        assert len(nodes[0].call("GET", "/status").body["notes"]) == 1
        for node in nodes:
            load.wait_progress(5, nodes)
            del node.variables["CQUEUE_HOLD_LEVEL"]
            restart(node, older)
        load.wait_progress(5, nodes)
    load.record.check(nodes)
    assert nodes[0].call("POST", "/cluster/verify").body["result"] == "equal"


@pytest.mark.gate("clusters")
@pytest.mark.long
def test_the_level_rises_when_the_last_member_no_longer_holds_it(start_cluster: StartCluster) -> None:
    nodes = start_cluster(durable=True, variables={"CQUEUE_HOLD_LEVEL": str(LEVEL_MIN)}).nodes
    for node in nodes:
        wait_level(nodes, LEVEL_MIN)
        assert not has_newest_rules(node)
        node.variables = {**node.variables, "CQUEUE_HOLD_LEVEL": "0"}
        restart(node, {})
    wait_level(nodes, LEVEL)
    assert has_newest_rules(nodes[0])
    eventually(lambda: "notes" not in nodes[0].call("GET", "/status").body, within_s=WITHIN_S)


@pytest.mark.gate("clusters")
@pytest.mark.long
def test_a_backup_folder_of_the_older_version_is_continued_and_restored(
    start_node: StartNode, older: Mapping[str, str], tmp_path: Path, cleanup: ExitStack
) -> None:
    folder, restored = tmp_path / "backups", tmp_path / "restored"
    node = start_node(variables=older, data_dir=str(tmp_path / "data"))

    def archived_payloads() -> list[str]:
        said = run("inspect", folder, "--at", "end")
        return [json.loads(line)["payload"] for line in said.stdout.splitlines()]

    for payload, version in (("old", older), ("new", {})):
        restart(node, version)
        archiver = Command([*CQUEUE, "backup", "--follow", str(folder), "--node", node.url], tmp_path / payload)
        archiver.variables = dict(version)
        cleanup.callback(archiver.close)
        archiver.start()
        eventually(lambda: list(folder.glob("*.open")), within_s=WITHIN_S)
        node.call("PUT", "/jobs/enqueue", {"payload": payload})
        eventually(lambda wanted=payload: wanted in archived_payloads(), within_s=WITHIN_S)
        archiver.stop()

    assert len(json.loads(run("inspect", folder, "--json").stdout)["restorable"]) == 1
    assert run("restore", folder, "--data-dir", restored).exit_code == 0
    node.stop()
    node = start_node(data_dir=str(restored))
    assert [node.call("POST", "/jobs/dequeue").body["payload"] for _ in range(2)] == ["old", "new"]


def test_the_data_of_an_older_version_opens_as_the_first_of_several_clusters(
    start_node: StartNode, older: Mapping[str, str], tmp_path: Path
) -> None:
    """Its jobs keep their ids, and its consumers their leases."""
    node = start_node(variables=older, data_dir=str(tmp_path / "data"))
    assert node.call("PUT", "/jobs/enqueue", [{"payload": "first"}, {"payload": "second"}]).body == {"ids": [1, 2]}
    held = node.call("POST", "/jobs/dequeue").body
    restart(node, clusters(tmp_path, "north"))
    assert node.call("PUT", "/jobs/enqueue").body == {"id": 3}
    assert node.call("POST", "/jobs/1/conclude", {"lease_token": held["lease_token"]}).body["status"] == "CONCLUDED"
    assert node.call("POST", "/jobs/dequeue").body["payload"] == "second"

    def next_token() -> int:
        node.call("PUT", "/jobs/enqueue")
        return node.call("POST", "/jobs/dequeue").body["lease_token"]

    # The leader switches to such tokens with a log entry of its own, which the first requests may precede.
    eventually(lambda: next_token() > TIMED_TOKENS, within_s=WITHIN_S)


def test_a_cluster_without_data_directories_is_upgraded_one_node_at_a_time(start_cluster, older):
    nodes = start_cluster(variables=older).nodes
    wait_level(nodes, LEVEL - 1)
    ids = nodes[0].call("PUT", "/jobs/enqueue", [{}] * 3).body["ids"]
    for node in nodes:
        restart(node, {})
    wait_level(nodes, LEVEL)
    assert [job["id"] for job in nodes[0].call("POST", "/jobs/dequeue", {"count": 9}).body["jobs"]] == ids


def test_an_outdated_cluster_refuses_a_rolling_upgrade_and_continues_once_a_majority_is_upgraded(
    start_cluster, outdated, wording
):
    first, second, third = start_cluster(durable=True, variables=outdated).nodes
    wait_level([first], LEVEL_MIN - 1)
    job_id = first.call("PUT", "/jobs/enqueue").body["id"]
    assert first.stop() == 0
    install(first, {})
    first.start()
    eventually(lambda: first.log.count("peer_refused") >= 2, within_s=WITHIN_S)
    eventually(first.status, within_s=WITHIN_S, ignoring=OSError)
    refusal = first.ask("POST", "/jobs/dequeue")
    assert refusal.status == 503
    assert without_numbers(refusal.body["detail"]) == wording
    assert first.status()["level"] == LEVEL_MIN - 1
    assert second.call("PUT", "/jobs/enqueue").status == 201

    assert third.stop() == 0
    restart(second, {})
    wait_level([first, second], LEVEL_MIN)
    assert first.call("POST", "/jobs/dequeue").body["id"] == job_id
    install(third, {})
    third.start_ready()
    wait_level([first, second, third], LEVEL)
    assert first.call("POST", "/cluster/verify").body["result"] == "equal"


def test_a_stopped_outdated_cluster_starts_with_this_version_at_the_held_level(start_cluster, outdated):
    nodes = start_cluster(durable=True, variables=outdated).nodes
    job_id = nodes[0].call("PUT", "/jobs/enqueue").body["id"]
    for node in nodes:
        node.kill()
    for node in nodes:
        install(node, {"CQUEUE_HOLD_LEVEL": str(LEVEL_MIN)})
        node.start()
    for node in nodes:
        node.wait_ready()
    wait_level(nodes, LEVEL_MIN)
    assert nodes[0].call("POST", "/jobs/dequeue").body["id"] == job_id
