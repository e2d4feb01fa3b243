"""What a power cut leaves on a simulated disk."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from cqueue.server.raft.data_directory import JOURNAL
from cqueue.server.raft.segment import Segment
from cqueue.system.files import sync_directory
from tools.simulation.cluster import Cluster, Setup
from tools.simulation.disk import Disk
from tools.simulation.runner import simulated
from tools.simulation.virtual_time import World


@pytest.fixture
def disk() -> Iterator[Disk]:
    """An empty disk in use."""
    made = Disk(World(1))
    with made.in_use():
        yield made


def write(path: Path, data: bytes, *, is_synced: bool = True) -> None:
    """Write a file as the store does."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    os.pwrite(descriptor, data, 0)
    if is_synced:
        os.fsync(descriptor)
    os.close(descriptor)


def test_a_file_needs_a_sync_and_its_name_another_one(disk: Disk) -> None:
    """Without the first it is empty, without the second it is gone."""
    write(disk.path / "whole", b"data")
    write(disk.path / "empty", b"data", is_synced=False)
    sync_directory(disk.path)
    write(disk.path / "unnamed", b"data")

    disk.lose_power(0.0)

    assert {path.name: path.read_bytes() for path in disk.path.iterdir()} == {"whole": b"data", "empty": b""}


def test_a_renamed_file_needs_a_sync_of_the_directory(disk: Disk) -> None:
    """Otherwise the file that it replaced is back."""
    for name in ("old", "new"):
        write(disk.path / name, name.encode())
    sync_directory(disk.path)
    (disk.path / "new").replace(disk.path / "old")

    disk.lose_power(0.0)

    assert (disk.path / "old").read_bytes() == b"old"


def test_a_failed_sync_drops_data_that_can_still_be_read(disk: Disk) -> None:
    """The next sync succeeds without it. Data that is written again is on disk."""
    for name in ("lost", "again"):
        write(disk.path / name, b"....")
        sync_directory(disk.path)
        disk.fails_sync = True
        with pytest.raises(OSError, match="Input/output error"):
            write(disk.path / name, b"data")
        write(disk.path / name, b"data" if name == "again" else b"")
        assert (disk.path / name).read_bytes() == b"data"

    disk.lose_power(0.0)

    assert [(disk.path / name).read_bytes() for name in ("lost", "again")] == [b"....", b"data"]


def test_a_simulation_leaves_no_files() -> None:
    """They are in memory, which would fill up."""
    with simulated(None):
        cluster = Cluster(World(1), Setup(2))
        paths = [node.disk.path for node in cluster.nodes.values()]
        assert all(path.exists() for path in paths)
    assert not any(path.exists() for path in paths)


@pytest.mark.parametrize("is_synced", [False, True])
@pytest.mark.parametrize("evidence", [None, "no earlier segment", "the earlier header", "its own header"])
def test_losing_the_newest_segment_counts_as_a_power_cut_only_if_nothing_shows_the_loss(
    disk, monkeypatch, evidence, is_synced
):
    monkeypatch.setattr("tools.simulation.disk.LOST_SHARE", 1)
    journal = disk.path / JOURNAL
    journal.mkdir()
    earlier = None if evidence == "no earlier segment" else Segment.create(journal, None, is_synced=True)
    newest = Segment.create(journal, earlier, is_synced=is_synced)
    newest.append(b"record")
    if evidence == "the earlier header":
        earlier.confirm(earlier.end, is_followed=True)
    if evidence == "its own header":
        newest.confirm(newest.end)
    for each in filter(None, [earlier, newest]):
        each.sync()
        each.close()
    random = World(1).random
    monkeypatch.setattr(random, "choice", max)
    disk.damage(random)
    assert not newest.path.exists()
    assert disk.has_lost_power == (evidence is None)
