"""`SharedNote`: a few bytes that all processes of a worker can write, and that outlive each process."""

import mmap
import struct
from typing import Final
from zlib import crc32

BYTES_MAX: Final = 65_536
"""A longer note is not stored."""
_HEAD: Final = struct.Struct("II")


class SharedNote:
    """The parent creates the note before it forks. There is no lock, because a process may die at any time."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _HEAD.size + BYTES_MAX)

    def write(self, data: bytes) -> None:
        """Replace the note."""
        if len(data) <= BYTES_MAX:
            self._memory[: _HEAD.size + len(data)] = _HEAD.pack(len(data), crc32(data)) + data

    def read(self) -> bytes:
        """The last note. It is empty if there is none, or if another process is just writing one."""
        length, checksum = _HEAD.unpack_from(self._memory)
        data = self._memory[_HEAD.size : _HEAD.size + length]
        return data if crc32(data) == checksum else b""
