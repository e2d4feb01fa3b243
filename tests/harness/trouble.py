"""Injects faults into processes, one after another: SIGKILL, SIGSTOP and cut links.

The given `random.Random` determines the faults and their times. This module checks nothing.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Final

from tests.harness.client import Unreachable
from tests.harness.network import Network
from tests.harness.processes import Command, Node
from tests.harness.served import Mortal

FAULT_S: Final = (0.3, 2.5)
"""How long one lasts: from less than an election takes to more than a leader goes on without a majority."""
CALM_S: Final = (0.1, 1.0)

Victim = Command | Mortal
Fault = Callable[[Victim], AbstractContextManager[None]]


@contextmanager
def killed(victim: Victim) -> Iterator[None]:
    """Kill it with SIGKILL, and restart it afterwards."""
    victim.kill()
    yield
    victim.start()


@contextmanager
def stopped(victim: Victim) -> Iterator[None]:
    """Stop it gracefully with SIGTERM, and restart it afterwards."""
    assert victim.stop() == 0
    yield
    victim.start()


@contextmanager
def paused(victim: Victim) -> Iterator[None]:
    """Suspend all of its processes, and resume them afterwards."""
    victim.pause()
    yield
    victim.resume()


def faults_of(commands: Sequence[Command], network: Network | None) -> dict[str, Fault]:
    """The possible faults of these commands, by name; the position of a command is its number in the network."""
    faults: dict[str, Fault] = {"killed": killed, "paused": paused}
    if network is None:
        return faults
    sent = {command: network.links_from(number) for number, command in enumerate(commands)}
    received = {command: [(other, number) for number, other in links] for command, links in sent.items()}
    return faults | {
        "not heard": lambda one: network.losing(sent[one]),
        "deaf": lambda one: network.losing(received[one]),
        "cut off": lambda one: network.losing(sent[one] + received[one]),
        "cut from one": lambda one: network.losing(sent[one][:1] + received[one][:1]),
    }


def trouble(
    faults: Mapping[str, Fault], victims: Callable[[], list[Command]], chance: random.Random, until_s: float
) -> list[str]:
    """Inject faults until `until_s`, each time into all of the next `victims`; returns a description of each fault."""
    deck: list[str] = []
    story: list[str] = []
    nobody_comes = threading.Event()
    while time.monotonic() < until_s:
        with ExitStack() as present:
            for victim in victims():
                deck = deck or chance.sample(sorted(faults), len(faults))
                kind = deck.pop()
                story.append(f"{time.monotonic():.3f} {victim.log_path.stem}: {kind}")
                present.enter_context(faults[kind](victim))
            nobody_comes.wait(chance.uniform(*FAULT_S))
        nobody_comes.wait(chance.uniform(*CALM_S))
    return story


def some_nodes(nodes: Sequence[Node], chance: random.Random) -> list[Command]:
    """One random node, sometimes two; half of the time the leader is one of them, if it is known."""
    shuffled = chance.sample(nodes, len(nodes))
    if chance.random() < 0.5:
        leader = _leader_of(shuffled)
        shuffled.sort(key=lambda node: node.settings["raft_addr"] != leader)
    return [*shuffled[: chance.choice((1, 1, 1, 2))]]


def _leader_of(nodes: list[Node]) -> str | None:
    for node in nodes:
        try:
            answer = node.ask("GET", "/cluster")
        except Unreachable:
            continue
        if answer.status == 200:
            leader: str | None = answer.body["leader"]
            return leader
    return None
