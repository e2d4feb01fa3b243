"""`python -m benchmarks.features.batching`: what the client gains by combining the enqueues of several callers.

Tasks or threads call `enqueue` at the same time: in one slice with a request for each call, in the next with batches. A
slice without batches has a tenth of the calls; with as many it would be slower still. Then a single caller, which never
shares a request, shows what the feature costs. A ratio compares such a pair of slices, so that it depends little on
what else the machine does.
"""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Final, Protocol

import click

from benchmarks.harness import servers
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue import AsyncClient, Client

RATIO_MIN: Final = 5.0
COST_MAX: Final = 1.05
"""Time for a call of a single caller, relative to that without batches."""
THREADS: Final = 64
SINGLE_CALLS: Final = 100
"""In each slice of a single caller. There are ten pairs for each pair of the others."""


class Enqueue(Protocol):
    """Makes calls from many callers."""

    def __call__(self, address: str, calls: int, *, batching: bool) -> float:
        """Returns the seconds it took."""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--calls", default=10_000, show_default=True, type=click.IntRange(1_000, 100_000), help="Of each slice.")
@click.option("--pairs", default=5, show_default=True, type=click.IntRange(1, 100), help="Pairs of slices.")
@scale.options
def main(*, calls: int, pairs: int, file: Path, check: bool) -> None:
    """Compare enqueues in batches with those that have a request each: about a minute."""
    about = f"One Python client and one node in memory, {pairs} pairs of slices with up to {calls:,} calls."
    scale.conclude("batching", about, lambda: _measure(calls, pairs), file, check=check)


def _measure(calls: int, pairs: int) -> list[Figure]:
    with servers.running(servers.start_nodes(1, None)) as [node]:
        address = f"{node.address[0]}:{node.address[1]}"
        figures = [each for name, enqueue in CALLERS.items() for each in _compare(name, enqueue, address, calls, pairs)]
        return figures + _compare_single(address, pairs * 10)


def _compare(name: str, enqueue: Enqueue, address: str, calls: int, pairs: int) -> list[Figure]:
    """Run pairs of slices. Returns the medians of their rates and ratios."""
    rates = [
        (calls / 10 / enqueue(address, calls // 10, batching=False), calls / enqueue(address, calls, batching=True))
        for _ in range(pairs)
    ]
    separate_per_s, joint_per_s = map(median, zip(*rates, strict=True))
    return [
        Figure(f"{name}: a request for each call", separate_per_s, "calls/s"),
        Figure(f"{name}: batches", joint_per_s, "calls/s"),
        scale.at_least(f"{name}: with / without", median(joint / alone for alone, joint in rates), "", RATIO_MIN),
    ]


def _by_tasks(address: str, calls: int, *, batching: bool) -> float:
    """Enqueue with `asyncio.gather`. Returns the seconds it took."""

    async def enqueue() -> float:
        async with AsyncClient(address, batching=batching) as client:
            await client.enqueue()
            begun_s = time.perf_counter()
            await asyncio.gather(*(client.enqueue(number) for number in range(calls)))
            return time.perf_counter() - begun_s

    return asyncio.run(enqueue())


def _by_threads(address: str, calls: int, *, batching: bool) -> float:
    """Enqueue from `THREADS` threads, each of which makes one call after the other. Returns the seconds it took."""
    with Client(address, batching=batching) as client, ThreadPoolExecutor(THREADS) as threads:
        client.enqueue()

        def enqueue(thread: int) -> None:
            for number in range(thread, calls, THREADS):
                client.enqueue(number)

        begun_s = time.perf_counter()
        list(threads.map(enqueue, range(THREADS)))
        return time.perf_counter() - begun_s


CALLERS: Final = {"asyncio.gather": _by_tasks, f"{THREADS} threads": _by_threads}


def _compare_single(address: str, pairs: int) -> list[Figure]:
    """Measure one caller with and without batches, in changing order. Returns the ratios of CPU and wall time."""
    with Client(address, batching=False) as separate, Client(address) as joint:
        clients = [separate, joint]
        slices: dict[Client, list[tuple[float, float]]] = {separate: [], joint: []}
        for _ in range(pairs):
            for client in clients:
                slices[client].append(_time_of(client))
            clients.reverse()
    cpu, wall = (
        median(after[kind] / before[kind] for before, after in zip(*slices.values(), strict=True)) for kind in (0, 1)
    )
    return [
        scale.at_most("a single caller: CPU time with / without", cpu, "", COST_MAX),
        scale.at_most("a single caller: wall time with / without", wall, "", COST_MAX),
    ]


def _time_of(client: Client) -> tuple[float, float]:
    """CPU and wall time of some calls, in seconds."""
    cpu_s, wall_s = time.process_time(), time.perf_counter()
    for number in range(SINGLE_CALLS):
        client.enqueue(number)
    return time.process_time() - cpu_s, time.perf_counter() - wall_s


if __name__ == "__main__":
    main()
