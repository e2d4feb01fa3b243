"""Owns what differs between Linux, macOS and Windows. No other module tests `sys.platform`.

Linux is the system for production, and has everything. macOS runs everything that a developer uses. Windows runs the
client, the commands that call a node, and a worker with one process. docs/get-started/installation.md has the table for
users.

    files          syncing, allocating and locking files; files that processes share; the limit of open files
    sockets        options and state of TCP connections; the socket between the processes of a node
    processes      the end of a child with its parent; forks on macOS; the CPU time and memory of a process
    cgroups        the limits of a container or a unit of systemd
    signals        waiting for signals; asking a child to stop; Ctrl-C during a wait
    green_threads  waiting for a socket in a program that has patched its sockets, but not `select`
    terminal       encodings of the standard streams; single keys
    clock          the real clock, while a test has frozen the time; a clock that counts a suspend
    programs       ending the programs that a hanging handler has started
    sessions       ending a command with all of its processes, on Unix
    job_objects    the same on Windows

Each function says what a system lacks, and names the documentation that the call was checked against. Manual pages and
headers of macOS are those of Apple's kernel, xnu-11417. "Python" is the library reference, and "Microsoft" is the
reference of Win32 and of the C runtime. Other Unix systems, such as FreeBSD, are not tested.

Code that only Unix runs, such as that of a node, uses what Linux and macOS have in common directly.
"""

import os
import sys
from collections.abc import Callable
from typing import Final

from cqueue.errors import Unusable

IS_UNIX: Final = sys.platform != "win32"
"""Whether the system has `fork`, the signals of POSIX and Unix sockets. Windows has none of them."""
IS_LINUX: Final = sys.platform == "linux"
"""Whether the system can find the programs of a process that has ended."""

_EXIT_USAGE: Final = 2


def needs_unix(what: str) -> Unusable:
    """Return the error which says that the feature `what` does not run on Windows."""
    return Unusable(f"{what} needs Linux or macOS; on Windows, run it in WSL or in a container", exit_code=_EXIT_USAGE)


def require_unix(what: str) -> None:
    """Raise an error on Windows, where the feature `what` does not run. Call this before the feature does anything.

    Raises:
        Unusable: this system is Windows.
    """
    if not IS_UNIX:
        raise needs_unix(what)


def register_at_fork(**functions: Callable[[], object]) -> None:
    """Like `os.register_at_fork`, which Windows neither has nor needs."""
    if sys.platform != "win32":
        os.register_at_fork(**functions)
