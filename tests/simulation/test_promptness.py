"""A simulated cluster responds promptly, and lets no consumer sleep beside a job.

The checkers of the simulator accept any request that fails or takes long, as faults may cause both. So a forgotten
wake-up, which a timeout repairs, passes them. These runs have no faults, or only those that clients should not notice.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

import pytest

from cqueue.server.core.types.operations import Dequeue
from cqueue.server.node import ipc
from cqueue.server.replica.replica import Replica
from tests.server.replica.simulated import Asked, leader_and_others, replica_of, replicas, until
from tests.support import SEED
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World
from tools.simulation.workload import QUEUES, OperationGenerator, Workload, decode

pytestmark = pytest.mark.slow

PROMPT_S: Final = 0.4
"""Below the shortest election timeout, and below the time after which a node proposes an entry again."""
STEP_S: Final = 0.02
WAIT_MS: Final = 1_500


class Watch:
    """Random clients and waiting consumers at the nodes of a cluster, and the checks of their requests.

    _open: {unfinished request: (its node, when its response is due)}.
    _without_job_s: {(node, queue): when the waiting consumer last had no job to take}.
    """

    def __init__(self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster, self.world = cluster, cluster.world
        self._open, self._consumers, self._without_job_s = {}, {}, {}
        self.node_ids, self.delivered = list(cluster.ids), 0
        for node_id in cluster.ids:
            replica = replica_of(cluster, node_id)
            monkeypatch.setattr(replica, "submit", partial(self._submit, node_id))
        self._generator = OperationGenerator(self.world.random)
        self._workload = Workload(self.world, cluster, self._generator)

    def _submit(self, node_id, kind, body, wait_ms, reply):
        request = Replica.submit(replica_of(self.cluster, node_id), kind, body, wait_ms, reply)
        self._open[request] = node_id, self.world.now_s + wait_ms / 1000 + PROMPT_S
        return request

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP_S)):
            for node_id, queue in zip(self.node_ids, sorted(set(QUEUES)), strict=False):
                self._consume(node_id, queue)
            self.world.run_until(self.world.now_s + STEP_S)
            self._open = {request: due for request, due in self._open.items() if not request.done}
            for request, (node_id, due_s) in self._open.items():
                assert node_id not in self.node_ids or self.world.now_s < due_s, (
                    f"{node_id} is late with {request.body}"
                )

    def _consume(self, node_id: str, queue: str) -> None:
        key, now_s = (node_id, queue), self.world.now_s
        dequeue, asked = Dequeue(count=1, lease_ms=1_000, queues=(queue,), consumer=node_id), self._consumers.get(key)
        if asked is not None and asked.reply is None:
            if not replica_of(self.cluster, node_id).machine.available(dequeue, 1):
                self._without_job_s[key] = now_s
            assert now_s - self._without_job_s[key] < PROMPT_S, f"a consumer at {node_id} sleeps beside a job"
            return
        if asked is not None:
            outcome, _, body = asked.reply
            assert outcome == ipc.RESULT, asked.failure
            self._generator.learn(decode(body))
            self.delivered += len(decode(body).jobs)
        self._consumers[key] = Asked(self.cluster, node_id, ipc.OPERATE, ipc.encode(dequeue), WAIT_MS)
        self._without_job_s[key] = now_s

    def finish(self) -> None:
        """Stop the clients. No request has failed, and the nodes keep none."""
        self._workload.stop()
        self.world.run_until(self.world.now_s + WAIT_MS / 1000 + PROMPT_S)
        outcomes = {request.outcome for request in self._workload.history if request.node in self.node_ids}
        assert outcomes - {None} == {ipc.RESULT}
        assert self.delivered > 0
        assert self.cluster.violations == []
        for replica in map(partial(replica_of, self.cluster), self.node_ids):
            assert replica.is_idle
            assert replica._waiting.capacity[0] == 0
            assert not replica._waiting._groups


@pytest.fixture(params=[True, False], ids=["durable", "in memory"])
def watch(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Watch]:
    with simulated(None):
        cluster = Cluster(World(SEED), Setup(3, durable=request.param, compact_bytes=20_000, jitter_s=0.002))
        until(cluster, lambda: all(replica.status().not_ready is None for replica in replicas(cluster)))
        cluster.world.run_until(cluster.world.now_s + 1)
        yield Watch(cluster, monkeypatch)


def test_without_faults_no_request_fails_or_is_late(watch: Watch) -> None:
    leaders = dict(watch.cluster.leaders)
    watch.run(10)
    watch.finish()
    assert watch.cluster.leaders == leaders


def test_the_crash_and_the_return_of_a_follower_delay_no_other_node(watch: Watch) -> None:
    leaders = dict(watch.cluster.leaders)
    watch.run(2)
    _, follower, _ = leader_and_others(watch.cluster)
    watch.node_ids.remove(follower)
    watch.cluster.crash(follower, wipe=False)
    watch.run(2)
    watch.cluster.start(follower)
    watch.run(2)
    watch.finish()
    assert watch.cluster.leaders == leaders
    until(watch.cluster, lambda: replica_of(watch.cluster, follower).status().not_ready is None, PROMPT_S)


def test_a_leader_that_is_stopped_delays_no_other_node(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node ends its web processes first, so no client reaches a replica that is leaving."""
    watch.run(2)
    leader, _, _ = leader_and_others(watch.cluster)
    watch.node_ids.remove(leader)
    monkeypatch.setattr(watch.cluster, "is_up", lambda node_id: node_id != leader)
    watch.cluster.leave(leader)
    watch.run(4)
    watch.finish()
    assert watch.cluster.nodes[leader].replica is None
