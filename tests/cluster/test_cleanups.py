"""Every order is concluded or undone, while orders are cancelled, workers and leaders die, and new code is deployed.

`ORDERS=500 .venv/bin/pytest -s tests/cluster/test_cleanups.py` runs 500 orders.
"""

from __future__ import annotations

import itertools
import os
import random
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cqueue import Client
from cqueue.client.job_fields import FINISHED
from tests.harness.fixtures import StartCluster, StartCommand
from tests.harness.processes import CQUEUE

ORDERS = int(os.environ.get("ORDERS", "50"))
ORDERS_PER_S = 10
KILL_EVERY_S = 2.5

pytestmark = [pytest.mark.long, pytest.mark.timeout(300 + ORDERS)]


def place_orders(nodes: str) -> list[int]:
    """Add the orders one by one, and cancel every fifth after a random time."""
    with Client(nodes, timeout_s=120) as client, ThreadPoolExecutor(8) as pool:

        def cancel(order_id: int) -> None:
            time.sleep(random.uniform(0, 0.3))  # noqa: S311 - any time will do
            client.cancel_many([order_id])

        ids, cancels = [], []
        for number in range(ORDERS):
            ids.append(client.enqueue(type="order", on_failure="undo_order", max_attempts=100).id)
            cancels += [pool.submit(cancel, ids[-1])] if number % 5 == 0 else []
            time.sleep(1 / ORDERS_PER_S)
        for each in cancels:
            each.result()
        return ids


def test_every_order_is_concluded_or_undone(
    start_cluster: StartCluster, start_command: StartCommand, tmp_path: Path
) -> None:
    """A failed order has one clean-up, and no charge or shipment follows its first call."""
    calls_path, deployed = tmp_path / "calls", tmp_path / "deployed"
    cluster = start_cluster(3, patient=False)
    nodes = ",".join(f"{node.host}:{node.port}" for node in cluster.nodes)
    command = ["env", f"SHOP_CALLS={calls_path}", f"SHOP_DEPLOYED={deployed}", *CQUEUE, "worker"]
    command += ["tests.cluster.shop:app", "--node", nodes, "--lease-seconds", "5", "--concurrency", "4"]
    workers = [start_command(command) for _ in range(2)]
    with Client(nodes, timeout_s=120) as client, ThreadPoolExecutor(1) as pool:
        client.configure_queue("default", max_attempts=100)
        placing = pool.submit(place_orders, nodes)
        for kills in itertools.count(1):
            time.sleep(KILL_EVERY_S)
            if kills * KILL_EVERY_S * ORDERS_PER_S >= ORDERS / 2:
                deployed.touch()
            victim = workers[kills // 2 % 2] if kills % 2 else cluster.leader()
            victim.kill()
            victim.start()
            cluster.wait_ready()
            if placing.done() and {status for status, jobs in client.stats().jobs.items() if jobs} <= FINISHED:
                break
        jobs = {job.id: job for job in client.iter_jobs(limit=1_000)}

    calls: defaultdict[int, list[str]] = defaultdict(list)
    for order_id, what in map(str.split, calls_path.read_text(encoding="utf-8").splitlines()):
        calls[int(order_id)].append(what)
    cleanups = Counter(job.cleanup_of for job in jobs.values() if job.cleanup_of and job.status == "CONCLUDED")
    orders = [jobs[order_id] for order_id in placing.result()]
    for job in orders:
        own = calls[job.id]
        if job.status == "CONCLUDED":
            assert (set(own), cleanups[job.id]) == ({"charge", "pack", "ship"}, 0), job
        else:
            assert (job.status, cleanups[job.id], set(own[own.index("undo") :])) == ("CANCELLED", 1, {"undo"}), job
    assert cleanups
    undone = Counter("+".join(sorted(set(calls[job_id]))) for job_id in cleanups)
    repeated = sum(len(own) - len(set(own)) for own in calls.values())
    print(f"{Counter(job.status for job in orders)}, {kills} kills, {undone}, {repeated} repeated calls")  # noqa: T201
