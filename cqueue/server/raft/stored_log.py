"""Reads the data directory of a stopped node without writing to it, so it may be read-only, or another user's."""

import os
from pathlib import Path

from cqueue.errors import Unusable
from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.raft import snapshots
from cqueue.server.raft.configuration import history_of, single_log_name
from cqueue.server.raft.data_directory import (
    EXIT_DATA,
    JOURNAL,
    PREPARED,
    SNAPSHOT,
    SQLITE_JOURNAL,
    damaged_file,
    unusable,
)
from cqueue.server.raft.file_log_store import ANY_NODE, read_journal
from cqueue.server.raft.forced_bootstrap import inspect
from cqueue.server.raft.origins import Claim
from cqueue.server.raft.raft_log import Entry, Journal, Meta, Store
from cqueue.system import files


def is_data_directory(path: Path) -> bool:
    """Whether a directory has the files of a node; raises `Unusable` if it cannot be read."""
    try:
        return any((path / name).exists() for name in (JOURNAL, SQLITE_JOURNAL, SNAPSHOT))
    except OSError as error:
        raise Unusable(f"{path}: cannot be read: {error.strerror}") from error


class _LoadedStore(Store):
    """The contents of a journal, whose changes stay in memory."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        contents = read_journal(directory / JOURNAL)
        self.meta, self._entries = contents.meta or Meta(ANY_NODE), contents.entries

    def load(self) -> list[Entry]:
        return self._entries


class StoredLog:
    """The snapshot and the log of a stopped node. The last entries may not have been committed.

    state: the encoded state in the snapshot, or None. base: the last entry that this state contains.
    entries: the entries after `base`. last: the last entry of the log.
    history: the `Consensus.log_name` that the node had; empty if the node has never been in a cluster, nor run alone.

    Raises:
        Unusable: the directory has no log, is in use, or is damaged.
    """

    def __init__(self, directory: Path) -> None:
        self.path = directory
        self.state: memoryview | None = None
        try:
            if not (directory / JOURNAL).exists() or (directory / PREPARED).exists():
                inspect(directory)  # converts the journal of an old version, or completes an interrupted restore
            _check_stopped(directory)
            store = _LoadedStore(directory)
            image, journal = self._map_snapshot(), Journal(store)
        except OSError as error:
            raise unusable(directory, error) from error
        except UnreadableEntry as error:
            raise damaged_file(directory, str(error)) from error
        journal.reconcile(image)
        if not len(journal) or journal[-1].index == 1:
            raise Unusable(f"{directory}: the node's log is empty", exit_code=EXIT_DATA)
        self.base, *self.entries = journal[(image or journal[0]).index - journal[0].index :]
        self.last = journal[-1]
        if journal.configuration is not None:
            self.history = str(Claim(journal.origin, history=history_of(self.last.term)))
        else:
            has_run_alone = journal.origin.source.startswith("single-")
            self.history = single_log_name(store.meta.incarnation) if has_run_alone else ""

    def _map_snapshot(self) -> snapshots.Image | None:
        try:
            with (self.path / SNAPSHOT).open("rb") as file:
                image = snapshots.verify(file.fileno())
                self.state = snapshots.state_in(file.fileno(), image)
        except FileNotFoundError:
            return None
        except snapshots.UnreadableImage as error:
            raise damaged_file(self.path / SNAPSHOT, str(error)) from error
        return image


def _check_stopped(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        files.lock(descriptor)
    except BlockingIOError as error:
        raise Unusable(f"{directory}: in use by a node: stop the node first", exit_code=EXIT_DATA) from error
    except OSError:
        pass  # a network file system, which locks no directories
    finally:
        os.close(descriptor)
