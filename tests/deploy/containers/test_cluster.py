"""The cluster of compose.cluster.yaml: its start, a varying number of consumers, and an upgrade."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from cqueue import Client, Job
from cqueue.server.core.types.feature_level import LEVEL
from tests.cluster.machines import commands_of
from tests.deploy.containers.compose import Project
from tests.deploy.containers.conftest import BringUp, Build
from tests.harness.load import Load
from tests.harness.served import leader_of
from tests.support import eventually
from tools.pages import ROOT
from tools.releases import NoHistory, export, previous

pytestmark = [pytest.mark.docker, pytest.mark.timeout(900)]

WITHIN_S: Final = 120
BASE_IMAGE: Final = re.compile(r"^FROM \S+", re.MULTILINE)

Scale = Callable[[int], None]


def test_three_nodes_start_and_agree_on_a_leader(cluster: Project) -> None:
    """Each is durable and passes the image's health check."""
    views = [node.status() for node in cluster.nodes]

    assert len({view["node"] for view in views}) == 3
    assert {view["mode"] for view in views} == {"durable"}
    leader_of(cluster.nodes)
    for node in cluster.nodes:
        eventually(node.is_healthy, within_s=60)


@pytest.fixture
def scale(engine: Any, image: str, cluster: Project) -> Iterator[Scale]:
    """Starts or stops consumers, each in a container, until `count` of them run."""
    running: list[Any] = []
    command = ["work", "--node", ",".join(f"http://{node.name}:3000" for node in cluster.nodes), "hostname"]
    network = cluster.network("clients").name

    def scale(count: int) -> None:
        while len(running) < count:
            running.append(engine.containers.run(image, command, detach=True, network=network))
        for spare in running[count:]:
            spare.kill("SIGTERM")
        for spare in running[count:]:
            assert spare.wait(timeout=60)["StatusCode"] == 0, spare.logs().decode()
            spare.remove()
        del running[count:]

    yield scale
    for container in running:
        container.remove(force=True)


@pytest.mark.gate("clusters")
def test_consumers_can_be_added_and_removed(cluster: Project, scale: Scale) -> None:
    """From one to six and down to two: each consumer gets jobs, and each job succeeds at the first attempt."""
    node = cluster.nodes[0]

    def jobs() -> list[Job]:
        # All pages: a consumer that starts slowly gets none of the first thousand jobs.
        with Client(node.url) as client:
            return list(client.iter_jobs(limit=1_000))

    def all_work(count: int) -> bool:
        node.call("PUT", "/jobs/enqueue", [{}] * count)
        return len({job.result for job in jobs()} - {None}) == count

    for consumers in (1, 6):
        scale(consumers)
        eventually(partial(all_work, consumers), within_s=WITHIN_S)
    scale(2)
    node.call("PUT", "/jobs/enqueue", [{}] * 20)
    eventually(lambda: {job.status for job in jobs()} == {"CONCLUDED"}, within_s=WITHIN_S)
    assert {job.attempt for job in jobs()} == {1}


def on_present_base(checkout: Path) -> Path:
    """Give a checkout the base image of this version, which is the only one that an engine without a registry has."""
    base = BASE_IMAGE.search((ROOT / "Dockerfile").read_text(encoding="utf-8"))[0]
    dockerfile = checkout / "Dockerfile"
    dockerfile.write_text(BASE_IMAGE.sub(base, dockerfile.read_text(encoding="utf-8")), encoding="utf-8")
    return checkout


def test_a_cluster_is_upgraded_node_by_node_under_load(
    build: Build, image: str, bring_up: BringUp, tmp_path: Path
) -> None:
    """From the previous version's image. The history stays consistent, and the last node raises the feature level."""
    try:
        older = build(on_present_base(export(previous(), tmp_path)), "cqueue:older")
    except NoHistory as error:
        pytest.skip(f"the version before this one is not to be had: {error}")
    with ExitStack() as stack:
        cluster = bring_up(stack, older, "compose.cluster.yaml")
        names = [node.name for node in cluster.nodes]
        before = cluster.nodes[0].status()["level_max"]
        assert before < LEVEL
        eventually(lambda: {node.status()["level"] for node in cluster.nodes} == {before}, within_s=WITHIN_S)
        load = Load(cluster.nodes, is_older=True)
        with load.running():
            for name in names:
                load.wait_progress(5, cluster.nodes)
                assert {node.status()["level"] for node in cluster.nodes} == {before}
                cluster.up(image, name)
                for node in cluster.nodes:
                    node.wait_ready()
            eventually(lambda: {node.status()["level"] for node in cluster.nodes} == {LEVEL}, within_s=WITHIN_S)
            load.wait_progress(5, cluster.nodes)
        load.record.check(cluster.nodes)


@pytest.mark.parametrize("line", [0, 1])
def test_the_deployments_of_the_how_to_keep_their_jobs_through_a_kill(line: int, image: str, bring_up: BringUp) -> None:
    """Its third command adds programs whose images would have to be downloaded."""
    words = commands_of("production/docker.md", "docker compose").splitlines()[line].split()
    with ExitStack() as stack:
        nodes = bring_up(stack, image, words[words.index("-f") + 1] if "-f" in words else "compose.yaml").nodes
        load = Load(nodes)
        with load.running():
            load.wait_progress(5, nodes)
            nodes[0].kill()
            nodes[0].start()
            load.wait_progress(5, nodes)
        load.record.check(nodes)
