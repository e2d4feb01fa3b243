"""Measures the links on which messages take long to arrive. The status and the signs of life use this. Does no I/O."""

from collections import defaultdict, deque
from dataclasses import dataclass
from typing import Final

GAP_S_MAX: Final = 0.1
"""A longer pause between two parts of a message counts as this long, because a node may have been stalled."""
SLOW_MESSAGE_S: Final = 0.25
"""A message is slow if its parts kept arriving for this long."""
SLOW_LINK_S: Final = 1.0
"""A link is slow if it has spent this time on slow messages within the last `WINDOW_S`."""
WINDOW_S: Final = 10.0
PAUSE_S_MAX: Final = 3.0
"""A full link drops packets, so a slow message may pause for this long, until TCP has sent them again."""


@dataclass(slots=True)
class _Arrival:
    """One message, as far as it has arrived. busy_s: the time since its first part, without long pauses."""

    first_s: float
    first_bytes: int
    last_s: float
    last_bytes: int
    busy_s: float = 0.0


class SlowLinks:
    """Watches the messages that arrive in several parts.

    arriving: {sender's id: its incomplete message}. The transport deletes an item when the message is complete.
    full_until_s: {peer's id: until when a silence on its link is taken for such a pause}. A closed link has no item.
    _slow: {sender's id: its latest slow messages}.
    """

    def __init__(self) -> None:
        self.arriving: dict[str, _Arrival] = {}
        self.full_until_s: dict[str, float] = {}
        self._slow: defaultdict[str, deque[_Arrival]] = defaultdict(
            lambda: deque(maxlen=int(WINDOW_S / SLOW_MESSAGE_S))
        )

    def note_part(self, sender: str, arrived_bytes: int, now_s: float) -> None:
        """Record that `arrived_bytes` of an incomplete message are here."""
        arrival = self.arriving.setdefault(sender, _Arrival(now_s, arrived_bytes, now_s, arrived_bytes))
        was_slow = arrival.busy_s >= SLOW_MESSAGE_S
        arrival.busy_s += min(now_s - arrival.last_s, GAP_S_MAX)
        arrival.last_s = now_s
        arrival.last_bytes = arrived_bytes
        if arrival.busy_s >= SLOW_MESSAGE_S:
            self.note_full(sender, now_s)
            if not was_slow:
                self._slow[sender].append(arrival)

    def note_full(self, peer: str, now_s: float) -> None:
        """Record that a slow message between this node and `peer` has made progress."""
        self.full_until_s[peer] = now_s + PAUSE_S_MAX

    def is_slow_from(self, sender: str) -> bool:
        """Whether a slow message of `sender` is arriving."""
        return sender in self.arriving and self.arriving[sender].busy_s >= SLOW_MESSAGE_S

    def full(self, now_s: float) -> list[str]:
        """The peers on whose links a slow message has made progress within `PAUSE_S_MAX`."""
        return [peer for peer, until_s in self.full_until_s.items() if now_s < until_s]

    def rates(self, now_s: float) -> dict[str, int]:
        """{sender's id: bytes per second} for each link that is slow."""
        rates = {}
        for sender, arrivals in self._slow.items():
            recent = [each for each in arrivals if each.last_s > now_s - WINDOW_S]
            if sum(each.busy_s for each in recent) >= SLOW_LINK_S:
                arrived_bytes = sum(each.last_bytes - each.first_bytes for each in recent)
                rates[sender] = int(arrived_bytes / sum(each.last_s - each.first_s for each in recent))
        return rates
