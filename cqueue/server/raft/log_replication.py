"""Log replication on leader and follower: AppendEntries, InstallSnapshot, and their acknowledgements.

A follower that needs entries which the leader's log no longer holds gets a snapshot. PySyncObj's snapshot messages are
never sent: they advance the commit index over a log that does not match, delete acknowledged entries, and acknowledge
snapshots that failed to load. Here a snapshot is sent in pieces, each of them acknowledged. A follower accepts only a
snapshot that is ahead of its commit index, and changes its log and state only when the snapshot is complete, verified,
stored and loaded (Raft 5).
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from cqueue import logs
from cqueue.server.core.snapshots import Piece
from cqueue.server.raft import messages
from cqueue.server.raft.compaction import LogCompaction
from cqueue.server.raft.configuration import decode_members
from cqueue.server.raft.forced_bootstrap import Histories
from cqueue.server.raft.outages import Outages
from cqueue.server.raft.pysyncobj_base import Peer
from cqueue.server.raft.raft_log import Entry
from cqueue.server.raft.snapshots import Image, UnreadableImage

log = logs.of(__name__)

APPEND_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of the entries in one AppendEntries message; a larger entry is sent alone."""
WINDOW_BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum size of the entries that are sent to one follower and not yet acknowledged."""
PIECE_BYTES: Final = 512 * 1024
"""Size of one piece of a snapshot."""
PIECE_AGAIN_S: Final = 0.5
"""The shortest time after which a piece is sent again, if the follower has not stored it."""
ANNOUNCE_AFTER_S: Final = 0.002
"""How long the news of a commit waits for the next AppendEntries, if no client of the follower waits for the log."""


@dataclass(slots=True)
class _Outgoing:
    """A snapshot being sent to a follower.

    offset: bytes the follower has acknowledged. sent_s: when the piece at that offset was sent; -inf if it is due.
    """

    image: Image
    offset: int = 0
    sent_s: float = float("-inf")

    def is_lost(self, answer: messages.SnapshotReceived, now_s: float) -> bool:
        """Whether an answer with the old offset shows that the last piece is no longer under way.

        Messages arrive in order, so the answer to a later heartbeat does.
        """
        return answer["sent_s"] > self.sent_s and now_s - self.sent_s >= PIECE_AGAIN_S


@dataclass(slots=True)
class _Incoming:
    """A snapshot being received. offset: how many of its bytes are stored."""

    image: Image
    offset: int = 0


class LogReplication(Histories):
    """Replicates the log, and sends and receives snapshots.

    is_state_in_doubt: whether another member has another state. The leader then sends no snapshot: if its own state is
        the wrong one, the copy would make a majority against the correct member.
    is_awaited: returns whether a client of this node waits for entries to be applied.
    _learners: nodes that receive the log and do not count toward a majority.
    _answered_s: {follower: when it last answered}. Unlike a sign of life, an answer waits for the link and the disk.
    _rewinds: {follower: how often this leader has changed the place from which it sends}. Messages carry the number.
    _leader_rewinds: that number in the last message of this node's leader.
    _catching_up: the followers that were sent a snapshot, and have not been sent all committed entries since.
    _window_from: {follower: index after which sent entries count as unacknowledged}.
    _sent_commit: {follower: the commit index it was last sent}.
    _sent_synced: {follower: the index up to which it was told that this leader's log is on disk}.
    _idle: the followers that reported in their last acknowledgement that none of their clients waits for the log.
    _announce_at_s: when the idle followers are sent the commit index that they lack, on the monotonic clock.
    _recovering: {follower: the id of its data (incarnation), or 0 if it was not recovering when it last answered}.
    _acknowledged: (term, index) up to which this node has acknowledged that term's log since it started.
    _quorum: (term, index) up to which this follower's log is known to be on its leader's disk.
    _is_synced_by_leader: whether the entries of the last AppendEntries were on the leader's disk when it sent them.
    _proposer: the follower that proposed an entry last. It is sent entries first, because its clients wait for them.
    """

    _on_install: Callable[[Piece], None]
    is_awaited: Callable[[], bool]
    compaction: LogCompaction
    outages: Outages
    _learners: set[Peer]
    is_state_in_doubt = False
    _unsent_entries = False
    _unsent_commit = False
    _answered_s: dict[Peer, float]
    _rewinds: Counter[Peer]
    _leader_rewinds = 0
    _catching_up: set[Peer]
    _window_from: dict[Peer, int]
    _sent_commit: dict[Peer, int]
    _sent_synced: dict[Peer, int]
    _idle: set[Peer]
    _announce_at_s = inf
    _recovering: dict[Peer, int]
    _acknowledged = (0, 0)
    _quorum = (0, 0)
    _proposer: Peer | None = None
    _is_synced_by_leader = True
    _outgoing: dict[Peer, _Outgoing]
    _incoming: _Incoming | None = None

    def _begin_replication(self) -> None:
        """Initialise the attributes of this class at start."""
        self._window_from, self._sent_commit, self._sent_synced, self._outgoing = {}, {}, {}, {}
        self._idle, self._catching_up = set(), set()
        self._answered_s, self._rewinds = {}, Counter()

    def _become_leader(self) -> None:
        self._answered_s = dict.fromkeys(self._peers, self._clock.monotonic_s())
        self._window_from.clear()
        self._sent_commit.clear()
        self._sent_synced.clear()
        self._idle.clear()
        self._recovering.clear()
        self._outgoing.clear()
        self._stop_receiving()  # the pieces of an old snapshot may have jobs that are erased later
        super()._become_leader()

    # -- leader: sending -----------------------------------------------------------------------

    def _send_append_entries(self) -> None:
        """Send each follower the entries it lacks, within its window; at least a heartbeat.

        PySyncObj sends all entries regardless of how many are unacknowledged, splits entries larger than a message
        incorrectly, and floods a follower with messages while a snapshot is made.
        """
        self._heartbeat_at_s = self._clock.monotonic_s() + self._timing.heartbeat_s
        self._announce_at_s = inf
        for peer in sorted(self._peers | self._learners, key=lambda each: each != self._proposer):
            if peer not in self._connected:
                self._outgoing.pop(peer, None)
            elif self._next_index[peer] <= self._journal[0].index:
                self._send_piece(peer)
            else:
                self._send_entries(peer)

    def _send_entries(self, peer: Peer) -> None:
        following = self._next_index
        while True:
            previous = self._journal.entry_at(following[peer] - 1)
            if previous is None:  # the peer claims more entries than this log has; its answer will correct that
                following[peer] = self.last_index + 1
                previous = self._journal[-1]
            acknowledged = self._window_from.setdefault(peer, previous.index)
            on_its_way = self._journal.bytes_between(acknowledged, previous.index)
            entries = self._journal.slice(following[peer], APPEND_BYTES_MAX) if on_its_way < WINDOW_BYTES_MAX else []
            unsynced = {"unsynced": True} if previous.index + len(entries) > self._journal.stored_index else {}
            self._send(
                peer,
                "append_entries",
                commit_index=self.commit_index,
                prevLogIdx=previous.index,
                prevLogTerm=previous.term,
                entries=entries,
                log_ms=self._leader_clock.now_ms(),
                served_ms=self.outages.served_ms,
                rewinds=self._rewinds[peer],
                **unsynced,
            )
            self._sent_commit[peer] = self.commit_index
            if not unsynced:
                self._sent_synced[peer] = previous.index + len(entries)
            following[peer] += len(entries)
            if not entries or following[peer] > self.last_index:
                return

    def _send_synced(self) -> None:
        """Tell the followers with waiting clients, which count for themselves, how much this leader now has on disk."""
        index = self._journal.stored_index
        for peer in self._peers - self._idle:
            if index > self._sent_commit.get(peer, 0) and self._two_suffice(peer, index):
                self._send(peer, "synced", index=index)
                self._sent_synced[peer] = index
                self._note_counted(peer)
        self._unsent_commit = True

    def _note_counted(self, peer: Peer) -> None:
        """Note that a follower commits by itself what both it and this leader have on disk, and need not be told."""
        index = min(self._match_index[peer], self._sent_synced.get(peer, 0))
        if index > self._sent_commit.get(peer, 0) and self._two_suffice(peer, index):
            self._sent_commit[peer] = index

    def _send_committed(self) -> None:
        """Announce the commit index to the followers as soon as it advances; they do not answer.

        Otherwise followers would learn it with the next heartbeat, and their clients would wait for that. An empty
        AppendEntries would do as well, but each would be acknowledged, which costs the leader an iteration.

        Each announcement costs the follower an iteration too. So an idle follower gets one only if no AppendEntries has
        brought it the commit index within `ANNOUNCE_AFTER_S`.
        """
        now_s = self._clock.monotonic_s()
        is_due = now_s >= self._announce_at_s
        if is_due:
            self._announce_at_s = inf
        for peer in self._connected & (self._peers | self._learners):
            # A follower's clients need not wait for its disk. Without disks, its acknowledgement is about to arrive.
            index = self.commit_index if self._journal.has_files else min(self.commit_index, self._match_index[peer])
            if index <= self._sent_commit.get(peer, 0):
                continue
            if peer in self._idle and not is_due:
                self._announce_at_s = min(self._announce_at_s, now_s + ANNOUNCE_AFTER_S)
            else:
                self._sent_commit[peer] = index
                self._send(peer, "committed", index=index)

    # -- leader: acknowledgements --------------------------------------------------------------

    def _is_answer(self, node: Peer, message: messages.FromFollower) -> bool:
        """Whether a message answers this leader in its current term; if so, note that the node is alive (Raft 3.5).

        PySyncObj's acknowledgements carry no term, so one for another term's log would count.
        """
        if not self.is_leader or message["term"] != self.term:
            return False
        if node not in self._peers and node not in self._learners:
            return False
        if self._keeps_leader(message):
            self._alive_s[node] = self._answered_s[node] = self._clock.monotonic_s()
        return True

    def _keeps_leader(self, message: messages.FromFollower) -> bool:
        """Whether a follower's answer counts toward the majority that a leader must hear from to stay leader.

        Answers of nodes that are recovering lost data do not count: if there are too many such nodes, nothing is
        committed any more, and none recovers. In a cluster of two they count, as the follower needs only the leader's
        log.
        """
        return message["counts"] or len(self._peers) == 1

    def _majority_answered_s(self, now_s: float) -> float:
        """Until when a majority has answered this leader, on the monotonic clock."""
        written_s = now_s - self._journal.writer.busy_s  # the leader's disk answers like a follower
        answered_s = sorted([written_s, *(self._answered_s.get(peer, now_s) for peer in self._peers)])
        return answered_s[len(self._peers) // 2]

    def has_acknowledged(self, node_id: str, index: int) -> bool:
        """On the leader: whether another member has acknowledged the log up to `index`."""
        return self._match_index[Peer(node_id)] >= index

    def has_successor(self, node_id: str | None) -> bool:
        """On the leader: whether the member `node_id` has the whole log. With None, any other member will do."""
        return any(self._match_index[peer] == self.last_index for peer in self._peers if node_id in {None, peer.id})

    def _on_next_node_idx(self, node: Peer, message: messages.Acknowledgement) -> bool:
        """Count a follower's acknowledgement of AppendEntries.

        In PySyncObj, an acknowledgement of an earlier message resets the next index, and everything sent since is sent
        again.
        """
        if self._is_answer(node, message):
            next_index = message["next_node_idx"]
            self._recovering[node] = message["life"]
            if message["idle"]:
                self._idle.add(node)
            else:
                self._idle.discard(node)
            counts = message["counts"] and not self._has_earlier_memory(node)
            match, following = self._match_index, self._next_index
            moved = message["reset"] and not self._is_rewound(node, message)
            if moved:
                self._rewinds[node] += 1
                following[node] = next_index
                self._window_from[node] = next_index - 1
            if message["success"]:
                moved = moved or next_index > self._window_from.get(node, 0) + 1
                if counts:
                    match[node] = max(match[node], next_index - 1)
                following[node] = max(following[node], next_index)
                self._window_from[node] = max(self._window_from.get(node, 0), next_index - 1)
                if node in self._outgoing and following[node] > self._journal[0].index:
                    del self._outgoing[node]
                    self._rewinds[node] += 1  # The follower refuses the heartbeats of the finished transfer.
                if counts:
                    self._note_counted(node)
                self._unsent_commit = True
            if moved and following[node] <= self.last_index:
                self._unsent_entries = True
        return False

    def _is_rewound(self, node: Peer, refusal: messages.Acknowledgement) -> bool:
        """Whether a follower refuses a message from before this leader went back, so that the remedy is under way.

        The follower refuses every message that was sent behind a gap. Each refusal would repeat a whole window.
        """
        return refusal["rewinds"] < self._rewinds[node]

    def _commit_replicated(self) -> None:
        """Commit the entries of this term that a majority has on disk, with or without this leader (3.6.2, 10.2.1)."""
        index = self._journal.stored_index
        if self._peers:
            stored = sorted([index, *[self._match_index[peer] for peer in self._peers]])
            index = stored[len(self._peers) // 2]
        held = self._journal.entry_at(index)
        if held is not None and held.term == self.term:
            self._commit(index)
            self._leader_commit_index = self.commit_index

    # -- follower: entries ---------------------------------------------------------------------

    def _note_leader(self, node: Peer, message: messages.FromLeader) -> None:
        super()._note_leader(node, message)
        self._leader_rewinds = message["rewinds"]

    def _on_append_entries(self, node: Peer, message: messages.AppendEntries) -> bool:
        if self._is_outdated(node, message) or self._refuses_history(node, message):
            return False
        self._note_leader(node, message)
        self._is_synced_by_leader = "unsynced" not in message
        if self._journal.lacks_too_much(self.last_index):
            message["entries"] = []  # the leader sends them again when this node reports the gap
        if self._incoming is not None and message["entries"] and message["prevLogIdx"] <= self.last_index:
            self._stop_receiving()  # a new leader has the entries that this node lacks
        return not self._skip_known_entries(node, message)

    def _skip_known_entries(self, node: Peer, message: messages.AppendEntries) -> bool:
        """Remove the entries that this node has from an AppendEntries; return True if the message was answered here.

        PySyncObj deletes everything after `prevLogIdx` and appends the entries anew, so that a late message deletes
        acknowledged entries. Entries may be deleted only where terms conflict (Raft 3.5, figure 3.1 step 3).
        """
        entries = list(map(Entry._make, message["entries"]))
        held = self._journal.entry_at(message["prevLogIdx"])
        if held is None:
            # prevLogIdx may lie before the first entry held: all entries there are committed and therefore the same.
            known = max(0, min(self._journal[0].index - message["prevLogIdx"], len(entries)))
            held = self._journal.entry_at(message["prevLogIdx"] + known) if known else None
            if held is None:
                # The log of a forced cluster may end before the first entry held here, so that none can be compared.
                base = self._journal[0].index
                is_before = message["prevLogIdx"] < base
                # Terms never fall within a log, so a higher term at a lower index also belongs to another history.
                differs = self._is_between_histories or message["prevLogTerm"] > self._journal[0].term
                return is_before and differs and self._is_committed_conflict(node, message, base)
            if held.term != entries[known - 1].term:
                return self._is_committed_conflict(node, message, held.index)
        elif held.term != message["prevLogTerm"]:
            return self._is_committed_conflict(node, message, held.index)
        else:
            known = 0
        while known < len(entries):
            mine = self._journal.entry_at(entries[known].index)
            if mine is None or mine.term != entries[known].term:
                if mine is not None and self._is_committed_conflict(node, message, mine.index):
                    return True
                break
            held = mine
            known += 1
        _, index, term = held
        message.update({"prevLogIdx": index, "prevLogTerm": term, "entries": entries[known:]})
        if known < len(entries) or self.last_index == index:
            return False
        # This log has more entries than the message covers: acknowledge only those it covers.
        self._accept_leader(node, message)
        self._commit(min(message["commit_index"], index))
        self._answer_append_entries(node, nextNodeIdx=index + 1, success=True)
        return True

    def _on_committed(self, node: Peer, message: messages.UpToIndex) -> bool:
        """Take over the commit index that the leader announced.

        What this node acknowledged in a term cannot change within that term, so the log needs no check (Raft 3.5). The
        index is limited to what was acknowledged since this node started, since the leader may count what the node
        acknowledged before it lost its memory.
        """
        if message["term"] == self.term and node == self._leader:
            self._leader_commit_index = message["index"]
            term, index = self._acknowledged
            if term == message["term"]:
                self._commit(min(message["index"], index))
        return False

    def _commit(self, index: int) -> None:
        """Advance the commit index to `index`; never move it back."""
        if index > self.commit_index:
            self.commit_index = index
            self._journal.setRaftCommitIndex(index)

    def _on_synced(self, node: Peer, message: messages.UpToIndex) -> bool:
        """On a follower: the leader has synced entries that it sent earlier, so count its copy toward a majority."""
        term, index = self._acknowledged
        if node == self._leader and message["term"] == term == self.term:
            self._count_both(min(index, message["index"]))
        return False

    def _count_both(self, index: int) -> None:
        """On a follower: note that the leader has on disk what this node's log has up to `index`."""
        if self._recovery is None:
            self._quorum = max(self._quorum, (self.term, index))

    def _two_suffice(self, peer: Peer, index: int) -> bool:
        """Whether this node and `peer`, one of which leads, are enough to commit the entry at `index`.

        Only copies of entries of this term count (Raft 3.6.2), by the newest configuration (4.1).
        """
        configuration, held = self._journal.configuration, self._journal.entry_at(index)
        is_of_term = held is not None and held.term == self.term
        both = {str(self._me.id), str(peer.id)}
        return is_of_term and configuration is not None and configuration.is_majority(both)

    def _commit_quorum(self) -> None:
        """On a follower, after the flush: commit and apply the entries for which it and the leader are a majority.

        The leader would announce the commit only after a round trip. The follower's acknowledgement is sent before this
        call, because the leader's clients wait for it.
        """
        term, index = self._quorum
        if index <= self.commit_index or term != self.term or self._leader is None:
            return
        index = min(index, self._journal.stored_index)
        if index > self.commit_index and self._two_suffice(self._leader, index):
            self._commit(index)
            self._apply_committed()

    def _answer_append_entries(
        self,
        node: Peer,
        reset: bool = False,  # noqa: FBT001, FBT002 - PySyncObj's signature
        nextNodeIdx: int | None = None,  # noqa: N803
        success: bool = False,  # noqa: FBT001, FBT002
    ) -> None:
        """Answer an AppendEntries with success or failure, the next index that this node needs, and its term.

        PySyncObj's answer has no term (see `_is_answer`). It also steps back one index per heartbeat through a log that
        diverged, although the committed prefix is known to match (Raft 5.3), and it lets a node that lost its memory
        count toward a majority before it has been brought up to date.
        """
        next_index = self.last_index + 1 if nextNodeIdx is None else nextNodeIdx
        if reset and not success:
            next_index = min(next_index, self.commit_index + 1)
        if success:
            term, index = self._acknowledged
            known = index if term == self.term else 0
            self._acknowledged = self.term, max(known, next_index - 1)
            if self._is_synced_by_leader:
                self._count_both(next_index - 1)
        self._send(
            node,
            "next_node_idx",
            next_node_idx=next_index,
            reset=reset,
            success=success,
            counts=self._recovery is None,
            life=0 if self._recovery is None else self._incarnation,
            idle=not self.is_awaited(),
            **({"rewinds": self._leader_rewinds} if reset else {}),
        )

    # -- leader: snapshots ---------------------------------------------------------------------

    def _send_piece(self, peer: Peer) -> None:
        """Send the next piece of a snapshot, or an empty message as a heartbeat if none is due."""
        image = self._snapshots.latest
        if image is None or image.index < self._journal[0].index or self.is_state_in_doubt:
            self.compaction.is_wanted = not self.is_state_in_doubt
            self._send_snapshot_message(peer, Image(0, 0, 0), 0, b"")
            return
        if self._snapshots.is_damaged:  # The compaction replaces it.
            self._outgoing.pop(peer, None)
            self._send_snapshot_message(peer, Image(0, 0, 0), 0, b"")
            return
        outgoing = self._outgoing.get(peer)
        if outgoing is None or outgoing.image != image:
            outgoing = self._outgoing[peer] = _Outgoing(image)
        self._catching_up.add(peer)
        is_due = outgoing.sent_s == -inf
        data = self._snapshots.read(outgoing.offset, PIECE_BYTES) if is_due else b""
        self._send_snapshot_message(peer, image, outgoing.offset, data)
        if is_due:
            outgoing.sent_s = self._clock.monotonic_s()

    def _send_snapshot_message(self, peer: Peer, image: Image, offset: int, data: bytes) -> None:
        self._send(
            peer,
            "install_snapshot",
            commit_index=self.commit_index,
            index=image.index,
            log_term=image.term,
            bytes=image.bytes,
            offset=offset,
            data=data,
            sent_s=self._clock.monotonic_s(),
            rewinds=self._rewinds[peer],
        )

    def _is_snapshot_in_use(self) -> bool:
        """Whether a follower still needs the newest snapshot, or the entries after it."""
        if self._catching_up:
            receivers = self._catching_up & self._connected if self.is_leader else set()
            self._catching_up = {peer for peer in receivers if self._next_index[peer] <= self.commit_index}
        return bool(self._catching_up)

    def _on_snapshot_received(self, node: Peer, message: messages.SnapshotReceived) -> bool:
        outgoing = self._outgoing.get(node)
        if not self._is_answer(node, message) or outgoing is None or outgoing.image.index != message["index"]:
            return False
        if message["offset"] != outgoing.offset or outgoing.is_lost(message, self._clock.monotonic_s()):
            outgoing.offset, outgoing.sent_s = message["offset"], float("-inf")
            self._unsent_entries = True
        return False

    # -- follower: snapshots -------------------------------------------------------------------

    def _on_install_snapshot(self, node: Peer, message: messages.InstallSnapshot) -> bool:
        if self._is_outdated(node, message) or self._refuses_history(node, message):
            return False
        self._note_leader(node, message)
        self._accept_leader(node, message)
        index, term, size = message["index"], message["log_term"], message["bytes"]
        if self._is_behind(index) and not self._needs_replacement:
            # An old snapshot must not replace newer state, or delete acknowledged entries.
            self._stop_receiving()
            self._answer_append_entries(node, reset=True, nextNodeIdx=self.commit_index + 1)
            return False
        incoming = self._incoming
        if incoming is None or incoming.image != Image(index, term, size):
            self._stop_receiving()
            incoming = self._incoming = _Incoming(Image(index, term, size))
        if message["offset"] == incoming.offset and message["data"]:
            self._snapshots.receive(message["data"])
            incoming.offset += len(message["data"])
        if size and incoming.offset == size:
            self._install(node)
            self._stop_receiving()
        else:
            counts = self._recovery is None
            sent_s = message["sent_s"]
            self._send(node, "snapshot_received", index=index, offset=incoming.offset, counts=counts, sent_s=sent_s)
        return False

    def _stop_receiving(self) -> None:
        self._incoming = None
        self._snapshots.drop_received()

    def _is_behind(self, index: int) -> bool:
        """Whether everything in a snapshot up to `index` is already committed here."""
        return 0 < index <= self.commit_index

    def _install(self, node: Peer) -> None:
        try:
            image = self._snapshots.received()
        except UnreadableImage as error:
            # PySyncObj acknowledges a snapshot even if it cannot be loaded.
            log.error("snapshot_refused", error=str(error))  # noqa: TRY400 - it has no trace to show
            return
        index, term, configuration = image.index, image.term, decode_members(image.members)
        self._journal.commit()  # the origin has to be on disk before data of that origin
        is_replaced = self._is_between_histories or self._needs_replacement
        if is_replaced and not self._discard_history(node, index, term, configuration):
            return
        self._snapshots.install(image)
        self.applied_index = index
        self._on_install(self._snapshots.state())
        self._journal.start_over(index, term, configuration)
        self.commit_index = index
        self._journal.setRaftCommitIndex(index)
        log.info("snapshot_installed", index=index, bytes=image.bytes)
        self._answer_append_entries(node, nextNodeIdx=index + 1, success=True)
