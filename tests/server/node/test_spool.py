"""Bytes for slow peers stay in memory up to a budget, and then go to files that leave nothing behind."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from cqueue.errors import Unavailable
from cqueue.server.node import spool
from cqueue.server.node.memory import MIB, Memory
from cqueue.server.node.spool import PIECE_BYTES, Spool, Spooled, SpooledParts

DATA = bytes(range(256)) * 400


@pytest.fixture
def small(monkeypatch, tmp_path):
    """A spool with memory for two times `DATA`."""
    monkeypatch.setattr(spool, "of_process", Spool(2 * len(DATA), str(tmp_path)))
    return spool.of_process


def test_data_beyond_the_budget_goes_to_a_file_and_comes_back_in_small_pieces(small, tmp_path):
    kept = [Spooled(b"%d" % number + DATA[1:]) for number in range(5)]
    assert small.memory_bytes == 2 * len(DATA)
    for number, each in enumerate(kept):
        assert each.read() == b"".join(each.pieces()) == b"%d" % number + DATA[1:]
    assert max(map(len, kept[-1].pieces())) == PIECE_BYTES
    assert not list(tmp_path.iterdir())


def test_memory_and_files_are_free_once_the_data_is_dropped(small):
    before = len(os.listdir("/dev/fd"))  # noqa: PTH208 - only the number matters
    kept = [Spooled(DATA) for _ in range(5)]
    assert len(os.listdir("/dev/fd")) == before + 1  # noqa: PTH208 - as above
    kept.clear()
    assert (small.memory_bytes, len(os.listdir("/dev/fd"))) == (0, before)  # noqa: PTH208 - as above


@pytest.mark.usefixtures("small")
def test_dropped_data_leaves_a_file_that_a_stalled_peer_keeps_open():
    kept = [Spooled(DATA) for _ in range(3)]
    erased = Spooled(b"secret" * 1_000)
    file, _ = erased._place
    del erased
    assert os.pread(file.opened.fileno(), file.size, 0) == kept[-1].read() + bytes(6_000)


def test_a_nearly_full_disk_is_left_to_the_journal_and_the_memory_takes_the_rest(small, monkeypatch):
    monkeypatch.setattr(spool.shutil, "disk_usage", lambda _: SimpleNamespace(free=4 * len(DATA)))
    parts = SpooledParts([DATA] * 5)
    assert (small.memory_bytes, parts.read(), b"".join(parts)) == (4 * len(DATA), DATA * 5, DATA * 5)


def test_a_node_without_a_data_directory_writes_nothing_and_refuses_what_it_cannot_spare(monkeypatch):
    def measure():
        return Memory(400 * MIB, 0, 24 * MIB - spool.of_process.memory_bytes)

    monkeypatch.setattr(spool, "of_process", Spool(MIB))
    monkeypatch.setattr(spool, "measure", measure)
    monkeypatch.delattr(spool, "_File")
    kept = SpooledParts([DATA] * 50)
    with pytest.raises(Unavailable, match="give the node more memory"):
        SpooledParts([DATA] * 60)
    assert SpooledParts([b"small"]).read() == b"small"
    assert spool.of_process.memory_bytes == kept.size
