"""`python -m benchmarks.task_queues`: typed tasks beside Celery, Dramatiq and Taskiq on Redis.

Each has one server, one producer that adds calls one by one, and then one worker process. Last, the producer adds
the calls of web requests, 3 or 20 each, in the library's fastest way. The libraries take turns, and the medians count.
Then workers with default settings run tasks that carry data or compute: see `contents`.
benchmarks/peers/install.sh installs the others; one that is missing is left out.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.metadata import version
from importlib.util import find_spec
from itertools import product
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import click

from benchmarks.guard import guard
from benchmarks.peers.cqueue import Cqueue
from benchmarks.peers.peer import FSYNC, INSTALLED, MEMORY, Peer, Stage
from benchmarks.peers.redis import RedisList
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure

WORKERS: Final = {
    "cqueue": "cqueue worker {}:app --log-level error",
    "celery": "celery -A {} worker --concurrency 1",
    "dramatiq": "dramatiq {} --processes 1",
    "taskiq": "taskiq worker {}:broker --workers 1 --log-level ERROR",
}
"""The command of each library that starts one worker process for a module."""
ADVISED: Final = "cqueue --processes 2 --concurrency 1"
DEFAULT_WORKERS: Final = {
    "cqueue": "cqueue worker {}:app",
    ADVISED: "cqueue worker {}:app --processes 2 --concurrency 1",
    "celery": "celery -A {} worker",
    "dramatiq": "dramatiq {}",
}
"""The commands for the tasks with content. The first word of each name is the library."""
AHEAD_OF_DRAMATIQ: Final = {3: 1.2, 20: 4}
"""For each of `measured.REQUEST_SIZES`, the target for cqueue's rate over Dramatiq's. Over the others, it is 1."""
COLUMNS: Final = (
    "adds/s",
    "CPU µs/add",
    "async adds/s",
    "CPU µs/async add",
    "worker runs/s",
    "result ms",
    *(f"by {size}, {what}" for size in AHEAD_OF_DRAMATIQ for what in ("adds/s", "CPU µs/add")),
)
CALL_US_MAX: Final = 100
"""The target for the CPU time that a client takes to add a job."""
WORK_S_MAX: Final = 300
LIBRARIES: Final = INSTALLED.with_name("task-queues")
"""The directory into which install.sh puts the other libraries."""


class Program(NamedTuple):
    """The program of one library, with the variables that name its server and its files."""

    module: str
    variables: dict[str, str]

    def run(self, what: str) -> dict[str, float]:
        """The figures of one run of the producer."""
        command = [sys.executable, "-m", self.module, what]
        figures: dict[str, float] = json.loads(subprocess.check_output(command, env=self.variables, timeout=WORK_S_MAX))
        return figures

    @contextmanager
    def working(self, worker_command: str) -> Iterator[None]:
        """Run a worker during the block."""
        command = [sys.executable, "-m", *worker_command.format(self.module).split()]
        with subprocess.Popen(
            command, env=self.variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True
        ) as worker:
            try:
                yield
            finally:
                os.killpg(worker.pid, signal.SIGKILL)  # a worker of Taskiq does not always end on SIGTERM


@contextmanager
def served(library: str, stage: Stage, jobs: int, directory: Path) -> Iterator[Program]:
    """Run a library's server during the block, and give the program that uses it."""
    peer: Peer = Cqueue() if library == "cqueue" else RedisList()
    with tempfile.TemporaryDirectory(dir=directory.absolute()) as folder:
        (server,) = peer.start(stage, Path(folder, "data") if library == "cqueue" else Path(folder))
        files = {"RATE_FILE": Path(folder, "rate"), "RUNS_FILE": Path(folder, "runs")}
        settings = {"PORT": server.address[1], "JOBS": jobs, **files}
        variables = os.environ | {f"TASK_QUEUES_{name}": str(value) for name, value in settings.items()}
        if library != "cqueue":
            variables["PYTHONPATH"] = str(LIBRARIES)
        try:
            server.wait_until_ready()
            yield Program(f"benchmarks.task_queues.with_{library}", variables)
        finally:
            server.stop()


def measure(library: str, stage: Stage, jobs: int, directory: Path) -> dict[str, float]:
    """The figures of one round, by their columns."""
    with served(library, stage, jobs, directory) as program:
        figures = program.run("add")
        with program.working(WORKERS[library]):
            figures["worker runs/s"] = rate_in(Path(program.variables["TASK_QUEUES_RATE_FILE"]))
            figures |= program.run("result")
        return figures | program.run("requests")


def content_figures(libraries: list[str], jobs: int, rounds: int, directory: Path) -> list[Figure]:
    """The median times of the loads in `contents`, on a server that keeps its jobs in memory."""
    measured: dict[str, list[float]] = {}
    for _, (name, command) in product(range(rounds), DEFAULT_WORKERS.items()):
        library = name.split()[0]
        if library in libraries:
            with served(library, Stage(1, MEMORY), jobs, directory) as program, program.working(command):
                for load, ms in program.run("contents").items():
                    measured.setdefault(f"{name}: {load}", []).append(ms)
    return [Figure(what, median(times), "ms") for what, times in measured.items()]


def rate_in(file: Path) -> float:
    """Wait until a worker has written its rate."""
    until_s = time.monotonic() + WORK_S_MAX
    while not (file.exists() and file.read_text()):
        if time.monotonic() > until_s:
            raise click.ClickException(f"a worker has not run its jobs within {WORK_S_MAX} seconds")
        time.sleep(0.1)
    return float(file.read_text())


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--jobs", default=5_000, show_default=True, type=click.IntRange(2), help="Calls of each kind.")
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1), help="How often to measure each.")
@click.option("--only", multiple=True, type=click.Choice(list(WORKERS)), help="Only this library; repeatable.")
@scale.data_dir_option
@scale.options
def main(*, jobs: int, rounds: int, only: tuple[str, ...], directory: Path, file: Path, check: bool) -> None:
    """Measure with servers that keep their jobs in memory, and with servers that sync them to disk."""
    os.environ["PATH"] = f"{INSTALLED / 'bin'}:{os.environ['PATH']}"
    sys.path.insert(0, str(LIBRARIES))
    libraries = [name for name in only or WORKERS if name == "cqueue" or (find_spec(name) and RedisList().is_there())]
    others = [f"{name} {version(name)}" for name in libraries if name != "cqueue"]
    about = f"{jobs:,} calls of each kind, medians of {rounds} rounds. On Redis: {', '.join(others) or 'none'}."
    scale.conclude("task_queues", about, lambda: _figures(libraries, jobs, rounds, directory), file, check=check)


def _figures(libraries: list[str], jobs: int, rounds: int, directory: Path) -> list[Figure]:
    medians: dict[str, float] = {}
    for keeps in (MEMORY, FSYNC):
        measured = [
            {name: measure(name, Stage(1, keeps), jobs, directory) for name in libraries} for _ in range(rounds)
        ]
        for column, name in product(COLUMNS, libraries):
            if column in measured[0][name]:
                medians[f"{keeps}, {name}: {column}"] = median(each[name][column] for each in measured)
    figures = [
        scale.at_most(what, figure, "", CALL_US_MAX) if what.startswith("memory, cqueue: CPU") else Figure(what, figure)
        for what, figure in medians.items()
    ]
    if {"cqueue", "taskiq"} <= set(libraries):
        ratio = medians["memory, cqueue: adds/s"] / medians["memory, taskiq: async adds/s"]
        figures.append(scale.at_least("memory: adds / those of Taskiq", ratio, "", 1))
    for size, name in product(AHEAD_OF_DRAMATIQ, libraries if "cqueue" in libraries else ()):
        if name != "cqueue":
            ours, theirs = (medians[f"memory, {each}: by {size}, adds/s"] for each in ("cqueue", name))
            bar = AHEAD_OF_DRAMATIQ[size] if name == "dramatiq" else 1
            figures.append(scale.at_least(f"memory: adds by {size} / those of {name.title()}", ours / theirs, "", bar))
    return figures + content_figures(libraries, jobs, rounds, directory)


if __name__ == "__main__":
    guard()
    main()
