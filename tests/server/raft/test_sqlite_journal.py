"""The journal of earlier versions is converted once, completely or not at all."""

from __future__ import annotations

import errno
import json
import os
import shutil
import sqlite3
import zlib
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Final

import pytest

from cqueue.errors import Unusable
from cqueue.server.raft import sqlite_journal
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.data_directory import Damaged
from cqueue.server.raft.file_log_store import ANY_NODE, FileStore
from tests.compatibility.releases.write import KEPT
from tests.harness.wording import without_numbers
from tests.server.raft.interrupted import CUT, interrupted_at
from tests.server.raft.media import Stored, stored_in

CHANGES: Final = ("fsync", "fdatasync", "pwrite", "replace", "unlink", "mkdir")
FILE: Final = "journal.sqlite3"


@pytest.fixture(params=sorted(path.parent.name for path in KEPT.glob(f"*/{FILE}")))
def directory(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A data directory of an earlier version."""
    (tmp_path / "data").mkdir()
    shutil.copy(KEPT / request.param / FILE, tmp_path / "data")
    return tmp_path / "data"


def log_in(directory: Path) -> Stored:
    """The log that a node finds."""
    with closing(FileStore(directory, ANY_NODE, "always", SystemClock())) as store:
        return stored_in(store)


def test_everything_is_kept(directory: Path, wording) -> None:
    """The entries, the vote, the members and the node, also at the next start."""
    earlier = sqlite_journal.read(directory)
    assert earlier is not None
    assert len(earlier.entries) > 20

    assert log_in(directory) == earlier
    assert log_in(directory) == earlier
    assert sqlite_journal.read(directory) is None
    with pytest.raises(Unusable) as raised:
        FileStore(directory, "10.0.0.9:4000", "always", SystemClock())
    assert str(raised.value) == wording


@pytest.mark.usefixtures("subprocesses")
def test_an_interrupted_conversion_is_repeated(directory: Path, tmp_path: Path) -> None:
    """Interrupted before each change of the disk in turn."""
    wanted = log_in(Path(shutil.copytree(directory, tmp_path / "whole")))
    step, code = 0, CUT
    while code == CUT:
        step += 1
        copy = Path(shutil.copytree(directory, tmp_path / f"{step}"))
        code = interrupted_at(step, CHANGES, partial(log_in, copy))
        assert log_in(copy) == wanted, step
    assert step > 8


def test_a_conversion_without_room_leaves_the_earlier_journal_alone(
    directory: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """The earlier version can start again, and needs the space that the attempt took."""
    before = (directory / FILE).read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1_000_000))
        with pytest.raises(Unusable) as raised:
            log_in(directory)
        assert "1,000,000" in str(raised.value)
        assert without_numbers(str(raised.value).removeprefix(str(directory / FILE))) == wording

    def fail(_descriptor: int) -> None:
        raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", fail)
        with pytest.raises(Unusable) as raised:
            log_in(directory)
        assert str(raised.value) == wording

    assert (directory / FILE).read_bytes() == before
    assert not (directory / "journal").exists()


def test_a_journal_that_was_copied_back_counts(directory: Path, tmp_path: Path) -> None:
    """As after restoring a copy of the directory."""
    copy = Path(shutil.copytree(directory, tmp_path / "copy"))
    wanted = log_in(directory)
    with closing(FileStore(directory, ANY_NODE, "always", SystemClock())) as store:
        store.delete_from(5)
        store.commit()
    assert log_in(directory) != wanted

    shutil.copy(copy / FILE, directory)

    assert log_in(directory) == wanted


@pytest.mark.parametrize(
    "damage",
    [
        "DELETE FROM entry WHERE idx = 9",
        "DELETE FROM entry WHERE idx > 9",
        "UPDATE entry SET command = x'00' WHERE idx = 9",
        "UPDATE meta SET value = x'7b7d'",
        "DELETE FROM meta",
        "DROP TABLE meta",
    ],
)
def test_a_damaged_journal_is_refused(directory: Path, damage: str, wording) -> None:
    """It stays as it is."""
    with closing(sqlite3.connect(directory / FILE)) as db:
        db.execute(damage)
        db.commit()
    before = (directory / FILE).read_bytes()

    with pytest.raises(Unusable) as raised:
        log_in(directory)
    assert str(raised.value) == wording
    assert (directory / FILE).read_bytes() == before


def test_the_journal_of_another_node_is_refused_before_anything_is_deleted(directory: Path, wording) -> None:
    """It was copied into the wrong directory."""
    earlier = (directory / FILE).read_bytes()
    log_in(directory)
    (directory / FILE).write_bytes(earlier)

    with pytest.raises(Unusable) as raised:
        FileStore(directory, "10.0.0.9:4000", "always", SystemClock())
    assert str(raised.value) == wording

    assert (directory / "journal/000000000001").exists()


def test_a_long_journal_is_converted_into_several_files(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A single file could be deleted only when all of its entries are obsolete."""
    monkeypatch.setattr("cqueue.server.raft.file_log_store.SEGMENT_BYTES", 500)
    earlier = sqlite_journal.read(directory)
    assert log_in(directory) == earlier
    assert len(list((directory / "journal").iterdir())) > 2


def test_an_empty_file_is_no_empty_journal(tmp_path: Path, wording) -> None:
    (tmp_path / FILE).touch()
    with pytest.raises(Damaged) as raised:
        log_in(tmp_path)
    assert str(raised.value) == wording


def test_a_journal_of_an_unknown_format_is_refused(directory: Path, wording) -> None:
    with closing(sqlite3.connect(directory / FILE)) as db:
        value = json.dumps({**json.loads(db.execute("SELECT value FROM meta").fetchone()[0]), "format": 7}).encode()
        db.execute("UPDATE meta SET crc = ?, value = ?", (zlib.crc32(value), value))
        db.commit()
    with pytest.raises(Damaged) as raised:
        log_in(directory)
    assert str(raised.value) == wording
