"""Two versions in one cluster: older nodes may be members until all agree on a higher feature level."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import pytest

from cqueue import Client, Context, Worker
from cqueue.client.models import Job
from cqueue.client.transport.blocking_http import Connection
from cqueue.core.state.queues import DEFAULTS
from cqueue.core.types.feature_level import LEVEL, V0_7, V0_9, V1_3
from cqueue.core.types.id_ranges import TIMED_TOKENS
from tests.cli.running import run
from tests.compatibility.releases.upgrades import install, restart
from tests.harness.fixtures import StartCluster, StartNode
from tests.harness.load import Load
from tests.harness.processes import CQUEUE, HOST, Cluster, Command, Node, Ports
from tests.harness.wording import without_numbers
from tests.support import eventually
from tests.web.clusters.clusters_file import clusters
from tests.worker.running import running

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


def add(cluster: Cluster, node: Node) -> tuple[int, str]:
    """Add the node to the members; returns the status and the body of the answer."""
    answer = cluster.nodes[0].call("POST", "/cluster/members", {"id": node.settings["raft_addr"]})
    return answer.status, answer.data.decode()


def waits_without_expiring(node: Node) -> bool:
    """Whether the default expiry of a queue begins when a job is due, as it does from level 4 on."""
    assert node.call("PATCH", "/queues/late", {"expires_in_seconds": 60}).status == 200
    job_id = node.call("PUT", "/jobs/enqueue", {"queue": "late", "delay_seconds": 3600}).body["id"]
    job = node.call("GET", f"/jobs/{job_id}").body
    return bool(job["run_at"] < job["expires_at"])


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
    assert waits_without_expiring(cluster.nodes[0])

    status, said = add(cluster, another)
    assert (status, "not_caught_up" in said) == (409, True), said
    assert re.search(rf"\b{before}\b.*\b{LEVEL}\b|\b{LEVEL}\b.*\b{before}\b", said), said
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
    nodes = start_cluster(durable=True, variables={"CQUEUE_HOLD_LEVEL": str(V0_9)}).nodes
    for node in nodes:
        wait_level(nodes, V0_9)
        assert node.ask("DELETE", "/cluster/archiver").body["code"] == "not_upgraded"
        node.variables = {**node.variables, "CQUEUE_HOLD_LEVEL": "0"}
        restart(node, {})
    wait_level(nodes, LEVEL)
    assert nodes[0].call("DELETE", "/cluster/archiver").status == 204
    eventually(lambda: "notes" not in nodes[0].call("GET", "/status").body, within_s=WITHIN_S)


@pytest.mark.gate("clusters")
@pytest.mark.long
def test_a_paused_restore_is_resumed_at_a_held_level_and_can_then_go_back(
    start_node: StartNode, without_paused_restores: Mapping[str, str], tmp_path: Path
) -> None:
    data, older = tmp_path / "data", without_paused_restores
    node = start_node(variables=older, data_dir=str(data))
    node.call("PUT", "/jobs/enqueue")
    node.stop()
    assert run("restore", str(data), "--data-dir", str(data), "--force", "--pause-all").exit_code == 0
    paused = (data / "snapshot").read_bytes()
    node.start()
    assert node.wait() == DATA
    install(node, {"CQUEUE_HOLD_LEVEL": str(V0_9)})
    node.start_ready()
    assert [node.call("POST", "/cluster/resume").body["was_paused"] for _ in range(2)] == [True, False]
    eventually(lambda: (data / "snapshot").read_bytes() != paused, within_s=WITHIN_S)
    del node.variables["CQUEUE_HOLD_LEVEL"]
    restart(node, older)
    assert node.call("POST", "/jobs/dequeue").body["id"] == 1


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


def test_a_client_dequeues_from_nodes_of_both_versions(
    start_cluster: StartCluster, older: Mapping[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Older nodes refuse to take back the job of a call that was interrupted, which the client ignores."""
    cluster = start_cluster(durable=True, variables=older)
    restart(cluster.nodes[0], {})
    read_all = Connection.read_all

    def interrupt(connection: Connection) -> None:
        monkeypatch.setattr(Connection, "read_all", read_all)
        read_all(connection)
        raise KeyboardInterrupt

    for node in (cluster.nodes[0], cluster.nodes[2]):
        with Client(f"{node.host}:{node.port}") as client:
            client.enqueue_many([{}, {}, {}])
            monkeypatch.setattr(Connection, "read_all", interrupt)
            with pytest.raises(KeyboardInterrupt):
                client.dequeue()
            job = client.dequeue()
            assert job is not None
            assert client.conclude_and_next(job) is not None


def test_jobs_with_steps_go_on_after_the_upgrade(
    start_node: StartNode, without_steps: Mapping[str, str], tmp_path: Path
) -> None:
    """A worker of this version loses no step at a node of 0.4, and no attempt."""
    node = start_node(variables=without_steps, data_dir=str(tmp_path / "data"))
    address, effects = f"{node.host}:{node.port}", []
    worker = Worker(address)

    @worker.job("charge")
    def charge(job: Job, context: Context) -> None:
        context.step("charge", effects.append, job.id)

    @worker.job("sleep")
    def sleep(_job: Job, context: Context) -> None:
        context.sleep("night", 3600)

    with Client(address) as client:
        charged, asleep = client.enqueue_many([{"type": kind, "max_attempts": 1} for kind in ("charge", "sleep")])
        with running(worker):
            eventually(lambda: effects and client.get(asleep.id).status == "SCHEDULED")
            assert client.get(charged.id).status == "IN_PROGRESS"
            restart(node, {})
            eventually(lambda: client.get(charged.id).status == "CONCLUDED")
            client.update(asleep.id, delay_seconds=0)
            eventually(lambda: client.get(asleep.id).waiting_for == "night")
    assert effects == [charged.id]


def test_a_worker_does_without_errors_of_steps_until_the_upgrade(
    start_node: StartNode, without_step_errors: Mapping[str, str], tmp_path: Path
) -> None:
    """Waits that the older node does not know are put off. The `null` that it has stored counts as a timeout."""
    node = start_node(variables=without_step_errors, data_dir=str(tmp_path / "data"))
    address = f"{node.host}:{node.port}"
    worker = Worker(address)

    @worker.job()
    def order(_job: Job, context: Context) -> object:
        with suppress(ValueError):
            context.step("card", int, "declined")
        return context.wait_for("paid", 0) or context.wait_for("paid")

    with Client(address) as client:
        added = client.enqueue(max_attempts=1)
        worker.run(until_empty=True)
        job = client.get(added)
        assert (job.status, job.waiting_for, job.step_errors) == ("SCHEDULED", None, ())
        restart(node, {})
        client.update(added, delay_seconds=0)
        wait_level([node], LEVEL)
        worker.run(until_empty=True)
        assert [each.name for each in client.answer(added, "paid", 1).step_errors] == ["card"]
        worker.run(until_empty=True)
        assert client.get(added).result == 1


def test_the_pause_of_a_key_is_refused_until_the_upgrade(start_cluster, without_paused_keys, wording):
    new, old, _ = start_cluster(durable=True, variables=without_paused_keys).nodes
    wait_level([new], V1_3)
    restart(new, {})
    for node in (old, new):
        refused = run("pause", "mail", "--limit-key", "ada", node=node.url)
        assert refused.exit_code != 0
        assert without_numbers(refused.stderr) == wording
    assert run("queues", node=new.url).stdout == ""


def test_a_settings_file_that_needs_the_upgrade_changes_nothing(
    start_cluster: StartCluster, without_max_steps_bytes: Mapping[str, str], wording
) -> None:
    """A new setting with its default value is not sent, so it needs no upgrade."""
    node = start_cluster(durable=True, variables=without_max_steps_bytes).nodes[0]
    wait_level([node], V0_7)
    restart(node, {})
    text = "[limits.api]\nmax_in_progress = 4\n[queues.mail]\nmax_attempts = 2\nmax_steps_bytes = {}"
    refused = run("apply", "-", node=node.url, stdin=text.format(2_000_000))
    assert (refused.exit_code, without_numbers(refused.stderr)) == (1, wording)
    applied = run("apply", "-", node=node.url, stdin=text.format(DEFAULTS.max_steps_bytes))
    assert (applied.exit_code, applied.stderr) == (0, wording)
