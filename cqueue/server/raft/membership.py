"""The cluster's members: the configuration in effect, and the feature level that all members support.

A node uses the newest configuration in its log, committed or not (Raft 4.1), and its settings while there is none.
Members exchange their configurations when a connection opens and when the configuration changes. A node whose log lags
behind uses a newer one only to accept connections from the new members, one of which may be the leader.

`cqueue.server.raft.member_changes` adds and removes members.

The feature level is a part of the configuration, too. The leader raises it once all members are connected and support a
higher one. Operations that need a higher level are refused, since an entry in the log cannot be undone. It is never
lowered: a node that supports less than its log requires stops, and one that supports less than the members do is not
added. Any member can hold the level, so that an operator can go back to the previous version.

No leader writes an entry below `LEVEL_MIN`. It opens its term with that level, without waiting for absent members,
because `raft.origins` refuses the nodes that need a lower one. The first leader of a new or restored cluster
does not wait either: it chooses the highest level that the connected members allow.
"""

from typing import Final

from msgspec.structs import replace

from cqueue import logs
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_MIN, level_of
from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.core.types.operations import Operation
from cqueue.server.raft import messages
from cqueue.server.raft.configuration import (
    MEMBERS,
    Configuration,
    decode_members,
    encode_members,
    history_of,
    short_digest,
)
from cqueue.server.raft.elections import Recovery
from cqueue.server.raft.pysyncobj_base import NO_OP, Peer
from cqueue.server.raft.signs_of_life import SignsOfLife

log = logs.of(__name__)

PLACEHOLDER: Final = Peer("placeholder:0")


class Membership(SignsOfLife):
    """Tracks the cluster's members, the ids of their data, and their feature level.

    level_max: the highest feature level this node can decode (cqueue.server.core.types.feature_level).
    hold_level: the level above which this node does not let the cluster rise; 0: none.
    _holds: {peer: the `hold_level` that it has last reported}.
    _first: the members according to the settings, used while the log has no configuration.
    _newer: a newer configuration received from another member, or None.
    _linked: the nodes that the transport connects to.
    _leaving_members: the former members that stay connected because their removal is not committed.
    _unused_incarnation: the id that this node's data gets if it turns out to be outdated; unique to this start.
    _levels: {connected peer whose introduction was accepted: the highest feature level it supports}.
    _all_read_all: whether the members have agreed on this version's highest level. The level never falls, so
        operations need no further check.
    """

    level_max: int
    hold_level: int
    _holds: dict[Peer, int]
    _first: Configuration
    _newer: Configuration | None = None
    _linked: set[Peer]
    _leaving_members: set[str]
    _unused_incarnation: int
    _levels: dict[Peer, int]
    _all_read_all = False

    def _begin_with(self, incarnation: int, node_id: str, members: set[str]) -> set[Peer]:
        """Initialise the attributes of this class at start; returns the other members. members: from the settings."""
        level = self.level_min  # until the first leader has chosen one
        if len(members) == 1:
            level = self.hold_level or self.level_max
        first = Configuration.of(0, members, level)
        self._incarnation = self._journal.incarnation(incarnation)
        self._unused_incarnation = incarnation - 2
        self._incarnations, self._recovering, self._asked, self._levels = {}, {}, {}, {}
        self._learners = set()
        self._holds = {}
        self._first, self._leaving_members = first, set()
        self._configuration = self._journal.configuration or first
        self._linked = {Peer(member) for member in self._configuration.others(node_id)}
        self._check_level()
        return set(self._linked)

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect."""
        return self._configuration

    @property
    def members(self) -> list[str]:
        """The members' ids as far as this node knows, ascending."""
        return list(self._configuration.members)

    @property
    def is_single(self) -> bool:
        """Whether this node runs without a cluster: it has no peers, and no log ever named any."""
        return not self._peers and not self._configuration.number

    @property
    def is_removed(self) -> bool:
        """Whether this node is no member, and no uncommitted change of the members could be undone to make it one."""
        return not self.is_member and not self._has_open_configuration()

    @property
    def is_mixed(self) -> bool:
        """Whether a connected node runs a version with another feature level."""
        return any(level != self.level_max for level in self._levels.values())

    @property
    def level(self) -> int:
        """The feature level that new operations may use: the last committed level, or else the node's first one."""
        committed = self._journal.configuration_at(self.commit_index) or self._first
        # After a start, a node does not know how much of its log is committed. But all its peers read `level_min`.
        return max(committed.level, min(self._configuration.level, self.level_min))

    @property
    def level_min(self) -> int:
        """`LEVEL_MIN`, except on a simulated node that writes the data of an earlier version."""
        return min(LEVEL_MIN, self.level_max)

    @property
    def holds(self) -> dict[str, int]:
        """{node id: level} for this node and the other receivers of the log, if they hold the feature level."""
        levels = {peer: self._holds.get(peer, 0) for peer in self._peers | self._learners} | {self._me: self.hold_level}
        return {str(peer.id): level for peer, level in levels.items() if level}

    # -- the configuration in effect -----------------------------------------------------------

    def _follow_configuration(self) -> None:
        """Put the newest configuration in the log into effect (Raft 4.1)."""
        configuration = self._journal.configuration or self._first
        if configuration is self._configuration:
            return
        before, self._configuration = self._configuration.members, configuration
        if self._newer is not None and self._newer.number <= configuration.number:
            self._newer = None
            self._link()
        if before != configuration.members:
            if before.keys() != configuration.members.keys():
                log.info("members_changed", number=configuration.number, members=list(configuration.members))
            self._follow_members(configuration)
        self._check_level()

    def _follow_members(self, configuration: Configuration) -> None:
        others = self._others()
        for peer in self._peers - others - self._learners:
            self._match_index.pop(peer, None)
        self._peers = others
        for peer in others:
            self._expect(peer)
        self._link()
        if self._recovery is not None and configuration.members.get(self._me.id) == self._incarnation:
            self._regain_vote()
        self._check_incarnation(configuration)
        for peer in self._connected:
            self._send_configuration(peer)

    def _others(self) -> set[Peer]:
        """The other members, as PySyncObj needs them to compute majorities.

        PySyncObj always counts this node as a member. If this node is not a member, a placeholder that never answers is
        added to correct the count.
        """
        others = {Peer(member) for member in self._configuration.others(self._me.id)}
        return others if self.is_member else {*others, PLACEHOLDER}

    def _expect(self, peer: Peer) -> None:
        """Start to track a node's log position, if it is not tracked yet."""
        self._next_index.setdefault(peer, self.last_index + 1)
        self._match_index.setdefault(peer, 0)
        self._alive_s.setdefault(peer, self._clock.monotonic_s())
        self._answered_s.setdefault(peer, self._clock.monotonic_s())

    def expect_learner(self, peer: Peer) -> None:
        """On the leader: track the log of a node that is to be added, and forget what it has acknowledged earlier."""
        self._match_index[peer] = 0
        self._expect(peer)

    def set_learners(self, learners: set[Peer]) -> None:
        """Send the log to these nodes besides the members. They do not count toward a majority."""
        self._learners = learners
        self._link()

    def _follow_removals(self) -> None:
        """Disconnect from the former members whose removal has been committed."""
        if self._members_being_removed() != self._leaving_members:
            self._link()

    def _link(self) -> None:
        """Make the transport connect to exactly the nodes that are needed now."""
        newer = () if self._newer is None else self._newer.others(self._me.id)
        self._leaving_members = self._members_being_removed()
        others = {Peer(member) for member in (*newer, *self._leaving_members)}
        wanted = (self._peers | self._learners | others) - {PLACEHOLDER}
        for peer in sorted(self._linked - wanted, key=lambda peer: str(peer.id)):
            self._transport.dropNode(peer)
            self._outgoing.pop(peer, None)
        for peer in sorted(wanted - self._linked, key=lambda peer: str(peer.id)):
            self._transport.addNode(peer)
        self._linked = wanted

    def _members_being_removed(self) -> set[str]:
        """The former members whose removal is not known to be committed.

        The removal may be in this log alone. Such a member can then be elected, and has to reach this node to replace
        the entry. A forced bootstrap is never undone, so the members that it left behind are not included.
        """
        committed = self._journal.entry_at(self.commit_index)
        if (
            committed is None
            or history_of(committed.term) != history_of(self.term)
            or not self._has_open_configuration()
        ):
            return set()
        return self._journal.members_since(self.commit_index) - {*self._configuration.members, str(self._me.id)}

    def mute(self, node: Peer) -> None:
        """Send `node` nothing but greetings, until `use_connection` is called."""
        self._transport.muted.add(node.id)

    def use_connection(self, node: Peer) -> None:
        """Let Raft use the open connection to `node`. Until this call, Raft takes that node to be down."""
        self._transport.muted.discard(node.id)
        super()._on_connected(node)
        self._send_configuration(node)

    def _send_configuration(self, peer: Peer) -> None:
        self._send(
            peer,
            "configuration",
            configuration=encode_members(self._configuration),
            level=self.level_max,
            hold=self.hold_level,
            log_ms=self.log_ms,
            wall_ms=self._clock.wall_ms(),
            life=self._incarnation,
            tickets=True,
        )

    def forget_connection(self, node: Peer) -> None:
        """Let Raft take `node` to be down, whether or not the connection to that node is still open."""
        self._incarnations.pop(node, None)
        self._levels.pop(node, None)  # it may reconnect with another version
        super()._on_disconnected(node)

    def _on_configuration(self, node: Peer, message: messages.Introduction) -> bool:
        self._levels[node] = message["level"]
        self._holds[node] = message["hold"]
        self._incarnations[node] = message["life"]
        self._learn_time(node, message)
        theirs = decode_members(message["configuration"])
        if theirs is None:
            return False
        if theirs.number > self._newest_number():
            self._newer = theirs
            self._link()
        if theirs.members.get(self._me.id) == self._incarnation:
            self._learn_of_joining(message)
        elif theirs.number > self._configuration.number and not self._ignores_history(message):
            self._check_incarnation(theirs)
        return False

    def _newest_number(self) -> int:
        """The number of the newest configuration that this node has heard of."""
        return max(self._configuration.number, 0 if self._newer is None else self._newer.number)

    def _become_leader(self) -> None:
        super()._become_leader()
        if not self.is_single:
            # Record the members in the log, whatever the other nodes' settings are. This entry has to follow the no-op
            # that opens the term, from which on the followers are sent what they lack.
            held = self._configuration
            self.append_configuration(replace(held.at(self._opening_level()), number=max(1, held.number)))

    def _append(self, command: bytes) -> int:
        index = self.last_index + 1
        self._journal.add(command, index, self.term)
        self._unsent_entries = True
        return index

    def append_no_op(self) -> int:
        """On the leader: append an entry that changes nothing, and return its index."""
        return self._append(NO_OP)

    def append_configuration(self, configuration: Configuration) -> int:
        """Append a configuration to the log and put it into effect; return the index of its entry."""
        index = self._append(MEMBERS + encode_members(configuration))
        self._follow_configuration()
        return index

    def has_uncommitted(self) -> bool:
        """Whether the newest configuration, or the entry that opens this leader's term, is not committed yet."""
        return max(self._journal.configuration_index, self._no_op_index) > self.commit_index

    def log_cluster_id(self, known: str) -> None:
        """On the leader, between changes: log the cluster's id, which is `known`, or a new id if `known` is empty."""
        held = self._configuration
        cluster = known or short_digest(self._unused_incarnation, self.term)
        self.append_configuration(replace(held, number=held.number + 1, cluster=cluster))

    def force_members(self, members: list[str], term: int) -> None:
        """Begin a new history in `term`, whose cluster consists of `members`, and stand for election at once."""
        self._journal.accept_state()
        forced = self._configuration.forced(self._newest_number() + 1, members, self.node_id, self._incarnation)
        self._newer = None
        self._set_term(term, None)
        self.append_configuration(forced)
        if self._recovery is not None:
            self._regain_vote()
        self._journal.commit()  # before the operator gets the response
        self._election_at_s = 0.0

    # -- incarnations of members ---------------------------------------------------------------

    @property
    def incarnation(self) -> int:
        """The id of this node's data."""
        return self._incarnation

    @property
    def known_incarnations(self) -> frozenset[int]:
        """The ids of the members' data, including this node's; empty if the log has no current ones."""
        known = self._configuration.incarnations
        # A node that recovers may have got only the beginning of the log, whose incarnations are long gone.
        if not known or self._recovery is not None:
            return frozenset()
        return known | {self._incarnation}

    def _check_incarnation(self, configuration: Configuration) -> None:
        """Start to recover if `configuration` has another id (incarnation) for this node's data than the node has.

        The node then runs with outdated data, which lacks later votes and acknowledgements. So it takes a new
        incarnation, and recovers like a node without data.
        """
        if self._recovery is not None or configuration.incarnation_of(self._me.id) in {0, self._incarnation}:
            return
        log.warning("memory_outdated", index=self.last_index, term=self.term)
        self.resign()
        self._begin_life()

    def _forget_acknowledged(self, configuration: Configuration | None) -> Configuration | None:
        self._begin_life()
        is_old = configuration is None or configuration.number < self._configuration.number
        return self._configuration if is_old else configuration

    def _begin_life(self) -> None:
        self._incarnation = self._unused_incarnation
        self._unused_incarnation -= 2
        self._journal.begin_life(self._incarnation)
        self._recovery = Recovery()
        self._quorum = self._acknowledged = (0, 0)
        self._pre_votes = None
        for peer in self._connected:
            self._send_configuration(peer)

    def log_incarnations(self) -> None:
        """On the leader, between changes: log the members' data ids (incarnations) that the log does not have yet.

        A recovering member's answer in the present term shows its current incarnation. If a member that is not
        recovering has another incarnation than the logged one, its data is outdated, and it finds that out by itself.
        """
        held = self._configuration
        if self.is_single or not held.has_incarnations:
            return
        me = self._me
        present = {**self._incarnations, me: self._incarnation}
        reported = {}
        for peer, recovering in {**self._recovering, me: 0}.items():
            logged = held.incarnation_of(peer.id)
            incarnation = recovering or logged or present.get(peer, 0)
            if incarnation != logged and peer.id in held.members:
                reported[peer.id] = incarnation
        if reported:
            self.append_configuration(held.reporting(reported))

    def _learn_of_joining(self, message: messages.Introduction) -> None:
        """Become a voter, because a peer's configuration shows that this node was added with the data that it has now.

        The leader that added this node may need its vote before it can send the entry with that configuration. Voting
        is safe: this node has lost no data since it was added, and was no member before. With earlier data it can have
        voted only up to the sender's term, so it votes for no other node in that term.
        """
        if self._recovery is not None and not self._ignores_history(message):
            term = max(self.term, message["term"])
            self._set_term(term, self._me.id)
            self._regain_vote()

    # -- the feature level ---------------------------------------------------------------------

    def level_max_of(self, node_id: str) -> int | None:
        """The highest feature level that a connected node supports; None if it is not known."""
        return self._levels.get(Peer(node_id))

    @property
    def why_outdated(self) -> str | None:
        """Why the cluster's feature level is too low for this version to serve any job; None if it is high enough."""
        if self.level >= self.level_min:
            return None
        return (
            f"the cluster is at feature level {self.level}, but this version needs level {self.level_min}. The level "
            "rises when a node of this version becomes the leader: start this version on a majority of the members"
        )

    def why_not_yet(self, operation: Operation) -> str | None:
        """Why the members' feature level is too low to log `operation`; None if the operation may be logged."""
        if self._all_read_all:
            return None
        level = self.level
        if level >= LEVEL:
            self._all_read_all = True
            return None
        if outdated := self.why_outdated:
            return outdated
        wanted = level_of(operation)
        if wanted <= level:
            return None
        advice = "upgrade the members that run an older version"
        if any(held < wanted for held in self.holds.values()):
            advice = "restart the nodes without --hold-level, which ends the way back to the previous version"
        return f"the request needs feature level {wanted}, but the cluster is at level {level}: {advice}"

    def _check_level(self) -> None:
        level = self._configuration.level
        if level > self.level_max:
            raise UnreadableEntry(
                f"the cluster is at feature level {level}, but this version only supports up to level "
                f"{self.level_max}: run the same version as the other members"
            )

    def _opening_level(self) -> int:
        """The feature level with which this node opens its term as the leader."""
        is_first_leader = not self._configuration.number
        if is_first_leader:
            return max(min([self.level_max, *self.holds.values(), *self._levels.values()]), self.level_min)
        return max(self._configuration.level, self.level_min)

    def raise_level(self) -> None:
        """On the leader, between changes: raise the feature level to the highest that all receivers of the log support.

        Removed nodes count as well while they still receive the log, which tells them of their removal.
        """
        if self.is_single or self.level_max == self._configuration.level:
            return
        readers = self._peers | self._learners
        level = min([self.level_max, *self.holds.values(), *(self._levels.get(peer, 0) for peer in readers)])
        if level > self._configuration.level:
            self.append_configuration(self._configuration.at(level))
            log.info("level_raised", to=level)
