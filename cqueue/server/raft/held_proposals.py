"""Remembers which proposals a leader holds, so that their proposers do not send them again. Does no I/O.

A proposer gives each proposal a *ticket*, a number that is unique to one sending. The leader holds a proposal if it is
in the leader's log, or if it waits there for the end of a silence (`cqueue.server.raft.outages`).
"""

from collections import defaultdict, deque
from typing import Final, NamedTuple

from cqueue.server.raft.pysyncobj_base import Peer

TICKETS_KEPT_MAX: Final = 64
"""The tickets that are kept for each proposer, which has fewer proposals under way. Older proposals count as lost."""


class Proposal(NamedTuple):
    """An entry without its stamp. ticket: 0 if the proposer will not ask for it. sent_ms: in the log's time."""

    proposer: Peer
    ticket: int
    data: bytes
    sent_ms: int


class HeldProposals:
    """The proposals that a leader has taken in its present term.

    waiting: the proposals that arrived during a silence, in order.
    _appended: {proposer: (ticket, log index) of its latest entries}.
    """

    def __init__(self) -> None:
        self.waiting: list[Proposal] = []
        self._appended: defaultdict[Peer, deque[tuple[int, int]]] = defaultdict(lambda: deque(maxlen=TICKETS_KEPT_MAX))

    def note_appended(self, proposer: Peer, ticket: int, index: int) -> None:
        """Record that a proposal has become the entry at `index`."""
        self._appended[proposer].append((ticket, index))

    def holds(self, proposer: Peer, ticket: int, applied_index: int) -> bool:
        """Whether a proposal will still reach its proposer, which has applied the log up to `applied_index`.

        A proposer that has passed the entry got it within a snapshot. It learns the outcome only by a repetition.
        """
        if any(each.proposer == proposer and each.ticket == ticket for each in self.waiting):
            return True
        return any(held == ticket and index > applied_index for held, index in self._appended[proposer])
