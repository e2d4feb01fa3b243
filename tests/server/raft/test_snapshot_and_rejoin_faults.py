"""Faults that the seeds of the simulator hardly meet, such as a snapshot that cannot be made."""

from __future__ import annotations

import os
import tempfile
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cqueue.errors import Unusable
from cqueue.forking import Failed
from cqueue.server.raft import rejoin, snapshots
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.data_directory import LOCK_NAME, PREPARED, PREPARED_PART, REJOIN, SNAPSHOT
from cqueue.server.raft.snapshots import FileSnapshots
from cqueue.system import files
from tests.server.raft.descriptors import open_descriptors
from tests.server.replica.conftest import cluster  # noqa: F401
from tests.server.replica.simulated import leader_and_others
from tests.support import eventually
from tools.simulation.virtual_time import Inline


def state():
    return [b"state"]


@pytest.fixture
def store(tmp_path, monkeypatch):
    """Snapshots without child processes. In the end, only the newest snapshot may be left, on disk or open."""
    monkeypatch.setattr(snapshots, "Child", lambda body, **_: Inline(body))
    (tmp_path / f"{SNAPSHOT}.received.part").touch()
    before, made = open_descriptors(), FileSnapshots(tmp_path)
    yield made
    if made.latest:
        os.close(made._file)
    eventually(lambda: len(open_descriptors()) <= len(before))  # A thread closes a replaced snapshot.
    assert not list(tmp_path.glob("*.part"))


@pytest.mark.parametrize("cause", ["fork", "rename"])
def test_a_failed_snapshot_leaves_nothing_and_is_not_repeated_at_once(store, tmp_path, cause):
    (tmp_path / SNAPSHOT).mkdir()
    with pytest.MonkeyPatch.context() as patch:
        if cause == "fork":
            patch.setattr(snapshots, "Child", Mock(side_effect=Failed("memory")))
        store.begin(5, 1, state)
    assert (store.finished(), store.begin(5, 1, state)) == (None, False)


def test_replaced_and_abandoned_snapshots_are_closed(store):
    for index in (5, 6):
        store.begin(index, 1, state)
        assert store.finished().index == index
    store.receive(b"half")
    store.drop_received()
    store.begin(7, 1, state)
    end = store._work.end = Mock()
    store.receive(b"".join(snapshots.backup_pieces(9, 1, state, "")))
    store.install(store.received())
    assert (store.finished(), store.latest.index, end.call_count) == (None, 9, 1)


def test_a_large_file_is_synced_in_steps(tmp_path, monkeypatch):
    sizes = []
    monkeypatch.setattr(snapshots, "_STEP_BYTES", 10)
    monkeypatch.setattr(files, "sync", lambda descriptor: sizes.append(os.fstat(descriptor).st_size))
    with (tmp_path / "large").open("wb") as file:
        snapshots.PacedWriter(file.fileno()).write(bytes(25))
    assert sizes == [10, 20]


def test_a_state_that_is_only_in_memory_is_not_replaced(wording):
    assert FileSnapshots(None).keep_replaced(5, 1, state) == wording


def test_only_the_directory_of_a_member_can_rejoin(tmp_path):
    with pytest.raises(Unusable):
        rejoin.request(tmp_path)
    (tmp_path / LOCK_NAME).touch()
    (tmp_path / SNAPSHOT).touch()
    rejoin.request(tmp_path)
    with pytest.raises(Unusable, match="--peers"):
        rejoin.carry_out(tmp_path, SystemClock(), is_cluster=False)
    assert (tmp_path / SNAPSHOT).exists()


@pytest.mark.parametrize(("restore", "set_aside"), [(PREPARED_PART, []), (PREPARED, [b"state"])])
def test_a_rejoin_overrides_an_interrupted_restore_and_happens_once(tmp_path, restore, set_aside):
    (tmp_path / LOCK_NAME).touch()
    (tmp_path / restore).mkdir()
    (tmp_path / restore / SNAPSHOT).write_bytes(b"state")
    rejoin.request(tmp_path)
    rejoin.carry_out(tmp_path, SystemClock(), is_cluster=True)
    assert not any((tmp_path / name).exists() for name in (restore, REJOIN, SNAPSHOT))
    assert [path.read_bytes() for path in tmp_path.glob(f"*/{SNAPSHOT}")] == set_aside


def test_a_leader_steps_down_when_it_hears_of_a_newer_term(cluster):  # noqa: F811
    leader = cluster.nodes[leader_and_others(cluster)[0]].consensus
    term = leader.term + 1
    leader._on_newer_term(next(iter(leader._peers)), {"term": term})
    assert (leader.term, leader.is_leader, leader.leader_id) == (term, False, None)


def test_the_duration_of_each_snapshot_is_reported(monkeypatch):
    seconds, now = [], SimpleNamespace(monotonic=lambda: 100.0)
    monkeypatch.setattr(snapshots, "Child", lambda body, **_: Inline(body))
    monkeypatch.setattr(snapshots, "time", now)
    made = FileSnapshots(None, seconds.append)
    made.begin(5, 1, state)
    now.monotonic = lambda: 102.5
    assert (made.finished().index, seconds) == (5, [2.5])
    os.close(made._file)


def test_a_node_without_a_data_directory_names_the_folder_that_cannot_take_a_snapshot(tmp_path, monkeypatch, wording):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    with pytest.raises(Unusable) as raised:
        FileSnapshots(None).receive(b"piece")
    assert str(raised.value) == wording


def test_a_file_is_closed_even_without_the_memory_for_a_thread(store, monkeypatch):
    monkeypatch.setattr(snapshots, "start_new_thread", Mock(side_effect=RuntimeError("can't start new thread")))
    store.receive(b"half")
    descriptor = store._received.descriptor
    store.drop_received()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)
