"""Takes operators' orders to change the members or the leader, and passes them to the leader."""

from dataclasses import dataclass
from functools import partial
from typing import Final

from cqueue.server.node import ipc
from cqueue.server.node.ipc import (
    BOOTSTRAP,
    REMOVE,
    TRANSFER,
    Failure,
    Order,
    Ordered,
)
from cqueue.server.raft import messages
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.pysyncobj_base import Epoch
from cqueue.server.replica.requests import Request

SEND_AGAIN_S: Final = 1.0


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
    raft/member_changes.py executes them.

    open: {number: order taken here and not answered yet}.
    life: a random number, new at each start of the node, so that answers to an earlier start are ignored.
    """

    def __init__(self, consensus: Consensus, life: int) -> None:
        self._life = life
        self._number = 0
        self.open: dict[int, _Open] = {}
        self._consensus = consensus
        consensus.on_message("order", self._on_order)
        consensus.on_message("order_answer", self._on_answer)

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
            failure = self._consensus.changes.bootstrap(order.members or [self._consensus.node_id])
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
        message: messages.Order = {
            "number": number,
            "life": self._life,
            "attempt": opened.sends,
            "verb": order.verb,
            "node": order.node,
            "wait_ms": order.wait_ms,
            "sent_ms": self._consensus.now_ms(),
        }
        if leader == self._consensus.node_id:
            self._on_order(leader, message)
        else:
            self._consensus.send_message(leader, "order", **message)

    def _on_answer(self, _node_id: str, message: messages.OrderAnswer) -> None:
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
        is_repeated_removal = opened.order.verb == REMOVE and opened.sends > 1
        if is_repeated_removal and failure is not None and failure.code == "not_found":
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

    def _on_order(self, node_id: str, message: messages.Order) -> None:
        if self._consensus.is_late(message):
            return
        key = (node_id, message["life"], message["number"])
        order = Order(message["verb"], message["node"], message["wait_ms"])
        self._consensus.changes.execute(order, key, partial(self._send_outcome, key, message["attempt"]))

    def _send_outcome(self, key: tuple[str, int, int], attempt: int, failure: Failure | None) -> None:
        node_id, life, number = key
        members = list(self._consensus.members)
        if node_id == self._consensus.node_id:
            self._on_done(number, attempt, failure, members)
        else:
            refusal = None if failure is None else [failure.code, failure.detail, failure.retry_after_s]
            answer = {"number": number, "life": life, "attempt": attempt, "failure": refusal, "members": members}
            self._consensus.send_message(node_id, "order_answer", **answer)
