"""Ends the commands of `cqueue work` on Unix, each with all processes that it has started.

Each command has a Unix session. The process group is not enough: `timeout`, and shells with job control, put their
children into separate groups. A process that started its own session, as daemons do, is not included. Without /proc, as
on macOS, only the process group can be found.
"""

import mmap
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from cqueue.system.process_calls import all_pids, status_of

POLL_S: Final = 0.02
"""The pause between two checks whether the processes of a command have ended, in seconds."""
KILLED_S_MAX: Final = 2.0
"""How long to wait after SIGKILL: a process that waits for a disk or a network file system may never end."""

_STARTING: Final = -1


class RunningSessions:
    """Records the Unix session of each running command in shared memory, so that supervisor or worker can end it.

    count_max: how many sessions are recorded. Further commands run, but are not ended if the worker is killed.
    """

    def __init__(self, count_max: int) -> None:
        self._pids = memoryview(mmap.mmap(-1, 8 * (count_max + 1))).cast("q")
        self._free = list(range(1, count_max + 1))

    @contextmanager
    def starting(self) -> Iterator[Callable[[int], None]]:
        """Reserve an entry for a command during the `with` block, and yield the function that records its pid."""
        place = self._free.pop() if self._free else 0
        self._pids[place] = _STARTING
        try:
            yield partial(self._pids.__setitem__, place)
        finally:
            self._pids[place] = 0
            if place:
                self._free.append(place)

    def end_one(self, pid: int, kill_after_s: float) -> Iterator[None]:
        """Send SIGTERM to a command's session, and SIGKILL after `kill_after_s`. Pause for `POLL_S` at each yield."""
        return end(pid, kill_after_s)

    def kill(self, pid: int) -> None:
        """Kill the session of one command."""
        send(pid, signal.SIGKILL)

    def end(self, kill_after_s: float) -> None:
        """Send SIGTERM to all recorded sessions, and SIGKILL after `kill_after_s`; wait until they have ended."""
        known = self._pids[1:].tolist()
        found = {pid for pid in known if pid > 0}
        if _STARTING in known:
            # A process was killed before it could record a session that it had started. The session's leader was its
            # child, and is now a child of this process.
            found |= {pid for pid in all_pids() or () if _parent_of(pid) == os.getpid() and _lives_in(pid, pid)}
        ends = [end(session, kill_after_s) for session in found]
        while ends := [each for each in ends if next(each, self) is None]:
            time.sleep(POLL_S)


def living(session: int) -> list[int]:
    """The running processes of a session."""
    if (pids := all_pids()) is not None:
        return [pid for pid in pids if _lives_in(session, pid)]
    try:
        os.killpg(session, 0)
    except OSError:
        return []
    return [session]


def send(session: int, *numbers: signal.Signals) -> None:
    """Send signals to all processes of a session."""
    for number in numbers:
        # Signal the group as a whole first, to include processes that are just being forked.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(session, number)
        for pid in living(session):
            with suppress(ProcessLookupError, PermissionError):
                if os.getpgid(pid) != session:
                    os.kill(pid, number)


def end(session: int, kill_after_s: float) -> Iterator[None]:
    """Send SIGTERM to a session, and SIGKILL after `kill_after_s`. The caller pauses for `POLL_S` at each yield."""
    if kill_after_s and living(session):
        # A stopped process handles SIGTERM only after SIGCONT.
        send(session, signal.SIGTERM, signal.SIGCONT)
        until_s = time.monotonic() + kill_after_s
        while living(session) and time.monotonic() < until_s:
            yield
    until_s = time.monotonic() + KILLED_S_MAX
    while living(session) and time.monotonic() < until_s:
        send(session, signal.SIGKILL)
        yield


def _lives_in(session: int, pid: int) -> bool:
    try:
        return os.getsid(pid) == session and (status := status_of(pid)) is not None and not status.has_ended
    except OSError:
        return False


def _parent_of(pid: int) -> int:
    status = status_of(pid)
    return 0 if status is None else status.parent
