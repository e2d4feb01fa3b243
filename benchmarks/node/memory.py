"""`python -m benchmarks.node.memory`: the memory of a job by what the job holds, and what a snapshot copies of it.

Each kind of job fills a state machine in a new process, from which a process is forked for a snapshot, as a node does.
The figures are the growth between two sizes of the state, divided by the number of jobs. They do not include the log;
`benchmarks.node.deep` measures a whole node.
"""

from __future__ import annotations

import gc
import multiprocessing
import time
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import click

from benchmarks.node.kinds_of_data import KINDS, Filler, json_text
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue.forking import Child
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types.operations import Enqueue, NewJob
from cqueue.server.node.memory import MIB

LISTED: Final = (
    "nothing else",
    "a payload of 2 kB",
    "a type of its own",
    "a priority of its own",
    "its own retries",
    "a delay",
    "a job that it depends on",
    "a child",
    "a unique key",
    "an order key of its own",
    "a shared tag",
    "a tag of its own",
    "16 tags of its own",
    "a shared fairness key",
    "a fairness key of its own",
    "a limit key of its own",
    "both keys of its own",
    "a success",
    "a success with a rate",
    "a retry",
    "10 steps of 100 B",
    "20 log lines",
    "20 log lines in Japanese",
)
"""The kinds that the benchmark measures. A test measures all `KINDS`."""
_BATCH_JOBS_MAX: Final = 200
_BATCH_BYTES: Final = 200_000


class Usage(NamedTuple):
    """The jobs of a state machine and their memory in bytes.

    counted: for `--max-bytes`. taken: resident in the replica. copied: by the process of a snapshot, at its peak.
    estimated: what a node keeps free for these copies.
    """

    jobs: int
    counted: int
    taken: int
    copied: int
    estimated: int


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--mib", default=64, show_default=True, type=click.IntRange(1, 1_024), help="The size of each kind.")
@scale.options
def main(*, mib: int, file: Path, check: bool) -> None:
    """Measure the memory of jobs with each kind of data, and what a snapshot copies."""
    about = f"The state machine alone with {mib} MiB of jobs of each kind, by its resident memory."
    scale.conclude("memory", about, lambda: _figures(mib), file, check=check)


def _figures(mib: int) -> list[Figure]:
    figures = []
    for kind, usage in measure(LISTED, mib):
        figures.append(Figure(f"{kind}: taken", usage.taken / usage.jobs, "bytes"))
        figures.append(Figure(f"{kind}: counted", usage.counted / usage.jobs, "bytes"))
        figures.append(Figure(f"{kind}: copied", max(usage.copied, 0) / usage.jobs, "bytes"))
    return figures


def measure(kinds: Iterable[str], mib: int) -> Iterator[tuple[str, Usage]]:
    """Yield each kind with the growth of a state machine that gets so many more MiB of it."""
    for kind in kinds:
        # A process keeps memory that it has freed, which would hide a part of the next kind.
        with multiprocessing.get_context("fork").Pool(1) as pool:
            yield kind, pool.apply(_growth, (kind, mib))


def _growth(kind: str, mib: int) -> Usage:
    filler = Filler()
    # With a block of other jobs, the buffers of a snapshot have their full size in both measurements.
    filler.perform(Enqueue([NewJob("other", json_text(1_000), "others")] * 4_095))
    added = _fill(filler, kind, 0, mib * MIB // 4)
    before = _usage_of(filler.machine)
    _fill(filler, kind, added, mib * MIB)
    after = _usage_of(filler.machine)
    return Usage(*[second - first for first, second in zip(before, after, strict=True)])


def _fill(filler: Filler, kind: str, number: int, added_bytes: int) -> int:
    """Add so many bytes of a kind, from this number on. Returns the next number."""
    state = filler.machine.state
    goal_bytes = state.taken_bytes + added_bytes
    count = 1
    while state.taken_bytes < goal_bytes:
        before_bytes = state.taken_bytes
        KINDS[kind](filler, range(number, number + count))
        number += count
        each_bytes = (state.taken_bytes - before_bytes) // count
        count = min(_BATCH_BYTES // each_bytes, _BATCH_JOBS_MAX) or 1
    return number


def _usage_of(machine: StateMachine) -> Usage:
    gc.collect()
    taken = _size("status", "RssAnon")
    child = Child(partial(_copied_by_snapshot, machine))
    while (copied := child.found()) is None:
        time.sleep(0.005)
    state = machine.state
    return Usage(len(state.jobs), state.taken_bytes, taken, int(copied), machine.snapshot_copied_bytes())


def _copied_by_snapshot(machine: StateMachine) -> bytes:
    before = _size("smaps_rollup", "Private_Dirty")
    for _ in machine.snapshot_pieces():
        pass
    kept = _size("smaps_rollup", "Private_Dirty") - before
    freed = _size("status", "VmHWM") - _size("status", "VmRSS")
    return b"%d" % (kept + freed)


def _size(file: str, name: str) -> int:
    lines = Path("/proc/self", file).read_text(encoding="ascii").splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(f"{name}:"))


if __name__ == "__main__":
    main()
