"""The worker for Node.js beside BullMQ on Redis: jobs a second with handlers that do nothing, as ratios within one run.

    make javascript && npm install --prefix .sdks/bullmq bullmq ioredis  # and redis-server: benchmarks/peers/install.sh
    python -m benchmarks.peers.bullmq

Each has one worker, one server on the same machine, and the same durability. They take turns, and the medians count.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from pathlib import Path
from statistics import median
from typing import Final

import click

from benchmarks.guard import guard
from benchmarks.peers.cqueue import Cqueue
from benchmarks.peers.peer import FSYNC, INSTALLED, MEMORY, Peer, Stage
from benchmarks.peers.redis import RedisList
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure

JOBS: Final = 20_000
CONCURRENCY: Final = 50


def measure(system: str, peer: Peer, stage: Stage) -> float:
    """Jobs a second of one worker."""
    with tempfile.TemporaryDirectory() as folder:
        (server,) = peer.start(stage, Path(folder))
        try:
            server.wait_until_ready()
            command = ["node", str(Path(__file__).with_suffix(".mjs")), system, str(server.address[1])]
            return float(subprocess.check_output([*command, str(JOBS), str(CONCURRENCY)]))
        finally:
            server.stop()


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1, 100), help="How often each runs.")
@scale.options
def main(*, rounds: int, file: Path, check: bool) -> None:
    """Compare the worker for Node.js with BullMQ on Redis."""
    os.environ["PATH"] = f"{INSTALLED / 'bin'}:{os.environ['PATH']}"
    about = f"One worker with {CONCURRENCY} handlers at a time, medians of {rounds} rounds with {JOBS:,} jobs."
    scale.conclude("bullmq", about, lambda: _compare(rounds), file, check=check)


def _compare(rounds: int) -> list[Figure]:
    figures = []
    for keeps in (MEMORY, FSYNC):
        stage = Stage(1, keeps)
        pairs = [(measure("cqueue", Cqueue(), stage), measure("bullmq", RedisList(), stage)) for _ in range(rounds)]
        ours, theirs = (median(rates) for rates in zip(*pairs, strict=True))
        figures += [
            Figure(f"{keeps}: cqueue", ours, "jobs/s"),
            Figure(f"{keeps}: BullMQ", theirs, "jobs/s"),
            Figure(f"{keeps}: ratio", median(one / other for one, other in pairs)),
        ]
    return figures


if __name__ == "__main__":
    guard()
    main()
