"""Process operations that differ between Linux, macOS and Windows: dying with the parent, forks, CPU time, memory.

The lease keeper of every worker loads this module, so slow imports wait until they are needed.
"""

import _thread
import os
import signal
import sys
from collections.abc import Container
from contextlib import suppress
from time import sleep  # bound now, before gevent replaces it with one that needs an event loop
from typing import Final, NamedTuple

from cqueue.system import signals

IS_FORK_SAFE: Final = sys.platform == "linux"
"""Whether a fork may use every library. On macOS, system frameworks may crash there. Source: Python, `multiprocessing`.
"""
PARENT_CHECK_S: Final = 0.1

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
"""Source: prctl(2). The first setting survives exec, and is cleared in a forked child."""
_PROC_PIDTASKINFO: Final = 4
_TASKINFO_WORDS: Final = 12
"""`struct proc_taskinfo` has 96 bytes, and begins with the virtual size, the resident size, the user time and the
system time, as 64 bits each. Source: sys/proc_info.h and libproc.c of macOS."""
_FORK_CHECK_VARIABLE: Final = "OBJC_DISABLE_INITIALIZE_FORK_SAFETY"
"""Source: runtime/objc-env.h of Apple's objc4."""

_watched_parents: Final[dict[int, int]] = {}
"""Maps a pid to the parent pid that its thread watches. A fork inherits no thread, and finds no entry for its pid."""


# -- the end of a parent ---------------------------------------------------------------------------


def die_with_parent(parent_pid: int | None = None) -> None:
    """Kill this process as soon as its parent ends, for whatever reason.

    On Linux the kernel does so. The "parent" is the thread that forked this process, so fork from a main thread. If the
    parent has already ended, no signal would arrive; given `parent_pid`, this function notices and kills the process.

    On macOS and Windows a thread watches the parent. The thread needs the GIL, so a process that holds the GIL, or that
    is stopped, outlives its parent meanwhile. Source: Python, `os.getppid`; Microsoft, `WaitForSingleObject`.
    """
    if sys.platform == "linux":
        _control(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if parent_pid is not None and os.getppid() != parent_pid:
            signals.kill(os.getpid())
    elif os.getpid() not in _watched_parents:
        _watched_parents[os.getpid()] = parent_pid = parent_pid or os.getppid()
        # A thread inherits the blocked signals, and this thread must not take signals that the main thread waits for.
        # The module `threading` does not know the thread, so neither gevent nor the end of the program deals with it.
        before = signals.block(signal.valid_signals())
        try:
            _thread.start_new_thread(_watch_parent, (parent_pid,))
        finally:
            signals.restore(before)


def outlive_parent() -> None:
    """Let this process keep running after its parent ends, which undoes `die_with_parent`."""
    _control(_PR_SET_PDEATHSIG, 0)
    _watched_parents.pop(os.getpid(), None)


def _watch_parent(parent_pid: int) -> None:
    if sys.platform == "win32":
        import _winapi  # noqa: PLC0415 - only Windows has it

        with suppress(OSError):  # the parent has ended already
            parent = _winapi.OpenProcess(_winapi.SYNCHRONIZE, False, parent_pid)
            _winapi.WaitForSingleObject(parent, _winapi.INFINITE)
    else:
        while os.getppid() == parent_pid and os.getpid() in _watched_parents:
            sleep(PARENT_CHECK_S)
    if os.getpid() in _watched_parents:
        signals.kill(os.getpid())


def adopt_orphans() -> None:
    """Become the parent of descendants whose parent ends. Only Linux can do so; elsewhere the system adopts them."""
    _control(_PR_SET_CHILD_SUBREAPER, 1)


def reap_orphans(own_children: Container[int]) -> None:
    """In the first process of a Linux container, which inherits all orphans: remove those that have ended.

    Only a process that runs no handlers may call this, or a handler's subprocess would lose its exit code.
    """
    if sys.platform == "linux" and os.getpid() == 1:
        with suppress(ChildProcessError):
            while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                if ended.si_pid in own_children:
                    return
                os.waitpid(ended.si_pid, 0)


def _control(option: int, value: int) -> None:
    if sys.platform == "linux":
        import ctypes  # noqa: PLC0415 - see the module's docstring

        ctypes.CDLL(None).prctl(option, value, 0, 0, 0)


# -- forks on macOS --------------------------------------------------------------------------------


def restart_for_forks() -> None:
    """On macOS, start this program again with the variable that lets its forks use system frameworks.

    Otherwise Objective-C ends a fork when the fork first uses a class, if the parent had a second thread, such as that
    of `die_with_parent`. The variable is read only when a program starts. Call this function before any other work.

    A program that has changed `sys.argv` is not started again, because it would repeat what it has done so far.
    """
    arguments = sys.argv[1:]
    is_as_started = sys.orig_argv[-len(arguments) :] == arguments
    if sys.platform == "darwin" and is_as_started and _FORK_CHECK_VARIABLE not in os.environ:
        environment = {**os.environ, _FORK_CHECK_VARIABLE: "YES"}
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)  # noqa: S606 - this same program


def avoid_frameworks() -> None:
    """In a fork on macOS: keep urllib, requests and httpx from asking the system for proxies, which can crash the fork.

    They ask only if no variable such as `https_proxy` or `no_proxy` is set. So a fork uses the proxies in variables,
    but not those in the system settings. Source: Python, `urllib.request`.
    """
    if sys.platform == "darwin" and not any(
        name.lower().endswith("_proxy") and os.environ[name] for name in os.environ
    ):
        os.environ["no_proxy"] = "localhost"


# -- measurements ----------------------------------------------------------------------------------


class Status(NamedTuple):
    """A process's entry in /proc. `has_ended` is true for a zombie, not yet reaped. Source: proc(5)."""

    has_ended: bool
    parent: int
    processor_ticks: int
    started_ticks: int


def status_of(pid: int | str) -> Status | None:
    """The status of a process; None if the process is gone, or if the system has no /proc."""
    try:
        fields = read_file(f"/proc/{pid}/stat").rpartition(b")")[2].split()
    except OSError:
        return None
    return Status(fields[0] in {b"Z", b"X"}, int(fields[1]), int(fields[11]) + int(fields[12]), int(fields[19]))


def all_pids() -> list[int] | None:
    """Return the pids of all processes, or None without /proc. Callers can then reach only process groups."""
    if sys.platform == "linux":
        with suppress(OSError):
            return [int(name) for name in os.listdir("/proc") if name.isdecimal()]  # noqa: PTH208 - pathlib is slow to import
    return None


def processor_time(pid: int) -> int | None:
    """Return the CPU time of a process in a system-specific unit, or None if the system does not report it."""
    if sys.platform == "darwin":
        task = _task_info(pid)
        return None if task is None else task[2] + task[3]
    status = status_of(pid)
    return None if status is None else status.processor_ticks


def thread_processor_s(native_id: int) -> float:
    """The CPU time of a thread of this process; 0 if the thread has ended, or if the system has no /proc."""
    status = status_of(f"self/task/{native_id}")
    if sys.platform == "win32" or status is None:
        return 0.0
    return status.processor_ticks / os.sysconf("SC_CLK_TCK")


def thread_delay_s(native_id: int) -> float:
    """How long a thread of this process has waited for a core; 0 if the system does not tell. Source: proc(5)."""
    try:
        return int(read_file(f"/proc/self/task/{native_id}/schedstat").split()[1]) / 1e9
    except OSError:
        return 0.0


def resident_bytes() -> int:
    """Return the resident memory of this process, or its peak if the current size is unknown. Windows returns 0."""
    if sys.platform == "win32":
        return 0
    import resource  # noqa: PLC0415 - only Unix has it

    if sys.platform == "darwin":
        task = _task_info(os.getpid())
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss if task is None else task[1]
    try:
        return int(read_file("/proc/self/statm").split()[1]) * resource.getpagesize()
    except OSError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


def own_memory() -> dict[str, int]:
    """Return the memory sizes of this process in bytes, keyed by their names in /proc/self/status.

    macOS has only `RssAnon`, which includes mapped files there.
    """
    return _sizes_in("/proc/self/status") or {"RssAnon": resident_bytes()}


def peak_bytes_of_fork(pid: int) -> int:
    """The most memory that a fork of this process has needed, without files and inherited memory; 0 without /proc."""
    sizes = _sizes_in(f"/proc/{pid}/status")
    return max(sizes.get("VmHWM", 0) - sizes.get("RssFile", 0) - own_memory().get("RssAnon", 0), 0)


def machine_memory() -> dict[str, int]:
    """Sizes of the machine's memory in bytes, by their names in /proc/meminfo.

    macOS has none of them, so a node there does not notice that other programs use up the memory.
    """
    return _sizes_in("/proc/meminfo")


def allowed_cores() -> int:
    """The number of cores on which this process may run. Only Linux can restrict a process to some of them."""
    if sys.platform == "linux":
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def _sizes_in(path: str) -> dict[str, int]:
    """Read the sizes that cqueue needs from a file in /proc, in bytes. The result is empty on systems without /proc."""
    import re  # noqa: PLC0415 - see the module's docstring

    with suppress(OSError):
        found = re.findall(
            rb"\n(RssAnon|RssFile|VmHWM|VmData|VmSize|MemAvailable|SwapFree):\s+(\d+) kB", read_file(path)
        )
        return {name.decode(): int(kib) * 1024 for name, kib in found}
    return {}


def read_file(path: str) -> bytes:
    """Read a file in /proc."""
    with open(path, "rb") as file:  # noqa: PTH123 - pathlib takes longer to import than this runs
        return file.read()


def _task_info(pid: int) -> list[int] | None:
    """The `struct proc_taskinfo` of a process on macOS, in words of 64 bits; None if the call fails."""
    import ctypes  # noqa: PLC0415 - see the module's docstring

    words = (ctypes.c_uint64 * _TASKINFO_WORDS)()
    call, size = getattr(ctypes.CDLL(None), "proc_pidinfo", None), ctypes.sizeof(words)
    return list(words) if call and call(pid, _PROC_PIDTASKINFO, ctypes.c_uint64(0), words, size) == size else None
