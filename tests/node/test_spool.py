"""Bytes for slow peers stay in memory up to a budget, and then go to files that leave nothing behind."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from cqueue.node import spool
from cqueue.node.spool import FILE_BYTES, PIECE_BYTES, Spool, Spooled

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
def test_a_nearly_full_disk_is_left_to_the_journal(monkeypatch):
    monkeypatch.setattr(spool.shutil, "disk_usage", lambda _: SimpleNamespace(free=2 * FILE_BYTES))
    alone, second = Spooled(DATA * 3), Spooled(DATA)
    assert (alone.is_excess, second.is_excess, second.read()) == (False, True, DATA)
