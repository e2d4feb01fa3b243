"""Workers that send single requests to a simulated node. `tests.worker.fleet` has workers with real engines."""

from __future__ import annotations

from collections import Counter
from typing import Any

import msgspec

from cqueue.server.core.types.operations import Dequeue, DequeueKey
from cqueue.server.node import ipc
from cqueue.server.replica.roster import SWEEP_S
from tests.server.replica.simulated import NODE, Asked, answered, let_pass, replica_of, until
from tools.simulation.cluster import Cluster

SLOTS = 4


class Worker:
    """A consumer that states its load. wish: the queues, types and tags of its dequeues."""

    def __init__(self, cluster: Cluster, name: str, node_id: str = NODE, **wish: Any) -> None:
        self.node_id = node_id
        self._cluster, self._name, self._wish = cluster, name, wish
        self._numbers: Counter[str] = Counter()
        self._last: dict[str, Asked] = {}
        self.sequence = 0

    def state_load(self, busy: int, key: str | None = None, ended: int = 0) -> None:
        """Tell the node how many jobs this worker has."""
        load = ipc.Load(self._name, busy, SLOTS, key, ended, self.sequence)
        replica_of(self._cluster, self.node_id).roster.note_load(load)

    def ask(self, count: int = 20, *, busy: int = 0, ended: int = 0, wait_ms: int = 20_000, channel: int = 0) -> Asked:
        """Send the next dequeue of a channel."""
        name = f"{self._name}.{channel}"
        self.state_load(busy, name, ended)
        self._numbers[name] += 1
        last = self._last.get(name)
        key = DequeueKey(name, self._numbers[name], last.answer[1] if last and last.reply else 0)
        dequeue = Dequeue(count, consumer=self._name, key=key, **self._wish)
        self._last[name] = Asked(self._cluster, self.node_id, ipc.OPERATE, ipc.encode(dequeue), wait_ms)
        return self._last[name]

    def poll(self, count: int = 20, **load: int) -> Asked:
        """Send a dequeue that does not wait, and advance simulated time until it is answered."""
        asked = self.ask(count, wait_ms=0, **load)
        answered(self._cluster, asked)
        return asked

    def wait(self, count: int = 20, **options: int) -> Asked:
        """Send a dequeue, and advance simulated time until it waits, and until all nodes know that."""
        asked = self.ask(count, **options)
        until(self._cluster, lambda: asked.request.parked)
        let_pass(self._cluster, SWEEP_S + 0.2 if len(self._cluster.ids) > 1 else 0)
        return asked

    def check_in(self, busy: int = 0, **report: Any) -> ipc.Advice:
        """Report the `health` of types and the `waiting` jobs."""
        body = ipc.CheckIn(
            ipc.Load(self._name, busy, SLOTS, sequence=self.sequence),
            Dequeue(1, consumer=self._name, **self._wish),
            **report,
        )
        reply = Asked(self._cluster, self.node_id, ipc.CHECK_IN, ipc.encode(body)).answer
        return msgspec.msgpack.decode(reply[2], type=ipc.Advice)
