"""Workers and leaders are killed every few seconds: jobs of several steps go on where they were.

`STEPS_JOBS` is the number of jobs, `TEST_SEED` determines the faults.
"""

from __future__ import annotations

import os
import random
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import Final

import pytest

from cqueue import Client
from tests.cluster.steps import SLEPT, STEPS
from tests.harness.fixtures import StartCluster, StartCommand
from tests.harness.processes import Command
from tests.harness.trouble import killed, trouble
from tests.support import SEED

JOBS: Final = int(os.environ.get("STEPS_JOBS", "100"))
WORKERS: Final = 3
PART_S: Final = 5.0
"""Faults go on in parts of this length while jobs are left."""


@pytest.mark.long
@pytest.mark.timeout(JOBS + 300)
def test_no_step_runs_again_once_its_result_is_stored(
    start_cluster: StartCluster, start_command: StartCommand, tmp_path: Path
) -> None:
    """And all jobs finish. Only a step whose worker was killed before may run twice."""
    seed = str(SEED)
    chance = random.Random(seed)  # noqa: S311 - it has to be repeatable
    cluster = start_cluster(durable=True, patient=False, request_timeout_s=2)
    addresses = [f"{node.host}:{node.port}" for node in cluster.nodes]
    command = [sys.executable, "-m", "tests.cluster.steps", str(tmp_path / "runs"), *addresses]
    workers = [start_command(command) for _ in range(WORKERS)]

    def victims() -> list[Command]:
        return [cluster.leader() if chance.random() < 0.5 else chance.choice(workers)]

    story: list[str] = []
    begun_s = time.monotonic()
    with Client(*addresses) as client:
        client.enqueue_many([{"max_attempts": 1_000, "backoff": {"seconds": 0}} for _ in range(JOBS)])
        while client.stats().jobs["CONCLUDED"] < JOBS:
            story += trouble({"killed": killed}, victims, chance, time.monotonic() + PART_S)
        took_s = time.monotonic() - begun_s
        cluster.wait_ready()  # the last victim, a node or a worker, may still be starting
        jobs = list(client.iter_jobs())
        assert client.verify().result == "equal"
    for worker in workers:
        worker.wait_stoppable()
    assert [worker.stop() for worker in workers] == [0] * WORKERS

    runs: dict[tuple[int, str], list[int]] = defaultdict(list)
    for line in (tmp_path / "runs").read_text().splitlines():
        job_id, name, token = line.split()
        runs[int(job_id), name].append(int(token))
    again = sum(len(tokens) - 1 for tokens in runs.values())
    kinds = Counter(line.split()[1].rstrip("0123456789:") for line in story)
    print(f"TEST_SEED={seed} STEPS_JOBS={JOBS}: {took_s:.0f} s, killed {dict(kinds)}, {again} steps ran again")  # noqa: T201 - pytest shows it with a failure
    for job in jobs:
        assert [step.name for step in job.steps] == [*STEPS[:3], SLEPT, *STEPS[3:]]
        assert job.result == [step.value for step in job.steps if step.name != SLEPT]
        for step in job.steps:
            if step.name != SLEPT:
                # Tokens only grow: a later run would have a higher one.
                assert max(runs[job.id, step.name]) == step.value
                assert runs[job.id, step.name].count(step.value) == 1
