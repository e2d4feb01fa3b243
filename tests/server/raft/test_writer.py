"""A journal whose writes run in a real thread."""

import select
from threading import Event

import pytest

from cqueue.server.raft.clock import SystemClock
from cqueue.server.raft.file_log_store import FileStore, read_journal
from cqueue.server.raft.raft_log import Journal, NotWritten
from cqueue.server.raft.writer import ThreadWriter
from cqueue.system import files
from tests.server.raft.descriptors import open_descriptors


@pytest.fixture
def journal(tmp_path):
    made = Journal(FileStore(tmp_path, "node", "always", SystemClock()), ThreadWriter())
    yield made
    made._destroy()


def test_entries_that_replace_those_of_the_running_write_count_after_the_next_write(journal, tmp_path, monkeypatch):
    may_sync = Event()
    monkeypatch.setattr(files, "sync_data", lambda _descriptor: may_sync.wait(60))
    for index in (1, 2, 3):
        journal.add(b"old", index, 1)
    journal.begin_write()
    journal.writer.on_idle()
    journal.deleteEntriesFrom(1)
    journal.add(b"new", 2, 2)
    journal.end_write()
    assert journal.stored_index == 0

    may_sync.set()
    assert select.select([journal.writer.descriptor], [], [], 60)[0]
    journal.end_write()
    assert journal.stored_index == 1
    journal.commit()
    assert journal.stored_index == 2
    assert read_journal(tmp_path / "journal").entries == [(b"old", 1, 1), (b"new", 2, 2)]


def test_a_failed_write_never_counts(journal, monkeypatch):
    def fail(_descriptor):
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(files, "sync_data", fail)
    journal.add(b"entry", 1, 1)
    for _ in range(2):
        with pytest.raises(NotWritten):
            journal.commit()
    assert (journal.stored_index, journal.writes_done) == (0, 0)


def test_a_finished_write_wakes_the_event_loop_only_once(journal):
    """Otherwise the loop would spin, and the thread would block for ever once its pipe is full."""
    writer = journal.writer
    journal.add(b"entry", 1, 1)
    journal.begin_write()
    writer.on_idle()
    assert select.select([writer.descriptor], [], [], 60)[0]
    writer.on_readable(writer.descriptor, select.POLLIN)
    assert not select.select([writer.descriptor], [], [], 0)[0]


def test_a_journal_takes_further_entries_during_a_write_up_to_its_limit(journal, monkeypatch):
    monkeypatch.setattr("cqueue.server.raft.raft_log.UNWRITTEN_BYTES_MAX", 10_000)
    journal.add(b"first", 1, 1)
    journal.commit()
    journal.add(b"small", 2, 1)
    journal.begin_write()
    journal.add(bytes(20_000), 3, 1)
    assert [journal.lacks_too_much(index) for index in (2, 3)] == [False, True]


def test_a_closed_writer_has_ended_its_write_and_keeps_no_descriptor():
    before, writer, written = open_descriptors(), ThreadWriter(), []
    writer.begin(lambda: written.append(True))
    writer.close()
    assert written
    assert len(open_descriptors()) <= len(before)
