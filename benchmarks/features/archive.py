"""`python -m benchmarks.features.archive`: what a backup folder costs, and what it saves when all disks are lost.

Jobs pass through three nodes in rounds with and without the archiver. Then the nodes and the archiver are killed while
a caller enqueues, and the folder is restored and exported.
"""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

from benchmarks.harness import servers
from benchmarks.harness.load import WrongAnswer
from benchmarks.harness.servers import NotServed, Server
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue import Client

CQUEUE: Final = (sys.executable, "-m", "cqueue")
BATCH: Final = 100
TURNS: Final = ("without", "with", "with", "without")
"""In this order, a steady change of the machine's speed cancels out."""
IDLE_CORES: Final = 0.2
_LOOK_S: Final = 0.5
_LOOKS_MAX: Final = 120


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=50_000, show_default=True, type=click.IntRange(BATCH), help="Jobs in each round.")
@click.option("--repetitions", default=5, show_default=True, type=click.IntRange(1), help="Each has four rounds.")
@click.option("--late-s", default=4.0, hidden=True, type=click.FloatRange(0.01, 60))
@scale.data_dir_option
@scale.options
def main(*, jobs: int, repetitions: int, late_s: float, directory: Path, file: Path, check: bool) -> None:
    """Load three nodes with and without an archiver, kill them all, and restore the folder: about three minutes."""
    turns = TURNS * repetitions
    batches = jobs // BATCH
    about = f"{len(turns)} rounds of {batches:,} batches of {BATCH} jobs on three nodes with --fsync always."
    scale.conclude("archive", about, lambda: _measure(turns, batches, late_s, directory), file, check=check)


def _measure(turns: tuple[str, ...], batches: int, late_s: float, directory: Path) -> list[Figure]:
    with TemporaryDirectory(dir=directory) as name:
        home = Path(name)
        folder = home / "folder"
        with ExitStack() as stack:
            nodes = stack.enter_context(servers.running(servers.start_nodes(3, home)))
            addresses = ["{}:{}".format(*node.address) for node in nodes]
            client = stack.enter_context(Client(*addresses))
            archiver = stack.enter_context(
                subprocess.Popen([*CQUEUE, "backup", "--follow", folder, "--node", ",".join(addresses)])
            )
            stack.callback(archiver.kill)
            _wait_for_a_segment(folder, archiver)
            costs = _costs(turns, batches, client, nodes, archiver)
            archiver.send_signal(signal.SIGCONT)
            _wait_until_archived(folder, client.index)
            acknowledged_s = _enqueue_late_jobs(client, late_s)
            archiver.kill()
            killed_s = time.monotonic()
            for node in nodes:
                node.kill()
        saved = len(_timed("inspect", folder, "--at", "end", "--queue", "late")[0].splitlines())
        return [
            *costs,
            Figure("oldest lost job", killed_s - min(acknowledged_s[saved:], default=killed_s), "s"),
            Figure("size of the folder", sum(path.stat().st_size for path in folder.iterdir()) / 1e6, "MB"),
            Figure("restore", _timed("restore", folder, "--data-dir", home / "restored")[1], "s"),
            Figure("export", _export_s(folder, len(turns) * batches * BATCH), "s"),
        ]


def _wait_for_a_segment(folder: Path, archiver: subprocess.Popen[bytes]) -> None:
    while not any(folder.glob("*.open")):
        if archiver.poll() is not None:
            raise NotServed("the archiver has ended")
        time.sleep(0.1)


def _wait_until_archived(folder: Path, index: int) -> None:
    """The last round runs without the archiver, which must not be killed before it has read that round."""
    for _ in range(_LOOKS_MAX):
        last_indexes = re.findall(rb"index \d+ to (\d+)", _timed("inspect", folder)[0])
        if last_indexes and int(last_indexes[-1]) >= index:
            return
        time.sleep(_LOOK_S)
    raise NotServed(f"the archiver has not reached index {index}")


def _costs(
    turns: tuple[str, ...], batches: int, client: Client, nodes: list[Server], archiver: subprocess.Popen[bytes]
) -> list[Figure]:
    """The rates, and the CPU time of the nodes. The archiver is suspended in the rounds without it."""
    taken_s = dict.fromkeys(turns, 0.0)
    cpu_s = dict.fromkeys(turns, 0.0)
    for turn in turns:
        archiver.send_signal(signal.SIGCONT if turn == "with" else signal.SIGSTOP)
        _wait_until_idle([archiver.pid, *(node.pid for node in nodes)])
        before = servers.cpu_of(nodes)
        taken_s[turn] += _work_s(client, batches)
        cpu_s[turn] += (servers.cpu_of(nodes) - before).sum_s
    jobs = {turn: rounds * batches * BATCH for turn, rounds in Counter(turns).items()}
    return [
        *(Figure(f"rate {turn} the archiver", jobs[turn] / taken_s[turn], "jobs/s") for turn in jobs),
        *(Figure(f"CPU time of the nodes {turn} the archiver", cpu_s[turn], "s") for turn in jobs),
    ]


def _wait_until_idle(pids: list[int]) -> None:
    """Otherwise a round would also pay for the archiving of earlier rounds. Waits for a minute at most."""
    for _ in range(_LOOKS_MAX):
        before_s = sum(map(servers.tree_cpu_s, pids))
        time.sleep(_LOOK_S)
        if sum(map(servers.tree_cpu_s, pids)) - before_s < IDLE_CORES * _LOOK_S:
            return


def _work_s(client: Client, batches: int) -> float:
    """Enqueue, dequeue and conclude jobs, each with its id as the result. Returns the seconds that this took."""
    begun_s = time.monotonic()
    for _ in range(batches):
        client.enqueue_many([{"payload": "x" * 120}] * BATCH)
        leased = client.dequeue_many(BATCH)
        client.conclude_many([{"id": job.id, "lease_token": job.lease_token, "result": job.id} for job in leased])
    return time.monotonic() - begun_s


def _enqueue_late_jobs(client: Client, seconds: float) -> list[float]:
    """Enqueue one job after the other for so long. Returns when each was acknowledged."""
    until_s = time.monotonic() + seconds
    acknowledged_s = []
    while time.monotonic() < until_s:
        client.enqueue("late", queue="late")
        acknowledged_s.append(time.monotonic())
    return acknowledged_s


def _export_s(folder: Path, jobs: int) -> float:
    """How long the export of the finished jobs takes."""
    export, export_s = _timed("inspect", folder, "--finished")
    exported = sorted((job["id"], job["result"]) for job in map(json.loads, export.splitlines()))
    if exported != [(job_id, job_id) for job_id in range(1, jobs + 1)]:
        raise WrongAnswer(f"the export has {len(exported):,} jobs, and not each of the {jobs:,} jobs once")
    return export_s


def _timed(*arguments: str | Path) -> tuple[bytes, float]:
    """The output of a command of cqueue, and the seconds that the command took."""
    begun_s = time.monotonic()
    return subprocess.check_output([*CQUEUE, *arguments]), time.monotonic() - begun_s


if __name__ == "__main__":
    main()
