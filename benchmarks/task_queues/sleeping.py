"""`python -m benchmarks.task_queues.sleeping`: async tasks that only sleep, beside ArdiQ on Redis.

One worker process runs a backlog, with its default concurrency and with a concurrency of 1,000. Both servers have their
defaults, so cqueue syncs to disk and Redis does not. benchmarks/peers/install.sh installs ArdiQ and Redis.
"""

from __future__ import annotations

import os
import sys
from importlib.metadata import version
from itertools import product
from math import ceil
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import click

from benchmarks.guard import guard
from benchmarks.peers.peer import FSYNC, INSTALLED, MEMORY, Stage
from benchmarks.peers.redis import RedisList
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from benchmarks.task_queues.__main__ import LIBRARIES, rate_in, served


class Load(NamedTuple):
    """concurrency: None for the library's default. share: its part of `--jobs`. ratio_min: the goal, if it has one."""

    sleep_s: float
    concurrency: int | None
    share: float
    ratio_min: float = 0


LOADS: Final = {
    "10 ms, by default": Load(0.01, None, 0.1),
    "1 s, by default": Load(1, None, 0.0024),
    "10 ms, 1,000 at a time": Load(0.01, 1_000, 1, ratio_min=2),
    "1 s, 1,000 at a time": Load(1, 1_000, 0.25),
}
_SERVERS: Final = {"cqueue": Stage(1, FSYNC), "ardiq": Stage(1, MEMORY)}
_WORKERS: Final = {"cqueue": "cqueue worker {}:app", "ardiq": "ardiq run {}:app"}


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--jobs", default=20_000, show_default=True, type=click.IntRange(1), help="The largest backlog.")
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1), help="How often to measure each.")
@click.option("--alone", is_flag=True, help="Measure cqueue without ArdiQ.")
@scale.data_dir_option
@scale.options
def main(*, jobs: int, rounds: int, alone: bool, directory: Path, file: Path, check: bool) -> None:
    """Measure the tasks a second of one async worker."""
    os.environ["PATH"] = f"{INSTALLED / 'bin'}:{os.environ['PATH']}"
    sys.path.append(str(LIBRARIES))
    if not alone and not ((LIBRARIES / "ardiq").exists() and RedisList().is_there()):
        raise click.ClickException("ArdiQ or Redis is missing: run benchmarks/peers/install.sh")
    libraries = ["cqueue"] if alone else list(_WORKERS)
    other = "" if alone else f", beside ArdiQ {version('ardiq')}"
    about = f"Backlogs of up to {jobs:,} tasks, medians of {rounds} rounds{other}."
    scale.conclude("sleeping", about, lambda: _figures(libraries, jobs, rounds, directory), file, check=check)


def _figures(libraries: list[str], jobs: int, rounds: int, directory: Path) -> list[Figure]:
    figures = []
    for name, load in LOADS.items():
        rates: dict[str, list[float]] = {library: [] for library in libraries}
        for _, library in product(range(rounds), libraries):
            rates[library].append(_rate(library, load, ceil(jobs * load.share), directory))
        figures += [Figure(f"{name}: {library}", median(rates[library]), "tasks/s") for library in libraries]
        if load.ratio_min and "ardiq" in rates:
            ratio = median(rates["cqueue"]) / median(rates["ardiq"])
            figures.append(scale.at_least(f"{name}: ratio", ratio, "", load.ratio_min))
    return figures


def _rate(library: str, load: Load, jobs: int, directory: Path) -> float:
    """The tasks a second, from the start of the first task to the end of the last."""
    with served(library, _SERVERS[library], jobs, directory) as general:
        program = general._replace(module=f"benchmarks.task_queues.sleep_in_{library}")
        command = _WORKERS[library]
        if load.concurrency and library == "cqueue":
            command += f" --concurrency {load.concurrency}"
        elif load.concurrency:
            program.variables["TASK_QUEUES_CONCURRENCY"] = str(load.concurrency)
        program.run(str(load.sleep_s))
        with program.working(command):
            return rate_in(Path(program.variables["TASK_QUEUES_RATE_FILE"]))


if __name__ == "__main__":
    guard()
    main()
