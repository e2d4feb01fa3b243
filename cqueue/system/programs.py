"""Ends the programs that a worker process has started, when that process is ended because a handler hangs.

A program belongs to the process if it is a descendant, or if it has inherited the mark of the process in its
environment, as an orphan has. A program that has started its own Unix session, as daemons do, is left alone.

Only Linux lists processes in /proc. On macOS and Windows, such programs keep running. Source: proc(5).
"""

from __future__ import annotations

import os
import signal
import sys
import time
from contextlib import suppress
from typing import Final

from cqueue.system.processes import all_pids, read_file, status_of

KILL_AFTER_S: Final = 0.5
"""The time between SIGTERM and SIGKILL."""
_POLL_S: Final = 0.02
_MARK: Final = "_CQUEUE_WORKER"
_SPARED: Final = b"cqueue-keeper"


def mark_programs() -> None:
    """Mark the programs that this process starts from now on."""
    os.environ[_MARK] = str(os.getpid())


def spare_this_process() -> None:
    """Give the lease keeper a name by which `end_programs` knows it. The keeper has to outlive its worker."""
    with suppress(OSError), open("/proc/self/comm", "wb") as file:  # noqa: PTH123 - pathlib is slow to import
        file.write(_SPARED)


def end_programs(*workers: int) -> None:
    """Send SIGTERM to the programs of these processes, and SIGKILL to those that still run after `KILL_AFTER_S`."""
    if sys.platform != "linux":
        return
    asked: set[int] = set()
    until_s = time.monotonic() + KILL_AFTER_S
    # The search is repeated, because a handler that has waited for one program may start the next.
    while programs := {pid for worker in workers for pid in _programs_of(worker, asked)}:
        is_late = time.monotonic() >= until_s
        for pid in programs if is_late else programs - asked:
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL if is_late else signal.SIGTERM)
        if is_late:
            return
        asked |= programs
        time.sleep(_POLL_S)


def _programs_of(worker: int, known: set[int]) -> set[int]:
    """The running programs of a process. Those in `known` were found before, and may be orphans by now."""
    if sys.platform != "linux":
        return set()
    mark, parents, found = f"\0{_MARK}={worker}\0".encode(), {}, {worker}
    for pid in all_pids() or ():
        with suppress(OSError):
            status = status_of(pid) if os.getsid(pid) == os.getsid(0) else None
            if status is not None and not status.has_ended and read_file(f"/proc/{pid}/comm").strip() != _SPARED:
                parents[pid] = status.parent
                if pid in known or mark in b"\0" + read_file(f"/proc/{pid}/environ"):
                    found.add(pid)
    while children := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= children
    return found - {worker}
