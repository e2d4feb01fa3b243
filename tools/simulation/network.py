"""A simulated network: connections that deliver messages in order until they break.

There is at most one connection between two nodes. Messages arrive in order after a delay, unless their direction is
stalled, in which case they wait, or the connection breaks. Each end notices a break at its own time. Until then it
still receives what was in flight to it, as after the crash of a process that had written data; everything else is lost.
A new connection closes the remains of the previous one.

A direction with a bandwidth carries one message at a time, which takes the time for its size and arrives in parts.

These are the guarantees of TCP and `HoldingTransport`, on which this Raft implementation relies. Duplication and
reordering happen only across connections, as in reality. Messages are read when the node's event loop runs, like those
in real sockets.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from math import inf
from typing import Any, Final

import msgspec

from cqueue.server.raft.messages import Message
from cqueue.server.raft.pysyncobj_base import HoldingTransport
from tools.simulation.virtual_time import World

DELAY_S_MIN, DELAY_S_MAX = 0.0002, 0.002
HICCUP_S_MAX: Final = 0.1
"""One message in a hundred is delayed by up to this much more."""
RECONNECT_S_MIN, RECONNECT_S_MAX = 0.02, 0.6
STALL_S_MAX: Final = 3.0
"""A direction stalled for longer breaks the connection, like unacknowledged data in TCP."""
NOTICE_S: Final = 0.05
"""How often a node whose peer has closed the connection checks whether all messages in flight have been read."""
PART_S: Final = 0.04
"""The time between two parts of a message that takes longer."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode

Direction = tuple[str, str]
Arrival = tuple[float, bytes | int]
"""When something arrives: a message, or a part of the next message, given by the number of its bytes so far."""


class SimTransport(HoldingTransport):
    """A node's interface to the network. It shares the code that holds messages back with the real transport."""

    def __init__(self, raft: Any, me: Any, others: set[Any], network: Network) -> None:
        super().__init__(raft, me, others)
        self._me = str(me.id)
        self.nodes = {str(node.id): node for node in others}
        self._network = network
        network.transports[self._me] = self

    def addNode(self, node: Any) -> None:  # noqa: N802 - PySyncObj's name
        """Keep a connection to `node` from now on."""
        self.nodes[str(node.id)] = node
        self._network.reconnect(self._me, str(node.id))

    def dropNode(self, node: Any) -> None:  # noqa: N802
        """Stop keeping a connection to `node`."""
        self._network.hang_up(self._me, str(node.id))
        self.nodes.pop(str(node.id), None)

    def destroy(self) -> None:
        """Close this node's end of every connection."""
        self._network.down(self._me)

    def _has_link(self, node_id: str) -> bool:
        return self._network.is_connected(self._me, node_id)

    def _write(self, messages: list[tuple[str, Message]]) -> None:
        """Pass messages to the network."""
        for peer, message in messages:
            self._network.send(self._me, peer, _encode(message))

    def receive(self, peer: str, data: bytes) -> None:
        """Handle a message from `peer`."""
        self._take_message(self.nodes[peer], _decode(data))

    def receive_part(self, peer: str, arrived_bytes: int, now_s: float) -> None:
        """Handle a part of a message from `peer`."""
        self._take_part(self.nodes[peer], arrived_bytes, now_s)

    def connected(self, peer: str) -> None:
        """Handle a new connection to `peer`."""
        self._onNodeConnected(self.nodes[peer])

    def disconnected(self, peer: str) -> None:
        """Handle the loss of the connection to `peer`."""
        self._drop_held(peer)
        self._onNodeDisconnected(self.nodes[peer])


class Network:
    """The simulated connections between all nodes. A direction is a pair of node ids, (from, to).

    transports: {node id: SimTransport of a running node}.
    stalled: {direction: since when}. slow: {direction: maximum extra delay in seconds}.
    bytes_per_s: {direction: its bandwidth}; other directions have no limit.
    stops: {direction: condition}: a stall starts before the first message for which the condition is true.
    hiccup_s_max: the maximum extra delay of one message in a hundred.
    duplicated: directions in which every message arrives twice, which real connections never do.
    sent_bytes: {direction: bytes sent so far}.
    _free_s: {direction: when it will have carried all messages}.
    """

    def __init__(self, world: World, ids: list[str], wake: Callable[[str], None]) -> None:
        self._world = world
        self._ids = ids
        self._wake = wake
        self.transports: dict[str, SimTransport] = {}
        self.stalled: dict[Direction, float] = {}
        self.slow: dict[Direction, float] = {}
        self.bytes_per_s: dict[Direction, float] = {}
        self._free_s: dict[Direction, float] = {}
        self.stops: dict[Direction, Callable[[Message], bool]] = {}
        self.duplicated: set[Direction] = set()
        self.hiccup_s_max = HICCUP_S_MAX
        self.sent_bytes: Counter[Direction] = Counter()
        self._open: set[Direction] = set()
        self._in_flight: dict[Direction, deque[Arrival]] = {(a, b): deque() for a in ids for b in ids if a != b}
        self._incoming = {b: [(a, self._in_flight[a, b]) for a in ids if a != b] for b in ids}

    def is_connected(self, a: str, b: str) -> bool:
        """Whether `a` believes that it has a connection to `b`."""
        return (a, b) in self._open

    def bytes_in_flight(self, a: str, b: str) -> int:
        """Size of the messages that `a` has sent and `b` has not read yet."""
        return sum(len(data) for _, data in self._in_flight[a, b] if isinstance(data, bytes))

    # -- connections ---------------------------------------------------------------------------

    def up(self, node_id: str) -> None:
        """Handle the start of a node: connect it to the others one by one."""
        for other in self._others(node_id):
            self.reconnect(node_id, other)

    def down(self, node_id: str) -> None:
        """Close the connections of a stopped node. Its peers notice after they have read its messages in flight."""
        if self.transports.pop(node_id, None) is None:
            return
        for other in self._others(node_id):
            self.hang_up(node_id, other)

    def _others(self, node_id: str) -> list[str]:
        return [other for other in self._ids if other != node_id]

    def reconnect(self, a: str, b: str) -> None:
        """Try to connect two nodes after a delay."""
        self._world.after(self._world.random.uniform(RECONNECT_S_MIN, RECONNECT_S_MAX), self.connect, a, b)

    def connect(self, a: str, b: str) -> None:
        """Open a new connection, unless there is one or a direction is stalled."""
        is_whole = (a, b) in self._open and (b, a) in self._open
        if is_whole or a not in self.transports or b not in self.transports:
            return
        if b not in self.transports[a].nodes or a not in self.transports[b].nodes:
            return  # a node connects only after it has learned that its peer is a member
        if (a, b) in self.stalled or (b, a) in self.stalled:
            self.reconnect(a, b)
            return
        self._close_end(a, b)
        self._close_end(b, a)
        self._open.update(((a, b), (b, a)))
        self.transports[a].connected(b)
        self.transports[b].connected(a)

    def hang_up(self, a: str, b: str) -> None:
        """Close the connection at `a`; `b` notices after it has read what is in flight to it."""
        if self._close_end(a, b):
            self.reconnect(a, b)
            self._notice(b, a)

    def _notice(self, a: str, b: str) -> None:
        """Close the end at `a` once nothing more can arrive from `b`."""
        if (a, b) not in self._open or (b, a) in self._open:
            return
        if self._in_flight[b, a]:
            self._world.after(NOTICE_S, self._notice, a, b)
        elif self._close_end(a, b):
            self.reconnect(a, b)

    def disconnect(self, a: str, b: str) -> None:
        """Close the connection at both ends at once; messages in flight are lost."""
        if self._close_end(a, b) | self._close_end(b, a):
            self.reconnect(a, b)

    def _close_end(self, a: str, b: str) -> bool:
        """Close the end at `a` of its connection to `b`; False if there was none."""
        self._in_flight[b, a].clear()
        self._free_s.pop((b, a), None)
        if (a, b) not in self._open:
            return False
        self._open.discard((a, b))
        if a in self.transports:
            self.transports[a].disconnected(b)
        return True

    # -- messages ------------------------------------------------------------------------------

    def send(self, a: str, b: str, data: bytes) -> None:
        """Send a message."""
        if (a, b) not in self._open or (b, a) not in self._open:
            return
        rng = self._world.random
        delay_s = rng.uniform(DELAY_S_MIN, DELAY_S_MAX) + self.slow.get((a, b), 0.0) * rng.random()
        if rng.random() < 0.01:  # noqa: PLR2004 - see HICCUP_S_MAX
            delay_s += rng.uniform(0, self.hiccup_s_max)
        bytes_per_s = self.bytes_per_s.get((a, b), inf)
        begins_s = max(self._world.now_s, self._free_s.get((a, b), 0.0))
        takes_s = len(data) / bytes_per_s
        self._free_s[a, b] = begins_s + takes_s
        for part in range(1, int(takes_s / PART_S) + 1):
            self._deliver(a, b, begins_s + part * PART_S + delay_s, int(part * PART_S * bytes_per_s))
        for _ in range(2 if (a, b) in self.duplicated else 1):
            self._deliver(a, b, begins_s + takes_s + delay_s, data)
        self.sent_bytes[a, b] += len(data)

    def _deliver(self, a: str, b: str, due_s: float, data: bytes | int) -> None:
        in_flight = self._in_flight[a, b]
        if in_flight:
            due_s = max(due_s, in_flight[-1][0])
        in_flight.append((due_s, data))
        self._world.after(due_s - self._world.now_s, self._wake, b)

    def read(self, b: str) -> None:
        """Let `b` read all messages that have arrived."""
        now_s = self._world.now_s
        for a, in_flight in self._incoming[b]:
            while in_flight and in_flight[0][0] <= now_s and (a, b) not in self.stalled:
                data = in_flight[0][1]
                if isinstance(data, int):
                    in_flight.popleft()
                    self.transports[b].receive_part(a, data, now_s)
                    continue
                stop = self.stops.get((a, b))
                if stop is not None and stop(_decode(data)):
                    del self.stops[a, b]
                    self.stall(a, b)
                    break
                in_flight.popleft()
                self.transports[b].receive(a, data)

    # -- faults --------------------------------------------------------------------------------

    def stall(self, a: str, b: str) -> None:
        """Stall the direction from `a` to `b`: nothing arrives any more."""
        self.stalled.setdefault((a, b), self._world.now_s)

    def heal(self, a: str, b: str) -> None:
        """End a stall: waiting messages arrive, or the connection breaks if the stall was too long."""
        since_s = self.stalled.pop((a, b), None)
        if since_s is None:
            return
        if self._world.now_s - since_s > STALL_S_MAX:
            self.disconnect(a, b)
        else:
            self._wake(b)

    def widen(self, a: str, b: str) -> None:
        """Lift the limit of bandwidth from `a` to `b`: what waits for that direction arrives at once."""
        if self.bytes_per_s.pop((a, b), None) is None:
            return
        self._free_s.pop((a, b), None)
        in_flight = self._in_flight[a, b]
        messages = [(self._world.now_s, data) for _, data in in_flight if isinstance(data, bytes)]
        in_flight.clear()
        in_flight.extend(messages)
        self._wake(b)

    def heal_all(self) -> None:
        """End all stalls, extra delays and limits of bandwidth."""
        for a, b in list(self.bytes_per_s):
            self.widen(a, b)
        for a, b in list(self.stalled):
            self.heal(a, b)
        self.slow.clear()
