"""`python -m benchmarks.celery_broker`: the same Celery application with cqueue and with Redis as its broker.

One producer calls `delay`, and then one worker with two processes runs the tasks. The brokers take turns, and the
medians count. `make bench-celery` installs what this needs, and runs it.
"""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Final

import click

from benchmarks.guard import guard
from benchmarks.harness import servers
from benchmarks.peers.cqueue import Cqueue
from benchmarks.peers.peer import FSYNC, MEMORY, Stage
from benchmarks.peers.redis import RedisList
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure

ROOT: Final = Path(__file__).parents[2]
PYTHON: Final = ROOT / ".sdks" / "celery-suite" / "bin" / "python"
PROGRAM: Final = "benchmarks.celery_broker.program"
PEERS: Final = {"cqueue": Cqueue(), "redis": RedisList()}
RESULTS: Final = f"{FSYNC} with results"
WORK_S_MAX: Final = 300


def measure(broker: str, keeps: str, jobs: int, directory: Path, *, stores_results: bool) -> dict[str, float]:
    """The figures of one round. CPU times are for one task."""
    with tempfile.TemporaryDirectory(dir=directory.absolute()) as folder:
        (server,) = PEERS[broker].start(Stage(1, keeps), Path(folder, "data") if broker == "cqueue" else Path(folder))
        times = Path(folder, "times")
        times.touch()
        settings = {"URL": f"{broker}://127.0.0.1:{server.address[1]}", "JOBS": jobs, "TIMES": times}
        settings["BACKEND"] = settings["URL"] if stores_results else ""
        variables = os.environ | {f"CELERY_BENCH_{name}": str(value) for name, value in settings.items()}
        try:
            server.wait_until_ready()
            start_s = servers.tree_cpu_s(server.pid)
            delay_s, delay_cpu_s = json.loads(subprocess.check_output([PYTHON, "-m", PROGRAM], env=variables, cwd=ROOT))
            adding_s = servers.tree_cpu_s(server.pid) - start_s
            command = [PYTHON, "-m", "celery", "-A", PROGRAM, "worker", "--concurrency", "2"]
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            with subprocess.Popen(command, env=variables, cwd=ROOT, **quiet) as worker:
                try:
                    first, last = (_when_run(times, count, worker.pid, server.pid) for count in (1, 2))
                finally:
                    worker.terminate()
        finally:
            server.stop()
    return {
        "tasks run a second": jobs / (last[0] - first[0]),
        "delay, µs": delay_s * 1e6,
        "CPU of the producer, µs": delay_cpu_s * 1e6,
        "CPU of the worker, µs": (last[1] - first[1]) / jobs * 1e6,
        "CPU of the broker to add, µs": adding_s / jobs * 1e6,
        "CPU of the broker to run, µs": (last[2] - first[2]) / jobs * 1e6,
    }


def _when_run(times: Path, count: int, *pids: int) -> list[float]:
    """Wait until the tasks have noted so many times. Returns the last, and the CPU times of these processes then."""
    until_s = time.monotonic() + WORK_S_MAX
    while len(noted := times.read_text().split()) < count:
        if time.monotonic() > until_s:
            raise click.ClickException(f"a worker has not run its tasks within {WORK_S_MAX} seconds")
        time.sleep(0.02)
    return [float(noted[count - 1]), *map(servers.tree_cpu_s, pids)]


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--jobs", default=4_000, show_default=True, type=click.IntRange(2), help="Tasks in each round.")
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1), help="How often to measure each.")
@click.option("--only-results", is_flag=True, help="Measure only with the broker as the result backend.")
@scale.data_dir_option
@scale.options
def main(*, jobs: int, rounds: int, only_results: bool, directory: Path, file: Path, check: bool) -> None:
    """Measure with brokers that keep their tasks in memory, that sync them to disk, and that also store results."""

    def measure_both(keeps: str) -> dict[str, dict[str, float]]:
        mode = MEMORY if keeps == MEMORY else FSYNC
        return {name: measure(name, mode, jobs, directory, stores_results=keeps == RESULTS) for name in PEERS}

    def figures() -> list[Figure]:
        stages = (RESULTS,) if only_results else (MEMORY, FSYNC, RESULTS)
        turns = [{keeps: measure_both(keeps) for keeps in stages} for _ in range(rounds)]
        found = []
        for keeps in stages:
            runs = [turn[keeps] for turn in turns]
            for what in runs[0]["cqueue"]:
                found += [Figure(f"{keeps}, {name}: {what}", median(run[name][what] for run in runs)) for name in PEERS]
            for what, bar, check_bar in (
                ("tasks run a second", 0.9, scale.at_least),
                ("delay, µs", 1.5, scale.at_most),
            ):
                ratio = median(run["cqueue"][what] / run["redis"][what] for run in runs)
                name = f"{keeps}: {what} / those with Redis"
                found.append(check_bar(name, ratio, "", bar) if keeps == MEMORY else Figure(name, ratio))
        return found

    scale.conclude("celery_broker", f"{jobs:,} tasks, medians of {rounds} rounds.", figures, file, check=check)


if __name__ == "__main__":
    guard()
    main()
