"""`python -m benchmarks.cluster.division`: whether a replica works as cheaply among several clusters as alone.

A single cluster, a set of two and a set of four run at the same time, so that all meet the same noise. Each cluster is
one node in memory. As docs/production/several-clusters.md advises, it has a queue, a producer and a `cqueue worker` of
its own, which use its address. The producers add single jobs at the same fixed rate.
"""

from __future__ import annotations

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from random import Random
from statistics import mean
from tempfile import TemporaryDirectory
from typing import Final

import click

from benchmarks.cluster.clusters import start_clusters
from benchmarks.harness import servers
from benchmarks.harness.servers import Server
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue import App, Client

SIZES: Final = (1, 2, 4)
RATIO_MAX: Final = 1.1

app = App()


@app.task(name="nothing")
def nothing() -> None:
    """The task of all jobs."""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=1_000, show_default=True, type=click.IntRange(1), help="Jobs for each cluster.")
@click.option("--rate", default=20, show_default=True, type=click.IntRange(1), help="Jobs a second for each cluster.")
@scale.options
def main(*, jobs: int, rate: int, file: Path, check: bool) -> None:
    """Measure one, two and four clusters: about a minute."""
    about = f"Single nodes in memory, each with a worker, and {jobs:,} jobs at {rate} a second."
    scale.conclude("division", about, lambda: _measure(jobs, rate), file, check=check)


def _measure(jobs: int, rate: int) -> list[Figure]:
    queues = {size: [f"queue-{number}-of-{size}" for number in range(size)] for size in SIZES}
    with TemporaryDirectory() as folder, ExitStack() as stack:
        nodes: dict[str, Server] = {}
        for size, names in queues.items():
            started = start_clusters(Path(folder, f"{size}.toml"), dict.fromkeys(names))
            nodes.update(zip(names, stack.enter_context(servers.running(started)), strict=True))
        for queue, node in nodes.items():
            command = [sys.executable, "-m", "cqueue", "worker", "benchmarks.cluster.division:app"]
            command += ["--queue", queue, "--node", _address_of(node)]
            worker = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            stack.enter_context(worker)
            stack.callback(worker.terminate)
        pool = stack.enter_context(ThreadPoolExecutor(len(nodes)))
        for count in (jobs // 20 + 1, jobs):  # The first round waits for the workers, and warms up.
            runs = {queue: pool.submit(_replica_us, node, queue, count, rate) for queue, node in nodes.items()}
            used_us = {size: mean([runs[queue].result() for queue in queues[size]]) for size in SIZES}
    figures = [Figure(f"a replica's CPU time for a job, among {size}", used_us[size], "µs") for size in SIZES]
    ratios = [scale.at_most(f"{size} against one", used_us[size] / used_us[1], "", RATIO_MAX) for size in SIZES[1:]]
    return figures + ratios


def _replica_us(node: Server, queue: str, jobs: int, rate: int) -> float:
    """Add jobs at random moments, wait for the last job, and return the replica's CPU time for a job."""
    random = Random(queue)  # noqa: S311 - not for cryptography
    with Client(_address_of(node)) as client:
        before, begun_s = servers.cpu_of([node]), time.monotonic()
        for due_s in sorted([random.uniform(0, jobs / rate) for _ in range(jobs)]):
            time.sleep(max(begun_s + due_s - time.monotonic(), 0))
            last = client.enqueue({}, queue=queue, type=nothing.name)
        client.result(last.id)
        used = servers.cpu_of([node]) - before
    return max(used.replica_s, servers.TICK_S) * 1e6 / jobs


def _address_of(node: Server) -> str:
    return f"127.0.0.1:{node.address[1]}"


if __name__ == "__main__":
    main()
