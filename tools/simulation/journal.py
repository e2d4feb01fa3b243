"""The journal of a simulated node, whose writes reach its disk at later times while the node goes on."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from cqueue.server.raft.raft_log import Entry, Journal, NotWritten, Store
from cqueue.server.raft.writer import Write, Writer
from tools.simulation.disk import Crashed, Disk
from tools.simulation.virtual_time import World

RECHECK_S: Final = 0.1
"""How often a write checks whether a stall of its disk was ended early."""


class SimWriter(Writer):
    """Runs each write after the time that the disk takes, and then calls `wake`."""

    def __init__(self, world: World, disk: Disk, wake: Callable[[], None]) -> None:
        self._world, self._disk, self._wake = world, disk, wake
        self._write: Write | None = None
        self._error: Exception | None = None
        self._begun_s = 0.0

    def begin(self, write: Write) -> None:
        """Schedule a write."""
        disk = self._disk
        self._write, self._begun_s = write, self._world.now_s
        self._world.after(disk.commit_s + (disk.jitter_s and self._world.expo(disk.jitter_s)), self._when_due, write)

    def _when_due(self, write: Write) -> None:
        if write is not self._write:
            return
        if self._disk.stalled_until_s > self._world.now_s:
            self._world.after(RECHECK_S, self._when_due, write)
            return
        with self._disk.in_use():
            self._run()
        self._wake()

    def _run(self) -> None:
        if self._write is not None:
            self.took_s = self.busy_s
        write, self._write = self._write, None
        try:
            if write is not None:
                write()
        except Exception as error:  # noqa: BLE001 - `is_done` raises it in the node's loop
            self._error = error

    def is_done(self, *, wait: bool = False) -> bool:
        """See `Writer`."""
        if wait:
            self._run()
        if self._error is not None:
            raise self._error
        return self._write is None

    @property
    def busy_s(self) -> float:
        """See `Writer`."""
        return 0.0 if self._write is None else self._world.now_s - self._begun_s

    def close(self) -> None:
        """Finish the present write."""
        with suppress(NotWritten):
            self.is_done(wait=True)

    def crash(self) -> None:
        """End the present write at a random point: before it, between its record and the sync, or after the sync."""
        if self._write is not None:
            self._disk.calls_left = (
                0 if self._disk.stalled_until_s > self._world.now_s else self._world.random.randrange(3)
            )
            with self._disk.in_use():
                self._run()


class SimJournal(Journal):
    """A node's Raft log whose commits can crash the node. `on_add` gets each new entry."""

    def __init__(self, store: Store, writer: SimWriter | None, disk: Disk, on_add: Callable[[Entry], None]) -> None:
        self._disk = disk
        self._on_add = on_add
        super().__init__(store, writer)

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Report an entry to `on_add`, and append it to the log."""
        self._on_add(Entry(command, idx, term))
        super().add(command, idx, term)

    def _take_changes(self) -> Write:
        return partial(self._commit_or_crash, super()._take_changes(), self[-1][1:] if len(self) else (0, 0))

    def _commit_or_crash(self, commit: Write, last: tuple[int, int]) -> None:
        disk = self._disk
        if disk.crash_at_commit == "before":
            raise Crashed
        if disk.commits_left is not None:
            disk.commits_left -= 1
        disk.stored = (*disk.stored[-1:], last)
        commit()
        disk.stored = (last,)
        if disk.crash_at_commit == "after":
            raise Crashed
