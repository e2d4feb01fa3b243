"""Clusters of simulated nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from cqueue.server.node import ipc
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import BOUNDS, judge
from tools.simulation.virtual_time import World
from tools.simulation.workload import OperationGenerator, Workload

ANSWERS: Final = 5
PATIENCE_S: Final = 30.0
STEP_S: Final = 0.02


class SimulatedCluster:
    """See `tests.harness.outages.play.Harness`. seed: determines delays and requests."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._world = World(seed)
        self._cluster = Cluster(self._world, Setup(3, bounds=BOUNDS[0]))
        self._workload = Workload(self._world, self._cluster, OperationGenerator(self._world.random))
        self.names = self._cluster.first_ids
        self.faults = {"killed": self._killed, "stopped": self._left, "paused": self._paused, "cut off": self._cut}

    @contextmanager
    def working(self) -> Iterator[None]:
        """The clients run from the start; stop them at the end."""
        yield
        self._workload.stop()

    def leader(self) -> str:
        """The leader that all nodes follow."""
        self._until(lambda: len(self._leaders()) == 1 and None not in self._leaders())
        (leader,) = self._leaders()
        return str(leader)

    def _leaders(self) -> set[str | None]:
        running = [node.consensus for node in self._cluster.nodes.values() if node.consensus is not None]
        return {consensus.leader_id for consensus in running}

    def go_on(self, names: Sequence[str]) -> None:
        """Run until each node has answered a few requests that were sent from now on."""
        history = self._workload.history
        since = len(history)

        def answered() -> bool:
            done = Counter(request.node for request in history[since:] if request.outcome == ipc.RESULT)
            return all(done[name] >= ANSWERS for name in names)

        self._until(answered)

    def pass_time(self, seconds: float) -> None:
        """Advance the simulated time."""
        self._world.run_until(self._world.now_s + seconds)

    def _until(self, is_so: Callable[[], bool]) -> None:
        until_s = self._world.now_s + PATIENCE_S
        while not is_so():
            assert self._world.now_s < until_s, "the cluster makes no progress"
            self.pass_time(STEP_S)

    def judge(self) -> list[str]:
        """Let the cluster settle, and check it like any seed."""
        return judge(self._seed, self._cluster, self._workload.history).violations

    # -- faults --------------------------------------------------------------------------------

    @contextmanager
    def _killed(self, name: str) -> Iterator[None]:
        self._cluster.crash(name, wipe=False)
        yield
        self._cluster.start(name)

    @contextmanager
    def _left(self, name: str) -> Iterator[None]:
        self._cluster.leave(name)
        self._until(lambda: self._cluster.nodes[name].replica is None)
        yield
        self._cluster.start(name)

    @contextmanager
    def _paused(self, name: str) -> Iterator[None]:
        node = self._cluster.nodes[name]
        node.paused_until_s = float("inf")
        yield
        node.paused_until_s = 0.0
        self._cluster.wake(name)

    @contextmanager
    def _cut(self, name: str) -> Iterator[None]:
        links = [link for other in self.names if other != name for link in ((name, other), (other, name))]
        for link in links:
            self._cluster.network.stall(*link)
        yield
        for link in links:
            self._cluster.network.heal(*link)
