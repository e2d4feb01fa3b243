"""Decides when a leader with slow links transfers its leadership. `member_changes` carries the transfer out.

A leader cannot tell whether only its own link is slow, because the other members send each other nothing large. So the
members try in turn. Each leader tells the other members who has been tried, and the last member keeps the leadership.
That member may have the slowest link, so a leader stays as long as its links keep up with the load.
"""

from math import inf
from typing import Final

from cqueue import logs
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.membership import Membership
from cqueue.server.raft.pysyncobj_base import Peer, Timing
from cqueue.server.raft.slow_links import SLOW_MESSAGE_S

log = logs.of(__name__)

SLOW_S: Final = 10.0
"""A leader transfers its leadership once no majority has had free links to it for this long."""
HEADROOM_S: Final = 3.0
"""Links count as free if, for so much of that time, no entry has waited long for its commit."""
TRANSFER_S_MAX: Final = 30.0
"""How long a leader refuses proposals while its successor still receives the rest of the log."""
RETRY_MEMBERS_S: Final = 3_600.0
"""After the links have been free for this long, every member may be tried again."""


class SlowLeaderTransfer:
    """Chooses the successor of a leader whose links are slow.

    successor: the member that is to take over now, or None. _until_s: when this leader stops waiting for that member.
    _tried: the members that have been tried as leader. _tried_s: when the last transfer was announced.
    _free_s, _slow_s: when this leader's links were last free, and last slow.
    _timed_commit: the index of the entry whose commit is being timed, and since when.
    _headroom_s: for how long commits have been prompt, or the log has been idle, since `_free_s`.
    """

    def __init__(self, raft: Membership, clock: Clock, timing: Timing) -> None:
        self._raft = raft
        self._clock = clock
        self._timing = timing
        self.successor: str | None = None
        self._tried: set[str] = set()
        self._tried_s = self._free_s = self._slow_s = self._until_s = -inf
        self._timed_commit = 0, -inf
        self._headroom_s = 0.0

    def on_message(self, _node: Peer, message: messages.GivingWay) -> bool:
        """Note which members have been tried as leader, because this node may lead next."""
        self._tried = set(message["tried"])
        self._tried_s = self._clock.monotonic_s()
        return False

    def on_elected(self) -> None:
        """Begin to watch the links. After an election for another reason, such as a restart, forget who was tried."""
        self._free_s = self._slow_s = now_s = self._clock.monotonic_s()
        self.successor = None
        self._timed_commit = 0, -inf
        if now_s > self._tried_s + 2 * TRANSFER_S_MAX:
            self._tried = set()

    def advance(self, *, may_begin: bool) -> None:
        """Set `successor`. may_begin: whether no other change of the members or the leader is in progress."""
        now_s = self._clock.monotonic_s()
        if not self._raft.is_leader:
            self.successor = None
        elif self.successor is not None:
            self._await_successor(self.successor, now_s)
        elif self._raft.is_behind_links() and self._headroom_s < HEADROOM_S:
            self._time_commits(now_s)
            if now_s > self._slow_s + RETRY_MEMBERS_S:
                self._tried = set()
            self._slow_s = now_s
            if may_begin and now_s >= self._free_s + SLOW_S:
                self._choose_successor(now_s)
        else:
            self._free_s = now_s
            self._headroom_s = 0.0

    def _time_commits(self, now_s: float) -> None:
        """Time one commit after another. A link counts as full for seconds after a slow message, even if it is idle."""
        index, since_s = self._timed_commit
        if self._raft.commit_index < index:
            return
        if now_s - since_s < SLOW_MESSAGE_S:
            self._headroom_s += now_s - since_s
        self._timed_commit = self._raft.last_index, now_s

    def _choose_successor(self, now_s: float) -> None:
        voters = self._raft.connected_voters()
        self.successor = next((member for member in voters if member not in self._tried), None)
        if self.successor is None:
            return
        self._tried |= {self._raft.node_id, self.successor}
        self._tried_s = now_s
        self._until_s = now_s + TRANSFER_S_MAX
        log.warning("leader_behind_links", successor=self.successor)
        for member in voters:
            self._raft.send_message(member, "giving_way", tried=sorted(self._tried))

    def _await_successor(self, successor: str, now_s: float) -> None:
        is_receiving = successor in self._raft.full_links() and not self._raft.has_successor(successor)
        if not is_receiving:
            self._until_s = min(self._until_s, now_s + self._timing.election_s_max + self._raft.disks_s)
        if now_s >= self._until_s:
            self.successor = None
            self._free_s = now_s
