"""Workers and nodes are killed, suspended and disconnected: every job has its effect exactly once.

`FAULTS_SECONDS` is the duration (`make faults RUN=fencing`: 300), `TEST_SEED` determines the faults.
"""

from __future__ import annotations

import os
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

from cqueue import Client, OutcomeUnknown, Unavailable
from cqueue.client.models import Job
from cqueue.testing import LocalQueue
from tests.cluster.fencing import LEASE_S, Ledger
from tests.harness.fixtures import StartCluster, StartCommand
from tests.harness.network import Network
from tests.harness.processes import Cluster, Command
from tests.harness.trouble import faults_of, some_nodes, trouble
from tests.support import SEED, eventually

SECONDS: Final = float(os.environ.get("FAULTS_SECONDS", "10"))
WORKERS: Final = 3
ENQUEUE_S: Final = 0.1
"""Between two requests of the producer, on average."""
DRAINED_S: Final = 120
LONG_S: Final = 60
"""A run of so long has put the fence to the test by chance."""


@pytest.fixture
def network(cleanup: ExitStack) -> Network:
    """A virtual network for the nodes, followed by the workers."""
    network = Network(3 + WORKERS)
    cleanup.callback(network.close)
    return network


@pytest.mark.root
@pytest.mark.timeout(SECONDS * 2 + 400)
def test_every_effect_happens_once_despite_faults_of_workers_and_nodes(
    start_cluster: StartCluster, start_command: StartCommand, network: Network, tmp_path: Path
) -> None:
    """Guarded by fencing tokens; every job is concluded by the last holder of its lease."""
    seed = str(SEED)
    chance = random.Random(seed)  # noqa: S311 - it has to be repeatable
    cluster = start_cluster(durable=True, patient=False, network=network, request_timeout_s=2)
    addresses = [f"{node.host}:{node.port}" for node in cluster.nodes]
    ledger = Ledger(str(tmp_path / "ledger.sqlite"))
    command = [sys.executable, "-m", "tests.cluster.fencing", str(tmp_path / "ledger.sqlite"), *addresses]
    workers = [start_command([*network.command(3 + number), *command]) for number in range(WORKERS)]

    def victims() -> list[Command]:
        some = some_nodes(cluster.nodes, chance) if chance.random() < 0.5 else []
        return some + chance.sample(workers, chance.choice((0, 1, 1, 2)) if some else chance.choice((1, 1, 2)))

    with Client(*addresses) as client:
        with _producer(client, chance) as acknowledged:
            faults = faults_of([*cluster.nodes, *workers], network)
            story = trouble(faults, victims, chance, time.monotonic() + SECONDS)
        cluster.wait_ready()
        eventually(lambda: set(_left(client)) <= {"CONCLUDED"}, within_s=DRAINED_S, ignoring=(Unavailable,))
        jobs = list(client.iter_jobs())
    for worker in workers:
        worker.stop()

    effects, refused = ledger.told("effects"), ledger.told("refused")
    attempts = Counter(job.attempt for job in jobs)
    kinds = Counter(f"{words.split()[1][:4]}: {words.partition(': ')[2]}" for words in story)
    print(f"TEST_SEED={seed} FAULTS_SECONDS={SECONDS:g}", dict(kinds), sep="\n")  # noqa: T201 - pytest shows it with a failure
    print(f"{len(jobs)} jobs, {len(effects)} effects, {len(refused)} refused, attempts {dict(attempts)}")  # noqa: T201
    assert acknowledged <= {job.id for job in jobs}, "an acknowledged job was lost"
    assert [job_id for job_id, _ in effects] == [job.id for job in jobs], "an effect is missing, or is there twice"
    _judge(cluster, effects, jobs)
    if SECONDS >= LONG_S:
        assert refused, "nobody was too late: nothing was put to the test"


@pytest.mark.usefixtures("still_clock")
def test_the_late_effect_of_a_suspended_worker_is_refused(
    q: LocalQueue, start_command: StartCommand, tmp_path: Path
) -> None:
    """Another worker has begun the job since, with a newer fencing token."""
    ledger = Ledger(str(tmp_path / "ledger.sqlite"))
    command = [sys.executable, "-m", "tests.cluster.fencing", str(tmp_path / "ledger.sqlite"), q.address]
    added = q.enqueue(type="slow")
    first = start_command(command)
    eventually(lambda: "begun" in first.log)
    first.pause()
    suspended = q.get(added.id).consumer
    second = start_command(command)

    def second_has_begun() -> bool:
        job = q.get(added.id)
        if job.status == "SCHEDULED" or (job.status, job.consumer) == ("IN_PROGRESS", suspended):
            q.advance(LEASE_S)
        return "begun" in second.log

    eventually(second_has_begun)
    first.resume()
    # The first worker learns that its lease is lost, stops waiting, and attempts its effect.
    late, *_ = eventually(lambda: ledger.told("refused"))
    q.cancel(added.id)
    (effect,) = eventually(lambda: ledger.told("effects"))
    eventually(lambda: q.get(added.id).is_finished)
    assert late[0] == effect[0] == added.id
    tokens = [change.lease_token for change in q.history(added.id).changes if change.event == "hand_out"]
    # While it was suspended, the first worker may have been handed the job once more.
    assert (late[1], effect[1]) == (tokens[0], tokens[-1])
    assert late[1] < effect[1]


@contextmanager
def _producer(client: Client, chance: random.Random) -> Iterator[set[int]]:
    """Enqueue jobs during the `with` statement; yields the ids of acknowledged ones."""
    ids: set[int] = set()
    stopped = threading.Event()
    kinds = random.Random(chance.random())  # noqa: S311 - it has to be repeatable

    def produce() -> None:
        while not stopped.wait(kinds.expovariate(1 / ENQUEUE_S)):
            new = [{"type": kinds.choice(("sync", "async")), "max_attempts": 1_000} for _ in range(kinds.randint(1, 4))]
            with suppress(Unavailable, OutcomeUnknown):  # such jobs may exist or not
                ids.update(added.id for added in client.enqueue_many(new))  # type: ignore[arg-type]

    thread = threading.Thread(target=produce)
    thread.start()
    try:
        yield ids
    finally:
        stopped.set()
        thread.join()


def _left(client: Client) -> list[str]:
    return [status for status, jobs in client.stats().jobs.items() if jobs]


def _judge(cluster: Cluster, effects: list[tuple[int, int]], jobs: list[Job]) -> None:
    """Check each effect and each conclusion against the hand-outs in the job's history."""
    with Client(*(f"{node.host}:{node.port}" for node in cluster.nodes)) as client:
        for (_, token), job in zip(effects, jobs, strict=True):
            history = client.history(job.id, consistency="stale", min_index=client.index)
            tokens = [change.lease_token for change in history.changes if change.event == "hand_out"]
            ends = [change.lease_token for change in history.changes if change.event == "conclude"]
            assert ends == tokens[-1:], (job, history)
            assert token in tokens or history.forgotten, (job, history)
        assert client.verify().result == "equal"
