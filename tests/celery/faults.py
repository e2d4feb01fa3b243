"""`python -m tests.celery.faults [TASKS]`: Celery on three synced nodes, while leaders and workers are killed.

Half of the tasks have `acks_late`. Every second worker is killed with its lease holder, as if its machine had died.
Once, all nodes are down for two leases. No task may be lost, and only tasks of killed workers may run twice.
"""

from __future__ import annotations

import os
import signal
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Final

from benchmarks.guard import guard
from cqueue import Client
from tests.celery.conftest import VERSIONS, Shop, holder_of
from tests.harness.processes import Cluster, Command, Ports
from tests.support import eventually

LEASE_S: Final = 10
POOLS: Final = ("prefork", "threads", "gevent")
BETWEEN_FAULTS_S: Final = 6
OUTAGE_AFTER_FAULTS: Final = 3


def add_tasks(shop: Shop, tasks: int) -> list[int]:
    """Add tasks until so many were accepted, and return their numbers. A call that has raised counts for nothing."""
    accepted: list[int] = []
    numbers = count()
    while len(accepted) < tasks:
        number = next(numbers)
        if not shop(f"{'works_late' if number % 2 else 'works'}.delay({number})").startswith("raised"):
            accepted.append(number)
    return accepted


def run(tasks: int, folder: Path, stack: ExitStack) -> dict[str, int]:
    """Run the tasks under faults, check them, and return the counts."""
    names = count()

    def start(arguments: Sequence[str], variables: Mapping[str, str] | None = None) -> Command:
        command = Command(arguments, folder / f"command{next(names)}.log", variables)
        stack.callback(command.close)
        command.start()
        return command

    def start_worker(pool: str) -> tuple[str, Command]:
        name = f"{pool}@{next(names)}"
        return name, shop.worker(pool, "--concurrency", "6", "--hostname", name)

    cluster = Cluster(Ports(), folder, 3, durable=True, settings={"fsync": "always"})
    stack.callback(cluster.close)
    cluster.start()
    cluster.wait_ready()
    nodes = ",".join(f"{node.host}:{node.port}" for node in cluster.nodes)
    settings = repr({"broker_transport_options": {"lease_seconds": LEASE_S}})
    shop = Shop(folder, start, stack, version=VERSIONS[-1], broker=f"cqueue://{nodes}", settings=settings)
    workers = [start_worker(pool) for pool in POOLS]
    adding, killed = stack.enter_context(ThreadPoolExecutor()).submit(add_tasks, shop, tasks), set()
    while not adding.done() or len(killed) <= OUTAGE_AFTER_FAULTS:
        time.sleep(BETWEEN_FAULTS_S)
        name, worker = workers.pop(0)
        if len(killed) % 2:
            holder = holder_of(worker)
            worker.send_signal_to_group(signal.SIGSTOP)
            os.kill(holder, signal.SIGKILL)
        worker.kill()
        killed.add(name)
        workers.append(start_worker(name.partition("@")[0]))
        is_outage = len(killed) == OUTAGE_AFTER_FAULTS
        down = cluster.nodes if is_outage else [cluster.leader()]
        for node in down:
            node.kill()
        time.sleep(2 * LEASE_S if is_outage else 2)
        for node in down:
            node.start()
        cluster.wait_ready()

    with Client(nodes) as client:
        eventually(lambda: not client.count_jobs(queue="celery", status=["QUEUED", "IN_PROGRESS"]), within_s=900)
        dead = {int(job.payload["args"].strip("(,)")) for job in client.iter_jobs(queue="celery", status="DEAD")}
    return check(adding.result(), shop.ran, dead, killed)


def check(accepted: list[int], notes: list[str], dead: set[int], killed: set[str]) -> dict[str, int]:
    """Count what has happened to the tasks. The counts whose names begin with `WRONG` should not exist."""
    begun_in, done = defaultdict(list), set()
    for number, _, worker in (note.partition(",") for note in notes):
        if worker == "done":
            done.add(int(number))
        else:
            begun_in[int(number)].append(worker)
    counts = Counter({"tasks": len(accepted), "killed workers, and leaders": len(killed)})
    for number in accepted:
        workers, kind = begun_in[number], "with acks_late" if number % 2 else "without acks_late"
        if not killed.issuperset(workers[:-1]):
            counts["WRONG: ran again although its worker lived"] += 1
        elif len(workers) > 1:
            counts[f"ran again after a kill, {kind}"] += 1
        if number in dead:
            counts[f"DEAD after a kill, {kind}" if killed.issuperset(workers) else "WRONG: DEAD without a kill"] += 1
        elif number not in done:
            counts["WRONG: lost"] += 1
    return counts


if __name__ == "__main__":
    guard()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        found = run(int(sys.argv[1]) if sys.argv[1:] else 20_000, Path(directory), cleanup)
    sys.stdout.write("".join(f"{number:>7,}  {what}\n" for what, number in found.items()))
    sys.exit(any(what.startswith("WRONG") for what in found))
