"""Conformance tests for log stores."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cqueue.server.raft.raft_log import Entry, Journal, Meta
from tests.server.raft.media import MEDIA, NODE, Medium, stored_in

_COUNT: Final = st.integers(0, 12)
_STEPS: Final = st.lists(
    st.one_of(
        st.tuples(st.just("add"), st.integers(1, 4)),
        st.tuples(st.just("delete from"), _COUNT),
        st.tuples(st.just("delete to"), _COUNT),
        st.tuples(st.just("vote"), st.integers(1, 3)),
        st.tuples(st.just("whole"), st.just(0)),
        st.tuples(st.just("start over"), _COUNT),
        st.tuples(st.just("commit"), st.just(0)),
        st.tuples(st.just("crash"), st.just(0)),
    ),
    max_size=40,
)


@pytest.fixture(params=MEDIA)
def medium(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Medium]:
    """Each kind of storage, empty."""
    made = MEDIA[request.param](tmp_path)
    yield made
    made.close()


def given_entries(first: int, last: int, term: int = 1) -> list[Entry]:
    """Entries whose commands contain their index and term."""
    return [Entry(b"entry %d of term %d" % (index, term), index, term) for index in range(first, last + 1)]


def test_an_empty_store_loads_an_empty_log(medium: Medium) -> None:
    """Without a term, a vote or entries."""
    assert stored_in(medium.open()) == (Meta(NODE), [])


def test_committed_changes_survive_a_crash(medium: Medium) -> None:
    """Entries, term and vote, the commit index and voting rights."""
    store = medium.open()
    for entry in given_entries(1, 20):
        store.append(entry)
    store.meta.term, store.meta.voted_for = 3, "10.0.0.2:4000"
    store.meta.commit_index, store.meta.is_voter = 15, True
    store.commit()
    medium.crash()

    wanted = Meta(NODE, 3, "10.0.0.2:4000", 15, is_voter=True, first=1, last=20)
    assert stored_in(medium.open()) == (wanted, given_entries(1, 20))


def test_uncommitted_changes_are_lost_in_a_crash(medium: Medium) -> None:
    """Appended entries, deletions at both ends, and the vote."""
    store = medium.open()
    for entry in given_entries(1, 20):
        store.append(entry)
    store.meta.term = 1
    store.commit()
    before = stored_in(store)

    store.append(given_entries(21, 21)[0])
    store.delete_from(15)
    store.delete_before(5)
    store.meta.term, store.meta.voted_for, store.meta.is_voter = 2, "10.0.0.2:4000", True
    medium.crash()

    assert stored_in(medium.open()) == before


def test_changes_in_one_transaction_apply_in_order(medium: Medium) -> None:
    """Each sees the effect of those before it."""
    store = medium.open()
    for entry in given_entries(1, 10):
        store.append(entry)
    store.commit()

    store.append(given_entries(11, 11)[0])
    store.delete_from(8)
    for entry in given_entries(8, 9, term=2):
        store.append(entry)
    store.delete_before(4)
    store.append(given_entries(10, 10, term=2)[0])
    store.commit()
    medium.crash()

    assert medium.open().load() == given_entries(4, 7) + given_entries(8, 10, term=2)


def test_a_log_can_restart_at_a_later_index(medium: Medium) -> None:
    """As after a snapshot from another node."""
    store = medium.open()
    for entry in given_entries(1, 5):
        store.append(entry)
    store.commit()

    store.delete_from(1)
    for entry in given_entries(500, 503, term=7):
        store.append(entry)
    store.commit()
    medium.crash()

    assert medium.open().load() == given_entries(500, 503, term=7)


def test_deleting_missing_entries_changes_nothing(medium: Medium) -> None:
    """Beyond either end, and in an empty store."""
    store = medium.open()
    store.delete_from(1)
    store.delete_before(10)
    store.commit()
    for entry in given_entries(5, 6):
        store.append(entry)
    store.delete_from(7)
    store.delete_before(5)
    store.commit()
    medium.crash()

    assert medium.open().load() == given_entries(5, 6)


def test_commands_may_hold_any_bytes(medium: Medium) -> None:
    """Empty, binary and large ones, in one transaction."""
    commands = [b"", b"\0", bytes(range(256)), b"\xff" * 1_000_000, "ü".encode()]
    entries = [Entry(command, index, 1) for index, command in enumerate(commands, 1)]
    store = medium.open()
    for entry in entries:
        store.append(entry)
    store.commit()
    medium.crash()

    assert medium.open().load() == entries


def test_an_empty_commit_is_allowed(medium: Medium) -> None:
    """At any time."""
    store = medium.open()
    store.commit()
    store.append(given_entries(1, 1)[0])
    store.commit()
    store.commit()
    medium.crash()

    assert medium.open().load() == given_entries(1, 1)


@pytest.mark.parametrize("name", MEDIA)
@settings(max_examples=50)
@given(steps=_STEPS)
def test_a_journal_matches_a_model_across_crashes(name: str, steps: list[tuple[str, int]]) -> None:
    """For any sequence of changes, an iteration is stored completely or not at all."""
    with tempfile.TemporaryDirectory() as directory:
        medium = MEDIA[name](Path(directory))
        try:
            _Walk(medium).go(steps)
        finally:
            medium.close()


class _Walk:
    """A journal and a model of it: (term, vote, voting right, entries), at present and as last committed."""

    def __init__(self, medium: Medium) -> None:
        self._medium = medium
        self._journal = Journal(medium.open())
        self._term = 0
        self._voted_for: str | None = None
        self._is_whole = False
        self._entries: list[Entry] = []
        self._next = 1
        self._committed = self._state()

    def _state(self) -> tuple[int, str | None, bool, list[Entry]]:
        return self._term, self._voted_for, self._is_whole, list(self._entries)

    def go(self, steps: list[tuple[str, int]]) -> None:
        """Take every step, and crash at the end."""
        for name, number in [*steps, ("crash", 0)]:
            getattr(self, "_" + name.replace(" ", "_"))(number)
            assert list(self._journal) == self._entries

    def _add(self, number: int) -> None:
        for entry in given_entries(self._next, self._next + number - 1, self._term):
            self._journal.add(*entry)
            self._entries.append(entry)
        self._next += number

    def _delete_from(self, number: int) -> None:
        self._journal.deleteEntriesFrom(number)
        del self._entries[number:]
        if self._entries:
            self._next = self._entries[-1][1] + 1

    def _delete_to(self, number: int) -> None:
        self._journal.deleteEntriesTo(number)
        if 0 < number < len(self._entries):
            del self._entries[:number]

    def _start_over(self, number: int) -> None:
        index = self._next + number
        self._journal.start_over(index, self._term)
        base = self._journal[0]
        assert base[1:] == (index, self._term)
        self._entries = [base]
        self._next = index + 1

    def _vote(self, number: int) -> None:
        self._term += number
        self._journal.setCurrentTerm(self._term, None)

    def _whole(self, _number: int) -> None:
        self._is_whole = True
        self._journal.set_voter()

    def _commit(self, _number: int) -> None:
        self._journal.commit()
        self._committed = self._state()

    def _crash(self, _number: int) -> None:
        self._medium.crash()
        self._journal = Journal(self._medium.open())
        self._term, self._voted_for, self._is_whole, self._entries = self._committed
        self._entries = list(self._entries)
        self._next = self._entries[-1][1] + 1 if self._entries else 1
        found = self._journal.getCurrentTerm(), self._journal.getVotedForNodeId(), self._journal.is_voter
        assert (*found, list(self._journal)) == self._committed
