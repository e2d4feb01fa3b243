"""Lets the members compare their states by themselves, so that a member which differs from a majority is excluded.

Members send each other a few numbers of their state, with the log entry after which these numbers held. That needs no
scan of the jobs and no log entry. It misses a difference that changes none of the numbers, such as one changed byte.

A number may also be miscounted in equal states. So different numbers only raise a suspicion, and the leader then
compares the whole states, as `cqueue cluster verify` does. Members of different versions encode equal states
differently, so during an upgrade the numbers decide, except those in `RECOUNTED`.
"""

from typing import Final

from cqueue import logs
from cqueue.server.core.state.state import State
from cqueue.server.node import ipc
from cqueue.server.raft import messages
from cqueue.server.raft.configuration import majority
from cqueue.server.raft.elections import Place
from cqueue.server.raft.node import Consensus
from cqueue.server.replica.consistency_check import ConsistencyCheck

log = logs.of(__name__)

SEND_S: Final = 1.0
CHECKPOINT_MS: Final = 2_000
"""Busy members are never at the same entry at once, so all note their state at the start of each such period."""
KEPT_MAX: Final = 512
"""For how many entries the summaries are kept: at least a minute's. A member that lags more is compared later."""

COMPARE_AGAIN_S: Final = 60.0
"""While the same members stay under suspicion, the leader compares the whole states this often."""
RECOUNTED: Final = frozenset({"bytes", "unfinished_jobs"})
"""The numbers that a node counts anew when it loads a snapshot."""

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


class DivergenceWatch:
    """Exchanges summaries of the state with the other members.

    _suspects: the connected members whose last summary differed from this node's.
    _judged: {connected member: the newest entry at which its summary was compared with this node's}.
    _equal: the members whose whole states were equal in the leader's last comparison.
    _compared: the suspects for which this node, as the leader, began its last comparison.
    _checkpoint: this node's summary after the first entry of the present period; empty before there is one.
    _known: {entry: {member: its summary after that entry}}, oldest first.
    """

    def __init__(self, consensus: Consensus, check: ConsistencyCheck) -> None:
        self._suspects: set[str] = set()
        self._judged: dict[str, Place] = {}
        self._equal: set[str] = set()
        self._compared: set[str] = set()
        self._compare_at_s = 0.0
        self._check = check
        self._consensus = consensus
        self._period = 0
        self._send_at_s = 0.0
        self._checkpoint: dict[Place, Summary] = {}
        self._known: dict[Place, dict[str, Summary]] = {}
        consensus.on_message("state_summaries", self._on_summaries)

    @property
    def differing(self) -> set[str]:
        """The suspects that no comparison of the whole states has cleared."""
        return self._suspects - self._equal if self._consensus.node_id in self._equal else set(self._suspects)

    def on_applied(self, state: State) -> None:
        """Note the state if the entry that was just applied is the first of its period."""
        period = state.now_ms // CHECKPOINT_MS
        if period != self._period:
            self._period, self._checkpoint = period, self._present(state)

    def _present(self, state: State) -> dict[Place, Summary]:
        return {(self._consensus.applied_term, self._consensus.applied_index): summary_of(state)}

    def advance(self, state: State, now_s: float) -> None:
        """Once a second, send the last checkpoint and the present state, which idle members have in common."""
        if self._suspects or now_s >= self._send_at_s:
            self._forget_disconnected()
        if self._consensus.is_leader and not self._consensus.is_mixed:
            self._compare_states(now_s)
        if now_s < self._send_at_s:
            return
        self._send_at_s = now_s + SEND_S
        summaries = [(*place, summary) for place, summary in (self._checkpoint | self._present(state)).items()]
        connected = [node_id for node_id, is_connected in self._consensus.peer_states if is_connected]
        message: messages.Summaries = {"summaries": summaries, "equal": sorted(self._equal)}
        for node_id in connected:
            self._consensus.send_message(node_id, "state_summaries", **message)
        self._on_summaries(self._consensus.node_id, message)

    def _forget_disconnected(self) -> None:
        """A member may return with other data, as after a rejoin, so its earlier summaries must not count."""
        for member in self._judged.keys() - {member for member, is_up in self._consensus.peer_states if is_up}:
            del self._judged[member]
            self._suspects.discard(member)
            for known in self._known.values():
                known.pop(member, None)

    def _compare_states(self, now_s: float) -> None:
        """On the leader: begin a comparison of the whole states, which excludes the members that really differ."""
        if not self._suspects:
            self._equal, self._compared = set(), set()
        elif self._check.open is None and (now_s >= self._compare_at_s or self._suspects - self._compared):
            self._compared, self._compare_at_s = set(self._suspects), now_s + COMPARE_AGAIN_S
            self._check.begin(self._on_verdict)

    def _on_verdict(self, outcome: int, _index: int, body: bytes) -> None:
        members = ipc.decode_verdict(body).members if outcome == ipc.RESULT else []
        self._equal = {member.id for member in members if member.state == "equal"}
        self._send_at_s = 0.0
        if cleared := self._suspects - self.differing:
            log.warning("counters_differ", peers=sorted(cleared))

    def _agree(self, one: Summary, other: Summary) -> bool:
        ignored = RECOUNTED if self._consensus.is_mixed else ()
        return all(other.get(name, number) == number for name, number in one.items() if name not in ignored)

    def _on_summaries(self, node_id: str, message: messages.Summaries) -> None:
        if node_id == self._consensus.leader_id != self._consensus.node_id:
            self._equal = set(message["equal"])
        for term, index, summary in message["summaries"]:
            known = self._known.setdefault((term, index), {})
            known[node_id] = summary
            if len(self._known) > KEPT_MAX:
                del self._known[next(iter(self._known))]
            self._compare((term, index), known)
        self._consensus.is_state_in_doubt = bool(self.differing)

    def _compare(self, place: Place, known: dict[str, Summary]) -> None:
        consensus = self._consensus
        ours = known.get(consensus.node_id)
        if ours is None:
            return
        connected = [member for member, is_up in consensus.peer_states if is_up]
        others = {member: known[member] for member in connected if member in known}
        for member, theirs in others.items():
            if place < self._judged.get(member, place):
                continue  # an agreement before the states diverged says nothing about the present
            self._judged[member] = place
            if self._agree(ours, theirs):
                self._suspects.discard(member)
                continue
            if member not in self._suspects:
                self._suspects.add(member)
                log.warning("states_differ", peer=member, index=place[1], ours=ours, theirs=theirs)
            agreeing = sum(self._agree(theirs, other) for other in others.values())
            if consensus.is_mixed and agreeing >= majority(len(consensus.members)):
                consensus.origins.diverge()
                return
