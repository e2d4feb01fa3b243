"""`python -m benchmarks.features.fan_out`: the CPU time of a gather of empty children, with and without a bound.

One node in memory and one worker with default settings run each way in turn. The time is that of all their processes
and of the caller, from the enqueue of the parent to its result. Waves are what version 1.7 offers instead of `at_once`:
one gather for each 50 children.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

import click

from benchmarks.harness import servers
from benchmarks.harness.load import rendered
from cqueue import Client

UNBOUNDED: Final = "no bound"
BOUNDED: Final = "at_once="
"""The number follows."""
WAVES: Final = "waves of 50"
RESULT_S_MAX: Final = 600
PROGRAM: Final = f"""
from cqueue import App, context

app = App()

@app.task(name="child")
def child(number: int) -> int:
    return number

@app.task(name="parent")
def parent(way: str, count: int) -> int:
    calls = [child.call(number) for number in range(count)]
    if way == "{WAVES}":
        return sum(sum(context().gather(f"wave {{at}}", calls[at : at + 50])) for at in range(0, count, 50))
    if way.startswith("{BOUNDED}"):
        return sum(context().gather("all", calls, at_once=int(way.removeprefix("{BOUNDED}"))))
    return sum(context().gather("all", calls))
"""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--beside", metavar="PYTHON", help="The interpreter of an environment with version 1.7.")
@click.option(
    "--children", "counts", default=(1_000, 10_000), show_default=True, multiple=True, type=click.IntRange(1, 10_000)
)
@click.option("--at-once", "bounds", default=(50,), show_default=True, multiple=True, type=click.IntRange(1, 10_000))
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1, 100), help="Of each way.")
def main(*, beside: str | None, counts: tuple[int, ...], bounds: tuple[int, ...], rounds: int) -> None:
    """Print the median CPU time of each way, and its median ratio to the same version's gather without a bound."""
    versions = {"this version": (sys.executable, [f"{BOUNDED}{bound}" for bound in bounds], ["--data-dir", ":memory:"])}
    if beside is not None:
        versions["the other"] = (beside, [WAVES], [])  # Version 1.7 is in memory by default.
    for version, (python, ways, in_memory) in versions.items():
        with _started(python, in_memory) as started:
            _cpu_s(started, UNBOUNDED, 100)
            for count, way in product(counts, ways):
                pairs = [(_cpu_s(started, UNBOUNDED, count), _cpu_s(started, way, count)) for _ in range(rounds)]
                free_s, bound_s = map(median, zip(*pairs, strict=True))
                ratio = median(bound / free for free, bound in pairs)
                figures = f"{UNBOUNDED} {free_s:.2f} s, {way} {bound_s:.2f} s, {ratio:.2f} times"
                click.echo(f"{version}, {count:,} children: {figures}")


@contextmanager
def _started(python: str, in_memory: list[str]) -> Iterator[list[servers.Server]]:
    """A node and a worker of the version that this interpreter has. in_memory: the node's options for no disk."""
    with TemporaryDirectory() as folder:
        Path(folder, "fan_out_tasks.py").write_text(PROGRAM, encoding="utf-8")
        # With `-P`, the other version does not import cqueue from the current folder.
        cqueue = [python, "-P", "-m", "cqueue"]
        port = servers.free_port()
        serve = [*cqueue, "serve", "--port", str(port), *in_memory, "--log-level", "warning"]
        node = servers.Server(serve, port, servers.answers(rendered("GET", "/readyz")))
        with servers.running([node]):
            environ = {"CQUEUE_NODE": f"127.0.0.1:{port}", "PYTHONPATH": folder}
            work = [*cqueue, "worker", "fan_out_tasks:app", "--log-level", "warning"]
            with servers.running([servers.Server(work, 0, lambda _: True, environ=environ)]) as [worker]:
                yield [node, worker]


def _cpu_s(started: list[servers.Server], way: str, count: int) -> float:
    """Run one parent, and return the CPU time that all processes have used for it."""
    host, port = started[0].address
    with Client(f"{host}:{port}") as client:
        before_s = _used_s(started)
        job = client.enqueue({"way": way, "count": count}, type="parent")
        total = client.result(job, timeout_s=RESULT_S_MAX)
        used_s = _used_s(started) - before_s
    if total != sum(range(count)):
        raise click.ClickException(f"the parent has returned the wrong sum {total}")
    return used_s


def _used_s(started: list[servers.Server]) -> float:
    return time.process_time() + sum(servers.tree_cpu_s(server.pid) for server in started)


if __name__ == "__main__":
    main()
