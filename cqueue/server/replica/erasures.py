"""Gets the bytes of erased jobs out of this node's files, and asks the other members whether they have done so, too.

The state says which log entry was the last to erase a job. Each member by itself then drops its snapshot and its log up
to that entry; see `LogCompaction.keep_from`. So a member that restarts, or returns after a long time, needs no order.

Late requests for erased jobs cause further rewrites. So that their retries cannot keep a member busy, it rests after
each rewrite for `REST_FACTOR` times as long as the rewrite took. A request to `/jobs/erase` ends that rest. A member
that lags receives a snapshot instead of writing one.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from cqueue.server.core.state.state import State
from cqueue.server.node import ipc
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.requests import Request

ASK_S: Final = 0.1
SILENT_S: Final = 3.0
"""A connected member counts as unreachable if it has not responded for this long."""
ARCHIVER_WAIT_S: Final = 5.0
"""For how long after an erasure the log is kept for an archiver that lags. After that, its folder gets a gap."""
REST_FACTOR: Final = 10
"""After a rewrite of its files, a member rests this many times as long, unless a client waits for the next rewrite.

Each late report or answer for an erased job needs a rewrite, so a sender that retries could keep the member busy.
"""


@dataclass(eq=False)
class _Check:
    """An open request to learn whether all members have completed the erasures so far.

    answers: {member: its oldest index, and when it said so}.
    """

    request: Request
    begun_s: float
    until_s: float
    answers: dict[str, tuple[int, float]] = field(default_factory=dict)


class Erasures:
    """Directs the compaction after an erasure, and answers `ipc.ERASED`; see `LongRequest`."""

    def __init__(self, consensus: Consensus, clock: Clock, state: Callable[[], State]) -> None:
        self._consensus, self._clock, self._state = consensus, clock, state
        self._since_s = self._ask_at_s = self._rest_until_s = 0.0
        self.open: list[_Check] = []
        consensus.on_message("oldest_wanted", self._on_wanted)
        consensus.on_message("oldest", self._on_oldest)

    def take(self, request: Request, index: int, wait_ms: int) -> None:  # noqa: ARG002 - required by the interface
        """Begin to wait for the members, for at most `wait_ms`."""
        now_s = self._clock.monotonic_s()
        self.open.append(_Check(request, now_s, now_s + wait_ms / 1000))

    def advance(self, index: int, now_s: float) -> None:
        """Pass a new erasure on to the compaction, ask the members, and answer the requests that need not wait."""
        state, consensus, compaction = self._state(), self._consensus, self._consensus.compaction
        keep_from = state.erased_index and state.erased_index + 1
        if compaction.is_erasing:
            self._rest_until_s = now_s + REST_FACTOR * (now_s - self._since_s)
        may_begin = not compaction.is_erasing and (bool(self.open) or now_s >= self._rest_until_s)
        # The compaction completes one erasure before it takes the next, so that a series of them cannot starve it.
        is_next = keep_from > compaction.keep_from and not state.erasing and may_begin
        if is_next or keep_from < compaction.keep_from:  # it falls if another cluster's state replaces this one
            compaction.keep_from, self._since_s = keep_from, now_s
        compaction.waits_for_archiver = now_s < self._since_s + ARCHIVER_WAIT_S
        if self.open and now_s >= self._ask_at_s:
            self._ask_at_s = now_s + ASK_S
            for member, _ in consensus.peer_states:
                consensus.send_message(member, "oldest_wanted")
            self._note(consensus.node_id, compaction.oldest_index)
            for check in list(self.open):
                if not self._progress(check).pending or check.until_s <= now_s or check.request.done:
                    self.stop(check.request, index)

    def stop(self, request: Request, index: int) -> None:
        """Answer a request with what the members have said so far."""
        for check in [each for each in self.open if each.request is request]:
            self.open.remove(check)
            request.answer(ipc.RESULT, index, ipc.encode(self._progress(check)))

    def _progress(self, check: _Check) -> ipc.Unconfirmed:
        found, state, connected = ipc.Unconfirmed([], []), self._state(), dict(self._consensus.peer_states)
        if not state.erased_index:
            return found
        for member in self._consensus.members:
            oldest_index, said_s = check.answers.get(member, (0, check.begun_s))
            if state.erasing or oldest_index <= state.erased_index:
                is_there = connected.get(member, True) and self._clock.monotonic_s() < said_s + SILENT_S
                (found.pending if is_there else found.unreachable).append(member)
        return found

    def _on_wanted(self, member: str, _message: messages.InTerm) -> None:
        consensus, self._rest_until_s = self._consensus, 0.0
        consensus.send_message(member, "oldest", index=consensus.compaction.oldest_index, origin=consensus.origins.name)

    def _on_oldest(self, member: str, message: messages.Oldest) -> None:
        if message["origin"] == self._consensus.origins.name:  # the indexes of other data mean nothing here
            self._note(member, message["index"])

    def _note(self, member: str, oldest_index: int) -> None:
        for check in self.open:
            check.answers[member] = oldest_index, self._clock.monotonic_s()
