"""Tells a slow peer from a dead one: a peer that makes progress is alive, although its answers are late.

Heartbeats and answers wait behind a long message, and an acknowledgement also waits for the disk. So there are two
other signs of life: a part of a message that arrives, and the message `alive`, which promises nothing. These signs only
postpone a follower's election and keep a leader from stepping down. No vote, acknowledgement or commit rests on them,
and they do not end an outage. A part of a slow message counts for longer, because a full link drops packets.
"""

from math import inf

from cqueue.server.raft import messages
from cqueue.server.raft.log_replication import LogReplication
from cqueue.server.raft.pysyncobj_base import Peer


class SignsOfLife(LogReplication):
    """Sends and receives signs of life. _shown_s: when this node last sent `alive`."""

    _shown_s = -inf

    def _on_part(self, node: Peer) -> None:
        """Take a part of a long message as a sign of life."""
        self._note_progress(node)
        if node == self._leader and not self._is_transferring:
            self._show_life(node)

    def _note_progress(self, node: Peer) -> None:
        if self.is_leader:
            self._note_alive(node, counts=not self._recovering.get(node))
        elif node == self._leader and not self._is_transferring:
            self._last_contact_s = self._clock.monotonic_s()
            self._election_at_s = self._last_contact_s + self._election_timeout_s()

    def _bear_with_full_links(self) -> None:
        """Count the peers as alive whose slow message has only paused."""
        for peer in self.full_links():
            self._note_progress(Peer(peer))

    def full_links(self) -> list[str]:
        """The ids of the peers on whose links a slow message is under way, or was a moment ago."""
        return self._transport.slow_links.full(self._clock.monotonic_s())

    def connected_voters(self) -> list[str]:
        """On the leader: the ids of the other members that are connected and may vote, the longest log first."""
        voters = [peer for peer in self._peers & self._connected if not self._recovering.get(peer)]
        return [peer.id for peer in sorted(voters, key=lambda peer: (-self._match_index[peer], peer.id))]

    def is_behind_links(self) -> bool:
        """On the leader: whether each commit needs a full link, while the other members are a majority alone."""
        full = self.full_links()
        if not full:
            return False
        voters = self.connected_voters()
        free = [member for member in voters if member not in full]
        return self._is_majority(len(voters)) and not self._is_majority(len(free) + 1)

    def _note_leader(self, node: Peer, message: messages.FromLeader) -> None:
        super()._note_leader(node, message)
        if self._journal.is_writing and self._journal.writer.busy_s > self._timing.heartbeat_s:
            self._show_life(node)

    def _show_life(self, leader: Peer) -> None:
        """Tell the leader that this node's answer will come. A node whose disk has stalled cannot say so."""
        now_s = self._clock.monotonic_s()
        if now_s - self._shown_s >= self._timing.heartbeat_s / 2 and not self.is_behind_disk:
            self._shown_s = now_s
            is_full = self._transport.slow_links.is_slow_from(leader.id)
            self._send(leader, "alive", counts=self._recovery is None, is_full=is_full)

    def _on_alive(self, node: Peer, message: messages.Alive) -> bool:
        if self.is_leader and message["term"] == self.term:
            self._note_alive(node, counts=message["counts"])
            if message["is_full"]:
                self._transport.slow_links.note_full(node.id, self._clock.monotonic_s())
        return False

    def _note_alive(self, node: Peer, *, counts: bool) -> None:
        if node in self._peers and self._keeps_leader({"term": self.term, "counts": counts}):
            self._alive_s[node] = self._clock.monotonic_s()
