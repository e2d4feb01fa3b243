"""Runs a worker whose processes each import the application, under a parent that never does. It needs Unix.

The parent forks before the import, so its children share no connection, thread or lock of any library. Each child runs
the rest of the command, and ends as a Python program does. Only the first child can know the settings in the code:

    until it reports them            the parent passes signals on, and ends as that child ends
    they mean preloading or no fork  the same for good: that child is the whole worker
    otherwise                        the parent starts the other processes, and follows the rules of `pool`

The first child also sets the schedules, and takes jobs while the others import. These imports may take any time. The
number of processes and their time to stop remain those of the first child, even if a replacement reads newer code. The
heartbeat continues during imports, but for the first import the parent knows the file only from `--heartbeat-file` or
its variable. With `--preload` or `--no-fork`, the command imports the application itself.

A replacement or solo process that has not started after 30 seconds plus three times the first start's duration is
killed (`worker_process_stuck`). An exiting child gets `grace_s` plus `cleanup_s` plus 2 seconds for its threads and
exit functions, and the warning `exit_waits_for_thread` names the thread.
"""

import atexit
import logging
import math
import mmap
import os
import runpy
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

import msgspec

import cqueue
from cqueue import logs
from cqueue.forking import EXIT_FAILED
from cqueue.patches import interpreter
from cqueue.system import signals
from cqueue.system.process_calls import die_with_parent
from cqueue.system.signals import APPLICATION_SIGNALS, STOP_SIGNALS
from cqueue.worker.processes import heartbeat
from cqueue.worker.processes.child import EXITING, FAILED, RETIRES, Child, Role
from cqueue.worker.processes.dead_jobs import DeadJobs
from cqueue.worker.processes.handover import Handover
from cqueue.worker.processes.pool import KILL_AFTER_S, PoolSettings, Processes, log
from cqueue.worker.processes.this_process import StopSignals, exit_at_stop_signal
from cqueue.worker.settings import Settings

SHARED_BYTES: Final = 65_536
"""The size of each shared memory: enough for the longest path, and for one byte for each schedule of an app."""
IMPORT_STOP_S: Final = 20.0
"""The first import is killed if it has ignored a stop signal for this long."""
START_S: Final = 30.0
START_FACTOR: Final = 3
"""A later start fails after `START_S`, plus so many times the duration of the worker's first start."""
_UNKNOWN, _ALONE, _POOLED = range(3)
_BOOT: Final = "import sys; sys.path[:] = {!r}; from cqueue.worker.processes.importing import _resume; _resume(*{!r})"


class Parent:
    """What the parent shares with all of its children.

    child: in a child, the record of that process.
    schedules: the memory for `DeclaredSchedules`.
    """

    child: Child

    def __init__(self) -> None:
        self.schedules = mmap.mmap(-1, SHARED_BYTES)
        self.dead_jobs = DeadJobs()
        self._report = mmap.mmap(-1, SHARED_BYTES)
        """The report of the first child: a byte for the `mode`, and then JSON."""

    @property
    def mode(self) -> int:
        """`_UNKNOWN`, `_ALONE` or `_POOLED`."""
        return self._report[0]

    def run_alone(self) -> None:
        """In the first child: report that this process is the whole worker."""
        self._report[0] = _ALONE

    def start_pool(self, settings: PoolSettings) -> None:
        """In the first child: report the settings, and have the parent start the other processes."""
        text = msgspec.json.encode((settings, logging.getLogger("cqueue.worker").getEffectiveLevel()))
        self._report[1 : 1 + len(text)] = text
        self._report[0] = _POOLED
        self.child.wake_parent()

    def read_report(self) -> tuple[PoolSettings, int]:
        """In the parent: the settings and the log level of the first child."""
        return msgspec.json.decode(self._report[1:].rstrip(b"\0"), type=tuple[PoolSettings, int])


parent: Parent | None = None
"""The parent of this process, if `supervise` has started this process, and this process is not the whole worker."""


def supervise(program: Callable[[], object], heartbeat_file: str | None) -> NoReturn:
    """Run `program`, which imports the application and runs its worker, in each worker process.

    In a child, the exceptions of `program` leave this function, so that the command handles them as usual.

    heartbeat_file: the file to touch during the first import, if the command's options name one.
    """
    sys.exit(ImportingProcesses(PoolSettings(1, 0, heartbeat_file), lambda _child: program()).run())


def is_first_process() -> bool:
    """Whether this process has to do what a worker does only once, such as to say that it has started."""
    return parent is None or parent.child.role == "first"


def choose_way(settings: Settings, module: str | None) -> None:
    """After the import: become one process of a pool, or the whole worker, as the settings of the first process say.

    module: the command's module, as for `python -m`. With None, the command is the script `sys.argv[0]`.
    """
    global parent  # noqa: PLW0603 - a state of the process
    if parent is None:
        if settings.imports_in_children:
            _restart_supervised(module, settings.heartbeat_file)
    elif parent.child.must_stop[0]:
        sys.exit(0)
    elif is_first_process() and not settings.imports_in_children:
        parent.run_alone()
        parent = None


def _restart_supervised(module: str | None, heartbeat_file: str | None) -> NoReturn:
    """Replace this process, which has imported the application, by an interpreter that supervises the same command."""
    boot = _BOOT.format([*map(str, sys.path)], (module, heartbeat_file, StopSignals.has_reloader))
    flags = interpreter.flags()
    interpreter.run_exit_functions()
    sys.stdout.flush()
    os.execv(sys.executable, [sys.executable, *flags, "-c", boot, *sys.argv])  # noqa: S606 - this same program


def _resume(module: str | None, heartbeat_file: str | None, has_reloader: bool) -> NoReturn:  # noqa: FBT001 - see `_BOOT`
    def run_command() -> None:
        try:
            if module is None:
                runpy.run_path(sys.argv[0], run_name="__main__")
            else:
                runpy.run_module(module, run_name="__main__", alter_sys=True)
        except SystemExit as exit_:
            if exit_.code:
                raise

    del sys.argv[0]
    StopSignals.has_reloader = has_reloader
    supervise(run_command, heartbeat_file)


class ImportingProcesses(Processes):
    """A pool whose children import the application. The first child's report replaces the given settings."""

    OTHER_SIGNALS = APPLICATION_SIGNALS

    def __init__(self, settings: PoolSettings, body: Callable[[Child], object]) -> None:
        super().__init__(settings, body)
        self._shared = Parent()
        self._version = _installed_version()
        self._logging = list(logging.root.handlers), logging.root.level
        self._passed_on: set[int] = set()
        self._begun_s = time.monotonic()
        self._first_start_s = math.inf

    def _start_first(self) -> None:
        super()._start_first()
        (pid,) = self._living
        code = None
        while self._shared.mode != _POOLED:
            if code is not None:
                signals.exit_like_child(code)
            self._stand_in_for(pid)
            code = self._reap(pid)
        self._settings, level = self._shared.read_report()
        if not logging.root.handlers:
            logs.configure("info", "auto")
        logging.root.setLevel(level)
        if code is not None:
            self._after_exit(pid, code)
        if self._signals.count:
            self._stop(self._signals.last)

    def _stand_in_for(self, pid: int) -> None:
        """Wait for a moment, and pass a signal on to the first child."""
        if self._shared.mode == _UNKNOWN:
            heartbeat.touch(self._settings.heartbeat_file)
            is_late = self._signals.count and time.monotonic() >= StopSignals.latest_s + IMPORT_STOP_S
            if is_late or self._signals.count > 1:
                self._kill([pid])
        came = signals.wait(self._watched, heartbeat.BEAT_S)
        if came is not None and came != signal.SIGCHLD:
            if came in STOP_SIGNALS:
                self._signals.add(came)
                self._living[pid].must_stop[0] = 1
            os.kill(pid, came)

    def _on_signal(self, number: int) -> None:
        """Leave a signal such as SIGHUP to the handlers of the application, which this process does not have."""
        super()._on_signal(number)
        if number in APPLICATION_SIGNALS:
            self._passed_on.add(number)
            for pid, child in self._living.items():
                if child.has_started or child.role == "first":
                    os.kill(pid, number)

    def _after_exit(self, pid: int, code: int) -> None:
        if -code in self._passed_on:  # The application has no handler, so the signal ends the whole worker.
            signals.exit_like_child(code)
        super()._after_exit(pid, code)

    def _start(self, role: Role, served: Handover | None = None) -> None:
        # The child would mix the modules that this process has loaded with those of the other version.
        if _installed_version() == self._version:
            super()._start(role, served)
        elif not self._is_stopping:
            log.error("worker_gives_up", why="another version of cqueue was installed", remedy="restart the worker")
            self._fail(EXIT_FAILED)

    def _fork(self, child: Child) -> int:
        global parent  # noqa: PLW0603 - a state of the process
        own_pid = os.getpid()
        child.start_by_s = time.monotonic() + START_S + START_FACTOR * self._first_start_s
        if pid := os.fork():
            return pid
        die_with_parent(own_pid)
        parent = self._shared
        parent.child = child
        # With the parent's handler, the application's `logging.basicConfig` would do nothing.
        logging.root.handlers[:], level = self._logging
        logging.root.setLevel(level)
        exit_at_stop_signal()
        atexit.register(_ignore_stop_signals)
        self._release_signals()
        sys.exit(self._be_child(child))

    def _may_retire(self, child: Child) -> bool:
        # An exiting child holds the memory and the ports of its import. So it counts, and its successor waits for it.
        retiring = sum(each.has_successor[0] for each in self._living.values())
        return child.stage[0] != EXITING and retiring < self._settings.processes

    def _check(self, pid: int) -> None:
        """Also limit the start and the exit of a child, because the import or one of its threads may never end."""
        child, now_s = self._living[pid], time.monotonic()
        if child.has_started:
            self._first_start_s = min(self._first_start_s, now_s - self._begun_s)
        elif now_s >= child.start_by_s:
            log.error("worker_process_stuck", pid=pid, why="its import or lifespan takes far longer than the first one")
            child.start_by_s = math.inf
            self._kill([pid])
        makes_way = child.stage[0] == EXITING and (child.is_solo or child.reported[0] == RETIRES)
        if makes_way or child.reported[0] == FAILED:
            child.exit_by_s = min(child.exit_by_s, now_s + self._settings.stop_s + KILL_AFTER_S)
        if now_s >= child.exit_by_s:
            child.exit_by_s = math.inf
            self._kill([pid])
        super()._check(pid)


def _ignore_stop_signals() -> None:
    """At the exit: the parent's copy of a signal may arrive after Python has removed its handlers."""
    with suppress(ValueError):  # Another thread exits, because a handler hangs in the main thread.
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)


def _installed_version() -> bytes | None:
    """The file that has the version of cqueue, as it is on the disk now; None if there is no such file."""
    with suppress(OSError):
        return Path(cqueue.__file__).read_bytes()
    return None
