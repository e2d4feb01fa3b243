"""`python -m benchmarks.node.restart`: how long a killed node takes to load a backlog of jobs with keys and tags.

Each job has one of 40 types, the fairness key and the limit key of one of 1,000 customers, a tag that all jobs share,
and a tag of its own. The node loads its last snapshot, and replays the journal after that snapshot.
"""

from __future__ import annotations

import json
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

from benchmarks.harness import servers
from benchmarks.harness.load import Connection, WrongAnswer, body_of, expect, rendered
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure

BATCH: Final = 1_000
READY_S_MAX: Final = 1_200.0


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=1_000_000, show_default=True, type=click.IntRange(BATCH, 4_000_000), help="How many.")
@scale.data_dir_option
@scale.options
def main(*, jobs: int, directory: Path, file: Path, check: bool) -> None:
    """Fill a node with jobs that have keys and tags, kill it, and start it again: about three minutes."""
    about = f"One node with a data directory restarts with {jobs:,} queued jobs that have two keys and two tags."
    scale.conclude("restart", about, lambda: _measure(jobs // BATCH * BATCH, directory), file, check=check)


def _job(number: int) -> dict[str, object]:
    customer = f"customer-{number % 1_000}"
    return {
        "type": f"task-{number // 1_001 % 40}",
        "payload": "x" * 98,
        "fairness_key": customer,
        "limit_key": customer,
        "tags": {"region": "eu", "order": str(number)},
    }


def _measure(jobs: int, directory: Path) -> list[Figure]:
    with TemporaryDirectory(dir=directory) as name, servers.running(servers.start_nodes(1, Path(name))) as [node]:
        with Connection(node.address) as connection:
            for first in range(0, jobs, BATCH):
                body = json.dumps([_job(number) for number in range(first, first + BATCH)]).encode()
                expect(connection.exchange(rendered("PUT", "/jobs/enqueue", body)), b"201")
        node.kill()
        begun_s = time.monotonic()
        node.start()
        node.wait_until_ready(READY_S_MAX)
        ready_s, cpu_s = time.monotonic() - begun_s, servers.cpu_of([node]).replica_s
        with Connection(node.address) as connection:
            counts = json.loads(body_of(connection.exchange(rendered("GET", "/queues/default"))))["jobs"]
    if counts["QUEUED"] != jobs:
        raise WrongAnswer(f"the node has not loaded the backlog: {counts}")
    return [Figure("until the node is ready", ready_s, "s"), Figure("CPU time of the replica", cpu_s, "s")]


if __name__ == "__main__":
    main()
