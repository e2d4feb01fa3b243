"""Ends every process that a benchmark or a test run has started, however the run ends.

    front          the process that the user started; it passes on signals and the exit code
    └── guard      adopts every orphan below it, and kills all of its descendants when the run ends
        └── run    continues the program

The guard has a process group of its own, so that it survives even a SIGKILL to the group of the other two.
As a command, `python -m benchmarks.guard PROGRAM [ARGUMENT...]` guards any program.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

LINGER_S_MAX: Final = 60.0
"""How long the processes of a successful run may take to notice its end. Those that are left then fail the run."""

_POLL_S: Final = 0.01
_FRONT_ENDED: Final = signal.SIGUSR1
_SIGNALS: Final = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGCHLD, _FRONT_ENDED}
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
"""Source: prctl(2)."""


def guard(linger_s_max: float = LINGER_S_MAX) -> None:
    """Return in a new process below a guard. Call this function before any thread starts. It needs Linux."""
    sys.stdout.flush()
    sys.stderr.flush()
    front, group = os.getpid(), os.getpgrp()
    blocked_before = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    if guard_pid := os.fork():
        os._exit(_wait_for(guard_pid))

    os.setpgid(0, 0)
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    prctl(_PR_SET_PDEATHSIG, int(_FRONT_ENDED), 0, 0, 0)
    if os.getppid() != front:
        os._exit(1)
    if run_pid := os.fork():
        try:
            code = _wait_for(run_pid) or _report_leftovers(linger_s_max)
        finally:
            _kill_descendants()
        os._exit(code)

    os.setpgid(0, group)  # only that group may read from the terminal, and gets its Ctrl-C
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked_before)


def _wait_for(child: int) -> int:
    """Pass signals on to a child until it ends; returns its exit code, or 128 plus the signal that ended it."""
    while True:
        received = signal.sigwaitinfo(_SIGNALS)
        if received.si_signo == signal.SIGCHLD:
            if (code := _reap().get(child)) is not None:
                return code if code >= 0 else 128 - code
        elif received.si_signo == _FRONT_ENDED:
            os.kill(child, signal.SIGKILL)
        elif received.si_pid:  # a terminal has no pid, and has sent its signal to the run as well
            os.kill(child, received.si_signo)


def _report_leftovers(linger_s_max: float) -> int:
    """Name the processes that do not end by themselves; returns 1 if there are any, and otherwise 0."""
    until_s = time.monotonic() + linger_s_max
    while (left := _children()) and time.monotonic() < until_s:
        time.sleep(_POLL_S)
    for pid in left:
        command = Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace").strip()
        print(f"The run left process {pid} behind, which is killed now: {command}", file=sys.stderr, flush=True)
    return 1 if left else 0


def _kill_descendants() -> None:
    """The children of a killed child become children of the guard, so killing children reaches all generations."""
    while children := _children():
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        time.sleep(_POLL_S)


def _children() -> list[int]:
    """The pids of the living children. No other process can get one of them until the next call."""
    _reap()
    return [int(pid) for pid in Path(f"/proc/self/task/{os.getpid()}/children").read_text(encoding="ascii").split()]


def _reap() -> dict[int, int]:
    """The exit codes of the children that have ended since the last call, by pid."""
    ended = {}
    with suppress(ChildProcessError):
        while (found := os.waitpid(-1, os.WNOHANG))[0]:
            ended[found[0]] = os.waitstatus_to_exitcode(found[1])
    return ended


if __name__ == "__main__":
    guard()
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, and the program would inherit that
    os.execvp(sys.argv[1], sys.argv[1:])  # noqa: S606 - the program that the caller named
