"""Data directories of stopped nodes."""

from __future__ import annotations

from pathlib import Path

from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.raft_log import Journal


def given_directory(directory: Path, node_id: str) -> None:
    """The data directory of a stopped node, with one entry in its log."""
    journal = Journal(FileStore(directory, node_id, "always", SystemClock()))
    journal.add(b"\x01", 1, 1)
    journal.commit()
    journal._destroy()
