"""The limit for jobs follows the memory of the members, and new jobs are refused before a member runs out of it."""

from __future__ import annotations

import logging
import resource
from collections.abc import Iterator
from functools import partial

import pytest

from cqueue import ipc
from cqueue.core import limits
from cqueue.core.operations import Conclude, Conclusion, Dequeue, Enqueue, NewJob
from cqueue.replica.memory import MIB, Memory, MemoryWatch, measure
from cqueue.simulation.cluster import Cluster, Setup
from cqueue.simulation.runner import simulated
from cqueue.simulation.virtual_time import World
from tests.replica.simulated import ENQUEUE, answered, leader_and_others, operate, replica_of, replicas, until
from tests.replica.test_host_checks import is_done

LARGE = Memory(64_000 * MIB, 100 * MIB, 60_000 * MIB)
ONE_GIB = Memory(1_024 * MIB, 100 * MIB, 900 * MIB)


class Machines:
    """A cluster whose nodes have separate memory, and no `--max-bytes`. memory: what each node measures."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.leader, self.follower, _ = leader_and_others(cluster)
        self.memory = dict.fromkeys(cluster.ids, LARGE)
        for node_id, node in cluster.nodes.items():
            watch = MemoryWatch(0, partial(self.memory.__getitem__, node_id))
            assert node.consensus is not None
            watch.attach(node.consensus)
            replica_of(cluster, node_id)._host_checks.memory = watch

    def limit_with(self, memory: Memory) -> int:
        """The limit in the log once the follower has reported this memory."""
        self.memory[self.follower] = memory
        self.cluster.world.run_until(self.cluster.world.now_s + 3)
        [max_bytes] = {each.machine.state.max_bytes for each in replicas(self.cluster)}
        return max_bytes

    def does(self, operation: object) -> bool:
        """Whether the leader carries out an operation."""
        asked = operate(self.cluster, self.leader, operation)
        answered(self.cluster, asked)
        return is_done(asked)


@pytest.fixture
def machines() -> Iterator[Machines]:
    """Three nodes with much memory."""
    with simulated(None):
        cluster = Cluster(World(23), Setup(3))
        until(cluster, lambda: all(each.status().not_ready is None for each in replicas(cluster)))
        yield Machines(cluster)


def test_the_smallest_member_decides_the_limit(machines: Machines) -> None:
    """Up to 8 GiB, and also after it went down."""
    assert machines.limit_with(LARGE) == limits.BYTES_MAX_DEFAULT
    assert machines.limit_with(ONE_GIB) == 556 * MIB
    machines.cluster.crash(machines.follower, wipe=False)
    machines.cluster.world.run_until(machines.cluster.world.now_s + 3)
    assert replica_of(machines.cluster, machines.leader).machine.state.max_bytes == 556 * MIB


def test_a_derived_limit_does_not_fall_below_what_is_stored(machines: Machines) -> None:
    """A small member makes the cluster delete no job."""
    assert machines.does(Enqueue([NewJob("A", b"1" * 2 * MIB)]))
    assert machines.limit_with(Memory(8 * MIB, MIB, 7 * MIB)) > 2 * MIB


def test_within_the_reserve_new_jobs_only_take_the_place_of_finished_ones(machines: Machines) -> None:
    """So a queue that its consumers have emptied accepts jobs again."""
    assert machines.does(ENQUEUE)
    assert machines.limit_with(ONE_GIB._replace(free_bytes=80 * MIB)) < MIB
    assert not machines.does(ENQUEUE)
    assert machines.does(Dequeue(1))
    assert machines.does(Conclude([Conclusion(1)]))
    assert machines.does(ENQUEUE)
    assert machines.limit_with(ONE_GIB) == 556 * MIB


def test_all_nodes_refuse_new_jobs_while_a_running_member_is_out_of_memory(machines: Machines) -> None:
    """The refusal names the member. Consumers are served, and a member that is down does not count."""
    assert machines.does(ENQUEUE)
    machines.limit_with(ONE_GIB._replace(free_bytes=10 * MIB))
    for node_id in machines.cluster.ids:
        asked = operate(machines.cluster, node_id, ENQUEUE)
        answered(machines.cluster, asked)
        assert (asked.failure, machines.follower in ipc.decode_failure(asked.answer[2]).detail) == ("queue_full", True)
        used, allowed = replica_of(machines.cluster, node_id).status().capacity["memory"]
        assert used >= allowed
    assert machines.does(Dequeue(1))
    machines.cluster.crash(machines.follower, wipe=False)
    machines.cluster.world.run_until(machines.cluster.world.now_s + 3)
    assert machines.does(ENQUEUE)


def test_a_node_warns_of_a_given_limit_that_cannot_fit(machines: Machines, caplog: pytest.LogCaptureFixture) -> None:
    """It names the highest one that does."""
    logging.disable(logging.NOTSET)  # A simulation logs nothing.
    MemoryWatch(600 * MIB, lambda: ONE_GIB).attach(machines.cluster.nodes[machines.leader].consensus)
    assert f"max_bytes_too_high max_bytes={600 * MIB} fitting_bytes={556 * MIB}" in caplog.text


def test_a_resource_limit_counts_as_the_memory_of_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """What the process takes already is not free."""
    limited = {resource.RLIMIT_DATA: 64 * MIB}
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limited.get(kind, resource.RLIM_INFINITY),) * 2)
    memory = measure()
    assert (memory.limit_bytes, memory.free_bytes < 64 * MIB, memory.used_bytes > 0) == (64 * MIB, True, True)
