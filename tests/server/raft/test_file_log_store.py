"""The journal's files: killed writers, damaged bytes, other nodes' directories."""

from __future__ import annotations

import errno
import itertools
import os
import shutil
import subprocess
import sys
import zlib
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from cqueue.errors import Unusable
from cqueue.server.node.config import FSYNC_MODES
from cqueue.server.raft import file_log_store, segment
from cqueue.server.raft.configuration import MEMBERS, Configuration, encode_members
from cqueue.server.raft.data_directory import EXIT_DATA, Damaged
from cqueue.server.raft.file_log_store import SYNC_AFTER_S, SYNC_AFTER_S_MAX, FileStore
from cqueue.server.raft.raft_log import Entry, Journal, Meta, NotWritten
from tests.harness.wording import without_numbers
from tests.server.raft.media import NODE, ManualClock, Stored, stored_in
from tests.server.raft.writer import entries_after
from tests.support import eventually

FILE: Final = "journal/000000000001"
FLIP_EVERY: Final = 11
CUT_EVERY: Final = 509
KILLS: Final = 4
END_S: Final = 60


def opened(directory: Path, node: str = NODE, fsync: str = "never") -> FileStore:
    """The store in `directory`."""
    return FileStore(directory, node, fsync, ManualClock())


def kept_in(directory: Path) -> Stored:
    """The log in `directory`."""
    with closing(opened(directory)) as store:
        return stored_in(store)


def refusal(directory: Path) -> str:
    """The error message for `directory`."""
    with pytest.raises(Unusable) as caught:
        kept_in(directory)
    assert caught.value.exit_code == EXIT_DATA
    return caught.value.detail


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """The directory of a store that was closed normally, with a log that was truncated at both ends."""
    place = tmp_path / "data"
    with closing(opened(place)) as store:
        for index in range(1, 61):
            store.append(Entry(b"entry %d " % index * 10, index, 1))
        store.meta.term, store.meta.voted_for = 7, "10.0.0.2:4000"
        store.meta.commit_index, store.meta.is_voter = 33, True
        store.commit()
        store.delete_from(51)
        store.delete_before(11)
    return place


@pytest.mark.usefixtures("subprocesses")
@pytest.mark.parametrize("fsync", FSYNC_MODES)
def test_a_killed_writer_leaves_complete_transactions(tmp_path: Path, fsync: str) -> None:
    """Everything committed is there, and of the next transaction all or nothing."""
    for kill in range(KILLS):
        writer = subprocess.Popen(
            [sys.executable, "-m", "tests.server.raft.writer", str(tmp_path), fsync],
            stdout=subprocess.PIPE,
            text=True,
            cwd=Path(__file__).parents[3],
        )
        with writer:
            assert writer.stdout is not None
            said = [writer.stdout.readline() for _ in range(1 + 40 * kill)]
            writer.kill()
            said += writer.stdout.read().splitlines()
            writer.wait(END_S)

        meta, entries = kept_in(tmp_path)
        committed = int(said[-1])
        assert meta.term in {committed, committed + 1}
        assert entries == entries_after(meta.term)
        assert meta.voted_for == NODE


def test_a_second_process_is_refused_until_the_first_ends(directory: Path, wording) -> None:
    """Two nodes would overwrite each other's data."""
    with closing(opened(directory)):
        with pytest.raises(Unusable) as caught:
            opened(directory)
        assert str(caught.value) == wording
        assert caught.value.exit_code == EXIT_DATA

    assert kept_in(directory)[0].term == 7


def test_another_nodes_directory_is_refused(directory: Path, wording) -> None:
    """Its votes and its log are not this node's."""
    with pytest.raises(Unusable) as raised:
        opened(directory, node="10.0.0.3:4000")
    assert str(raised.value) == wording

    assert kept_in(directory)[0].term == 7


def test_another_format_is_refused(directory: Path, wording) -> None:
    """The directory of a later version is left unchanged."""
    data = bytearray((directory / FILE).read_bytes())
    data[len(segment.NAME)] = segment.FORMAT + 1
    fields = data[: segment.HEADER_BYTES - 4]
    data[len(fields) : segment.HEADER_BYTES] = zlib.crc32(fields).to_bytes(4)
    (directory / FILE).write_bytes(data)

    assert refusal(directory) == wording
    assert (directory / FILE).read_bytes() == data


def test_a_refused_directory_is_released(directory: Path) -> None:
    """Neither the lock nor the file stays open."""
    good = (directory / FILE).read_bytes()
    (directory / FILE).write_bytes(b"garbage" * 1000)
    assert FILE in refusal(directory)

    (directory / FILE).write_bytes(good)

    assert kept_in(directory)[0].term == 7


def test_a_flipped_bit_is_refused_or_changes_nothing(directory: Path) -> None:
    """Wherever it is in the file."""
    path, wanted = directory / FILE, kept_in(directory)
    good = path.read_bytes()
    refused = 0

    for place in range(0, len(good), FLIP_EVERY):
        bit = 1 << (place % 8)
        _replace(directory, good[:place] + bytes([good[place] ^ bit]) + good[place + 1 :])
        refused += _is_refused_or(wanted, directory, f"bit {bit} of byte {place}")

    assert refused > 150


def test_a_truncated_file_is_refused(directory: Path) -> None:
    """At any length, as after a partial copy or on a full disk."""
    good = (directory / FILE).read_bytes()

    for length in [*range(0, len(good), CUT_EVERY), 1, len(good) - 1]:
        _replace(directory, good[:length])
        assert FILE in refusal(directory), length


def test_a_journal_with_a_missing_file_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wording) -> None:
    """Whichever it is."""
    monkeypatch.setattr(file_log_store, "SEGMENT_BYTES", 500)
    with closing(opened(tmp_path / "whole")) as store:
        for index in range(1, 41):
            store.append(Entry(b"entry %d " % index * 5, index, 1))
            store.commit()
    names = sorted(path.name for path in (tmp_path / "whole/journal").iterdir())

    refusals = set()
    for name in names:
        directory = shutil.copytree(tmp_path / "whole", tmp_path / name)
        (directory / "journal" / name).unlink()
        refusals.add(without_numbers(refusal(directory).removeprefix(str(directory))))

    assert len(names) > 5
    assert sorted(refusals) == wording


def test_a_lost_journal_is_no_new_one(directory: Path, wording) -> None:
    """Only an empty directory is. The other nodes fill it, or a new queue begins."""
    (directory / FILE).unlink()
    assert refusal(directory) == wording
    (directory / "journal").rmdir()
    assert refusal(directory) == wording

    shutil.rmtree(directory)
    assert kept_in(directory) == (Meta(NODE), [])


@pytest.mark.parametrize("deleted", ["", "lock", "journal", "journal.sqlite3", FILE, "journal/000000000003"])
def test_files_that_are_deleted_while_a_node_runs_are_written_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, deleted: str, wording
) -> None:
    """Otherwise it would acknowledge what no restart can find."""
    monkeypatch.setattr(file_log_store, "SEGMENT_BYTES", 500)
    directory, clock = tmp_path / "data", ManualClock()
    with closing(FileStore(directory, NODE, "always", clock)) as store:
        for index in range(1, 41):
            store.append(Entry(b"entry %d " % index * 5, index, 1))
            store.commit()
        names = {path.relative_to(directory) for path in directory.rglob("*")}
        path = directory / deleted
        shutil.rmtree(path) if path.is_dir() else path.unlink()
        clock.now_s += SYNC_AFTER_S
        store.maintain()
        assert {path.relative_to(directory) for path in directory.rglob("*")} == names
        with pytest.raises(Unusable) as raised:
            opened(directory)
        assert str(raised.value) == wording
        store.append(Entry(b"later", 41, 1))
        store.commit()
        copy = shutil.copytree(directory, tmp_path / "copy")

    assert [index for _, index, _ in kept_in(copy)[1]] == list(range(1, 42))


def test_a_second_node_is_refused_although_the_lock_was_deleted(directory: Path, wording) -> None:
    """The directory itself is locked."""
    with closing(opened(directory)):
        (directory / "lock").unlink()
        with pytest.raises(Unusable) as raised:
            opened(directory)
        assert str(raised.value) == wording


def test_a_node_stops_when_its_directory_was_replaced(directory: Path, wording) -> None:
    """By that of another node, or by a backup; it stays as it is."""
    clock = ManualClock()
    with closing(FileStore(directory, NODE, "always", clock)) as store:
        directory.rename(directory.with_name("old"))
        shutil.copytree(directory.with_name("old"), directory)
        before = (directory / FILE).read_bytes()
        clock.now_s += SYNC_AFTER_S
        with pytest.raises(NotWritten) as raised:
            store.maintain()
        assert str(raised.value) == wording
        with pytest.raises(NotWritten):
            store.commit()

    assert (directory / FILE).read_bytes() == before


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The name of each file that was synced."""
    names: list[str] = []
    sync = os.fdatasync

    def note(descriptor: int) -> None:
        names.append(Path(f"/proc/self/fd/{descriptor}").readlink().name)
        sync(descriptor)

    monkeypatch.setattr(os, "fdatasync", note)
    return names


def test_with_fsync_interval_the_last_commit_is_synced_while_the_node_is_idle(
    tmp_path: Path, synced: list[str]
) -> None:
    """`maintain` is called several times a second, with or without changes."""
    clock = ManualClock()
    with closing(FileStore(tmp_path, NODE, "interval", clock)) as store:
        synced.clear()
        store.append(Entry(b"entry", 1, 1))
        store.commit()
        store.maintain()
        at_once = list(synced)
        clock.now_s += SYNC_AFTER_S
        store.maintain()
        eventually(lambda: synced)
        clock.now_s += 10
        store.maintain()

        assert (at_once, synced) == ([], [Path(FILE).name])


def test_with_fsync_interval_a_vote_is_synced_with_its_commit(tmp_path: Path, synced: list[str]) -> None:
    """As are the term, configurations, the incarnation and voting rights; entries are not."""
    journal = Journal(opened(tmp_path, fsync="interval"))
    members = Configuration.of(1, {NODE})
    changes: list[tuple[Callable[[], object], int]] = [
        (lambda: journal.add(b"\0entry", 1, 1), 0),
        (lambda: journal.setCurrentTerm(2, NODE), 1),
        (lambda: journal.add(MEMBERS + encode_members(members), 2, 2), 1),
        (lambda: journal.incarnation(7), 1),
        (journal.set_voter, 1),
        (lambda: journal.deleteEntriesFrom(1), 1),
    ]
    for change, syncs in changes:
        synced.clear()
        change()
        journal.commit()
        assert len(synced) == syncs
    journal._destroy()


def test_a_failed_background_sync_stops_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its data may be lost, and later syncs would not report it."""
    clock = ManualClock()
    store = FileStore(tmp_path, NODE, "interval", clock)
    store.append(Entry(b"entry", 1, 1))
    store.commit()

    def fail(_descriptor: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "fdatasync", fail)
    clock.now_s += SYNC_AFTER_S
    store.maintain()

    def is_noticed() -> bool:
        try:
            store.maintain()
        except NotWritten as error:
            return "Input/output error" in str(error)
        return False

    eventually(is_noticed)
    store.close()


def test_closing_keeps_what_was_committed(tmp_path: Path) -> None:
    """A node that stops within an iteration, because of an error, may have made half of a change."""
    store = opened(tmp_path)
    store.append(Entry(b"entry", 1, 1))
    store.commit()
    store.delete_from(1)
    store.close()

    assert kept_in(tmp_path)[1] == [(b"entry", 1, 1)]


def test_a_directory_that_cannot_be_created_is_refused(tmp_path: Path, wording) -> None:
    """The error names the setting and the directory."""
    (tmp_path / "file").touch()

    assert refusal(tmp_path / "file" / "data") == wording


def _is_refused_or(wanted: Stored, directory: Path, what: str) -> bool:
    try:
        kept = kept_in(directory)
    except Unusable as error:
        named = FILE in error.detail
    else:
        assert kept == wanted, what
        return False
    assert named, what
    return True


def _replace(directory: Path, content: bytes) -> None:
    (directory / FILE).write_bytes(content)


def test_nothing_is_committed_after_a_failed_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A smaller transaction might fit, but must not be stored without the failed one."""
    store = opened(tmp_path)
    store.append(Entry(b"kept", 1, 1))
    store.commit()

    def write_half(descriptor: int, data: bytes, place: int) -> int:
        if len(data) < 5_000:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(descriptor, data[: len(data) // 2], place)

    with monkeypatch.context() as patch:
        write = os.pwrite
        patch.setattr(os, "pwrite", write_half)
        store.append(Entry(b"lost" * 10_000, 2, 1))
        with pytest.raises(NotWritten, match="No space left"):
            store.commit()

    store.append(Entry(b"small", 3, 1))
    with pytest.raises(NotWritten, match="No space left"):
        store.commit()
    store.close()

    assert kept_in(tmp_path)[1] == [(b"kept", 1, 1)]


def test_space_is_returned_once_a_snapshot_replaces_entries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In every mode, while the node runs; a log that begins anew needs no earlier file either."""
    monkeypatch.setattr(file_log_store, "SEGMENT_BYTES", 100_000)
    for fsync in FSYNC_MODES:
        clock = ManualClock()
        directory = tmp_path / fsync
        with closing(FileStore(directory, NODE, fsync, clock)) as store:
            for index in range(1, 101):
                store.append(Entry(bytes(10_000), index, 1))
                store.commit()

            def size(directory: Path = directory) -> int:
                return sum(path.stat().st_size for path in (directory / "journal").iterdir())

            def shrinks(store: FileStore = store, clock: ManualClock = clock) -> bool:
                clock.now_s += SYNC_AFTER_S
                store.maintain()
                return size() < 300_000 + segment.ALLOCATED_BYTES

            before = size()
            store.delete_before(95)
            store.commit()
            eventually(shrinks)
            assert before > 1_000_000
            assert [index for _, index, _ in store.load()] == list(range(95, 101))

            store.delete_from(95)
            store.append(Entry(b"entry", 50, 2))
            store.commit()
        assert kept_in(directory)[1] == [(b"entry", 50, 2)]


def test_damage_is_no_unfinished_write(tmp_path: Path, wording) -> None:
    """A flipped bit is found before the first sync as well. Only the end of the last record may be missing."""
    with closing(opened(tmp_path / "whole")) as store:
        for index in range(1, 11):
            store.append(Entry(b"entry %d " % index * 10, index, 1))
            store.commit()
        copy = shutil.copytree(tmp_path / "whole", tmp_path / "copy")  # as SIGKILL leaves it
        wanted = stored_in(store)
    good = (copy / FILE).read_bytes()
    end = len(good.rstrip(b"\0"))

    refusals = set()
    for place in range(segment.HEADER_BYTES, end, FLIP_EVERY):
        _replace(copy, good[:place] + bytes([good[place] ^ 1 << place % 8]) + good[place + 1 :])
        with pytest.raises(Unusable) as raised:
            file_log_store.read_journal(copy / "journal")
        refusals.add(without_numbers(raised.value.detail.removeprefix(str(copy))))
    assert sorted(refusals) == wording
    _replace(copy, good[: end - 3])
    assert kept_in(copy)[1] == wanted[1][:-1]


@pytest.mark.parametrize("before", range(1, 9))
@pytest.mark.parametrize(("size", "zeros"), [(300, 2), (100, 3)])
def test_a_record_that_begins_at_the_end_of_a_sector(
    tmp_path: Path, size: int, zeros: int, before: int, wording
) -> None:
    """The zeros with which its length begins are no missing sector. But other bytes may be in one."""
    journal = segment.Segment.create(tmp_path, None, is_synced=True)
    journal.append(b"1" * (1024 - before - journal.end - 8))
    begin = journal.end
    journal.append(b"2" * size)
    journal.close()
    good = journal.path.read_bytes()

    journal.path.write_bytes(good[: begin + 100] + b"?" + good[begin + 101 :])
    with pytest.raises(Unusable) as raised:
        list(journal.records())
    assert str(raised.value).replace(f" {begin}", " <begin>") == wording
    journal.path.write_bytes(good[:begin] + bytes(before) + good[begin + before :])
    assert len(list(journal.records())) == (2 if before <= zeros else 1)


@pytest.mark.parametrize("before", range(1, 9))
def test_an_unfinished_record_may_lack_any_sectors(tmp_path: Path, before: int) -> None:
    """Also those with its length and its end, so that it seems to end in between."""
    journal = segment.Segment.create(tmp_path, None, is_synced=True)
    journal.append(b"1" * (1024 - before - journal.end - 8))
    begin = journal.end
    journal.append(b"2" * 700)
    journal.close()
    good = journal.path.read_bytes()
    parts = [good[begin:1024], good[1024:1536], good[1536:]]

    for kept in itertools.product([True, False], repeat=3):
        left = [part if is_kept else bytes(len(part)) for part, is_kept in zip(parts, kept, strict=True)]
        journal.path.write_bytes(good[:begin] + b"".join(left))
        assert len(list(journal.records())) == (2 if left == parts else 1)


def test_an_unfinished_write_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """With its size, because with `--fsync never` it may have been half a minute of jobs."""
    with closing(opened(tmp_path)) as store:
        store.append(Entry(b"entry", 1, 1))
        store.commit()
    with (tmp_path / FILE).open("ab") as file:
        file.write(b"\0\0\1\0" + bytes([7]) * 50)

    assert kept_in(tmp_path)[1] == [(b"entry", 1, 1)]
    assert "journal_cut_off" in caplog.text
    assert "bytes=54" in caplog.text


def test_with_fsync_never_the_journal_is_synced_within_half_a_minute(tmp_path: Path, synced: list[str]) -> None:
    """The kernel writes it by then anyway, but only a sync tells which records are on disk."""
    clock = ManualClock()
    with closing(FileStore(tmp_path, NODE, "never", clock)) as store:
        synced.clear()
        store.append(Entry(b"entry", 1, 1))
        store.commit()
        clock.now_s += SYNC_AFTER_S_MAX - 1
        store.maintain()
        at_first = list(synced)
        clock.now_s += 1
        store.maintain()
        eventually(lambda: synced)

        assert at_first == []


def test_an_entry_that_replaced_another_is_read_instead_of_it(directory: Path) -> None:
    with closing(opened(directory)) as store:
        assert store.read(40).term == 1
        store.delete_from(40)
        store.append(Entry(b"new", 40, 2))
        store.commit()
        assert store.read(40) == (b"new", 40, 2)


def test_a_store_that_is_closed_twice_leaves_the_files_to_their_next_owner(directory: Path) -> None:
    store = opened(directory)
    store.close()
    with closing(opened(directory)) as second:
        second.append(Entry(b"later", 61, 1))
        second.commit()
    store.close()
    assert kept_in(directory)[1][-1] == (b"later", 61, 1)


def test_a_journal_whose_first_file_was_never_written_is_new(tmp_path: Path) -> None:
    (tmp_path / "journal").mkdir()
    (tmp_path / FILE).touch()
    assert kept_in(tmp_path) == (Meta(NODE), [])


@pytest.mark.parametrize("is_synced", [False, True])
@pytest.mark.parametrize("lost", ["record", "file"])
def test_files_after_a_gap_are_deleted_unless_the_gap_was_synced(directory: Path, lost: str, is_synced, caplog) -> None:
    """A power failure may keep a later file, and lose what was written before it."""
    wanted = kept_in(directory)
    (last,) = file_log_store.read_journal(directory / "journal").segments
    if lost == "record":
        last.end += 100
    else:
        last.number += 1
    later = segment.Segment.create(directory / "journal", last, is_synced=is_synced)
    later.append(b"record")
    later.close()

    if is_synced:
        with pytest.raises(Damaged):
            kept_in(directory)
    else:
        assert kept_in(directory) == wanted
        assert "bytes=14" in caplog.text
    assert later.path.exists() == is_synced
