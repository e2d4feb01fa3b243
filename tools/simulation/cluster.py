"""The simulated cluster: starts, runs, crashes and restarts real replicas, and compares what they do.

`Cluster.log` has the one entry that was applied at each index, collected from all nodes across restarts; a node that
applies a different one is a violation. The cluster also checks the leader of each term, the content of all logs by
index and term, and the checksum of the state at the same index.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from traceback import format_exc
from typing import Final
from zlib import crc32

import pysyncobj.syncobj as pysyncobj_module
from msgspec import Struct

from cqueue.errors import Unusable
from cqueue.server.core.state.change_feed import ChangeFilter
from cqueue.server.core.state_machine import StateMachine
from cqueue.server.core.types import constants, log_entry
from cqueue.server.core.types.feature_level import LEVEL, LEVEL_MIN, level_of
from cqueue.server.core.types.log_entry import UnreadableEntry
from cqueue.server.node.ipc import ADD, encode
from cqueue.server.raft import rejoin
from cqueue.server.raft.clock import SLEW
from cqueue.server.raft.compaction import TRAILING_ENTRIES
from cqueue.server.raft.configuration import MEMBERS, decode_members, history_of
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.pysyncobj_base import NO_OP, REGULAR, Timing
from cqueue.server.raft.raft_log import Entry, NotWritten, Store
from cqueue.server.raft.snapshots import FileSnapshots
from cqueue.server.replica import backups, event_loop
from cqueue.server.replica.replica import Replica
from tools.simulation.disk import Crashed, Disk
from tools.simulation.journal import SimJournal, SimWriter
from tools.simulation.network import Network, SimTransport
from tools.simulation.virtual_time import Inline, NodeClock, World

REQUEST_TIMEOUT_S: Final = 5.0
WAKE_S_MIN, WAKE_S_MAX = 0.0002, 0.003
"""Delay between an event at a node and the event loop iteration that handles it."""
SKEW_MS_MAX: Final = 60_000
EVENTS_MAX: Final = 100
LEVEL_SIMULATED: Final = LEVEL + 1
"""The feature level of a simulated newer version, which does not differ otherwise."""
OPERATOR_S: Final = 0.5
"""The time until a simulated operator restarts a node that failed to start or needs a newer version."""
STATES_EVERY: Final = 50
"""The states of the nodes are compared at every log index that is a multiple of this number."""
STAMP_LATE_S_MAX: Final = 4.0
"""How far the log's time may fall behind at a leader change, since slow links and pauses delay the last timestamp."""


class Setup(Struct, frozen=True):
    """The kind of cluster to simulate.

    durable: nodes keep a journal; otherwise they work in memory. fsync: their `--fsync` setting. spares: nodes that are
    running but not members at first. bounds: limits for jobs and bytes. level_max: the feature level that the nodes
    support at first (types.feature_level). number: the cluster's range of job ids (types.id_ranges).
    is_restored: the members begin with the backup of an empty queue. first: the number in the first node's id.
    jitter_s: the average time of a write on a healthy disk.
    """

    nodes: int
    spares: int = 0
    durable: bool = True
    compact_bytes: int = 1 << 40
    trailing_entries: int = TRAILING_ENTRIES
    bounds: tuple[int, int] = constants.JOBS_MAX_DEFAULT, constants.BYTES_MAX_DEFAULT
    level_max: int = LEVEL
    fsync: str = "always"
    number: int | None = None
    is_restored: bool = False
    first: int = 1
    jitter_s: float = 0.0


class Cluster:
    """All simulated nodes and their network, with the records that check Raft's safety across nodes.

    log: {index: entry}.
    applied_by: {index: the node that applied the entry first, with the number of its start}.
    leaders: {term: node}.
    appended: {(index, term): command}.
    states: {index: checksum of the state after it}.
    violations: the failed checks, as sentences.
    lost_entries: a power loss took entries that a node had acknowledged, which is possible without `--fsync always`.
    unexcused: the violations that count even if `lost_entries` is set.
    """

    def __init__(self, world: World, setup: Setup) -> None:
        self.world = world
        self.setup = setup
        self.ids = [f"n{number}:1" for number in range(setup.first, setup.first + setup.nodes + setup.spares)]
        self.first_ids = self.ids[: setup.nodes]
        self.network = Network(world, self.ids, self.wake)
        skew = partial(world.random.randint, -SKEW_MS_MAX, SKEW_MS_MAX)
        self.nodes = {node_id: SimNode(node_id, world, NodeClock(world, skew()), setup) for node_id in self.ids}
        self.log: dict[int, bytes] = {}
        self.applied_by: dict[int, str] = {}
        self.leaders: dict[int, str] = {}
        self.appended: dict[tuple[int, int], bytes] = {}
        self.states: dict[int, int] = {}
        self.feeds: dict[int, int] = {}
        self.log_time = LogTime(self)
        self.violations: list[str] = []
        self.unexcused: list[str] = []
        self.lost_entries = False
        pysyncobj_module.random = world.random
        for node_id in self.ids:
            if setup.is_restored and node_id in self.first_ids:
                self.nodes[node_id].restore_first_backup()
            self.start(node_id)

    # -- starting and stopping nodes -----------------------------------------------------------

    def start(self, node_id: str) -> None:
        """Start a node from the content of its disk."""
        node = self.nodes[node_id]
        if node.replica is not None:
            return
        node.lives += 1
        node.life = f"{node_id} in life {node.lives}"
        node.stop_by_s = None
        try:
            with node.disk.in_use():
                node.replica, node.consensus = replica, consensus = self._open(node)
        except UnreadableEntry as error:
            node.disk.crash()
            self._install_newer(node, error)
            return
        except (Crashed, NotWritten, Unusable) as error:
            self._cannot_start(node, error)
            return
        if node.unstored_term > consensus.term:
            # As the only member, it had begun to lead a term of which neither its disk nor another node has learned.
            self.leaders.pop(node.unstored_term, None)
            self.appended = {place: held for place, held in self.appended.items() if place[1] != node.unstored_term}
        self._note_lost(node)
        self.world.log(f"{node_id} starts, life {node.lives}, applied {replica.index}")
        self.network.up(node_id)
        self.wake(node_id)

    def _open(self, node: SimNode) -> tuple[Replica, Consensus]:
        session = self.world.random.getrandbits(63) | 1
        replica = Replica(
            session=session,
            clock=node.clock,
            mode="durable" if self.setup.durable else "replicated-memory",
            request_timeout_s=REQUEST_TIMEOUT_S,
            bounds=self.setup.bounds,
            cluster_number=self.setup.number,
            events_max=EVENTS_MAX,
            start=Inline,
        )
        replica.guard.is_on = False
        replica.send_answers = node.answer
        node.disk.jitter_s = self.setup.jitter_s
        writer = SimWriter(self.world, node.disk, partial(self._schedule, node, WAKE_S_MIN))
        journal, kept = node.open(writer, (lambda _entry: None) if node.is_stray else self._on_append)
        if kept.load() is not None:
            replica.restore(kept.state())
        consensus = Consensus(
            node.id,
            [other for other in self.first_ids if other != node.id],
            incarnation=session,
            journal=journal,
            snapshots=kept,
            timing=Timing(),
            clock=node.clock,
            transport=partial(SimTransport, network=self.network),
            # `_on_apply` is looked up late, because `forks` replaces it.
            on_apply=replica.on_apply if node.is_stray else lambda index, data: self._on_apply(node, index, data),
            on_install=replica.restore,
            state=replica.state,
            state_bytes=lambda: replica.machine.state.bytes,
            state_ms=lambda: replica.machine.now_ms,
            restored=kept.latest,
            level_max=node.level_max,
            compact_bytes=self.setup.compact_bytes,
            trailing_entries=self.setup.trailing_entries,
        )
        replica.attach(consensus)
        return replica, consensus

    def _cannot_start(self, node: SimNode, error: Exception) -> None:
        """Retry a start after a crash or disk error. Any other failure is a violation, unless files are damaged."""
        again = isinstance(error, Crashed) or node.disk.has_failed
        node.disk.crash()
        # The directory's name differs in each run, so it is left out of the trace.
        why = f"{node.id} cannot start: {(str(error) or 'it crashes').replace(str(node.disk.path), 'DIR')}"
        self.world.log(why)
        if again:
            self.world.after(OPERATOR_S, self.start, node.id)
        elif not node.disk.is_damaged:
            self._violate(why)

    def _note_lost(self, node: SimNode) -> None:
        """Report a violation if a restarted node lacks stored entries, unless a power cut took unsynced data."""
        if node.has_lost_entries:
            lost = f"{node.life} has lost entries that it had stored"
            self.world.log(lost)
            if node.disk.has_lost_power and self.setup.fsync != "always":
                self.lost_entries = True
            elif not node.is_as_snapshot:
                self._violate(lost)
        if node.consensus is not None:  # forget entries that an interrupted commit did not write
            node.disk.stored = (node.consensus._journal[-1][1:],)
        node.disk.has_lost_power = node.disk.is_damaged = False

    def _install_newer(self, node: SimNode, why: UnreadableEntry) -> None:
        """Install a newer version on a node that stopped because it cannot read an entry, as an operator would."""
        self.world.log(f"{node.id} stops: {why}")
        if node.supports >= LEVEL_SIMULATED:
            self.violations.append(f"{node.id} stopped though its version is the newest: {why}")
        if node.replica is not None:
            self._end(node, wipe=False)
        node.level_max = LEVEL_SIMULATED
        self.world.after(OPERATOR_S, self.start, node.id)

    def crash(self, node_id: str, *, wipe: bool) -> None:
        """Crash a node; with `wipe` it loses its disk, too."""
        node = self.nodes[node_id]
        if node.replica is None:
            return
        self.world.log(f"{node_id} crashes{' and loses its disk' if wipe else ''}")
        self._end(node, wipe=wipe)

    def cut_power(self, node_id: str, written: float = 0.0) -> None:
        """Cut the power of a node. About the fraction `written` of its unsynced data survives."""
        node = self.nodes[node_id]
        if node.replica is not None:
            self._end(node, wipe=False)
        node.disk.lose_power(written)
        self.world.log(f"{node_id} loses power")

    def leave(self, node_id: str) -> None:
        """Ask a node to stop gracefully: it finishes pending requests and hands over leadership."""
        node = self.nodes[node_id]
        if node.replica is not None:
            self.world.log(f"{node_id} is asked to stop")
            node.stop_by_s = self.world.now_s + event_loop.LEAVE_S_MAX
            node.replica.drain()
            self.wake(node_id)

    def _stop(self, node: SimNode, why: str) -> None:
        """Stop a node as `cqueue.server.replica.event_loop.run` does, for any reason."""
        self.world.log(f"{node.id} stops: {why}")
        if node.consensus is not None:
            with suppress(Crashed), node.disk.in_use():
                node.consensus.destroy()
        self._end(node, wipe=False)

    def _end(self, node: SimNode, *, wipe: bool) -> None:
        if (consensus := node.consensus) is not None:
            journal = consensus._journal
            is_unstored = consensus.is_leader and consensus.is_alone and journal.promised_write > journal.writes_done
            node.unstored_term = consensus.term if is_unstored else 0
            if isinstance(journal.writer, SimWriter):
                journal.writer.crash()
        node.replica = node.consensus = None
        node.iteration_s = float("inf")
        node.answers.clear()
        node.disk.crash()
        if wipe or not self.setup.durable:
            node.disk.wipe()
        self.network.down(node.id)

    def truncate(self, index: int) -> None:
        """Forget the recorded entries after `index`, with their checksums and the nodes that applied them."""
        for known in (self.log, self.applied_by, self.states, self.feeds):
            for lost in [each for each in known if each > index]:
                known.pop(lost)

    @property
    def strays(self) -> list[str]:
        """The nodes whose data has another origin, see `tools.simulation.slips`."""
        return [node.id for node in self.nodes.values() if node.is_stray]

    def is_up(self, node_id: str) -> bool:
        """Whether the node is running and not paused. Several strays are another cluster, which gets no clients."""
        node = self.nodes[node_id]
        if node.is_stray and len(self.strays) > 1:
            return False
        return node.replica is not None and node.paused_until_s <= self.world.now_s

    def members(self) -> list[str]:
        """All members according to the log of any running node, sorted by id."""
        logs = [node.consensus._journal for node in self.nodes.values() if node.consensus is not None]
        return sorted({m for log in logs if log.configuration for m in log.configuration.members}) or self.first_ids

    def members_min(self) -> int:
        """The size of the smallest membership that a running member knows."""
        running = [consensus for member in self.members() if (consensus := self.nodes[member].consensus) is not None]
        return min((len(consensus.members) for consensus in running), default=0)

    def may_lose_data(self, node_id: str) -> bool:
        """Whether the cluster survives if this node loses all its data: all members must be running and recovered."""
        members = [self.nodes[member] for member in self.members()]
        running = [node.consensus for node in members if node.consensus is not None]
        changes = [change for consensus in running if (change := consensus.changes.under_way)]
        joining = [self.nodes[change.node] for change in changes if change.verb == ADD and change.node is not None]
        # A node that restarted with an outdated data directory may not know yet that its data is outdated.
        known = [consensus.configuration for consensus in running]
        if self.nodes[node_id] not in members + joining:
            return all(node.consensus is not None for node in members)  # a stopped member's log may list this node
        return (
            len(members) > 2  # noqa: PLR2004 - one of two is not a minority
            # A joining node counts for the majority before it can vote, if it fails right away.
            and not joining
            # After a power cut, a member with committed entries that the others have lost is about to recover.
            and not (self.lost_entries and len({node.last_committed for node in members}) > 1)
            and all(
                node.consensus is not None
                and node.stop_by_s is None
                and not node.is_stray
                and not node.consensus.recovering
                and {other.incarnation_of(node.id) for other in known} <= {0, node.consensus._incarnation}
                for node in members
            )
        )

    # -- event loop iterations -----------------------------------------------------------------

    def wake(self, node_id: str) -> None:
        """Schedule an iteration of the node's event loop soon, because of an event."""
        self._schedule(self.nodes[node_id], self.world.random.uniform(WAKE_S_MIN, WAKE_S_MAX))

    def _schedule(self, node: SimNode, delay_s: float) -> None:
        due_s = max(self.world.now_s + delay_s, node.paused_until_s)
        if node.replica is not None and due_s < node.iteration_s:
            node.iteration_s = due_s
            self.world.after(due_s - self.world.now_s, self._iterate, node, node.lives, due_s)

    def _iterate(self, node: SimNode, life: int, due_s: float) -> None:
        if node.lives != life or node.iteration_s != due_s or node.replica is None or node.consensus is None:
            return
        node.iteration_s = float("inf")
        if node.paused_until_s > self.world.now_s:
            self._schedule(node, 0.0)
            return
        try:
            with node.disk.in_use():
                self._run_iteration(node)
        except Exception as error:  # noqa: BLE001 - any exception ends the node's process
            self._end_after(node, error)
            return
        if node.consensus._journal.origin.has_diverged and not node.is_stray and not self.unexcused:
            self._violate(f"{node.id} considers its state diverged")
        if node.consensus.is_leader and not node.is_stray:
            self._note_leader(node)
        if self._has_left(node):
            self._stop(node, "it was asked to")
            return
        wait_s = min(node.consensus.wait_s_max(), node.replica.wait_s_max())
        self._schedule(node, max(wait_s, WAKE_S_MIN) + self.world.random.uniform(0, WAKE_S_MAX))

    def _end_after(self, node: SimNode, error: Exception) -> None:
        if isinstance(error, NotWritten) or node.disk.has_failed:
            self._stop(node, str(error))
        elif isinstance(error, UnreadableEntry):
            self._install_newer(node, error)
        else:
            if not isinstance(error, Crashed):
                self._violate(f"{node.id} ended by {error!r}")
                self.world.log(format_exc())
            self.crash(node.id, wipe=False)

    def _has_left(self, node: SimNode) -> bool:
        if node.stop_by_s is None or node.replica is None or node.consensus is None:
            return False
        return node.stop_by_s <= self.world.now_s or (node.replica.is_idle and node.consensus.changes.leave())

    def _run_iteration(self, node: SimNode) -> None:
        """Run one iteration of the node's event loop, in the order of `cqueue.server.replica.event_loop`."""
        if node.consensus is not None and node.replica is not None:
            self.network.read(node.id)
            event_loop.step(node.consensus, node.replica, node.answer)

    # -- checks --------------------------------------------------------------------------------

    def _violate(self, line: str) -> None:
        """Add a violation that no power loss excuses."""
        self.violations.append(line)
        self.unexcused.append(line)

    def _on_append(self, entry: Entry) -> None:
        """Entries with the same index and term must be identical in all logs (Raft figure 3.2, log matching)."""
        command, index, term = entry
        # A no-op may replace an entry that is contained in a snapshot.
        if command != NO_OP and self.appended.setdefault((index, term), command) != command:
            self.violations.append(f"index {index} of term {term} was written twice, with different entries")
        if command[:1] == REGULAR:
            self.log_time.check(index, term, command[1:])
        if command[:1] == MEMBERS and (held := decode_members(command[1:])) is not None:
            behind = [member for member in held.members if self.nodes[member].supports < held.level]
            if behind:
                self.violations.append(
                    f"index {index} of term {term} requires level {held.level}, which {behind} do not support"
                )

    def _note_leader(self, node: SimNode) -> None:
        consensus = node.consensus
        if consensus is None:
            return
        term = consensus.term
        known = self.leaders.get(term)
        if known == node.life:
            return
        self.leaders[term] = node.life
        self.world.log(f"{node.id} leads term {term}")
        if known is not None:
            self._violate(f"term {term} has two leaders: {known} and {node.life}")

    def _on_apply(self, node: SimNode, index: int, data: bytes) -> None:
        known = self.log.setdefault(index, data)
        first = self.applied_by.setdefault(index, node.life)
        if known != data:
            self.violations.append(f"index {index} was applied differently by {node.life} than by {first}")
        if node.replica is not None:
            if LEVEL_MIN <= node.supports < LEVEL and any(
                level_of(operation) > node.supports for operation in log_entry.decode(data)[4]
            ):
                self.violations.append(f"index {index} has an operation that {node.id} does not support")
            if node.supports < log_entry.RULES[data[0] - 1]:
                self.violations.append(f"index {index} has a format that {node.id} does not support")
            node.replica.on_apply(index, data)
            if node.fails_to_apply:
                node.fails_to_apply = False
                raise Crashed
            feed = node.replica.machine.state.feed
            if feed is not None:
                changes = crc32(encode(feed.look(ChangeFilter(), (index, 0))))
                if self.feeds.setdefault(index, changes) != changes:
                    self.violations.append(f"the change feed of {node.life} at index {index} differs")
            if index % STATES_EVERY == 0:
                state = crc32(node.replica.machine.snapshot())
                if self.states.setdefault(index, state) != state:
                    self.violations.append(f"the state of {node.life} at index {index} differs")


class SimNode:
    """A simulated node: its disk and clock persist, and its replica exists from a start to the next crash.

    lives: the number of starts.
    life: the node's id with the number of its current start, for messages.
    replica: None while the node is down.
    paused_until_s: the node does nothing before this time.
    fails_to_apply: applying the next entry fails.
    stop_by_s: the deadline for handing over leadership and stopping; None if the node was not asked to stop.
    level_max: the feature level of the installed version, which runs from the next start on.
    unstored_term: the term that the node led alone when it last stopped, if that term was not stored yet; else 0.
    is_stray: the node's data has another origin than the cluster's.
    answers: responses to send when `answer` is called.
    """

    def __init__(self, node_id: str, world: World, clock: NodeClock, setup: Setup) -> None:
        self.id = node_id
        self.clock = clock
        self.level_max = setup.level_max
        self.disk = Disk(world)
        self.lives = 0
        self.life = ""
        self.paused_until_s = 0.0
        self.fails_to_apply = False
        self.stop_by_s: float | None = None
        self.unstored_term = 0
        self.is_stray = False
        self.replica: Replica | None = None
        self.consensus: Consensus | None = None
        self.iteration_s = float("inf")
        self.answers: list[Callable[[], None]] = []
        self._fsync = setup.fsync if setup.durable else None

    def open(self, writer: SimWriter, on_add: Callable[[Entry], None]) -> tuple[SimJournal, FileSnapshots]:
        """Open what the node has stored, as `cqueue.server.replica.event_loop` does."""
        if self._fsync is None:
            return SimJournal(Store(), None, self.disk, on_add), FileSnapshots(None)
        rejoin.carry_out(self.disk.path, self.clock, is_cluster=True)
        store = FileStore(self.disk.path, self.id, self._fsync, self.clock)
        return SimJournal(store, writer, self.disk, on_add), FileSnapshots(self.disk.path)

    def restore_first_backup(self) -> None:
        """Restore the backup of an empty queue. Unlike `cqueue restore`, this skips no ids: the model begins at 1."""
        with self.disk.in_use():
            backups.write_directory(5, 2, [StateMachine().snapshot()], self.disk.path)

    @property
    def has_lost_entries(self) -> bool:
        """Whether the node's log lacks the last entry that the node had written to disk."""
        if self.consensus is None or not self.disk.stored:
            return False
        held = [self.consensus._journal.entry_at(index) for index, _ in self.disk.stored]
        return all(entry is None or entry[1:] != last for entry, last in zip(held, self.disk.stored, strict=True))

    @property
    def last_committed(self) -> tuple[int, int] | None:
        """The index and term of the last entry that the node knows to be committed; None while the node is down."""
        entry = None if self.consensus is None else self.consensus._journal.entry_at(self.consensus.commit_index)
        return entry and entry[1:]

    @property
    def is_as_snapshot(self) -> bool:
        """Whether the node's log ends at the index of its snapshot, which may have replaced a longer log."""
        latest = None if self.consensus is None else self.consensus._snapshots.latest
        return self.consensus is not None and latest is not None and latest.index == self.consensus.last_index

    def answer(self) -> None:
        """Send the responses, as `IpcServer.flush` does."""
        answers, self.answers = self.answers, []
        for answer in answers:
            answer()

    @property
    def supports(self) -> int:
        """The feature level of the running version, or of the next one to start."""
        return self.level_max if self.consensus is None else self.consensus.level_max


class LogTime:
    """Checks that the time in the log advances like real time, however wrong the leaders' wall clocks are.

    Leases, delays, retries and schedules depend on it. The time may jump only after a majority of nodes was restarted:
    the first leader then has only the members' wall clocks.

    _times_ms: the log's time after each entry that advanced it, by index, without entries that were replaced.
    _knew: the nodes that knew the log's time when that timestamp was made, each with its number of starts.
    _jumped_term: the term in which the log's time last jumped.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._newest = (0, 0)
        self._history = 0
        self._stamped_s = 0.0
        self._times_ms: list[tuple[int, int]] = [(0, 0)]
        self._ahead_ms = 0
        self._jumped_term = 0
        self._knew: set[tuple[str, int]] = set()

    def fork(self, term: int) -> None:
        """Record that a forced bootstrap began `term`, and from now on ignore entries of the abandoned nodes."""
        self._newest, self._history = (term, 0), history_of(term)

    def check(self, index: int, term: int, data: bytes) -> None:
        """Check an entry that a node appends for a jump of its leader's timestamp."""
        if history_of(term) != self._history or (term, index) <= self._newest:
            return  # a follower appends an entry that was checked when its leader appended it
        now_s, nodes = self._cluster.world.now_s, self._cluster.nodes
        passed_s, self._stamped_s = now_s - self._stamped_s, now_s
        # The state machine uses the later one of its own time and the entry's timestamp.
        while self._times_ms[-1][0] >= index:
            self._times_ms.pop()
        stamp_ms, log_ms = log_entry.decode(data)[0], self._times_ms[-1][1]
        if stamp_ms > log_ms:
            self._times_ms.append((index, stamp_ms))
        ahead_ms = max(stamp_ms, log_ms) - int(now_s * 1000)
        jump_ms, self._ahead_ms = ahead_ms - self._ahead_ms, ahead_ms
        is_first, self._newest = self._newest == (0, 0), (term, index)
        if not is_first and abs(jump_ms) > (passed_s / SLEW + STAMP_LATE_S_MAX) * 1000:
            self._jumped_term = term
            members = self._cluster.members()
            if sum((member, nodes[member].lives) in self._knew for member in members) > len(members) / 2:
                self._cluster.violations.append(
                    f"the time of the log jumps by {jump_ms / 1000:.1f} s at index {index} of term {term}"
                )
        self._knew = {
            (node.id, node.lives)
            for node in nodes.values()
            # A node in a later term may know another leader's time, or its own. A node in a term before the last jump
            # knows only the time before that jump.
            if node.consensus is not None
            and not node.is_stray
            and node.consensus.log_ms is not None
            and self._jumped_term <= node.consensus.term <= term
        }
