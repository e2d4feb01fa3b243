"""Notices the times in which the cluster could serve no requests, so that the leader can write them into the log.

`cqueue.server.core.state.outages` has what follows from an outage. There are two kinds:

- A node becomes leader. The outage began when it last knew of a working leader.
- A leader goes on after a silence: it was suspended or blocked, or no majority of the disks answered it. Signs of
  life do not end a silence, because they commit nothing.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.operations import Outage
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock, LeaderClock
from cqueue.server.raft.pysyncobj_base import REGULAR

SILENCE_S: Final = 1.0
"""A leader's silence is an outage if it exceeds the time between two heartbeats by this much."""


class Outages:
    """Keeps track of when the cluster last served, and puts an outage ahead of the first proposal after it.

    silence_s_max: the longest silence of a leader that is no outage.
    served_ms: the log time at which a leader last worked, as far as this node knows; 0 after a start. The rest of a
        running grace period is subtracted, so that the next leader grants it even if the outage was never committed.
    has_stamped: whether this node has given an entry its time since the node started.
    _grace_ends_ms: when the grace period ends that this node has begun as leader.
    _served_s: on the leader, when a majority had last answered, on the monotonic clock.
    _outage: the outage that this leader has not logged yet. An idle cluster logs nothing.

    Args:
        answered_s: called on the leader with the present time; returns until when a majority has answered.
    """

    def __init__(
        self, clock: Clock, leader_clock: LeaderClock, heartbeat_s: float, answered_s: Callable[[float], float]
    ) -> None:
        self.silence_s_max = heartbeat_s + SILENCE_S
        self.served_ms = 0
        self.has_stamped = False
        self._clock = clock
        self._leader_clock = leader_clock
        self._answered_s = answered_s
        self._grace_ends_ms = 0
        self._served_s = 0.0
        self._outage: Outage | None = None

    def on_leader_message(self, message: messages.FromLeader) -> None:
        """On a follower: note when the cluster last served, according to its leader."""
        # The leader's time, not this node's: a node that was suspended reads messages which are long out of date.
        self.served_ms = message.get("served_ms", self.served_ms)

    def on_elected(self, *, is_new_cluster: bool) -> None:
        """This node has become the leader, which ends an outage unless the cluster has never served."""
        self._served_s, self._outage = self._clock.monotonic_s(), None
        if not is_new_cluster:
            self.end_outage()

    def note_service(self) -> None:
        """On the leader: record until when a majority has answered, and notice if that ends a silence."""
        now_s = self._clock.monotonic_s()
        served_s = self._answered_s(now_s)
        if served_s > self._served_s:
            if served_s - self._served_s > self.silence_s_max:
                self.end_outage()
            served_ms = self._leader_clock.now_ms() - int((now_s - served_s) * 1000)
            self._served_s, self.served_ms = served_s, served_ms - max(self._grace_ends_ms - served_ms, 0)

    def end_outage(self) -> None:
        """On the leader: count the time since the last service as an outage, whose grace period begins now."""
        now_ms = self._leader_clock.now_ms()
        length_ms = min(max(now_ms - self.served_ms, 0), constants.GRACE_MS_MAX)
        self._outage = Outage(now_ms, length_ms)
        self.served_ms, self._grace_ends_ms = now_ms - length_ms, now_ms + length_ms

    def is_silent(self) -> bool:
        """On the leader: whether a silence lasts. An entry's time would then end leases that no holder could renew."""
        silent_from_s = self._clock.monotonic_s() - self.silence_s_max
        if self._served_s < silent_from_s:
            self.note_service()
        return self._served_s < silent_from_s

    def stamp(self, data: bytes, level: int) -> list[bytes]:
        """On a leader that is not silent: the entries for a proposal, with the log's time.

        An outage that is not logged yet comes first.
        """
        now_ms = self._leader_clock.now_ms()
        self.has_stamped = True
        entries = []
        if self._outage is not None:
            # The leader may have slowed the log's time down since.
            outage, self._outage = Outage(min(self._outage.ended_ms, now_ms), self._outage.length_ms), None
            entry = log_entry.encode(0, 0, 0, [msgspec.msgpack.encode(outage)])
            entries.append(log_entry.stamp(entry, now_ms, level, REGULAR))
        entries.append(log_entry.stamp(data, now_ms, level, REGULAR))
        return entries
