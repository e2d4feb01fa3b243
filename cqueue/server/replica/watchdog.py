"""Tells a replica that hangs from one that is slow, so that `/livez` fails only where a restart helps.

A thread vouches for the replica once a second. It stops doing so when one iteration of the event loop has waited for
`WAITING_S_MAX`, or has computed for `COMPUTING_S_MAX`. Time in which the disk stalls does not count. If the whole
process is stopped, so is the thread, and the replica counts as hung after `WAITING_S_MAX`.

A log entry that does not end is logged much earlier, because no restart helps against that.
"""

import os
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from threading import Thread, get_ident
from typing import Final

from cqueue import logs
from cqueue.patches.stacks import current_frames
from cqueue.server.node import vitals
from cqueue.server.replica.bugs import EntryWatch

log = logs.of(__name__)

ROUND_S: Final = 1.0
WAITING_S_MAX: Final = 30.0
COMPUTING_S_MAX: Final = 600.0
"""Far longer than the longest regular iteration, which loads a snapshot of millions of jobs."""
BUSY_CPU_S: Final = 0.01
"""A process that uses this much CPU time in a round is computing."""
PROBE_AFTER_ROUNDS: Final = 5
ENTRY_ROUNDS: Final = 10
"""A log entry that does not end is logged each time after so many rounds."""


class Watchdog:
    """Watches the replica's event loop, which runs in the thread that creates the watchdog.

    _rounds: for how many rounds the present iteration has run.
    _patience: the part of the allowed time that the iteration has left, from 1 down.

    Args:
        iteration: returns a value that changes with each iteration of the event loop.
        data_dir: the data directory; empty if the node has none.
    """

    def __init__(self, iteration: Callable[[], object], data_dir: str) -> None:
        self._iteration, self._data_dir = iteration, data_dir
        self._thread = get_ident()
        self._entry = EntryWatch()
        self._seen: object = None
        self._rounds, self._patience, self._cpu_s = 0, 1.0, 0.0

    def start(self) -> None:
        """Begin to watch, until the process ends."""
        Thread(target=self._watch, name="watchdog", daemon=True).start()

    def _watch(self) -> None:
        while True:
            self.check(time.process_time())
            time.sleep(ROUND_S)

    def check(self, cpu_s: float) -> None:
        """Do one round. cpu_s: the CPU time that the process has used so far."""
        is_computing, self._cpu_s = cpu_s - self._cpu_s >= BUSY_CPU_S, cpu_s
        if (iteration := self._iteration()) != self._seen:
            self._seen, self._rounds, self._patience = iteration, 0, 1.0
            self._entry.look(None)
        elif self._patience > 0:
            self._rounds += 1
            self._look_at_entry()
            self._patience -= ROUND_S / (COMPUTING_S_MAX if is_computing else WAITING_S_MAX)
            if self._data_dir and self._rounds >= PROBE_AFTER_ROUNDS:
                self._wait_for_disk()
            if self._patience <= 0:
                log.error("replica_hung", seconds=round(self._rounds * ROUND_S))
        vitals.of_node.vouch_for_replica(WAITING_S_MAX if self._patience > 0 else -inf)

    def _look_at_entry(self) -> None:
        entry = self._entry
        entry.look(current_frames().get(self._thread))
        if entry.index and entry.rounds % ENTRY_ROUNDS == 0:
            remedy = (
                f"if log entry {entry.index} does not end on any member, restore with --until {entry.index - 1}: "
                "see docs/production/disaster-recovery.md#after-a-bug"
            )
            log.error("entry_hangs", index=entry.index, why=entry.why(), remedy=remedy)

    def _wait_for_disk(self) -> None:
        """Write to the disk, which lasts as long as the disk stalls. A slow write renews the iteration's time."""
        vitals.of_node.vouch_for_replica(inf)
        begun_s = time.monotonic()
        with suppress(OSError), tempfile.TemporaryFile(dir=self._data_dir, buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())
        if time.monotonic() - begun_s > ROUND_S:
            self._patience = 1.0
