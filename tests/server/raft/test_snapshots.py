"""Snapshot files: created by a child process, replaced, and refused if they are damaged."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from cqueue.errors import Unusable
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.data_directory import SNAPSHOT
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.raft_log import Entry
from cqueue.server.raft.snapshots import FileSnapshots, Image
from tests.server.raft import images
from tests.support import eventually


def made(store: FileSnapshots, index: int, state: Callable[[], bytes]) -> Image:
    """Let `store` create a snapshot, and wait until it is finished."""
    assert store.begin(index, 7, lambda: [state()])
    image = eventually(store.finished)
    assert image is not None
    return image


def loaded(directory: Path) -> tuple[int, int, bytes]:
    """The index, the term and the state that a start finds."""
    store = FileSnapshots(directory)
    image = store.load()
    assert image is not None
    return image.index, image.term, bytes(store.state())


@pytest.mark.usefixtures("subprocesses")
def test_a_snapshot_holds_the_state_at_its_beginning(tmp_path: Path) -> None:
    """A child writes it; another process can load it."""
    state = bytearray(b"before")
    store = FileSnapshots(tmp_path)
    assert store.load() is None

    assert store.begin(100, 7, lambda: [bytes(state)])
    state[:] = b"after!"
    image = eventually(store.finished)

    assert image == store.latest == Image(100, 7, 70)
    assert [path.name for path in tmp_path.iterdir()] == [SNAPSHOT]
    assert loaded(tmp_path) == (100, 7, b"before")
    assert store.read(0, 1000) == images.encode(100, 7, b"before")
    assert store.read(64, 3) == b"bef"


@pytest.mark.usefixtures("subprocesses")
def test_damage_is_noticed_after_a_partial_read(tmp_path: Path) -> None:
    """The first start after a restore reads only the header."""
    store = FileSnapshots(tmp_path)
    image = made(store, 100, lambda: b"x" * 1_000)
    store.read(0, 64)
    with (tmp_path / SNAPSHOT).open("r+b") as file:
        file.seek(500)
        file.write(b"y")
    for offset in range(0, image.bytes, 300):
        store.read(offset, 300)
    assert store.is_damaged


@pytest.mark.usefixtures("subprocesses")
def test_a_new_snapshot_replaces_the_last_one(tmp_path: Path) -> None:
    """Pieces are read from the newest."""
    store = FileSnapshots(tmp_path)
    made(store, 100, lambda: b"first")
    made(store, 200, lambda: b"second")
    assert [path.name for path in tmp_path.iterdir()] == [SNAPSHOT]
    assert store.read(64, 100) == b"second"


@pytest.mark.usefixtures("subprocesses")
def test_a_snapshot_is_on_disk_before_it_replaces_the_last_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """And its name before the log up to there is deleted, whatever `--fsync` says."""
    steps, directory = tmp_path / "steps", tmp_path / "data"
    store = FileStore(directory, "node", "never", SystemClock())
    for index in (99, 100):
        store.append(Entry(b"entry", index, 1))
    store.commit()
    fsync, replace = os.fsync, Path.replace

    def note(step: str) -> None:
        with steps.open("a") as file:  # a child process writes the snapshot
            file.write(f"{step}\n")

    def noted_sync(descriptor: int) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        fsync(descriptor)
        note(f"sync {path.name}, {path.stat().st_size if path.is_file() else 0} bytes")

    def noted_replace(path: Path, target: Path) -> Path:
        note(f"rename {path.name}")
        return replace(path, target)

    monkeypatch.setattr(os, "fsync", noted_sync)
    monkeypatch.setattr(Path, "replace", noted_replace)

    made(FileSnapshots(directory), 100, lambda: b"state")
    store.delete_before(100)
    store.commit()

    assert steps.read_text().splitlines()[-3:] == [
        "sync snapshot.part, 69 bytes",
        "rename snapshot.part",
        "sync data, 0 bytes",
    ]
    store.close()


@pytest.mark.usefixtures("subprocesses")
def test_a_deleted_snapshot_is_written_again(tmp_path: Path) -> None:
    """The journal that it replaced is gone, so nothing could be restored without it."""
    store = FileSnapshots(tmp_path)
    made(store, 100, lambda: b"state")
    (tmp_path / SNAPSHOT).unlink()

    store.maintain()

    assert loaded(tmp_path) == (100, 7, b"state")
    assert store.read(64, 100) == b"state"


@pytest.mark.usefixtures("subprocesses")
def test_only_one_snapshot_is_created_at_a_time(tmp_path: Path) -> None:
    """A second one is refused until the first is finished."""
    store = FileSnapshots(tmp_path)
    gate = tmp_path / "gate"
    assert store.begin(100, 7, lambda: [_after(gate)])
    assert not store.begin(200, 7, list)
    assert store.finished() is None
    gate.touch()
    assert eventually(store.finished) == Image(100, 7, 64)


@pytest.mark.usefixtures("subprocesses")
def test_without_a_data_directory_the_file_is_unnamed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It can be read and replaced as usual, and leaves no file behind."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    store = FileSnapshots(None)
    assert store.load() is None
    made(store, 100, lambda: b"state")
    assert store.read(64, 100) == b"state"
    images.install(store, images.encode(200, 7, b"from another node"))
    assert store.latest == Image(200, 7, 81)
    assert store.read(64, 100) == b"from another node"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.usefixtures("subprocesses")
def test_a_failed_snapshot_leaves_the_last_one_in_place(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The next attempt has to wait."""
    store = FileSnapshots(tmp_path)
    made(store, 100, lambda: b"good")

    assert store.begin(200, 7, lambda: os._exit(9))
    eventually(lambda: store.finished() is None and "snapshot_failed index=200" in caplog.text)

    assert store.latest == Image(100, 7, 68)
    assert loaded(tmp_path) == (100, 7, b"good")
    assert not store.begin(300, 7, list)


@pytest.mark.usefixtures("subprocesses")
def test_a_received_snapshot_cancels_the_one_being_created(tmp_path: Path) -> None:
    """The latter is older."""
    store = FileSnapshots(tmp_path)
    assert store.begin(100, 7, lambda: [_after(tmp_path / "never")])
    images.install(store, images.encode(200, 8, b"newer"))
    assert store.finished() is None
    assert loaded(tmp_path) == (200, 8, b"newer")
    made(store, 300, lambda: b"newest")
    assert loaded(tmp_path) == (300, 7, b"newest")


def test_a_transfer_that_is_given_up_leaves_no_file(tmp_path: Path) -> None:
    """Neither when another snapshot is sent, nor after a restart."""
    store = FileSnapshots(tmp_path)
    store.receive(b"the first piece")
    store.drop_received()
    assert list(tmp_path.iterdir()) == []
    images.install(store, images.encode(200, 8, b"another one"))
    store.receive(b"the first piece")
    assert loaded(tmp_path) == (200, 8, b"another one")
    assert [path.name for path in tmp_path.iterdir()] == [SNAPSHOT]


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: data[:-1],
        lambda data: data + b"x",
        lambda data: data[:70] + bytes([data[70] ^ 1]) + data[71:],
        lambda data: b"cqsnap9\n" + data[8:],
        lambda data: data[:0],
    ],
    ids=["cut off", "too long", "a bit flipped", "another format", "empty"],
)
def test_a_damaged_snapshot_is_refused(tmp_path: Path, damage: Callable[[bytes], bytes], wording) -> None:
    """The error names the file and says that nothing was changed."""
    path = tmp_path / SNAPSHOT
    path.write_bytes(damage(images.encode(100, 7, b"some state")))
    with pytest.raises(Unusable) as raised:
        FileSnapshots(tmp_path).load()
    assert str(raised.value) == wording


def _after(gate: Path) -> bytes:
    eventually(gate.exists, within_s=60)
    return b""
