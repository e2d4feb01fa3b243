"""Ends the commands of `cqueue work` on Windows, each with all processes that it has started.

Windows has no sessions and no SIGTERM. Each command is put into a job object, which its children join. Windows kills
the processes of a job object when the worker asks for that, and when the worker ends for whatever reason. So a command
gets no time to clean up. A process that a command starts before the worker has recorded the command is not included.

Source: Microsoft, Job Objects and `JOBOBJECT_EXTENDED_LIMIT_INFORMATION`.
"""

import ctypes
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from ctypes import c_int64, c_size_t, c_uint32, c_uint64, c_void_p
from functools import partial
from typing import Final

_EXTENDED_LIMIT_INFORMATION: Final = 9
_KILL_ON_JOB_CLOSE: Final = 0x2000
_SET_QUOTA_AND_TERMINATE: Final = 0x0101
"""The rights to a process that `AssignProcessToJobObject` needs."""
_EXIT_KILLED: Final = 1


class _Limits(ctypes.Structure):
    """`JOBOBJECT_EXTENDED_LIMIT_INFORMATION`, of which only the flags are used."""

    _fields_ = (
        ("time_limits", c_int64 * 2),
        ("flags", c_uint32),
        ("working_set_sizes", c_size_t * 2),
        ("active_processes", c_uint32),
        ("affinity", c_size_t),
        ("classes", c_uint32 * 2),
        ("io_counters", c_uint64 * 6),
        ("memory_sizes", c_size_t * 4),
    )


class JobObjects:
    """Tracks the running commands of a worker on Windows. Implements `cqueue.worker.subprocess_handler.Commands`."""

    def __init__(self) -> None:
        self._jobs: dict[int, c_void_p] = {}
        """{pid of a command: its job object}"""

    @contextmanager
    def starting(self) -> Iterator[Callable[[int], None]]:
        """Surround the run of a command. Yields the function that puts the command's pid into a new job object."""
        with ExitStack() as cleanup:
            yield partial(self._record, cleanup)

    def end_one(self, pid: int, kill_after_s: float) -> Iterator[None]:  # noqa: ARG002 - required by the interface
        """Kill a command and its processes at once. Windows has no graceful stop, so `kill_after_s` is ignored."""
        self.kill(pid)
        yield

    def kill(self, pid: int) -> None:
        """Kill a command and all processes that it has started."""
        if pid in self._jobs:
            _call("TerminateJobObject", self._jobs[pid], _EXIT_KILLED)

    def _record(self, cleanup: ExitStack, pid: int) -> None:
        job = self._jobs[pid] = _call("CreateJobObjectW", None, None)
        cleanup.callback(self._jobs.pop, pid, None)
        cleanup.callback(_call, "CloseHandle", job)
        _set_flags(job, _KILL_ON_JOB_CLOSE)
        cleanup.callback(_set_flags, job, 0)  # the background processes of a command that has succeeded continue
        with suppress(OSError):  # the command has ended already
            process = _call("OpenProcess", _SET_QUOTA_AND_TERMINATE, 0, pid)
            cleanup.callback(_call, "CloseHandle", process)
            _call("AssignProcessToJobObject", job, process)


def _set_flags(job: c_void_p, flags: int) -> None:
    limits = _Limits(flags=flags)
    _call("SetInformationJobObject", job, _EXTENDED_LIMIT_INFORMATION, ctypes.byref(limits), ctypes.sizeof(limits))


def _call(name: str, *arguments: object) -> c_void_p:
    """Call a function of kernel32 that returns a handle or a truth value. Windows uses only 32 bits of a handle."""
    if sys.platform != "win32":
        raise OSError("only Windows has job objects")
    result = getattr(ctypes.WinDLL("kernel32", use_last_error=True), name)(*arguments)
    if not result:
        raise ctypes.WinError(ctypes.get_last_error())
    return c_void_p(result)
