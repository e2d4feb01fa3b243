"""One member of the Raft group: proposals, applying committed entries, and log compaction.

`Consensus` extends PySyncObj 0.3.17 and overrides the methods that could lose or duplicate acknowledged
entries. Votes are in elections.py, AppendEntries in log_replication.py, and members in membership.py; DESIGN.md lists
every fix. Entries are opaque bytes here: once committed, they are passed to `on_apply` in log order.

The event loop calls, in each iteration: `poll` (read from the connections), `begin_iteration`, `tick` (elect,
commit, apply, send) and `flush` (begin to write the log, and send the messages that wait for no write).
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import pysyncobj
import pysyncobj.syncobj as pysyncobj_module
from pysyncobj import SyncObjConf

from cqueue.errors import Unusable
from cqueue.server.core.snapshots import Piece
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.raft import messages
from cqueue.server.raft.clock import Clock, LeaderClock
from cqueue.server.raft.compaction import COMPACT_BYTES, TRAILING_ENTRIES, LogCompaction
from cqueue.server.raft.configuration import MEMBERS, Origin, short_digest, single_log_name
from cqueue.server.raft.elections import Recovery
from cqueue.server.raft.held_proposals import HeldProposals, Proposal
from cqueue.server.raft.lag import Lag
from cqueue.server.raft.member_changes import MemberChanges
from cqueue.server.raft.membership import Membership
from cqueue.server.raft.messages import Message
from cqueue.server.raft.origins import WITH_LOG_END, Origins
from cqueue.server.raft.outages import Outages
from cqueue.server.raft.pysyncobj_base import LEADER, NO_OP, PYSYNCOBJ_VERSION, REGULAR, LoopPoller, Peer, Timing
from cqueue.server.raft.raft_log import Entry, Journal
from cqueue.server.raft.snapshots import EncodeState, Image, Snapshots

FULL_TICK_S: Final = 0.02
"""Under load, the event loop checks its timers only this often, in a so-called full iteration."""
MAINTAIN_S: Final = 0.2
"""The time between two runs of the journal's background work, such as deleting a file."""
FORWARD_MS_MAX: Final = 10_000
"""The leader ignores a forwarded request that is older, as after a stalled disk or link, or a frozen process."""
_NEVER: Final = 1 << 60


class Consensus(Membership):
    """One member of the Raft group.

    changes, origins, outages, compaction: the parts, which have state of their own. This class passes events to them.
    is_full_tick: whether this iteration of the event loop also checks timers. That happens every `FULL_TICK_S`, when a
        heartbeat or election is due, and always while the members or the leader change or this node recovers.
    applying_s: how long it took to apply all entries since this node started.
    on_lost: called with the ticket of a proposal that the leader does not hold; see `ask_for`.
    _ticket: the last ticket that this node has given to a proposal. The first one is random, as a node may restart.
    _full_tick_index, _full_tick_leader: the applied index and the leader when the last such iteration began.

    Args:
        node_id: this node's host:port.
        peers: the other members' host:port, used until a log names the members.
        incarnation: an id for this node's data, unique to this start. An id that is stored on disk takes precedence.
        on_apply: called with (index, entry bytes) for each committed entry, in order, once.
        on_install: called with the state of an installed snapshot, which replaces the present state.
        state: encodes the present state; called in a forked child.
        state_bytes: memory used by the state; shows when the state has shrunk and a snapshot pays off.
        state_ms: the log's time in the state, before which no leader starts that time.
        transport: factory, called with (this object, own node, other nodes); see `HoldingTransport`.
        restored: the snapshot the present state was restored from, if any.
        level_max: the highest feature level this node can decode (cqueue.server.core.types.feature_level).
        hold_level: see `Membership`.
        repair: see `Origins`.

    Raises:
        Unusable: another version of PySyncObj is installed.
        UnreadableEntry: the members have agreed on a higher feature level than this node can decode.
    """

    _full_tick_at_s = _maintain_at_s = 0.0
    _full_tick_index = -1
    _full_tick_leader: Peer | None = None

    def __init__(
        self,
        node_id: str,
        peers: Iterable[str],
        *,
        incarnation: int,
        journal: Journal,
        snapshots: Snapshots,
        timing: Timing,
        clock: Clock,
        transport: Callable[[Any, Any, set[Any]], Any],
        on_apply: Callable[[int, bytes], None],
        on_install: Callable[[Piece], None],
        state: EncodeState,
        restored: Image | None = None,
        state_bytes: Callable[[], int] = lambda: 0,
        state_ms: Callable[[], int] = lambda: 0,
        level_max: int = LEVEL,
        hold_level: int = 0,
        compact_bytes: int = COMPACT_BYTES,
        trailing_entries: int = TRAILING_ENTRIES,
        repair: str = "restart it",
    ) -> None:
        if pysyncobj.version.VERSION != PYSYNCOBJ_VERSION:
            raise Unusable(f"PySyncObj {pysyncobj.version.VERSION} is installed; cqueue needs {PYSYNCOBJ_VERSION}")
        self.level_max = level_max
        self.hold_level = hold_level
        self._journal = journal
        self._snapshots = snapshots
        self._timing = timing
        self._clock = clock
        self._on_apply = on_apply
        self._on_install = on_install
        self._state = state
        self._state_ms = state_ms
        self._held = HeldProposals()
        self._ticket = incarnation
        self.on_lost: Callable[[int], None] = lambda _ticket: None
        self.compaction = LogCompaction(
            journal, snapshots, state, state_bytes, compact_bytes=compact_bytes, trailing_entries=trailing_entries
        )
        self._leader_clock = LeaderClock(clock)
        self.outages = Outages(clock, self._leader_clock, timing.heartbeat_s, self._majority_answered_s)
        self._lag = Lag(timing.election_s_max)
        self._has_voted = not journal.was_empty
        self._voters = set()
        self._begin_replication()
        self.is_awaited = lambda: True
        self.applying_s = 0.0
        self.is_full_tick = True
        # Handlers by message type. A handler returns whether PySyncObj should process the message as well.
        self.heard: set[str] = set()  # who has sent a part, or a message for `on_message`; the reader clears it
        self._checks: dict[str, Callable[[Peer, Any], bool]] = {
            "alive": self._on_alive,
            "append_entries": self._on_append_entries,
            "apply_command": self._on_apply_command,
            "committed": self._on_committed,
            "configuration": self._on_configuration,
            "install_snapshot": self._on_install_snapshot,
            "newer_term": self._on_newer_term,
            "next_node_idx": self._on_next_node_idx,
            "other_history": self._on_other_history,
            "pre_vote": self._on_pre_vote,
            "pre_vote_granted": self._on_pre_vote_granted,
            "proposal_lost": self._on_proposal_lost,
            "proposal_query": self._on_proposal_query,
            "recovery_answer": self._on_recovery_answer,
            "recovery_query": self._on_recovery_query,
            "request_vote": self._on_request_vote,
            "response_vote": self._on_response_vote,
            "snapshot_received": self._on_snapshot_received,
            "synced": self._on_synced,
            "timeout_now": self._on_timeout_now,
        }
        journal.reconcile(restored)
        members = {node_id, *peers}
        if len(members) == 1 and journal.configuration is None:
            # Whatever the data was before, no other node has what this run will add to it.
            journal.set_origin(Origin(f"single-{short_digest(incarnation)}"))
        journal.name_source(snapshots)
        others = self._begin_with(incarnation, node_id, members)
        # The parts have to exist before PySyncObj's constructor runs, because it reads every property.
        self.origins = Origins(self, journal, repair)
        self.changes = MemberChanges(self, self.origins, journal.writer, clock, timing)
        self._checks["giving_way"] = self.changes.slow_leader.on_message
        # PySyncObj's own clock, the kernel's raw one, drifts from the monotonic clock.
        pysyncobj_module.monotonicTime = clock.monotonic_s
        with _replaced_parts(journal):
            super().__init__(Peer(node_id), others, _conf_of(timing), nodeClass=Peer, transportClass=transport)
        self._transport.on_part = self._on_part
        if restored is not None:
            self.applied_index = restored.index
            self.commit_index = max(self.commit_index, restored.index)
        self._peers = self._others()
        if self.is_alone:
            self._election_at_s = 0.0
        elif not journal.is_voter:
            self._recovery = Recovery()
        self.origins.check()

    @property
    def peer_states(self) -> list[tuple[str, bool]]:
        """Each other member's id, and whether it is connected."""
        return [(member, self.is_connected(Peer(member))) for member in self._configuration.others(self.node_id)]

    @property
    def why_unreachable(self) -> str:
        """See `HoldingTransport`."""
        return self._transport.why_unreachable

    @property
    def slow_links(self) -> dict[str, int]:
        """{node id: bytes per second} for the nodes whose messages take long to arrive here."""
        return self._transport.slow_links.rates(self._clock.monotonic_s())

    @property
    def applied_term(self) -> int:
        """Term of the last applied entry; the log keeps that entry at least until a later one is applied."""
        held = self._journal.entry_at(self.applied_index)
        return 0 if held is None else held.term

    @property
    def has_unapplied(self) -> bool:
        """Whether the log holds entries that are not applied yet."""
        return self.applied_index < self.last_index

    def unapplied(self) -> list[Entry]:
        """The entries in the log that are not applied yet; they may not be committed."""
        return [] if not self.has_unapplied else self._journal.slice(self.applied_index + 1, _NEVER)

    def applied_from(self, index: int, bytes_max: int) -> list[Entry]:
        """The applied entry `index`, and about `bytes_max` of the applied entries after it; empty if it is gone."""
        journal = self._journal
        if not journal[0].index <= index <= self.applied_index:
            return []
        entries = journal.slice(index, 0)[:1] + journal.slice(index + 1, bytes_max)[: self.applied_index - index]
        # A no-op at the beginning of the log may stand for another entry, which is in a snapshot.
        return [] if index == journal[0].index and entries[0].command == NO_OP else entries

    @property
    def log_name(self) -> str:
        """Names this log: the name survives restarts, but not a restore or a forced bootstrap."""
        return single_log_name(self._incarnation) if self.is_single else self.origins.name

    @property
    def is_current(self) -> bool:
        """Whether a leader is known, and this node has applied every entry that the leader is known to have committed.

        A leader counts as current once it has applied the no-op entry that opens its term: before that, it may not know
        of everything its predecessor committed (Raft 6.4).
        """
        if self.recovering or self.leader_id is None:
            return False
        if self.is_leader:
            return self.applied_index >= self._no_op_index
        known = self._leader_commit_index
        return known is not None and self.applied_index >= known

    @property
    def keeps_up(self) -> bool:
        """Whether this node is current, or is a follower that applies committed entries within an election timeout."""
        return self.is_current or (self._is_following and self._lag.is_short(self._clock.monotonic_s()))

    @property
    def _is_following(self) -> bool:
        return self._leader is not None and not self.is_leader and not self.recovering

    @property
    def lacks_committed(self) -> bool:
        """Whether the leader has committed entries that this node has not received."""
        return (self._leader_commit_index or 0) > self.last_index

    def now_ms(self) -> int:
        """The time with which the leader stamps new log entries, in ms since the Unix epoch."""
        return self._leader_clock.now_ms()

    def on_message(self, kind: str, handler: Callable[[str, Any], None]) -> None:
        """Register `handler` for a message type that Raft does not use; it is called with (node id, message)."""

        def check(node: Peer, message: Message) -> bool:
            self.heard.add(str(node.id))
            handler(str(node.id), message)
            return False

        self._checks[kind] = check

    def propose(self, data: bytes, ticket: int = 0) -> None:
        """Propose an entry: append it if this node leads, else forward it to the leader.

        There is no callback, and a proposal may be lost or appended twice. The proposer recognises its entry when it is
        applied. With a `ticket` from `new_ticket`, the proposer can find out whether to propose it again (`ask_for`).
        """
        if self._role == LEADER:
            self._take_proposal(self._me, ticket, data)
        elif self._leader is not None:
            self._send(self._leader, "apply_command", command=REGULAR + data, sent_ms=self.now_ms(), ticket=ticket)

    def new_ticket(self) -> int:
        """A number for one call of `propose`."""
        self._ticket += 1
        return self._ticket

    def ask_for(self, ticket: int) -> None:
        """Have `on_lost` called, now or later, unless the leader holds the proposal with this ticket.

        The question follows the proposal on the same connection, so a proposal that is still under way is not lost.
        Without a connection to a leader, the proposal counts as lost. The question or its answer may be lost, too.
        """
        if self._role == LEADER:
            if not self._held.holds(self._me, ticket, self.applied_index):
                self.on_lost(ticket)
        elif self._leader in self._connected:
            self._send(self._leader, "proposal_query", ticket=ticket, applied=self.applied_index)
        else:
            self.on_lost(ticket)

    def is_late(self, message: messages.Forwarded) -> bool:
        """Whether a forwarded request was under way for too long."""
        return "sent_ms" in message and self.now_ms() - message["sent_ms"] > FORWARD_MS_MAX

    def poll(self, timeout_s: float) -> None:
        """Wait at most `timeout_s` seconds for messages, and handle those that have arrived."""
        self._journal.writer.on_idle()
        self._poller.wait(timeout_s)

    def begin_iteration(self) -> None:
        """Note a write that has ended, and decide whether this iteration also checks timers (`is_full_tick`)."""
        if self._journal.is_writing:
            stored_index = self._journal.stored_index
            self._journal.end_write()
            if self._role == LEADER and self._journal.stored_index > stored_index:
                self._send_synced()
        now_s = self._clock.monotonic_s()
        is_changing = self.changes.is_busy or self._recovery is not None or self._leader is not self._full_tick_leader
        self.is_full_tick = is_changing or now_s >= self._full_tick_at_s or now_s >= self._due_s()
        if self.is_full_tick:
            self._full_tick_at_s = now_s + FULL_TICK_S
            self._full_tick_index, self._full_tick_leader = self.applied_index, self._leader

    def tick(self) -> None:
        """Commit, apply and send pending entries; if `is_full_tick` is set, also run elections and other timers."""
        if self._held.waiting:
            self._append_waiting()
        if self.is_full_tick:
            if self._role == LEADER:
                self.outages.note_service()
                self._commit_replicated()
            self.origins.check()
            self._recover()
            self._bear_with_full_links()
            self._pre_vote()
            self._follow_removals()
            self.changes.advance()
            self.doTick(0)
            commit_index = self._leader_commit_index if self._is_following else None
            self._lag.note(self.applied_index, commit_index, self._clock.monotonic_s())
        elif self._peers:
            if self._unsent_commit and self.is_leader:
                self._commit_replicated()
            self._apply_committed()
            self._send_pending()
        if not self._peers and self._role == LEADER:
            self._commit_replicated()
            self._apply_committed()

    def takes_proposals(self) -> bool:
        """False without a leader, and while the only member writes, whose next entry may as well grow until then."""
        return self._leader is not None and (not self._journal.is_writing or bool(self._peers))

    def flush(self) -> None:
        """Begin to write the journal's changes, and send the messages whose promises are on disk (Raft 3.8)."""
        if not self._journal.is_writing:
            maintains = self.is_full_tick and self._clock.monotonic_s() >= self._maintain_at_s
            if maintains:
                self._maintain_at_s = self._clock.monotonic_s() + MAINTAIN_S
            self._journal.begin_write(maintains=maintains)
        self._transport.flush()
        self._commit_quorum()

    def wait_s_max(self) -> float:
        """How long the loop may wait for messages before the next iteration is due, in seconds."""
        due_s = self._due_s()
        if self._full_tick_at_s < due_s and not self.is_settled:
            due_s = self._full_tick_at_s
        if self._announce_at_s < due_s and self._role == LEADER:
            due_s = self._announce_at_s
        return min(max(due_s - self._clock.monotonic_s(), 0.001), self._timing.heartbeat_s)

    @property
    def is_settled(self) -> bool:
        """Whether the last loop iteration checked the timers, and no entry has been applied since it began."""
        return self.is_full_tick and self._full_tick_index == self.applied_index

    def _due_s(self) -> float:
        """When the next heartbeat (leader) or election (follower, candidate) is due, on the monotonic clock."""
        leads = self._role == LEADER
        return self._heartbeat_at_s if leads else self._election_at_s

    def _on_apply_command(self, node: Peer, message: messages.Proposal) -> bool:
        if not self.is_late(message):
            self._proposer = node
            self._idle.discard(node)
            self._take_proposal(node, message.get("ticket", 0), message["command"][1:], message.get("sent_ms", 0))
        return False

    def _on_proposal_query(self, node: Peer, message: messages.ProposalQuery) -> bool:
        if not self.is_leader or not self._held.holds(node, message["ticket"], message["applied"]):
            self._send(node, "proposal_lost", ticket=message["ticket"])
        return False

    def _on_proposal_lost(self, _node: Peer, message: messages.ProposalLost) -> bool:
        self.on_lost(message["ticket"])
        return False

    @property
    def _may_append(self) -> bool:
        return self._role == LEADER and not self.changes.is_handing_over

    def _take_proposal(self, proposer: Peer, ticket: int, data: bytes, sent_ms: int = 0) -> None:
        """Append a proposal, or let it wait for the end of a silence.

        If this node does not lead, the proposal is dropped: the proposer notices, and proposes it again. So is a
        proposal without a ticket during a silence, because its repetitions would pile up.
        """
        if not self._may_append:
            return
        if not self.outages.is_silent():
            if self._held.waiting:
                self._append_waiting()
            self._append_proposal(proposer, ticket, data)
        elif ticket:
            self._held.waiting.append(Proposal(proposer, ticket, data, sent_ms or self.now_ms()))

    def _append_waiting(self) -> None:
        """Once a silence is over, append the proposals that have waited for that, unless they are too old by now."""
        if self._may_append and self.outages.is_silent():
            return
        waiting, self._held.waiting = self._held.waiting, []
        for proposer, ticket, data, sent_ms in waiting:
            if self._may_append and self.now_ms() - sent_ms <= FORWARD_MS_MAX:
                self._append_proposal(proposer, ticket, data)

    def _append_proposal(self, proposer: Peer, ticket: int, data: bytes) -> None:
        # The entry follows the newest configuration in the log, and so cannot be committed without it.
        for entry in self.outages.stamp(data, self._configuration.level):
            index = self._append(entry)
        if ticket:
            self._held.note_appended(proposer, ticket, index)

    def _receive(self, node: Peer, message: Message) -> None:
        if (node not in self._levels or message["type"] in WITH_LOG_END) and not self.origins.admits(node, message):
            return
        check = self._checks.get(message["type"])
        if check is None or check(node, message):
            super()._receive(node, message)
        if self._journal.configuration is not self._configuration:
            self._follow_configuration()

    def _send_pending(self) -> None:
        """Send this iteration's new entries in one AppendEntries, or announce the new commit index.

        PySyncObj sends one message per command, or waits for the next heartbeat.
        """
        if self._role == LEADER:
            if self._unsent_entries:
                self._send_append_entries()
            elif self._unsent_commit or self._clock.monotonic_s() >= self._announce_at_s:
                self._send_committed()
        self._unsent_entries = self._unsent_commit = False

    def _apply_committed(self) -> bool:
        """Apply committed entries, each exactly once.

        PySyncObj runs a command that raises again on every tick, for ever and on every node, and applies an entry twice
        when a callback raises. Here the index advances first; an exception from `on_apply` is a fault of this node and
        ends its process.
        """
        applied = self.applied_index
        if applied >= self.commit_index:
            return False
        begun_s = self._clock.monotonic_s()
        while self.applied_index < self.commit_index:
            index = self.applied_index + 1
            if self._journal.entry_at(index) is None:
                break
            command, self.applied_index = self._journal.command_at(index), index
            if command[:1] == REGULAR:
                self._on_apply(index, command[1:])
            elif command[:1] not in {NO_OP, MEMBERS}:
                raise log_entry.UnreadableEntry(f"log entry {index} has the unknown kind {command[0]}")
        if self.applied_index != applied:
            self._unsent_commit = True
            taken_s = self._clock.monotonic_s() - begun_s
            self.applying_s += taken_s
            self.compaction.applying_s += taken_s
        return False

    # -- events for the parts ------------------------------------------------------------------

    def _on_connected(self, node: Peer) -> None:
        self.origins.on_connected(node)  # which calls `use_connection` once the origins are known to match

    def _on_configuration(self, node: Peer, message: messages.Introduction) -> bool:
        return self.origins.admits_version(node, message) and super()._on_configuration(node, message)

    def _on_disconnected(self, node: Peer) -> None:
        self.origins.on_disconnected(node)
        self.forget_connection(node)

    def _become_leader(self) -> None:
        is_new_cluster = self.last_index == 1
        self.changes.on_elected()
        self._held = HeldProposals()
        super()._become_leader()
        self.outages.on_elected(is_new_cluster=is_new_cluster)

    def _learn_time(self, node: Peer, message: messages.WithClocks) -> None:
        super()._learn_time(node, message)
        if not self.is_leader or not self._is_time_unused():
            return
        if self._leader_clock.catch_up([peer.id for peer in self._peers]):
            self.outages.end_outage()

    def _is_time_unused(self) -> bool:
        """Whether no entry can have begun a lease or a delay since all nodes were down, which a jump would shorten."""
        return self._time_started_term == self.term and not self.outages.has_stamped

    def _note_leader(self, node: Peer, message: messages.FromLeader) -> None:
        self.origins.on_leader_message(node)
        super()._note_leader(node, message)
        self.outages.on_leader_message(message)

    def _on_part(self, node: Peer) -> None:
        if node in self._connected:
            self.heard.add(str(node.id))
            super()._on_part(node)

    def _on_next_node_idx(self, node: Peer, message: messages.Acknowledgement) -> bool:
        if self.changes.is_adding(node) and message["success"] and self._is_answer(node, message):
            self.changes.on_progress(message["next_node_idx"] - 1, message["life"])
        return super()._on_next_node_idx(node, message)

    def _on_other_history(self, node: Peer, message: messages.OtherHistory) -> bool:
        self.changes.on_refused(node, message["why"])
        return False

    def _compact_log(self) -> None:
        self.compaction.is_in_use = self._is_snapshot_in_use()
        self.compaction.advance(self.applied_index)


def _conf_of(timing: Timing) -> SyncObjConf:
    return SyncObjConf(
        autoTick=False,
        raftMinTimeout=timing.election_s_min,
        raftMaxTimeout=timing.election_s_max,
        appendEntriesPeriod=timing.heartbeat_s,
        leaderFallbackTimeout=timing.fallback_s,
        connectionTimeout=_NEVER,
        appendEntriesUseBatch=True,
        commandsWaitLeader=False,
        logCompactionMinEntries=_NEVER,
        logCompactionMinTime=_NEVER,
    )


@contextmanager
def _replaced_parts(journal: Journal) -> Iterator[None]:
    """Patch PySyncObj so that `SyncObj.__init__` uses `journal` and a `LoopPoller`; it has no arguments for them."""
    originals = pysyncobj_module.createJournal, pysyncobj_module.createPoller
    pysyncobj_module.createJournal = lambda _file: journal
    pysyncobj_module.createPoller = lambda _kind: LoopPoller()
    try:
        yield
    finally:
        pysyncobj_module.createJournal, pysyncobj_module.createPoller = originals
