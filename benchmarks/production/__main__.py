"""`python -m benchmarks.production`: typed tasks beside Celery on RabbitMQ's quorum queues, as both run in a cloud.

Each has three synced nodes with slow disks and links, and TLS for its clients. cqueue's clients have a token for some
queues. In each round, a lone caller adds tasks, then many threads do, and then one worker runs them all. The two take
turns, and their clients use a follower. benchmarks/peers/install.sh installs Celery and RabbitMQ.
"""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from importlib.metadata import version
from itertools import cycle, islice
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple
from urllib.request import urlopen

import click

from benchmarks.cluster.slow_disks import ROUND_TRIP_MS, SYNC_MS, delayed_nodes, delayed_rabbitmq
from benchmarks.harness import servers
from benchmarks.harness.delays import Delays
from benchmarks.harness.load import Address
from benchmarks.peers.peer import INSTALLED
from benchmarks.peers.rabbitmq import RabbitMQ
from benchmarks.production import programs
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from benchmarks.task_queues.__main__ import LIBRARIES, WORK_S_MAX
from cqueue import Client
from cqueue.server.web.auth import api_tokens

THREADS: Final = 32
LONE_SHARE: Final = 20
"""The lone caller adds one of this many tasks."""
ARGUMENT: Final = [{"id": 1000 + n, "sku": f"SKU-{n:06}", "price": 19.5, "labels": ["new", "sale"]} for n in range(30)]
"""About 2 kB of JSON."""
_ENQUEUE, _ADDED, _RUN = "a lone enqueue, ms", f"added a second by {THREADS} threads", "run a second by one worker"


class System(NamedTuple):
    """How to call the 60 tasks and `programs.timed`, and the command of a worker."""

    tasks: list[programs.Add]
    timed: Callable[[int, float], object]
    worker: list[str]


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=10_000, show_default=True, type=click.IntRange(LONE_SHARE), help="Tasks in a round.")
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1), help="How often to measure each.")
@click.option("--alone", is_flag=True, help="Measure cqueue without Celery.")
@scale.data_dir_option
@scale.options
def main(*, jobs: int, rounds: int, alone: bool, directory: Path, file: Path, check: bool) -> None:
    """Add and run tasks of 60 types with arguments of 2 kB, retries with a backoff, a time limit and a tag."""

    def measure() -> list[Figure]:
        with started(directory, alone=alone) as systems:
            return _figures([{name: _round(each, jobs) for name, each in systems.items()} for _ in range(rounds)])

    about = f"{rounds} rounds of {jobs:,} tasks, with syncs of {SYNC_MS} ms and round trips of {ROUND_TRIP_MS} ms."
    scale.conclude("production", about, measure, file, check=check)


@contextmanager
def started(directory: Path, *, alone: bool) -> Iterator[dict[str, System]]:
    """Run the servers of cqueue and, unless `alone`, of Celery. Yields the systems by their names."""
    starts = {"cqueue": _start_cqueue}
    if not alone:
        os.environ["PATH"] = f"{INSTALLED / 'bin'}:{os.environ['PATH']}"
        sys.path.append(str(LIBRARIES))
        if not (RabbitMQ().is_there() and LIBRARIES.exists()):
            raise click.ClickException(
                "RabbitMQ or Celery is missing: run benchmarks/peers/install.sh, or pass --alone"
            )
        starts[f"Celery {version('celery')} on RabbitMQ {RabbitMQ().version()}"] = _start_celery
    with ExitStack() as stack:
        delays = Delays(Path(stack.enter_context(TemporaryDirectory(dir=directory))), SYNC_MS, ROUND_TRIP_MS)
        place = delays.directory
        subprocess.run([sys.executable, "-m", "cqueue", "tls", "dev-ca", place], check=True, capture_output=True)
        os.environ.update(CQUEUE_CA=str(place / "ca.pem"), PRODUCTION_RUNS=str(place / "runs"))
        yield {name: start(delays, stack) for name, start in starts.items()}


def _start_cqueue(delays: Delays, stack: ExitStack) -> System:
    place, tokens = delays.directory, {}
    for name, roles, queues in (
        ("shop", ["producer", "consumer"], [f"{programs.QUEUE}*"]),
        ("admin", ["admin"], ["*"]),
    ):
        tokens[name], body = api_tokens.new(name, roles, queues, None)
        api_tokens.append(place / "tokens.toml", body)
    context = ssl.create_default_context(cafile=place / "ca.pem")

    def is_ready(address: Address) -> bool:
        with urlopen(f"https://127.0.0.1:{address[1]}/readyz", timeout=5, context=context):
            return True

    more = f"--tokens={place}/tokens.toml", f"--tls-cert={place}/localhost.pem", f"--tls-key={place}/localhost.key"
    nodes = delayed_nodes(delays, stack, more=more, is_ready=is_ready)
    urls = {node.raft_addr: f"https://127.0.0.1:{node.address[1]}" for node in nodes}
    with Client(*urls.values(), token=tokens["admin"], ca_file=str(place / "ca.pem")) as client:
        leader = urls.get(client.cluster().leader or "")
    os.environ["CQUEUE_NODE"] = ",".join(sorted(urls.values(), key=lambda url: url == leader))
    os.environ["CQUEUE_TOKEN"] = tokens["shop"]
    return System(
        programs.cqueue_tasks,
        programs.timed_task.enqueue,
        [sys.executable, "-m", "cqueue", "worker", f"{programs.__name__}:app"],
    )


def _start_celery(delays: Delays, stack: ExitStack) -> System:
    rabbit, ports = RabbitMQ(), [servers.free_port() for _ in range(3)]
    files = {"cacertfile": "ca.pem", "certfile": "localhost.pem", "keyfile": "localhost.key"}
    tls = "".join(f"ssl_options.{option} = {delays.directory / name}\n" for option, name in files.items())
    rabbit.more_settings = tuple(f"listeners.ssl.1 = 127.0.0.1:{port}\n{tls}" for port in ports)
    delayed_rabbitmq(delays, stack, rabbit)
    os.environ["PRODUCTION_BROKER"] = f"amqp://127.0.0.1:{ports[0]}"
    worker = ["env", f"PYTHONPATH={LIBRARIES}", sys.executable, "-m", programs.__name__]
    return System(programs.celery_tasks(), programs.celery_app().tasks["timed"].delay, worker)


def _round(system: System, jobs: int) -> dict[str, float]:
    tasks, runs = list(islice(cycle(system.tasks), jobs)), Path(os.environ["PRODUCTION_RUNS"])
    alone, together = tasks[: jobs // LONE_SHARE], tasks[jobs // LONE_SHARE :]
    runs.write_bytes(b"")
    figures = {_ENQUEUE: median(map(_add_ms, alone))}
    begun_s = time.perf_counter()
    with ThreadPoolExecutor(THREADS) as threads:
        figures[_ADDED] = len(list(threads.map(_add_ms, together))) / (time.perf_counter() - begun_s)
    with subprocess.Popen(system.worker, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as worker:
        try:
            first_s = _when_run(runs, 1)
            return figures | {_RUN: jobs / (_when_run(runs, jobs) - first_s)}
        finally:
            worker.terminate()


def _add_ms(add: programs.Add) -> float:
    begun_s = time.perf_counter()
    add(ARGUMENT)
    return (time.perf_counter() - begun_s) * 1000


def _when_run(runs: Path, count: int) -> float:
    until_s = time.perf_counter() + WORK_S_MAX
    while runs.stat().st_size < count:
        if time.perf_counter() > until_s:
            raise click.ClickException(f"a worker has not run its tasks within {WORK_S_MAX} seconds")
        time.sleep(0.005)
    return time.perf_counter()


def _figures(rounds: list[dict[str, dict[str, float]]]) -> list[Figure]:
    figures = []
    for name, columns in rounds[0].items():
        figures += [Figure(f"{name}: {what}", median(each[name][what] for each in rounds)) for what in columns]
        for what, bound, bar in ((_ENQUEUE, scale.at_most, 1), (_RUN, scale.at_least, 5)) if name != "cqueue" else ():
            ratio = median(each["cqueue"][what] / each[name][what] for each in rounds)
            figures.append(bound(f"{what}: cqueue / Celery", ratio, "", bar))
    return figures


if __name__ == "__main__":
    main()
