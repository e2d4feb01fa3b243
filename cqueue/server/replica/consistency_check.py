"""Compares the whole state of all members at one log entry, for `cqueue cluster verify`."""

from collections import Counter
from collections.abc import Collection
from hashlib import sha256
from math import inf
from typing import Final

from cqueue import logs
from cqueue.forking import Failed, Start, Work
from cqueue.server.core.types import log_entry
from cqueue.server.node import ipc
from cqueue.server.node.ipc import (
    Failure,
    MemberDigest,
    Verdict,
)
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.snapshots import EncodeState
from cqueue.server.replica.requests import ReplyCallback, Request

log = logs.of(__name__)

MARK_AGAIN_S: Final = 1.0
"""The log entry at which the nodes compare their states is proposed again if it is not applied after this time."""
ASK_AGAIN_S: Final = 0.1
OWN_WAIT_MS: Final = 120_000
"""How long the members have for their digests in a comparison that no operator has requested."""
_KEPT_MAX: Final = 16
"""How many digests of its state a node keeps; comparisons that need older digests have timed out."""


class _Comparison:
    """A comparison of all members' states that an operator requested from this node, or that this node began.

    digests: {node id: (log index, digest of the node's state at that index)}.
    index: the index of the log entry at which the states are compared, or 0 until that entry is applied.
    waits_for_all: whether to wait for members that are not connected, too.
    """

    def __init__(self, request: Request, number: int, until_s: float) -> None:
        self.waits_for_all = True
        self.request = request
        self.number = number
        self.until_s = until_s
        self.proposed_s = self.asked_s = float("-inf")
        self.index = 0
        self.digests: dict[str, tuple[int, bytes]] = {}


class ConsistencyCheck:
    """Checks that all nodes hold the same state, by comparing digests taken at one log entry, called the mark.

    The node that receives the request proposes a mark: an entry without operations, but with a number. Each node that
    applies it forks a child, which computes the SHA-256 of the encoded state right after the mark. The first node then
    asks the others for their digests until it has them, compares them, and answers.

    A node has no digest if it skipped the mark by installing a snapshot, is down, or was still computing another digest
    when it applied the mark; the answer names such nodes.

    open: the comparison requested from this node, or None.
    _kept: {number of a mark: (its index, this node's digest)}, oldest first.

    Args:
        first: where the numbering of marks starts; random, so that nodes use different numbers.
    """

    def __init__(self, consensus: Consensus, first: int, clock: Clock, state: EncodeState, start: Start) -> None:
        self._number = first
        self._clock = clock
        self._state = state
        self._start = start
        self._consensus = consensus
        self.open: _Comparison | None = None
        self._work: Work | None = None
        self._work_for = (0, 0)
        self._kept: dict[int, tuple[int, bytes]] = {}
        consensus.on_message("digest_wanted", self._on_wanted)
        consensus.on_message("digest", self._on_digest)
        consensus.on_message("digest_differs", self._on_differs)

    def take(self, request: Request, index: int, wait_ms: int) -> None:
        """Start a comparison, unless another one is running or the members run different versions."""
        failure = None
        if self.open is not None:
            failure = Failure("busy", "this node is already comparing the members' states: try again later", 1)
        elif self._consensus.is_mixed:
            failure = Failure(
                "not_upgraded",
                "the members run different versions, so their states cannot be compared: finish the upgrade first",
                5,
            )
        if failure is not None:
            request.answer(ipc.UNAVAILABLE, index, ipc.encode(failure))
            return
        self._number += 1
        self.open = _Comparison(request, self._number, self._clock.monotonic_s() + wait_ms / 1000)

    def begin(self, reply: ReplyCallback) -> None:
        """Compare the states of the connected members without an operator. No other comparison may be open."""
        self.take(Request(ipc.VERIFY, b"", reply, 0, inf), self._consensus.applied_index, OWN_WAIT_MS)
        if self.open is not None:
            self.open.waits_for_all = False

    def advance(self, index: int, now_s: float) -> None:
        """Propose the mark and collect the members' digests; answer when all have arrived or the time is up."""
        self._check_work()
        comparison = self.open
        if comparison is None:
            return
        me = self._consensus.node_id
        if comparison.number in self._kept:
            comparison.digests[me] = self._kept[comparison.number]
        known = comparison.digests.keys() | self._consensus.origins.others.keys()
        if not comparison.waits_for_all:
            known |= {node_id for node_id, is_connected in self._consensus.peer_states if not is_connected}
        silent = [node_id for node_id in self._consensus.members if node_id not in known]
        if comparison.request.done or comparison.until_s <= now_s or not silent:
            self.open = None
            self._answer(comparison, index)
        elif not comparison.index:
            if now_s - comparison.proposed_s >= MARK_AGAIN_S:
                comparison.proposed_s = now_s
                self._consensus.propose(log_entry.encode(0, comparison.number, 0, []))
        elif now_s - comparison.asked_s >= ASK_AGAIN_S:
            comparison.asked_s = now_s
            for node_id in silent:
                if node_id != me:
                    self._consensus.send_message(node_id, "digest_wanted", number=comparison.number)

    def stop(self, request: Request, index: int) -> None:  # noqa: ARG002 - required by the interface
        """End the request's comparison early: the next `advance` answers with the digests known so far."""
        if self.open is not None and self.open.request is request:
            self.open.until_s = float("-inf")

    def _answer(self, comparison: _Comparison, index: int) -> None:
        if comparison.index:
            verdict = compare_digests(
                comparison.index, self._consensus.members, comparison.digests, self._consensus.origins.others
            )
            comparison.request.answer(ipc.RESULT, index, ipc.encode(verdict))
            has_majority = any(member.state == "equal" for member in verdict.members)
            for member in verdict.members:
                if has_majority and member.state == "differs":
                    self._exclude(member.id, comparison.number)
        else:
            nothing = Failure(
                "no_leader",
                "the comparison of the members' states could not start: its log entry was not committed in time",
                1,
            )
            comparison.request.answer(ipc.UNAVAILABLE, index, ipc.encode(nothing))

    def _exclude(self, node_id: str, number: int) -> None:
        if node_id == self._consensus.node_id:
            self._consensus.origins.diverge()
        else:
            self._consensus.send_message(node_id, "digest_differs", number=number)

    def _on_differs(self, _node_id: str, message: messages.Numbered) -> None:
        if message["number"] in self._kept:  # otherwise this node has restarted since, and may have been repaired
            self._consensus.origins.diverge()

    def _on_digest(self, node_id: str, message: messages.Digest) -> None:
        comparison = self.open
        if comparison is not None and message["number"] == comparison.number:
            comparison.digests[node_id] = message["index"], message["digest"]

    def on_mark(self, index: int, number: int) -> None:
        """Compute a digest of the present state, since a mark was applied."""
        if self._consensus.leader_id is None or number in self._kept or number == self._work_for[0]:
            # After a restart, old marks are applied again before there is a leader; they need no digest. Of a mark that
            # was proposed twice, only the first entry counts.
            return
        if self.open is not None and number == self.open.number:
            self.open.index = self.open.index or index
        if self._work is not None:
            self._keep(number, index, b"")
            return
        self._work_for = number, index
        try:
            self._work = self._start(self._digest)
        except Failed as error:
            self._give_up(error)

    def _digest(self) -> bytes:
        digest = sha256()
        for piece in self._state():
            digest.update(piece)
        return digest.digest()

    def _check_work(self) -> None:
        if self._work is None:
            return
        try:
            digest = self._work.found()
        except Failed as error:
            self._give_up(error)
            return
        if digest is not None:
            self._work = None
            self._keep(*self._work_for, digest)

    def _give_up(self, error: Failed) -> None:
        self._work = None
        number, index = self._work_for
        log.error("digest_failed", index=index, why=str(error))
        self._keep(number, index, b"")

    def _keep(self, number: int, index: int, digest: bytes) -> None:
        self._kept[number] = index, digest
        if len(self._kept) > _KEPT_MAX:
            del self._kept[next(iter(self._kept))]

    def _on_wanted(self, node_id: str, message: messages.Numbered) -> None:
        kept = self._kept.get(message["number"])
        if kept is not None:
            index, digest = kept
            self._consensus.send_message(node_id, "digest", number=message["number"], index=index, digest=digest)


def compare_digests(
    index: int, members: list[str], digests: dict[str, tuple[int, bytes]], odd: Collection[str] = ()
) -> Verdict:
    """Compare the members' digests at `index`. The members `odd` have another origin, and differ without a digest.

    If they differ, the nodes that disagree with a majority are reported as different; without such a majority, all are.
    """
    at_index = {node_id: digest for node_id, (its_index, digest) in digests.items() if its_index == index}
    found = {node_id: at_index[node_id] for node_id in members if node_id in at_index}
    known = Counter(digest for digest in found.values() if digest)
    most, count = known.most_common(1)[0] if known else (b"", 0)
    right = most if len(known) == 1 or count > len(members) / 2 else b""
    states = {node_id: _state_of(found.get(node_id), right) for node_id in members}
    states |= {node_id: "differs" for node_id in members if node_id in odd and node_id not in found}
    result = "differ" if "differs" in states.values() else "equal" if known.total() == len(members) else "incomplete"
    return Verdict(
        index, result, [MemberDigest(node_id, states[node_id], found.get(node_id, b"").hex()) for node_id in members]
    )


def _state_of(digest: bytes | None, right: bytes) -> str:
    """How a member's digest compares. It is None if the member has not responded, and empty if the member is busy."""
    if digest is None:
        return "silent"
    if not digest:
        return "busy"
    return "equal" if digest == right else "differs"
