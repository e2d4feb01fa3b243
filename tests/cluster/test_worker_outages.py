"""Three real nodes are down for three leases, and then a majority is, while a worker runs plain functions.

`OUTAGE_JOBS` is the number of running jobs, and `OUTAGE_LEASE_SECONDS` the length of their leases.
"""

from __future__ import annotations

import os
import threading
import time
from collections import Counter
from typing import Final

import pytest

from cqueue import Client, Context, Job, Worker
from tests.harness.fixtures import StartCluster
from tests.worker.running import eventually, running

JOBS: Final = int(os.environ.get("OUTAGE_JOBS", "100"))
LEASE_S: Final = int(os.environ.get("OUTAGE_LEASE_SECONDS", "6"))


@pytest.mark.realtime
@pytest.mark.timeout(8 * LEASE_S + 200)
def test_no_running_job_runs_again_after_an_outage(start_cluster: StartCluster) -> None:
    """A third of the handlers end during each outage, and the others afterwards. Each job has only one attempt."""
    cluster = start_cluster(durable=True, patient=False)
    addresses = [f"{node.host}:{node.port}" for node in cluster.nodes]
    worker = Worker(*addresses, concurrency=JOBS, lease_seconds=LEASE_S)
    runs: list[int] = []
    ends = [threading.Event() for _ in range(3)]

    @worker.job
    def handler(job: Job, _context: Context) -> None:
        runs.append(job.id)
        ends[job.id % 3].wait()

    with Client(*addresses) as client, running(worker):
        client.enqueue_many([{"max_attempts": 1}] * JOBS)
        eventually(lambda: len(runs) == JOBS)
        for down, end in zip((cluster.nodes, cluster.nodes[:2]), ends, strict=False):
            for node in down:
                node.kill()
            time.sleep(2 * LEASE_S)  # the length of the outage is the subject
            end.set()
            time.sleep(LEASE_S)
            for node in down:
                node.start()
            cluster.wait_ready()
            # An extension after the outage, so that the lease may outlast the next outage, too.
            watched = next(job_id for job_id in runs if job_id % 3 == 2)
            for _ in range(2):
                before = client.get(watched).lease_expires_at
                eventually(lambda: client.get(watched).lease_expires_at != before)  # noqa: B023 - called at once
        ends[2].set()
        eventually(lambda: not client.stats().jobs["IN_PROGRESS"])
        statuses = Counter(job.status for job in client.iter_jobs())
    assert (statuses, len(runs)) == ({"CONCLUDED": JOBS}, JOBS)
