"""The log through PySyncObj's interface and cqueue's additions to it, the members in it, and its compaction."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.core.types.operations import Purge
from cqueue.server.raft import file_log_store, raft_log
from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.compaction import REPLAY_S, LogCompaction
from cqueue.server.raft.configuration import MEMBERS, Configuration, encode_members
from cqueue.server.raft.data_directory import Damaged
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.raft_log import Journal, Store
from cqueue.server.raft.snapshots import Image, Snapshots
from tests.server.raft.media import MEDIA, FileMedium, Medium
from tools.simulation.cluster import Setup
from tools.simulation.runner import simulated
from tools.simulation.scenario_steps import Stage, is_done
from tools.simulation.workload import Request as Asked
from tools.simulation.workload import submit

JOBS = 8
PAYLOAD_BYTES = 9_000

FIRST: Final = Configuration.of(1, ["a:1", "b:1", "c:1"])
SECOND: Final = FIRST.adding("d:1", 9)
FORCED: Final = Configuration.of(3, ["a:1"])


@pytest.fixture
def medium(tmp_path: Path) -> Iterator[FileMedium]:
    """An empty directory."""
    made = FileMedium(tmp_path, "never")
    yield made
    made.close()


def given_journal(first: int, last: int, term: int = 1) -> Journal:
    """A log in memory with these indexes; each command is ten bytes."""
    journal = Journal(Store())
    for index in range(first, last + 1):
        journal.add(b"%010d" % index, index, term)
    return journal


def test_old_commands_are_read_from_the_files_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the newest ones stay in memory. Replaced entries are never read, and neither after a restart."""
    monkeypatch.setattr(raft_log, "HELD_BYTES", 25)
    monkeypatch.setattr(file_log_store, "SEGMENT_BYTES", 300)
    journal = Journal(FileStore(tmp_path, "a:1", "never", SystemClock()))
    expected = {}
    for term, first in ((1, 1), (2, 25), (3, 4)):
        journal.deleteEntriesFrom(first - 1)
        for index in range(first, 31):
            expected[index] = (b"%05d%05d" % (term, index), index, term)
            journal.add(*expected[index])
            journal.commit()
        assert journal.slice(1, 1_000) == list(expected.values())
        assert [index for command, index, _ in journal[:] if command] == [28, 29, 30]
    journal._destroy()

    journal = Journal(FileStore(tmp_path, "a:1", "never", SystemClock()))
    assert (journal[0][0], journal.slice(1, 1_000)) == (b"", list(expected.values()))
    journal._destroy()


def test_positions_start_at_the_first_entry_and_indexes_at_one() -> None:
    """After old entries were dropped, position 0 has a higher index."""
    journal = given_journal(1, 10)

    journal.deleteEntriesTo(4)

    assert len(journal) == 6
    assert journal[0] == (b"0000000005", 5, 1)
    assert [entry[1] for entry in journal[1:3]] == [6, 7]
    assert journal.entry_at(5) == journal[0]
    assert journal.entry_at(10) == journal[-1]
    assert journal.entry_at(4) is None
    assert journal.entry_at(11) is None


def test_the_last_entry_is_never_dropped() -> None:
    """PySyncObj requires at least one."""
    journal = given_journal(1, 3)

    journal.deleteEntriesTo(3)
    assert len(journal) == 3
    journal.deleteEntriesTo(2)

    assert [entry[1] for entry in journal] == [3]


def test_a_slice_is_bounded_by_bytes_but_never_empty() -> None:
    """An entry larger than the limit is returned alone; after the end there is none."""
    journal = given_journal(5, 14)

    assert [entry[1] for entry in journal.slice(6, 30)] == [6, 7, 8]
    assert [entry[1] for entry in journal.slice(6, 29)] == [6, 7]
    assert [entry[1] for entry in journal.slice(14, 1)] == [14]
    assert [entry[1] for entry in journal.slice(5, 10_000)] == list(range(5, 15))
    assert journal.slice(15, 100) == []
    journal.deleteEntriesTo(4)
    assert [entry[1] for entry in journal.slice(9, 30)] == [9, 10, 11]


def test_bytes_between_excludes_the_first_index() -> None:
    """Indexes outside of the log count as its ends."""
    journal = given_journal(5, 14)

    assert journal.bytes_between(5, 8) == 30
    assert journal.bytes_between(0, 8) == 30
    assert journal.bytes_between(8, 100) == 60
    assert journal.bytes_between(8, 8) == 0
    journal.deleteEntriesTo(2)
    assert journal.bytes_between(8, 100) == 60


def test_reach_back_finds_the_entries_that_fit() -> None:
    """Each has ten bytes; the start of the log is the limit."""
    journal = given_journal(5, 14)

    assert [journal.reach_back(12, kept) for kept in (0, 9, 10, 35, 1_000)] == [12, 12, 11, 9, 5]
    assert [journal.reach_back(index, 10) for index in (3, 5, 14, 100)] == [5, 5, 13, 13]


def test_entries_after_a_matching_snapshot_are_kept() -> None:
    """The entry at the snapshot's index has its term, and becomes the base."""
    journal = given_journal(1, 10, term=2)

    journal.start_over(6, 2)

    assert [entry[1:] for entry in journal] == [(index, 2) for index in range(6, 11)]


@pytest.mark.parametrize(("index", "term"), [(6, 3), (11, 2), (500, 9)])
def test_a_log_that_does_not_match_the_snapshot_is_discarded(index: int, term: int) -> None:
    """The entry at that index has another term, or is missing."""
    journal = given_journal(1, 10, term=2)

    journal.start_over(index, term)

    assert [entry[1:] for entry in journal] == [(index, term)]


def test_an_empty_log_can_start_after_a_snapshot() -> None:
    """A new node gets its first entry this way."""
    journal = Journal(Store())

    journal.start_over(7, 1)

    assert [entry[1:] for entry in journal] == [(7, 1)]


def test_the_commit_index_is_never_past_the_last_entry(medium: FileMedium) -> None:
    """Also after the end of the log was deleted."""
    journal = Journal(medium.open())
    for index in range(1, 11):
        journal.add(b"x", index, 1)
    journal.setRaftCommitIndex(9)
    journal.commit()
    journal.deleteEntriesFrom(5)
    journal.commit()
    medium.crash()

    assert Journal(medium.open()).getRaftCommitIndex() == 5


def test_a_commit_index_alone_needs_no_transaction(medium: FileMedium) -> None:
    """Heartbeats in an idle cluster write nothing; it is stored with the next change."""
    journal = Journal(medium.open())
    for index in range(1, 11):
        journal.add(b"x", index, 1)
    journal.commit()
    written = _sizes(medium.directory)

    journal.setRaftCommitIndex(9)
    journal.commit()

    assert _sizes(medium.directory) == written
    journal.add(b"x", 11, 1)
    journal.commit()
    medium.crash()
    assert Journal(medium.open()).getRaftCommitIndex() == 9


def test_a_journal_knows_whether_it_was_empty(medium: FileMedium) -> None:
    """A node whose data directory was emptied has lost its memory."""
    assert Journal(medium.open()).was_empty
    medium.crash()

    journal = Journal(medium.open())
    assert journal.was_empty
    journal.setCurrentTerm(1, "10.0.0.1:4000")
    journal.commit()
    medium.crash()

    found = Journal(medium.open())
    assert not found.was_empty
    assert (found.getCurrentTerm(), found.getVotedForNodeId()) == (1, "10.0.0.1:4000")


def test_without_a_data_directory_nothing_is_stored() -> None:
    """The log itself works as usual."""
    journal = given_journal(1, 3)
    journal.setCurrentTerm(2, "10.0.0.1:4000")
    journal.setRaftCommitIndex(3)
    journal.set_voter()
    journal.commit()

    assert len(journal) == 3
    assert (journal.getCurrentTerm(), journal.getRaftCommitIndex(), journal.is_voter) == (2, 3, True)
    assert Journal(Store()).was_empty


def _sizes(directory: Path) -> dict[str, int]:
    return {path.name: path.stat().st_size for path in directory.iterdir()}


def test_a_much_smaller_state_triggers_a_snapshot() -> None:
    """Otherwise the log could first grow to the size of the last, large snapshot."""
    with simulated(None):
        stage = Stage(1, Setup(1, compact_bytes=20_000, trailing_entries=0))
        stage.quick_snapshots()
        (node_id,) = stage.ids
        stage.reach(lambda: stage.node(node_id).is_leader)
        stage.write_each(node_id, *[PAYLOAD_BYTES] * JOBS)
        stage.run(0.5)
        disk = stage.cluster.nodes[node_id].disk
        before = disk.snapshot

        purge = Asked(0, node_id, Purge(list(range(1, JOBS + 1))), stage.world.now_s)
        submit(stage.cluster, purge, 0, lambda _asked: None)
        stage.run(0.5)
        after = disk.snapshot
        stage.run(5.0)
        at_last = disk.snapshot

    assert is_done(purge)
    assert before is not None
    assert after is not None
    assert len(before) > 5 * PAYLOAD_BYTES
    assert len(after) < PAYLOAD_BYTES
    assert at_last == after  # no further snapshot, since nothing else has changed


def test_entries_that_took_long_to_apply_trigger_a_snapshot() -> None:
    """A restart would apply them again. They may be small: a change of many jobs needs only their ids."""
    with simulated(None):
        stage = Stage(1, Setup(1, compact_bytes=1_000_000))
        (node_id,) = stage.ids
        stage.reach(lambda: stage.node(node_id).is_leader)
        stage.write_each(node_id, 10)
        disk = stage.cluster.nodes[node_id].disk
        assert disk.snapshot is None
        stage.node(node_id).compaction.applying_s = REPLAY_S
        stage.reach(lambda: disk.snapshot is not None)
        assert stage.node(node_id).compaction.applying_s == 0


def test_the_time_to_apply_entries_still_counts_if_no_snapshot_begins():
    class Busy(Snapshots):
        def begin(self, *_):
            return False

    journal = Journal(Store())
    journal.add(b"x", 2, 1)
    compaction = LogCompaction(journal, Busy(), bytes, lambda: 0, compact_bytes=10_000, trailing_entries=0)
    compaction.applying_s = REPLAY_S
    compaction.advance(2)
    assert compaction.applying_s == REPLAY_S


def test_a_node_that_stores_no_snapshot_drops_its_log() -> None:
    """It would grow for ever."""
    journal = Journal(Store())
    for index in range(2, 100):
        journal.add(b"x" * 1_000, index, 1)
    journal.commit()
    compaction = LogCompaction(journal, Snapshots(), bytes, lambda: 0, compact_bytes=10_000, trailing_entries=0)
    for _ in range(3):
        compaction.advance(99)
    assert len(journal) == 1


@pytest.fixture(params=MEDIA)
def each_medium(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Medium]:
    """Each kind of storage, empty."""
    made = MEDIA[request.param](tmp_path)
    yield made
    made.close()


def given_members(each_medium: Medium) -> Journal:
    """Entries 1 to 20 of term 1, with a configuration at 3 and another at 12."""
    journal = Journal(each_medium.open())
    held = {3: FIRST, 12: SECOND}
    for index in range(1, 21):
        command = MEMBERS + encode_members(held[index]) if index in held else b"\x00 something"
        journal.add(command, index, 1)
    return journal


def reopened(each_medium: Medium, journal: Journal) -> Journal:
    """The same log after a commit and a crash."""
    journal.commit()
    each_medium.crash()
    return Journal(each_medium.open())


def test_the_newest_configuration_in_the_log_is_in_effect(each_medium: Medium) -> None:
    """As soon as it is appended (Raft 4.1)."""
    journal = given_members(each_medium)
    for held in (journal, reopened(each_medium, journal)):
        assert (held.configuration, held.configuration_index) == (SECOND, 12)
        assert [held.configuration_at(index) for index in (2, 3, 11, 12, 99)] == [None, FIRST, FIRST, SECOND, SECOND]


def test_deleting_a_configuration_restores_the_previous_one(each_medium: Medium) -> None:
    """As if it had never been appended."""
    journal = given_members(each_medium)
    journal.deleteEntriesFrom(11)
    for held in (journal, reopened(each_medium, journal)):
        assert (held.configuration, held.configuration_index) == (FIRST, 3)


def test_a_configuration_is_kept_when_its_entry_is_dropped(each_medium: Medium) -> None:
    """A snapshot replaces the entry, but the members stay known."""
    journal = given_members(each_medium)
    journal.deleteEntriesTo(8)
    assert journal.configuration_at(9) == FIRST
    journal.deleteEntriesTo(10)
    journal = reopened(each_medium, journal)
    assert (journal[0][1], journal.configuration) == (19, SECOND)
    journal.deleteEntriesFrom(1)
    assert reopened(each_medium, journal).configuration == SECOND


def test_a_log_after_a_snapshot_has_its_configuration(each_medium: Medium) -> None:
    """Unless later entries, which stay, hold a newer one."""
    journal = given_members(each_medium)
    journal.start_over(10, 1, FIRST)
    journal = reopened(each_medium, journal)
    assert journal.configuration == SECOND
    journal.start_over(500, 2, FORCED)
    journal = reopened(each_medium, journal)
    assert (journal.configuration, journal.configuration_index) == (FORCED, 500)


def test_a_forced_configuration_overrides_earlier_entries(each_medium: Medium) -> None:
    """It stays when later entries are deleted; a newer entry replaces it."""
    journal = given_members(each_medium)
    journal.set_configuration(20, FORCED)
    journal = reopened(each_medium, journal)
    assert journal.configuration == FORCED
    journal.deleteEntriesFrom(15)
    assert journal.configuration == FORCED
    for index in range(16, 22):
        journal.add(b"\x00", index, 2)
    newer = Configuration.of(4, ["a:1", "e:1"])
    journal.add(MEMBERS + encode_members(newer), 22, 2)
    assert reopened(each_medium, journal).configuration == newer


def test_the_incarnation_is_stored_once(each_medium: Medium) -> None:
    """Later starts keep the first number."""
    journal = Journal(each_medium.open())
    assert journal.incarnation(77) == 77
    assert reopened(each_medium, journal).incarnation(78) == 77


def test_an_unreadable_configuration_is_not_skipped(each_medium: Medium) -> None:
    """A node that does not know the members must stop."""
    journal = given_members(each_medium)
    with pytest.raises(UnreadableEntry):
        journal.add(MEMBERS + b"\x80\x04", 21, 1)


def given_entries(first: int, last: int) -> Journal:
    """A log in memory with entries of term 1, of 10 bytes each."""
    journal = Journal(Store())
    for index in range(first, last + 1):
        journal.add(bytes(10), index, 1)
    return journal


@pytest.mark.parametrize(("index", "term", "indexes"), [(6, 1, [5, 6, 7]), (6, 2, [6]), (9, 1, [9])])
def test_at_a_start_the_log_is_kept_only_if_it_has_the_last_entry_of_the_snapshot(index, term, indexes) -> None:
    journal = given_entries(5, 7)
    journal.reconcile(Image(index, term, 0))
    assert [entry.index for entry in journal[:]] == indexes
    journal.add(bytes(1_000), indexes[-1] + 1, term)
    assert journal.bytes_between(indexes[-1], indexes[-1] + 1) == 1_000


@pytest.mark.parametrize("restored", [None, Image(4, 1, 0)])
def test_a_log_that_begins_after_the_snapshot_is_refused(restored) -> None:
    with pytest.raises(Damaged):
        given_entries(5, 7).reconcile(restored)
