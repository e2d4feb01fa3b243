"""Keeps nodes apart whose data has different origins, such as a cluster and one member that was restored from a backup.

Raft takes two logs for equal if they have the same term at the same index. That holds only for logs of one cluster. So
each connection begins with the origins of both nodes, and Raft learns of the connection only if they match. To Raft, a
node of another origin is down: it gets no votes or entries, and cannot disturb an election. DESIGN.md has the reasons.

A node that needs a feature level below `LEVEL_MIN` is kept apart in the same way. Its `Introduction` shows that, so
Raft gets no other message of a node before that one.
"""

from operator import itemgetter
from typing import Final, cast

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cqueue import logs
from cqueue.server.node.ipc import Failure
from cqueue.server.raft.configuration import (
    DIVERGED,
    ORIGINS_LEVEL,
    Origin,
    decode_members,
    history_of,
    short_digest,
)
from cqueue.server.raft.elections import Place
from cqueue.server.raft.forced_bootstrap import ADD_AGAIN
from cqueue.server.raft.membership import Membership
from cqueue.server.raft.messages import Introduction, Message
from cqueue.server.raft.pysyncobj_base import GREETING, Peer
from cqueue.server.raft.raft_log import Journal

log = logs.of(__name__)

WITH_LOG_END: Final = frozenset({GREETING, "pre_vote"})
"""The types of messages that say where the log of their sender ends."""


class Claim(Struct, frozen=True):
    """What a node says about its data.

    origin: None if the node has no data yet. It takes the origin of its first leader.
    incarnations: the ids of the members' data that the node knows; empty if it knows none.
    history: identifies the last forced bootstrap, or is 0. `Histories` keeps different histories apart.
    """

    origin: Origin | None
    incarnations: frozenset[int] = frozenset()
    history: int = 0

    def matches(self, other: Claim) -> bool:
        """Whether the two nodes may hold parts of the same log."""
        ours, theirs = self.origin, other.origin
        if ours is None or theirs is None or ours == theirs:
            return True
        if ours.source != theirs.source or (ours.cluster and theirs.cluster):
            return False
        # One node has not learned the cluster's id yet, as after an upgrade. Members know each other's data, though.
        return not (self.incarnations and other.incarnations) or bool(self.incarnations & other.incarnations)

    def __str__(self) -> str:
        name = str(self.origin or Origin())
        return f"{name}/forced-{self.history:x}" if self.history else name


class Origins:
    """Exchanges origins with the other nodes, and shows Raft only the connections to nodes whose origin matches.

    why_excluded: why this node's data is not that of its cluster, so that it must serve nothing; otherwise None.
    outdated: {id of a node with an open connection: why it is refused because of its feature level}.
    _claim: what this node has last said about its data.
    _claims: {node with an open connection: what it says about its data, or None before its first message}.
    _log_ends: {node with an open connection: its last entry, when it last said so}.

    Args:
        repair: what an operator does so that this node takes the data of the other members, as a part of a sentence.
    """

    def __init__(self, raft: Membership, journal: Journal, repair: str) -> None:
        self.why_excluded: str | None = None
        self.outdated: dict[str, str] = {}
        self._raft = raft
        self._journal = journal
        self._repair = repair
        self._claim = Claim(None)
        self._claims: dict[Peer, Claim | None] = {}
        self._log_ends: dict[Peer, Place] = {}

    @property
    def name(self) -> str:
        """The origin of this node's data, as operators see it."""
        return str(self._claim)

    @property
    def others(self) -> dict[str, str]:
        """{node id: its origin} for the nodes that can be reached, and whose data has another origin."""
        others = {}
        for peer, claim in self._claims.items():
            if not claim or not claim.origin:
                continue
            if not self._raft.is_connected(peer) or claim.history != self._claim.history:
                others[peer.id] = str(claim)
        return others

    # -- connections ---------------------------------------------------------------------------

    def on_connected(self, node: Peer) -> None:
        """Greet a node. It gets no other message until its origin is known to match."""
        self._claims[node] = None
        self.outdated.pop(node.id, None)
        self._raft.mute(node)
        self._greet(node)

    def on_disconnected(self, node: Peer) -> None:
        """Forget what a node has said about its data."""
        self._claims.pop(node, None)
        self._log_ends.pop(node, None)
        self.outdated.pop(node.id, None)

    def _greet(self, node: Peer) -> None:
        last = {"last_log_index": self._raft.last_index, "last_log_term": self._raft.last_term}
        self._raft.send_message(node.id, GREETING, claim=self._claim, **last)

    def admits(self, node: Peer, message: Message) -> bool:
        """Note what a message says about its sender's data, and return whether Raft may process the message."""
        kind = message["type"]
        if kind in WITH_LOG_END:
            self._log_ends[node] = message["last_log_term"], message["last_log_index"]
        if node.id in self.outdated:
            return False
        if kind == GREETING:
            self._compare(node, msgspec.convert(message["claim"], Claim))
        elif kind == "configuration" and self._claims[node] is None:  # versions before 0.8 begin with this message
            self.admits_version(node, cast("Introduction", message))
        if kind == "configuration":
            return self._raft.is_connected(node)
        # A proposal or a sign of life can overtake the introduction, and may come from a version that is too old.
        return self._raft.level_max_of(node.id) is not None

    def admits_version(self, node: Peer, message: Introduction) -> bool:
        """Return whether Raft may keep using the connection to `node`, and hide the connection if not."""
        why = _why_outdated(node.id, message, self._raft.level_min)
        if why is None:
            return True
        log.error("peer_refused", peer=node.id, why=why)
        self.outdated[node.id] = why
        self._claims[node] = None
        self._raft.mute(node)
        self._raft.forget_connection(node)
        return False

    def _compare(self, node: Peer, claim: Claim) -> None:
        """Let Raft use the connection to `node` if its data matches this node's, and hide the connection if not."""
        is_news = self._claims[node] is None or self._raft.is_connected(node)
        self._claims[node] = claim
        if self._claim.matches(claim):
            self._raft.use_connection(node)
        elif is_news:
            log.warning("origin_differs", peer=node.id, theirs=str(claim), ours=self.name)
            self._raft.mute(node)
            self._raft.forget_connection(node)

    # -- this node's origin --------------------------------------------------------------------

    def check(self) -> None:
        """Periodically: give the cluster an id, store that id once it is committed, and notice if this node is odd."""
        origin, held = self._journal.origin, self._raft.configuration
        committed = self._journal.configuration_at(self._raft.commit_index)
        if not origin.cluster and committed is not None and committed.cluster:
            self._journal.set_origin(replace(origin, cluster=committed.cluster))
        lacks_id = held.level >= ORIGINS_LEVEL and not held.cluster and not self._raft.is_single
        if lacks_id and self._raft.is_leader and not self._raft.has_uncommitted():
            # After a forced bootstrap, only another member may know the id.
            claims = [self._claim, *(claim for peer, claim in self._claims.items() if self._raft.is_connected(peer))]
            origins = [claim.origin for claim in filter(None, claims) if claim.origin]
            known = max([each.cluster for each in origins], default="")
            self._raft.log_cluster_id(known)
        self._announce()
        why = self._why_odd()
        if why is not None and why != self.why_excluded:
            log.error("node_excluded", why=why)
        if why is not None or self._raft.leader_id is not None:  # a lost connection does not end the exclusion
            self.why_excluded = why

    def on_leader_message(self, leader: Peer) -> None:
        """Take over what the leader knows of the origin, before this node stores any of the leader's data."""
        if not self._journal.origin.cluster and (claim := self._claims[leader]) and claim.origin:
            self._journal.set_origin(claim.origin)
            self._announce()

    def _announce(self) -> None:
        """If this node has something new to say about its data, tell all nodes, and compare their data again."""
        origin = self._journal.origin
        claim = Claim(
            None if origin == Origin() and self._raft.last_index == 1 else origin,
            self._raft.known_incarnations,
            history_of(self._raft.term),
        )
        if claim != self._claim:
            self._claim = claim
            for node, theirs in list(self._claims.items()):
                self._greet(node)
                if theirs is not None:
                    self._compare(node, theirs)

    def diverge(self) -> None:
        """Leave the cluster until an operator repairs this node, because its state differs from that of a majority.

        The data gets an origin of its own, so the node stays excluded after a restart, too.
        """
        self._journal.set_origin(Origin(f"{DIVERGED}-{short_digest(self._raft.incarnation)}"))
        self._raft.resign()
        self.check()

    def _why_odd(self) -> str | None:
        advice = f"To give this node the data of the majority, {self._repair}"
        if self._journal.origin.has_diverged:
            return f"this node refuses all requests because its state differs from that of a majority. {advice}"
        refused = {peer: claim for peer, claim in self._claims.items() if not self._raft.is_connected(peer)}
        strangers = {peer.id: str(claim) for peer, claim in refused.items() if claim}
        for name in strangers.values():
            sharing = {node_id for node_id, theirs in strangers.items() if theirs == name}
            if self._raft.configuration.is_majority(sharing):
                if name.startswith("backup-"):
                    advice = (
                        "If the majority was restored by mistake, only this node has the newer jobs: follow "
                        f"docs/production/disaster-recovery.md#restore-all-nodes. Otherwise {self._repair}"
                    )
                return (
                    "this node refuses all requests because its data comes from another cluster or backup: it has the "
                    f"origin {self.name}, but the data of the majority ({', '.join(sorted(sharing))}) has the "
                    f"origin {name}. {advice}"
                )
        return None

    # -- orders of operators -------------------------------------------------------------------

    def why_not_added(self, peer: Peer) -> str | None:
        """Why the version or origin of `peer` keeps it from becoming a member; None if no reason is known."""
        if peer.id in self.outdated:
            return self.outdated[peer.id]
        claim = self._claims.get(peer)
        if claim is None or self._raft.is_connected(peer):
            return None
        return (
            f"{peer.id} was not added, because its data comes from another cluster or backup: it has the origin "
            f"{claim}, but this cluster has the origin {self.name}. {ADD_AGAIN}"
        )

    def why_not_forced(self) -> Failure | None:
        """Refuse a forced bootstrap of this node if a node that can be reached has newer data."""
        last_term, last_index = self._raft.last_term, self._raft.last_index
        for peer, (term, index) in sorted(self._log_ends.items(), key=itemgetter(1), reverse=True):
            # Terms of different origins cannot be compared.
            own_term = term if peer.id in self.others else last_term
            if (term, index) > (own_term, last_index):
                return Failure(
                    "more_data_elsewhere",
                    f"{peer.id} has newer data, which a bootstrap of this node would discard: its log goes up to "
                    f"index {index} of term {term}, but this node's log ends at index {last_index} of term "
                    f"{last_term}. Pass the HTTP address of that member in --node instead",
                )
        return None


def _why_outdated(node_id: str, message: Introduction, level_min: int) -> str | None:
    """Why the sender of `message` cannot share a cluster with this node; None if it can.

    The message may come from any version. All of them send `level`, but the oldest ones lack other fields.
    """
    remedy = "or stop all nodes, and start them with this version; see docs/production/upgrading.md"
    if message["level"] < level_min:
        return f"{node_id} runs a version before 2.0. Upgrade all nodes to version 2.0 first, {remedy}"
    theirs = decode_members(message["configuration"])
    has_risen = theirs is not None and theirs.level >= level_min  # then the node's hold has no effect
    if 0 < message["hold"] < level_min and not has_risen:
        return (
            f"{node_id} holds the feature level at {message['hold']}, but this version needs level {level_min}. "
            f"Restart that node without --hold-level, {remedy}"
        )
    return None
