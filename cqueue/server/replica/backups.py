"""Backups: writes the present state to a file, and creates a data directory from such a file.

A backup has the format of a snapshot, see raft/snapshots.py. The requesting process provides the path of a
file, and a forked child writes to it. If the requesting process dies, no file of the replica's is left behind.
"""

import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from cqueue import logs
from cqueue.errors import Unusable
from cqueue.forking import Failed, Start, Work
from cqueue.server.core.snapshots import Piece, skip_given_numbers
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.node import ipc
from cqueue.server.node.ipc import Failure
from cqueue.server.raft import data_directory, snapshots
from cqueue.server.raft.clock import Clock, SystemClock
from cqueue.server.raft.data_directory import (
    EXIT_DATA,
    GITIGNORE,
    LOCK_NAME,
    PREPARED,
    PREPARED_PART,
    SNAPSHOT,
    DirectoryLock,
)
from cqueue.server.raft.file_log_store import ANY_NODE, FileStore
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.raft_log import Entry, Journal, NotWritten
from cqueue.server.raft.snapshots import PacedWriter
from cqueue.server.replica.bugs import EntryFailed, apply_all, describe_left_out
from cqueue.server.replica.host_checks import BALLAST_NAME
from cqueue.server.replica.requests import Request
from cqueue.system.files import sync_directory

log = logs.of(__name__)

_OF_ANY_NODE: Final = frozenset({GITIGNORE, LOCK_NAME, BALLAST_NAME, "lost+found"})
"""Names in a data directory that contain no queue data. ext4 creates the last one in each new file system."""


class Backups:
    """Writes the present state to a file, one backup at a time; see `LongRequest`.

    A request's body is the path of an existing file. The answer is empty, and is sent when the file is complete.
    open: the request whose backup is being written, or None.
    """

    def __init__(self, consensus: Consensus, clock: Clock, machine: Callable[[], StateMachine], start: Start) -> None:
        self._clock = clock
        self._machine = machine
        self._start = start
        self._consensus = consensus
        self.open: Request | None = None
        self._work: Work
        self._index = 0
        self._until_s = 0.0

    def take(self, request: Request, index: int, wait_ms: int) -> None:  # noqa: ARG002 - required by the interface
        """Start a child process that writes the backup, unless another backup is being written."""
        if self.open is not None:
            self._fail(request, "busy", "this node is already making a backup")
            return
        self._until_s = self._clock.monotonic_s() + wait_ms / 1000
        self._begin(request, None)

    def _begin(self, request: Request, failed_index: int | None) -> None:
        """Start the child process. failed_index: the entry that the previous child could not apply."""
        index, term = self._consensus.applied_index, self._consensus.applied_term
        # Without a leader, a node does not know which entries at the end of its log a majority has acknowledged.
        tail = self._consensus.unapplied() if self._consensus.leader_id is None else []
        if failed_index is not None:
            tail = [entry for entry in tail if entry.index < failed_index]
        if tail:
            _, index, term = tail[-1]
        write = partial(_write, request.body, index, term, self._machine(), tail, history=self._consensus.log_name)
        try:
            self._work = self._start(write)
        except Failed as error:
            self._fail(request, "backup_failed", str(error))
            return
        self.open, self._index = request, index

    def advance(self, index: int, now_s: float) -> None:  # noqa: ARG002 - required by the interface
        """Answer the open request if its backup is complete, has failed, or is out of time."""
        request = self.open
        if request is None:
            return
        try:
            found = self._work.found()
        except Failed as error:
            self.open = None
            log.error("backup_failed", index=self._index, why=str(error))  # noqa: TRY400 - it has no trace to show
            self._fail(request, "backup_failed", str(error))
            return
        if found and not request.done:
            self.open = None
            failed_index, why = msgspec.msgpack.decode(found)
            left_out = [entry for entry in self._consensus.unapplied() if entry.index >= failed_index]
            log.warning("backup_ends_early", why=f"{why}. {describe_left_out(left_out)}")
            self._begin(request, failed_index)
        elif found == b"":
            self.open = None
            log.info("backup_made", index=self._index)
            request.answer(ipc.RESULT, self._index, b"")
        elif request.done or self._until_s <= now_s:
            self._give_up(request, "the backup timed out")

    def stop(self, request: Request, index: int) -> None:  # noqa: ARG002 - required by the interface
        """Abort the request's backup, and answer that this node is shutting down."""
        if request is self.open:
            self._give_up(request, "this node is shutting down")

    def _give_up(self, request: Request, why: str) -> None:
        self.open = None
        self._work.end()
        self._fail(request, "backup_failed", why)

    def _fail(self, request: Request, code: str, why: str) -> None:
        request.answer(ipc.UNAVAILABLE, self._consensus.applied_index, ipc.encode(Failure(code, why)))


def _write(path: str, index: int, term: int, machine: StateMachine, tail: list[Entry], *, history: str) -> bytes:
    """Apply the log entries `tail` to `machine`, and write the state to `path` as a snapshot at `index` and `term`.

    This runs in a forked child, so the changes of `machine` do not reach the replica. If an entry cannot be applied,
    nothing is written, because the state may be half changed. The result then has that entry's index and the reason.
    """
    try:
        apply_all(machine, tail)
    except EntryFailed as error:
        return ipc.encode((error.index, error.detail))
    with Path(path).open("r+b") as file:
        snapshots.write(
            PacedWriter(file.fileno()), index, term, machine.snapshot_pieces(), snapshots.history_note(history)
        )
    return b""


def restore(index: int, term: int, state: Piece, directory: Path, *, force: bool) -> None:
    """Create a node's data directory from the contents of a backup, which the caller has verified.

    The first node that is started on the directory takes it over. Existing data stays until all of the new data has
    been written next to it.

    `directory` is created if it is missing. `force` sets an existing node's data aside, and leaves other files alone.
    If root restores, the new files belong to the owner of the directory.

    Raises:
        Unusable: the directory is in use, not writable, or not empty; nothing was changed.
    """
    owner = data_directory.owner_for(directory)
    held = DirectoryLock(directory)
    part = directory / PREPARED_PART
    try:
        data_directory.give_to(owner, [directory.resolve(), directory / LOCK_NAME])
        shutil.rmtree(part, ignore_errors=True)
        _check_empty(directory, force=force)
        part.mkdir(mode=0o700)
        write_directory(index, term, skip_given_numbers(state), part)
        data_directory.give_to(owner, [*part.rglob("*"), part])
        part.rename(directory / PREPARED)
        sync_directory(directory)
        data_directory.finish_replacement(directory)
        data_directory.give_to(owner, directory.glob(f"{data_directory.SET_ASIDE}-*"))
    except (OSError, NotWritten) as error:
        why = data_directory.cause_of(directory, error) if isinstance(error, OSError) else str(error)
        raise Unusable(f"--data-dir: {directory}: cannot be used: {why}", exit_code=EXIT_DATA) from error
    finally:
        shutil.rmtree(part, ignore_errors=True)
        held.close()


def write_directory(index: int, term: int, state: list[Piece], directory: Path) -> None:
    """Fill a new directory with a snapshot, and a log that starts after it."""
    # Leave out the members: a restored node belongs to the cluster in its settings.
    snapshots.write_backup(directory / SNAPSHOT, index, term, state)
    store = FileStore(directory, ANY_NODE, "always", SystemClock())
    try:
        journal = Journal(store)
        journal.setCurrentTerm(term, None)
        journal.start_over(index, term)
        journal.setRaftCommitIndex(index)
        journal.set_voter()
        journal.commit()
    finally:
        store.close()
    sync_directory(directory)


def _check_empty(directory: Path, *, force: bool) -> None:
    there = sorted(path.name for path in directory.iterdir() if path.name not in _OF_ANY_NODE)
    if there and not force:
        raise Unusable(
            f"--data-dir: {directory}: not empty: it holds {', '.join(there[:3])}{' …' if len(there) > 3 else ''}; "  # noqa: PLR2004
            "choose an empty directory, or add --force to set the existing node data aside",
            exit_code=EXIT_DATA,
        )
