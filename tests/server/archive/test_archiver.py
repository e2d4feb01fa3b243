"""The archiver's own faults: a crash between two files, a bad download, and a power cut."""

import os
from unittest.mock import Mock

import msgspec
import pytest
from msgspec.structs import replace

from cqueue.errors import Unavailable, Unusable
from cqueue.server.archive import archiver, exports, moments
from cqueue.server.archive.folder import OPEN, Block, Folder, Reader, beginning, frame
from cqueue.server.web.schemas.fields import time_text
from cqueue.system import files
from tests.server.archive.histories import leave_a_gap
from tests.server.replica.simulated import ENQUEUE
from tools.simulation import runner

pytestmark = pytest.mark.slow


def assert_restorable(archived):
    """The archiver goes on, and its folder has the node's state."""
    index = archived.do(ENQUEUE)
    archived.catch_up()
    rebuilt = moments.rebuild(Folder(archived.path), moments.Until(log_index=index), lambda _warning: None)
    assert rebuilt.machine.snapshot() == archived.replica.machine.snapshot()


def snapshots_of(archived):
    return list(Folder(archived.path).snapshots.values())


@pytest.mark.parametrize(("fault", "chains"), [("part", 1), ("no-log", 1), ("snapshot", 2), ("log", 2)])
def test_a_new_archiver_begins_a_new_chain_only_after_damage(archived, fault, chains):
    archived.stop()
    folder = Folder(archived.path)
    if fault == "part":
        (archived.path / ".0000000007.snapshot.part").touch()
    elif fault == "no-log":
        folder.logs[1].unlink()
    else:
        (folder.logs if fault == "log" else folder.snapshots)[1].write_bytes(b"noise" * 20)
    archived.catch_up()
    assert (len(snapshots_of(archived)), list(archived.path.glob(".*.part"))) == (chains, [])
    assert_restorable(archived)


@pytest.mark.parametrize("fault", ["truncated", "stale"])
def test_a_bad_snapshot_is_fetched_again_from_another_node_after_a_pause(archived, fault, monkeypatch):
    monkeypatch.setattr(archiver, "_PIECE_BYTES", 128)
    source = archived.archiver._source
    backup = source.backup
    [old] = backup()
    archived.do(ENQUEUE)
    source.backup = lambda: iter([old if fault == "stale" else next(backup())[:-1]])
    source.change_node = Mock()
    archived.archiver._replay_s = archiver.REPLAY_S_MAX + 1
    archived.archiver.step()
    with pytest.raises(Unavailable):
        archived.archiver.step()
    source.backup = lambda: (bytes([byte]) for byte in next(backup()))
    archived.catch_up()
    assert (len(snapshots_of(archived)), source.change_node.call_count) == (1, 1)
    archived.wait(archiver.SNAPSHOT_AGAIN_S)
    for _ in range(3):
        assert_restorable(archived)
    assert len(snapshots_of(archived)) == 2
    snapshots_of(archived)[0].unlink()
    assert_restorable(archived)


def test_each_step_leaves_all_files_synced_and_a_log_is_finished_in_time(archived, monkeypatch):
    def extent(file):
        found = os.stat(file)  # noqa: PTH116 - also for descriptors
        return found.st_ino, found.st_size

    synced = set(map(extent, archived.path.iterdir()))
    monkeypatch.setattr(archiver, "FILE_S_MAX", 1)
    archived.stop()
    for logs in (2, 3, 3, 4):
        archived.do(ENQUEUE)  # The simulated disk puts its own `sync` back.
        monkeypatch.setattr(files, "sync", lambda descriptor: synced.add(extent(descriptor)))
        archived.catch_up()
        assert set(map(extent, archived.path.iterdir())) <= synced
        assert (len(Folder(archived.path).logs), len(list(archived.path.glob(f"*.{OPEN}")))) == (logs, 1)
        archived.wait(1.1)


def test_no_new_chain_begins_while_a_snapshot_is_being_written(archived):
    archived.archiver._end, archived.archiver._snapshot = None, Mock(done=lambda: False)
    assert (archived.archiver.step(), len(snapshots_of(archived))) == (False, 1)


@pytest.mark.parametrize("seed", [1, 4])
def test_further_seeds_restore_the_state_of_the_members(seed):
    assert runner.run(seed, seconds=7, with_archiver=True).violations == []


@pytest.mark.parametrize("fault", ["other-head", "skipped-entry", "middle"])
def test_a_log_that_does_not_continue_its_chain_is_not_applied(archived, fault):
    archived.stop()
    archived.catch_up()
    head, path = archived.archiver._end, Folder(archived.path).logs[2]
    archived.stop()
    index = head.position.index + (2 if fault == "skipped-entry" else 1)
    block = frame(msgspec.msgpack.encode(Block([(b"", index, head.position.term)], 0.0)))
    start = replace(head, position=replace(head.position, checksum=0)) if fault == "other-head" else head
    path.write_bytes(beginning(start) + (block[:8] + bytes(len(block) - 8) if fault == "middle" else b"") + block)
    [span], [problem] = moments.spans(Folder(archived.path))
    assert (span.last_index, path.name in problem) == (head.position.index, True)


def test_a_reader_follows_a_log_that_the_archiver_has_just_finished(archived):
    listed = Folder(archived.path)
    archived.stop()
    archived.catch_up()
    assert (listed.logs[1].exists(), moments.spans(listed)[1]) == (False, [])


def test_an_export_across_a_damaged_log_fails(archived):
    archived.stop()
    Folder(archived.path).logs[1].write_bytes(b"noise")
    archived.catch_up()
    with pytest.raises(Unusable, match=OPEN):
        list(exports.finished_lines(Folder(archived.path), 0, moments.Until(), exports.JobFilter(), Mock()))


def test_a_new_archiver_cuts_off_the_half_block_of_a_power_cut(archived):
    archived.do(ENQUEUE)
    archived.catch_up()
    archived.stop()
    with Folder(archived.path).logs[1].open("ab") as file:
        file.write(frame(b"a block that was not written to its end")[:-5])
    assert_restorable(archived)
    assert (len(snapshots_of(archived)), moments.spans(Folder(archived.path))[1]) == (1, [])


def test_a_new_archiver_does_not_continue_a_chain_whose_snapshot_is_missing(archived):
    leave_a_gap(archived, ENQUEUE)
    archived.stop()
    snapshots_of(archived)[-1].unlink()
    assert_restorable(archived)
    assert len(snapshots_of(archived)) == 2


def test_the_time_to_replay_the_log_counts_across_a_restart_of_the_archiver(archived, monkeypatch):
    monkeypatch.setattr(archiver, "REPLAY_S_MAX", 3.0)
    for snapshots in (1, 2):
        archived.do(ENQUEUE)
        archived.cluster.nodes[archived.node].consensus.applying_s += 2.0
        archived.catch_up()
        archived.stop()
        assert len(snapshots_of(archived)) == snapshots


def test_a_cluster_that_stays_paused_needs_no_further_snapshot(archived):
    moments.pause_all(archived.replica.machine.state)
    archived.archiver._replay_s = archiver.REPLAY_S_MAX + 1
    for _ in range(3):
        archived.catch_up()
    assert len(snapshots_of(archived)) == 2


@pytest.mark.parametrize("end", ["stop", "next log"])
def test_the_folder_knows_how_long_the_cluster_was_idle(archived, monkeypatch, end):
    monkeypatch.setattr(archiver, "FILE_S_MAX", 5 if end == "next log" else 60)
    archived.stop()
    archived.do(ENQUEUE)
    last_ms = archived.replica.machine.now_ms
    archived.catch_up()
    archived.wait(6.0)
    archived.catch_up()
    if end == "stop":
        archived.stop()
    [span], _ = moments.spans(Folder(archived.path))
    assert span.last_time > time_text(last_ms + 5_000)


def test_old_files_stay_if_a_log_after_the_kept_snapshot_is_damaged(archived):
    archived.archiver._keep_ms = 2_000
    archived.wait(3.0)
    archived.do(ENQUEUE)
    archived.catch_up()
    with Folder(archived.path).logs[2].open("r+b") as file:
        file.write(b"noise")
    archived.wait(3.0)
    archived.do(ENQUEUE)
    archived.catch_up()
    assert archived.names()[0] == "1.log"


def test_a_missing_entry_is_asked_of_another_node_each_time(archived):
    source = archived.archiver._source
    source.change_node = Mock()
    archived.archiver._end = replace(archived.archiver._end, position=replace(archived.archiver._end.position, term=99))
    for _ in range(archiver.MISSES_MAX):
        archived.archiver.step()
    assert (source.change_node.call_count, len(snapshots_of(archived))) == (archiver.MISSES_MAX, 1)


def test_a_large_snapshot_is_written_in_pieces(archived, monkeypatch):
    """The archiver must not hold a whole snapshot in memory."""
    monkeypatch.setattr(archiver, "_PIECE_BYTES", 128)
    source = archived.archiver._source
    backup = source.backup
    source.backup = lambda: (bytes([byte]) for byte in next(backup()))
    archived.archiver._replay_s = archiver.REPLAY_S_MAX + 1
    archived.catch_up()
    _head, *pieces = Reader(snapshots_of(archived)[-1]).frames()
    assert max(map(len, pieces)) == 128
