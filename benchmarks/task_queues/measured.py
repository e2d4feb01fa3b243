"""What the programs share: the address of their server, the work of their task, and the timing of their calls."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.task_queues import contents

PORT: Final = int(os.environ.get("TASK_QUEUES_PORT", "0"))
JOBS: Final = int(os.environ.get("TASK_QUEUES_JOBS", "1"))
"""Calls of each kind."""
RATE_FILE: Final = Path(os.environ.get("TASK_QUEUES_RATE_FILE", "rate"))
RESULTS: Final = 15
"""Calls that wait for their results."""
REQUEST_SIZES: Final = (3, 20)
"""How many calls one web request adds."""

loop: Final = asyncio.new_event_loop()
_runs = itertools.count(1)
_begun_s: list[float] = []


def work() -> None:
    """In a worker: count a run, and write the rate into `RATE_FILE` after `JOBS` of them."""
    number = next(_runs)
    if number == 1:
        _begun_s.append(time.perf_counter())
    if number == JOBS:
        RATE_FILE.write_text(str(JOBS / (time.perf_counter() - _begun_s[0])))


async def sleep(seconds: float) -> None:
    """In a worker: sleep, and then count a run. The rate includes the time of the first sleep."""
    if not _begun_s:
        _begun_s.append(time.perf_counter())
    await asyncio.sleep(seconds)
    work()


def main(
    add: Callable[[int], object] | None,
    add_async: Callable[[int], Awaitable[object]] | None,
    double: Callable[[int], int],
    ways: Sequence[Callable[[int], object]],
    add_content: Callable[..., object] | None = None,
) -> None:
    """Print the figures that the command line names, as JSON.

    add, add_async: None if the library has no such call. double: adds a call, and waits for its result.
    ways: each adds the given number of calls, as one web request would. The fastest way counts.
    add_content: adds a call of `contents.task`.
    """

    def add_all(add: Callable[[int], object]) -> None:
        for number in range(JOBS):
            add(number)

    async def add_all_async(add: Callable[[int], Awaitable[object]]) -> None:
        for number in range(JOBS):
            await add(number)

    figures = _of_requests(ways) if sys.argv[1] == "requests" else {}
    if sys.argv[1] == "contents" and add_content is not None:
        figures = contents.measure(add_content)
    if sys.argv[1] == "result":
        double(0)  # The worker may still have other jobs.
        figures["result ms"] = 1000 * median(_seconds(lambda: double(1))[0] for _ in range(RESULTS))
    if sys.argv[1] == "add" and add is not None:
        seconds, cpu_s = _seconds(lambda: add_all(add))
        figures |= {"adds/s": JOBS / seconds, "CPU µs/add": cpu_s / JOBS * 1e6}
    if sys.argv[1] == "add" and add_async is not None:
        seconds, cpu_s = _seconds(lambda: loop.run_until_complete(add_all_async(add_async)))
        figures |= {"async adds/s": JOBS / seconds, "CPU µs/async add": cpu_s / JOBS * 1e6}
    print(json.dumps(figures))


def _of_requests(ways: Sequence[Callable[[int], object]]) -> dict[str, float]:
    """The figures of the fastest way, for each size of a web request."""

    def serve(way: Callable[[int], object], size: int, requests: int) -> None:
        for _ in range(requests):
            way(size)

    figures = {}
    for size in REQUEST_SIZES:
        requests = JOBS // size + 1
        for way in ways:
            way(size)  # opens the connections
        seconds, cpu_s = min(_seconds(partial(serve, way, size, requests)) for way in ways)
        calls = requests * size
        figures |= {f"by {size}, adds/s": calls / seconds, f"by {size}, CPU µs/add": cpu_s / calls * 1e6}
    return figures


def _seconds(call: Callable[[], object]) -> tuple[float, float]:
    """How long a call takes, and how much CPU time."""
    begun_s, cpu_s = time.perf_counter(), time.process_time()
    call()
    return time.perf_counter() - begun_s, time.process_time() - cpu_s
