"""`python -m benchmarks.node.deep`: what it costs a whole node that many jobs wait.

Nodes stand beside each other, one with a thousand waiting jobs and so on to a million, and are loaded in turn. What
counts is the CPU time of a job's lifecycle, and how much memory a waiting job takes with all there is of it, the log
included. `benchmarks.node.memory` measures the state machine alone.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Final

import click

from benchmarks.harness import load, servers, workload
from benchmarks.harness.load import Connection, expect, rendered
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure

DEPTH_RATIO_MAX: Final = 1.15
TURNS_RATIO_MAX: Final = 1.5
JOB_BYTES_MAX: Final = 600.0
FEW: Final = 1_000
REPETITIONS: Final = 9
BATCH: Final = len(workload.PAYLOADS)
TAKEN: Final = 100
_TURNS: Final[dict[str, Callable[[int, int], int]]] = {
    "10 fairness keys": lambda job, _jobs: job % 10,
    "10,000 fairness keys that came side by side": lambda job, _jobs: job % 10_000,
    "10,000 fairness keys that came one after the other": lambda job, jobs: job * 10_000 // jobs,
}
"""Which key the n-th of so many jobs has."""
_FILL: Final = rendered(
    "PUT", "/jobs/enqueue", b"[%b]" % b",".join([b'{"payload":%b}' % each for each in workload.PAYLOADS])
)


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=1_000_000, show_default=True, type=click.IntRange(10_000, 5_000_000), help="How many.")
@click.option("--slice-s", default=0.5, hidden=True, type=click.FloatRange(0.01, 60))
@scale.options
def main(*, jobs: int, slice_s: float, file: Path, check: bool) -> None:
    """Load nodes with many waiting jobs and with few in turn: about a minute."""
    about = f"Single nodes in memory with up to {jobs:,} waiting jobs of 100 bytes, loaded by {BATCH:,} in turn."
    scale.conclude("deep", about, lambda: _depth(jobs, slice_s) + _turns(jobs, slice_s), file, check=check)


def _depth(jobs: int, slice_s: float) -> list[Figure]:
    depths = [FEW]
    while depths[-1] < jobs:
        depths.append(min(10 * depths[-1], jobs))
    with servers.running([node for _ in depths for node in servers.start_nodes(1, None)]) as nodes:
        empty_mb, _ = servers.whole_memory_of(nodes[-1])
        for depth, node in zip(depths, nodes, strict=True):
            with Connection(node.address) as connection:
                for _ in range(0, depth, BATCH):
                    expect(connection.exchange(_FILL), b"201")
        full_mb, _ = servers.whole_memory_of(nodes[-1])
        costs_us: list[list[float]] = [[] for _ in nodes]
        for _ in range(REPETITIONS):
            for node, own_us in zip(nodes, costs_us, strict=True):
                own_us.append(_job_us(node, slice_s, workload.lifecycle(BATCH)))
    job_bytes = (full_mb - empty_mb) * 1e6 / jobs
    ratio = median(many / few for few, many in zip(costs_us[0], costs_us[-1], strict=True))
    return [
        scale.at_most("memory of a whole node for a waiting job, log included", job_bytes, "bytes", JOB_BYTES_MAX),
        *(
            Figure(f"CPU time of a node for a lifecycle among {depth:,}", median(own_us), "µs", at=depth)
            for depth, own_us in zip(depths, costs_us, strict=True)
        ),
        scale.at_most(f"the same among all / among {FEW:,}, median of pairs", ratio, "", DEPTH_RATIO_MAX),
    ]


def _turns(jobs: int, slice_s: float) -> list[Figure]:
    """What it costs to take jobs whose fairness keys take turns, beside jobs that have none."""
    figures = []
    for keys, key_of in _TURNS.items():
        with servers.running([node for _ in range(2) for node in servers.start_nodes(1, None)]) as (fair, plain):
            with Connection(fair.address) as connection, Connection(plain.address) as other:
                for start in range(0, jobs, BATCH):
                    expect(connection.exchange(_fill_of(key_of, start, jobs)), b"201")
                    expect(other.exchange(_FILL), b"201")
            # Each slice has its share of the jobs: a fast one must leave some for the next.
            take = workload.take(TAKEN, jobs // (REPETITIONS * TAKEN))
            ratios = [_job_us(fair, slice_s / 2, take) / _job_us(plain, slice_s / 2, take) for _ in range(REPETITIONS)]
        what = f"CPU time of a node to hand out {TAKEN} by turns of {keys} / without keys"
        figures.append(scale.at_most(f"{what}, median of pairs", median(ratios), "", TURNS_RATIO_MAX))
    return figures


def _fill_of(key_of: Callable[[int, int], int], start: int, jobs: int) -> bytes:
    """A batch of which the first is the `start`-th of all."""
    each = enumerate(workload.PAYLOADS, start)
    news = [b'{"payload":%b,"fairness_key":"%d"}' % (payload, key_of(job, jobs)) for job, payload in each]
    return rendered("PUT", "/jobs/enqueue", b"[%b]" % b",".join(news))


def _job_us(node: servers.Server, slice_s: float, scripts: load.Scripts) -> float:
    """CPU time of a node for each job of one client's; it is booked in ticks, and less than one counts as one."""
    before = servers.cpu_of([node])
    found = load.run([node.address], 1, slice_s, scripts)
    return max((servers.cpu_of([node]) - before).sum_s, servers.TICK_S) * 1e6 / found.jobs


if __name__ == "__main__":
    main()
