"""Reads the log of a running cluster from the journals of its nodes."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.file_log_store import ANY_NODE, FileStore
from cqueue.server.raft.pysyncobj_base import REGULAR
from tests.harness.processes import Node
from tests.harness.served import Mortal
from tests.support import eventually

SETTLED_S: Final = 60


def log_of(nodes: Sequence[Mortal]) -> dict[int, bytes]:
    """The committed entries by index, once all nodes have applied the same ones; no client may be running.

    The journals must be equal from their first index on. That index may differ: each node decides for itself when to
    take a snapshot, also by how long it took to apply entries, which includes the time for which it was paused.
    """

    def indexes() -> set[int]:
        return {node.index() for node in nodes}

    eventually(lambda: len(indexes()) == 1, within_s=SETTLED_S)
    last = min(indexes())
    with TemporaryDirectory() as scratch:
        journals = {node.name: _kept(node.copy_data(Path(scratch)), last) for node in nodes}
    log = min(journals.values(), key=lambda journal: journal.first).entries
    for name, (first, entries) in journals.items():
        wrong = sorted(index for index in {*log, *entries} if index >= first and entries.get(index) != log.get(index))
        missing = [index for index in wrong if index not in entries]
        assert not wrong, f"the journal of {name}, from {first} to {last}, differs at {wrong}; it lacks {missing}"
    return log


class _Journal(NamedTuple):
    """first: the index after the oldest entry, which may only stand for a snapshot. entries: those of clients."""

    first: int
    entries: dict[int, bytes]


def _kept(directory: Path, last: int) -> _Journal:
    store = FileStore(directory, ANY_NODE, "never", SystemClock())
    try:
        entries = store.load()
    finally:
        store.close()
    regular = {index: command[1:] for command, index, _ in entries if index <= last and command[:1] == REGULAR}
    return _Journal(entries[0][1] + 1, regular)


def stored_by(node: Node) -> bytes:
    """All files of a node's data directory, none of which is compressed, and its log."""
    contents = [node.log.encode()]
    for path in Path(str(node.settings["data_dir"])).rglob("*"):
        with suppress(IsADirectoryError, FileNotFoundError):
            contents.append(path.read_bytes())
    return b"".join(contents)
