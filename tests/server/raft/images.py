"""Whole snapshot files as bytes, written and read by the functions that nodes use."""

from __future__ import annotations

from tempfile import TemporaryFile

from cqueue.server.raft import snapshots


def encode(index: int, term: int, state: bytes, members: bytes = b"") -> bytes:
    """The contents of a snapshot file."""
    with TemporaryFile() as file:
        snapshots.write(snapshots.PacedWriter(file.fileno(), syncs=False), index, term, [state], members)
        file.seek(0)
        return file.read()


def decode(encoded: bytes) -> tuple[int, int, bytes]:
    """The index, the term and the state in the contents of a snapshot file, which are verified."""
    with TemporaryFile(buffering=0) as file:
        file.write(encoded)
        image = snapshots.verify(file.fileno())
        return image.index, image.term, bytes(snapshots.state_in(file.fileno(), image))


def install(store: snapshots.Snapshots, encoded: bytes) -> None:
    """Let a store receive and install a snapshot, in two pieces."""
    store.receive(encoded[:10])
    store.receive(encoded[10:])
    store.install(store.received())
