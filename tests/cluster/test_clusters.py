"""Two clusters of three nodes answer as one, while their leaders die and a queue moves between them."""

from __future__ import annotations

import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from cqueue import Client, CqueueError, Worker
from cqueue.server.core.types.id_ranges import number_of
from tests.harness.processes import Cluster, Ports
from tests.support import eventually

pytestmark = pytest.mark.long

QUEUE = "clicks"
CONSUMERS = 4
JOBS_BETWEEN = 150
"""Acknowledged between two faults."""
TYPES = ("for_consumers",) * CONSUMERS + ("for_worker",)
"""The worker has jobs of its own, because a node gives new jobs first to the consumers that wait at that node."""


class Traffic:
    """One producer, some consumers and a `Worker`. added, concluded: acknowledged ids. handled: those of the worker."""

    def __init__(self, urls: list[str]) -> None:
        self._urls = urls
        self._is_producing, self._is_consuming = True, True
        self.added: list[int] = []
        self.concluded: set[int] = set()
        self.handled: set[int] = set()
        self._worker = Worker(*urls, queue=QUEUE, concurrency=2, lease_seconds=10)
        self._worker.job("for_worker")(lambda job, _: self.handled.add(job.id))
        self._producer = threading.Thread(target=self._produce)
        self._consumers = [threading.Thread(target=self._consume) for _ in range(CONSUMERS)]
        self._consumers.append(threading.Thread(target=self._worker.run))
        for thread in (self._producer, *self._consumers):
            thread.start()

    def _produce(self) -> None:
        with Client(*self._urls, timeout_s=60) as client:
            while self._is_producing:
                self.added.append(client.enqueue(queue=QUEUE, type=TYPES[len(self.added) % len(TYPES)]).id)

    def _consume(self) -> None:
        with Client(*self._urls, timeout_s=60) as client:
            while self._is_consuming:
                with suppress(CqueueError):
                    job = client.dequeue(queue=QUEUE, types=["for_consumers"], wait=1, lease_seconds=10)
                    if job is not None:
                        client.conclude(job)
                        self.concluded.add(job.id)

    def wait_for_more(self) -> None:
        """Wait until more jobs were added and concluded."""
        added, concluded, handled = len(self.added), len(self.concluded), len(self.handled)
        eventually(lambda: len(self.added) > added + JOBS_BETWEEN, within_s=60)
        eventually(lambda: len(self.concluded) > concluded + JOBS_BETWEEN, within_s=60)
        eventually(lambda: len(self.handled) > handled + 1, within_s=60)

    def end(self) -> None:
        """Stop when all acknowledged jobs are concluded."""
        self._is_producing = False
        self._producer.join()
        try:
            with Client(*self._urls) as client:
                eventually(
                    lambda: all(client.get(job_id).status == "CONCLUDED" for job_id in {*self.added} - self.concluded),
                    within_s=60,
                )
        finally:
            self._is_consuming = False
            self._worker.stop()
            for thread in self._consumers:
                thread.join()


def place(path: Path, clusters: dict[str, Cluster], home: str) -> None:
    """Write the file of all nodes. home: the cluster of the queue."""
    lines = [
        f"{name} = {{number = {number}, nodes = [{', '.join(repr(node.url) for node in cluster.nodes)}]}}"
        for number, (name, cluster) in enumerate(clusters.items())
    ]
    path.write_text("\n".join(["[clusters]", *lines, "[queues]", f'{QUEUE} = "{home}"', '"*" = "north"']))


@pytest.mark.timeout(600)
def test_every_job_is_concluded_once_while_leaders_die_and_its_queue_moves(
    ports: Ports, cleanup: ExitStack, tmp_path: Path
) -> None:
    """All clients are at north. The queue begins there, goes to south and comes back, always with jobs in both."""
    path = tmp_path / "clusters.toml"
    clusters = {}
    for name in ("north", "south"):
        (tmp_path / name).mkdir()
        clusters[name] = Cluster(ports, tmp_path / name, 3, durable=True, settings={}, patient=False)
        cleanup.callback(clusters[name].close)

    def restart(home: str) -> None:
        place(path, clusters, home)
        for name, cluster in clusters.items():
            for node in cluster.nodes:
                node.variables |= {"CQUEUE_CLUSTERS": str(path), "CQUEUE_CLUSTER": name}
                if node.processes():
                    node.stop()
                    node.start_ready()
                else:
                    node.start()
            cluster.wait_ready()

    restart("north")
    traffic = Traffic([node.url for node in clusters["north"].nodes])
    try:
        for home in ("south", "north"):
            traffic.wait_for_more()
            restart(home)
            for cluster in clusters.values():
                traffic.wait_for_more()
                leader = cluster.leader()
                leader.kill()
                traffic.wait_for_more()
                leader.start_ready()
    finally:
        traffic.end()

    assert {number_of(job_id) for job_id in traffic.added} == {0, 1}
    assert len(set(traffic.added)) == len(traffic.added)
    with Client(clusters["north"].nodes[0].url) as client:
        for job_id in traffic.added:
            events = [change.event for change in client.history(job_id).changes]
            assert events.count("conclude") == 1, (job_id, events)
