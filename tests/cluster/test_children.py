"""Every child exists exactly once, while workers and leaders are killed.

`CHILDREN_WIDTHS=200,50,50` runs 200 parents with 50 children, each of which has 50 children.
"""

from __future__ import annotations

import itertools
import math
import os
import time
from collections import Counter

import pytest

from cqueue import Client
from tests.harness.fixtures import StartCluster, StartCommand
from tests.harness.processes import CQUEUE

WIDTHS = [int(width) for width in os.environ.get("CHILDREN_WIDTHS", "10,10,10").split(",")]
KILL_EVERY_S = 2.5

pytestmark = [pytest.mark.long, pytest.mark.timeout(300 + math.prod(WIDTHS) // 200)]


def test_every_parent_has_the_right_sum(start_cluster: StartCluster, start_command: StartCommand) -> None:
    """A worker and the leader are killed in turn."""
    cluster = start_cluster(3, patient=False)
    nodes = ",".join(f"{node.host}:{node.port}" for node in cluster.nodes)
    command = [*CQUEUE, "worker", "tests.cluster.families:app", "--node", nodes, "--lease-seconds", "5"]
    workers = [start_command(command) for _ in range(2)]
    with Client(nodes) as client:
        client.configure_queue("default", retention_jobs=2 * math.prod(WIDTHS))
        payloads = [{"path": [at], "widths": WIDTHS[1:]} for at in range(WIDTHS[0])]
        parents = client.enqueue_many({"type": "total", "payload": each, "max_attempts": 100} for each in payloads)
        for kills in itertools.count(1):
            time.sleep(KILL_EVERY_S)
            victim = workers[kills // 2 % 2] if kills % 2 else cluster.leader()
            victim.kill()
            victim.start()
            cluster.wait_ready()
            counts = client.stats().jobs
            if kills > 1 and sum(counts.values()) == counts["CONCLUDED"] + counts["DEAD"]:
                break
        below = list(itertools.product(*map(range, WIDTHS[1:])))
        assert [client.result(each) for each in parents] == [
            sum(at + sum(path) for path in below) for at in range(WIDTHS[0])
        ]
        found = Counter(tuple(job.payload["path"]) for job in client.iter_jobs(limit=1_000))
    levels = range(1, len(WIDTHS) + 1)
    assert found == Counter(path for level in levels for path in itertools.product(*map(range, WIDTHS[:level])))
    print(f"{found.total():,} jobs, {kills} kills")  # noqa: T201 - for a run with `-s`
