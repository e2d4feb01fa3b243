"""Clusters of processes or containers, with clients over HTTP."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from typing import Final

from tests.harness.history import Clients, told
from tests.harness.journals import log_of
from tests.harness.served import Mortal, leader_of
from tests.harness.trouble import Fault, killed, paused, stopped
from tests.support import SEED
from tools.simulation import checkers

ANSWERS: Final = 3
THINK_S: Final = 0.1
"""Long enough to keep the number of jobs small: they are all checked repeatedly."""


class ServedCluster:
    """See `tests.harness.outages.play.Harness`. nodes: with a `request_timeout_s` of 2. cut_off: isolates a node."""

    def __init__(self, nodes: Sequence[Mortal], cut_off: Fault) -> None:
        self.nodes = {node.name: node for node in nodes}
        self.names = list(self.nodes)
        faults = {"killed": killed, "stopped": stopped, "paused": paused, "cut off": cut_off}
        self.faults = {kind: partial(self._inject, fault) for kind, fault in faults.items()}
        self._replay = checkers.Replay(told)
        rng = random.Random(SEED)  # noqa: S311 - not for cryptography
        self._clients = Clients(nodes, rng, THINK_S)

    def working(self) -> AbstractContextManager[None]:
        """See `Clients.running`."""
        return self._clients.running()

    def leader(self) -> str:
        """See `leader_of`."""
        return leader_of(list(self.nodes.values())).name

    def go_on(self, names: Sequence[str]) -> None:
        """See `Clients.wait_answered`."""
        self._clients.wait_answered(names, ANSWERS)

    def pass_time(self, seconds: float) -> None:
        """Sleep."""
        time.sleep(seconds)

    def judge(self) -> list[str]:
        """Compare the history of all clients with the journals."""
        log = log_of(list(self.nodes.values()))
        return self._clients.surprises + checkers.check(log, self._clients.history, self._replay)

    def _inject(self, fault: Fault, name: str) -> AbstractContextManager[None]:
        return fault(self.nodes[name])


class Lent:
    """One cluster for many scenarios. After a failure the next scenario gets a new one."""

    def __init__(self, start: Callable[[ExitStack], ServedCluster]) -> None:
        self._start = start
        self._stack = ExitStack()
        self._cluster: ServedCluster | None = None

    @contextmanager
    def cluster(self) -> Iterator[ServedCluster]:
        """An intact cluster."""
        self._cluster = self._cluster or self._start(self._stack)
        try:
            yield self._cluster
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Stop the cluster, if there is one."""
        self._cluster = None
        self._stack.close()
