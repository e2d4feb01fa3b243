"""Stores a node's Raft log in files that are only appended to, with one record for each transaction.

The log is in the directory `journal`, as segments (`cqueue.server.raft.segment`). A record holds the changes of one
transaction, so an interrupted one leaves the log as it was. A segment is deleted once it holds no entry that is needed.

With `--fsync always`, a commit returns once it is on disk. With `interval` it is synced within a second, in a thread;
with `never`, within half a minute. A commit with `sync` is on disk when it returns, in every mode. A crash of the
process alone loses nothing. In a node, commits and `maintain` run in the thread of `raft.writer`, and all other
methods in the event loop.

A failed sync ends the node, because a later one would succeed without the lost data. The next start replaces
each segment by a copy, unless a sync has confirmed all of it, and syncs the copies before the node relies on them.
"""

import errno
import shutil
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.server.raft import data_directory, sqlite_journal
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.data_directory import JOURNAL, SQLITE_JOURNAL, DirectoryLock, damaged_file, unusable
from cqueue.server.raft.raft_log import Entry, Meta, NotWritten, Store
from cqueue.server.raft.segment import HEADER_BYTES, BackgroundSync, Segment
from cqueue.server.raft.writer import Write
from cqueue.system.files import sync_directory

log = logs.of(__name__)

ANY_NODE: Final = ""
"""As a stored node id: the next node that starts on the store becomes its owner. As an argument: accept any owner."""
SINGLE: Final = "single"
"""The stored id of a node without a `--raft-addr`."""
_FOR_SINGLE: Final = "To turn a single node into a new cluster, follow docs/production/cluster.md"
_FOR_MEMBER: Final = "If the address has really changed, follow docs/production/disaster-recovery.md"
SEGMENT_BYTES: Final = 4 * 1024 * 1024
"""The file size at which a new segment begins. Space is returned to the file system in pieces of this size.

A start may need as much space to copy a segment, which is less than `replica.host_checks` frees on a full disk.
"""
SYNC_AFTER_S: Final = 0.5
"""With `--fsync interval`, a commit is synced after this time; the documented limit is one second."""
SYNC_AFTER_S_MAX: Final = 30.0
"""With `--fsync never`, a commit is synced after this time.

The kernel writes changes of this age anyway, but does not report how far it has got.
"""

_encode_record = msgspec.msgpack.Encoder().encode


class FileStore(Store):
    """Stores the Raft log in segment files in `<directory>/journal`, locked against a second process.

    _unsynced: the segments that may have unsynced records; the last segment is always among them.
    _unsynced_s: when the oldest unsynced commit was made, on the monotonic clock; None if no commit waits for a sync.
    _syncing: the arguments for `_on_synced` when the background sync ends; None if no such sync is running.
    _needed_from: the number of the first segment that the synced part of the log still needs.
    _read: {index: entry} of the segment that `read` has read last. It is valid while `_read_cuts` equals `_cuts`,
        the number of commits that have deleted the end of the log.
    _first_index: the index of the first entry of the log, as of the last commit.

    Args:
        directory: the data directory, created if it is missing.
        node_id: the node that must own the stored log, or `ANY_NODE`.
        on_commit: called after each commit with its duration in seconds.

    Raises:
        Unusable: the directory cannot be created, read or locked, or its data is damaged; the message names the file.
    """

    has_files = True

    def __init__(
        self,
        directory: Path,
        node_id: str,
        fsync: str,
        clock: Clock,
        on_commit: Callable[[float], None] = lambda _seconds: None,
    ) -> None:
        self._directory = directory / JOURNAL
        self._on_commit = on_commit
        self._clock = clock
        self._sync_after_s = SYNC_AFTER_S if fsync == "interval" else SYNC_AFTER_S_MAX
        self.syncs = fsync == "always"
        self.may_forget = not self.syncs
        self.meta = Meta(node_id)
        self._cut = self._cuts = self._read_cuts = self._first_index = 0
        self._appended: list[Entry] = []
        self._begins_file = False
        self._read: dict[int, Entry] = {}
        self._segments: list[Segment] = []
        self._unsynced: list[Segment] = []
        self._unsynced_s: float | None = None
        self._background = BackgroundSync()
        self._syncing: tuple[int, int, int] | None = None
        self._needed_from = self._synced_end = 0
        self._loaded: Contents | None = None
        self._confirm_at_s = 0.0
        self._error: OSError | None = None
        self._lock: DirectoryLock | None = DirectoryLock(directory)
        try:
            data_directory.finish_replacement(directory)
            data_directory.restrict_files(directory)
            self._open(directory, node_id)
        except (OSError, NotWritten) as error:
            self._release()
            raise unusable(self._directory, error.cause if isinstance(error, NotWritten) else error) from error
        except BaseException:
            self._release()
            raise

    def _open(self, directory: Path, node_id: str) -> None:
        earlier = sqlite_journal.read(directory)
        if earlier is None:
            is_new = not (directory / SQLITE_JOURNAL).exists()
            contents = read_journal(self._directory, is_new=is_new)
            if contents.meta is None and not is_new:
                raise damaged_file(self._directory, "its files are missing")
        else:
            contents = Contents(None, [], [], [])
            self.meta = earlier.meta
        self._loaded = contents
        if contents.meta is not None:
            self.meta, self._first_index = contents.meta, contents.meta.first
        if ANY_NODE not in {node_id, self.meta.node} and node_id != self.meta.node:
            raise Unusable(
                f"{self._directory}: belongs to node {self.meta.node!r}, but this node is {node_id!r}. Correct "
                "--data-dir, or --raft-addr and --peers. "
                f"{_FOR_SINGLE if self.meta.node == SINGLE else _FOR_MEMBER}",
                exit_code=data_directory.EXIT_DATA,
            )
        if earlier is not None:
            # Left by an interrupted conversion, or older than a journal copied back.
            shutil.rmtree(self._directory, ignore_errors=True)
            sqlite_journal.check_space(directory, earlier)
        data_directory.make_directory(self._directory, 0o700)
        sync_directory(directory)
        self._take_over(contents)
        if earlier is not None:
            try:
                self._convert(earlier.entries)
            except NotWritten:
                shutil.rmtree(self._directory)  # the earlier version may need the space
                raise
        if contents.meta is None or self.meta.node != (node_id or self.meta.node):
            self.meta.node = node_id or self.meta.node
            self.commit(sync=True)
        sqlite_journal.bar_earlier_versions(directory)

    def _take_over(self, contents: Contents) -> None:
        """Prepare the segments read at start for appending: remove unfinished writes, and sync everything else."""
        if cut_bytes := contents.cut_bytes:
            log.warning("journal_cut_off", path=str(self._directory), bytes=cut_bytes)
        for path in contents.leftovers:
            path.unlink()
        sync_directory(self._directory)
        self._segments = contents.segments
        if not self._segments:
            self._begin_segment()
            return
        self._segments[-1].cut_off()
        for segment in self._segments:
            segment.write_again()
        self._unsynced = list(self._segments)
        self._sync()

    def _convert(self, entries: list[Entry]) -> None:
        """Write the entries of an old SQLite journal to segments. The SQLite file stays valid until it is replaced."""
        size = 0
        for entry in entries:
            self.append(entry)
            size += len(entry[0])
            if size >= SEGMENT_BYTES:
                self.commit()
                size = 0
        self.commit(sync=True)
        log.info("journal_converted", entries=len(entries))

    def load(self) -> list[Entry]:
        """Return all entries of the log. The first call reuses the entries that were read to open the store."""
        contents, self._loaded = self._loaded or read_journal(self._directory), None
        return contents.entries

    def read(self, index: int) -> Entry:
        """Read a committed entry from disk. Its whole segment is cached, as the next entries are usually needed too."""
        if index not in self._read or self._read_cuts != self._cuts:
            self._read_cuts = self._cuts
            # An earlier segment may hold an entry with this index that was replaced since.
            segment = next(each for each in self._segments[::-1] if 0 < each.first_index <= index)
            entries: list[Entry] = []
            try:
                for payload in segment.records_again():
                    _repeat(_decode_record(payload), entries, segment.path)
            except OSError as error:
                raise unusable(segment.path, error) from error
            self._read = {entry.index: entry for entry in entries if entry.index <= segment.last_index}
        return self._read[index]

    def append(self, entry: Entry) -> None:
        """Append an entry, which the next `commit` writes."""
        self._appended.append(entry)
        self.meta.first = self.meta.first or entry.index
        self.meta.last = entry.index

    def delete_from(self, index: int) -> None:
        """Delete every entry at or after `index`, with the next `commit`."""
        self._appended = [entry for entry in self._appended if entry.index < index]
        self._cut = min(self._cut or index, index)
        self._set_range(self.meta.first, min(self.meta.last, index - 1))

    def delete_before(self, index: int) -> None:
        """Delete every entry before `index`, with the next `commit`."""
        self._appended = [entry for entry in self._appended if entry.index >= index]
        self._set_range(max(self.meta.first, index), self.meta.last)

    def begin_file(self) -> None:
        """Let the next `commit` begin a new segment."""
        self._begins_file = True

    def file_ranges(self) -> list[tuple[int, int]]:
        """The first and the last index of each segment with entries; see `Segment`."""
        return [(each.first_index, each.last_index) for each in self._segments[:] if each.first_index]

    def _set_range(self, first: int, last: int) -> None:
        self.meta.first, self.meta.last = (first, last) if first <= last else (0, 0)

    def commit(self, *, sync: bool = False) -> None:
        """Write the changes since the last commit as one record; sync it now if `sync` or `--fsync always` is set."""
        self.take_commit(sync=sync)()

    def take_commit(self, *, sync: bool) -> Write:
        """End the transaction, and return the function that writes its record."""
        record = Record(replace(self.meta), self._cut, self._appended)
        write = partial(self._write, record, sync=sync, begins_file=self._begins_file)
        self._cut, self._appended, self._begins_file = 0, [], False
        return write

    def _write(self, record: Record, *, sync: bool, begins_file: bool) -> None:
        if self._error is not None:
            raise NotWritten(self._error)
        begun_s = self._clock.monotonic_s()
        self._loaded = None
        try:
            if begins_file or self._segments[-1].end >= SEGMENT_BYTES:
                self._begin_segment()
            if record.meta.first > self._first_index > 0:
                sync_directory(self._directory.parent)  # the name of the snapshot that replaces the dropped entries
            self._segments[-1].append(_encode_record(record))
            note_indexes(self._segments, record.cut, record.entries)
            self._first_index = record.meta.first
            if record.cut:
                self._cuts += 1
            if sync or self.syncs:
                self._sync()
            elif self._unsynced_s is None:
                self._unsynced_s = begun_s
        except OSError as error:
            self._error = error
            raise NotWritten(error) from error
        self._on_commit(self._clock.monotonic_s() - begun_s)

    def _begin_segment(self) -> None:
        previous = self._segments[-1] if self._segments else None
        segment = Segment.create(
            self._directory, previous, is_synced=self._unsynced_s is None and self._syncing is None
        )
        self._segments.append(segment)
        self._unsynced.append(segment)

    def _sync(self) -> None:
        """Put everything written on disk, and wait for it."""
        self._background.wait()
        for segment in self._unsynced:
            segment.sync()
        self._unsynced_s = None
        self._on_synced(*self._written())

    def _written(self) -> tuple[int, int, int]:
        """The current write position: the last segment's number and end, and the number of the first needed segment."""
        newest = self._segments[-1]
        return newest.number, newest.end, self._first_needed()

    def _first_needed(self) -> int:
        """The number of the first segment with an entry of the log, or of the last segment if the log is empty."""
        first = self._first_index or sys.maxsize
        return next((older.number for older in self._segments if older.last_index >= first), self._segments[-1].number)

    def _on_synced(self, number: int, end: int, needed_from: int) -> None:
        """Note that the log is synced up to offset `end` of segment `number`, and starts in segment `needed_from`."""
        self._syncing, self._needed_from = None, needed_from
        while self._unsynced[0].number < number:
            older = self._unsynced.pop(0)
            older.cut_off()
            older.confirm(older.end, is_followed=True)
        self._synced_end = end

    def maintain(self) -> None:
        """Start or finish a background sync, restore deleted files, and delete a segment that is no longer needed."""
        if self._background.is_busy:
            return
        now_s = self._clock.monotonic_s()
        try:
            self._background.wait()
            if self._syncing is not None:
                self._on_synced(*self._syncing)
            if now_s >= self._confirm_at_s:
                self._confirm_at_s = now_s + SYNC_AFTER_S
                self._unsynced[0].confirm(self._synced_end)
                self._restore_deleted()
            has_obsolete = self._segments[0].number < self._first_needed()
            sync_after_s = SYNC_AFTER_S if has_obsolete else self._sync_after_s
            if self._unsynced_s is not None and now_s - self._unsynced_s >= sync_after_s:
                self._unsynced_s, self._syncing = None, self._written()
                self._background.begin(list(self._unsynced))
            oldest = self._segments[0]
            if oldest is not self._unsynced[0] and oldest.number < self._needed_from:
                oldest.delete()
                del self._segments[0]
        except OSError as error:
            self._error = error
            raise NotWritten(error) from error

    def _restore_deleted(self) -> None:
        """Write files again that were deleted meanwhile: the node would lose everything at its next start."""
        directory = self._directory.parent
        try:
            if self._lock is not None:
                self._lock.renew()
        except Unusable as error:
            raise OSError(
                errno.EEXIST, f"{directory} was deleted while this node ran, and another node uses that path now"
            ) from error
        for segment in self._segments:
            segment.restore()
        sqlite_journal.bar_earlier_versions(directory)

    def cancel_rejoin(self) -> None:
        """Delete the request that `cqueue cluster rejoin` has left, if there is one."""
        (self._directory.parent / data_directory.REJOIN).unlink(missing_ok=True)
        sync_directory(self._directory.parent)

    def close(self) -> None:
        """Sync the committed changes, discard uncommitted changes, and release the files and the lock."""
        if self._lock is None:
            return
        if self._error is None and self._segments:
            with suppress(OSError, Unusable):
                self._sync()  # what was not committed may be half of a change
                self._restore_deleted()
                newest = self._segments[-1]
                newest.cut_off()
                newest.confirm(newest.end)
        self._release()

    def _release(self) -> None:
        with suppress(OSError):
            self._background.wait()
        for segment in self._segments:
            segment.close()
        if self._lock is not None:
            self._lock.close()
            self._lock = None


class Record(Struct, array_like=True):
    """One transaction of the log: delete the entries from index `cut` on, unless `cut` is 0, then append `entries`.

    Entries before `meta.first` are deleted too.
    """

    meta: Meta
    cut: int
    entries: list[Entry]


_decode_record = msgspec.msgpack.Decoder(Record).decode


class Contents(NamedTuple):
    """The contents of a journal directory, as read at start.

    meta: the term, vote and other state besides the entries; None if the journal is new.
    leftovers: the files after the valid end of the journal, which are to be deleted.
    """

    meta: Meta | None
    entries: list[Entry]
    segments: list[Segment]
    leftovers: list[Path]

    @property
    def cut_bytes(self) -> int:
        """The number of bytes that interrupted writes left after the last valid record, including leftover files."""
        records = (len(path.read_bytes().rstrip(b"\0")) - HEADER_BYTES for path in self.leftovers)
        return sum(segment.cut_bytes for segment in self.segments) + sum(max(0, size) for size in records)


def read_journal(directory: Path, *, is_new: bool = False) -> Contents:
    """Read a journal without changing it. With `is_new`, an unfinished first segment is not treated as damage.

    Raises:
        Unusable: it is damaged.
    """
    segments, leftovers = _segments(directory, is_new=is_new)
    meta: Meta | None = None
    entries: list[Entry] = []
    for position, segment in enumerate(segments):
        if position and segment.previous_end != segments[position - 1].end:
            # A power failure took what was not synced: records of the last segment, and what follows them.
            if any(later.synced_end for later in segments[position:]):
                raise damaged_file(segments[position - 1].path, "its last records are missing")
            leftovers += [later.path for later in segments[position:]]
            del segments[position:]
            break
        for payload in segment.records():
            try:
                record = _decode_record(payload)
            except msgspec.MsgspecError as error:
                raise damaged_file(segment.path, str(error)) from error
            meta = record.meta
            _repeat(record, entries, segment.path)
            note_indexes(segments[: position + 1], record.cut, record.entries)
    if meta is not None and (meta.first, meta.last) != ((entries[0].index, entries[-1].index) if entries else (0, 0)):
        raise damaged_file(directory, f"some of the entries {meta.first} to {meta.last} are missing")
    return Contents(meta, entries, segments, leftovers)


def _segments(directory: Path, *, is_new: bool) -> tuple[list[Segment], list[Path]]:
    """Find the segments, and the files after them whose creation a power failure interrupted."""
    listed = directory.iterdir() if directory.is_dir() else ()
    paths = sorted(path for path in listed if path.name.isdecimal())
    found = [Segment.read_header(path) for path in paths]
    segments: list[Segment] = []
    for segment in found:
        if segment is None or (segments and segment.number != segments[-1].number + 1):
            break
        segments.append(segment)
    count = len(segments)
    has_gap = any(later is not None and later.synced_end for later in found[count:])
    lacks_first = paths and not count and not is_new
    if has_gap or lacks_first:
        raise damaged_file(paths[count], "the preceding part of the journal is missing")
    if segments and segments[-1].is_followed:
        raise damaged_file(segments[-1].path, "the next journal file is missing")
    return segments, paths[count:]


def _repeat(record: Record, entries: list[Entry], path: Path) -> None:
    """Replay the transaction `record` on the list `entries`, in place."""
    if entries and record.cut:
        del entries[max(0, record.cut - entries[0].index) :]
    if not record.meta.first:
        entries.clear()
    elif entries and record.meta.first > entries[0].index:
        del entries[: record.meta.first - entries[0].index]
    if entries and record.entries and record.entries[0].index != entries[-1].index + 1:
        raise damaged_file(path, f"entry {entries[-1].index + 1} is missing")
    entries += record.entries


def note_indexes(segments: Sequence[Segment], cut: int, appended: Sequence[Entry]) -> None:
    """Update each segment's range of log indexes, after a transaction that was written to the last segment."""
    if cut:
        for segment in segments:
            segment.last_index = min(segment.last_index, cut - 1)
    if appended:
        segments[-1].first_index = min(segments[-1].first_index or sys.maxsize, appended[0].index)
        segments[-1].last_index = appended[-1].index
