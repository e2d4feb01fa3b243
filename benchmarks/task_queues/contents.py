"""The loads of tasks that carry data or compute. Each figure is in milliseconds."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Final

RUNS_FILE: Final = Path(os.environ.get("TASK_QUEUES_RUNS_FILE", "runs"))
SHARE: Final = min(1, int(os.environ.get("TASK_QUEUES_JOBS", "1")) / 1_000)
"""A trial run, with fewer than 1,000 jobs, shrinks these loads, too."""
ROWS: Final = "200 tasks with 2,000 rows"
TEXT: Final = "500 tasks with 100 kB of text"
LONG_TEXT: Final = "100 tasks with 900 kB of text"
ALONE: Final = "a task of 30 queries"
BESIDE: Final = "a task of 30 queries, beside one that computes"
COMPUTING: Final = "16 tasks that compute"
LOADS: Final = (ROWS, TEXT, LONG_TEXT, ALONE, BESIDE, COMPUTING)


def task(called_s: float, loops: int = 0, queries: int = 0, data: object = None) -> None:
    """Compute, block briefly for each query as a database driver does, and note the time since the call."""
    del data
    for number in range(loops):
        _ = number * number
    for _ in range(queries):
        time.sleep(0.0002)
    with RUNS_FILE.open("a") as runs:
        runs.write(f"{time.time() - called_s}\n")


def measure(add: Callable[..., object]) -> dict[str, float]:
    """Run each load. `add` enqueues a call of `task`."""
    RUNS_FILE.touch()
    _all_ms(add, 50)  # waits for the worker's start
    rows = [{"id": at, "name": f"item {at}", "price": at / 7, "tags": ["a", "b"]} for at in range(2_000)]
    return {
        ALONE: _queries_ms(add, loops=0),
        BESIDE: _queries_ms(add, loops=int(60_000_000 * SHARE)),
        COMPUTING: _all_ms(add, 16, loops=8_000_000),
        TEXT: _all_ms(add, 500, data=os.urandom(50_000).hex()),
        LONG_TEXT: _all_ms(add, 100, data=os.urandom(450_000).hex()),
        ROWS: _all_ms(add, 200, data=rows),
    }


def _all_ms(add: Callable[..., object], count: int, **arguments: object) -> float:
    """The time from the first of several calls to the end of the last task."""
    count = max(1, int(count * SHARE))
    begun_s = time.time()
    for _ in range(count):
        add(begun_s, **arguments)
    return 1000 * max(_durations_s(count))


def _queries_ms(add: Callable[..., object], loops: int) -> float:
    """The median time of tasks that make queries, from call to end, beside one task with so many loops."""
    add(time.time(), loops=loops)
    for _ in range(20):
        time.sleep(0.05 * SHARE)
        add(time.time(), queries=30)
    return 1000 * median(_durations_s(21))


def _durations_s(count: int) -> list[float]:
    while len(lines := RUNS_FILE.read_text().splitlines()) < count:
        time.sleep(0.01)
    RUNS_FILE.write_text("")
    return list(map(float, lines))
