"""`python -m benchmarks.results`: the CPU time of all processes for the results of many jobs, in memory.

It needs what `make bench-celery` installs, and what `benchmarks.peers.bullmq` needs.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Any, Final

import click

from benchmarks.celery_broker.__main__ import PYTHON as CELERY_PYTHON
from benchmarks.guard import guard
from benchmarks.harness import servers
from benchmarks.harness.load import WrongAnswer
from benchmarks.harness.servers import Server
from benchmarks.peers.cqueue import Cqueue
from benchmarks.peers.peer import MEMORY, Stage
from benchmarks.peers.redis import RedisList
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure

HERE: Final = Path(__file__).parent
ROOT: Final = HERE.parents[1]
SIZES: Final = {"Python": (10, 1_000), "Node.js": (10, 1_000), "Celery group": (30, 300), "Celery chord": (30, 300)}
"""For each kind of work, the small and the large number of jobs."""
GOALS: Final = {"Node.js": 0.5, "Celery group": 1.2, "Celery chord": 1.2}
"""For the large number: the CPU time, as a multiple of that with Redis."""
PYTHON_MS_MAX: Final = 50


def measure(program: subprocess.Popen[str], others: Sequence[int], jobs: int) -> float:
    """The CPU time in ms of one round, of the program and of the other process trees.

    A program reads a number of jobs, does its work for these, and prints the seconds of CPU time that it has used.
    """
    pids = [pid for other in others for pid in servers.tree_of(other)]
    start_s = servers.exact_cpu_s(pids)
    print(jobs, file=program.stdin, flush=True)
    line = program.stdout.readline() if program.stdout else ""
    others_s = servers.exact_cpu_s(pids) - start_s
    try:
        return 1000 * (float(line) + others_s)
    except ValueError:
        raise WrongAnswer(f"{program.args!r} has printed {line!r}") from None


@contextmanager
def _server(system: str) -> Iterator[Server]:
    peer = Cqueue() if system == "cqueue" else RedisList()
    with (
        tempfile.TemporaryDirectory() as folder,
        servers.running(peer.start(Stage(1, MEMORY), Path(folder))) as [server],
    ):
        yield server


def _start(stack: ExitStack, work: str, system: str) -> tuple[subprocess.Popen[str], list[int]]:
    """Start the processes for one kind of work. Returns its program, and the ids of its server and its worker."""
    server = stack.enter_context(_server(system))
    port, pids, jobs = server.address[1], [server.pid], max(SIZES[work])
    url = f"{system.lower()}://127.0.0.1:{port}"
    variables = os.environ | {"PYTHONPATH": str(ROOT), "CELERY_BENCH_URL": url}

    def run(*command: object, **streams: Any) -> subprocess.Popen[str]:
        process = subprocess.Popen(list(map(str, command)), env=variables, cwd=HERE, text=True, **streams)
        stack.enter_context(process)
        stack.callback(process.terminate)
        return process

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    if work == "Python":
        return run(sys.executable, "with_cqueue.py", f"127.0.0.1:{port}", jobs, **pipes), pids
    if work == "Node.js":
        return run("node", "with_node.mjs", port, jobs, system, **pipes), pids
    command = ["celery", "-A", "with_celery", "worker", "--concurrency", 2, "--without-mingle", "--without-gossip"]
    worker = run(CELERY_PYTHON, "-m", *command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    return run(CELERY_PYTHON, "with_celery.py", work.removeprefix("Celery "), **pipes), [*pids, worker.pid]


def compare(work: str, rounds: int) -> list[Figure]:
    """Let the systems take turns at one kind of work, after a first round that does not count."""
    systems = ["cqueue", "Redis"] if work in GOALS else ["cqueue"]
    figures = []
    with ExitStack() as stack:
        started = {name: _start(stack, work, name) for name in systems}
        for each in started.values():
            measure(*each, min(SIZES[work]))
        for jobs in SIZES[work]:
            turns = [{name: measure(*each, jobs) for name, each in started.items()} for _ in range(rounds)]
            figures += _figures_of(work, jobs, turns)
    return figures


def _figures_of(work: str, jobs: int, turns: list[dict[str, float]]) -> list[Figure]:
    label, is_large = f"{work}, {jobs:,} jobs", jobs == SIZES[work][-1]
    figures = [Figure(f"{label}: {name}", median(turn[name] for turn in turns), "ms") for name in turns[0]]
    if work in GOALS:
        what, ratio = f"{label}: ratio to Redis", median(turn["cqueue"] / turn["Redis"] for turn in turns)
        figures.append(scale.at_most(what, ratio, "", GOALS[work]) if is_large else Figure(what, ratio))
    elif is_large:
        figures[0] = scale.at_most(figures[0].what, figures[0].measured, "ms", PYTHON_MS_MAX)
    return figures


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="How often to measure each.")
@click.option("--only", multiple=True, type=click.Choice(list(SIZES)), help="Measure only this kind of work.")
@scale.options
def main(*, rounds: int, only: tuple[str, ...], file: Path, check: bool) -> None:
    """Measure reading results in Python and beside BullMQ, and Celery's groups and chords beside Redis."""

    def figures() -> list[Figure]:
        return [each for work in only or SIZES for each in compare(work, rounds)]

    scale.conclude("results", f"CPU time of all processes, medians of {rounds} rounds.", figures, file, check=check)


if __name__ == "__main__":
    guard()
    main()
