"""When a member takes a snapshot, and when it leaves its files alone."""

from __future__ import annotations

import pytest

from cqueue.server.raft import compaction
from cqueue.server.raft.data_directory import JOURNAL, SNAPSHOT
from cqueue.server.raft.snapshots import TIDY_S
from tests.server.raft.scripted import JOB, ME, B, C, configuration, given_follower, logged, scripted  # noqa: F401


def test_no_snapshot_begins_during_a_slow_write():
    """Creating its file could block the event loop."""
    follower = given_follower()
    with follower.stalled_disk():
        follower.append(B, JOB)
        follower.run(0.2)
        follower.compact()
        assert not list(follower.disk.path.glob(f"{SNAPSHOT}*"))
    follower.run(0.1)
    assert follower.snapshots.latest is not None


def test_no_snapshot_repeats_one_that_the_leader_has_sent(caplog):
    follower = given_follower()
    follower.send_snapshot(B, (1, 9), configuration(ME, B, C))
    follower.compact()
    assert logged(caplog, "snapshot_made") == []
    follower.append(B, JOB)
    follower.run(0.1)
    assert follower.snapshots.latest.index == 10


def test_a_running_member_writes_its_deleted_snapshot_again():
    follower = given_follower()
    follower.compact()
    before = follower.disk.snapshot
    (follower.disk.path / SNAPSHOT).unlink()
    follower.run(TIDY_S + 0.1)
    assert follower.disk.snapshot == before


@pytest.fixture
def erasing():
    """A follower with a snapshot at index 3, before which nothing may stay, and with ten entries after it."""
    follower = given_follower()
    follower.append(B, JOB)
    follower.compact()
    follower.append(B, *[JOB] * 10)
    follower.raft.compaction.keep_from = 3
    return follower


def test_after_an_erasure_a_short_log_is_copied_once_however_long_that_takes(erasing):
    erasing.disk.commit_s = 0.09
    for _ in range(50):
        erasing.pause(0.021)
        erasing.iterate()
    assert not erasing.raft.compaction.is_erasing
    assert [path.name for path in (erasing.disk.path / JOURNAL).iterdir()] == ["000000000002"]
    assert erasing.snapshots.latest.index == 3


def test_after_an_erasure_a_long_log_is_replaced_by_a_snapshot_instead_of_a_copy(erasing, monkeypatch):
    monkeypatch.setattr(compaction, "REWRITE_BYTES_MAX", 5 * len(JOB))
    erasing.run(1)
    assert not erasing.raft.compaction.is_erasing
    assert erasing.snapshots.latest.index == erasing.journal[0].index == 13
