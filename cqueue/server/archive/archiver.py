"""The archiver: copies a cluster's committed log entries into a backup folder, with a snapshot from time to time.

It is an ordinary client, which never applies an entry and holds no state but the folder. It appends entries only if the
node's log has the very entry with which the folder ends. Otherwise it begins a new chain, and records the cause.
"""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import chain, pairwise
from pathlib import Path
from typing import BinaryIO, Final, Protocol

import msgspec

from cqueue import logs
from cqueue.errors import CqueueError, Unavailable, Unusable
from cqueue.server.archive.folder import (
    BEGAN,
    END,
    LOG,
    OPEN,
    REPLACED,
    SNAPSHOT,
    Block,
    Chain,
    DamagedFile,
    Folder,
    Head,
    Position,
    Reader,
    beginning,
    first_number,
    frame,
    time_after,
)
from cqueue.server.raft import snapshots
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.data_directory import make_directory, write_file
from cqueue.server.replica.log_readers import LogPage
from cqueue.system import files

log = logs.of(__name__)

REPLAY_S_MAX: Final = 30.0
"""A new snapshot is due when the entries since the last snapshot took the cluster this long to apply."""
SNAPSHOT_MS_MAX: Final = 86_400_000
"""A new snapshot is also due after this much log time, because old files can only be deleted up to a snapshot."""
SNAPSHOT_AGAIN_S: Final = 10.0
DELETE_EVERY_S: Final = 60.0
"""How often old files are looked for, because they also grow old while the cluster is idle."""
FILE_S_MAX: Final = 60.0
"""A log with entries is finished after this time, so that programs which skip the open log lag only a little."""
MISSES_MAX: Final = 5
"""How many nodes are asked for the folder's last entry before a new chain begins."""
_PIECE_BYTES: Final = 1024 * 1024


class Source(Protocol):
    """The cluster. Its methods raise `CqueueError` if the node in use cannot respond."""

    def read(self, after: int, *, is_linearizable: bool, keeps: bool) -> LogPage:
        """Read the log from the entry `after` on; see `GET /cluster/log`."""

    def backup(self) -> Iterator[bytes]:
        """Download a backup file in parts."""

    def change_node(self) -> None:
        """Use another node from now on."""


class Archiver:
    """Writes one backup folder, which it locks until `close`. All methods raise `OSError` if they cannot write.

    _end: the last entry in the folder and its time; None if the folder has no chain that can be continued.
    _cause: why the next chain has to begin. _log: the open log, whose number is `_number`.
    _replay_s, _snapshot_ms: the time to replay the entries since the last snapshot, and that snapshot's log time.
    _snapshot_index: the entry after which the last snapshot's log begins. Without later entries, no snapshot is due.
    _idle_ms: the log time of the last read, if that read found no new entries and the folder does not say so yet.

    Args:
        keep_ms: how far back moments stay restorable; None deletes nothing.
        in_background: runs a function in another thread, so that the log is followed during a snapshot.
    """

    def __init__(
        self,
        path: Path,
        source: Source,
        clock: Clock,
        keep_ms: int | None,
        in_background: Callable[[Callable[[], None]], Future[None]],
    ) -> None:
        self._source, self._clock, self._keep_ms, self._in_background = source, clock, keep_ms, in_background
        make_directory(path, 0o700)
        self._lock = (path / "lock").open("ab")
        try:
            files.lock(self._lock.fileno())
        except OSError as error:
            self._lock.close()
            raise Unusable(f"{path}: another archiver is already writing to this folder") from error
        for part in path.glob(f".{'[0-9]' * 10}.*.part"):
            part.unlink()
        self._folder = Folder(path)
        self._number = 0
        self._end: Head | None = None
        self._cause = BEGAN
        self._log: BinaryIO | None = None
        self._snapshot: Future[None] | None = None
        self._replay_s = self._snapshot_at_s = 0.0
        self._finish_at_s: float | None = None
        self._delete_at_s = clock.monotonic_s() + DELETE_EVERY_S
        self._snapshot_ms = self._snapshot_index = self._misses = self._idle_ms = 0
        self._has_started = False

    def _start(self) -> None:
        """Delete old files before anything is written, because the disk may be full. Then continue the folder."""
        time_ms = self._source.read(0, is_linearizable=False, keeps=False).time_ms
        self._has_started = True
        self._delete_old(time_ms)
        self._folder = Folder(self._folder.path)
        self._number = self._folder.last or first_number(time_ms) - 1
        if self._folder.snapshots:
            self._resume()

    def _resume(self) -> None:
        """Continue the newest chain, if all of its files are intact."""
        folder, self._cause = self._folder, "the archiver found a damaged file"
        try:
            newest = Chain(folder, max(folder.snapshots))
        except DamagedFile as error:
            log.warning("archive_damaged", why=error.detail)
            return
        self._snapshot_ms, self._snapshot_index = newest.start.time_ms, newest.start.position.index
        if newest.start.cause and newest.number == folder.last and folder.last not in folder.logs:
            self._begin_log(newest.start, newest.number)  # the last archiver ended between a snapshot and its log
            return
        newest.verify()
        if newest.damage or newest.number != folder.last:
            log.warning("archive_damaged", why=newest.damage or "a snapshot is missing")
            return
        if folder.logs[folder.last].suffix == f".{OPEN}":
            os.truncate(folder.logs[folder.last], newest.valid_bytes)
            self._log = folder.logs[folder.last].open("ab")
        self._replay_s = newest.replay_s
        self._begin_log(Head(newest.position, newest.time_ms), folder.last + 1)

    def close(self) -> None:
        """Release the folder. The open log stays open for the next archiver."""
        if self._log is not None:
            with suppress(OSError):
                self._record_idle_time()
            self._log.close()
        self._lock.close()

    def step(self) -> bool:
        """Copy the next entries, or begin a new chain. Returns whether more is to be done at once.

        Raises:
            CqueueError: the node did not respond as needed. The next step uses another node.
        """
        try:
            if not self._has_started:
                self._start()
            self._check_snapshot()
            return self._begin_chain() if self._end is None else self._follow(self._end)
        except CqueueError:
            self._source.change_node()
            raise

    def _follow(self, end: Head) -> bool:
        page = self._source.read(end.position.index, is_linearizable=self._misses > 0, keeps=True)
        if not page.entries or Position.of(page.origin, page.entries[0]) != end.position:
            self._miss(page, end.position)
            return True
        self._misses, entries, now_s = 0, page.entries[1:], self._clock.monotonic_s()
        self._idle_ms = 0 if entries else page.time_ms
        if entries:
            self._append(frame(msgspec.msgpack.encode(Block(entries, page.replay_s))))
            time_ms = max([time_after(entry, end.time_ms) for entry in entries])
            self._end = end = Head(Position.of(page.origin, entries[-1]), time_ms)
            self._replay_s += page.replay_s
            self._finish_at_s = self._finish_at_s or now_s + FILE_S_MAX
        if self._snapshot is None and now_s >= self._snapshot_at_s and self._needs_snapshot(page, end):
            self._begin_log(Head(end.position, end.time_ms), self._number + 1)
            self._snapshot = self._in_background(partial(self._renew, self._number, end, self._replay_s))
        elif self._finish_at_s is not None and now_s >= self._finish_at_s:
            self._begin_log(end, self._number + 1)
        elif self._snapshot is None and now_s >= self._delete_at_s:
            self._delete_at_s = now_s + DELETE_EVERY_S
            self._snapshot = self._in_background(partial(self._delete_old, page.time_ms))
        return end.position.index < page.applied_index

    def _needs_snapshot(self, page: LogPage, end: Head) -> bool:
        age_ms_max = min(SNAPSHOT_MS_MAX, self._keep_ms or SNAPSHOT_MS_MAX)
        is_old = end.position.index > self._snapshot_index and page.time_ms - self._snapshot_ms > age_ms_max
        return is_old or self._replay_s > REPLAY_S_MAX

    def _miss(self, page: LogPage, position: Position) -> None:
        """Handle a node that lacks the folder's last entry: ask the next node, and in the end give up the chain."""
        self._misses += 1
        self._source.change_node()
        if self._misses > MISSES_MAX:
            is_same = page.origin == position.origin and not page.entries and page.applied_index >= position.index
            gap = "the nodes no longer had the next entries"
            self._cause = gap if is_same else REPLACED
            self._end, self._misses = None, 0
            log.warning("archive_gap", index=position.index, why=self._cause)

    def _begin_chain(self) -> bool:
        if self._snapshot is not None:
            return False
        origin = self._source.read(0, is_linearizable=False, keeps=True).origin  # the nodes keep their log from now on
        head = self._write_snapshot(self._number + 1, origin, 0, self._cause)
        self._begin_log(head, self._number + 1)
        self._replay_s, self._snapshot_ms, self._snapshot_index = 0.0, head.time_ms, head.position.index
        self._snapshot = self._in_background(partial(self._delete_old, head.time_ms))
        return True

    # -- logs ----------------------------------------------------------------------------------

    def _append(self, data: bytes) -> None:
        if self._log is not None:
            self._log.write(data)
            self._log.flush()
            files.sync(self._log.fileno())

    def _record_idle_time(self) -> None:
        """Record how long the cluster was idle after the last entry, so that this time does not count as a gap."""
        idle_ms, self._idle_ms = self._idle_ms, 0
        if idle_ms:
            self._append(frame(msgspec.msgpack.encode(Block([], 0.0, idle_ms))))

    def _begin_log(self, head: Head, number: int) -> None:
        """Finish the open log, and open the log `number`."""
        if self._log is not None:
            self._record_idle_time()
            self._append(END)
            self._log.close()
            self._folder.file(self._number, OPEN).rename(self._folder.file(self._number, LOG))
        path = self._folder.file(number, OPEN)
        _write(path, iter([beginning(head)]))
        self._log, self._number, self._finish_at_s = path.open("ab"), number, None
        self._end = Head(head.position, head.time_ms)

    # -- snapshots -----------------------------------------------------------------------------

    def _check_snapshot(self) -> None:
        """If the work in the background has ended, raise its error, if any."""
        if self._snapshot is not None and self._snapshot.done():
            ended, self._snapshot = self._snapshot, None
            if ended.exception() is not None:
                self._snapshot_at_s = self._clock.monotonic_s() + SNAPSHOT_AGAIN_S
            ended.result()

    def _renew(self, number: int, end: Head, replay_s: float) -> None:
        """In the background: add a snapshot to the running chain, and delete the files that are too old."""
        self._snapshot_ms = self._write_snapshot(number, end.position.origin, end.position.index, "").time_ms
        self._replay_s -= replay_s
        self._snapshot_index = end.position.index
        self._delete_old(self._snapshot_ms)

    def _write_snapshot(self, number: int, origin: str, index_min: int, cause: str) -> Head:
        parts = _checked(self._source.backup())
        first = next(parts)
        index, term = int.from_bytes(first[8:16]), int.from_bytes(first[16:24])
        page = self._source.read(index, is_linearizable=True, keeps=False)
        if not page.entries or (page.origin, page.entries[0].term) != (origin, term) or index < index_min:
            raise Unavailable("the cluster's log does not continue the snapshot that the cluster has just sent")
        # The page is a little newer than the snapshot. So a moment from the head's time on includes the snapshot.
        head = Head(Position.of(origin, page.entries[0]), page.time_ms, cause)
        _write(self._folder.file(number, SNAPSHOT), chain([beginning(head)], map(frame, chain([first], parts)), [END]))
        log.info("archive_snapshot_made", number=number, index=index)
        return head

    def _delete_old(self, log_time_ms: int) -> None:
        """Delete the files before the newest snapshot that is older than `keep_ms`, if its chain is intact.

        The last state of a history that was replaced may be the only copy of lost jobs, so it is set aside instead.
        """
        if self._keep_ms is None:
            return
        folder, heads = Folder(self._folder.path), {}
        for number, path in folder.snapshots.items():
            with suppress(DamagedFile):
                heads[number] = Reader(path).head()
        oldest_ms = min(self._clock.wall_ms(), log_time_ms) - self._keep_ms  # one wrong clock deletes nothing
        first = max([number for number, head in heads.items() if head.time_ms <= oldest_ms], default=0)
        old = {path: number for number, path in (*folder.logs.items(), *folder.snapshots.items()) if number < first}
        if not old:
            return
        try:
            kept = Chain(folder, first)
            kept.verify(last=min([number for number in heads if number > first], default=None))
            damage = kept.damage
        except DamagedFile as error:
            damage = error.detail
        if damage:
            log.warning("archive_damaged", why=damage)
            return
        older = filter(lambda pair: pair[1] <= first, pairwise(heads))
        replaced = [range(a, b) for a, b in older if heads[b].replaces(heads[a])]
        _remove(folder, old, replaced)


def _remove(folder: Folder, old: dict[Path, int], replaced: list[range]) -> None:
    """Delete the files `old`, {path: number}, but set those aside whose numbers are in one of the ranges `replaced`."""
    stale = [folder.file(number, OPEN) for path, number in old.items() if path.suffix == f".{LOG}"]
    kept = {number for numbers in replaced for number in numbers}
    unneeded = [path for path, number in old.items() if number not in kept]
    # Logs go first, since a subfolder needs space. Snapshots go last, so that the next archiver can complete the work.
    _delete([*filter(Path.exists, stale), *(path for path in unneeded if path.suffix != f".{SNAPSHOT}")])
    for numbers in replaced:
        aside = folder.path / f"before-{numbers.stop:010}"
        make_directory(aside, 0o700)
        for path in [path for path, number in old.items() if number in numbers]:
            path.rename(aside / path.name)
        files.sync_directory(aside)
        log.info("archive_set_aside", folder=str(aside), why=REPLACED)
    _delete([path for path in unneeded if path.suffix == f".{SNAPSHOT}"])


def _delete(paths: list[Path]) -> None:
    for path in paths:
        path.unlink()
        log.info("archive_deleted", file=str(path))


def _checked(parts: Iterator[bytes]) -> Iterator[bytes]:
    """Join the parts of a backup to pieces that compress well. The last piece comes only if the checksum is right."""
    check, piece = snapshots.Check(), bytearray()
    for part in parts:
        if len(piece) >= _PIECE_BYTES:
            yield bytes(piece)
            piece.clear()
        check.update(part)
        piece += part
    try:
        check.finish()
    except snapshots.UnreadableImage as error:
        raise Unavailable(f"the node sent an incomplete backup: {error}") from error
    yield bytes(piece)


def _write(path: Path, pieces: Iterator[bytes]) -> None:
    """Create a file that appears only when it is complete and on disk."""

    def fill(descriptor: int) -> None:
        writer = snapshots.PacedWriter(descriptor)
        for piece in pieces:
            writer.write(piece)
        writer.sync()

    write_file(path, fill)
