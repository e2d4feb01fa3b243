"""After a power failure, a journal holds a prefix of its transactions, with everything that was synced.

What was not synced may have reached the disk or not, each sector by itself; so may new names and lengths of files.
What a failed sync could not write is not on disk, although later syncs succeed.
"""

from __future__ import annotations

from contextlib import suppress
from copy import copy
from random import Random

import pytest

from cqueue.errors import Unusable
from cqueue.server.node.config import FSYNC_MODES
from cqueue.server.raft import file_log_store, rejoin
from cqueue.server.raft.data_directory import JOURNAL, REJOIN, node_secret
from cqueue.server.raft.file_log_store import SYNC_AFTER_S, FileStore
from cqueue.server.raft.raft_log import Entry, NotWritten
from cqueue.system.files import sync_directory
from tests.server.raft.media import NODE, ManualClock, Stored, stored_in
from tools.simulation.disk import Crashed, Disk
from tools.simulation.virtual_time import World

SEEDS = 12


class Writer:
    """Makes random transactions. stored: the log after each; sure: how many of them are on disk."""

    def __init__(self, store: FileStore, clock: ManualClock, fsync: str, chance: Random) -> None:
        self._store, self._clock, self._chance = store, clock, chance
        self._fsync = fsync
        self.stored = [stored_in(store)]
        self.sure = 0

    def go(self, steps: int) -> None:
        """Make so many transactions, with background work in between."""
        for term in range(1, steps + 1):
            _, entries = self.stored[-1]
            if entries and self._chance.random() < 0.2:
                cut = self._chance.choice(entries)[1]
                self._store.delete_from(cut)
                entries = [entry for entry in entries if entry[1] < cut]
            if len(entries) > 3 and self._chance.random() < 0.2:
                first = self._chance.choice(entries)[1]
                self._store.delete_before(first)
                entries = [entry for entry in entries if entry[1] >= first]
            last = entries[-1][1] if entries else self._chance.randint(0, 50)
            added = [Entry(self._chance.randbytes(self._chance.randint(0, 900)), last + 1 + n, term) for n in range(2)]
            for entry in added:
                self._store.append(entry)
            self._store.meta.term, self._store.meta.voted_for = term, NODE
            is_promise = self._chance.random() < 0.1
            self._store.commit(sync=is_promise)
            self.stored.append((copy(self._store.meta), entries + added))
            if is_promise or self._fsync == "always":
                self.sure = len(self.stored) - 1
            if self._chance.random() < 0.3:
                self._clock.now_s += self._chance.choice([0.1, SYNC_AFTER_S])
                self._store.maintain()


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("fsync", FSYNC_MODES)
def test_what_was_synced_survives_a_power_failure(fsync: str, seed: int) -> None:
    """And what comes after it is there up to some transaction. The node goes on from there, and loses power again."""
    world, clock = World(seed), ManualClock()
    chance, disk = world.random, Disk(world)
    for _ in range(3):
        with disk.in_use():
            store = FileStore(disk.path, NODE, fsync, clock)
            writer = Writer(store, clock, fsync, chance)
            writer.go(chance.randint(1, 80))
            store._background.wait()
        disk.crash()
        disk.lose_power(chance.random())

        assert _load(disk, fsync) in writer.stored[writer.sure :]


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("fsync", FSYNC_MODES)
def test_a_start_does_not_rely_on_a_failed_sync(fsync: str, seed: int) -> None:
    """The node ends, starts again with everything in the kernel's memory, and loses power later.

    The first start may crash or find the disk full, and loses nothing.
    """
    world, clock = World(seed), ManualClock()
    chance, disk = world.random, Disk(world)
    with disk.in_use():
        writer = Writer(FileStore(disk.path, NODE, fsync, clock), clock, fsync, chance)
        writer.go(chance.randint(1, 20))
        disk.fails_sync = True
        with pytest.raises(NotWritten):
            writer.go(1000)
    disk.crash()

    written = file_log_store.read_journal(disk.path / JOURNAL)
    with disk.in_use(), suppress(Crashed, Unusable):
        disk.calls_left, disk.commits_left = chance.choice([(chance.randint(0, 9), None), (None, -1)])
        FileStore(disk.path, NODE, fsync, clock)
    disk.crash()
    disk.repair()
    assert file_log_store.read_journal(disk.path / JOURNAL)[:2] == written[:2]

    with disk.in_use():
        store = FileStore(disk.path, NODE, fsync, clock)
        writer = Writer(store, clock, fsync, chance)
        writer.go(chance.randint(1, 20))
        store._background.wait()
    disk.crash()
    disk.lose_power(chance.random())

    assert _load(disk, fsync) in writer.stored[writer.sure :]


def _load(disk: Disk, fsync: str) -> Stored:
    with disk.in_use():
        found = stored_in(FileStore(disk.path, NODE, fsync, ManualClock()))
    disk.crash()
    return found


def _cut_power(disk: Disk) -> None:
    disk.crash()
    disk.lose_power(0)


def test_a_file_that_begins_during_a_background_sync_does_not_vouch_for_the_file_before() -> None:
    """Neither `maintain` nor a commit waits for that sync, so its records may still be lost."""
    clock, disk = ManualClock(), Disk(World(1))
    with disk.in_use():
        store = FileStore(disk.path, NODE, "interval", clock)
        store.append(Entry(b"entry", 1, 1))
        store.commit()
        clock.now_s += SYNC_AFTER_S
        store.maintain()
        store.maintain()
        store.begin_file()
        store.commit()
        sync_directory(disk.path / JOURNAL)
    newest = max((disk.path / JOURNAL).iterdir())
    disk.replace(newest, newest.read_bytes())
    _cut_power(disk)
    assert _load(disk, "interval")[1] == []


def test_a_request_to_rejoin_and_its_withdrawal_survive_a_power_failure() -> None:
    disk = Disk(World(1))
    _load(disk, "always")
    with disk.in_use():
        rejoin.request(disk.path)
    _cut_power(disk)
    assert (disk.path / REJOIN).exists()
    with disk.in_use():
        FileStore(disk.path, NODE, "always", ManualClock()).cancel_rejoin()
    _cut_power(disk)
    assert not (disk.path / REJOIN).exists()


def test_the_secret_of_a_node_survives_a_power_failure() -> None:
    """An empty file in its place would invalidate all tickets."""
    disk = Disk(World(1))
    with disk.in_use():
        secret = node_secret(disk.path)
    _cut_power(disk)
    assert node_secret(disk.path) == secret != ""
