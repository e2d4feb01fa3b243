"""A compose project and its nodes.

This module starts, stops and inspects containers; it asserts nothing about cqueue. Projects are started as users do
it, with two differences: the image is built before, and the ports are free ones, so that a queue that already runs on
this machine does not interfere.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, Final

from docker.errors import APIError

from tests.harness.client import Client, Unreachable
from tests.harness.processes import HOST, Ports
from tests.harness.served import Mortal
from tests.support import eventually
from tools.releases import extract

ROOT: Final = Path(__file__).parents[3]
PORT: Final = "3000/tcp"
DATA: Final = "/var/lib/cqueue"
UP_S: Final = 120
READY_S: Final = 90
PAUSE_S: Final = 30
STOP_S: Final = 15
"""As `stop_grace_period` in the compose files."""


@cache
def compose_command() -> list[str] | None:
    """`docker compose` if the plugin is installed, else `docker-compose`, else None."""
    if (
        shutil.which("docker")
        and subprocess.run(["docker", "compose", "version"], capture_output=True, check=False, timeout=30).returncode
        == 0
    ):
        return ["docker", "compose"]
    return ["docker-compose"] if shutil.which("docker-compose") else None


class Node(Mortal):
    """One container that runs a node."""

    def __init__(self, container: Any, port: int) -> None:
        self.container = container
        self.host, self.port = HOST, port
        super().__init__(container.labels["com.docker.compose.service"], Client(HOST, port))

    def run(self, *command: str) -> tuple[int, str]:
        """Run a command in the container as the node's user; returns its exit code and output."""
        code, output = self.container.exec_run(list(command))
        return code, output.decode()

    def is_healthy(self) -> bool:
        """Whether the image's health check passes."""
        self.container.reload()
        return bool(self.container.attrs["State"]["Health"]["Status"] == "healthy")

    def wait_ready(self) -> None:
        """Wait until the node is ready."""
        eventually(self.is_ready, within_s=READY_S, ignoring=Unreachable)

    def start(self) -> None:
        """Start the container again with its volumes."""
        self.container.start()

    def stop(self) -> int:
        """Send SIGTERM, and SIGKILL after the grace period; returns the exit code, 137 after SIGKILL."""
        self.container.stop(timeout=STOP_S)
        return int(self.container.wait(timeout=30)["StatusCode"])

    def kill(self) -> None:
        """Send SIGKILL. The engine does not restart a container that was killed through its API."""
        self.container.kill("SIGKILL")
        self.container.wait(timeout=30)

    def pause(self) -> None:
        """Freeze all its processes.

        With cgroup v1 the kernel cannot always freeze them at once on a busy machine. runc then thaws them and fails.
        """
        eventually(self._freeze, within_s=PAUSE_S, ignoring=APIError)

    def resume(self) -> None:
        """Resume all its processes."""
        self.container.unpause()

    def _freeze(self) -> bool:
        self.container.pause()
        return True

    def copy_data(self, into: Path) -> Path:
        """Copy its data directory while it is paused, in the state that a power failure would leave."""
        self.pause()
        try:
            chunks, _ = self.container.get_archive(DATA)
            archive = b"".join(chunks)
        finally:
            self.resume()
        (into / self.name).mkdir()
        extract(archive, into / self.name)
        return into / self.name / Path(DATA).name


class Project:
    """Compose files, started under a unique project name. nodes: the services that run a node, sorted by name."""

    def __init__(self, engine: Any, files: Sequence[str], name: str, ports: Ports) -> None:
        self.name = name
        self.nodes: list[Node] = []
        self._engine = engine
        self._command = [*(compose_command() or ()), "--project-name", name]
        for file in files:
            self._command += ["--file", str(ROOT / file)]
        self._ports = {service: ports.reserve() for service in ("node", "node1", "node2", "node3")}

    def up(self, image: str, *services: str) -> None:
        """Start these services, or all, from this image; returns before they are ready.

        A container of another image is replaced, and keeps its volumes.
        """
        self._compose("up", "--detach", "--no-build", *(("--no-deps", *services) if services else ()), image=image)
        for node in self.nodes:
            node.client.close()
        running = [one for one in self.containers() if self._service(one) in self._ports]
        self.nodes = sorted((Node(one, self._ports[self._service(one)]) for one in running), key=lambda node: node.name)

    def type(self, commands: str, image: str, folder: Path) -> None:
        """Run the commands of a page in `folder`, where `docker compose` means this project."""
        script = commands.replace("docker compose", shlex.join(self._command))
        variables = {**os.environ, **self._variables(image)}
        subprocess.run(["sh", "-ec", script], cwd=folder, env=variables, check=True, timeout=5 * UP_S)

    def containers(self) -> list[Any]:
        """All containers, including those that have ended."""
        project = {"label": f"com.docker.compose.project={self.name}"}
        found: list[Any] = self._engine.containers.list(all=True, filters=project)
        return found

    def container(self, service: str) -> Any:
        """The container of a service that has only one."""
        (found,) = (one for one in self.containers() if self._service(one) == service)
        return found

    def network(self, name: str) -> Any:
        """A network of the project."""
        return self._engine.networks.get(f"{self.name}_{name}")

    @contextmanager
    def cut_off(self, node: Node) -> Iterator[None]:
        """Disconnect a node from the network between nodes; clients can still reach it."""
        raft = self.network("raft")
        raft.disconnect(node.container)
        yield
        raft.connect(node.container, aliases=[f"{node.name}-raft"])

    def print_logs(self) -> None:
        """Print each container's last lines, for pytest to show with a failure."""
        for container in self.containers():
            print(f"--- {container.name}\n{container.logs(tail=60).decode(errors='replace')}")  # noqa: T201

    def down(self) -> None:
        """Print the logs, then remove all that `up` created."""
        self.print_logs()
        for node in self.nodes:
            node.client.close()
        self._compose("down", "--volumes", "--remove-orphans", "--timeout", str(STOP_S))

    @staticmethod
    def _service(container: Any) -> str:
        return str(container.labels["com.docker.compose.service"])

    def _compose(self, *arguments: str, image: str = "") -> None:
        done = subprocess.run(
            [*self._command, *arguments],
            env={**os.environ, **self._variables(image)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=UP_S,
        )
        if done.returncode != 0:
            raise RuntimeError(f"{' '.join([*self._command, *arguments])} failed:\n{done.stdout}")

    def _variables(self, image: str) -> dict[str, str]:
        names = {"node": "CQUEUE_PORT", **{f"node{n}": f"CQUEUE_NODE{n}_PORT" for n in (1, 2, 3)}}
        ports = {names[service]: str(port) for service, port in self._ports.items()}
        # Only the page at /ui needs these URLs, and no test here opens it.
        return {"CQUEUE_IMAGE": image, "CQUEUE_NODE_URLS": "", **ports}
