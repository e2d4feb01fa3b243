"""Carries out operators' orders: adding and removing members, moving the leadership, and a forced bootstrap.

A change is a log entry with the whole new configuration, which has one member more or less. PySyncObj's own entries are
pickled, two of its changes can run at once, and it cannot remove the leader. Here the leader appends a change when

- it has committed an entry of its own term, and the previous change is committed (otherwise two leaders' changes could
  both be committed without a common node: the bug found in Raft in 2015);
- a new node has caught up as a learner, which does not count toward a majority (4.2.1);
- a majority of the new members, not counting a new one, has just shown that it can commit the change;
- the leader stays a member: to remove the leader, leadership is handed over first (3.10).
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from cqueue import logs
from cqueue.server.node.ipc import ADD, TRANSFER, Change, Failure, Order
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.configuration import CatchUp, forced_term
from cqueue.server.raft.membership import Membership
from cqueue.server.raft.origins import Origins
from cqueue.server.raft.pysyncobj_base import Peer, Timing
from cqueue.server.raft.slow_leader import SlowLeaderTransfer
from cqueue.server.raft.writer import Writer

log = logs.of(__name__)

REMOVED_GRACE_S: Final = 2.0
"""How long a removed node still receives the log, to answer its clients and to learn of its removal."""
OUTCOMES_MAX: Final = 64
"""How many outcomes of operators' orders, such as adding a node, are kept so that a repeated order runs only once."""

Done = Callable[[Failure | None], None]
"""Called once with the failure of an operator's order, or None on success; never if this node stops leading first."""


@dataclass(slots=True, eq=False)
class _Change:
    """The membership change or leadership transfer this leader is working on.

    key: identifies the operator's order: (id of the node that took it, that node's random start id, order number).
    until_s: the deadline of the present phase.
    hands_over: whether leadership is being handed over. catch_up: the progress of a new node.
    probe: the index of the no-op entry that shows which members are up, or 0 until it is appended.
    index: the index of the entry with the new configuration, or 0 until it is appended.
    """

    order: Order
    key: tuple[str, int, int]
    done: Done
    until_s: float
    hands_over: bool = False
    catch_up: CatchUp | None = None
    probe: int = 0
    index: int = 0

    @property
    def joining(self) -> set[Peer]:
        """A set with the node that is being added, until the new configuration is appended; otherwise an empty set."""
        return {Peer(str(self.order.node))} if self.catch_up is not None and not self.index else set()


class MemberChanges:
    """On the leader, carries out operators' orders to change the members or the leader, one at a time.

    _change: the change under way, or None. _removed: {removed node: until when it receives the log}.
    _outcomes: {order's key: its outcome}, for the latest orders of this leader.
    _leaving: whether this node is shutting down. _gives_up: whether it leads, but is behind its disk.
    slow_leader: names a successor while this leader's links are slow.
    """

    def __init__(self, raft: Membership, origins: Origins, writer: Writer, clock: Clock, timing: Timing) -> None:
        self._raft = raft
        self._origins = origins
        self._writer = writer
        self._clock = clock
        self._timing = timing
        self.slow_leader = SlowLeaderTransfer(raft, clock, timing)
        self._change: _Change | None = None
        self._removed: dict[Peer, float] = {}
        self._outcomes: dict[tuple[str, int, int], Failure | None] = {}
        self._leaving = self._gives_up = False
        self._transfer_again_s = float("-inf")

    @property
    def is_busy(self) -> bool:
        """Whether a change is under way or the leader gives up, so that `advance` is due in every iteration."""
        return self._change is not None or self._gives_up

    def on_elected(self) -> None:
        """Forget the orders of an earlier term, before this node begins to lead."""
        self._abandon_change()
        self._outcomes.clear()
        self.slow_leader.on_elected()

    # -- changes, on the leader ----------------------------------------------------------------

    def execute(self, order: Order, key: tuple[str, int, int], done: Done) -> None:
        """Carry out an operator's order if this node leads; else do nothing.

        Args:
            order: what to do. Its `wait_ms` limits how long a new node may take to catch up.
            key: identifies the order. An order with the same key continues the first attempt, or gets its outcome.
            done: called with the outcome.
        """
        if not self._raft.is_leader or self._leaving or not self._raft.is_member:
            return
        if key in self._outcomes:
            done(self._outcomes[key])
            return
        if self._change is not None and self._change.key == key:
            self._change.done = done
            return
        node, members, me = order.node, self._raft.configuration.members, self._raft.node_id
        is_added = order.verb == ADD and node in members
        is_transferred = order.verb == TRANSFER and node == me
        if is_added or is_transferred:
            done(None)
        elif order.verb != ADD and node is not None and node not in members:
            done(Failure("not_found", f"{node} is not a member of the cluster; the members are {', '.join(members)}"))
        elif order.verb != ADD and len(members) == 1:
            done(Failure("last_member", f"{me} is the only member, so it cannot be removed or transfer its leadership"))
        elif self._change is not None:
            change = self._change.order
            under_way = f"another change is in progress: {change.verb} {change.node or 'leadership'}"
            done(Failure("change_in_progress", under_way, 1))
        elif not self._raft.has_uncommitted():  # else an entry must be committed first; the order will be sent again
            self.slow_leader.successor = None
            self._begin(_Change(order, key, done, self._clock.monotonic_s() + order.wait_ms / 1000))

    @property
    def under_way(self) -> Change | None:
        """The change under way and its phase, for `GET /cluster`."""
        change = self._change
        if change is None:
            return None
        is_behind = change.catch_up is not None and not change.catch_up.is_over
        phase = "handing over" if change.hands_over else "catching up" if is_behind else "committing"
        return Change(change.order.verb, change.order.node, phase)

    def _begin(self, change: _Change) -> None:
        order, now_s = change.order, self._clock.monotonic_s()
        self._change = change
        log.info("change_begun", verb=order.verb, node=order.node)
        if order.verb == ADD:
            peer = Peer(str(order.node))
            change.catch_up = CatchUp(self._raft.last_index, now_s, self._timing.election_s_min)
            self._removed.pop(peer, None)
            self._raft.expect_learner(peer)
            self._set_learners()
        elif order.verb == TRANSFER or order.node == self._raft.node_id:
            change.hands_over = True
            change.until_s = now_s + self._timing.election_s_max
            self._transfer_again_s = now_s

    def advance(self) -> None:
        """Continue the change under way; give it up if this node no longer leads."""
        self._check_disk()
        self._check_links()
        if not self._raft.is_leader:
            self._abandon_change()
            return
        if self._raft.is_removed:
            # This node's removal is committed, for which it had to lead (Raft 4.2.2).
            self._raft.resign()
            return
        now_s = self._clock.monotonic_s()
        if any(until_s <= now_s for until_s in self._removed.values()):
            self._removed = {peer: until_s for peer, until_s in self._removed.items() if until_s > now_s}
            self._set_learners()
        if self._change is not None:
            self._continue_change(self._change, now_s)
        elif not self._raft.has_uncommitted():
            self._raft.raise_level()
        if not self._raft.has_uncommitted() and not self.is_handing_over:
            self._raft.log_incarnations()

    def _continue_change(self, change: _Change, now_s: float) -> None:
        why_not = None if change.catch_up is None or change.index else self._why_not_added(Peer(str(change.order.node)))
        if why_not is not None:
            self._end_change(Failure("not_caught_up", why_not))
        elif change.index:
            if change.index <= self._raft.commit_index:
                self._removed = {peer: min(until_s, now_s + REMOVED_GRACE_S) for peer, until_s in self._removed.items()}
                self._end_change(None)
        elif change.hands_over:
            to = change.order.node if change.order.verb == TRANSFER else None
            if change.until_s + self._raft.disks_s <= now_s:
                who = f"{to} did not" if to else "no other member could"
                self._end_change(
                    Failure("not_caught_up", f"{who} take over as leader within {self._timing.election_s_max:g} s")
                )
            else:
                self._hand_over(to)
        elif change.catch_up is None or change.catch_up.is_over:
            self._commit_change(change)
        elif change.until_s <= now_s:
            self._end_change(self._why_not_caught_up(change, change.catch_up))

    def _commit_change(self, change: _Change) -> None:
        """Append the new configuration, once a probe has shown that the new members can commit it.

        The probe is a no-op entry: the members that acknowledge it are up. A new member has to acknowledge it too, but
        does not count toward the majority: if it fails right away, the others can still commit.
        """
        if self._raft.has_uncommitted():
            return
        now_s, me, node = self._clock.monotonic_s(), self._raft.node_id, str(change.order.node)
        if not change.probe:
            change.probe = self._raft.append_no_op()
            change.until_s = now_s + self._timing.election_s_max
            return
        if change.catch_up is None:
            configuration, is_up = self._raft.configuration.removing(node), True
        else:
            configuration = self._raft.configuration.adding(node, change.catch_up.incarnation)
            is_up = change.catch_up.index >= change.probe
        old = self._raft.configuration.members
        counted_on = [m for m in configuration.others(me) if m in old]
        silent = [m for m in counted_on if not self._raft.has_acknowledged(m, change.probe)]
        if is_up and (not counted_on or configuration.is_majority({me, *counted_on}.difference(silent))):
            if change.catch_up is None:
                self._removed[Peer(node)] = float("inf")
                self._set_learners()
            change.index = self._raft.append_configuration(configuration)
            self._set_learners()
        elif change.until_s + self._raft.disks_s <= now_s:
            who = ", ".join(silent if is_up else [*silent, node])
            self._end_change(
                Failure(
                    "no_majority",
                    "the membership change could leave the cluster without a majority, because some of the resulting "
                    f"members ({', '.join(configuration.members)}) are not running: {who}. Start them, or remove "
                    "them first",
                )
            )

    def _set_learners(self) -> None:
        joining = set() if self._change is None else self._change.joining
        self._raft.set_learners(set(self._removed) | joining)

    def _end_change(self, failure: Failure | None) -> None:
        change, self._change = self._change, None
        if change is not None:
            why = "" if failure is None else failure.detail
            log.info("change_ended", verb=change.order.verb, node=change.order.node, refused=why)
            self._set_learners()
            self._outcomes[change.key] = failure
            if len(self._outcomes) > OUTCOMES_MAX:
                del self._outcomes[next(iter(self._outcomes))]
            change.done(failure)

    def _abandon_change(self) -> None:
        """Drop the change without an answer: the node that took the order sends it to the next leader."""
        if self._change is not None or self._removed:
            self._change = None
            self._removed.clear()
            self._set_learners()

    def _why_not_added(self, peer: Peer) -> str | None:
        """Why `peer` cannot become a member, such as too old a version; None if no reason is known."""
        if (why := self._origins.why_not_added(peer)) is not None:
            return why
        level = self._raft.configuration.level
        reads = self._raft.level_max_of(peer.id)
        if reads is None or reads >= level:
            return None
        return (
            f"{peer.id} only supports up to feature level {reads}, but the cluster is at level {level}: upgrade the "
            "node, and add it again"
        )

    def _why_not_caught_up(self, change: _Change, catch_up: CatchUp) -> Failure:
        node = change.order.node
        seconds = f"{change.order.wait_ms / 1000:g} s"
        if catch_up.index:
            why = (
                f"{node} is too slow to catch up: it reached index {catch_up.index} of {self._raft.last_index} "
                f"within {seconds}"
            )
        else:
            why = (
                f"{node} did not respond within {seconds}. Check that it runs with --raft-addr {node}, with the "
                "members as its --peers, with the cluster's secret, and without the data of another cluster"
            )
        return Failure("not_caught_up", f"{why}; the node was not added")

    def is_adding(self, node: Peer) -> bool:
        """Whether the change under way adds `node`."""
        change = self._change
        return change is not None and change.catch_up is not None and node.id == change.order.node

    def on_progress(self, index: int, incarnation: int) -> None:
        """The node that is being added has acknowledged the log up to `index`, with the data `incarnation`."""
        if self._change is not None and self._change.catch_up is not None:
            self._change.catch_up.on_answer(index, incarnation, self._raft.last_index, self._clock.monotonic_s())

    def on_refused(self, node: Peer, why: str) -> None:
        """Fail the addition of a node that refuses this leader's log because it belongs to another cluster."""
        if self._change is not None and node in self._change.joining:
            self._end_change(Failure("not_caught_up", f"{why}; the node was not added"))

    # -- handing leadership over ---------------------------------------------------------------

    @property
    def is_handing_over(self) -> bool:
        """Whether proposals are refused, so that another member can catch up and take over (Raft 3.10)."""
        if self._leaving or self._gives_up or self.slow_leader.successor is not None:
            return True
        return self._change is not None and self._change.hands_over

    def _check_links(self) -> None:
        """Hand leadership over while this node's links are slow, and another member may have faster links."""
        self.slow_leader.advance(may_begin=not self.is_busy)
        if self.slow_leader.successor is not None:
            self._hand_over(self.slow_leader.successor)

    def _check_disk(self) -> None:
        """Hand leadership over while this node is behind its disk."""
        gave_up = self._gives_up
        self._gives_up = self._raft.is_leader and not self._raft.is_alone and self._raft.is_behind_disk
        if self._gives_up:
            if not gave_up:
                log.warning("leader_behind_disk", write_s=round(self._writer.busy_s, 1))
            self._hand_over(None)

    def _hand_over(self, to: str | None) -> None:
        now_s = self._clock.monotonic_s()
        if self._raft.has_successor(to) and now_s >= self._transfer_again_s:
            self._transfer_again_s = now_s + self._timing.heartbeat_s
            self._raft.transferLeadership(None if to is None else Peer(to))

    def leave(self) -> bool:
        """Refuse proposals and hand leadership over; True once this node does not lead.

        Called in each iteration at shutdown, until it returns True or the time limit ends (Raft 3.10).
        """
        self._leaving = True
        if self._raft.is_alone or not self._raft.is_leader:
            return True
        self._hand_over(None)
        return False

    def _why_not_forced(self, members: list[str]) -> Failure | None:
        if self._raft.leader_id is not None:
            return Failure(
                "leader_known",
                f"{self._raft.leader_id} is the leader of this cluster, so no bootstrap is needed: add and remove "
                "members instead",
            )
        me = self._raft.node_id
        if me not in members:
            return Failure("not_found", f"this node, {me}, is not among the new members: add it to --members")
        return self._origins.why_not_forced()

    def bootstrap(self, members: list[str]) -> Failure | None:
        """Force the cluster to consist of `members`, which include this node; return the failure, or None on success.

        This is for a cluster whose majority is down for good or has lost its data. Entries that only those nodes had
        are lost.
        """
        if (failure := self._why_not_forced(members)) is not None:
            return failure
        term = forced_term(self._raft.term, self._raft.node_id, self._clock.wall_ms())
        self._raft.force_members(members, term)
        log.warning("cluster_forced", members=list(members), index=self._raft.last_index)
        return None
