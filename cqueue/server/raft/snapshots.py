"""Snapshots of the state machine: created in a child process, stored in one file, sent and received in pieces.

A snapshot replaces the log up to `index`. A forked child encodes it and writes it to a temporary file; the
child ends when its parent does. When it has succeeded, the parent renames the file over the previous snapshot.
The event loop is thus blocked only by the fork. A node without a data directory uses a deleted temporary file,
whose space is freed when the process ends.

No snapshot is ever in memory as a whole: it is written, sent and received in pieces, and loaded from a mapping of its
file.

    file     header (64 bytes) · state · members
    header   MAGIC (8) · index u64 · term u64 · state bytes u64 · SHA-256 of everything else in the file (32)

Members is the cluster's configuration as of `index` (see configuration.py), empty if there is none. A backup has the
name of its cluster's log there instead. All integers are big-endian. A truncated file, or one whose digest does not
match, is refused as a whole, and the error names it.
"""

import mmap
import os
import struct
import time
from _thread import start_new_thread
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from hashlib import sha256
from pathlib import Path
from tempfile import gettempdir, mkstemp
from typing import Final

from msgspec import Struct, structs

from cqueue import logs
from cqueue.forking import Child, Failed
from cqueue.server.core.snapshots import Piece
from cqueue.server.raft.data_directory import REPLACED, SNAPSHOT, damaged, restore_file, unusable, write_file
from cqueue.system import files
from cqueue.system.files import sync_directory

log = logs.of(__name__)

MAGIC: Final = b"cqsnap1\n"
_HISTORY: Final = b"history "
_FIELDS = struct.Struct(">8sQQQ")
HEADER_BYTES: Final = _FIELDS.size + 32
AGAIN_S: Final = 10.0
"""Time until the next attempt after a failed snapshot; a lack of memory or disk space rarely ends sooner."""
TIDY_S: Final = 0.5
"""Time between two checks whether another program has deleted the snapshot file."""
_PART_NAME: Final = f"{SNAPSHOT}.part"
_RECEIVED_NAME: Final = f"{SNAPSHOT}.received.part"
_STEP_BYTES: Final = 4 * 1024 * 1024
"""The number of bytes that are written between two syncs."""
_READ_BYTES: Final = 256 * 1024
"""The number of bytes that are read at a time. A full node of 256 MiB has only about 6 MiB left for a backup."""

Members = bytes
"""An encoded `configuration.Configuration`, which names the cluster's members; empty if there is none."""
EncodeState = Callable[[], Iterable[Piece]]
"""Encodes the present state of the state machine."""


class Image(Struct, frozen=True):
    """A snapshot's last index and term, its encoded size including the header, and the members as of that index."""

    index: int
    term: int
    bytes: int
    members: Members = b""

    @property
    def history(self) -> str:
        """The name of the log from which a backup was made; empty in backups of versions before 1.0."""
        return self.members.removeprefix(_HISTORY).decode() if self.members.startswith(_HISTORY) else ""


def history_note(history: str) -> Members:
    """What a backup has in place of the members; see `Image.history`."""
    return _HISTORY + history.encode()


class UnreadableImage(Exception):
    """The data of a snapshot is truncated, damaged, or of an unknown format."""


class Snapshots:
    """The interface of a store for a node's newest snapshot, `latest`, which is None until a snapshot exists.

    This base class stores nothing. A single node without a data directory uses it, and can simply drop its log.

    is_damaged: whether `read` has found that the stored form of `latest` is damaged, so that it has to be replaced.
    """

    latest: Image | None = None
    is_damaged = False
    _finished: Image | None = None

    def begin(self, index: int, term: int, state: EncodeState, members: bytes = b"") -> bool:  # noqa: ARG002 - for stores
        """Start to create a snapshot of the present `state()`; False if one is already being created."""
        self._finished = Image(index, term, 0)
        return True

    def finished(self) -> Image | None:
        """Return the snapshot completed since the last call, or None. A store with files also makes it `latest`."""
        finished, self._finished = self._finished, None
        return finished

    def maintain(self) -> None:
        """Write the newest snapshot again if its file was deleted. Called several times a second."""

    def read(self, offset: int, count: int) -> bytes:  # noqa: ARG002 - for stores
        """Read a piece of the newest snapshot's encoded form."""
        return b""

    def state(self) -> Piece:
        """The encoded state in the newest snapshot; see `state_in`."""
        return b""

    def receive(self, piece: bytes) -> None:
        """Store the next piece of a snapshot that another node sends.

        Raises:
            Unusable: the piece cannot be written, so the node cannot catch up and has to stop.
        """

    def received(self) -> Image:
        """Verify the snapshot that was received.

        Raises:
            UnreadableImage: it is truncated, damaged, or of an unknown format.
        """
        raise UnreadableImage("this node stores no snapshots")

    def install(self, image: Image) -> None:
        """Make the received and verified snapshot the newest one, durably if this store is durable."""

    def drop_received(self) -> None:
        """Delete the pieces of a received snapshot that was not installed."""

    def keep_replaced(self, index: int, term: int, state: EncodeState) -> str | None:  # noqa: ARG002 - for stores
        """Back up the state before another cluster's state replaces it; return None, or why no backup is possible.

        Raises:
            OSError: the backup cannot be written.
        """
        return None


class PacedWriter:
    """Appends to a large file, and syncs the file every few megabytes unless `syncs` is False.

    The next sync of a journal on the same disk has to wait for this file's. One sync of a gigabyte at the end would
    stall the node for longer than an election timeout.
    """

    def __init__(self, descriptor: int, *, syncs: bool = True) -> None:
        self.descriptor = descriptor
        self._syncs = syncs
        self._unsynced_bytes = 0

    def write(self, piece: Piece) -> None:
        """Append a piece of any size."""
        rest = memoryview(piece)
        while rest:
            written = os.write(self.descriptor, rest[:_STEP_BYTES])
            rest = rest[written:]
            self._unsynced_bytes += written
            if self._unsynced_bytes >= _STEP_BYTES:
                self.sync()

    def sync(self) -> None:
        """Put what was written on disk."""
        self._unsynced_bytes = 0
        if self._syncs:
            files.sync(self.descriptor)


def write(file: PacedWriter, index: int, term: int, state: Iterable[Piece], members: Members = b"") -> None:
    """Write a snapshot to an empty file, which must be open for reading, too."""
    file.write(bytes(HEADER_BYTES))
    length = 0
    for piece in state:
        file.write(piece)
        length += len(piece)
    file.write(members)
    # The digest begins with the length of the state, which is known only now.
    fields = _FIELDS.pack(MAGIC, index, term, length)
    digest = sha256(fields)
    for piece in _pieces_of(file.descriptor, HEADER_BYTES):
        digest.update(piece)
    os.lseek(file.descriptor, 0, os.SEEK_SET)
    file.write(fields + digest.digest())
    file.sync()


def backup_pieces(index: int, term: int, state: EncodeState, history: str) -> Iterator[Piece]:
    """Yield a backup from its first byte on, as a pipe needs it. To save memory, the state is encoded three times."""
    fields = _FIELDS.pack(MAGIC, index, term, sum(map(len, state())))
    digest = sha256(fields)
    for piece in state():
        digest.update(piece)
    digest.update(history_note(history))
    yield fields + digest.digest()
    yield from state()
    yield history_note(history)


def write_backup(path: Path, index: int, term: int, state: Iterable[Piece]) -> None:
    """Create or replace the file `path` atomically, with a snapshot without members."""
    write_file(path, lambda descriptor: write(PacedWriter(descriptor), index, term, state))


def verify(descriptor: int) -> Image:
    """Verify the snapshot in an open file.

    Raises:
        UnreadableImage: it is truncated, damaged, or of an unknown format.
    """
    check = Check()
    for piece in _pieces_of(descriptor, 0):
        check.update(piece)
    index, term, length = check.finish()
    return Image(index, term, check.bytes, b"".join(_pieces_of(descriptor, HEADER_BYTES + length)))


def state_in(descriptor: int, image: Image) -> memoryview:
    """The encoded state in a file that `verify` has accepted.

    The file is mapped as long as the result exists, so the kernel can drop its pages when memory is short.
    """
    mapped = mmap.mmap(descriptor, image.bytes, access=mmap.ACCESS_READ)
    return memoryview(mapped)[HEADER_BYTES : image.bytes - len(image.members)]


def _pieces_of(descriptor: int, offset: int) -> Iterator[bytes]:
    """The contents of a file from `offset` on."""
    size = os.fstat(descriptor).st_size
    return (os.pread(descriptor, min(_READ_BYTES, size - at), at) for at in range(offset, size, _READ_BYTES))


class Check:
    """Verifies a snapshot piece by piece, without holding all of it. `bytes` counts the bytes processed."""

    def __init__(self) -> None:
        self.bytes = 0
        self._header = b""
        self._digest = sha256()

    def update(self, piece: bytes) -> None:
        """Process the next piece."""
        self.bytes += len(piece)
        lacking = HEADER_BYTES - len(self._header)
        if lacking:
            self._header += piece[:lacking]
            if len(self._header) == HEADER_BYTES:
                self._digest.update(self._header[: _FIELDS.size])
        self._digest.update(memoryview(piece)[lacking:])

    def finish(self) -> tuple[int, int, int]:
        """Verify the complete snapshot, after the last piece; returns `(index, term, state bytes)`.

        Raises:
            UnreadableImage: it is truncated, damaged, or of an unknown format.
        """
        if self.bytes < HEADER_BYTES:
            raise UnreadableImage(f"not a snapshot ({self.bytes} bytes)")
        magic, index, term, length = _FIELDS.unpack_from(self._header)
        if magic != MAGIC:
            raise UnreadableImage("not a snapshot, or a snapshot in another format")
        if self.bytes < HEADER_BYTES + length:
            raise UnreadableImage(f"the file is truncated after {self.bytes} of {HEADER_BYTES + length} bytes")
        if self._digest.digest() != self._header[_FIELDS.size :]:
            raise UnreadableImage("its checksum does not match")
        return index, term, length


def _close_in_background(descriptor: int) -> None:
    """Closing the last descriptor of a large file takes a while, since that frees its blocks."""
    try:
        # This thread runs no Python code, so it cannot lack the memory for that; see `cqueue.server.raft.threads`.
        start_new_thread(os.close, (descriptor,))
    except RuntimeError:  # There is no memory for the thread's stack.
        os.close(descriptor)


class FileSnapshots(Snapshots):
    """Stores the newest snapshot in one file.

    With a data directory, a new snapshot is synced before it replaces the last one, whatever `--fsync` says, because
    the log up to its index is deleted next. The journal syncs the new name before it does so.

    _file: the descriptor of the newest snapshot.
    _part: the descriptor of the snapshot that the child process `_work` is writing.
    _received: the file of the snapshot that another node is sending.
    _read: verifies the newest snapshot while `read` goes through it.

    Args:
        directory: the data directory. With None, a deleted temporary file is used, which goes when the process ends.
        on_made: called with the seconds it took to create each snapshot.
    """

    def __init__(self, directory: Path | None, on_made: Callable[[float], None] = lambda _seconds: None) -> None:
        self._directory = directory
        self._on_made = on_made
        self._work: Child | None = None
        self._making = Image(0, 0, 0)
        self._begun_s = 0.0
        self._not_before_s = self._tidy_at_s = 0.0
        self._file: int | None = None
        self._part: int | None = None
        self._received: PacedWriter | None = None
        self._read = Check()
        if directory is not None:
            try:
                for name in (_PART_NAME, _RECEIVED_NAME):
                    (directory / name).unlink(missing_ok=True)
            except OSError as error:
                raise unusable(directory, error) from error

    def load(self) -> Image | None:
        """Open and verify the stored snapshot, which becomes `latest`; None if there is none.

        Raises:
            Unusable: it is damaged, or cannot be read.
        """
        if self._directory is None:
            return None
        path = self._directory / SNAPSHOT
        try:
            self._file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            files.sync(self._file)  # with `--fsync never`, versions before 0.4 did not sync it
            self.latest = verify(self._file)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise unusable(path, error) from error
        except UnreadableImage as error:
            raise damaged(f"{path}: cannot be used: {error}") from error
        return self.latest

    def state(self) -> Piece:
        """The encoded state in the newest snapshot, mapped from its file; empty if there is no snapshot."""
        return b"" if self._file is None or self.latest is None else state_in(self._file, self.latest)

    def begin(self, index: int, term: int, state: EncodeState, members: bytes = b"") -> bool:
        """Fork a child that writes a snapshot; return False if one is running, or if one failed within `AGAIN_S`."""
        if self._work is not None or time.monotonic() < self._not_before_s:
            return False
        self._making, self._begun_s = Image(index, term, 0, members), time.monotonic()
        try:
            self._part = self._create(_PART_NAME)
            self._work = Child(partial(self._fill, self._part, self._making, state), keep=self._part)
        except (OSError, Failed) as error:  # too little memory or disk space: the log goes on growing meanwhile
            self._failed(str(error))
            return False
        return True

    def _give_up(self) -> None:
        if self._part is not None:
            os.close(self._part)
        self._work = self._part = None

    def _failed(self, why: str) -> None:
        self._give_up()
        if self._directory is not None:
            # The log may need the space of the incomplete file.
            (self._directory / _PART_NAME).unlink(missing_ok=True)
        self._not_before_s = time.monotonic() + AGAIN_S
        log.error("snapshot_failed", index=self._making.index, why=why)

    def _create(self, name: str) -> int:
        if self._directory is not None:
            return os.open(self._directory / name, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        part, path = mkstemp(prefix="cqueue-")
        Path(path).unlink()
        return part

    def _fill(self, part: int, image: Image, state: EncodeState) -> bytes:
        write(PacedWriter(part, syncs=self._directory is not None), image.index, image.term, state(), image.members)
        return b""

    def _replace(self, name: str, part: int, image: Image) -> None:
        if self._directory is not None:
            (self._directory / name).replace(self._directory / SNAPSHOT)
        if self._file is not None:
            _close_in_background(self._file)
        self._file, self._part = part, None
        self.latest = image
        self.is_damaged = False
        self._read = Check()

    def finished(self) -> Image | None:
        """If the child has completed its snapshot, make that the newest snapshot and return it; else return None."""
        if self._work is None or self._part is None:
            return None
        try:
            if self._work.found() is None:
                return None
        except Failed as error:
            self._failed(str(error))
            return None
        self._work = None
        size = os.fstat(self._part).st_size
        try:
            self._replace(_PART_NAME, self._part, structs.replace(self._making, bytes=size))
        except OSError as error:
            self._failed(str(error))
            return None
        seconds = time.monotonic() - self._begun_s
        self._on_made(seconds)
        log.info("snapshot_made", index=self._making.index, bytes=size, seconds=round(seconds, 2))
        return self.latest

    def maintain(self) -> None:
        """Write the newest snapshot again if its file was deleted.

        Raises:
            Unusable: it cannot be written.
        """
        now_s = time.monotonic()
        if self._directory is not None and self._file is not None and now_s >= self._tidy_at_s:
            self._tidy_at_s = now_s + TIDY_S
            path = self._directory / SNAPSHOT
            try:
                self._file = restore_file(path, self._file)
            except OSError as error:
                raise unusable(path, error) from error

    def read(self, offset: int, count: int) -> bytes:
        """Read `count` bytes at `offset` from the file of the newest snapshot, and notice if that file is damaged.

        A follower's refusal proves no damage, because the fault may be in the follower's own disk.
        """
        if self._file is None or self.latest is None:
            return b""
        try:
            piece = os.pread(self._file, count, offset)
            self._verify(piece, offset, count, self.latest)
        except (OSError, UnreadableImage) as error:
            self.is_damaged = True
            # A disk that damages every file must not keep the node busy with snapshots.
            self._not_before_s = max(self._not_before_s, self._begun_s + AGAIN_S)
            remedy = "the node makes a new snapshot from its memory; check its disk"
            log.error("snapshot_damaged", index=self.latest.index, why=str(error), remedy=remedy)  # noqa: TRY400 - no trace
            return b""
        return piece

    def _verify(self, piece: bytes, offset: int, count: int, image: Image) -> None:
        """Check the pieces that are read in order. Raises `UnreadableImage` at the latest for the last piece."""
        if len(piece) < min(count, image.bytes - offset):
            raise UnreadableImage(f"the file has less than its {image.bytes} bytes")
        if offset == 0:
            self._read = Check()
        if offset == self._read.bytes:
            self._read.update(piece)
        if self._read.bytes >= image.bytes:
            check, self._read = self._read, Check()
            check.finish()

    def receive(self, piece: bytes) -> None:
        """Append the next piece of a snapshot that another node sends to a temporary file."""
        with self._receiving():
            if self._received is None:
                self._received = PacedWriter(self._create(_RECEIVED_NAME), syncs=self._directory is not None)
            self._received.write(piece)

    def received(self) -> Image:
        """Verify the snapshot that another node has sent, and return its description."""
        with self._receiving():
            return super().received() if self._received is None else verify(self._received.descriptor)

    def install(self, image: Image) -> None:
        """Make the received snapshot the newest one, and abandon a snapshot that this node is still writing."""
        if self._work is not None:
            # The snapshot being created is older than the one received.
            self._work.end()
            self._give_up()
        with self._receiving():
            received, self._received = self._received, None
            if received is not None:
                received.sync()
                self._replace(_RECEIVED_NAME, received.descriptor, image)
            if self._directory is not None:
                (self._directory / _PART_NAME).unlink(missing_ok=True)
                sync_directory(self._directory)

    def drop_received(self) -> None:
        """Delete the pieces of a received snapshot that was not installed."""
        if self._received is not None:
            with self._receiving():
                if self._directory is not None:
                    (self._directory / _RECEIVED_NAME).unlink(missing_ok=True)
            _close_in_background(self._received.descriptor)
            self._received = None

    @contextmanager
    def _receiving(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise unusable(self._directory or Path(gettempdir()), error) from error

    def keep_replaced(self, index: int, term: int, state: EncodeState) -> str | None:
        """Back up the state before another cluster's state replaces it; return None, or why no backup is possible."""
        if self._directory is None:
            return (
                "holds the data of another cluster in memory: save it with `cqueue backup --stale`, "
                "restart the node, and add it again"
            )
        write_backup(self._directory / REPLACED.format(index=index, term=term), index, term, state())
        return None
