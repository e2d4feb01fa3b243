"""Consumers disconnect and are killed while leaders change: each job is concluded once, and nodes leak no resources.

Some consumers are closed, disconnected and cancelled, but not killed: their jobs have few attempts, and none is dead.

`FAULTS_SECONDS` is the duration (`make faults RUN=churn`: 600), `TEST_SEED` determines the events.
One of the three nodes is never killed, so that no restart can hide a leak.
"""

from __future__ import annotations

import json
import os
import random
import re
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from tests.cluster.orderly import QUEUE
from tests.harness.client import NoAnswer, NotSent
from tests.harness.fixtures import StartCluster, StartCommand
from tests.harness.processes import Cluster, Command, Node
from tests.support import SEED, eventually

SECONDS: Final = float(os.environ.get("FAULTS_SECONDS", "8"))
CROWDS: Final = 3
"""Processes with consumers, each with thirty of them."""
LIFE_S: Final = 4.0
"""How long such a process lives, on average."""
CALM_S: Final = (2.0, 5.0)
"""Between two changes of the leader."""
ENQUEUE_S: Final = 0.03
"""Between two requests of a producer, on average."""
DRAINED_S: Final = 90
"""For the jobs that are left: a lease ends after 4 s, and the machine may be busy."""
FOR_CROWDS: Final = {"max_attempts": 1_000, "backoff": {"cap_seconds": 4}}
"""Without the cap, a job that fails in its eighth attempt would wait for longer than `DRAINED_S`."""
SETTLED_S: Final = 60
READERS: Final = 8


class Level(NamedTuple):
    """The resources of one process of a node: open files, threads, and resident memory in MB."""

    files: int
    threads: int
    mb: int


@pytest.mark.long
@pytest.mark.timeout(SECONDS * 2 + 400)
def test_every_job_is_concluded_once_despite_unreliable_consumers(
    start_cluster: StartCluster, start_command: StartCommand
) -> None:
    """By the last holder of its lease; afterwards no node has more open files, threads or connections than before."""
    seed = str(SEED)
    chance = random.Random(seed)  # noqa: S311 - it has to be repeatable
    cluster = start_cluster(durable=True, patient=False, request_timeout_s=5, log_level="debug")
    before = {node: _levels_alone(node) for node in cluster.nodes}

    crowds: list[Command] = []
    with _producers(cluster, chance) as enqueued:
        story = _churn(cluster, start_command, crowds, seed, chance)
    cluster.wait_ready()
    _drain(cluster)
    for crowd in crowds:
        crowd.close()
    told = [tuple(json.loads(line)) for crowd in crowds for line in crowd.log.splitlines()]

    after = _settled(cluster, before)
    print(f"TEST_SEED={seed} FAULTS_SECONDS={SECONDS:g}")  # noqa: T201 - pytest shows it with a failure
    print(Counter(story), Counter(what for what, *_ in told), f"{len(enqueued)} jobs")  # noqa: T201
    for node in cluster.nodes:
        print(node.name, *(f"{was} -> {now}" for was, now in zip(before[node], after[node], strict=True)))  # noqa: T201
    _judge(cluster, enqueued, told)
    _are_left_alone(cluster)


def _churn(
    cluster: Cluster, start_command: StartCommand, crowds: list[Command], seed: str, chance: random.Random
) -> list[str]:
    """Kill consumers and change leaders for `SECONDS`, and until one was too late; returns a line for each event."""
    addresses = [f"{node.host}:{node.port}" for node in cluster.nodes]

    def start() -> Command:
        name = f"{seed}.{len(crowds)}"
        crowds.append(start_command([sys.executable, "-m", "tests.cluster.churn", name, *addresses]))
        return crowds[-1]

    crowds.append(start_command([sys.executable, "-m", "tests.cluster.orderly", seed, *addresses]))
    living = [start() for _ in range(CROWDS)]
    story: list[str] = []
    until_s = time.monotonic() + SECONDS
    leader_s = time.monotonic()
    nobody_comes = threading.Event()
    while time.monotonic() < until_s or not any("lease_lost" in crowd.log for crowd in crowds):
        nobody_comes.wait(chance.expovariate(CROWDS / LIFE_S))
        victim = chance.randrange(CROWDS)
        living[victim].kill()
        story.append("consumers killed")
        living[victim] = start()
        if time.monotonic() >= leader_s:
            story.append(_depose(cluster, chance))
            leader_s = time.monotonic() + chance.uniform(*CALM_S)
    return story


def _depose(cluster: Cluster, chance: random.Random) -> str:
    """Change the leader, by a transfer or by killing and restarting it; returns a description."""
    survivor = cluster.nodes[0]
    leader = cluster.leader()
    if leader is survivor or chance.random() < 0.5:
        answer = chance.choice(cluster.nodes).ask("POST", "/cluster/transfer")
        return f"transfer {answer.status}"
    leader.kill()
    cluster.leader(cluster.others(leader))
    leader.start_ready()
    return "leader killed"


@contextmanager
def _producers(cluster: Cluster, chance: random.Random) -> Iterator[list[int]]:
    """Run a producer for each node; yields the ids of their jobs, complete at the end of the `with` statement."""
    ids: list[int] = []
    surprises: list[BaseException] = []
    stopped = threading.Event()

    def produce(home: int) -> None:
        number = 0
        try:
            while not stopped.wait(chance.expovariate(1 / ENQUEUE_S)):
                number += 1
                whose = chance.choice((FOR_CROWDS, {"queue": QUEUE}))
                jobs = [
                    {"payload": f"{home}/{number}", "delay_seconds": chance.choice((0, 0, 0, 0.5)), **whose}
                    for _ in range(chance.choice((1, 1, 3)))
                ]
                ids.extend(_enqueue(cluster.nodes, home, f'"{home}/{number}"', jobs))
        except BaseException as surprise:  # noqa: BLE001 - the test's own thread raises it
            surprises.append(surprise)

    threads = [threading.Thread(target=produce, args=(home,)) for home in range(len(cluster.nodes))]
    for thread in threads:
        thread.start()
    try:
        yield ids
    finally:
        stopped.set()
        for thread in threads:
            thread.join(SETTLED_S)
    assert surprises == []
    assert not any(thread.is_alive() for thread in threads), "a producer did not come to rest"


def _enqueue(nodes: list[Node], home: int, key: str, jobs: list[dict[str, Any]]) -> list[int]:
    """Enqueue once, trying one node after another until one answers: the idempotency key makes that safe."""
    turns = iter(range(home, home + 1_000))

    def answered() -> list[int] | None:
        answer = nodes[next(turns) % len(nodes)].ask("PUT", "/jobs/enqueue", jobs, {"Idempotency-Key": key})
        if answer.did_nothing or answer.is_unknown:
            return None
        assert answer.status == 201, answer
        return list(answer.body["ids"])

    return eventually(answered, within_s=SETTLED_S, ignoring=(NotSent, NoAnswer)) or []


def _drain(cluster: Cluster) -> None:
    """Wait until every job is concluded: none is dead."""

    def is_drained() -> bool:
        counts: dict[str, int] = cluster.nodes[0].call("GET", "/jobs/stats").body["jobs"]
        left = {status: jobs for status, jobs in counts.items() if jobs and status != "CONCLUDED"}
        assert left == {}
        return True

    eventually(is_drained, within_s=DRAINED_S, ignoring=AssertionError)


# -- the jobs ------------------------------------------------------------------------------------


def _judge(cluster: Cluster, enqueued: list[int], told: list[tuple[Any, ...]]) -> None:
    """Check that each job's history has one conclusion and agrees with the answers to the consumers."""
    ids = sorted(enqueued)
    assert ids == list(range(1, len(ids) + 1)), "jobs were lost, or enqueued twice"
    with ThreadPoolExecutor(READERS) as pool:
        changes = dict(zip(ids, pool.map(lambda job_id: _changes(cluster, job_id), ids), strict=True))
    verdict = cluster.nodes[0].call("POST", "/cluster/verify").body
    assert verdict["result"] == "equal", verdict

    by: dict[int, int] = {}
    hand_outs: set[tuple[int, int]] = set()
    for job_id, its in changes.items():
        tokens = [change["lease_token"] for change in its if change["event"] == "hand_out"]
        ends = [change["lease_token"] for change in its if change["event"] == "conclude"]
        assert its[-1]["event"] == "conclude", (job_id, its)
        assert ends == tokens[-1:], (job_id, its)
        assert tokens == sorted(set(tokens)), (job_id, its)
        by[job_id] = ends[0]
        hand_outs |= {(job_id, token) for token in tokens}
    assert len({token for _, token in hand_outs}) == len(hand_outs), "a lease token was given twice"

    assert {what for what, *_ in told} <= {"handed", "concluded", "lease_lost"}
    handed = [(job_id, token) for what, job_id, token in told if what == "handed"]
    assert len(set(handed)) == len(handed), "one hand-out was told to two consumers"
    assert set(handed) <= hand_outs
    accepted = {(job_id, token) for what, job_id, token in told if what == "concluded"}
    assert accepted <= set(by.items()), "a conclusion was accepted that is not the job's"
    refused = {(job_id, token) for what, job_id, token in told if what == "lease_lost"}
    assert not refused & set(by.items()), "the job's conclusion was refused"
    assert refused, "nobody was too late: nothing was put to the test"


def _changes(cluster: Cluster, job_id: int) -> list[dict[str, Any]]:
    answer = cluster.nodes[job_id % len(cluster.nodes)].call("GET", f"/jobs/{job_id}/history?consistency=stale")
    assert "forgotten" not in answer.body, answer
    changes: list[dict[str, Any]] = answer.body["changes"]
    return changes


# -- the nodes -----------------------------------------------------------------------------------


def _levels(node: Node) -> list[Level]:
    """The resources of each process: the supervisor, the replica, the web master and its worker."""
    return [_level(pid) for pid in (node.pid, node.replica_pid, node.web_pid, *node.worker_pids)]


def _levels_alone(node: Node) -> list[Level]:
    """The same, without the connection from this test."""
    *_, worker = _levels(node)
    node.client.close()

    def now() -> list[Level] | None:
        levels = _levels(node)
        return levels if levels[-1].files < worker.files else None

    return eventually(now) or []


def _level(pid: int) -> Level:
    process = Path("/proc", str(pid))
    fields = dict(re.findall(r"^(Threads|VmRSS):\s+(\d+)", (process / "status").read_text(), re.MULTILINE))
    files = [os.path.realpath(file) for file in (process / "fd").iterdir()]
    # How many files the log has depends on when the last snapshot was made.
    files = [file for file in files if not re.search("/journal/[0-9]+$|/snapshot$", file)]
    return Level(len(files), int(fields["Threads"]), int(fields["VmRSS"]) // 1_000)


def _settled(cluster: Cluster, before: dict[Node, list[Level]]) -> dict[Node, list[Level]]:
    """The resources, once no process has more open files or threads than before the first consumer connected."""

    def now() -> dict[Node, list[Level]] | None:
        for node in cluster.nodes:
            node.client.close()
        after = {node: _levels(node) for node in cluster.nodes}
        over = [
            (node.name, was, level)
            for node in cluster.nodes
            for was, level in zip(before[node], after[node], strict=True)
            if level.files > was.files or level.threads > was.threads
        ]
        if over:
            raise _Leaks(over)
        return after

    return eventually(now, within_s=SETTLED_S, ignoring=_Leaks) or {}


class _Leaks(Exception):
    """A process has more open files or threads than before."""


def _are_left_alone(cluster: Cluster) -> None:
    """Check that nodes have no connections left when they stop, although consumers disconnected without notice."""
    for node in cluster.nodes:
        node.client.close()
    for node in cluster.nodes:
        node.stop()
        *_, last = re.findall(r"worker_draining connections=(\d+)", node.log)
        assert int(last) == 0, node.name
