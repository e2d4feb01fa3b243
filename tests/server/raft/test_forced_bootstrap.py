"""Making the data directory of a stopped node a cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from cqueue.errors import Unusable
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.raft import forced_bootstrap, rejoin
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.configuration import TERMS_OF_HISTORY
from cqueue.server.raft.data_directory import REJOIN
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.raft_log import Journal
from tests.server.raft.directories import given_directory

NEW = "10.1.0.1:4000"


@pytest.mark.parametrize("before", ["10.0.0.1:4000", "single"])
def test_a_directory_can_be_given_a_new_address(tmp_path: Path, before: str) -> None:
    """If all addresses have changed, or a single node becomes a cluster."""
    given_directory(tmp_path, before)
    found = forced_bootstrap.force(tmp_path, [NEW])
    assert (found.node, found.members, found.is_voter) == (NEW, [NEW], True)
    store = FileStore(tmp_path, NEW, "always", SystemClock())
    configuration = Journal(store).configuration
    store.close()
    assert configuration is not None
    assert configuration.level == LEVEL


def test_the_address_must_be_clear_among_several_members(tmp_path: Path, wording) -> None:
    """The directory could be of any of them."""
    given_directory(tmp_path, "10.0.0.1:4000")
    with pytest.raises(Unusable) as raised:
        forced_bootstrap.force(tmp_path, [NEW, "10.1.0.2:4000"])
    assert str(raised.value) == wording
    assert forced_bootstrap.inspect(tmp_path).members == []


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_forced_directory_begins_a_history_and_an_origin_of_its_own(tmp_path: Path, *, is_empty: bool) -> None:
    """It also keeps its data, although `cluster rejoin` was run before."""
    if is_empty:
        FileStore(tmp_path, NEW, "always", SystemClock()).close()
    else:
        given_directory(tmp_path, NEW)
    rejoin.request(tmp_path)
    found = forced_bootstrap.force(tmp_path, [NEW])
    with forced_bootstrap.stored_data(tmp_path) as (_, journal, _):
        assert [entry.index for entry in journal[:]] == [1, 2]
        assert journal.getCurrentTerm() == found.last_term >= TERMS_OF_HISTORY
        assert journal.origin.source.startswith("survivor-")
    assert not (tmp_path / REJOIN).exists()


def test_a_directory_without_a_journal_is_refused_and_stays_empty(tmp_path: Path, wording) -> None:
    with pytest.raises(Unusable) as raised:
        forced_bootstrap.force(tmp_path, [NEW])
    assert str(raised.value) == wording
    assert not list(tmp_path.iterdir())
