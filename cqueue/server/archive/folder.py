"""The files of a backup folder: their names and format, and how they form chains. It does not apply entries.

    NUMBER.log       log entries. Each log continues the log with the previous number, unless its head has a `cause`
    NUMBER.open      the newest log, which still grows. No other file ever changes
    NUMBER.snapshot  a backup file. The entries after it are in the logs from this number on

    file    MAGIC · frame with the `Head` · frames with the content · END
    frame   length u32 · CRC-32 u32 · zlib data of that length; integers are big-endian

The numbers of a folder are consecutive. A copy may also have the files of a later folder, which begin far higher.

The content of a log is a series of `Block`, and the content of a snapshot is a backup file in pieces.
"""

import re
import struct
import zlib
from bisect import bisect
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from msgspec import Struct

from cqueue.errors import Unusable
from cqueue.server.raft.pysyncobj_base import REGULAR
from cqueue.server.raft.raft_log import Entry

MAGIC: Final = b"cqarch1\n"
LOG, OPEN, SNAPSHOT = "log", "open", "snapshot"
REPLACED: Final = "the cluster was restored, rolled back, bootstrapped or replaced"
"""The `Head.cause` of a chain that has another history than the chain before it."""
BEGAN: Final = "the archiver began"
"""The `Head.cause` of the first chain of a folder."""
_NUMBERS_FROM_MS: Final = 1_577_836_800_000
_NUMBER_MS: Final = 250
"""The first numbers of folders count these periods since 2020, faster than an archiver begins files, until 2099."""
_FRAME: Final = struct.Struct(">II")
END: Final = _FRAME.pack(0, 0xFFFFFFFF)
_FRAME_BYTES_MAX: Final = 1 << 28
_NAME: Final = re.compile(rf"(\d{{10}})\.({LOG}|{OPEN}|{SNAPSHOT})")


class Position(Struct, frozen=True):
    """Identifies one log entry. An index and a term do not suffice: a cluster repeats both after a rollback."""

    origin: str
    index: int
    term: int
    checksum: int

    @classmethod
    def of(cls, origin: str, entry: Entry) -> Position:
        """The position of an entry in the log of the cluster `origin`."""
        return cls(origin, entry.index, entry.term, zlib.crc32(entry.command))


class Head(Struct, frozen=True):
    """The last entry that a snapshot contains, or the entry before a log's first entry, with the log's time there.

    cause: why the file does not continue the earlier files; empty if it does.
    """

    position: Position
    time_ms: int
    cause: str = ""

    def replaces(self, earlier: Head) -> bool:
        """Whether this snapshot has another history than the snapshot before it."""
        return self.cause == REPLACED or self.position.origin != earlier.position.origin


class Block(Struct, array_like=True):
    """Consecutive log entries, and how long a node took to apply them.

    idle_ms: in a block without entries, the log time at which the archiver last found that there were no new entries.
    """

    entries: list[Entry]
    replay_s: float
    idle_ms: int = 0


class DamagedFile(Unusable):
    """A file of a backup folder is missing, incomplete or damaged."""


def first_number(time_ms: int) -> int:
    """The first number of a folder that begins at this time, so that a copy overwrites no file of an earlier folder."""
    return max((time_ms - _NUMBERS_FROM_MS) // _NUMBER_MS, 1)


def frame(data: bytes) -> bytes:
    """Compress `data`, and put its length and checksum in front."""
    packed = zlib.compress(data, 1)
    return _FRAME.pack(len(packed), zlib.crc32(packed)) + packed


def beginning(head: Head) -> bytes:
    """The first bytes of a file."""
    return MAGIC + frame(msgspec.msgpack.encode(head))


def time_after(entry: Entry, before_ms: int) -> int:
    """The log's time after an entry. It reads only the stamp, so that it also works for entries of later versions."""
    return max(before_ms, int.from_bytes(entry.command[2:10])) if entry.command[:1] == REGULAR else before_ms


class Reader:
    """Reads one file. valid_bytes: where the last frame ends that `frames` has yielded."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.valid_bytes = 0

    def frames(self) -> Iterator[bytes]:
        """Yield the data of each frame, beginning with the head. An open log may end anywhere after its head.

        Raises:
            DamagedFile: the rest of the file cannot be used.
        """
        try:
            with self._open() as file:
                if file.read(len(MAGIC)) != MAGIC:
                    raise DamagedFile(f"{self.path}: the file is damaged, or of a later version of cqueue")
                while (start := file.read(_FRAME.size)) != END:
                    length, checksum = _FRAME.unpack(start.ljust(_FRAME.size, b"\0"))
                    packed = file.read(min(length, _FRAME_BYTES_MAX))
                    if not packed or zlib.crc32(packed) != checksum:
                        if self.path.suffix == f".{OPEN}" and self.valid_bytes and not file.read(1):
                            return
                        raise DamagedFile(f"{self.path}: the file is incomplete or damaged at byte {self.valid_bytes}")
                    self.valid_bytes = file.tell()
                    yield zlib.decompress(packed)
        except OSError as error:
            raise DamagedFile(f"{self.path}: cannot be read: {error.strerror}") from error

    def _open(self) -> BinaryIO:
        try:
            return self.path.open("rb")
        except FileNotFoundError:
            if self.path.suffix != f".{OPEN}":
                raise
            return self.path.with_suffix(f".{LOG}").open("rb")  # the archiver has just finished the file

    def head(self) -> Head:
        """The head of the file; raises `DamagedFile` if it cannot be read."""
        return _decode_head(next(self.frames()))

    def verify(self) -> None:
        """Read the whole file; raises `DamagedFile` if a part of it cannot be used."""
        for _ in self.frames():
            pass


_decode_head: Final = msgspec.msgpack.Decoder(Head).decode
_decode_block: Final = msgspec.msgpack.Decoder(Block).decode


class Folder:
    """The files that a backup folder had when this object was made. Files with other names are ignored.

    logs, snapshots: {number: path}, ascending. last: the highest number, or 0 in an empty folder.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.logs: dict[int, Path] = {}
        self.snapshots: dict[int, Path] = {}
        try:
            names = sorted(each.name for each in path.iterdir())
        except OSError as error:
            raise Unusable(f"{path}: cannot be read: {error.strerror}") from error
        for found in filter(None, map(_NAME.fullmatch, names)):
            # A copy of the folder may have both forms of a log. The finished form sorts first.
            (self.snapshots if found[2] == SNAPSHOT else self.logs).setdefault(int(found[1]), path / found[0])
        self._numbers = sorted({*self.logs, *self.snapshots})
        self.last = max(self._numbers, default=0)

    def number_after(self, number: int) -> int:
        """The next number that a file has; beyond `last` if there is none."""
        return self._numbers[bisect(self._numbers, number)] if number < self.last else self.last + 1

    def is_end_of_folder(self, number: int) -> bool:
        """Whether the files after `number` were copied here from a later folder."""
        snapshot = self.snapshots.get(self.number_after(number))
        return number + 1 not in self.logs and snapshot is not None and Reader(snapshot).head().cause == BEGAN

    def file(self, number: int, kind: str) -> Path:
        """The path of a file, whether the file exists or not."""
        return self.path / f"{number:010}.{kind}"

    def chains(self, problems: list[str], first: int = 0) -> Iterator[Chain]:
        """Yield the chains from the number `first` on, and add the files that cannot be used to `problems`.

        The caller reads the entries of each chain, which shows where the next chain begins.
        """
        number = first or self.number_after(0)
        needs_snapshot = True
        while number <= self.last:
            if needs_snapshot or number in self.snapshots:
                try:
                    chain = Chain(self, number)
                except DamagedFile as error:
                    problems.append(error.detail)
                    needs_snapshot = False
                else:
                    yield chain
                    problems += filter(None, [chain.damage])
                    number, needs_snapshot = chain.number, not chain.damage
            number = self.number_after(number)


class Chain:
    """A verified snapshot, and the entries that follow it without a gap.

    start: the head of the snapshot. number: the last log that `entries` has reached.
    position, time_ms: the end of the blocks that were read. replay_s: how long their replay takes.
    idle_ms: the last `Block.idle_ms` that was read.
    damage: names the file at which the chain breaks off; empty if there is no such file.
    valid_bytes: the length of the undamaged part of the last log.

    Raises:
        DamagedFile: the snapshot is missing or damaged.
    """

    def __init__(self, folder: Folder, number: int) -> None:
        self.snapshot = Reader(folder.file(number, SNAPSHOT))
        self.snapshot.verify()
        self.start = self.snapshot.head()
        self.number, self.position, self.time_ms = number, self.start.position, self.start.time_ms
        self.replay_s, self.damage, self.valid_bytes, self.idle_ms = 0.0, "", 0, 0
        self._folder = folder

    @property
    def last_ms(self) -> int:
        """The last time that the chain can restore, once its entries have been read."""
        return max(self.start.time_ms, self.time_ms, self.idle_ms)

    def entries(self, last: int | None = None) -> Iterator[Entry]:
        """Yield the entries after the snapshot, up to a gap, a damaged file, or the end of the log `last`."""
        first, folder = self.number, self._folder
        try:
            for number in range(first, (last or folder.last) + 1):
                if number > first and folder.is_end_of_folder(self.number):
                    return
                before, self.number = self.number, number
                reader = Reader(folder.logs.get(number) or folder.file(number, LOG))
                frames = reader.frames()
                head = _decode_head(next(frames))
                if number == first:
                    self.position, self.time_ms = head.position, head.time_ms
                elif head.cause:
                    self.number = before
                    if head.cause != REPLACED:  # the node that seemed idle may have been cut off from the others
                        self.idle_ms = 0
                    return
                elif head.position != self.position:
                    raise DamagedFile(f"{reader.path}: does not continue {folder.logs[before].name}")  # noqa: TRY301
                for block in map(_decode_block, frames):
                    yield from self._new_in(block, reader.path)
                self.valid_bytes = reader.valid_bytes
        except DamagedFile as error:
            self.damage = error.detail
            if self.number > first and self.number in folder.snapshots:
                self.number -= 1  # the next chain begins with that snapshot

    def _new_in(self, block: Block, path: Path) -> list[Entry]:
        """Move to the end of a block, and return its entries that the snapshot does not contain."""
        start, origin, entries = self.start.position, self.position.origin, block.entries
        if not entries:
            self.idle_ms = block.idle_ms
            return []
        contained = start.index - self.position.index
        is_other = 0 < contained <= len(entries) and Position.of(origin, entries[contained - 1]) != start
        if is_other or entries[0].index != self.position.index + 1:
            raise DamagedFile(f"{path}: the entries do not continue {self.snapshot.path.name}")
        for entry in entries:
            self.time_ms = time_after(entry, self.time_ms)
        self.position = Position.of(origin, entries[-1])
        self.replay_s += block.replay_s
        return entries[max(contained, 0) :]

    def verify(self, last: int | None = None) -> None:
        """Read the entries without using them, so that the attributes describe the end of the chain."""
        for _ in self.entries(last):
            pass
