"""`python -m benchmarks.node.memory`: the memory of a waiting job, by the options that the job has.

Each kind of job fills a state machine in a new process. The figure is the growth of the resident memory, divided by the
number of jobs. It does not include the log; `benchmarks.node.deep` measures a whole node.
"""

from __future__ import annotations

import gc
import multiprocessing
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

import click
import msgspec

from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue.core.state_machine import StateMachine
from cqueue.core.types import log_entry
from cqueue.core.types.feature_level import LEVEL
from cqueue.core.types.jobs import DependsOn, GroupKeys, Unique
from cqueue.core.types.operations import Enqueue, NewJob, Options
from cqueue.core.types.results import Enqueued

BATCH: Final = 500
OWN_TYPE: Final = "a type of its own"
KINDS: Final[dict[str, Callable[[int], Options | None]]] = {
    "nothing else": lambda _: None,
    "a cost of its own": lambda n: Options(cost=1_000 + n),
    OWN_TYPE: lambda _: None,
    "a delay": lambda n: Options(delay_ms=3_600_000 + n),
    "a job that it depends on": lambda n: Options(depends_on=DependsOn((0,))) if n % BATCH else None,
    "a unique key": lambda n: Options(unique=Unique(f"order-{n:08}")),
    "a shared tag": lambda _: Options(tags={"shop": "north"}),
    "a tag of its own": lambda n: Options(tags={"order": f"{n:08}"}),
    "16 tags of its own": lambda n: Options(tags={f"t{k}": f"{n:08}.{k}" for k in range(16)}),
    "a shared fairness key": lambda n: Options(group_keys=GroupKeys(f"customer-{n % 20}")),
    "a fairness key of its own": lambda n: Options(group_keys=GroupKeys(f"customer-{n:08}")),
    "a limit key of its own": lambda n: Options(group_keys=GroupKeys(limit=f"host-{n:08}")),
    "both keys of its own": lambda n: Options(group_keys=GroupKeys(f"customer-{n:08}", f"host-{n:08}")),
}
"""{kind: the options of its n-th job}."""
_PAYLOAD: Final = b'"' + b"x" * 98 + b'"'
_START_MS: Final = 1_700_000_000_000


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=100_000, show_default=True, type=click.IntRange(1_000, 1_000_000), help="Of each kind.")
@scale.options
def main(*, jobs: int, file: Path, check: bool) -> None:
    """Measure the memory of waiting jobs with each kind of option."""
    about = f"The state machine alone with {jobs:,} waiting jobs of 100 bytes of each kind, by its resident memory."
    scale.conclude("memory", about, lambda: _measure(jobs), file, check=check)


def _measure(jobs: int) -> list[Figure]:
    figures = []
    for kind in KINDS:
        # A process keeps memory that it has freed, which would hide a part of the next kind.
        with multiprocessing.get_context("fork").Pool(1) as pool:
            taken, counted = pool.apply(_job_bytes, (kind, jobs))
        figures += [Figure(f"{kind}: taken", taken, "bytes"), Figure(f"{kind}: counted", counted, "bytes")]
    return figures


def _job_bytes(kind: str, jobs: int) -> tuple[float, float]:
    """The bytes that a job takes, and those that `--max-bytes` counts for it."""
    machine, empty_bytes = StateMachine(), _resident_bytes()
    for index, first in enumerate(range(0, jobs, BATCH), start=1):
        news = [
            NewJob(f"type-{n:08}" if kind == OWN_TYPE else "mail", _PAYLOAD, options=KINDS[kind](n))
            for n in range(first, min(first + BATCH, jobs))
        ]
        entry = log_entry.encode(1, index, index, [msgspec.msgpack.encode(Enqueue(news))])
        results = machine.apply(index, log_entry.stamp(entry, _START_MS + index, LEVEL)).results
        if not results or not isinstance(results[0], Enqueued):
            raise click.ClickException(f"jobs with {kind} were refused: {results}")
    return (_resident_bytes() - empty_bytes) / jobs, machine.state.taken_bytes / jobs


def _resident_bytes() -> int:
    gc.collect()
    return int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1]) * os.sysconf("SC_PAGE_SIZE")


if __name__ == "__main__":
    main()
