"""The Raft log of one node: in memory for reading, and in a `Store` for durability.

`Journal` implements PySyncObj's interface of the same name. Changes take effect in memory at once, and a
`Writer` stores them meanwhile. All changes that are made during one write become the next write, which is one
transaction. PySyncObj's positions count from the first entry held; a `Store` uses log indexes.

If the store has files, only the commands of the newest entries stay in memory. Older ones are read again when a
follower lags far behind, and when the log is applied after a start.
"""

from bisect import bisect_left, bisect_right
from functools import partial
from itertools import accumulate
from typing import Any, Final, NamedTuple, overload

from msgspec import Struct
from pysyncobj.journal import Journal as PySyncObjJournal

from cqueue.server.raft.configuration import (
    MEMBERS,
    Configuration,
    Origin,
    decode_members,
    encode_members,
    short_digest,
)
from cqueue.server.raft.data_directory import damaged
from cqueue.server.raft.snapshots import HEADER_BYTES, Image, Snapshots
from cqueue.server.raft.writer import Write, Writer


class Entry(NamedTuple):
    """One entry of the log. PySyncObj reads the fields by their positions, and messages carry them as an array."""

    command: bytes
    index: int  # type: ignore[assignment] # hides a method of tuples
    term: int


_BASE_COMMAND: Final = b"\x01"
"""PySyncObj's no-op. Stands for an entry whose effect is in a snapshot; it is never applied."""

HELD_BYTES: Final = 16 * 1024 * 1024
"""Bytes of the newest entries that stay in memory although they are on disk: twice a follower's send window."""
STALLED_S: Final = 5.0
"""A node is behind its disk if one write takes longer than this."""
UNWRITTEN_BYTES_MAX: Final = 64 * 1024 * 1024
"""A node is also behind its disk if the committed entries that it has not written are larger than this."""


class NotWritten(Exception):
    """The log could not be written, so the node has to stop. cause: the operating system's error."""

    def __init__(self, cause: OSError) -> None:
        super().__init__(cause.strerror)
        self.cause = cause


class Meta(Struct, array_like=True):
    """The node's persistent Raft state apart from the log entries: term, vote, members and identity.

    node: the id of the node that owns the log.
    is_voter: whether the node may vote and count toward a majority; see `cqueue.server.raft.configuration`.
    members: the encoded configuration as of `members_index`; later entries may hold newer configurations.
    incarnation: the id of this node's data, unique among all nodes and their restarts. It is 0 until it is set.
    first, last: the indexes of the first and the last entry. Both are 0 if the log is empty.
    origin: where the data comes from. Journals of versions before 0.8 lack this field.
    """

    node: str
    term: int = 0
    voted_for: str | None = None
    commit_index: int = 1
    is_voter: bool = False
    members_index: int = 0
    members: bytes = b""
    incarnation: int = 0
    first: int = 0
    last: int = 0
    origin: Origin = Origin()


class Store:
    """Storage for a log's entries, the current term and the vote.

    This class itself stores nothing, for a node without a data directory; durable stores override every method. The
    changes between two `commit` calls are one transaction: after a crash, all or none of them are there. They are
    passed in order, and a later one may undo an earlier one.

    meta: the term, vote and other state besides the entries. Its changes are stored with the next `commit`.
    may_forget: whether a power failure can lose entries that the node has acknowledged.
    has_files: whether `read` can return committed entries.
    """

    has_files = False
    may_forget = False

    def __init__(self) -> None:
        self.meta = Meta("")

    def load(self) -> list[Entry]:
        """Load the entries, which ascend by index without gaps."""
        return []

    def read(self, index: int) -> Entry:
        """Read an entry of the log again, which an earlier `commit` has stored.

        Raises:
            Unusable: it cannot be read, or is damaged.
        """
        raise NotImplementedError

    def append(self, entry: Entry) -> None:
        """Append one entry."""

    def delete_from(self, index: int) -> None:
        """Delete every entry at or after `index`."""

    def delete_before(self, index: int) -> None:
        """Delete every entry before `index`."""

    def begin_file(self) -> None:
        """Let the next `commit` write to a new file."""

    def file_ranges(self) -> list[tuple[int, int]]:
        """For each file with entries: the lowest index that was ever written to it, and the highest that it holds."""
        return []

    def commit(self, *, sync: bool = False) -> None:
        """Commit the changes since the last commit. With `sync`, sync them to disk now, whatever `--fsync` says.

        Raises:
            NotWritten: this commit, an earlier one or a sync failed; nothing more can be written.
        """

    def take_commit(self, *, sync: bool) -> Write:
        """End the transaction, and return its `commit`, which another thread may run while the next one is made."""
        return partial(self.commit, sync=sync)

    def maintain(self) -> None:
        """Do a little background work, such as syncing and freeing space. Called between two commits.

        Raises:
            NotWritten: a sync in the background failed.
        """

    def cancel_rejoin(self) -> None:
        """Withdraw a request to set this data aside at the next start, because it is now the data of the cluster."""

    def close(self) -> None:
        """Sync what was committed, and release the files. Uncommitted changes may be incomplete, and are discarded."""


class Journal(PySyncObjJournal):  # type: ignore[misc]
    """The Raft log. Its first entry is the base: everything up to it may exist only in a snapshot.

    writes_done: how many writes have ended. Writes are numbered from 1.
    promised_write: the number of the write with the newest term, vote, incarnation or right to vote.
    _took_s: how long the last write took that had changes to store.
    _stored_index, _writing_index: up to where the log equals what is on disk, and what the running write leaves there.
    _entries: the entries, with consecutive indexes. Before the index `_held_from` their commands are only on disk and
        are empty here: use `command_at` or `slice` to get a command.
    _ends: for each entry, the total size in bytes of all commands up to and including it.
    _configurations: (index, Configuration) pairs, ascending: first the configuration as of `Meta.members_index`, which
        overrides all entries up to that index, then the configurations in later entries.
    """

    def __init__(self, store: Store, writer: Writer | None = None) -> None:
        self._store = store
        self.writer = writer or Writer()
        self.has_files = store.has_files
        self.is_writing = False
        self._took_s = 0.0
        self._writes_begun = self.writes_done = self.promised_write = 0
        self._meta = meta = store.meta
        self._entries = store.load()
        self._ends = list(accumulate(len(command) for command, _, _ in self._entries))
        self._changed = self._must_sync = False
        settled = decode_members(meta.members)
        self._configurations = [] if settled is None else [(meta.members_index, settled)]
        for entry in self._entries:
            self._note_members(entry)
        self.may_forget = store.may_forget
        self.was_empty = meta.term == 0
        self._held_from = 0
        self._stored_index = self._writing_index = self._entries[-1].index if self._entries else 0
        self._unload_old_commands()

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...
    def __getitem__(self, item: Any) -> Any:
        return self._entries[item]

    def __len__(self) -> int:
        return len(self._entries)

    def entry_at(self, index: int) -> Entry | None:
        """The entry at this log index, or None if the log lacks it. An old entry's command is empty if only on disk."""
        position = index - self._entries[0].index
        return self._entries[position] if 0 <= position < len(self._entries) else None

    def command_at(self, index: int) -> bytes:
        """The command of the entry with this log index, which the log must hold."""
        if index < self._held_from:
            return self._store.read(index).command
        return self._entries[index - self._entries[0].index].command

    def _unload_old_commands(self) -> None:
        """Keep only the newest of the stored commands in memory, and those that are not stored yet."""
        if not self._store.has_files or not self._entries:
            return
        base, held_from = self._entries[0].index, self.reach_back(self._stored_index, HELD_BYTES)
        if held_from <= self._held_from:
            return
        for index in range(max(self._held_from, base), held_from):
            self._entries[index - base] = Entry(b"", index, self._entries[index - base].term)
        self._held_from = held_from

    def bytes_between(self, first: int, last: int) -> int:
        """Size in bytes of the commands held after log index `first`, up to and including `last`."""
        base, end = self._entries[0].index, len(self._ends) - 1
        return self._ends[max(0, min(last - base, end))] - self._ends[max(0, min(first - base, end))]

    def reach_back(self, index: int, bytes_max: int) -> int:
        """The lowest log index such that the entries after it, up to `index`, take at most `bytes_max`."""
        base = self._entries[0].index
        end = self._ends[max(0, min(index - base, len(self._ends) - 1))]
        return base + bisect_left(self._ends, end - bytes_max)

    def count_first(self, bytes_max: int) -> int:
        """How many entries from the start of the log fit into `bytes_max`, not counting the first entry's size."""
        return bisect_right(self._ends, self._ends[0] + bytes_max)

    def slice(self, index: int, bytes_max: int) -> list[Entry]:
        """The entries from `index` on that fit into `bytes_max`; at least one if there is any."""
        position = index - self._entries[0].index
        if position >= len(self._entries):
            return []
        limit = self._ends[position] - len(self.command_at(index)) + bytes_max
        entries = self._entries[position : max(position + 1, bisect_right(self._ends, limit, position))]
        if index >= self._held_from:
            return entries
        return [entry._replace(command=self.command_at(entry.index)) for entry in entries]

    @property
    def configuration(self) -> Configuration | None:
        """The newest configuration in the log or in the snapshot before it; None if there never was one."""
        return self._configurations[-1][1] if self._configurations else None

    @property
    def configuration_index(self) -> int:
        """Log index of the newest configuration; 0 without one."""
        return self._configurations[-1][0] if self._configurations else 0

    def configuration_at(self, index: int) -> Configuration | None:
        """The newest configuration at or before `index`."""
        return next((held for at, held in reversed(self._configurations) if at <= index), None)

    def members_since(self, index: int) -> set[str]:
        """The members of the configuration at `index`, and of all later ones."""
        held = [self.configuration_at(index), *(later for at, later in self._configurations if at > index)]
        return {member for configuration in filter(None, held) for member in configuration.members}

    def set_configuration(self, index: int, configuration: Configuration) -> None:
        """Set the configuration as of `index`; it overrides all entries up to there."""
        self._configurations = [(index, configuration), *(later for later in self._configurations if later[0] > index)]
        self._meta.members_index, self._meta.members = index, encode_members(configuration)
        self._changed = self._must_sync = True

    def _note_members(self, entry: Entry) -> None:
        command, index, _ = entry
        if command[:1] == MEMBERS and index > self._meta.members_index:
            held = decode_members(command[1:])
            if held is not None:
                self._configurations.append((index, held))

    def start_over(self, index: int, term: int, configuration: Configuration | None = None) -> None:
        """Start the log after a snapshot of everything up to `index`, taken under `configuration`.

        Later entries stay if the log matches the snapshot. If the entry at `index` has another term, the whole log is
        discarded (Raft figure 5.3, steps 6 and 7).
        """
        held = self.entry_at(index) if self._entries else None
        if held is not None and held.term == term:
            self.deleteEntriesTo(index - self._entries[0].index)
        else:
            self.clear()
            self.add(_BASE_COMMAND, index, term)
            self._configurations.clear()
            if configuration is not None:
                self.set_configuration(index, configuration)

    def reconcile(self, restored: Image | None) -> None:
        """Make the log continue from the snapshot that the state was restored from.

        PySyncObj clears the whole journal if a snapshot is newer than the journal's first entry. Here the log is kept
        if it reaches the snapshot.

        Raises:
            Unusable: the log or the snapshot is missing, or entries between them are.
        """
        first = self._entries[0].index if self._entries else None
        kept = 0 if restored is None else restored.index
        if restored is None and first is None:
            return
        if first is None or first > max(kept, 1):
            raise damaged(
                f"log entries are missing between the snapshot (last index: {kept or 'none'}) and the journal "
                f"(first index: {first or 'none'})"
            )
        if restored is not None:
            held = self.entry_at(kept)
            if held is None or held.term != restored.term:
                self.start_over(kept, restored.term, decode_members(restored.members))

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append one entry."""
        entry = Entry(command, idx, term)
        self._entries.append(entry)
        self._ends.append((self._ends[-1] if self._ends else 0) + len(command))
        self._store.append(entry)
        if command[:1] == MEMBERS:
            self._note_members(entry)
            self._must_sync = True
        self._changed = True

    def clear(self) -> None:
        """Delete every entry."""
        if self._entries:
            self._store.delete_from(self._entries[0].index)
            self._entries.clear()
            self._ends.clear()
            self._held_from = self._stored_index = self._writing_index = 0
            self._changed = True

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803 - PySyncObj's name
        """Delete the entries from position `entryFrom` on."""
        if entryFrom < len(self._entries):
            index = self._entries[entryFrom].index
            self._store.delete_from(index)
            while self._configurations and self._configurations[-1][0] >= max(index, self._meta.members_index + 1):
                self._configurations.pop()
                self._must_sync = True
            del self._entries[entryFrom:]
            del self._ends[entryFrom:]
            self._held_from = min(self._held_from, index)
            self._forget_stored(index)
            self._changed = True

    def _forget_stored(self, index: int) -> None:
        """Note that the entries from `index` on were deleted: the disk does not have the ones that replace them."""
        self._stored_index = min(self._stored_index, index - 1)
        self._writing_index = min(self._writing_index, index - 1)

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: N802, N803 - PySyncObj's name
        """Delete the entries before position `entryTo`."""
        if 0 < entryTo < len(self._entries):
            index = self._entries[entryTo].index
            configuration = self.configuration_at(index)
            if configuration is not None and self._configurations[0][0] < index:
                self.set_configuration(index, configuration)
            self._store.delete_before(index)
            del self._entries[:entryTo]
            del self._ends[:entryTo]
            self._changed = True

    def file_ranges(self) -> list[tuple[int, int]]:
        """See `Store.file_ranges`."""
        return self._store.file_ranges()

    def rewrite(self) -> None:
        """Store all entries again in a new file, in one transaction, so that the store deletes its older files."""
        base = self._entries[0].index
        entries = self.slice(base, len(self.command_at(base)) + self.bytes_between(base, self._entries[-1].index))
        self._store.delete_from(base)
        self._store.begin_file()
        for entry in entries:
            self._store.append(entry)
        self._changed = self._must_sync = True

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803 - PySyncObj's name
        """Note the commit index, to be stored with the next transaction; this change alone causes no write."""
        self._meta.commit_index = raftCommitIndex

    def getRaftCommitIndex(self) -> int:  # noqa: N802 - PySyncObj's name
        """The stored commit index, which may lag behind; never past the last entry."""
        return min(max(1, self._meta.commit_index), self._entries[-1].index) if self._entries else 1

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803 - PySyncObj's name
        """Store the current term and the vote."""
        self._meta.term, self._meta.voted_for = term, votedForNodeId
        self._promise()

    def getCurrentTerm(self) -> int:  # noqa: N802 - PySyncObj's name
        """The stored term."""
        return self._meta.term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802 - PySyncObj's name
        """The node this one voted for in the stored term."""
        return self._meta.voted_for

    def incarnation(self, fresh: int) -> int:
        """Return the stored id of this node's data; if there is none yet, store and return `fresh`."""
        if not self._meta.incarnation:
            self._meta.incarnation = fresh
            self._promise()
        return self._meta.incarnation

    @property
    def origin(self) -> Origin:
        """Where this node's data comes from."""
        return self._meta.origin

    def set_origin(self, origin: Origin) -> None:
        """Store where this node's data comes from."""
        if origin != self._meta.origin:
            self._meta.origin = origin
            self._changed = self._must_sync = True

    def name_source(self, snapshots: Snapshots) -> None:
        """Give data that no cluster has written, as after a restore, an origin that follows from its contents."""
        if self.configuration is not None or self.origin != Origin():
            return
        has_run = any(entry.command != _BASE_COMMAND for entry in self._entries)
        if has_run or snapshots.latest is not None:
            contents = short_digest(snapshots.read(0, HEADER_BYTES), self._entries[-1])
            self.set_origin(Origin(f"single-{contents}" if has_run else f"backup-{contents}"))

    def accept_state(self) -> None:
        """In a forced bootstrap: give a node a new source if it has no data of its cluster, or a diverged state."""
        self._store.cancel_rejoin()
        if self.origin.has_diverged or (self.configuration is None and not self.origin.source):
            self.set_origin(Origin(f"survivor-{short_digest(self._meta)}"))

    @property
    def is_voter(self) -> bool:
        """Whether this node may vote and count toward a majority; see `cqueue.server.raft.configuration`."""
        return self._meta.is_voter

    def set_voter(self) -> None:
        """Store that this node may vote and count toward a majority."""
        self._meta.is_voter = True
        self._promise()

    def begin_life(self, incarnation: int) -> None:
        """Store a new id for this node's outdated data, and store that the node must recover before it votes."""
        self._meta.incarnation, self._meta.is_voter = incarnation, False
        self._promise()

    def _promise(self) -> None:
        self._changed = self._must_sync = True
        self.promised_write = self._writes_begun + 1

    # -- writing -------------------------------------------------------------------------------

    @property
    def newest_write(self) -> int:
        """The number of the write after which all changes so far are stored."""
        return self._writes_begun + self._changed

    @property
    def stored_index(self) -> int:
        """The index up to which this log is on disk, so that it counts toward a majority."""
        return self._stored_index if self.has_files else self._entries[-1].index

    @property
    def is_behind_disk(self) -> bool:
        """Whether the disk has stalled, or does not keep up with the disks of the majority."""
        return self.is_writing and (self.writer.busy_s > STALLED_S or self.lacks_too_much(self._meta.commit_index))

    @property
    def write_s(self) -> float:
        """How long a write takes at present, judging by the last one and the running one; at most `STALLED_S`."""
        return min(max(self._took_s, self.writer.busy_s), STALLED_S)

    def lacks_too_much(self, index: int) -> bool:
        """Whether the entries up to `index` that are not stored yet exceed their limit."""
        return self.is_writing and self.bytes_between(self._stored_index, index) > UNWRITTEN_BYTES_MAX

    def begin_write(self, *, maintains: bool = False) -> None:
        """Begin to store all changes, if there are any. With `maintains`, the store also does its background work.

        No write may be running. The term, vote, configuration, incarnation and `is_voter` are synced to disk in every
        `--fsync` mode: a node that forgets one of them could elect a second leader (Raft 3.8). They are rare.
        """
        if not self.has_files:
            self._writes_begun = self.writes_done = self._writes_begun + self._changed
            self._changed = False
            return
        commit = self._take_changes() if self._changed else None
        write = partial(self._write_and_maintain, commit) if maintains else commit
        if write is not None:
            self.writer.begin(write)
            self.is_writing = True

    def _take_changes(self) -> Write:
        commit = self._store.take_commit(sync=self._must_sync)
        self._changed = self._must_sync = False
        self._writes_begun += 1
        self._writing_index = self._entries[-1].index if self._entries else 0
        return commit

    def _write_and_maintain(self, commit: Write | None) -> None:
        if commit is not None:
            commit()
        self._store.maintain()

    def end_write(self, *, wait: bool = False) -> None:
        """If the running write has ended, note what it has stored.

        Raises:
            NotWritten: it has failed. What waits for it must never be sent, and the node has to stop.
        """
        if self.is_writing and self.writer.is_done(wait=wait):
            if self.writes_done < self._writes_begun:
                self._took_s = self.writer.took_s
            self.is_writing, self.writes_done, self._stored_index = False, self._writes_begun, self._writing_index
            self._unload_old_commands()

    def commit(self) -> None:
        """Store all changes, and wait for that. Only for a node that serves no clients meanwhile."""
        self.end_write(wait=True)
        self.begin_write()
        self.end_write(wait=True)

    def _destroy(self) -> None:
        self.writer.close()
        self._store.close()
