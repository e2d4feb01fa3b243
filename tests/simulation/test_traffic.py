"""What the everyday events of a cluster cost: time, messages, syncs and lines in the log.

Raft repairs most omissions with a timeout, and ignores needless messages, so the checkers accept both. Here all delays
are fixed, and a snapshot has the costs of each event. After each script, the nodes must keep nothing of it.
"""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import contextmanager
from random import Random

import pytest
from pysyncobj import syncobj

from cqueue.server.core.types.operations import Dequeue, Enqueue, NewJob
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Order
from cqueue.server.raft import log_replication, rejoin
from cqueue.server.raft.messages import FIELDS
from tests.harness.patches import patch
from tests.server.replica.simulated import ENQUEUE, Asked, answered, operate, replica_of, until
from tests.simulation.rest import leftovers
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.disk import Disk
from tools.simulation.network import SimTransport
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World

pytestmark = pytest.mark.slow

LARGE = Enqueue([NewJob("A", b"1" * 3_000)])


class Meter:
    """A cluster of three members, and the costs of its events so far."""

    def __init__(self, monkeypatch, caplog, **setup):
        self.lines, self._counts, self._caplog = [], Counter(), caplog
        write, sync = SimTransport._write, Disk._fsync

        def count_messages(transport, messages):
            self._counts.update(message["type"] for _, message in messages)
            self._counts["(entries)"] += sum(len(message.get("entries", ())) for _, message in messages)
            for _, message in messages:
                declared = FIELDS[message["type"]]
                assert declared.__required_keys__ <= set(message) <= {"type", "term", *declared.__annotations__}
            write(transport, messages)

        def count_sync(*arguments):
            self._counts["(syncs)"] += 1
            sync(*arguments)

        monkeypatch.setattr(SimTransport, "_write", count_messages)
        monkeypatch.setattr(Disk, "_fsync", count_sync)
        self.world = World(1)
        self.world.random.random = lambda: 0.5
        self.cluster = Cluster(self.world, Setup(3, jitter_s=0.002, trailing_entries=0, **setup))
        patch(syncobj, random=Random(1))  # noqa: S311 - the election timeouts have to differ
        with self.event("start"):
            self.until_ready(*self.cluster.first_ids)
        self.wait(1)
        self.leader = self.raft(self.cluster.ids[0]).leader_id
        self.first, self.second = (each for each in self.cluster.first_ids if each != self.leader)

    @contextmanager
    def event(self, name):
        self._counts.clear()
        self._caplog.clear()
        begun_s = self.world.now_s
        yield
        self.lines.append(f"{name}: {self.world.now_s - begun_s:.2f} s")
        logged = Counter(record.event for record in self._caplog.records if hasattr(record, "event"))
        for title, counts in (("sent", +self._counts), ("logged", logged)):
            if counts:
                self.lines.append(f"  {title}: " + ", ".join(f"{counts[kind]} {kind}" for kind in sorted(counts)))

    def raft(self, node_id):
        return self.cluster.nodes[node_id].consensus

    def wait(self, seconds):
        self.world.run_until(self.world.now_s + seconds)

    def until_ready(self, *ids):
        until(self.cluster, lambda: not any(replica_of(self.cluster, each).status().not_ready for each in ids))

    def result(self, asked):
        """Wait for the response, and return its error code or None."""
        answered(self.cluster, asked)
        return None if asked.answer[0] == ipc.RESULT else asked.failure

    def write(self, node_id, operation=ENQUEUE):
        assert self.result(operate(self.cluster, node_id, operation)) is None

    def ask(self, node_id, *order):
        return Asked(self.cluster, node_id, ipc.ORDER, ipc.encode(Order(*order)))

    def order(self, node_id, *order):
        with self.event(f"{order[0]} {order[1]} at {node_id}"):
            return self.result(self.ask(node_id, *order))

    def cut_off(self, node_id):
        for other in {*self.cluster.ids} - {node_id}:
            self.cluster.network.stall(node_id, other)
            self.cluster.network.stall(other, node_id)

    def heal(self):
        for direction in sorted(self.cluster.network.stalled):
            self.cluster.network.heal(*direction)

    def finish(self):
        """Let the cluster come to rest, check it, and return the costs."""
        with self.event("rest"):
            self.wait(6)
        assert self.cluster.violations + leftovers(self.cluster) == []
        return "\n".join(self.lines)


@pytest.fixture
def start(monkeypatch, caplog):
    with simulated(None):
        logging.disable(logging.NOTSET)
        caplog.set_level(logging.INFO, "cqueue")
        yield lambda **setup: Meter(monkeypatch, caplog, **setup)


@pytest.mark.parametrize("setup", [{}, {"fsync": "interval"}, {"fsync": "never"}, {"durable": False}], ids=str)
def test_requests(start, setup, timeline):
    meter = start(**setup)
    cluster = meter.cluster
    for node_id in (meter.leader, meter.first):
        waiting = Asked(cluster, meter.second, ipc.OPERATE, ipc.encode(Dequeue(1)), 5_000)
        meter.wait(0.3)
        with meter.event(f"a job from {node_id} reaches a waiting consumer"):
            meter.write(node_id)
            assert meter.result(waiting) is None
    with meter.event("a burst"):
        for _ in range(30):
            operate(cluster, meter.first, ENQUEUE)
            meter.wait(0.001)
        meter.write(meter.first)
    with meter.event("a comparison"):
        assert meter.result(Asked(cluster, meter.first, ipc.VERIFY, b"", 5_000)) is None
    assert meter.finish() == timeline


@pytest.mark.parametrize("fault", ["stop", "crash", "wipe", "rejoin", "partition", "stalled-disk"])
@pytest.mark.parametrize("role", ["leader", "first"])
def test_a_member_fails_and_returns(start, role, fault, timeline):
    meter = start(compact_bytes=5_000)
    cluster, node_id = meter.cluster, getattr(meter, role)
    meter.write(node_id)
    with meter.event(fault):
        if fault == "stop":
            cluster.leave(node_id)
        elif fault == "partition":
            meter.cut_off(node_id)
            operate(cluster, node_id, ENQUEUE)
        elif fault == "stalled-disk":
            cluster.nodes[node_id].disk.stalled_until_s = meter.world.now_s + 3
        else:
            cluster.crash(node_id, wipe=fault == "wipe")
        meter.write(meter.second)
    if fault == "rejoin":
        cluster.nodes[node_id].disk.stored = ()
        with cluster.nodes[node_id].disk.in_use():
            rejoin.request(cluster.nodes[node_id].disk.path)
    with meter.event("the others compact their logs"):
        for _ in range(3):
            meter.write(meter.second, LARGE)
        meter.wait(3.1)
    with meter.event("return"):
        meter.heal()
        cluster.start(node_id)
        meter.until_ready(node_id)
        meter.write(node_id)
    assert meter.finish() == timeline


def test_all_members_restart(start, timeline):
    meter = start()
    meter.write(meter.leader)
    meter.write(meter.leader, Dequeue(1))
    for node_id in meter.cluster.ids:
        meter.cluster.cut_power(node_id)
    meter.wait(10)
    with meter.event("restart"):
        for node_id in meter.cluster.ids:
            meter.cluster.start(node_id)
        meter.write(meter.first)
    assert meter.finish() == timeline


def test_members_are_replaced_down_to_one(start, timeline):
    meter = start(spares=1)
    new = meter.cluster.ids[-1]
    assert meter.order(meter.first, "add", new, 5_000) is None
    assert meter.order(meter.first, "add", new, 5_000) is None
    assert meter.order(meter.first, "transfer", None) is None
    assert meter.order(meter.first, "transfer", meter.leader) is None
    for old in (meter.leader, meter.first, meter.second):
        assert meter.order(new, "remove", old) is None
    assert meter.order(new, "remove", meter.first) == "not_found"
    assert meter.order(new, "remove", new) == "last_member"
    assert meter.finish() == timeline


def test_orders_that_need_an_absent_node_change_nothing(start, timeline):
    meter = start(spares=1)
    cluster, new = meter.cluster, meter.cluster.ids[-1]
    cluster.crash(new, wipe=False)
    adding = meter.ask(meter.first, "add", new, 2_500)
    meter.wait(0.1)
    assert meter.raft(meter.leader).changes.under_way.node == new
    assert meter.order(meter.leader, "remove", meter.second) == "change_in_progress"
    assert meter.result(adding) == "not_caught_up"
    cluster.crash(meter.second, wipe=False)
    assert meter.order(meter.first, "remove", meter.first) == "no_majority"
    assert meter.order(meter.first, "transfer", meter.second) == "not_caught_up"
    assert meter.order(meter.first, "bootstrap", None) == "leader_known"
    cluster.start(meter.second)
    assert meter.raft(meter.leader).members == cluster.first_ids
    assert meter.finish() == timeline


def test_the_last_member_is_forced_and_another_joins_it(start, timeline):
    meter = start()
    meter.write(meter.first)
    for node_id in (meter.leader, meter.second):
        meter.cluster.crash(node_id, wipe=False)
    meter.wait(2)
    assert meter.order(meter.first, "remove", meter.second) == "no_leader"
    assert meter.order(meter.first, "bootstrap", None, 0, [meter.second]) == "not_found"
    assert meter.order(meter.first, "bootstrap", None) is None
    with meter.event("the first job"):
        meter.write(meter.first)
    meter.cluster.start(meter.second)
    assert meter.order(meter.first, "add", meter.second, 5_000) is None
    assert meter.finish() == timeline


def test_an_order_that_the_leader_never_confirms_has_an_unknown_outcome(start, timeline):
    meter = start()
    meter.cut_off(meter.first)
    assert meter.order(meter.first, "remove", meter.second) == "outcome_unknown"
    meter.heal()
    assert meter.finish() == timeline


@pytest.mark.parametrize("fault", [None, "damage", "disconnect", "crash"])
def test_a_snapshot_arrives_in_pieces(start, fault, monkeypatch, timeline):
    monkeypatch.setattr(log_replication, "PIECE_BYTES", 1_000)
    meter = start(compact_bytes=5_000)
    cluster, late = meter.cluster, meter.first
    cluster.crash(late, wipe=False)
    for _ in range(4):
        meter.write(meter.leader, LARGE)
    meter.wait(1)
    cluster.start(late)
    until(cluster, lambda: meter.raft(late)._incoming)
    with meter.event("transfer"):
        if fault == "damage":
            meter.raft(late)._snapshots.receive(b"noise")
        elif fault == "disconnect":
            cluster.network.disconnect(late, meter.leader)
        elif fault == "crash":
            cluster.crash(meter.leader, wipe=False)
        until(cluster, lambda: len(replica_of(cluster, late).machine.state.jobs) == 4)
    cluster.start(meter.leader)
    assert meter.finish() == timeline
    assert not list(cluster.nodes[late].disk.path.glob("*.part"))
