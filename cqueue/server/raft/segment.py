"""One file of a node's journal: a header, then records, each with a checksum of its contents and its position.

    file    header · records · zeros, where space was allocated ahead
    header  NAME · format u8 · is followed u8 · number u64 · end of the previous segment u64 · synced end u64 ·
            CRC-32 of these
    record  length u32 · CRC-32 · payload

All integers are big-endian. An unreadable record ends the segment if its write was interrupted, which shows in a part
that is still zero. Otherwise the record is damaged. Everything before the *synced end* was on disk when the header was
written, so a bad record there is always damage. If a segment *is followed*, a missing next segment is damage too.
"""

import os
import struct
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from cqueue.server.raft.data_directory import FILE_MODE, damaged_file, replace_by_copy, restore_file
from cqueue.server.raft.threads import Thread
from cqueue.system import files
from cqueue.system.files import sync_directory

NAME: Final = b"cqueue journal"
FORMAT: Final = 2
"""The version of the journal's file format. Format 1 was a SQLite file, see `cqueue.server.raft.sqlite_journal`."""
ALLOCATED_BYTES: Final = 256 * 1024
"""Bytes that are allocated ahead of the last record: syncing a file that does not grow takes half the time."""
_FIELDS: Final = struct.Struct(f">{len(NAME)}sB?QQQ")
_CRC: Final = struct.Struct(">I")
_RECORD: Final = struct.Struct(">II")
_LENGTH_BYTES: Final = 4
_PLACE: Final = struct.Struct(">QQ")
HEADER_BYTES: Final = _FIELDS.size + _CRC.size
_SECTOR_BYTES: Final = 512
"""The least that a disk writes at once."""
_UNWRITTEN: Final = bytes(64)
"""A run of zeros that shows that a part of a record was never written.

Its size is a cache line: while a page is on its way to disk, the next record may be copied into the page.
"""


class Segment:
    """A file of the journal, open for writing once `append` or `create` was called.

    number: the segment's sequence number.
    previous_end: the size of the previous segment, without preallocated space.
    synced_end: the offset up to which this segment and all earlier ones are known to be on disk. It is 0 if even the
        earlier segments may not be on disk.
    is_followed: whether a later segment is known to be on disk.
    end: the offset of the next record. cut_bytes: the size of the unfinished record that `records` found there.
    last_index: highest log index of an entry that only this segment holds; see `cqueue.server.raft.file_log_store`.
    first_index: lowest log index of an entry that was written to this segment, or 0 if no entry was written.
    """

    def __init__(
        self, path: Path, number: int, previous_end: int, synced_end: int, *, is_followed: bool = False
    ) -> None:
        self.path = path
        self.number = number
        self.previous_end = previous_end
        self.synced_end = synced_end
        self.is_followed = is_followed
        self.end = HEADER_BYTES
        self.cut_bytes = 0
        self.first_index = self.last_index = 0
        self._allocated_end = 0
        self._descriptor: int | None = None
        self._is_new = False

    @classmethod
    def create(cls, directory: Path, previous: Self | None, *, is_synced: bool) -> Self:
        """Create the segment after `previous`; `is_synced` says whether all earlier segments are on disk."""
        number, previous_end = (1, 0) if previous is None else (previous.number + 1, previous.end)
        segment = cls(directory / f"{number:012}", number, previous_end, HEADER_BYTES if is_synced else 0)
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        segment._descriptor = os.open(segment.path, flags, FILE_MODE)
        segment._is_new = True
        segment._write(segment._header(), 0)
        return segment

    @classmethod
    def read_header(cls, path: Path) -> Self | None:
        """The segment in an existing file; None if its creation was interrupted.

        Raises:
            Unusable: the header is damaged.
        """
        with path.open("rb") as file:
            header = file.read(HEADER_BYTES)
        if not header.strip(b"\0"):
            return None
        if len(header) == HEADER_BYTES:
            name, its_format, is_followed, number, previous_end, synced_end = _FIELDS.unpack_from(header)
            if name == NAME and _CRC.unpack_from(header, _FIELDS.size)[0] == zlib.crc32(header[: _FIELDS.size]):
                if its_format != FORMAT:
                    raise damaged_file(path, f"unsupported format {its_format}, this version reads format {FORMAT}")
                return cls(path, number, previous_end, synced_end, is_followed=is_followed)
        raise damaged_file(path, "its header is damaged")

    def _header(self) -> bytes:
        fields = _FIELDS.pack(NAME, FORMAT, self.is_followed, self.number, self.previous_end, self.synced_end)
        return fields + _CRC.pack(zlib.crc32(fields))

    def records(self) -> Iterator[memoryview]:
        """Yield each record's payload; set `end` after the last one, and `cut_bytes` to the size of a torn record.

        Raises:
            Unusable: a record is damaged.
        """
        self.end = HEADER_BYTES
        contents = memoryview(self.path.read_bytes())
        for payload in self._whole_records(contents):
            yield payload
            self.end += _RECORD.size + len(payload)
        rest = bytes(contents[self.end :])
        self.cut_bytes = len(rest.rstrip(b"\0"))
        if self.end < self.synced_end or (self.cut_bytes and not self._is_unfinished(rest)):
            raise damaged_file(self.path, f"the record at byte {self.end} is damaged")

    def records_again(self) -> list[memoryview]:
        """The payload of each record up to `end`, of a segment that was read or written before.

        Raises:
            Unusable: a record is damaged.
            OSError: the file cannot be read.
        """
        written_end = self.end  # another thread may append meanwhile
        payloads = list(self._whole_records(memoryview(os.pread(self._open(), written_end, 0))))
        end = HEADER_BYTES + sum([_RECORD.size + len(payload) for payload in payloads])
        if end < written_end:
            raise damaged_file(self.path, f"the record at byte {end} is damaged")
        return payloads

    def _whole_records(self, contents: memoryview) -> Iterator[memoryview]:
        """The payloads in the contents of the file, up to the first record that is incomplete or damaged."""
        place = HEADER_BYTES
        while place + _RECORD.size < len(contents):
            length, crc = _RECORD.unpack_from(contents, place)
            begin = place + _RECORD.size
            payload = contents[begin : begin + length]
            if not length or len(payload) < length or crc != self._checksum(payload, place):
                return
            yield payload
            place = begin + length

    def _is_unfinished(self, rest: bytes) -> bool:
        """Whether the unreadable record at the start of `rest` looks like an interrupted write rather than damage."""
        if len(rest) < _RECORD.size:
            return True
        length, crc = _RECORD.unpack_from(rest)
        record, later = rest[: _RECORD.size + length], rest[_RECORD.size + length :]
        first, last = -self.end % _SECTOR_BYTES, (self.end + len(record)) % _SECTOR_BYTES
        begins_with_zeros = first > 0 and not rest[:first].strip(b"\0")
        if other := self._other_length(rest[_RECORD.size :], length, crc):
            # The length began in a sector that was not written, or is damaged.
            return begins_with_zeros and other >> 8 * max(0, _LENGTH_BYTES - first) > 0
        if len(record) < _RECORD.size + length or _UNWRITTEN in record:
            return True
        # Most lengths begin with zeros. If this length did not, the record continues past its apparent end.
        if begins_with_zeros and (first >= _LENGTH_BYTES or not self._is_end(self.end + len(record), later)):
            return True
        return last > 0 and not record[-last:].strip(b"\0")

    def _is_end(self, place: int, later: bytes) -> bool:
        """Whether a record ends at the offset `place`: the bytes `later` are a valid next record, or only zeros."""
        if not later.strip(b"\0"):
            return True
        length, crc = _RECORD.unpack_from(later.ljust(_RECORD.size, b"\0"))
        return bool(length) and crc == self._checksum(later[_RECORD.size : _RECORD.size + length], place)

    def _other_length(self, rest: bytes, length: int, crc: int) -> int:
        """Find a length, one byte different from `length`, with which a bad record matches `crc`; else return 0."""
        found, before = self._checksum(b""), 0
        for other in sorted(
            {length & ~(255 << shift) | byte << shift for shift in (0, 8, 16, 24) for byte in range(256)}
        ):
            if other > len(rest):
                break
            found, before = zlib.crc32(rest[before:other], found), other
            if found == crc and other:
                return other
        return 0

    def _checksum(self, payload: bytes | memoryview, place: int = 0) -> int:
        """The checksum of a record with this payload at the file offset `place`; by default, at the segment's end."""
        return zlib.crc32(payload, zlib.crc32(_PLACE.pack(self.number, place or self.end)))

    def append(self, payload: bytes) -> None:
        """Write a record at the end; `sync` puts it on disk.

        Raises:
            OSError: it is not written, or only a part of it.
        """
        record = _RECORD.pack(len(payload), self._checksum(payload)) + payload
        end = self.end + len(record)
        if end > self._allocated_end:
            self._allocated_end = end + ALLOCATED_BYTES
            with suppress(OSError):  # without it, the file grows with each record
                files.allocate(self._open(), self.end, self._allocated_end - self.end)
        self._write(record, self.end)
        self.end = end

    def _write(self, data: bytes, place: int) -> None:
        descriptor, written = self._open(), 0
        while written < len(data):
            written += os.pwrite(descriptor, data[written:] if written else data, place + written)

    def _open(self) -> int:
        if self._descriptor is None:
            self._descriptor = os.open(self.path, os.O_RDWR | os.O_CLOEXEC)
        return self._descriptor

    def write_again(self) -> None:
        """At start: replace the file by a synced copy, unless the header shows that all its records are on disk.

        After a failed sync, records may be in the kernel's memory only: they count as written, and the next sync
        succeeds without them. Writing to the same blocks again does not help: ext4 treats them as written as well, and
        reads them as zeros after a power failure.

        Raises:
            OSError: the copy cannot be written. The old file is unchanged.
        """
        if not HEADER_BYTES < self.end <= self.synced_end:
            self._descriptor = replace_by_copy(self.path, self._open())

    def sync(self) -> None:
        """Put everything written on disk. Another thread may write meanwhile.

        Raises:
            OSError: it failed. A second try would succeed although the data is lost.
        """
        files.sync_data(self._open())
        if self._is_new:
            sync_directory(self.path.parent)
            self._is_new = False

    def confirm(self, synced_end: int, *, is_followed: bool = False) -> None:
        """Note in the header that the file is synced up to `synced_end` and, if `is_followed`, the next segment too."""
        if synced_end != self.synced_end or is_followed:
            self.synced_end, self.is_followed = synced_end, is_followed
            self._write(self._header(), 0)

    def cut_off(self) -> None:
        """Truncate the file after the last complete record, to remove preallocated space or an unfinished record."""
        self._allocated_end = 0
        os.ftruncate(self._open(), self.end)

    def restore(self) -> None:
        """Write the file again if it was deleted.

        Raises:
            OSError: that is impossible.
        """
        self._descriptor = restore_file(self.path, self._open())

    def delete(self) -> None:
        """Delete the file, which is not needed any more."""
        self.path.unlink()
        self.close()

    def close(self) -> None:
        """Close the file."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


class BackgroundSync:
    """Syncs journal segments to disk in a background thread, one run at a time."""

    def __init__(self) -> None:
        self._thread: Thread | None = None
        self._error: OSError | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a sync is running."""
        return self._thread is not None and self._thread.is_alive()

    def begin(self, segments: Sequence[Segment]) -> None:
        """Start to sync everything written so far, oldest first."""
        self._thread = Thread(target=self._sync, args=(segments,))
        self._thread.start()

    def wait(self) -> None:
        """Wait for the sync under way.

        Raises:
            OSError: this sync or an earlier one failed, so data may be lost; a later sync would succeed all the same.
        """
        if self._thread is not None:
            self._thread.join()
            self._thread = None
        if self._error is not None:
            raise self._error

    def _sync(self, segments: Sequence[Segment]) -> None:
        try:
            for segment in segments:
                segment.sync()
        except OSError as error:
            self._error = error
