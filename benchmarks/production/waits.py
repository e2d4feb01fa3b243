"""`python -m benchmarks.production.waits`: the time from a call to the start of its task, if tasks take time.

The servers are those of `benchmarks.production`. cqueue and Celery each have two workers with 8 slots and default
settings, and take turns. Calls follow a fixed plan, whether or not earlier calls have returned. The ideal queue costs
nothing: it starts the calls of that plan in their order, on 16 slots.
"""

from __future__ import annotations

import os
import random
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from heapq import heapreplace
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import click

from benchmarks.cluster.slow_disks import ROUND_TRIP_MS, SYNC_MS
from benchmarks.production.__main__ import System, started
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure

WORKERS: Final = 2
SLOTS: Final = 8 * WORKERS
CALLERS: Final = 16
START_S: Final = 5
RUN_S_MAX: Final = 120
IDEAL: Final = "an ideal queue"


class Call(NamedTuple):
    """When a task is called, and for how long it runs."""

    at_s: float
    takes_s: float


class Span(NamedTuple):
    """When a task has run, on the time axis of its plan."""

    begun_s: float
    ended_s: float


def _arrivals(seconds: float, takes_s: Callable[[random.Random], float]) -> list[Call]:
    """A Poisson process of 100 calls a second."""
    choose, calls = random.Random(1), []  # noqa: S311 - every run has the same plan
    at_s = choose.expovariate(100)
    while at_s < seconds:
        calls.append(Call(at_s, takes_s(choose)))
        at_s += choose.expovariate(100)
    return calls


_STEADY, _MIXED, _BURST = "100 tasks a second of 100 ms", "every 20th task takes 2 s", "quick tasks, then 16 long ones"
_IN_USE: Final = "a backlog of 20 ms tasks, % of slots in use"
PLANS: Final = {
    _STEADY: _arrivals(10, lambda choose: choose.expovariate(10)),
    _MIXED: _arrivals(15, lambda choose: 2 if choose.random() < 1 / 20 else 0.005),
    _BURST: [Call(number / 200, 0) for number in range(200)] + [Call(1.3, 3)] * SLOTS,
}
BACKLOG: Final = [Call(number / 50, 11) for number in range(SLOTS)] + [Call(0.6, 0.02)] * 1_500
"""Long tasks hold all slots while the backlog grows."""
BARS: Final = (
    (f"{_STEADY}, median ms", "Celery", 0.9),
    (f"{_STEADY}, p99 ms", "Celery", 0.7),
    (f"{_MIXED}, p99 ms", IDEAL, 1.15),
    (f"{_BURST}, p99 ms", "Celery", 0.7),
)


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1), help="How often to measure each.")
@click.option("--alone", is_flag=True, help="Measure cqueue without Celery.")
@scale.data_dir_option
@scale.options
def main(*, rounds: int, alone: bool, directory: Path, file: Path, check: bool) -> None:
    """Measure how long tasks wait for their start, under four loads."""

    def measure() -> list[Figure]:
        with started(directory, alone=alone) as systems, ExitStack() as stack:
            for system in systems.values():
                _start_workers(system, stack)
            found: dict[tuple[str, str], list[float]] = defaultdict(list)
            for title, plan in [*PLANS.items(), (_IN_USE, BACKLOG)] * rounds:
                spans = {name: _run(system, plan) for name, system in systems.items()} | {IDEAL: ideal(plan)}
                for name, each in spans.items():
                    for what, value in summary(title, plan, each).items():
                        found[what, name].append(value)
            return _figures({key: median(values) for key, values in found.items()})

    about = f"Medians of {rounds} rounds, with syncs of {SYNC_MS} ms and round trips of {ROUND_TRIP_MS} ms."
    scale.conclude("waits", about, measure, file, check=check)


def _start_workers(system: System, stack: ExitStack) -> None:
    for _ in range(WORKERS):
        worker = subprocess.Popen(system.worker, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        stack.enter_context(worker)
        stack.callback(worker.terminate)
    time.sleep(START_S)
    _run(system, [Call(0, 0.05)] * 200)


def _run(system: System, plan: list[Call]) -> list[Span]:
    runs, calls = Path(os.environ["PRODUCTION_RUNS"]), []
    runs.write_bytes(b"")
    zero_s = time.monotonic() + 0.1
    with ThreadPoolExecutor(CALLERS) as callers:
        for number, call in enumerate(plan):
            time.sleep(max(zero_s + call.at_s - time.monotonic(), 0))
            calls.append(callers.submit(system.timed, number, call.takes_s))
    for each in calls:
        each.result()
    while runs.read_bytes().count(b"\n") < len(plan):
        if time.monotonic() > zero_s + RUN_S_MAX:
            raise click.ClickException(f"the workers have not run their tasks within {RUN_S_MAX} seconds")
        time.sleep(0.2)
    rows = sorted([*map(float, line.split())] for line in runs.read_bytes().splitlines())
    return [Span(begun_s - zero_s, ended_s - zero_s) for _, begun_s, ended_s in rows]


def ideal(plan: list[Call]) -> list[Span]:
    """When the tasks run if each takes the first free slot."""
    free_s, spans = [0.0] * SLOTS, []
    for call in plan:
        begun_s = max(call.at_s, free_s[0])
        spans.append(Span(begun_s, begun_s + call.takes_s))
        heapreplace(free_s, spans[-1].ended_s)
    return spans


def summary(title: str, plan: list[Call], spans: list[Span]) -> dict[str, float]:
    """The waits of a run; for the backlog, the use of the slots while the middle half of its tasks start."""
    if plan is BACKLOG:
        starts_s = sorted(span.begun_s for span in spans[SLOTS:])
        first_s, last_s = starts_s[len(starts_s) // 4], starts_s[len(starts_s) * 3 // 4]
        busy_s = sum(max(min(span.ended_s, last_s) - max(span.begun_s, first_s), 0) for span in spans)
        return {title: 100 * busy_s / (last_s - first_s) / SLOTS}
    waits_ms = sorted((span.begun_s - call.at_s) * 1000 for call, span in zip(plan, spans, strict=True))
    return {f"{title}, median ms": median(waits_ms), f"{title}, p99 ms": waits_ms[len(waits_ms) * 99 // 100]}


def _figures(found: dict[tuple[str, str], float]) -> list[Figure]:
    in_use = scale.at_least(f"cqueue: {_IN_USE}", found.pop((_IN_USE, "cqueue")), "", 97)
    figures = [*(Figure(f"{name}: {what}", value) for (what, name), value in found.items()), in_use]
    for what, other, bar in BARS:
        if value := next((found[key] for key in found if key[0] == what and key[1].startswith(other)), None):
            figures.append(scale.at_most(f"{what}: cqueue / {other}", found[what, "cqueue"] / value, "", bar))
    return figures


if __name__ == "__main__":
    main()
