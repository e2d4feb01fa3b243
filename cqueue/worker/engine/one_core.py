"""Deals with handlers that compute. Python runs the threads of a process in turns, so they share one core."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from typing import Final

from cqueue import logs
from cqueue.system.cgroups import usable_cores

log = logs.of("cqueue.worker.engine")

TURN_S: Final = 0.0005
PYTHONS_TURN_S: Final = 0.005
"""How long a thread may compute while another one waits: in a worker, and by Python's default."""
SAMPLE_S: Final = 10.0
CORES_MIN: Final = 0.85
CORES_MAX: Final = 1.2
"""A process between these loads is limited by one core. Above them, its handlers compute outside of Python."""


def shorten_turns() -> None:
    """Let threads take shorter turns, unless the program has chosen a length.

    A handler waits for one turn after each of its queries, so 30 queries would take 150 ms beside a computing handler.
    """
    if sys.getswitchinterval() == PYTHONS_TURN_S:
        sys.setswitchinterval(TURN_S)


async def advise_processes(count_jobs: Callable[[], int]) -> None:
    """Wait until several jobs have shared one busy core for `SAMPLE_S`, and then name the remedy, if there is one."""
    while not await _is_limited(count_jobs):
        pass
    cores = usable_cores()
    if cores > 1:
        remedy = f"the jobs of this worker share one of {cores} cores: to use them all, pass --processes {cores}"
        log.warning("worker_limited_by_one_core", remedy=remedy)


async def _is_limited(count_jobs: Callable[[], int]) -> bool:
    begun_s, cpu_s = time.monotonic(), time.process_time()
    await asyncio.sleep(SAMPLE_S)
    cores = (time.process_time() - cpu_s) / (time.monotonic() - begun_s)
    return CORES_MIN <= cores <= CORES_MAX and count_jobs() > 1
