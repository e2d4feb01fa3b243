"""The data directory: errors that name the cause, permissions, and the replacement of its contents."""

from __future__ import annotations

import errno
import os
import pwd
import resource
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Final

import pytest

from cqueue.errors import Unusable
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.core.types.operations import SetQueue
from cqueue.server.node.ipc import encode
from cqueue.server.raft import data_directory, snapshots
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.data_directory import SQLITE_JOURNAL, Damaged, _whose, cause_of, why_not_written
from cqueue.server.raft.file_log_store import ANY_NODE, FileStore
from cqueue.server.raft.raft_log import Entry, Journal, NotWritten
from cqueue.server.raft.snapshots import FileSnapshots
from cqueue.server.replica import backups
from tests.server.raft import images
from tests.server.raft.interrupted import CUT, interrupted_at
from tests.server.raft.media import NODE

FILE = "journal/000000000001"
OTHER_USER = 65534
CHANGES: Final = ("fsync", "rename", "replace", "unlink", "rmdir", "mkdir")


def opened(directory: Path) -> FileStore:
    """The store in `directory`."""
    return FileStore(directory, NODE, "never", SystemClock())


def refusal(directory: Path) -> str:
    """The error message for `directory`."""
    with pytest.raises(Unusable) as caught:
        opened(directory).close()
    return caught.value.detail


def denied(path: Path) -> str:
    """The cause for a `PermissionError`. Its text depends on who runs the test, so there can be no snapshot of it."""
    with another_user():
        return _whose(path)


@pytest.fixture
def directory() -> Iterator[Path]:
    """A valid data directory, which other users can reach."""
    with tempfile.TemporaryDirectory() as place:
        Path(place).chmod(0o755)
        data = Path(place) / "data"
        opened(data).close()
        data.chmod(0o777)
        yield data


@contextmanager
def limited(which: int, limit: int) -> Iterator[None]:
    """Run with a lower resource limit than a node needs."""
    before = resource.getrlimit(which)
    resource.setrlimit(which, (limit, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(which, before)


@contextmanager
def another_user() -> Iterator[None]:
    """Run as a user without special permissions."""
    me = os.geteuid()
    if me == 0:
        os.seteuid(OTHER_USER)
    try:
        yield
    finally:
        os.seteuid(me)


@pytest.mark.parametrize("name", [FILE, "lock"])
def test_a_file_of_another_user_is_reported_with_both_users(directory: Path, name: str) -> None:
    """As after starting the node once with sudo."""
    for file in directory.rglob("*"):
        file.chmod(0o777)
    (directory / name).chmod(0)

    with another_user(), pytest.raises(Unusable) as caught:
        opened(directory).close()

    assert not isinstance(caught.value, Damaged)
    assert denied(directory / name) in caught.value.detail


def test_a_lack_of_file_descriptors_is_reported(directory: Path, wording) -> None:
    """The lock still gets a descriptor, the journal does not."""
    free = os.dup(0)
    os.close(free)

    with limited(resource.RLIMIT_NOFILE, free + 1):
        said = refusal(directory)

    assert said == wording


def test_a_file_size_limit_is_reported(directory: Path, wording) -> None:
    """The advice names the settings to raise."""
    with closing(opened(directory)) as store:
        store.append(Entry(b"entry" * 10_000, 1, 1))
        with limited(resource.RLIMIT_FSIZE, 20_000), pytest.raises(NotWritten) as caught:
            store.commit()
        with limited(resource.RLIMIT_FSIZE, 20_000):
            said = why_not_written(directory, caught.value.cause).detail

    assert said == wording


def test_a_journal_opened_by_another_program_is_reported(directory: Path, wording) -> None:
    """That of an earlier version, by a backup or the SQLite shell."""
    path = directory / SQLITE_JOURNAL
    with closing(sqlite3.connect(path)) as other, closing(sqlite3.connect(path, timeout=0)) as mine:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(sqlite3.OperationalError) as caught:
            mine.execute("BEGIN IMMEDIATE")

    assert str(cause_of(directory, caught.value)) == wording


def test_an_old_sqlite_is_refused_before_it_opens_the_data(
    directory: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    """It does not know STRICT tables, and would report them as damaged."""
    (directory / SQLITE_JOURNAL).write_bytes(bytes(4096))
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 36, 0))
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.36.0")

    said = refusal(directory)

    assert said == wording


@pytest.mark.parametrize(
    "number",
    [
        errno.ENOSPC,
        errno.EDQUOT,
        errno.EROFS,
        errno.EIO,
        errno.ENFILE,
    ],
    ids=errno.errorcode.get,
)
def test_system_errors_are_reported_with_advice(directory: Path, number: int, wording) -> None:
    """For causes that a test cannot produce."""
    said = str(cause_of(directory, OSError(number, os.strerror(number))))

    assert said == wording
    assert len(said) > len(os.strerror(number))


def test_only_damaged_files_are_reported_as_damaged(directory: Path, wording) -> None:
    """That is, readable files with invalid contents."""
    (directory / FILE).write_bytes(b"garbage" * 1000)
    (directory / "snapshot").write_bytes(images.encode(1, 1, b"state")[:-1])

    for read in (partial(opened, directory), FileSnapshots(directory).load):
        with pytest.raises(Damaged) as caught:
            read()
        assert caught.value.detail == wording


def test_an_unreadable_snapshot_is_not_reported_as_damaged(directory: Path) -> None:
    """The same applies to the journal."""
    (directory / "snapshot").write_bytes(images.encode(1, 1, b"state"))
    (directory / "snapshot").chmod(0)

    with another_user(), pytest.raises(Unusable) as caught:
        FileSnapshots(directory).load()
    assert denied(directory / "snapshot") in caught.value.detail

    assert not isinstance(caught.value, Damaged)


@pytest.fixture
def open_directory(tmp_path: Path) -> Iterator[Path]:
    """A open_directory that any user may enter; the umask leaves new files open to all users."""
    before = os.umask(0)
    data = tmp_path / "data"
    data.mkdir()
    try:
        yield data
    finally:
        os.umask(before)


def modes_in(directory: Path) -> dict[str, int]:
    """The mode of each file."""
    return {path.name: path.stat().st_mode & 0o777 for path in directory.rglob("*")}


def test_files_are_created_for_their_owner_only(open_directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With mode 0600 from the beginning."""
    monkeypatch.delattr(os, "chmod")
    kept = FileSnapshots(open_directory)
    with closing(FileStore(open_directory, NODE, "always", SystemClock())) as store:
        store.append(Entry(b"entry", 1, 1))
        store.commit()
        images.install(kept, images.encode(1, 1, b"state"))
        assert kept.keep_replaced(1, 1, lambda: [b"backup"]) is None
        modes = modes_in(open_directory)

    assert modes.pop("journal") == 0o700
    assert {"000000000001", "journal.sqlite3", "snapshot"} < modes.keys()
    assert set(modes.values()) == {0o600}


def test_files_are_restricted_to_their_owner_at_start(open_directory: Path) -> None:
    """Earlier versions and copies may have left them open; files of other users are not changed."""
    ours = ["journal.sqlite3-wal", "snapshot", "replaced-1-of-term-1.cqueue"]
    for name in (*ours, "letter"):
        (open_directory / name).touch()
    FileStore(open_directory, NODE, "always", SystemClock()).close()
    (open_directory / "journal").chmod(0o755)

    with closing(FileStore(open_directory, NODE, "always", SystemClock())):
        modes = modes_in(open_directory)

    assert (modes.pop("letter"), modes.pop("journal")) == (0o666, 0o700)
    assert set(modes.values()) == {0o600}


def state_named(name: str) -> bytes:
    """A state that has a queue of this name."""
    machine = StateMachine()
    machine.apply(1, log_entry.stamp(log_entry.encode(1, 1, 1, [encode(SetQueue(name, max_depth=1))]), 1, LEVEL))
    return machine.snapshot()


OLD: Final = images.encode(500, 3, state_named("old"))

NEW: Final = images.encode(7, 2, state_named("new"))
"""Of an earlier index than the old journal begins at."""


def given_old_data(directory: Path) -> None:
    """Fill a node's directory with a snapshot, and a journal with ten entries after it."""
    backups.restore(*images.decode(OLD), directory, force=False)
    store = FileStore(directory, ANY_NODE, "always", SystemClock())
    journal = Journal(store)
    for index in range(501, 511):
        journal.add(b"\x00 entry", index, 3)
    journal.commit()
    store.close()


def started(directory: Path) -> tuple[str, int]:
    """What a start finds: the queue in the snapshot, and the last index of the log."""
    data_directory.finish_replacement(directory)
    store = FileStore(directory, ANY_NODE, "always", SystemClock())
    try:
        kept = snapshots.FileSnapshots(directory)
        found = kept.load()
        journal = Journal(store)
        journal.reconcile(kept.latest)
        assert found is not None
        [queue] = StateMachine.restore(kept.state()).state.queues
        return queue, journal[-1][1]
    finally:
        store.close()


@pytest.mark.usefixtures("subprocesses")
def test_an_interrupted_restore_leaves_the_old_or_the_new_data(tmp_path: Path) -> None:
    """Interrupted before each change of the disk in turn."""
    found, step, code = [], 0, CUT
    while code == CUT:
        step += 1
        directory = tmp_path / str(step)
        given_old_data(directory)
        code = interrupted_at(step, CHANGES, partial(backups.restore, *images.decode(NEW), directory, force=True))
        found.append(started(directory))
        assert not (directory / "restored.part").exists()
        assert found[-1] == ("old", 510) or started(directory / "set-aside-1") == ("old", 510)
    old, new = ("old", 510), ("new", 7)
    turn = found.index(new)
    assert turn > 0
    assert found == [old] * turn + [new] * (len(found) - turn)
    assert {path.name for path in directory.iterdir()} == {
        ".gitignore",
        "journal",
        "journal.sqlite3",
        "lock",
        "snapshot",
        "set-aside-1",
    }


def test_a_restore_without_disk_space_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wording) -> None:
    """It reports the reason, and deletes its own files."""
    given_old_data(tmp_path / "data")
    names = {path.name for path in (tmp_path / "data").iterdir()}

    def full(_descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", full)
        with pytest.raises(Unusable) as raised:
            backups.restore(*images.decode(NEW), tmp_path / "data", force=True)
        assert str(raised.value) == wording
    assert {path.name for path in (tmp_path / "data").iterdir()} == names
    assert started(tmp_path / "data") == ("old", 510)


def test_a_damaged_journal_is_replaced(tmp_path: Path) -> None:
    """A restore is the way to repair it, also that of an earlier version."""
    given_old_data(tmp_path)
    (tmp_path / "journal/000000000001").write_bytes(b"nothing that a node wrote" * 100)
    backups.restore(*images.decode(NEW), tmp_path, force=True)
    assert started(tmp_path) == ("new", 7)

    for name in ("journal.sqlite3", "journal.sqlite3-wal"):
        (tmp_path / name).write_bytes(b"nothing that SQLite knows" * 100)
    backups.restore(*images.decode(OLD), tmp_path, force=True)
    assert started(tmp_path) == ("old", 500)


def test_the_files_of_an_incomplete_restore_are_deleted_if_the_node_has_earlier_data(tmp_path: Path) -> None:
    given_old_data(tmp_path)
    (tmp_path / data_directory.PREPARED_PART).mkdir()
    assert started(tmp_path) == ("old", 510)
    assert not (tmp_path / data_directory.PREPARED_PART).exists()


@pytest.mark.parametrize(("user", "owner", "is_given"), [(0, 1000, True), (0, 0, False), (1001, 1000, False)])
def test_only_root_gives_its_files_to_the_owner_of_the_directory(tmp_path, monkeypatch, user, owner, is_given) -> None:
    given = {}
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: user)
        patch.setattr(os, "lchown", lambda path, *ids: given.update({path: ids}))
        patch.setattr(Path, "stat", lambda *_, **__: SimpleNamespace(st_uid=owner, st_gid=50))
        data_directory.give_to(data_directory.owner_for(tmp_path), [tmp_path / "file"])
    assert given == ({tmp_path / "file": (owner, 50)} if is_given else {})


@pytest.mark.parametrize("free_bytes", [0, data_directory.FREE_BYTES_MIN])
def test_a_lack_of_inodes_is_reported_only_if_the_disk_has_free_space(tmp_path, monkeypatch, free_bytes, wording):
    system = SimpleNamespace(
        f_files=9, f_favail=0, f_bavail=free_bytes, f_bfree=free_bytes, f_blocks=1 << 30, f_frsize=1
    )
    monkeypatch.setattr(os, "statvfs", lambda _path: system)
    cause = cause_of(tmp_path, OSError(errno.ENOSPC, ""))
    assert cause == wording
    assert cause_of(tmp_path, sqlite3.OperationalError()) == (None if free_bytes else cause)


def test_an_error_without_a_number_is_reported_as_it_is(tmp_path: Path) -> None:
    assert cause_of(tmp_path, OSError("odd")) == "odd"


@pytest.mark.parametrize("is_own", [False, True])
def test_a_refused_directory_is_reported_with_its_owner_or_its_mode(tmp_path, monkeypatch, is_own, wording) -> None:
    owner = tmp_path.stat().st_uid
    tmp_path.chmod(0o700)
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: owner if is_own else owner + 1)
        patch.setattr(pwd, "getpwuid", lambda user: SimpleNamespace(pw_name="alice" if user == owner else "bob"))
        cause = cause_of(tmp_path, PermissionError(errno.EACCES, ""))
    assert cause == wording
