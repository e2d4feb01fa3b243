"""Storage for journals in conformance tests, which can crash and be opened again."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from copy import copy
from pathlib import Path
from typing import Final, Protocol

from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.raft_log import Entry, Meta, Store

NODE: Final = "10.0.0.1:4000"

Stored = tuple[Meta, list[Entry]]


def stored_in(store: Store) -> Stored:
    """Everything in a store without uncommitted changes."""
    return copy(store.meta), store.load()


class ManualClock:
    """A clock that stands still until it is moved."""

    def __init__(self) -> None:
        self.now_s = 1000.0

    def monotonic_s(self) -> float:
        """See `cqueue.server.raft.clock.Clock`."""
        return self.now_s

    def wall_ms(self) -> int:
        """See `cqueue.server.raft.clock.Clock`."""
        return int(self.now_s * 1000)

    def travelled_ms(self) -> int:
        """See `cqueue.server.raft.clock.Clock`."""
        return 0


class Medium(Protocol):
    """Storage that outlives the stores that are opened on it, one after another."""

    def open(self) -> Store:
        """Open it, as a process does at its start."""
        ...

    def crash(self) -> None:
        """Simulate the death of the process that has it open; uncommitted changes are lost."""
        ...

    def close(self) -> None:
        """Release all resources."""
        ...


class FileMedium:
    """A directory. After a crash, a copy of the files as they were at that moment is used."""

    def __init__(self, directory: Path, fsync: str) -> None:
        self._parent = directory
        self._fsync = fsync
        self._crashes = 0
        self._store: FileStore | None = None

    @property
    def directory(self) -> Path:
        """The current directory of the files."""
        return self._parent / f"after {self._crashes}"

    def open(self) -> FileStore:
        """See `Medium`."""
        self._store = FileStore(self.directory, NODE, self._fsync, ManualClock())
        return self._store

    def crash(self) -> None:
        """See `Medium`."""
        left = self.directory
        self._crashes += 1
        shutil.copytree(left, self.directory)
        self.close()

    def close(self) -> None:
        """See `Medium`."""
        store, self._store = self._store, None
        if store is not None:
            store.close()


MEDIA: Final[Mapping[str, Callable[[Path], Medium]]] = {
    "files, fsync always": lambda directory: FileMedium(directory, "always"),
    "files, fsync interval": lambda directory: FileMedium(directory, "interval"),
    "files, fsync never": lambda directory: FileMedium(directory, "never"),
}
