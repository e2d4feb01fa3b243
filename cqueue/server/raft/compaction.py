"""Keeps the log short: takes snapshots of the state, and drops the entries that they cover."""

from collections.abc import Callable
from typing import Final

from cqueue.server.raft.configuration import encode_members
from cqueue.server.raft.raft_log import Journal
from cqueue.server.raft.snapshots import EncodeState, Image, Snapshots

COMPACT_BYTES: Final = 64 * 1024 * 1024
"""Take a snapshot once it frees this much disk space, and at least as much as the last snapshot takes."""
COMPACT_STRETCH: Final = 4
"""A large snapshot raises `REPLAY_S`, and the size of a log that is kept in memory, at most by this factor."""
CATCH_UP_STRETCH: Final = 2
"""While a follower catches up from a snapshot, the log may grow by this factor before a newer snapshot is taken."""
REPLAY_S: Final = 5.0
"""Take a snapshot once the entries since the last snapshot took this long to apply, as a restart would take as long."""
TRAILING_ENTRIES: Final = 1_000
"""Entries kept in the log before the snapshot's index, so that slightly late followers need no snapshot."""
TRAILING_BYTES: Final = 16 * 1024 * 1024
"""Maximum size of the entries kept before a snapshot's index, since one entry may be larger than a megabyte."""
ARCHIVE_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum size of the entries kept for an archiver that lags. A log in memory keeps a quarter of this."""
REWRITE_BYTES_MAX: Final = 4 * 1024 * 1024
"""After an erasure, a log up to this size is copied to a new file. A longer log waits for one more snapshot instead."""
_SLOW_WRITE_S: Final = 0.1
"""While a write takes longer than this, the loop creates and renames no snapshot file, which could block it, too."""
_DROPPED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum log bytes dropped in one loop iteration, so that dropping a long log does not stall the loop."""


class LogCompaction:
    """Decides when to take a snapshot, and how much of the log to keep.

    is_wanted: whether to take a snapshot even if it frees little: a follower needs it, or the disk is nearly full.
    is_in_use: whether a follower receives the newest snapshot, or the entries after it. A newer snapshot would make
        that follower start again.
    applying_s: how long it took to apply the entries since the last snapshot was begun.
    archived_index: the last entry that the archiver has; None if no entries are kept for an archiver.
    keep_from: after an erasure, no snapshot and no entry with a lower index may stay, in memory or in a file.
    waits_for_archiver: whether the entries before `keep_from` still stay while the archiver lacks them.
    _rewrite: the write of the journal that copies the log to a new file.
    _latest: the newest snapshot. Its index is 0 if there is no snapshot.
    _bytes_then, _bytes_begun: the state's size in memory when the newest snapshot, and the running one, began.
    _drop_before: entries before this index may be dropped.
    _needs_write: the write of the journal that the running snapshot must not overtake, as that write has its term.
    """

    def __init__(
        self,
        journal: Journal,
        snapshots: Snapshots,
        state: EncodeState,
        state_bytes: Callable[[], int],
        *,
        compact_bytes: int,
        trailing_entries: int,
    ) -> None:
        self.is_wanted = self.is_in_use = False
        self.applying_s = 0.0
        self.archived_index: int | None = None
        self.keep_from = self._rewrite = 0
        self.waits_for_archiver = False
        self._journal = journal
        self._snapshots = snapshots
        self._state = state
        self._state_bytes = state_bytes
        self._compact_bytes = compact_bytes
        self._trailing_entries = trailing_entries
        self._latest = snapshots.latest or Image(0, 0, 0)
        self._bytes_then = self._bytes_begun = state_bytes()
        self._drop_before = self._needs_write = 0

    def advance(self, applied: int) -> None:
        """Take a snapshot when the log has grown enough, and drop log entries it covers, a few per iteration.

        PySyncObj truncates a log that was replaced while the snapshot was made, discards history if no file was
        configured, and rewrites its journal in place (Raft 5.1).
        """
        if self._journal.writer.busy_s > _SLOW_WRITE_S:
            return
        self._snapshots.maintain()
        image = self._snapshots.finished() if self._journal.writes_done >= self._needs_write else None
        if image is not None:
            self.is_wanted = False
            self._latest, self._bytes_then = image, self._bytes_begun
            few, small = image.index - self._trailing_entries, self._journal.reach_back(image.index, TRAILING_BYTES)
            self._drop_before = max(few, small)
            return  # dropping entries starts in the next iteration, to keep this one short
        self._note_installed()
        is_outdated = self._latest.index < self.keep_from <= applied
        has_reason = self._is_worth_it(applied) or self.is_wanted or is_outdated
        is_due = has_reason and applied > self._latest.index
        if is_due or self._snapshots.is_damaged:
            held = self._journal.entry_at(applied)
            if held is not None:
                members = encode_members(self._journal.configuration_at(applied))
                if self._snapshots.begin(applied, held.term, self._state, members):
                    self._bytes_begun, self.applying_s = self._state_bytes(), 0.0
                    self._needs_write = self._journal.newest_write
        base = self._journal[0].index
        if self._latest.index >= self.keep_from and self.is_erasing:
            self._drop_erased(base)
        elif base < self._drop_before:
            count = min(self._drop_before, self._kept_for_archiver(base, applied)) - base
            self._journal.deleteEntriesTo(min(self._journal.count_first(_DROPPED_BYTES_MAX), count))

    @property
    def oldest_index(self) -> int:
        """The lowest index of the snapshot and of all entries that this node has, also in files that it will delete."""
        return min(self._latest.index, self._journal[0].index, *[first for first, _ in self._journal.file_ranges()])

    @property
    def is_erasing(self) -> bool:
        """Whether this node still has a snapshot or an entry from before `keep_from`."""
        return self.keep_from > 0 and self.oldest_index < self.keep_from

    def _drop_erased(self, base: int) -> None:
        """Drop the entries before `keep_from`, and get the later entries out of the file that they share with these."""
        journal, archived = self._journal, self.archived_index or 0
        shared_until = max([last for first, last in journal.file_ranges() if first < self.keep_from], default=0)
        wanted_base = min(max(self.keep_from, shared_until + 1), self._latest.index)
        allowed_base = min(wanted_base, archived) if self.waits_for_archiver and archived >= base else wanted_base
        if base < wanted_base:
            journal.deleteEntriesTo(min(journal.count_first(_DROPPED_BYTES_MAX), allowed_base - base))
        elif base <= shared_until and journal.writes_done >= self._rewrite:
            if journal.bytes_between(base, journal[-1].index) > REWRITE_BYTES_MAX:
                self.is_wanted = True
            else:
                journal.rewrite()
                self._rewrite = journal.newest_write

    def _kept_for_archiver(self, base: int, applied: int) -> int:
        """The first entry that the archiver needs; `applied` if there is no archiver, or it lags too far."""
        index, bytes_max = self.archived_index, ARCHIVE_BYTES_MAX // (1 if self._journal.has_files else 4)
        is_kept = index is not None and index >= base and self._journal.bytes_between(index, applied) <= bytes_max
        # One entry more, because a no-op at the beginning of the log cannot be told from a snapshot's placeholder.
        return index - 1 if index is not None and is_kept else applied

    def take_early(self, applied: int, snapshot_bytes: int, freed_bytes_min: int) -> None:
        """Request a snapshot now, if one of size `snapshot_bytes` would free at least `freed_bytes_min` of disk space.

        A new snapshot frees the last snapshot, and the log from there to the index `applied`.
        """
        freed_bytes = self._journal.bytes_between(self._latest.index, applied) + self._latest.bytes - snapshot_bytes
        self.is_wanted = self.is_wanted or freed_bytes >= freed_bytes_min

    def _note_installed(self) -> None:
        """If a snapshot from the leader was installed, stop dropping the entries that this node's own snapshot covered.

        After a forced bootstrap the leader's snapshot may be older. The new log then continues from there.
        """
        latest = self._snapshots.latest
        if latest is not None and latest is not self._latest:  # None if this node stores no snapshots
            self._latest, self._bytes_then, self._drop_before = latest, self._state_bytes(), 0

    def _is_worth_it(self, applied: int) -> bool:
        """Whether a snapshot frees enough of the log and the last snapshot, or saves enough time at the next start.

        The larger the snapshot, the more it costs, and so the more it has to save (Raft 5.1.2).
        """
        bytes_now, kept_bytes = self._state_bytes(), self._latest.bytes
        needed_bytes = kept_bytes * bytes_now // self._bytes_then if bytes_now < self._bytes_then else kept_bytes
        bounded_bytes = min(max(self._compact_bytes, needed_bytes), COMPACT_STRETCH * self._compact_bytes)
        enough_bytes = max(bounded_bytes, needed_bytes) if self._journal.has_files else bounded_bytes
        freed_bytes = self._journal.bytes_between(self._latest.index, applied) + kept_bytes - needed_bytes
        if self.is_in_use:
            return freed_bytes >= self._bytes_max_in_use(enough_bytes)
        return freed_bytes >= enough_bytes or self.applying_s * self._compact_bytes >= REPLAY_S * bounded_bytes

    def _bytes_max_in_use(self, enough_bytes: int) -> int:
        """How far the log may grow for a follower. One that needs more is slower than the cluster's writes."""
        stretched_bytes = CATCH_UP_STRETCH * enough_bytes
        if self._journal.has_files:
            return stretched_bytes
        return min(stretched_bytes, COMPACT_STRETCH * self._compact_bytes)
