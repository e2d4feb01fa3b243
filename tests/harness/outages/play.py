"""Runs a fault scenario: some nodes fail, the others continue, all are repaired, and the history is checked.

A `Harness` hides what the nodes are. Each row of `VICTIMS` is combined with each fault. The checkers of the simulator
check the responses of all clients (tools.simulation.checkers).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from itertools import product
from typing import Final, Protocol

import pytest

WITHOUT_MAJORITY_S: Final = 1.5
"""Longer than a leader keeps its leadership without a majority."""

Fault = Callable[[str], AbstractContextManager[None]]
"""Makes the named node fail, and repairs it at the end of the `with` statement."""


class Harness(Protocol):
    """A cluster of named nodes with clients. names: of all nodes. faults: context managers by the names in `FAULTS`."""

    names: Sequence[str]
    faults: Mapping[str, Fault]

    def working(self) -> AbstractContextManager[None]:
        """Run the clients."""
        ...

    def leader(self) -> str:
        """The leader, once all nodes agree on it."""
        ...

    def go_on(self, names: Sequence[str]) -> None:
        """Wait until each of these nodes has answered requests that were sent from now on."""
        ...

    def pass_time(self, seconds: float) -> None:
        """Let time pass."""
        ...

    def judge(self) -> list[str]:
        """The violations in the responses to all clients."""
        ...


FAULTS: Final = ("killed", "stopped", "paused", "cut off")
VICTIMS: Final[dict[str, Callable[[Harness], list[Sequence[str]]]]] = {
    "the leader": lambda cluster: [[cluster.leader()]],
    "a follower": lambda cluster: [[others(cluster, [cluster.leader()])[0]]],
    "each in turn": lambda cluster: [[name] for name in cluster.names],
    "all at once": lambda cluster: [cluster.names],
}
each_outage = pytest.mark.parametrize(("victims", "fault"), list(product(VICTIMS, FAULTS)))


def others(cluster: Harness, names: Sequence[str]) -> list[str]:
    """All nodes but these."""
    return [name for name in cluster.names if name not in names]


def play(cluster: Harness, victims: str, fault: str) -> None:
    """Run one scenario, and leave the cluster intact."""
    with cluster.working():
        cluster.go_on(cluster.names)
        for together in VICTIMS[victims](cluster):
            with ExitStack() as present:
                for name in together:
                    present.enter_context(cluster.faults[fault](name))
                if healthy := others(cluster, together):
                    cluster.go_on(healthy)
                else:
                    cluster.pass_time(WITHOUT_MAJORITY_S)
            cluster.go_on(cluster.names)
    violations = cluster.judge()
    assert not violations, "\n".join(violations)
