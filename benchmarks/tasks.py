"""`python -m benchmarks.tasks`: the rate of a worker with typed tasks, relative to one with plain handlers.

Both run the same trivial jobs with default settings, in alternating slices. A ratio compares such a pair of slices, so
that it depends little on what else the machine does.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from decimal import Decimal
from statistics import median
from typing import Any, Final

import click

from benchmarks import servers
from cqueue import App, Worker
from cqueue.tasks.task import Call

RATIO_MIN: Final = 0.8
REQUEST_JOBS: Final = 5_000


@dataclass
class Order:
    """An argument that has to be converted."""

    id: int
    total: Decimal


def add(left: int, right: int) -> int:
    """A task with plain arguments."""
    return left + right


def bill(order: Order) -> int:
    """A task with a dataclass."""
    return order.id


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=100_000, show_default=True, type=click.IntRange(1), help="Of each slice.")
@click.option("--pairs", default=7, show_default=True, type=click.IntRange(1, 100), help="Pairs of slices.")
@click.option("--check", is_flag=True, help="Exit with 1 if the bar was missed.")
def main(*, jobs: int, pairs: int, check: bool) -> None:
    """Compare typed tasks with plain handlers: about three minutes."""
    with servers.running(servers.start_nodes(1, None)) as [node]:
        address = f"{node.address[0]}:{node.address[1]}"
        app, plain = App(address), Worker(address)
        plain.job("add")(lambda job, _context: job.payload["left"] + job.payload["right"])
        plain.job("bill")(lambda job, _context: job.payload["order"]["id"])
        calls = {"two numbers": app.task(add).call(1, 2), "a dataclass": app.task(bill).call(Order(1, Decimal("9.90")))}
        ratios = []
        for name, call in calls.items():
            rates = [[_rate(worker, call, jobs) for worker in (plain, app.worker())] for _ in range(pairs)]
            ratios.append(median(typed / handled for handled, typed in rates))
            handled, typed = map(median, zip(*rates, strict=True))
            click.echo(
                f"{name}: jobs/s: {handled:6,.0f} with handlers, {typed:6,.0f} with tasks, ratio {ratios[-1]:.2f}"
            )
    if check and min(ratios) < RATIO_MIN:
        raise SystemExit(1)


def _rate(worker: Worker, call: Call[Any], jobs: int) -> float:
    """Add so many jobs, and return how many of them the worker runs in a second."""
    app = call.task.app
    for start in range(0, jobs, REQUEST_JOBS):
        app.enqueue_many([call] * min(REQUEST_JOBS, jobs - start))
    begun_s = time.perf_counter()
    worker.run(until_empty=True)
    seconds = time.perf_counter() - begun_s
    concluded = app.client.purge_where(status="CONCLUDED").matched
    if concluded != jobs:
        raise click.ClickException(f"{concluded:,} of {jobs:,} jobs were concluded")
    return jobs / seconds


if __name__ == "__main__":
    main()
