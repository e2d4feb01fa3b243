"""Starts, replaces and stops the processes of a worker that forks. It needs Unix.

The parent runs no jobs. It waits for signals and for its children in a single place, without threads.

    a child reports RETIRES          it has reached a limit, or one of its handlers hangs: start another child
    a child reports DONE             it was asked to stop, or the queue was empty; it runs its exit functions
    a child reports FAILED           a restart would fail, too: stop all children, and return its exit code
    a child ends without a report    a handler or the kernel ended it: start another child
    a child has a job to run alone   start a solo process, which ends when the child has no more such jobs

The lease keeper of a child reports the jobs that the child held at its end. The parent tells the keeper how the child
has ended, and outlives the keeper's reports, because a container ends with its first process.
"""

from __future__ import annotations

import math
import mmap
import os
import signal
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from cqueue import logs
from cqueue.processes import fork
from cqueue.system import signals
from cqueue.system.processes import avoid_frameworks
from cqueue.system.programs import kill_with_programs
from cqueue.system.signals import STOP_SIGNALS
from cqueue.worker.processes import heartbeat, held_jobs
from cqueue.worker.processes.handover import READY, UNAVAILABLE, WANTED, Handover
from cqueue.worker.processes.this_process import StopSignals, begin_anew, leave, wait_for_threads

log = logs.of("cqueue.worker.processes")

RESTART_S: Final = 1.0
KILL_AFTER_S: Final = 2.0
"""A stopping child is killed when it has overrun its time to stop (`stop_s`) by this many seconds."""
KEEPER_S: Final = 2.0
"""How long the parent waits for the reports of the lease keeper of a child that has ended."""
KEEPER_CHECK_S: Final = 0.05

RETIRES: Final = 1
DONE: Final = 2
FAILED: Final = 3
REPLACED: Final = 4
"""The parent overwrites a child's report RETIRES with this value when it schedules the child's replacement."""


class Child:
    """What a child shares with the parent.

    slots: how many jobs the child can hold.
    served: for a solo process, the handover of the child whose jobs it runs.
    """

    def __init__(self, slots: int, served: Handover | None) -> None:
        self.descriptor = held_jobs.create(slots)
        self.held = held_jobs.HeldJobs(self.descriptor)
        self.held.exit_code[0] = held_jobs.NO_EXIT_CODE
        self.is_solo = served is not None
        self.handover = served or Handover()
        self.reported = mmap.mmap(-1, 1)
        """[0] is RETIRES, DONE, FAILED, REPLACED, or 0 for no report."""
        self._parent = os.getpid()

    @property
    def only_exits(self) -> bool:
        """Whether the child runs nothing but its exit functions, which may take their time."""
        return self.reported[0] == DONE and self.held.flags[0] != held_jobs.ENDING

    def report(self, report: int = RETIRES) -> None:
        """In the child: send the parent a report, by default "replace me". Only the first report counts."""
        self.reported[0] = self.reported[0] or report
        os.kill(self._parent, signal.SIGCHLD)


class Processes:
    """Runs `count` children, each of which runs `body` and stops within `stop_s` seconds of SIGTERM."""

    def __init__(
        self, count: int, body: Callable[[Child], None], stop_s: float, slots: int, heartbeat_file: str | None
    ) -> None:
        self._count, self._body, self._stop_s = count, body, stop_s
        self._slots, self._heartbeat_file = slots, heartbeat_file
        self._living: dict[int, Child] = {}
        """The running children by pid."""
        self._settling: dict[Child, float] = {}
        """The children that have ended and may have left jobs behind, and until when to wait for their keepers."""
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
            while self._living or self._starts_s or self._settling:
                self._start_due()
                self._start_solo_processes()
                if all(heartbeat.is_alive(child.held) for child in self._living.values()):
                    heartbeat.touch(self._heartbeat_file)
                came = signals.wait(watched, self._pause_s())
                if came is not None and came in STOP_SIGNALS and self._signals.add(came):
                    self._stop(came)
                if time.monotonic() >= self._kill_s:
                    self._kill_late()
                for pid in list(self._living):
                    self._check(pid)
                self._check_keepers()
        finally:
            release()
        return self._code

    def _pause_s(self) -> float:
        now_s = time.monotonic()
        check_s = now_s + (KEEPER_CHECK_S if self._settling else heartbeat.BEAT_S)
        return max(min(*self._starts_s, self._kill_s, check_s) - now_s, 0.0)

    def _start_due(self) -> None:
        now_s = time.monotonic()
        due = [start_s for start_s in self._starts_s if start_s <= now_s]
        self._starts_s = [start_s for start_s in self._starts_s if start_s > now_s]
        for _ in due:
            self._start()

    def _start_solo_processes(self) -> None:
        if self._is_stopping:
            return
        children = list(self._living.values())
        served = [child.handover for child in children if child.is_solo]
        unserved = [child.handover for child in children if child.handover not in served]
        needy = [handover for handover in unserved if handover.needs_process]
        for handover in needy[: self._count - len(served)]:
            self._start(handover)

    def _start(self, served: Handover | None = None) -> None:
        child = Child(self._slots, served)
        self._living[fork(partial(self._be_child, child), leave=leave)] = child
        os.close(child.descriptor)

    def _be_child(self, child: Child) -> int:
        self._living.clear()  # closes the files of the other children
        begin_anew()
        avoid_frameworks()
        try:
            self._body(child)
            wait_for_threads()
        except BaseException:
            child.reported[0] = FAILED
            raise
        child.reported[0] = child.reported[0] or DONE
        return 0

    def _stop(self, number: int) -> None:
        self._is_stopping, self._starts_s = True, []
        if self._signals.count > 1:
            self._code = 128 + number
        log.info("worker_processes_stopping", count=len(self._living), signals=self._signals.count)
        self._kill_s = time.monotonic() + self._stop_s + KILL_AFTER_S
        for pid in self._living:
            os.kill(pid, signal.SIGTERM if self._signals.count <= 1 else signal.SIGKILL)

    def _kill_late(self) -> None:
        self._kill_s = math.inf
        if late := [pid for pid, child in self._living.items() if not child.only_exits]:
            log.warning("worker_processes_killed", count=len(late))
            kill_with_programs(late)

    def _check(self, pid: int) -> None:
        child = self._living[pid]
        # Before the report is read, because a child may write its report and end between the two.
        ended, status = os.waitpid(pid, os.WNOHANG)
        if child.reported[0] == RETIRES and not self._is_stopping:
            child.reported[0] = REPLACED
            if not child.is_solo:
                self._starts_s.append(0.0)
        if not ended:
            return
        del self._living[pid]
        code = os.waitstatus_to_exitcode(status)
        if child.is_solo or any(child.held.states):
            self._settling[child] = time.monotonic() + KEEPER_S
        child.held.exit_code[0] = code
        child.handover.flags[READY if child.is_solo else WANTED] = 0
        if not self._is_stopping and child.reported[0] not in {DONE, REPLACED}:
            log.warning("worker_process_ended", pid=pid, code=code)
            self._after_failure(child, code)

    def _after_failure(self, child: Child, code: int) -> None:
        if child.is_solo:
            has_taken_job = bool(child.held.clock[0])
            if not has_taken_job:  # For example, the lifespan binds a port.
                log.warning("solo_process_not_started", consequence="the jobs of a crash run beside other jobs")
                child.handover.flags[UNAVAILABLE] = 1
        elif child.reported[0] == FAILED:
            self._code = code
            self._stop(signal.SIGTERM)
        else:
            self._starts_s.append(time.monotonic() + RESTART_S)

    def _check_keepers(self) -> None:
        for child, until_s in list(self._settling.items()):
            if any(child.held.states) and time.monotonic() < until_s:
                continue
            del self._settling[child]
            # With `until_empty`, the other children may have ended while the jobs of this child held further jobs back.
            if not (self._is_stopping or self._living or self._starts_s):
                self._starts_s.append(0.0)
