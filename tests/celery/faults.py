"""`python -m tests.celery.faults [TASKS] [--chords]`: Celery on three synced nodes, with kills of leaders and workers.

Half of the tasks have `acks_late`. Every second worker is killed with its lease holder, as if its machine had died.
Once, all nodes are down for two leases. No task may be lost, and only tasks of killed workers may run twice.
With `--chords`, the tasks have `acks_late`, and are in chords of 50. Each body has to be added once, with its results.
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
from functools import partial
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
CHORD_TASKS: Final = 50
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


def add_chords(shop: Shop, tasks: int) -> list[int]:
    """Add chords, whose bodies have the number of their first task as their id. Returns these numbers."""
    firsts = [*range(0, tasks, CHORD_TASKS)]
    for first in firsts:
        header = f"[part.s(number) for number in range({first}, {first + CHORD_TASKS})]"
        assert shop(f"chord({header}, part.s()).apply_async(task_id='{first}').id") == str(first)
    return firsts


def check_chords(firsts: list[int], shop: Shop, client: Client) -> dict[str, int]:
    """Count what has happened to the chords."""
    jobs = list(client.iter_jobs(queue="celery", payload=False))
    added = Counter(job.tags["task_id"] for job in jobs)
    counts = Counter({"jobs that were delivered again": sum(job.attempt > 1 for job in jobs)})
    for first in firsts:
        is_right = shop(f"app.AsyncResult('{first}').result") == [*range(first, first + CHORD_TASKS)]
        wrong = f"WRONG: added {added[str(first)]} times, right results: {is_right}"
        counts["bodies added once, with the right results" if is_right and added[str(first)] == 1 else wrong] += 1
    return counts


def run(tasks: int, folder: Path, stack: ExitStack, *, in_chords: bool) -> dict[str, int]:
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

    cluster = Cluster(Ports(), folder, 3, durable=True, settings={}, patient=False)
    stack.callback(cluster.close)
    cluster.start()
    cluster.wait_ready()
    nodes = ",".join(f"{node.host}:{node.port}" for node in cluster.nodes)
    url = f"cqueue://{nodes}?lease_seconds={LEASE_S}" + "&timeout_s=120" * in_chords
    settings = repr({"result_backend": url} if in_chords else {})
    shop = Shop(folder, start, stack, version=VERSIONS[-1], broker=url, settings=settings)
    client = stack.enter_context(Client(nodes))
    count_left = partial(client.count_jobs, queue="celery", status=["QUEUED", "IN_PROGRESS"])
    workers = [start_worker(pool) for pool in POOLS]
    adding = stack.enter_context(ThreadPoolExecutor()).submit(add_chords if in_chords else add_tasks, shop, tasks)
    killed = set()
    while not adding.done() or len(killed) <= OUTAGE_AFTER_FAULTS or (in_chords and count_left() > CHORD_TASKS):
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

    eventually(lambda: not count_left(), within_s=900)
    if in_chords:
        return {"killed workers, and leaders": len(killed), **check_chords(adding.result(), shop, client)}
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
        wanted = int(next(filter(str.isdigit, sys.argv[1:]), 20_000))
        found = run(wanted, Path(directory), cleanup, in_chords="--chords" in sys.argv)
    sys.stdout.write("".join(f"{number:>7,}  {what}\n" for what, number in found.items()))
    sys.exit(any(what.startswith("WRONG") for what in found))
