"""Operators' requests about the whole cluster: status, changes of members, state comparison, waiting consumers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from typing import Any, Final

from cqueue import logs
from cqueue.core.state_machine import StateMachine
from cqueue.core.types import log_entry
from cqueue.node import ipc
from cqueue.node.ipc import (
    BOOTSTRAP,
    REMOVE,
    TRANSFER,
    Failure,
    MemberDigest,
    NodeStatus,
    Order,
    Ordered,
    Verdict,
)
from cqueue.processes import Failed, Start, Work
from cqueue.raft.clock import Clock
from cqueue.raft.node import Consensus
from cqueue.raft.pysyncobj_base import Epoch
from cqueue.raft.snapshots import EncodeState
from cqueue.replica.host_checks import HostChecks, accepts_jobs
from cqueue.replica.member_watch import MemberWatch
from cqueue.replica.requests import Request

log = logs.of(__name__)

ORDER: Final = "order"
ANSWER: Final = "order_answer"
"""Types of the messages that carry an operator's order to the leader (ORDER), and its outcome back (ANSWER).

Both have the fields number, life (the random start id of the asking node) and attempt. ORDER also has verb, node and
wait_ms; ANSWER also has failure and members.
"""
SEND_AGAIN_S: Final = 1.0

MARK_AGAIN_S: Final = 1.0
"""The log entry at which the nodes compare their states is proposed again if it is not applied after this time."""
ASK_AGAIN_S: Final = 0.1
DIGEST_WANTED: Final = "digest_wanted"
"""Type of the message that asks a node for the digest of its state, by the number of the comparison."""
DIGEST: Final = "digest"
"""Type of the message with a node's state digest: number, index, and digest (empty if it could not be computed)."""
DIGEST_DIFFERS: Final = "digest_differs"
"""Type of the message that tells a node that a majority has another digest in the comparison with this number."""
_KEPT_MAX: Final = 16
"""How many digests of its state a node keeps; comparisons that need older digests have timed out."""


def node_status(
    consensus: Consensus,
    machine: StateMachine,
    checks: HostChecks,
    watch: MemberWatch,
    *,
    mode: str,
    draining: bool,
    consumers: int,
    waiting: tuple[int, int],
    differing: set[str],
) -> NodeStatus:
    """The node's status.

    mode: the node's durability mode.
    draining: whether the node is shutting down.
    consumers: how many consumers wait for a job.
    waiting: the number of waiting requests, and the limit for that number.
    differing: the connected members whose state differs from this node's.
    """
    clock_offset = checks.clock_offset
    not_ready = why_not_ready(consensus) or checks.bounds.why_no_ids(consensus, machine.state)
    return NodeStatus(
        node=consensus.node_id,
        role=consensus.role,
        leader=consensus.leader_id,
        term=consensus.term,
        commit_index=consensus.commit_index,
        applied_index=consensus.applied_index,
        members=watch.members(),
        mode=mode,
        level=consensus.level,
        level_max=consensus.level_max,
        not_ready="this node is shutting down" if draining else not_ready,
        change=consensus.change,
        consumers_waiting=consumers,
        accepts_jobs=accepts_jobs(machine),
        disk_low=checks.disk_reserve.is_low,
        disk_required_bytes=checks.disk_reserve.required_bytes,
        clock_offset_ms=None if clock_offset is None else clock_offset.offset_ms,
        last_index=consensus.last_index,
        last_term=consensus.last_term,
        capacity=checks.capacity(machine) | {"waiting_requests": waiting},
        refused=checks.refused_lately,
        refused_by_queue=checks.refused_lately_by_queue,
        origin=consensus.origin_name,
        is_excluded=consensus.why_excluded is not None,
        differing=sorted(differing | consensus.other_origins.keys()),
        findings=watch.findings(differing),
    )


def why_not_ready(consensus: Consensus) -> str | None:
    """Why the node does not take requests, or would delay them; None if it is ready."""
    if (
        consensus.recovering
        or consensus.why_excluded
        or consensus.is_behind_disk
        or not consensus.is_member
        or consensus.leader_id is None
        or consensus.is_majority_without_data
    ):
        return why_no_leader(consensus)
    if not consensus.is_current:
        return "this node has not caught up with its leader yet"
    return None


def why_no_leader(consensus: Consensus) -> str:
    """The message that tells a client why this node cannot get a request committed, such as a missing leader."""
    if consensus.is_behind_disk:
        return "the disk of this node has stalled, or is too slow for the cluster's writes"
    return consensus.why_excluded or _why_origins_differ(consensus) or _why_no_majority(consensus)


def _why_origins_differ(consensus: Consensus) -> str | None:
    if consensus.leader_id is None and consensus.other_origins and not consensus.recovering:
        others = ", ".join(f"{node_id} has {origin}" for node_id, origin in sorted(consensus.other_origins.items()))
        return (
            "no leader is known, and the members hold data of different origins (clusters or backups): this node has "
            f"{consensus.origin_name}, and {others}. Start the members that are down. If all of them are running, "
            "see docs/how-to/recover-a-cluster.md#a-member-has-other-data"
        )
    return None


def _why_no_majority(consensus: Consensus) -> str:
    if not consensus.is_member:
        members = ", ".join(consensus.members)
        return f"this node is not a member of the cluster: it was removed, or not added yet; the members are {members}"
    if consensus.is_majority_without_data:
        return _why_without_data(consensus)
    if consensus.recovering:
        return "this node is new or started without its data, and is waiting to catch up from the other members"
    if consensus.leader_id is None and not any(is_linked for _, is_linked in consensus.peer_states):
        return (
            "no other member can be reached: check that the other members are running and have the same cluster "
            "secret, and that this node was not removed"
        )
    if consensus.leader_id is None:
        return "no leader is known: an election is in progress, or a majority of the nodes is unreachable"
    return "the cluster did not respond in time"


def _why_without_data(consensus: Consensus) -> str:
    behind = ", ".join(consensus.without_data)
    if consensus.leader_id is not None:
        return f"too few members are up to date; these are still catching up: {behind}"
    why = (
        "too few members have their data to elect a leader; these members started with missing or outdated data: "
        f"{behind}. Start the other members"
    )
    if consensus.recovering or consensus.last_index == 1:
        return f"{why}. If that does not help, see docs/how-to/recover-a-cluster.md"
    return (
        f"{why}. If a majority of the members have permanently lost their data, recover from this node's data: run "
        "`cqueue cluster bootstrap --force --node URL` with the HTTP address of this node, and add the others again"
    )


@dataclass(slots=True)
class _Open:
    """An operator's order, such as adding a node, that this node has received and not answered yet.

    first_leader: the first leader that the order was sent to; None until it is sent. sends: how often it was sent.
    """

    request: Request
    order: Order
    until_s: float
    first_leader: str | None = None
    epoch: Epoch | None = None
    sent_s: float = float("-inf")
    sends: int = 0


class AdminCommands:
    """Operators' orders to the cluster, such as adding a node: taken by any node, executed by the leader.

    The node that takes an order sends it to the leader, and again after a change of leader or a timeout; see
    `LongRequest`. An order names the desired result (a member, no member, a leader), so repeating it does no harm.
    raft/membership.py executes them.

    open: {number: order taken here and not answered yet}.
    life: a random number, new at each start of the node, so that answers to an earlier start are ignored.
    """

    def __init__(self, consensus: Consensus, life: int) -> None:
        self._life = life
        self._number = 0
        self.open: dict[int, _Open] = {}
        self._consensus = consensus
        consensus.on_message(ORDER, self._on_order)
        consensus.on_message(ANSWER, self._on_answer)

    def take(self, request: Request, index: int, wait_ms: int) -> None:  # noqa: ARG002 - required by the interface
        """Accept an order for the leader. A forced bootstrap runs here at once; a node without a cluster refuses."""
        order: Order = request.body
        if self._consensus.is_single:
            self._answer(
                request,
                ipc.REFUSED,
                Failure("no_cluster", "this node is not part of a cluster: it was started without --peers"),
            )
        elif order.verb == BOOTSTRAP:
            failure = self._consensus.bootstrap(order.members or [self._consensus.node_id])
            self._end(request, failure, list(self._consensus.members))
        else:
            self._number += 1
            self.open[self._number] = _Open(request, order, request.deadline_s + order.wait_ms / 1000)

    def stop(self, request: Request, index: int) -> None:
        """Ignore the call to answer early: the operator goes on waiting for the outcome."""

    def advance(self, index: int, now_s: float) -> None:  # noqa: ARG002 - required by the interface
        """Send the open orders to the leader when that is due, and fail the orders that are out of time."""
        for number, opened in list(self.open.items()):
            if opened.request.done:
                del self.open[number]
            elif opened.until_s <= now_s:
                del self.open[number]
                self._give_up(opened)
            else:
                self._send(number, opened, now_s)

    def _send(self, number: int, opened: _Open, now_s: float) -> None:
        leader, epoch = self._consensus.leader_id, self._consensus.epoch
        if leader is None or (epoch == opened.epoch and now_s - opened.sent_s < SEND_AGAIN_S):
            return
        if opened.first_leader not in {None, leader} and opened.order.verb == TRANSFER and opened.order.node is None:
            self._on_done(number, opened.sends, None, list(self._consensus.members))
            return
        opened.first_leader = opened.first_leader or leader
        opened.epoch, opened.sent_s = epoch, now_s
        opened.sends += 1
        order = opened.order
        message = {
            "number": number,
            "life": self._life,
            "attempt": opened.sends,
            "verb": order.verb,
            "node": order.node,
            "wait_ms": order.wait_ms,
        }
        if leader == self._consensus.node_id:
            self._on_order(leader, message)
        else:
            self._consensus.send_message(leader, ORDER, **message)

    def _on_answer(self, _node_id: str, message: dict[str, Any]) -> None:
        if message["life"] == self._life:
            failure = None if message["failure"] is None else Failure(*message["failure"])
            self._on_done(message["number"], message["attempt"], failure, message["members"])

    def _on_done(self, number: int, attempt: int, failure: Failure | None, members: list[str]) -> None:
        opened = self.open.get(number)
        if opened is None or attempt != opened.sends:
            return  # answers an earlier attempt; a later one may end differently
        if failure is not None and failure.code == "change_in_progress" and opened.sends > 1:
            return  # leadership moved, perhaps because of this very order: send it again
        del self.open[number]
        if failure is not None and failure.code == "not_found" and opened.order.verb == REMOVE and opened.sends > 1:
            # An earlier attempt removed the node, and its answer was lost.
            failure = None
        self._end(opened.request, failure, members)

    def _end(self, request: Request, failure: Failure | None, members: list[str]) -> None:
        if failure is not None:
            self._answer(request, ipc.REFUSED, failure)
        else:
            self._answer(request, ipc.RESULT, Ordered(members, self._consensus.leader_id))

    def _give_up(self, opened: _Open) -> None:
        if opened.first_leader is None:
            self._answer(opened.request, ipc.UNAVAILABLE, Failure("no_leader", "no leader was found in time", 1))
        else:
            self._answer(
                opened.request,
                ipc.UNKNOWN,
                Failure(
                    "outcome_unknown",
                    "the leader did not confirm the change in time: check with GET /cluster whether it took effect",
                ),
            )

    def _answer(self, request: Request, outcome: int, body: Failure | Ordered) -> None:
        request.answer(outcome, self._consensus.applied_index, ipc.encode(body))

    def _on_order(self, node_id: str, message: dict[str, Any]) -> None:
        key = (node_id, message["life"], message["number"])
        order = Order(message["verb"], message["node"], message["wait_ms"])
        self._consensus.execute(order, key, partial(self._send_outcome, key, message["attempt"]))

    def _send_outcome(self, key: tuple[str, int, int], attempt: int, failure: Failure | None) -> None:
        node_id, life, number = key
        members = list(self._consensus.members)
        if node_id == self._consensus.node_id:
            self._on_done(number, attempt, failure, members)
        else:
            refusal = None if failure is None else [failure.code, failure.detail, failure.retry_after_s]
            answer = {"number": number, "life": life, "attempt": attempt, "failure": refusal, "members": members}
            self._consensus.send_message(node_id, ANSWER, **answer)


class _Comparison:
    """A comparison of all members' states that an operator requested from this node.

    digests: {node id: (log index, digest of the node's state at that index)}.
    index: the index of the log entry at which the states are compared, or 0 until that entry is applied.
    """

    def __init__(self, request: Request, number: int, until_s: float) -> None:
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
        consensus.on_message(DIGEST_WANTED, self._on_wanted)
        consensus.on_message(DIGEST, self._on_digest)
        consensus.on_message(DIGEST_DIFFERS, self._on_differs)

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

    def advance(self, index: int, now_s: float) -> None:
        """Propose the mark and collect the members' digests; answer when all have arrived or the time is up."""
        self._check_work()
        comparison = self.open
        if comparison is None:
            return
        me = self._consensus.node_id
        if comparison.number in self._kept:
            comparison.digests[me] = self._kept[comparison.number]
        known = comparison.digests.keys() | self._consensus.other_origins.keys()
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
                    self._consensus.send_message(node_id, DIGEST_WANTED, number=comparison.number)

    def stop(self, request: Request, index: int) -> None:  # noqa: ARG002 - required by the interface
        """End the request's comparison early: the next `advance` answers with the digests known so far."""
        if self.open is not None and self.open.request is request:
            self.open.until_s = float("-inf")

    def _answer(self, comparison: _Comparison, index: int) -> None:
        if comparison.index:
            verdict = compare_digests(
                comparison.index, self._consensus.members, comparison.digests, self._consensus.other_origins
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
            self._consensus.diverge()
        else:
            self._consensus.send_message(node_id, DIGEST_DIFFERS, number=number)

    def _on_differs(self, _node_id: str, message: dict[str, Any]) -> None:
        if message["number"] in self._kept:  # otherwise this node has restarted since, and may have been repaired
            self._consensus.diverge()

    def _on_digest(self, node_id: str, message: dict[str, Any]) -> None:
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

    def _on_wanted(self, node_id: str, message: dict[str, Any]) -> None:
        kept = self._kept.get(message["number"])
        if kept is not None:
            index, digest = kept
            self._consensus.send_message(node_id, DIGEST, number=message["number"], index=index, digest=digest)


WAITS_WANTED: Final = "waits_wanted"
WAITS: Final = "waits"
"""Types of the messages that ask which consumers wait at a node, and answer with `ipc.Waits`; both have a number."""
SURVEY_S: Final = 1.0
"""How long members have to report their waiting consumers. Members of older versions never answer."""


@dataclass(eq=False)
class _Survey:
    """An open request to learn which consumers wait for a job anywhere in the cluster.

    silent: the members that have not answered. waits: the (consumer, queue) pairs known so far.
    """

    request: Request
    until_s: float
    silent: set[str]
    waits: dict[tuple[str | None, str], None]


class ConsumerSurvey:
    """Asks all connected members which consumers wait for a job, since the log does not record waiting consumers.

    waits: returns the consumers that wait at this node, for any or for the given types.
    open: {number: unanswered request}.
    """

    def __init__(self, consensus: Consensus, clock: Clock, waits: Callable[[list[str]], ipc.Waits]) -> None:
        self._consensus, self._clock, self._waits = consensus, clock, waits
        self._number = 0
        self.open: dict[int, _Survey] = {}
        consensus.on_message(WAITS_WANTED, self._on_wanted)
        consensus.on_message(WAITS, self._on_waits)

    def take(self, request: Request, index: int, wait_ms: int) -> None:  # noqa: ARG002 - required by the interface
        """Start a survey: note this node's waiting consumers, and ask the connected members for theirs."""
        self._number += 1
        others = {node_id for node_id, is_linked in self._consensus.peer_states if is_linked}
        until_s = self._clock.monotonic_s() + SURVEY_S
        self.open[self._number] = _Survey(request, until_s, others, dict.fromkeys(self._waits(request.body)))
        for node_id in others:
            self._consensus.send_message(node_id, WAITS_WANTED, number=self._number, types=request.body)
        self._end_if_complete(self._number)

    def advance(self, index: int, now_s: float) -> None:  # noqa: ARG002 - required by the interface
        """Answer the surveys that are out of time, with the consumers known so far."""
        for number, survey in list(self.open.items()):
            if survey.until_s <= now_s:
                survey.silent.clear()
                self._end_if_complete(number)

    def stop(self, request: Request, index: int) -> None:
        """Ignore the call to answer early, since a survey ends within `SURVEY_S` anyway."""

    def _end_if_complete(self, number: int) -> None:
        survey = self.open[number]
        if not survey.silent:
            del self.open[number]
            survey.request.answer(ipc.RESULT, self._consensus.applied_index, ipc.encode(list(survey.waits)))

    def _on_wanted(self, node_id: str, message: dict[str, Any]) -> None:
        waits = self._waits(message.get("types", []))  # members before version 0.7 name no types
        self._consensus.send_message(node_id, WAITS, number=message["number"], waits=waits)

    def _on_waits(self, node_id: str, message: dict[str, Any]) -> None:
        survey = self.open.get(message["number"])
        if survey is not None and node_id in survey.silent:
            survey.silent.remove(node_id)
            survey.waits.update(dict.fromkeys((name, queue) for name, queue in message["waits"]))
            self._end_if_complete(message["number"])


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
    states = {
        node_id: "silent"
        if node_id not in found
        else "busy"
        if not found[node_id]
        else "equal"
        if found[node_id] == right
        else "differs"
        for node_id in members
    }
    states |= {node_id: "differs" for node_id in members if node_id in odd and node_id not in found}
    result = "differ" if "differs" in states.values() else "equal" if known.total() == len(members) else "incomplete"
    return Verdict(
        index, result, [MemberDigest(node_id, states[node_id], found.get(node_id, b"").hex()) for node_id in members]
    )
