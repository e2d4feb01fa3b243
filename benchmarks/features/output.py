"""`python -m benchmarks.features.output`: how soon the output of many jobs reaches its readers.

Each job writes 30 chunks a second, with the number and the time of the chunk. One worker runs all jobs, and one process
has a reader for each job, spread over the nodes. This process meanwhile enqueues jobs into another queue.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import quantiles
from tempfile import TemporaryDirectory
from typing import Final

import click

from benchmarks.harness import servers
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue import App, AsyncClient, Client, context

CHUNKS_PER_S: Final = 30
P95_MS_MAX: Final = 500.0
ENQUEUE_EVERY_S: Final = 0.02

app: Final = App()


@app.task(name="writes")
async def writes(count: int) -> None:
    """Write so many chunks at a steady rate."""
    begun_s = time.monotonic()
    for number in range(count):
        await asyncio.sleep(begun_s + number / CHUNKS_PER_S - time.monotonic())
        context().write([number, time.time()])


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=300, show_default=True, type=click.IntRange(1, 5_000), help="How many at a time.")
@click.option("--seconds", default=60, show_default=True, type=click.IntRange(1, 600), help="How long each writes.")
@click.option("--dir", "place", type=click.Path(file_okay=False), help="Where the nodes keep their data.")
@scale.options
def main(*, jobs: int, seconds: int, place: str | None, file: Path, check: bool) -> None:
    """Follow the output of many jobs on three nodes that sync their journals."""
    about = (
        f"{jobs:,} jobs write {CHUNKS_PER_S} chunks a second for {seconds} s, each for a reader; three synced nodes."
    )
    scale.conclude("output", about, lambda: _measure(jobs, seconds, place), file, check=check)


def _measure(jobs: int, seconds: int, place: str | None) -> list[Figure]:
    count = seconds * CHUNKS_PER_S
    with TemporaryDirectory(dir=place) as directory, servers.running(servers.start_nodes(3, Path(directory))) as nodes:
        addresses = [f"127.0.0.1:{node.address[1]}" for node in nodes]
        with Client(*addresses) as client, ProcessPoolExecutor(1) as pool:
            idle_ms = [_enqueue_ms(client) for _ in range(min(seconds, 10) * 50)]
            ids = [added.id for added in client.enqueue_many([{"type": "writes", "payload": {"count": count}}] * jobs)]
            reading = pool.submit(_read_all, addresses, ids, count)
            command = [sys.executable, "-m", "cqueue", "worker", "benchmarks.features.output:app", "--until-empty"]
            command += ["--node", ",".join(addresses), "--concurrency", str(jobs)]
            before_s, begun_s, busy_ms = servers.cpu_of(nodes), time.monotonic(), []
            with subprocess.Popen(command, stderr=subprocess.DEVNULL):
                while not reading.done():
                    busy_ms.append(_enqueue_ms(client))
            delays_ms, wrong, readers_s = reading.result()
            taken_s, after_s = time.monotonic() - begun_s, servers.cpu_of(nodes)
    return [
        scale.at_most("write to reader, p95", quantiles(delays_ms, n=100)[94], "ms", P95_MS_MAX),
        scale.at_most("readers with a lost or repeated chunk", wrong, "", 0),
        Figure("enqueue of another caller, p99", quantiles(busy_ms, n=100)[-1], "ms"),
        Figure("the same on the idle cluster", quantiles(idle_ms, n=100)[-1], "ms"),
        Figure("cores of the web processes", (after_s.web_s - before_s.web_s) / taken_s),
        Figure("cores of the replicas", (after_s.replica_s - before_s.replica_s) / taken_s),
        Figure("cores of the readers", readers_s / taken_s),
    ]


def _enqueue_ms(client: Client) -> float:
    time.sleep(ENQUEUE_EVERY_S)
    begun_s = time.monotonic()
    client.enqueue(queue="other")
    return (time.monotonic() - begun_s) * 1000


def _read_all(addresses: list[str], ids: list[int], count: int) -> tuple[list[float], int, float]:
    """The delay of each chunk, how many readers got other chunks than were written, and the CPU time of all readers."""
    delays_ms: list[float] = []

    async def is_wrong(client: AsyncClient, job_id: int) -> bool:
        numbers = []
        async for event in client.output(job_id):
            if event.kind == "chunk":
                numbers.append(event.value[0])
                delays_ms.append((time.time() - event.value[1]) * 1000)
        return numbers != list(range(count))

    async def read_all() -> int:
        clients = [AsyncClient(address) for address in addresses]
        return sum(await asyncio.gather(*(is_wrong(clients[each % len(clients)], each) for each in ids)))

    wrong = asyncio.run(read_all())
    return delays_ms, wrong, sum(os.times()[:2])


if __name__ == "__main__":
    main()
