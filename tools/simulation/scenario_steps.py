"""The steps from which directed scenarios are built, and the registry of scenarios.

In a seed, faults are random; a scenario determines them: which node is isolated, whose election timeout ends first,
which message is withheld, when a node crashes. All of this can happen to a real cluster. A scenario can require a
result within a time limit (`expect`). At its end the cluster settles and is checked like any seed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import permutations
from typing import Final

from cqueue.server.core.types import log_entry
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Order
from cqueue.server.raft.messages import Message
from cqueue.server.raft.node import Consensus
from tools.simulation import forks
from tools.simulation.cluster import REQUEST_TIMEOUT_S, Cluster, Setup
from tools.simulation.network import Direction
from tools.simulation.virtual_time import World
from tools.simulation.workload import Request, submit

STEP_S: Final = 0.005
SILENCE_S: Final = 0.6
"""After this time without messages, followers give up their leader and may vote for any candidate."""
LATE_S: Final = 0.2
"""While a scenario controls elections, the other nodes' election timeouts are kept at least this far ahead."""
PATIENCE_S: Final = 5.0
QUIET_S: Final = 0.2
"""A pause before each scenario, after which no messages are in flight."""
AGAIN_S: Final = 0.15
"""The time between two forced election attempts of a node: enough for a round of pre-votes and votes."""
SLOWLY_S: Final = 0.006
"""The pause between two writes that must not share a log entry."""
LARGE, SMALL = 2_000, 10
"""Payload sizes in bytes: with `compact_bytes=3_000`, two large jobs make a node compact its log, small ones do not."""


class Failed(Exception):
    """The scenario could not reach a required state."""


class Stage:
    """A simulated cluster that a scenario script controls; only the faults in the script happen.

    history: requests of clients. violations: violated expectations of the scenario.
    """

    def __init__(self, seed: int, setup: Setup) -> None:
        self.world = World(seed)
        self.cluster = Cluster(self.world, setup)
        self.network = self.cluster.network
        self.network.hiccup_s_max = 0.0
        self.history: list[Request] = []
        self.violations: list[str] = []
        self.ids = self.cluster.ids

    def open(self) -> None:
        """Reach the initial state of every scenario: all nodes connected, the first one leads, one job acknowledged.

        Raises:
            Failed: the cluster does not reach it in time.
        """
        until_s = self.world.now_s + PATIENCE_S
        while not self._is_ready():
            if self.world.now_s > until_s:
                raise Failed
            self._step()
        self.lead(self.ids[0])
        self.run(0.0 if self.cluster.setup.number is None else 1.5)  # until the log has the first job id
        self.write_through(self.ids[0])
        self.agree(*self.ids)
        level = min(self.cluster.nodes[node_id].supports for node_id in self.ids)
        self.reach(lambda: all(self.node(node_id).level == level for node_id in self.ids))
        self.run(QUIET_S)

    def _is_ready(self) -> bool:
        links = permutations(self.ids, 2)
        is_whole = all(not self.node(node_id).recovering for node_id in self.ids)
        return is_whole and all(self.network.is_connected(*link) for link in links)

    # -- time ----------------------------------------------------------------------------------

    def run(self, seconds: float) -> None:
        """Advance the simulated time."""
        self.world.run_until(self.world.now_s + seconds)

    def reach(self, what: Callable[[], bool], within_s: float = 2.0) -> None:
        """Run until the condition `what` is true, which the rest of the scenario needs.

        Raises:
            Failed: it is not true within `within_s` seconds.
        """
        if not self._is_so(what, within_s):
            raise Failed

    def expect(self, words: str, what: Callable[[], bool], within_s: float = 0.0) -> None:
        """Require that the condition `what` becomes true within `within_s` simulated seconds; `words` describes it."""
        if not self._is_so(what, within_s):
            self.violations.append(f"not within {within_s:g} s: {words}")
            self.world.log(f"not within {within_s:g} s: {words}")

    def _is_so(self, what: Callable[[], bool], within_s: float) -> bool:
        until_s = self.world.now_s + within_s
        while not what():
            if self.world.now_s >= until_s:
                return False
            self.run(STEP_S)
        return True

    # -- nodes ---------------------------------------------------------------------------------

    def node(self, node_id: str) -> Consensus:
        """The Raft object of a running node. Raises `Failed` if the node is down."""
        consensus = self.cluster.nodes[node_id].consensus
        if consensus is None:
            raise Failed
        return consensus

    def lead(self, node_id: str) -> None:
        """Make `node_id` the leader, by starting its elections repeatedly and postponing those of all other nodes."""
        began_s = again_s = self.world.now_s
        while not self.node(node_id).is_leader:
            if self.world.now_s - began_s > PATIENCE_S:
                raise Failed
            if again_s <= self.world.now_s:
                again_s += AGAIN_S
                self.campaign(node_id)
            self._step(but=node_id)

    def expire_leader(self) -> None:
        """Run until followers have given up a leader that they no longer hear, while no node starts an election."""
        until_s = self.world.now_s + SILENCE_S
        while self.world.now_s < until_s:
            self._step()

    def _step(self, but: str | None = None) -> None:
        """Run for a short time in which no election timeout ends, except for the node `but`."""
        soon_s = self.world.now_s + LATE_S
        for node in self.cluster.nodes.values():
            if node.consensus is not None and node.id != but:
                deadline_s = node.consensus._election_at_s
                node.consensus._election_at_s = max(deadline_s, soon_s)
        self.run(STEP_S)

    def campaign(self, node_id: str) -> None:
        """Make `node_id` start one election now, without waiting for the outcome."""
        self.node(node_id)._election_at_s = self.world.now_s - STEP_S
        self.cluster.wake(node_id)

    def continue_with(self, leader: str, *others: str) -> None:
        """Cut `leader` and `others` off from the remaining nodes; if they elect `leader`, enqueue a job there."""
        together = (leader, *others)
        self.isolate(*together)
        for a, b in permutations(together, 2):
            self.release(a, b)
        with suppress(Failed):
            self.lead(leader)
            self.write(leader)
            self.run(0.3)

    def make_whole_cluster(self, node_id: str) -> None:
        """Crash all other nodes, and force this node to become a cluster of its own, as an operator would."""
        forks.isolate(self.cluster, node_id)
        self.reach(lambda: self.node(node_id).leader_id is None)
        forks.force(self.cluster, node_id)
        self.reach(lambda: self.node(node_id).is_leader)

    def agree(self, *ids: str) -> int:
        """Wait until these nodes have the same last log entry, and have applied as much as the first node in `ids`.

        Returns the index of the last entry.
        """
        first = self.node(ids[0])
        self.reach(lambda: len({self.node(each)._journal[-1][1:] for each in ids}) == 1)
        self.reach(lambda: all(self.node(each).applied_index >= first.applied_index for each in ids))
        return first.last_index

    def quick_snapshots(self) -> None:
        """Make snapshots finish almost at once."""
        for node in self.cluster.nodes.values():
            node.disk.making_s = 0.0001

    def repair(self) -> None:
        """Repair the network, end all pauses, and start all nodes. Faults of disks and clocks stay as they are."""
        self.world.log("everything is repaired")
        self.network.stops.clear()
        self.network.duplicated.clear()
        self.network.heal_all()
        for node in self.cluster.nodes.values():
            node.paused_until_s = 0.0
            self.cluster.start(node.id)
            self.cluster.wake(node.id)

    # -- links ---------------------------------------------------------------------------------

    def isolate(self, *ids: str) -> None:
        """Stall all connections between these nodes and the others."""
        self.world.log(f"{', '.join(ids)} isolated")
        for a, b in self._across(ids):
            self.network.stall(a, b)

    def rejoin(self, *ids: str) -> None:
        """End the stalls between these nodes and the others."""
        self.world.log(f"{', '.join(ids)} connected again")
        for a, b in self._across(ids):
            self.network.heal(a, b)

    def _across(self, ids: tuple[str, ...]) -> list[Direction]:
        return [(a, b) for a in self.ids for b in self.ids if a != b and (a in ids) != (b in ids)]

    def withhold(self, a: str, b: str, since: Callable[[Message], bool] | None = None) -> None:
        """Stall messages from `a` to `b`, at once or from the first message for which `since` is true."""
        if since is None:
            self.network.stall(a, b)
        else:
            self.network.stops[a, b] = since

    def release(self, a: str, b: str) -> None:
        """Stop withholding messages from `a` to `b`, and deliver the messages that were held back."""
        self.network.heal(a, b)
        self.network.stops.pop((a, b), None)

    def reconnect(self, a: str, b: str) -> None:
        """Break the connection of two nodes, with all messages in flight, and open a new one at once."""
        self.world.log(f"{a} and {b} reconnect")
        self.network.disconnect(a, b)
        self.release(a, b)
        self.release(b, a)
        self.network.connect(a, b)

    # -- clients -------------------------------------------------------------------------------

    def write(self, node_id: str, payload_bytes: int = 1) -> Request:
        """Enqueue a job at a node."""
        number = len(self.history) + 1
        payload = str(number).encode().ljust(payload_bytes)
        request = Request(number, node_id, Enqueue([NewJob("A", payload)]), self.world.now_s)
        self.history.append(request)
        submit(self.cluster, request, 0, lambda _request: None)
        return request

    def write_each(self, node_id: str, *payloads_bytes: int) -> list[Request]:
        """Enqueue jobs at a node, each in its own log entry."""
        written = []
        for payload_bytes in payloads_bytes:
            written.append(self.write(node_id, payload_bytes))
            self.run(SLOWLY_S)
        return written

    def write_through(self, node_id: str) -> Request:
        """Enqueue a job and wait for its acknowledgement."""
        request = self.write(node_id)
        self.reach(lambda: is_done(request))
        return request

    def write_slowly(self, node_id: str, payload_bytes: int = 1) -> None:
        """Enqueue a job, and require its acknowledgement within the time limit of a request."""
        request = self.write(node_id, payload_bytes)
        self.expect("the job is stored", lambda: is_done(request), REQUEST_TIMEOUT_S)

    def order(self, node_id: str, order: Order) -> list[int]:
        """Send a membership command to a node. Returns a list to which the outcome is appended when it arrives."""
        outcomes: list[int] = []
        replica = self.cluster.nodes[node_id].replica
        if replica is None:
            raise Failed
        replica.submit(ipc.ORDER, ipc.encode(order), 0, lambda outcome, _index, _body: outcomes.append(outcome))
        self.cluster.wake(node_id)
        return outcomes

    def ticks(self, node_id: str, count: int) -> None:
        """Append `count` entries without operations to the log of a leader."""
        for _ in range(count):
            self.node(node_id).propose(log_entry.TICK)
        self.cluster.wake(node_id)
        self.run(SLOWLY_S)


def is_done(*requests: Request) -> bool:
    """Whether all of these requests were acknowledged."""
    return all(each.outcome == ipc.RESULT for each in requests)


def commits_beyond(index: int) -> Callable[[Message], bool]:
    """Matches a leader's message that reports a commit beyond `index`."""
    return lambda message: any(message.get(name, 0) > index for name in ("commit_index", "index"))


def appends_behind(index: int) -> Callable[[Message], bool]:
    """Matches an append of the entries that follow `index`."""
    return lambda message: message["type"] == "append_entries" and message["prevLogIdx"] == index


def acknowledges_beyond(index: int) -> Callable[[Message], bool]:
    """Matches an acknowledgement of entries beyond `index`."""
    return lambda message: message["type"] == "next_node_idx" and bool(message["next_node_idx"] > index + 1)


def rejects_append(message: Message) -> bool:
    """Matches the rejection of an append that did not fit the log."""
    return message["type"] == "next_node_idx" and bool(message["reset"])


def is_kind(*kinds: str) -> Callable[[Message], bool]:
    """Matches messages of these types."""
    return lambda message: message["type"] in kinds


Script = Callable[..., None]
"""The function of a scenario, called with the `Stage` and the ids of its nodes."""


@dataclass(frozen=True)
class Scenario:
    """A scenario and its cluster. about: a one-sentence description."""

    setup: Setup
    steps: Script
    about: str


SCENARIOS: Final[dict[str, Scenario]] = {}


def scenario(name: str, setup: Setup) -> Callable[[Script], Script]:
    """Register a function as a scenario in `SCENARIOS`."""

    def add(steps: Script) -> Script:
        SCENARIOS[name] = Scenario(setup, steps, (steps.__doc__ or "").splitlines()[0])
        return steps

    return add
