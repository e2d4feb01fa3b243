"""A node as its clients see it, whether it is a process or a container."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.harness.client import CALL_S, Answer, Client, InFlight, Unreachable
from tests.support import eventually


class Served:
    """A running node. name: for messages and payloads; client: sends requests to it."""

    def __init__(self, name: str, client: Client) -> None:
        self.name = name
        self.client = client

    @property
    def url(self) -> str:
        """Its URL for clients."""
        return self.client.url

    def __repr__(self) -> str:
        return f"<{self.name} at {self.url}>"

    def ask(self, method: str, path: str, body: Any = None, headers: Mapping[str, str] | None = None) -> Answer:
        """See `Client.ask`."""
        return self.client.ask(method, path, body, headers)

    def call(self, method: str, path: str, body: Any = None) -> Answer:
        """See `Client.call`."""
        return self.client.call(method, path, body)

    def send(self, method: str, path: str, body: Any = None) -> InFlight:
        """See `Client.send`."""
        return self.client.send(method, path, body)

    def index(self) -> int:
        """The index of the last entry that this node has applied."""
        return int(self.call("GET", "/jobs/stats?consistency=stale").headers["x-cqueue-index"])

    def send_waiting(self, body: Any) -> InFlight:
        """Send a dequeue that finds no job, and return once it waits. No other consumer may start or end its wait."""
        before = self.status()["consumers_waiting"]
        waiting = self.send("POST", "/jobs/dequeue", body)
        eventually(lambda: self.status()["consumers_waiting"] > before)
        return waiting

    def status(self) -> dict[str, Any]:
        """The cluster as this node sees it; the request is repeated until it is answered."""
        view: dict[str, Any] = self.call("GET", "/cluster").body
        return view

    def is_ready(self) -> bool:
        """Whether the node is ready."""
        return self.ask("GET", "/readyz").status == 200


class Mortal(Served, ABC):
    """A node that tests can stop, kill and suspend, with a data directory."""

    host: str
    port: int

    @abstractmethod
    def start(self) -> None:
        """Restart it with the data that it has kept."""

    @abstractmethod
    def stop(self) -> int:
        """Stop it gracefully, and wait until it has ended; returns the exit code."""

    @abstractmethod
    def kill(self) -> None:
        """Kill it with SIGKILL."""

    @abstractmethod
    def pause(self) -> None:
        """Suspend all of its processes."""

    @abstractmethod
    def resume(self) -> None:
        """Resume all of its processes."""

    @abstractmethod
    def copy_data(self, into: Path) -> Path:
        """Copy its data directory, as it is at one moment, to `into`; returns the copy."""


def leader_of[S: Served](nodes: Sequence[S]) -> S:
    """Wait until all of these nodes name one of them as leader; returns it.

    A leader that is not among them, because it is dead or suspended, does not count.
    """

    def agreed() -> S | None:
        views = [node.ask("GET", "/cluster") for node in nodes]
        if any(view.status != 200 for view in views):
            return None
        named = {view.body["leader"] for view in views}
        leading = [
            (node, view.body["node"]) for node, view in zip(nodes, views, strict=True) if view.body["role"] == "leader"
        ]
        return leading[0][0] if len(leading) == 1 and named == {leading[0][1]} else None

    leader = eventually(agreed, within_s=CALL_S, ignoring=Unreachable)
    assert leader is not None
    return leader
