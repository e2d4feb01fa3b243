"""Serves the committed log to the archiver, keeps the entries that it has not read, and notices if it falls behind.

The member that the archiver reads from tells the other members how far the archiver has got, and all members repeat
that once a second. That progress is only in memory. The state records that there is an archiver,
so that the members also miss it after a restart or a restore.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec import Struct

from cqueue.server.core.state.state import State
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.operations import NoteArchiver
from cqueue.server.core.types.results import Finding
from cqueue.server.node import ipc
from cqueue.server.raft import messages
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.raft_log import Entry
from cqueue.server.replica.requests import Request

SEND_S: Final = 1.0
PAGE_BYTES_MAX: Final = 2 * 1024 * 1024
LATE_MS: Final = 60_000
"""An archiver has stopped if it has read nothing for this long, and is behind if it lacks entries of this age."""
RETURN_MS: Final = 5_000
"""How long an archiver may take for its first read after all members have restarted."""


class LogPage(Struct):
    """A part of the committed log.

    origin: changes with a restore or a forced bootstrap. applied_index: the end of the node's applied log.
    time_ms: the log's present time, which is not before the time of any applied entry.
    entries: the requested entry, by which the reader recognises its log, and later ones; empty if the node lacks it.
    replay_s: about how long the later entries took to apply.
    is_paused: whether a restore has paused everything. Only an archiver of version 2.0 reads it.
    """

    origin: str
    applied_index: int
    time_ms: int
    entries: list[Entry]
    replay_s: float
    is_paused: bool = False


class Progress(NamedTuple):
    """How far the archiver has got. At `read_ms`, it had the entries up to `index`, which are all up to `saved_ms`.

    goal_index, goal_ms: the end of the log at an earlier read. When the archiver has that entry, `saved_ms` moves on.
    """

    read_ms: int
    index: int  # type: ignore[assignment] # hides a method of tuples
    saved_ms: int
    goal_index: int
    goal_ms: int


class LogReaders:
    """Answers requests for the log.

    _measured: the applied index and the consensus' `applying_s` at the last read.
    _entry_s: the average time to apply an entry between the last two reads.
    _missed_ms: since when this node has been ready without news of the archiver that the state expects; else 0.
    """

    def __init__(self, consensus: Consensus, state: Callable[[], State]) -> None:
        self._consensus, self._state = consensus, state
        self._missed_ms = 0
        self._progress: Progress | None = None
        self._send_at_s = self._entry_s = 0.0
        self._measured = consensus.applied_index, 0.0
        consensus.on_message("archiver_progress", self._on_progress)

    def read(self, request: Request, time_ms: int) -> None:
        """Answer a request at once. `time_ms` is the time of the last applied entry."""
        consensus, wanted = self._consensus, request.body
        applied = consensus.applied_index
        if not consensus.keeps_up:
            failure = ipc.Failure("not_ready", "this node has no leader, or has not caught up with its leader", 1)
            request.answer(ipc.UNAVAILABLE, applied, ipc.encode(failure))
            return
        entries = consensus.applied_from(wanted.after, PAGE_BYTES_MAX)
        index, applying_s = self._measured
        if applied > index:
            self._entry_s = (consensus.applying_s - applying_s) / (applied - index)
            self._measured = applied, consensus.applying_s
        if wanted.keeps:
            self._note(wanted.after if entries else None)
        time_ms = max(time_ms, consensus.now_ms())
        replay_s = self._entry_s * max(len(entries) - 1, 0)
        page = LogPage(
            origin=consensus.log_name,
            applied_index=applied,
            time_ms=time_ms,
            entries=entries,
            replay_s=replay_s,
            is_paused=self._state().paused_ms > 0,
        )
        request.answer(ipc.RESULT, applied, ipc.encode(page))

    def _note(self, index: int | None) -> None:
        """Record that the archiver has the log up to `index`. With None, it has to begin with a snapshot."""
        now_ms, applied = self._consensus.now_ms(), self._consensus.applied_index
        known = self._progress or Progress(now_ms, applied, now_ms, applied, now_ms)
        if index is not None and index >= min(known.goal_index, applied):
            known = known._replace(saved_ms=known.goal_ms, goal_index=applied, goal_ms=now_ms)
        self._progress = known._replace(read_ms=now_ms, index=applied if index is None else index)

    def _on_progress(self, _node_id: str, message: messages.ArchiverProgress) -> None:
        theirs = Progress(*message["progress"][: len(Progress._fields)])
        is_newer = self._progress is None or theirs.read_ms > self._progress.read_ms
        if is_newer and not self._is_retired(theirs):
            self._progress = theirs

    def _is_retired(self, progress: Progress) -> bool:
        state = self._state()
        return not state.has_archiver and progress.read_ms <= state.archiver_ms

    def advance(self, now_s: float, *, is_disk_low: bool) -> None:
        """Tell the compaction which entries to keep, and the other members how far the archiver has got."""
        consensus = self._consensus
        if self._progress is not None and self._is_retired(self._progress):
            self._progress = None
        if self._progress is not None or not self._state().has_archiver:
            self._missed_ms = 0
        elif not self._missed_ms and consensus.keeps_up:
            self._missed_ms = consensus.now_ms()
        consensus.compaction.archived_index = None if self._progress is None or is_disk_low else self._progress.index
        if self._progress is not None and now_s >= self._send_at_s:
            self._send_at_s = now_s + SEND_S
            for member, _ in consensus.peer_states:
                consensus.send_message(member, "archiver_progress", progress=list(self._progress))
            if consensus.is_leader and consensus.is_current and not self._state().has_archiver:
                consensus.propose(log_entry.encode(0, 0, 0, [ipc.encode(NoteArchiver(is_expected=True))]))

    def findings(self) -> list[Finding]:
        """The problem of the archiver, if it has one."""
        progress, late_ms = self._progress, self._consensus.now_ms() - LATE_MS
        if progress is None:
            is_missed = self._state().has_archiver and 0 < self._missed_ms < self._consensus.now_ms() - RETURN_MS
            return [Finding("archiver_stopped", "", self._missed_ms)] if is_missed else []
        if progress.saved_ms >= late_ms or self._is_retired(progress):
            return []
        return [Finding("archiver_stopped" if progress.read_ms < late_ms else "archiver_behind", "", progress.saved_ms)]
