"""Finds out whether a plain function has missed its time limit while it shared one core with other threads.

It measures CPU times from the middle of the time limit to its end. So a job that ends in time usually costs nothing,
and a function that computes at first and then hangs gets no advice. Only Linux tells the CPU time of another thread.
The coroutines of a worker share one thread, so their CPU times cannot be told apart.
"""

import time
from collections.abc import Iterable
from typing import Final, NamedTuple

from cqueue.system import clock
from cqueue.system.process_calls import thread_delay_s, thread_processor_s
from cqueue.worker.engine.attempts import Attempt
from cqueue.worker.engine.last_resort import native_id_of
from cqueue.worker.engine.one_core import CORES_MAX, CORES_MIN
from cqueue.worker.handler_run import HandlerRun

OTHERS_SHARE_MIN: Final = 0.25
"""The other threads have slowed a function down if they have used this share of the process's CPU time."""
FAIR_SHARE_MIN: Final = 0.5
"""A function computes if it has used this much of the CPU time that each slot would get in equal parts."""


class Times(NamedTuple):
    """Readings of four clocks, or their differences.

    own_s, process_s: the CPU time of a function's thread, and of its whole process.
    delay_s: how long that thread was ready to run, but other programs or a CPU quota kept it waiting.
    """

    wall_s: float
    own_s: float
    process_s: float
    delay_s: float


def has_shared_one_core(used: Times, concurrency: int) -> bool:
    """Whether a function has computed beside other threads, which together have kept one core busy."""
    if min(used.wall_s, used.own_s, used.process_s) <= 0:
        return False
    computes = used.own_s >= FAIR_SHARE_MIN * used.process_s / concurrency
    has_rivals = used.process_s - used.own_s >= OTHERS_SHARE_MIN * used.process_s
    cores = used.process_s / used.wall_s
    wanted_cores = cores * (used.own_s + used.delay_s) / used.own_s
    fills_one_core = wanted_cores >= CORES_MIN and cores <= CORES_MAX
    return computes and has_rivals and fills_one_core


class SharedCore:
    """Measures the functions that near their time limit, and gives their attempts a `timeout_note`."""

    def __init__(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self._halfway: dict[HandlerRun, tuple[int, Times]] = {}
        """The native id of each function's thread, and its first readings. The jobs of a batch share one function."""

    def check(self, attempts: Iterable[Attempt], now_s: float) -> None:
        """Start and end the measurements that are due. Call this before the time limits are enforced."""
        if self._concurrency == 1:
            return
        late = [each for each in attempts if _is_in_second_half(each, now_s)]
        runs = {each.watched for each in late}
        self._halfway = {run: first for run, first in self._halfway.items() if run in runs}
        self._add_timeout_notes(late, now_s)
        for run in runs - self._halfway.keys():
            if watch := run.line_watch:
                thread = native_id_of(watch.thread)
                self._halfway[run] = thread, _read_clocks(thread)

    def _add_timeout_notes(self, late: Iterable[Attempt], now_s: float) -> None:
        """End the measurements of the attempts whose time limit has passed."""
        measured = [each for each in late if each.watched in self._halfway]
        overdue = [each for each in measured if each.due_s <= now_s]
        notes = {run: self._note_for(run) for run in {each.watched for each in overdue}}
        for attempt in overdue:
            attempt.timeout_note = notes[attempt.watched]

    def _note_for(self, run: HandlerRun) -> str:
        thread, first = self._halfway[run]
        used = Times(*[now - then for now, then in zip(_read_clocks(thread), first, strict=True)])
        if not has_shared_one_core(used, self._concurrency):
            return ""
        percent = round(100 * used.own_s / used.process_s)
        return (
            f": it shared one core with other threads, and got {percent} % of the CPU time."
            " Run tasks that compute with --concurrency 1 and --processes N"
        )


def _is_in_second_half(attempt: Attempt, now_s: float) -> bool:
    limit_s = attempt.entry.timeout_s
    return limit_s is not None and attempt.run.firm_reason is None and now_s >= attempt.due_s - limit_s / 2


def _read_clocks(thread: int) -> Times:
    return Times(clock.monotonic(), thread_processor_s(thread), time.process_time(), thread_delay_s(thread))
