"""Keeps the bytes that wait for a slow peer: in memory up to a budget, and beyond that in files without a name.

So a peer that stalls holds up no other, and the memory of a process does not grow with the number of its peers.
Source: docs/contributing/adr/0022-data-in-transit.md.
"""

from __future__ import annotations

import os
import resource
import shutil
import tempfile
import weakref
from collections.abc import Iterator
from math import inf
from typing import Final

from cqueue.node.config import Settings
from cqueue.system import cgroups

MIB: Final = 1024 * 1024
SMALL_BYTES: Final = 16 * 1024
"""A request or response up to this size is small: it is not counted, and waits for no large one."""
MEMORY_SHARE: Final = 256
NODE_BYTES_MAX: Final = 16 * MIB
"""The web processes divide 1/MEMORY_SHARE of the node's memory as their budgets, but at most this many bytes."""
BUDGET_BYTES_MIN: Final = MIB
PIECE_BYTES: Final = 32 * 1024
"""What is sent of a file at a time, and stays in memory if the peer stalls."""
FILE_BYTES: Final = 16 * MIB
"""A file takes no more data from this size on. It disappears when all of its data has been used."""
DISK_SHARE: Final = 4
DISK_BYTES_MAX: Final = 1024 * MIB
"""The files of a process take at most 1/DISK_SHARE of the free disk space, and at most this many bytes."""


def budget_of(settings: Settings) -> int:
    """The bytes that one process of this node keeps in memory for slow peers, and that it works on at a time."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    limits += [limit_bytes for limit_bytes, _ in cgroups.memory_limits()]
    limits += [resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_DATA, resource.RLIMIT_AS)]
    memory_bytes = min([each for each in limits if each != resource.RLIM_INFINITY])
    node_bytes = min(memory_bytes // MEMORY_SHARE, NODE_BYTES_MAX)
    return max(node_bytes // web_processes_of(settings), BUDGET_BYTES_MIN)


def web_processes_of(settings: Settings) -> int:
    """The number of web processes. By default it is one less than the cores, which leaves a core to the replica."""
    return settings.workers or max(1, cgroups.usable_cores() - 1)


class _File:
    """A file without a name, which is closed with its last reference."""

    def __init__(self, directory: str) -> None:
        file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115 - the finalizer closes it
        weakref.finalize(self, file.close)
        self.descriptor = file.fileno()
        self.size = 0


class Spool:
    """Decides where the waiting bytes of one process are. directory: for the files; "" means the temporary directory.

    memory_bytes: how much is in memory now.
    _newest: returns the file that takes new data, while that file exists.
    """

    def __init__(self, budget_bytes: float = inf, directory: str = "") -> None:
        self._budget_bytes = budget_bytes
        self._directory = directory
        self.memory_bytes = 0
        self._files: weakref.WeakSet[_File] = weakref.WeakSet()
        self._newest: weakref.ref[_File] | None = None

    def has_memory_for(self, size: int) -> bool:
        """Whether so many more bytes may stay in memory. Data above the budget may stay there alone."""
        return not self.memory_bytes or self.memory_bytes + size <= self._budget_bytes

    def write(self, data: bytes) -> tuple[_File, int] | None:
        """Write data to a file, and return that file and the offset. Returns None if the disk cannot take the data."""
        try:
            file = self._newest() if self._newest is not None else None
            if file is None or file.size >= FILE_BYTES:
                file = self._new_file()
            if file is None or os.pwrite(file.descriptor, data, file.size) < len(data):
                return None
        except OSError:
            return None
        file.size += len(data)
        return file, file.size - len(data)

    def _new_file(self) -> _File | None:
        directory = self._directory or tempfile.gettempdir()
        allowed_bytes = min(shutil.disk_usage(directory).free // DISK_SHARE, DISK_BYTES_MAX)
        if (len(self._files) + 1) * FILE_BYTES > allowed_bytes:
            return None
        file = _File(directory)
        self._files.add(file)
        self._newest = weakref.ref(file)
        return file


of_process = Spool()
"""The spool of this process. A node replaces it before it starts its processes."""


class Spooled:
    """Bytes in the spool of this process, which they leave with the last reference to this object.

    is_excess: whether they are in memory beyond the budget, because the disk could not take them. Their owner should
        then give up its peer, if it can.
    """

    __slots__ = ("_data", "_place", "_spool", "is_excess", "size")

    def __init__(self, data: bytes) -> None:
        self._spool, self._data = of_process, b""
        self.size = len(data)
        fits = self._spool.has_memory_for(self.size)
        self._place = None if fits else self._spool.write(data)
        self.is_excess = not fits and self._place is None
        if self._place is None:
            self._data = data
            self._spool.memory_bytes += self.size

    def __del__(self) -> None:
        self._spool.memory_bytes -= len(self._data)

    def read(self) -> bytes:
        """All of the bytes."""
        if self._place is None:
            return self._data
        file, offset = self._place
        return os.pread(file.descriptor, self.size, offset)

    def pieces(self) -> Iterator[bytes]:
        """The bytes in pieces that a sender may hold for as long as its peer stalls."""
        if self._place is None:
            yield self._data
            return
        file, offset = self._place
        for start in range(0, self.size, PIECE_BYTES):
            yield os.pread(file.descriptor, min(PIECE_BYTES, self.size - start), offset + start)
