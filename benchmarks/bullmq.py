"""The worker for Node.js beside BullMQ on Redis: jobs a second with handlers that do nothing, as ratios within one run.

    make javascript && npm install --prefix .sdks/bullmq bullmq@5   # and redis-server: benchmarks/peers/install.sh
    python -m benchmarks.bullmq

Each has one worker, one server on the same machine, and the same durability. They take turns, and the medians count.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.guard import guard
from benchmarks.peers.cqueue import Cqueue
from benchmarks.peers.peer import FSYNC, INSTALLED, MEMORY, Peer, Stage
from benchmarks.peers.redis import RedisList

JOBS: Final = 20_000
CONCURRENCY: Final = 50
ROUNDS: Final = 5
KEEPS: Final = {MEMORY: "in memory: a restart loses all jobs", FSYNC: "synced to disk before each answer"}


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


def main() -> None:
    """Print the figures."""
    os.environ["PATH"] = f"{INSTALLED / 'bin'}:{os.environ['PATH']}"
    for keeps, meaning in KEEPS.items():
        stage = Stage(1, keeps)
        rounds = [(measure("cqueue", Cqueue(), stage), measure("bullmq", RedisList(), stage)) for _ in range(ROUNDS)]
        ours, theirs = (median(rates) for rates in zip(*rounds, strict=True))
        ratio = median(one / other for one, other in rounds)
        print(f"{meaning}: cqueue {ours:,.0f}/s, BullMQ {theirs:,.0f}/s, ratio {ratio:.2f}")


if __name__ == "__main__":
    guard()
    main()
