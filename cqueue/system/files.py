"""File operations that differ between Linux, macOS and Windows: syncs, locks, shared files and descriptors."""

import errno
import os
import stat
import sys
from contextlib import suppress
from typing import IO, TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path

if sys.platform != "win32":
    import fcntl

OPEN_FILES_MAX: Final = 10_240
"""A limit of open files that macOS accepts. Source: getrlimit(2), and `OPEN_MAX` in sys/syslimits.h."""

_F_GETPATH: Final = 50
_F_FULLFSYNC: Final = 51
"""Source: sys/fcntl.h of macOS."""
_PATH_BYTES_MAX: Final = 1024
_UNSUPPORTED: Final = frozenset({errno.ENOTSUP, errno.EINVAL, errno.ENOTTY})
_LOCKED_BYTE: Final = 2**40
"""Windows lets no other process read a locked byte, so the lock is at 1 TiB, behind the end of the file."""
_MEMORY: Final = "/dev/shm"  # noqa: S108 - its users give their files random names


# -- durability ------------------------------------------------------------------------------------


def sync(descriptor: int) -> None:
    """Put a file on disk, so that the file survives a power cut.

    On macOS, `fsync` leaves the data in the cache of the drive, and only `F_FULLFSYNC` empties that cache. A file
    system without `F_FULLFSYNC`, such as one on the network, gets `fsync`, and may lose data in a power cut.
    Source: fsync(2) and fcntl(2) of macOS.

    Raises:
        OSError: the sync failed. It is not repeated, because a second sync could succeed although data is lost.
    """
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, _F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Sync a file's data to disk. Linux skips the timestamps, which is faster. Source: Python, `os.fdatasync`."""
    if sys.platform == "linux":
        os.fdatasync(descriptor)
    else:
        sync(descriptor)


def sync_directory(directory: Path) -> None:
    """Sync a directory, so that created and renamed files survive a crash.

    On Windows, Python cannot open a directory. A power cut there may undo the last change of a name.
    """
    if sys.platform != "win32":
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            sync(descriptor)
        finally:
            os.close(descriptor)


def allocate(descriptor: int, start: int, length: int) -> None:
    """Reserve disk space for a range of a file. A shorter file is extended with zeros.

    Python has no `posix_fallocate` on macOS. There the zeros are written, which is slower and moves the file's offset.
    """
    if sys.platform == "linux":
        os.posix_fallocate(descriptor, start, length)
        return
    while (missing := start + length - os.lseek(descriptor, 0, os.SEEK_END)) > 0:
        os.write(descriptor, bytes(missing))


# -- locks and permissions -------------------------------------------------------------------------


def lock(descriptor: int) -> None:
    """Lock a file against other processes that call this function, until the file is closed.

    Source: Microsoft, `_locking`; Python, `msvcrt.locking`.

    Raises:
        OSError: another process has the lock, or the file cannot be locked.
    """
    if sys.platform != "win32":
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    elif stat.S_ISREG(os.fstat(descriptor).st_mode):  # a pipe has no bytes to lock
        import msvcrt  # noqa: PLC0415 - only Windows has it

        place = os.lseek(descriptor, 0, os.SEEK_CUR)
        os.lseek(descriptor, _LOCKED_BYTE, os.SEEK_SET)
        try:
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        finally:
            os.lseek(descriptor, place, os.SEEK_SET)


def is_open_to_others(mode: int) -> bool:
    """Whether the `st_mode` of a file gives other users any access.

    The mode says nothing about users on Windows, so such a file is not noticed there. Source: Python, `os.chmod`.
    """
    return sys.platform != "win32" and bool(mode & (stat.S_IRWXG | stat.S_IRWXO))


# -- files that processes share --------------------------------------------------------------------


def memory_directory() -> str | None:
    """Return a RAM-backed directory for temporary files, or None if the system has none. Only Linux has one."""
    return _MEMORY if os.access(_MEMORY, os.W_OK | os.X_OK) else None


def memory_file() -> int:
    """Create a file without a name, to map or to share with a child; returns its descriptor.

    Only Linux keeps the file off the disk. Source: Python, `os.memfd_create`.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):  # a Python that was built for an old glibc lacks it
        return os.memfd_create("cqueue")
    import tempfile  # noqa: PLC0415 - the lease keeper starts with every worker and should load little

    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def shared_file(directory: str | None) -> tuple[IO[bytes], str]:
    """Create a temporary file, and return it with a path by which other processes of this user can open it.

    On Linux the file has no name, and disappears with the processes that have it open (proc(5)). On macOS the
    file has a name until it is closed, so a process that is killed leaves the file behind.
    """
    import tempfile  # noqa: PLC0415 - as above

    if sys.platform == "linux":
        file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 - the caller closes it
        return file, f"/proc/{os.getpid()}/fd/{file.fileno()}"
    named = tempfile.NamedTemporaryFile(dir=directory, prefix=".cqueue-", suffix=".part")  # noqa: SIM115 - as above
    return named, named.name


# -- open files: for Unix only ---------------------------------------------------------------------


def path_of(descriptor: int) -> str:
    """The path of an open file, followed by " (deleted)" if the file has no name any more.

    Source: proc(5); `F_GETPATH` in fcntl(2) of macOS.
    """
    try:
        return os.readlink(f"/proc/self/fd/{descriptor}")  # noqa: PTH115 - called often
    except FileNotFoundError:
        if sys.platform == "darwin":
            path = os.fsdecode(fcntl.fcntl(descriptor, _F_GETPATH, bytes(_PATH_BYTES_MAX)).partition(b"\0")[0])
            return path if os.fstat(descriptor).st_nlink else f"{path} (deleted)"
        raise


def open_descriptors() -> list[int]:
    """List the open descriptors of this process, and the one used to read the list, which is already closed."""
    directory = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"
    return [int(name) for name in os.listdir(directory)]  # noqa: PTH208 - see `memory_file`


def allow_open_files(needed: int) -> int:
    """Raise the soft limit of open files; returns how many of the needed files the system allows.

    macOS may refuse a limit above `OPEN_FILES_MAX`, even if the hard limit is infinite. Source: getrlimit(2) of macOS.
    """
    if sys.platform == "win32":
        return needed
    import resource  # noqa: PLC0415 - only Unix has it

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = needed if hard == resource.RLIM_INFINITY else min(hard, needed)
    for limit in (allowed, min(allowed, OPEN_FILES_MAX)):
        with suppress(ValueError, OSError):
            if limit > soft != resource.RLIM_INFINITY:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return limit
    return soft


def raise_low_limit_of_open_files() -> None:
    """On macOS, allow `OPEN_FILES_MAX` open files. The default of 256 is too low for a worker with many handlers."""
    if sys.platform == "darwin":
        allow_open_files(OPEN_FILES_MAX)
