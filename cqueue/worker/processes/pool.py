"""Starts, replaces and stops the processes of a worker that has several. It needs Unix.

A worker runs its jobs in child processes if `processes` is above 1, or if it has `max_jobs` or `max_memory_mib`. The
parent runs no jobs. It waits for signals and for its children in a single place, without threads.

    a child reports RETIRES          it has reached a limit, or one of its handlers hangs: start another child
    a child reports DONE             it was asked to stop, or the queue was empty; it runs its exit functions
    a child reports FAILED           a restart would fail, too: stop all children, and return its exit code
    a child ends without a report    a handler or the kernel ended it: start another child
"""

from __future__ import annotations

import math
import mmap
import os
import signal
import time
from collections.abc import Callable, Iterable
from typing import Final

from cqueue import logs
from cqueue.processes import fork
from cqueue.system import signals
from cqueue.system.processes import avoid_frameworks
from cqueue.system.programs import kill_with_programs
from cqueue.system.signals import STOP_SIGNALS
from cqueue.worker.processes.this_process import StopSignals, begin_anew, leave, wait_for_threads

log = logs.of("cqueue.worker.processes")

RESTART_S: Final = 1.0
KILL_AFTER_S: Final = 2.0
"""A stopping child is killed when it has overrun its time to stop (`stop_s`) by this many seconds."""
_LONG_S: Final = 3600.0

RETIRES: Final = 1
DONE: Final = 2
FAILED: Final = 3
REPLACED: Final = 4
"""The parent overwrites a child's report RETIRES with this value when it schedules the child's replacement."""
_STARTS_MAX: Final = 65_536

Body = Callable[[Callable[..., None]], None]
"""The function that a child runs. It gets a function to send the parent a report, by default RETIRES ("replace me")."""


class Processes:
    """Runs `count` children, each of which runs `body` and stops within `stop_s` seconds of SIGTERM."""

    def __init__(self, count: int, body: Body, stop_s: float) -> None:
        self._body, self._stop_s = body, stop_s
        self._living: dict[int, int] = {}
        """For the pid of each running child, its serial number, which is its index in `_reports`."""
        self._reports = mmap.mmap(-1, _STARTS_MAX)
        """One shared byte for each child, by serial number: RETIRES, DONE, FAILED, REPLACED, or 0 for no report."""
        self._starts = 0
        self._starts_s = [0.0] * count
        self._signals = StopSignals()
        self._is_stopping = False
        self._kill_s = math.inf
        self._code = 0

    def run(self) -> int:
        """Run until all children have ended.

        Returns:
            The exit code of the first child that failed; after a second signal, 128 plus its number; else 0.
        """
        watched = (*STOP_SIGNALS, signal.SIGCHLD)
        release = signals.hold(watched)
        try:
            while self._living or self._starts_s:
                self._start_due()
                pause_s = min(*self._starts_s, self._kill_s, time.monotonic() + _LONG_S) - time.monotonic()
                came = signals.wait(watched, max(pause_s, 0.0))
                if came is not None and came in STOP_SIGNALS and self._signals.add(came):
                    self._stop(came)
                if time.monotonic() >= self._kill_s:
                    self._kill_s = math.inf
                    late = [pid for pid, start in self._living.items() if self._reports[start] != DONE]
                    log.warning("worker_processes_killed", count=len(late))
                    kill_with_programs(late)
                for pid in list(self._living):
                    self._check(pid)
        finally:
            release()
        return self._code

    def _start_due(self) -> None:
        now_s = time.monotonic()
        due = [start_s for start_s in self._starts_s if start_s <= now_s]
        self._starts_s = [start_s for start_s in self._starts_s if start_s > now_s]
        for _ in due:
            self._starts += 1
            start = self._starts % _STARTS_MAX
            self._reports[start] = 0
            self._living[fork(lambda start=start: self._be_child(start), leave=leave)] = start  # type: ignore[misc]

    def _be_child(self, start: int) -> int:
        begin_anew()
        avoid_frameworks()
        parent = os.getppid()

        def retire(report: int = RETIRES) -> None:
            self._reports[start] = self._reports[start] or report
            os.kill(parent, signal.SIGCHLD)

        try:
            self._body(retire)
            wait_for_threads()
        except BaseException:
            self._reports[start] = FAILED
            raise
        self._reports[start] = self._reports[start] or DONE
        return 0

    def _stop(self, number: int) -> None:
        self._is_stopping, self._starts_s = True, []
        if self._signals.count > 1:
            self._code = 128 + number
        log.info("worker_processes_stopping", count=len(self._living), signals=self._signals.count)
        self._kill_s = time.monotonic() + self._stop_s + KILL_AFTER_S
        _send(self._living, signal.SIGTERM if self._signals.count <= 1 else signal.SIGKILL)

    def _check(self, pid: int) -> None:
        start = self._living[pid]
        # Before the report is read, because a child may write its report and end between the two.
        ended, status = os.waitpid(pid, os.WNOHANG)
        if self._reports[start] == RETIRES and not self._is_stopping:
            self._reports[start] = REPLACED
            self._starts_s.append(0.0)
        if not ended:
            return
        del self._living[pid]
        if self._is_stopping or self._reports[start] in {DONE, REPLACED}:
            return
        code = os.waitstatus_to_exitcode(status)
        log.warning("worker_process_ended", pid=pid, code=code)
        if self._reports[start] == FAILED:
            self._code = code
            self._stop(signal.SIGTERM)
        else:
            self._starts_s.append(time.monotonic() + RESTART_S)


def _send(pids: Iterable[int], number: signal.Signals) -> None:
    for pid in pids:
        os.kill(pid, number)
