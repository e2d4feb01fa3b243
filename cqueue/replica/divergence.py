"""Lets the members compare their states by themselves, and excludes this node if it differs from a majority.

Members send each other a few numbers of their state, with the log entry after which these numbers held. That needs no
scan of the jobs and no log entry, and does not depend on how a version encodes its state. It misses a difference that
changes none of the numbers, such as one changed byte; `cqueue cluster verify` compares everything.
"""

from __future__ import annotations

from typing import Final

from cqueue import logs
from cqueue.core.state.state import State
from cqueue.raft.configuration import majority
from cqueue.raft.elections import Place
from cqueue.raft.node import Consensus
from cqueue.raft.pysyncobj_base import Message

log = logs.of(__name__)

SUMMARIES: Final = "state_summaries"
"""The type of the message whose field `summaries` has a list of (term, index, summary)."""
SEND_S: Final = 1.0
CHECKPOINT_MS: Final = 2_000
"""Busy members are never at the same entry at once, so all note their state at the start of each such period."""
KEPT_MAX: Final = 512
"""For how many entries the summaries are kept: at least a minute's. A member that lags more is compared later."""

Summary = dict[str, int]


def summary_of(state: State) -> Summary:
    """The numbers that members compare. A later version may add a name, but must not change what a name means."""
    return {
        "next_id": state.next_id,
        "next_token": state.next_token,
        "jobs": len(state.jobs),
        "unfinished_jobs": state.live,
        "queues": len(state.queues),
        "bytes": state.bytes,
        "time_ms": state.now_ms,
        "oldest_job_ms": next((job.created_ms for job in state.jobs), 0),
    }


def _agree(one: Summary, other: Summary) -> bool:
    return all(other.get(name, number) == number for name, number in one.items())


class DivergenceWatch:
    """Exchanges summaries of the state with the other members.

    differing: the connected members whose state differed from this node's at the last comparison.
    _checkpoint: this node's summary after the first entry of the present period; empty before there is one.
    _known: {entry: {member: its summary after that entry}}, oldest first.
    """

    def __init__(self, consensus: Consensus) -> None:
        self.differing: set[str] = set()
        self._consensus = consensus
        self._period = 0
        self._send_at_s = 0.0
        self._checkpoint: dict[Place, Summary] = {}
        self._known: dict[Place, dict[str, Summary]] = {}
        consensus.on_message(SUMMARIES, self._on_summaries)

    def on_applied(self, state: State) -> None:
        """Note the state if the entry that was just applied is the first of its period."""
        period = state.now_ms // CHECKPOINT_MS
        if period != self._period:
            self._period, self._checkpoint = period, self._present(state)

    def _present(self, state: State) -> dict[Place, Summary]:
        return {(self._consensus.applied_term, self._consensus.applied_index): summary_of(state)}

    def advance(self, state: State, now_s: float) -> None:
        """Once a second, send the last checkpoint and the present state, which idle members have in common."""
        if now_s < self._send_at_s:
            return
        self._send_at_s = now_s + SEND_S
        summaries = [(*place, summary) for place, summary in (self._checkpoint | self._present(state)).items()]
        connected = [node_id for node_id, is_connected in self._consensus.peer_states if is_connected]
        self.differing.intersection_update(connected)
        for node_id in connected:
            self._consensus.send_message(node_id, SUMMARIES, summaries=summaries)
        self._on_summaries(self._consensus.node_id, {"summaries": summaries})

    def _on_summaries(self, node_id: str, message: Message) -> None:
        for term, index, summary in message["summaries"]:
            known = self._known.setdefault((term, index), {})
            known[node_id] = summary
            if len(self._known) > KEPT_MAX:
                del self._known[next(iter(self._known))]
            self._compare(index, known)

    def _compare(self, index: int, known: dict[str, Summary]) -> None:
        consensus = self._consensus
        ours = known.get(consensus.node_id)
        if ours is None:
            return
        others = {member: known[member] for member, is_up in consensus.peer_states if is_up and member in known}
        for member, theirs in others.items():
            if _agree(ours, theirs):
                self.differing.discard(member)
                continue
            if member not in self.differing:
                self.differing.add(member)
                log.warning("states_differ", peer=member, index=index, ours=ours, theirs=theirs)
            if sum(_agree(theirs, other) for other in others.values()) >= majority(len(consensus.members)):
                consensus.diverge()
                return
