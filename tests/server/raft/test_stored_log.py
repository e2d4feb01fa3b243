"""Reading the data directory of a stopped node."""

from __future__ import annotations

import shutil
from contextlib import closing

import pytest

from cqueue.errors import Unusable
from cqueue.server.raft.data_directory import JOURNAL, PREPARED, SNAPSHOT, SQLITE_JOURNAL, DirectoryLock
from cqueue.server.raft.stored_log import StoredLog
from cqueue.server.replica import backups
from tests.compatibility.releases.write import KEPT
from tests.server.raft import images
from tests.server.raft.directories import given_directory
from tests.server.raft.media import NODE


def test_the_directory_of_a_running_node_is_refused(tmp_path, wording):
    backups.write_directory(5, 2, [b"state"], tmp_path)
    with closing(DirectoryLock(tmp_path)), pytest.raises(Unusable) as raised:
        StoredLog(tmp_path)
    assert str(raised.value) == wording


@pytest.mark.parametrize("has_first_entry", [False, True])
def test_a_log_without_data_is_refused(tmp_path, has_first_entry, wording):
    (tmp_path / JOURNAL).mkdir()
    if has_first_entry:
        given_directory(tmp_path, NODE)
    with pytest.raises(Unusable) as raised:
        StoredLog(tmp_path)
    assert str(raised.value) == wording


def test_a_snapshot_that_is_ahead_of_the_journal_counts(tmp_path):
    """The node stopped while it installed a snapshot of its leader."""
    given_directory(tmp_path, NODE)
    (tmp_path / SNAPSHOT).write_bytes(images.encode(9, 2, b"state"))
    stored = StoredLog(tmp_path)
    assert (stored.state, stored.base[1:], stored.entries) == (b"state", (9, 2), [])


def test_an_interrupted_restore_is_completed_first(tmp_path):
    backups.write_directory(5, 2, [b"old"], tmp_path)
    (tmp_path / PREPARED).mkdir()
    backups.write_directory(7, 2, [b"restored"], tmp_path / PREPARED)
    assert StoredLog(tmp_path).state == b"restored"


def test_the_journal_of_an_earlier_version_is_converted_first(tmp_path):
    shutil.copy(min(KEPT.glob(f"*/{SQLITE_JOURNAL}")), tmp_path)
    assert len(StoredLog(tmp_path).entries) > 20
