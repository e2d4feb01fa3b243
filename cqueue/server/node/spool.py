"""Keeps the bytes that wait for a slow peer: in memory up to a budget, and beyond that in files without a name.

So a peer that stalls holds up no other, and the memory of a process does not grow with the number of its peers. A
node without a data directory, or with a full disk, keeps the rest in memory, too, for as long as it has some to spare.
Source: docs/contributing/adr/0022-data-in-transit.md.
"""

import os
import shutil
import tempfile
import weakref
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain
from math import inf
from typing import Final

from cqueue.errors import Unavailable
from cqueue.server.node.config import Settings
from cqueue.server.node.memory import MIB, measure
from cqueue.system import cgroups

SMALL_BYTES: Final = 16 * 1024
"""A request or response up to this size is small: it is not counted, and waits for no large one."""
REPORT_BYTES: Final = 64 * 1024
"""A request up to this size is never refused for lack of memory. It can extend or conclude a thousand jobs."""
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
    node_bytes = min(measure().limit_bytes // MEMORY_SHARE, NODE_BYTES_MAX)
    return max(node_bytes // web_processes_of(settings), BUDGET_BYTES_MIN)


def web_processes_of(settings: Settings) -> int:
    """The number of web processes. By default it is one less than the cores, which leaves a core to the replica."""
    return settings.workers or max(1, cgroups.usable_cores() - 1)


def no_memory() -> Unavailable:
    """The refusal of a large request for which this process has no memory at present."""
    return Unavailable(
        "this node has no memory for further large requests at the moment, so this request was not carried out: try "
        "again later, send fewer large requests at a time, or give the node more memory",
        code="overloaded",
    )


class _File:
    """A file without a name, which is closed with its last reference."""

    def __init__(self, directory: str) -> None:
        self.opened = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115 - the finalizer closes it
        weakref.finalize(self, self.opened.close)
        self.size = 0


class Spool:
    """Decides where the waiting bytes of one process are. directory: for the files; with "", there are none.

    memory_bytes: how much is in memory now.
    _newest: returns the file that takes new data, while that file exists.
    _credit_bytes: how much more may exceed the budget before the free memory is measured again.
    """

    def __init__(self, budget_bytes: float = inf, directory: str = "") -> None:
        self._budget_bytes = budget_bytes
        self._directory = directory
        self.memory_bytes = self._credit_bytes = 0
        self._files: weakref.WeakSet[_File] = weakref.WeakSet()
        self._newest: weakref.ref[_File] | None = None

    def has_memory_for(self, size: int) -> bool:
        """Whether so many more bytes may stay in memory. Data above the budget may stay there alone."""
        return not self.memory_bytes or self.memory_bytes + size <= self._budget_bytes

    @property
    def is_over_budget(self) -> bool:
        """Whether the memory holds more than the budget, as it does if there is no disk for the rest."""
        return self.memory_bytes > self._budget_bytes

    def can_spare(self, size: int) -> bool:
        """Whether the node has so much free memory for data that exceeds the budget.

        What the spool holds counts twice, so that it leaves half of the spare memory to the node's other processes.
        """
        self._credit_bytes -= size
        if self._credit_bytes >= 0:
            return True
        is_used_up = measure().is_used_up_by(self.memory_bytes + size + MIB)
        self._credit_bytes = 0 if is_used_up else MIB
        return not is_used_up

    def write(self, data: bytes) -> tuple[_File, int] | None:
        """Write data to a file, and return that file and the offset. Returns None if the disk cannot take the data."""
        try:
            if not self._has_disk_space_for(len(data)):
                return None
            file = self._current_file()
            if os.pwrite(file.opened.fileno(), data, file.size) < len(data):
                return None
        except OSError:
            return None
        file.size += len(data)
        return file, file.size - len(data)

    def _has_disk_space_for(self, size: int) -> bool:
        if not self._directory:
            return False
        allowed_bytes = min(shutil.disk_usage(self._directory).free // DISK_SHARE, DISK_BYTES_MAX)
        return sum([file.size for file in self._files]) + size <= allowed_bytes

    def _current_file(self) -> _File:
        file = None if self._newest is None else self._newest()
        if file is None or file.size >= FILE_BYTES:
            file = _File(self._directory)
            self._files.add(file)
            self._newest = weakref.ref(file)
        return file


of_process = Spool()
"""The spool of this process. A node replaces it before it starts its processes."""


class Spooled:
    """Bytes in the spool of this process, which they leave with the last reference to this object.

    is_excess: whether neither the disk nor the memory had space for them. They are in memory all the same, and their
        owner should give up its peer, if it can.
    """

    __slots__ = ("_data", "_place", "_spool", "is_excess", "size")

    def __init__(self, data: bytes) -> None:
        self._spool, self._data = of_process, b""
        self.size = len(data)
        self._place: tuple[_File, int] | None = None
        self.is_excess = False
        if not self._spool.has_memory_for(self.size):
            self._place = self._spool.write(data)
            if self._place is not None:
                return
            self.is_excess = not self._spool.can_spare(self.size)
        self._data = data
        self._spool.memory_bytes += self.size

    def __del__(self) -> None:
        self._spool.memory_bytes -= len(self._data)
        if self._place is None:
            return
        # The data of a stalled peer can keep the file open, also after the job that these bytes belong to is erased.
        file, offset = self._place
        with suppress(OSError, ValueError):  # The garbage collector may have closed the file first.
            os.pwrite(file.opened.fileno(), bytes(self.size), offset)

    def read(self) -> bytes:
        """All of the bytes."""
        if self._place is None:
            return self._data
        file, offset = self._place
        return os.pread(file.opened.fileno(), self.size, offset)

    def pieces(self) -> Iterator[bytes]:
        """The bytes in pieces that a sender may hold for as long as its peer stalls."""
        if self._place is None:
            yield self._data
            return
        file, offset = self._place
        for start in range(0, self.size, PIECE_BYTES):
            yield os.pread(file.opened.fileno(), min(PIECE_BYTES, self.size - start), offset + start)


class SpooledParts:
    """A body or message that enters the spool part by part. It can be read in pieces any number of times.

    Raises:
        Unavailable: it is large, and neither the disk nor the memory has space for it.
    """

    def __init__(self, parts: Iterable[bytes] = ()) -> None:
        self._parts: list[Spooled] = []
        self.size = 0
        for part in map(Spooled, parts):  # With `map`, no variable keeps a part in memory until the next one arrives.
            self.add(part)

    def add(self, part: Spooled) -> None:
        """Append a part."""
        self.size += part.size
        if part.is_excess and self.size > REPORT_BYTES:
            raise no_memory()
        self._parts.append(part)

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(map(Spooled.pieces, self._parts))

    def read(self) -> bytes:
        """All of the bytes."""
        return b"".join([part.read() for part in self._parts])

    def close(self) -> None:
        """Remove the parts from the spool."""
        self._parts.clear()
