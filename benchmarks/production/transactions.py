"""`python -m benchmarks.production.transactions`: transaction steps beside those of DBOS, with equally slow syncs.

Both use one PostgreSQL server, through SQLAlchemy and psycopg with READ COMMITTED, and one process that runs the jobs
in threads. Each step inserts a row. cqueue also has one node. benchmarks/peers/install.sh installs the others.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from importlib import import_module
from importlib.metadata import version
from itertools import product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Final

import click
from sqlalchemy import Column, Integer, MetaData, Table

from benchmarks.cluster.slow_disks import SYNC_MS
from benchmarks.harness import servers
from benchmarks.harness.delays import Delays
from benchmarks.peers.peer import FSYNC, Stage
from benchmarks.peers.postgresql import PostgreSQL
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure, at_least
from benchmarks.task_queues.__main__ import LIBRARIES, WORK_S_MAX
from cqueue.sqlalchemy import add_tables

RATIOS_MIN: Final = {1: 0.8, 32: 2.0}
"""For each number of jobs at a time, the goal for cqueue's rate over that of DBOS."""
SIZES: Final = {"100 B": 100, "100 kB": 100_000}

Run = Callable[[int, int, int], object]
"""Runs so many jobs at a time, with so many steps each, whose results have so many bytes, and waits for their end."""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--steps", default=50, show_default=True, type=click.IntRange(1, 100), help="Steps of each job.")
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1), help="How often to measure each.")
@click.option("--alone", is_flag=True, help="Measure cqueue without DBOS.")
@scale.data_dir_option
@scale.options
def main(*, steps: int, rounds: int, alone: bool, directory: Path, file: Path, check: bool) -> None:
    """Run one job with transaction steps, and many at a time."""
    sys.path.append(str(LIBRARIES))
    if not PostgreSQL().is_there() or not (alone or (LIBRARIES / "dbos").exists()):
        raise click.ClickException("PostgreSQL or DBOS is missing: run benchmarks/peers/install.sh")
    other = "" if alone else f"DBOS {version('dbos')}"

    def measure() -> list[Figure]:
        rates: dict[tuple[str, int, str], list[float]] = {}
        with ExitStack() as stack:
            delays = Delays(Path(stack.enter_context(TemporaryDirectory(dir=directory))), SYNC_MS, 0)
            programs = _start_database(delays, stack)
            runs = {"cqueue": _start_cqueue(programs, delays, stack)}
            if other:
                runs[other] = _start_dbos(programs, stack)
            for _, size, jobs, name in product(range(rounds), SIZES, RATIOS_MIN, runs):
                runs[name](jobs, 1, 100)  # starts the threads and connections
                begun_s = time.perf_counter()
                runs[name](jobs, steps, SIZES[size])
                rates.setdefault((size, jobs, name), []).append(jobs * steps / (time.perf_counter() - begun_s))
        return _figures({case: median(each) for case, each in rates.items()}, other)

    about = (
        f"{rounds} rounds of jobs with {steps} steps, on PostgreSQL {PostgreSQL().version()}, syncs of {SYNC_MS} ms."
    )
    scale.conclude("transaction_steps", about, measure, file, check=check)


def _figures(rates: dict[tuple[str, int, str], float], other: str) -> list[Figure]:
    figures = []
    for (size, jobs, name), rate in rates.items():
        case = f"{size}, {jobs} at a time"
        figures.append(Figure(f"{case}: {name}", rate, "steps/s"))
        if name == other:
            figures.append(at_least(f"{case}: ratio", rates[size, jobs, "cqueue"] / rate, "", RATIOS_MIN[jobs]))
    return figures


def _start_database(delays: Delays, stack: ExitStack) -> ModuleType:
    """Start PostgreSQL, and return the programs, whose engine needs its address."""
    with delays.preloaded():
        [server] = stack.enter_context(servers.running(PostgreSQL().start(Stage(1, FSYNC), delays.directory)))
    os.environ["BENCHMARK_DATABASE"] = f"postgresql+psycopg://postgres:unused@127.0.0.1:{server.address[1]}/postgres"
    programs = import_module("benchmarks.production.transaction_programs")
    metadata = MetaData()
    Table("bookings", metadata, Column("number", Integer))
    add_tables(metadata)
    metadata.create_all(programs.engine)
    stack.callback(programs.engine.dispose)
    return programs


def _start_cqueue(programs: ModuleType, delays: Delays, stack: ExitStack) -> Run:
    with delays.preloaded():
        [node] = stack.enter_context(servers.running(servers.start_nodes(1, delays.directory)))
    os.environ["CQUEUE_NODE"] = f"127.0.0.1:{node.address[1]}"
    command = [sys.executable, "-m", "cqueue", "worker", f"{programs.__name__}:app", f"--concurrency={programs.JOBS}"]
    worker = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.callback(stack.enter_context(worker).terminate)

    def run(jobs: int, steps: int, size: int) -> None:
        for handle in programs.app.enqueue_many([programs.with_transactions.call(steps, size)] * jobs):
            handle.result(WORK_S_MAX)

    return run


def _start_dbos(programs: ModuleType, stack: ExitStack) -> Run:
    from dbos import DBOS, SQLAlchemyDatasource  # noqa: PLC0415 - not needed with --alone

    url = os.environ["BENCHMARK_DATABASE"]
    DBOS(config={"name": "bank", "system_database_url": url, "log_level": "ERROR", "sys_db_pool_size": programs.JOBS})
    source = SQLAlchemyDatasource.create(url, engine=programs.engine)

    @source.transaction(isolation_level="READ COMMITTED")
    def book(number: int, result: str) -> str:
        return programs.book(source.sql_session(), number, result)

    @DBOS.workflow()
    def with_transactions(steps: int, size: int) -> None:
        result = programs.result_of(size)
        for number in range(steps):
            book(number, result)

    DBOS.launch()
    stack.callback(DBOS.destroy)

    def run(jobs: int, steps: int, size: int) -> None:
        for handle in [DBOS.start_workflow(with_transactions, steps, size) for _ in range(jobs)]:
            handle.get_result()

    return run


if __name__ == "__main__":
    main()
