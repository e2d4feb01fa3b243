"""The commands for Docker Compose in "Disaster recovery"."""

from contextlib import ExitStack

import pytest

from tests.cluster.machines import commands_of
from tests.deploy.containers.compose import READY_S
from tests.support import eventually

pytestmark = [pytest.mark.docker, pytest.mark.timeout(900)]

PAGE = "production/disaster-recovery.md"


def test_a_member_starts_empty_and_all_nodes_are_restored_from_the_archivers_folder(bring_up, engine, image, tmp_path):
    with ExitStack() as stack:
        project = bring_up(stack, image, "compose.cluster.yaml")
        project.nodes[0].call("PUT", "/jobs/enqueue", {"payload": "kept"})
        project.up(image, "archiver")
        archiver = project.container("archiver")
        stack.callback(archiver.remove, force=True)
        project.type(commands_of(PAGE, "node3 cluster rejoin"), image, tmp_path)
        project.nodes[2].wait_ready()
        assert project.nodes[2].run("test", "-d", "set-aside-1")[0] == 0
        eventually(lambda: b"archive_snapshot_made" in archiver.logs(), within_s=READY_S)
        for node in project.nodes[1:]:
            node.container.remove(force=True)
            engine.volumes.get(f"{project.name}_{node.name}").remove()

        project.type(commands_of(PAGE, "compose stop") + commands_of(PAGE, "compose up"), image, tmp_path)
        for node in project.nodes:
            node.wait_ready()
        assert project.nodes[1].call("POST", "/jobs/dequeue").status == 204
        project.type(f"docker compose exec -T node1 {commands_of(PAGE, 'resume')}", image, tmp_path)
        assert project.nodes[1].call("POST", "/jobs/dequeue").body["payload"] == "kept"
