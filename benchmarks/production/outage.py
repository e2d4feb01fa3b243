"""`python -m benchmarks.production.outage`: how long mails wait while the service behind many webhooks hangs.

cqueue and Celery on Redis each have one server, one queue, and one worker with 8 slots and default settings. All
webhooks are enqueued at the start. Three mails a second follow for as long as the service hangs.
benchmarks/peers/install.sh installs Celery and Redis.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

import click

from benchmarks.harness import servers
from benchmarks.peers.peer import INSTALLED, MEMORY, Stage
from benchmarks.peers.redis import RedisList
from benchmarks.production import webhooks
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from benchmarks.task_queues.__main__ import LIBRARIES

MAILS_PER_S: Final = 3
WAIT_S_MAX: Final = 600
TIMEOUTS_MAX: Final = 2
"""The p99 wait of cqueue's mails must not be above this many timeouts."""
_P99: Final = "a mail's wait, p99"


class System(NamedTuple):
    """How to call the two tasks, and the command of a worker."""

    webhook: Callable[[float], object]
    mail: Callable[[float], object]
    worker: list[str]


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=3_000, show_default=True, type=click.IntRange(1), help="How many webhooks wait.")
@click.option("--timeout-s", default=2.0, show_default=True, type=click.FloatRange(0), help="Of a webhook.")
@click.option("--outage-s", default=60, show_default=True, type=click.IntRange(1), help="How long the service hangs.")
@click.option("--alone", is_flag=True, help="Measure cqueue without Celery.")
@scale.options
def main(*, jobs: int, timeout_s: float, outage_s: int, alone: bool, file: Path, check: bool) -> None:
    """Measure the waits of mails during an outage, and how soon the webhooks drain afterwards."""

    def measure() -> list[Figure]:
        starts = {"cqueue": _start_cqueue} | ({} if alone else {_celery_name(): _start_celery})
        found = {}
        for name, start in starts.items():
            with TemporaryDirectory() as folder, ExitStack() as stack:
                os.environ["OUTAGE_FOLDER"] = folder
                found[name] = _run(start(Path(folder), stack), Path(folder), jobs, timeout_s, outage_s)
        figures = [
            Figure(f"{name}: {what}", value, "s") for name, each in found.items() for what, value in each.items()
        ]
        return [
            *figures,
            scale.at_most(f"{_P99}: cqueue / timeout", found["cqueue"][_P99] / timeout_s, "", TIMEOUTS_MAX),
        ]

    about = f"{jobs:,} webhooks with a timeout of {timeout_s:g} s, whose service hangs for {outage_s} s."
    scale.conclude("outage", about, measure, file, check=check)


def _celery_name() -> str:
    os.environ["PATH"] = f"{INSTALLED / 'bin'}:{os.environ['PATH']}"
    sys.path.append(str(LIBRARIES))
    if not (RedisList().is_there() and LIBRARIES.exists()):
        raise click.ClickException("Redis or Celery is missing: run benchmarks/peers/install.sh, or pass --alone")
    return f"Celery {version('celery')} on Redis {RedisList().version()}"


def _start_cqueue(_folder: Path, stack: ExitStack) -> System:
    [node] = stack.enter_context(servers.running(servers.start_nodes(1, None)))
    os.environ["CQUEUE_NODE"] = f"http://127.0.0.1:{node.address[1]}"
    worker = [sys.executable, "-m", "cqueue", "worker", f"{webhooks.__name__}:app"]
    return System(webhooks.cqueue_webhook.enqueue, webhooks.cqueue_mail.enqueue, worker)


def _start_celery(folder: Path, stack: ExitStack) -> System:
    [redis] = stack.enter_context(servers.running(RedisList().start(Stage(1, MEMORY), folder)))
    os.environ["OUTAGE_BROKER"] = f"redis://127.0.0.1:{redis.address[1]}"
    tasks = webhooks.celery_app().tasks
    worker = ["env", f"PYTHONPATH={LIBRARIES}", sys.executable, "-m", webhooks.__name__]
    return System(tasks["webhook"].delay, tasks["mail"].delay, worker)


def _run(system: System, folder: Path, jobs: int, timeout_s: float, outage_s: int) -> dict[str, float]:
    system.mail(time.monotonic())  # shows when the worker has started
    for _ in range(jobs):
        system.webhook(timeout_s)
    with subprocess.Popen(system.worker, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as worker:
        try:
            _await_values(folder / "mails", 1)
            zero_s, mails = time.monotonic(), outage_s * MAILS_PER_S
            for number in range(1, mails + 1):
                time.sleep(max(zero_s + number / MAILS_PER_S - time.monotonic(), 0))
                system.mail(time.monotonic())
            (folder / "recovered").touch()
            recovered_s = time.monotonic()
            drained_s = max(_await_values(folder / "webhooks", jobs)) - recovered_s
            waits_s = sorted(_await_values(folder / "mails", 1 + mails)[1:])
        finally:
            worker.terminate()
    return {"a mail's wait, median": median(waits_s), _P99: waits_s[mails * 99 // 100], "webhooks drain in": drained_s}


def _await_values(file: Path, count: int) -> list[float]:
    """The numbers that the tasks have written to a file, once there are `count` of them."""
    file.touch()
    until_s = time.monotonic() + WAIT_S_MAX
    while file.read_bytes().count(b"\n") < count:
        if time.monotonic() > until_s:
            raise click.ClickException(f"the worker has not run its {file.name} within {WAIT_S_MAX} seconds")
        time.sleep(0.1)
    return [float(line) for line in file.read_bytes().split()]


if __name__ == "__main__":
    main()
