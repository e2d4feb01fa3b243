"""Workers that are killed repeatedly, with handlers that hang, exit, block and hold the GIL.

Beside them, other consumers are closed and cancelled. A worker with a queue of its own is stopped, but never killed.

`FAULTS_SECONDS` is the duration (`make faults RUN=endurance`: 300).
"""

from __future__ import annotations

import os
import random
import signal
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import Final

import pytest

from cqueue import Client
from tests.harness.fixtures import StartCommand, StartNode
from tests.harness.processes import START_S
from tests.support import SEED, eventually
from tests.worker import endurance

SECONDS: Final = float(os.environ.get("FAULTS_SECONDS", "10"))
DRAINED_S: Final = 300
GOOD: Final = ("thread", "task")
ONCE: Final = {"queue": endurance.SAFE, "max_attempts": 1}
"""Options of a job that is dead after an attempt that counted without a conclusion."""
BAD: Final = ("fails", "hangs", "blocks", "holds", "exits")


@pytest.mark.long
@pytest.mark.timeout(SECONDS * 2 + DRAINED_S + 120)
def test_every_job_finishes_within_its_attempts(
    start_node: StartNode, start_command: StartCommand, tmp_path: Path
) -> None:
    """No job runs twice at the same time while its worker is alive, and no process is left behind.

    Jobs of the worker that is not killed are done in their only attempt, or exceed its time limit.
    """
    seed = str(SEED)
    chance = random.Random(seed)  # noqa: S311 - it has to be repeatable
    node = start_node()
    address = f"{node.host}:{node.port}"
    log = tmp_path / "log"
    commands = [
        start_command([sys.executable, "-m", "tests.worker.endurance", str(log), kind, address])
        for kind in ("1", "2", "3", "tidy", "hasty")
    ]
    unsafe, tidy = commands[:3], commands[3]
    killed: list[tuple[float, float]] = []
    with Client(address) as client:
        client.configure_queue("default", backoff={"kind": "fixed", "seconds": 0.1}, retention_jobs=1_000_000)
        until_s = time.monotonic() + SECONDS
        while time.monotonic() < until_s:
            client.enqueue_many([{"type": chance.choice(GOOD), "max_attempts": 100} for _ in range(20)])
            client.enqueue(type=chance.choice(BAD), max_attempts=2)
            client.enqueue_many([{"type": chance.choice(GOOD), **ONCE} for _ in range(20)])
            client.enqueue(type="hangs", **ONCE)
            time.sleep(0.5)  # the pace of the producer
            if chance.random() < 0.15:
                victim = chance.choice(unsafe)
                begun_s = time.monotonic()
                victim.kill()
                killed.append((begun_s, time.monotonic()))
                victim.start()
            if chance.random() < 0.15:
                assert tidy.stop() in {0, -signal.SIGTERM}  # the latter if it has just been started
                tidy.start()
        eventually(lambda: {job.status for job in client.iter_jobs()} <= {"CONCLUDED", "DEAD"}, within_s=DRAINED_S)
        jobs = list(client.iter_jobs())
    # SIGTERM kills a worker that is still starting. A parent of several processes holds the signal before it forks.
    eventually(lambda: all(parent.children(parent.pid) for parent in unsafe[1:]), within_s=START_S)
    tidy.wait_stoppable()
    # A handler that calls `os._exit` ends a worker that has no other process.
    assert [command.stop() for command in commands][1:] == [0, 0, 0, 0]
    for command in commands:
        command.wait_gone()
    outcomes = Counter((job.type, job.status) for job in jobs)
    print(f"TEST_SEED={seed} FAULTS_SECONDS={SECONDS:g}: {len(killed)} killed", dict(outcomes))  # noqa: T201 - pytest shows it with a failure
    assert {job.status for job in jobs if job.type in GOOD and job.queue != endurance.SAFE} == {"CONCLUDED"}
    assert {status for (kind, status) in outcomes if kind in {"fails", "hangs", "exits"}} <= {"DEAD"}
    limit = f" {endurance.LIMIT_S:g} s"  # only the error of a timeout names the time limit
    late = {(str(job.id), str(error.attempt)) for job in jobs for error in job.errors if limit in (error.error or "")}
    # On a busy machine, good handlers may exceed their time limit, too.
    safe = [job for job in jobs if job.queue == endurance.SAFE and (job.status == "DEAD" or job.type == "hangs")]
    assert safe
    assert {
        job.id: job.errors for job in safe if {limit in (error.error or "") for error in job.errors} != {True}
    } == {}
    ended = {str(job.id): [(error.attempt, error.error) for error in job.errors] for job in jobs}
    assert {job_id: ended[job_id] for job_id in _overlaps(log, late)} == {}


def _overlaps(log: Path, late: set[tuple[str, str]]) -> list[str]:
    """Jobs with an attempt that started while an earlier one was running, which finished and was not too `late`."""
    runs: dict[str, list[tuple[float, float]]] = defaultdict(list)
    begun: dict[tuple[str, str], float] = {}
    for line in log.read_text(encoding="utf-8").splitlines():
        at_s, what, job_id, attempt, _ = line.split()
        if what == "begin":
            begun[job_id, attempt] = float(at_s)
        elif (job_id, attempt) not in late:
            runs[job_id].append((begun[job_id, attempt], float(at_s)))
    return [
        job_id
        for job_id, times in runs.items()
        for (_, end_s), (begin_s, _) in zip(sorted(times), sorted(times)[1:], strict=False)
        if begin_s < end_s
    ]
