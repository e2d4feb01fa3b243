"""Leader election: votes, pre-votes, and the recovery of nodes that lost their data and must not vote yet.

Overrides PySyncObj where it could elect two leaders in one term, or depose a healthy leader.
"""

from collections.abc import Callable, Collection
from math import inf
from typing import Final, cast

from cqueue import logs
from cqueue.server.core.types import log_entry
from cqueue.server.raft import messages
from cqueue.server.raft.clock import LeaderClock
from cqueue.server.raft.configuration import Configuration, history_of
from cqueue.server.raft.pysyncobj_base import FOLLOWER, REGULAR, Peer, Raft

log = logs.of(__name__)

ASK_AGAIN_S: Final = 0.1
RECOVERING_S: Final = 5 * ASK_AGAIN_S
"""A peer counts as recovering from a loss of its data for this long after its last recovery query."""
PAIR: Final = 2
"""The size of a two-node cluster, a special case in recovery because every commit needs both nodes."""

Place = tuple[int, int]
"""(term, index) of an entry."""


class Elections(Raft):
    """Handles votes and pre-votes, and keeps a node that lost its data from voting until it has recovered.

    _has_voted: whether this node may ever have voted. _last_contact_s: when it last heard from a leader.
    _voters: ids of the nodes that voted for this node in this term.
    _pre_votes: ids of the nodes that would vote for this node, or None while no pre-vote is running.
    _may_campaign: whether an election may start in this iteration.
    _ballot_s: when this node last took part in an election, which may still wait for disks.
    _pre_voted_term: the last term in which this node has granted a pre-vote.
    _time_started_term: the term in which this node has started the log's time from wall clocks, if it has.
    _state_ms: returns the log's time in the state machine, which is all that is left of entries within a snapshot.
    _recovery: the progress of this node's recovery, or None if the node may vote.
    _configuration: the configuration in effect.
    _incarnation: the id of this node's data, which is new whenever the node starts without data.
    _incarnations: {connected peer: the id of its data}.
    _asked: {recovering peer: the time of its last recovery query, and this node's commit index at that time}.
    """

    _leader_clock: LeaderClock
    _has_voted: bool
    _last_contact_s = float("-inf")
    _voters: set[str]
    _pre_votes: set[str] | None = None
    _pre_vote_round = 0
    _may_campaign = False
    _ballot_s = -inf
    _pre_voted_term = -1
    _time_started_term = -1
    _state_ms: Callable[[], int]
    _recovery: Recovery | None = None
    _configuration: Configuration
    _incarnation: int
    _incarnations: dict[Peer, int]
    _asked: dict[Peer, tuple[float, int]]

    @property
    def is_member(self) -> bool:
        """Whether this node is a member of the cluster, by the configuration in effect."""
        return self._me.id in self._configuration.members

    @property
    def _may_lead(self) -> bool:
        """Whether this node may stand for election.

        A node whose removal is in its log but not committed may still stand: the other nodes do not vote for a
        candidate with a shorter log, so they may need this node as leader to commit the removal (Raft 4.2.2).
        """
        if self.recovering or self.is_behind_disk:
            return False
        committed = self._journal.configuration_at(self.commit_index)
        is_needed = committed is not None and self._me.id in committed.members
        return self.is_member or is_needed

    @property
    def is_behind_disk(self) -> bool:
        """Whether this node's disk has stalled or does not keep up, so that the node should not lead."""
        return self._journal.is_behind_disk

    @property
    def disks_s(self) -> float:
        """The time to allow for two writes in a row, such as those of a candidate and of its voter."""
        return 2 * self._journal.write_s

    @property
    def recovering(self) -> bool:
        """Whether this node has to be brought up to date before it counts as a full member.

        That is the case after a restart without data, and while the node follows a cluster created by a forced
        bootstrap but has none of that cluster's entries yet.
        """
        return self._recovery is not None or self._is_between_histories

    @property
    def _is_between_histories(self) -> bool:
        """Whether a forced bootstrap lies between the term of this node's last entry and its current term."""
        return history_of(self.last_term) != history_of(self.term)

    def _ignores_history(self, message: messages.InTerm) -> bool:
        """Whether to ignore a message because a forced bootstrap separated the sender's cluster from this node's.

        A sender from before the bootstrap gets no answer, so that its terms stay below this node's. A sender from the
        forced cluster is ignored while this node has a leader, which an operator has to stop first. It gets no vote
        either if this node has committed more entries than the sender had before the bootstrap.
        """
        theirs, ours = history_of(message["term"]), history_of(self.term)
        if theirs <= ours:
            return theirs < ours
        last_index = cast("float", message.get("last_log_index", inf))  # Only `WithLogEnd` has this field.
        return self._has_leader_contact() or last_index <= self.commit_index

    @property
    def log_ms(self) -> int | None:
        """The time with which log entries are stamped, in ms since the Unix epoch; None until this node learns it."""
        return self._leader_clock.known_ms

    def _learn_time(self, node: Peer, message: messages.WithClocks) -> None:
        """Adopt the log's time from a message if it is unknown here: this node may win before it hears a leader."""
        self._leader_clock.note_wall_clock(node.id, message["wall_ms"])
        log_ms = message["log_ms"]
        if log_ms is not None and self.log_ms is None:
            self._leader_clock.follow(log_ms)

    def adjust_time(self, log_ms: int) -> None:
        """On the leader, periodically: steer the clock for entry stamps toward the wall clock, not below `log_ms`."""
        self._leader_clock.adjust(log_ms)

    def _on_request_vote(self, _node: Peer, message: messages.WithLogEnd) -> bool:
        if self._ignores_history(message):
            return False
        if self._recovery is None:
            return True
        # A node that lost its memory may already have voted in this term (Raft 3.8).
        if message["term"] > self.term:
            self._set_term(message["term"], None)
        return False

    def _on_response_vote(self, node: Peer, message: messages.InTerm) -> bool:
        """Whether this vote counts. `SyncObj.__onMessageReceived` adds it up, and leads once a majority voted."""
        # PySyncObj counts every vote message from any node as one more vote (Raft 3.4).
        counts = message["term"] == self.term and node in self._peers
        if not counts or node.id in self._voters or self._has_earlier_memory(node):
            return False
        self._voters.add(node.id)
        return True

    def _on_timeout_now(self, _node: Peer, _message: messages.InTerm) -> bool:
        return self._may_lead and self.is_member

    def _set_term(self, term: int, voted_for: str | None) -> None:
        if term != self.term:
            self._voters.clear()
        if voted_for is not None:
            self._has_voted = True
            self._ballot_s = self._clock.monotonic_s()
        if voted_for not in {None, self._me.id}:
            self._pre_votes = None  # Late pre-votes must not make this node depose the candidate of its choice.
        super()._set_term(term, voted_for)

    def _become_leader(self) -> None:
        if self.log_ms is None:
            self._time_started_term = self.term
        newest_ms = max(self._newest_stamp_ms(), self._state_ms())
        self._leader_clock.lead(newest_ms, [peer.id for peer in self._peers & self._connected])
        super()._become_leader()
        log.info("leader_elected", node=self._me.id, term=self.term)

    def _newest_stamp_ms(self) -> int:
        """The timestamp of the newest entry that has one, in ms; 0 if the log has none."""
        positions = range(len(self._journal) - 1, -1, -1)
        commands = (self._journal[position][0] for position in positions)
        newest = next((command for command in commands if command[:1] == REGULAR), None)
        return 0 if newest is None else log_entry.decode(newest[1:])[0]

    def _pre_vote(self) -> None:
        """Run a pre-vote: before an election, ask the others whether this node could win it (Raft 9.6).

        Without it, a node that returns from a partition or was stalled brings a higher term into a healthy cluster and
        deposes its leader.
        """
        self._may_campaign = self.is_alone or self._is_transferring
        is_time = self._election_at_s < self._clock.monotonic_s()
        if self.is_leader or self._may_campaign or not is_time:
            return
        if self._leader_clock.awaits_clocks([peer.id for peer in self._peers]):
            self._pre_votes = None
            self._election_at_s = self._clock.monotonic_s() + self._election_timeout_s()
            return
        if self._pre_votes is not None and self._is_majority(len(self._pre_votes) + 1):
            self._pre_votes = None
            self._may_campaign = True
            return  # the deadline has passed: SyncObj starts the election now
        self._election_at_s = self._clock.monotonic_s() + self._election_timeout_s()
        if self._leader is not None:
            self._leader = None
            silent_s = self._clock.monotonic_s() - self._last_contact_s
            log.info("leader_lost", term=self.term, silent_s=round(silent_s, 2))
        if not self._may_lead or self._awaits_disks():
            return
        self._pre_votes = set()
        self._pre_vote_round += 1
        last = {"last_log_index": self.last_index, "last_log_term": self.last_term}
        for peer in self._peers:
            self._send(peer, "pre_vote", round=self._pre_vote_round, **last)

    def _awaits_disks(self) -> bool:
        """Whether an election may still succeed once its votes are on disk, so that a new one would only spoil it."""
        return self._clock.monotonic_s() < self._ballot_s + self.disks_s

    def _may_start_election(self) -> bool:
        """Whether the pre-vote has allowed an election; PySyncObj asks this just before it starts one.

        PySyncObj reads the clock again, and the deadline may have passed since `_pre_vote` read it. Without this check,
        a node could then campaign although it cannot win, or although it lost its data and must not vote for itself.
        """
        return self._may_campaign

    def _on_pre_vote(self, node: Peer, message: messages.PreVote) -> bool:
        is_up_to_date = (message["last_log_term"], message["last_log_index"]) >= (self.last_term, self.last_index)
        may_vote = self._recovery is None and not self._has_leader_contact()
        if is_up_to_date and may_vote and not self._ignores_history(message):
            clocks = {"log_ms": self.log_ms, "wall_ms": self._clock.wall_ms()}
            self._send(node, "pre_vote_granted", round=message["round"], **clocks)
            # Only once in a term, because a node that asks again and again, and cannot win, must not hold up others.
            if self._pre_voted_term != self.term:
                self._pre_voted_term = self.term
                self._ballot_s = self._clock.monotonic_s()
        return False

    def _on_pre_vote_granted(self, node: Peer, message: messages.PreVoteGranted) -> bool:
        if self._pre_votes is None or message["round"] != self._pre_vote_round or node not in self._peers:
            return False
        if self._has_earlier_memory(node):
            return False
        if message["term"] > self.term:
            # PySyncObj ignores messages of an old term without an answer, so take over the newer term first. This node
            # may lead by now: a vote that it asked for earlier can arrive during the next pre-vote.
            self._step_down(message["term"])
        self._learn_time(node, message)
        self._pre_votes.add(node.id)
        if self._is_majority(len(self._pre_votes) + 1):
            self._election_at_s = 0.0
        return False

    def _has_leader_contact(self) -> bool:
        """Whether this node has heard from the leader within the minimum election timeout.

        On the leader, the result is whether a majority has shown signs of life within that time.
        """
        since_s = self._clock.monotonic_s() - self._timing.election_s_min
        if self.is_leader:
            heard = sum(self._alive_s.get(peer, 0) > since_s for peer in self._peers)
            return self._is_majority(heard + 1)
        return self._last_contact_s > since_s

    def _accept_leader(self, node: Peer, message: messages.FromLeader) -> None:
        """Accept the sender as leader of its term; leave the log alone (Raft 3.3)."""
        bare = {"type": "append_entries", "term": message["term"], "commit_index": self.commit_index}
        super()._receive(node, bare)
        self._leader_commit_index = message["commit_index"]

    def _is_outdated(self, node: Peer, message: messages.InTerm) -> bool:
        """Whether a message comes from a leader of an old term; if so, answer with the current term (Raft 3.3).

        PySyncObj does not answer. A node that reached a newer term without winning, and is refused pre-votes because
        the leader is healthy, would then never follow that leader again.
        """
        outdated = bool(message["term"] < self.term)
        if outdated and not self._ignores_history(message):
            self._send(node, "newer_term")
        return outdated

    def _on_newer_term(self, _node: Peer, message: messages.InTerm) -> bool:
        if message["term"] > self.term and not self._ignores_history(message):
            self._step_down(message["term"])
        return False

    def _step_down(self, term: int) -> None:
        """Take over a newer term, in which this node does not lead (Raft 3.3)."""
        self._set_term(term, None)
        self.resign()

    def resign(self) -> None:
        """Become a follower that knows no leader."""
        self._set_role(FOLLOWER)
        self._leader = None

    def _note_leader(self, _node: Peer, message: messages.FromLeader) -> None:
        self._last_contact_s = now_s = self._clock.monotonic_s()
        if "log_ms" in message:
            self._leader_clock.observe(message["log_ms"], message["term"], now_s)
        self._pre_votes = None
        self._ballot_s = -inf

    def _recover(self) -> None:
        recovery = self._recovery
        if recovery is None:
            return
        me = self._me.id
        last, held = (self.last_term, self.last_index), self._journal.entry_at(self.commit_index)
        committed = (0, 0) if held is None else (held.term, held.index)
        is_over = recovery.is_over(me, self._configuration.others(me), last, committed)
        if is_over and self._is_incarnation_logged():
            self._regain_vote()
        elif recovery.ask_again(self._clock.monotonic_s()):
            for peer in self._connected:
                self._send(peer, "recovery_query", round=recovery.round)

    def _is_incarnation_logged(self) -> bool:
        """Whether the log has the id of this node's data (incarnation), so that a return with older data is noticed.

        Also True if the log has no such ids. The entry must be committed, except with two members: there nothing is
        committed without this node, so its own copy of the entry has to suffice.
        """
        held = self._journal.configuration
        if len(self._configuration.members) != PAIR:
            held = self._journal.configuration_at(self.commit_index)
        me = self._me.id
        return held is None or not held.has_incarnations or held.incarnation_of(me) == self._incarnation

    def _has_earlier_memory(self, node: Peer) -> bool:
        """Whether a peer runs with outdated data: it reports another data id (incarnation) than the log has for it."""
        newest = self._configuration.incarnation_of(node.id)
        return newest not in {0, self._incarnations.get(node, newest)}

    def _regain_vote(self) -> None:
        self._recovery = None
        self._journal.set_voter()
        log.info("recovery_ended", term=self.term, index=self.last_index)

    @property
    def without_data(self) -> list[str]:
        """The ids of the members that do not count toward a majority now, because they lost their data or are new.

        Peers whose last recovery query came before the last commit are left out: that commit proves a working majority.
        """
        since_s, committed = self._clock.monotonic_s() - RECOVERING_S, self.commit_index
        asked = [(str(peer.id), *self._asked.get(peer, (since_s, 0))) for peer in self._peers]
        recent = [(node_id, index) for node_id, asked_s, index in asked if asked_s > since_s]
        found = [node_id for node_id, index in recent if index == committed]
        return sorted([*found, str(self._me.id)] if self._recovery is not None else found)

    @property
    def is_majority_without_data(self) -> bool:
        """Whether so many members are recovering from a loss of their data that nothing can be committed."""
        return not self._is_majority(1 + len(self._peers) - len(self.without_data))

    def _on_recovery_query(self, node: Peer, message: messages.RecoveryQuery) -> bool:
        self._asked[node] = self._clock.monotonic_s(), self.commit_index
        self._send(
            node,
            "recovery_answer",
            round=message["round"],
            is_empty=self.last_index == 1 and not self._has_voted,
            last_index=self.last_index,
            # An uncommitted configuration may be undone, so it must not decide which nodes are asked.
            leads=self.is_leader and not self._has_open_configuration(),
            members=list(self._configuration.members),
        )
        return False

    def _has_open_configuration(self) -> bool:
        """Whether the set of members in effect comes from a log entry that is not committed yet."""
        committed = self._journal.configuration_at(self.commit_index)
        if committed is None:
            return self._configuration.number > 1
        return committed.members.keys() != self._configuration.members.keys()

    def _on_recovery_answer(self, node: Peer, message: messages.RecoveryAnswer) -> bool:
        if self._recovery is not None and self._recovery.answered(node.id, message, self.last_index):
            self._send(node, "apply_command", command=REGULAR + log_entry.TICK)
        return False


class Recovery:
    """Decides when a node that lost its data may vote and count toward a majority again. Does no I/O.

    Votes that the node gave and entries that it acknowledged before may still count, but it does not know them. So it
    must not vote, campaign, or count toward a majority before it holds an entry that

    - a leader appended after this node came back, and
    - a majority committed without this node.

    Every majority that could still include an old vote or acknowledgement shares a node with the majority that
    committed this entry. DESIGN.md shows why the old votes and acknowledgements are then harmless.

    _answers: {node id: its answer} in the current round of queries.
    _leader: term of the newest leader that answered, and its last log index in its first answer.
    _members: the members according to that leader.
    """

    def __init__(self) -> None:
        self.round = 0
        self._asked_s = float("-inf")
        self._answers: dict[str, messages.RecoveryAnswer] = {}
        self._leader: Place = (0, 0)
        self._members: list[str] = []

    def ask_again(self, now_s: float) -> bool:
        """Whether it is time to ask the peers for their state again; if so, start a new round of queries."""
        if now_s - self._asked_s < ASK_AGAIN_S:
            return False
        self._asked_s = now_s
        self.round += 1
        self._answers.clear()
        return True

    def answered(self, node_id: str, answer: messages.RecoveryAnswer, last_index: int) -> bool:
        """Record a peer's answer to a recovery query; return True if the peer leads and should be asked for an entry.

        Recovery needs a new entry, and without clients none might come for a long time. Answers to earlier rounds are
        ignored, since the peer may have lost its data since. `last_index` is the last index of this node's log.
        """
        if answer["round"] != self.round:
            return False
        self._answers[node_id] = answer
        term, _ = self._leader
        if not answer["leads"] or answer["term"] < term:
            return False
        self._members = answer["members"]
        if answer["term"] > term:
            self._leader = answer["term"], answer["last_index"]
            return True
        return bool(last_index >= answer["last_index"])

    def is_over(self, me: str, others: Collection[str], last: Place, committed: Place) -> bool:
        """Whether this node has recovered, and is a full member again.

        others: the other members that this node knows of.
        last: (term, index) of the last entry in this node's log.
        committed: (term, index) of the last entry that this node knows to be committed.
        """
        answers = self._answers
        if all(other in answers and answers[other]["is_empty"] for other in others):
            return True
        # Use the members from that leader's committed log: this node's `--peers` may be outdated.
        if me not in self._members:
            return False
        term, index = self._leader
        (last_term, last_index), (committed_term, committed_index) = last, committed
        if len(self._members) == PAIR:
            # All old votes and acknowledgements went to the other member, which leads. An entry of its term in this log
            # shows that both logs agree.
            return last_term == term and last_index >= index
        return committed_term == term and committed_index > index
