"""Two clusters of one node each that answer as one."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.harness.https import DevCa
from tests.harness.processes import Node, Ports
from tests.support import eventually

OLD_FILE = {"Cqueue-Forwarded": "1"}
"""Lets a cluster answer a request that belongs to another one, as after a node with an older file has sent it there."""


class Two:
    """The nodes, with the certificates of `ca` if there is one. file: their rules. ask: sends a request to north."""

    def __init__(self, directory: Path, ports: Ports, ca: DevCa | None = None, **settings: str) -> None:
        self.file = path = directory / "clusters.toml"
        self.north, self.south = (
            Node(
                ports,
                directory / f"{name}.log",
                {"clusters": str(path), "cluster": name, "data_dir": str(directory / name), **settings},
                {} if ca is None else {"SSL_CERT_FILE": ca.ca},
                tls=ca and ca.trust(ca),
            )
            for name in ("north", "south")
        )
        path.write_text(
            f"""
            [clusters]
            north = {{number = 0, nodes = ["{self.north.url}"]}}
            south = {{number = 1, nodes = ["{self.south.url}"]}}
            [queues]
            "south-*" = "south"
            "moving-*" = "south"
            "*" = "north"
            """,
            encoding="utf-8",
        )

    def started(self, cleanup: ExitStack) -> Two:
        """Start both nodes, which `cleanup` ends."""
        for node in (self.north, self.south):
            cleanup.callback(node.close)
        self.start_ready()
        return self

    def start_ready(self) -> None:
        """Start or restart both, and wait until they are connected with each other."""
        for node in (self.north, self.south):
            if node.processes():
                assert node.stop() == 0
            node.start()
        self.wait_connected()

    def wait_connected(self) -> None:
        """Wait until each node reaches the other one. The two directions recover independently."""
        for node in (self.north, self.south):
            node.wait_ready()
            eventually(lambda node=node: all(each["problem"] is None for each in _clusters_of(node)))

    def ask(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """The status and the body of the answer."""
        named = {name.replace("_", "-"): text for name, text in headers.items()}
        answer = self.north.ask(method, path, body, named)
        return answer.status, answer.body if answer.data else None


def _clusters_of(node: Node) -> list[dict[str, Any]]:
    """All clusters, as a node sees them."""
    clusters: list[dict[str, Any]] = node.ask("GET", "/clusters").body["clusters"]
    return clusters
