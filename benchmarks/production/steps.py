"""`python -m benchmarks.production.steps`: durable steps beside DBOS on PostgreSQL, with equally slow syncs.

Each has one server, and one process that runs the jobs in threads. benchmarks/peers/install.sh installs the others.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from importlib.metadata import version
from itertools import product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

import click

from benchmarks.cluster.slow_disks import SYNC_MS
from benchmarks.harness import servers
from benchmarks.harness.delays import Delays
from benchmarks.peers.peer import FSYNC, Stage
from benchmarks.peers.postgresql import PostgreSQL
from benchmarks.production import programs
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from benchmarks.task_queues.__main__ import LIBRARIES, WORK_S_MAX

JOBS: Final = 32

Run = Callable[[int, int], object]
"""Runs so many jobs at a time, with so many steps each, and waits for their end."""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--steps", default=100, show_default=True, type=click.IntRange(1, 1_000), help="Steps of each job.")
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1), help="How often to measure each.")
@click.option("--alone", is_flag=True, help="Measure cqueue without DBOS.")
@scale.data_dir_option
@scale.options
def main(*, steps: int, rounds: int, alone: bool, directory: Path, file: Path, check: bool) -> None:
    """Run one job with steps, and many at a time."""
    starts = {"cqueue": _start_cqueue}
    if not alone:
        sys.path.insert(0, str(LIBRARIES))
        if not (PostgreSQL().is_there() and (LIBRARIES / "dbos").exists()):
            raise click.ClickException(
                "PostgreSQL or DBOS is missing: run benchmarks/peers/install.sh, or pass --alone"
            )
        starts[f"DBOS {version('dbos')} on PostgreSQL {PostgreSQL().version()}"] = _start_dbos

    def measure() -> list[Figure]:
        rates: dict[str, list[float]] = {}
        with ExitStack() as stack:
            delays = Delays(Path(stack.enter_context(TemporaryDirectory(dir=directory))), SYNC_MS, 0)
            runs = {name: start(delays, stack) for name, start in starts.items()}
            for _, jobs, name in product(range(rounds), (1, JOBS), runs):
                runs[name](jobs, 1)  # starts the threads and connections
                begun_s = time.perf_counter()
                runs[name](jobs, steps)
                rates.setdefault(f"{name}, {jobs} at a time", []).append(jobs * steps / (time.perf_counter() - begun_s))
        return [Figure(what, median(each), "steps/s") for what, each in rates.items()]

    about = f"{rounds} rounds of jobs with {steps} steps, with syncs of {SYNC_MS} ms."
    scale.conclude("durable_steps", about, measure, file, check=check)


def _start_cqueue(delays: Delays, stack: ExitStack) -> Run:
    with delays.preloaded():
        [node] = stack.enter_context(servers.running(servers.start_nodes(1, delays.directory)))
    os.environ["CQUEUE_NODE"] = f"127.0.0.1:{node.address[1]}"
    command = [sys.executable, "-m", "cqueue", "worker", f"{programs.__name__}:app", f"--concurrency={JOBS}"]
    stack.callback(
        stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)).terminate
    )

    def run(jobs: int, steps: int) -> None:
        for handle in programs.app.enqueue_many([programs.with_steps.call(steps)] * jobs):
            handle.result(WORK_S_MAX)

    return run


def _start_dbos(delays: Delays, stack: ExitStack) -> Run:
    from dbos import DBOS  # noqa: PLC0415 - not needed with --alone

    with delays.preloaded():
        [server] = stack.enter_context(servers.running(PostgreSQL().start(Stage(1, FSYNC), delays.directory)))
    url = f"postgresql://postgres:unused@127.0.0.1:{server.address[1]}/postgres"
    DBOS(config={"name": "steps", "system_database_url": url, "log_level": "ERROR", "sys_db_pool_size": JOBS + 8})
    step = DBOS.step()(programs.short_text)

    def with_steps(count: int) -> None:
        for _ in range(count):
            step()

    workflow = DBOS.workflow()(with_steps)
    DBOS.launch()
    stack.callback(DBOS.destroy)

    def run(jobs: int, steps: int) -> None:
        for handle in [DBOS.start_workflow(workflow, steps) for _ in range(jobs)]:
            handle.get_result()

    return run


if __name__ == "__main__":
    main()
