"""One real member of a Raft group, whose peers are played by the test, message by message.

The clock stands still until the test moves it, and the disk is that of the simulator.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import msgspec
import pytest
from pysyncobj import syncobj

from cqueue.server.core.types import log_entry
from cqueue.server.core.types.feature_level import LEVEL
from cqueue.server.raft.configuration import MEMBERS, Configuration, Origin, encode_members
from cqueue.server.raft.file_log_store import FileStore
from cqueue.server.raft.messages import FIELDS, Message
from cqueue.server.raft.node import FULL_TICK_S, Consensus
from cqueue.server.raft.origins import Claim
from cqueue.server.raft.pysyncobj_base import GREETING, REGULAR, HoldingTransport, Peer, Timing
from cqueue.server.raft.raft_log import Journal, Store
from cqueue.server.raft.snapshots import FileSnapshots
from tests.server.raft import images
from tools.simulation import disk
from tools.simulation.journal import SimWriter
from tools.simulation.virtual_time import START_WALL_MS, NodeClock, World

ME, B, C, D, E, F = (f"n{number}:1" for number in range(1, 7))
LIVES: Final = {ME: 101, B: 201, C: 301, D: 401, E: 501, F: 601}
"""The first incarnation of each node."""
CLUSTER: Final = "c1"
TIMING: Final = Timing()
JOB: Final = REGULAR + log_entry.stamp(log_entry.TICK, START_WALL_MS, LEVEL)
"""The command of an entry that is passed to the state machine."""


def configuration(*ids: str, number: int = 1, level: int = LEVEL, cluster: str = CLUSTER) -> Configuration:
    """A configuration that has the incarnation of each member."""
    return Configuration(number, {each: -LIVES[each] for each in ids}, level, cluster)


def entry_of(members: Configuration) -> bytes:
    """The command of the entry that holds a configuration."""
    return MEMBERS + encode_members(members)


class Wire(HoldingTransport):
    """wanted: the ids of the nodes to keep a connection to. linked: those that have one. sent: (id, message)."""

    def __init__(self, raft: Any, me: Any, others: set[Any]) -> None:
        super().__init__(raft, me, others)
        self.wanted = {other.id for other in others}
        self.linked: set[str] = set()
        self.sent: list[tuple[str, Message]] = []

    def addNode(self, node: Any) -> None:  # noqa: N802 - PySyncObj's name
        """See PySyncObj."""
        self.wanted.add(node.id)

    def dropNode(self, node: Any) -> None:  # noqa: N802 - PySyncObj's name
        """See PySyncObj."""
        self.wanted.discard(node.id)
        self.close(node.id)

    def close(self, node_id: str) -> None:
        """End the connection to a node, if there is one."""
        if node_id in self.linked:
            self.linked.remove(node_id)
            self._drop_held(node_id)
            self._onNodeDisconnected(Peer(node_id))

    def _has_link(self, node_id: str) -> bool:
        return node_id in self.linked

    def _write(self, messages: list[tuple[str, Message]]) -> None:
        self.sent += messages


class Member:
    """The node `ME`. It starts without data and without connections.

    applied: the indexes of the entries that were applied since the last start. state: what a snapshot holds.
    apply_s: how long it takes to apply an entry. peers, options: the settings for the next start.
    """

    def __init__(self, *peers: str, durable: bool = True, fsync: str = "always", **options: Any) -> None:
        self.world = World(1)
        self.clock = NodeClock(self.world, 0)
        self.disk = disk.Disk(self.world)
        self.disk.making_s = 0.0001
        self.state = b"own state"
        self.apply_s = 0.0
        self.options = {"incarnation": LIVES[ME], **options}
        self.peers, self._durable, self._fsync = peers, durable, fsync
        self.start()

    def start(self) -> None:
        """Start from what is on the disk."""
        self.applied: list[int] = []
        with self.disk.in_use():
            if self._durable:
                store = FileStore(self.disk.path, ME, self._fsync, self.clock)
                self.journal = Journal(store, SimWriter(self.world, self.disk, lambda: None))
            else:
                self.journal = Journal(Store())
            self.snapshots = FileSnapshots(self.disk.path if self._durable else None)
            self.raft = Consensus(
                ME,
                self.peers,
                journal=self.journal,
                snapshots=self.snapshots,
                timing=TIMING,
                clock=self.clock,
                transport=Wire,
                on_apply=self._apply,
                on_install=lambda state: setattr(self, "state", bytes(state)),
                state=lambda: [self.state],
                restored=self.snapshots.load(),
                **self.options,
            )
        self.wire: Wire = self.raft._transport

    def _apply(self, index: int, _data: bytes) -> None:
        self.applied.append(index)
        self.world.now_s += self.apply_s

    def restart(self) -> None:
        """Cut the power, so that only synced data is left, and start again."""
        self.disk.stalled_until_s = float("inf")
        self.journal.writer.crash()
        self.disk.crash()
        self.disk.repair()
        self.disk.lose_power(0)
        self.start()

    # -- time ----------------------------------------------------------------------------------

    def iterate(self) -> None:
        """Run one iteration of the event loop."""
        with self.disk.in_use():
            self.raft.begin_iteration()
            self.raft.tick()
            self.raft.flush()

    def settle(self) -> None:
        """Iterate until all changes are written, unless the disk stalls. No time passes."""
        self.iterate()
        while self.journal.is_writing and self.disk.stalled_until_s <= self.world.now_s:
            with self.disk.in_use():
                self.journal.writer.is_done(wait=True)
            self.iterate()

    def pause(self, seconds: float) -> None:
        """Let time pass without an iteration."""
        self.world.run_until(self.world.now_s + seconds)

    def run(self, seconds: float = 0.0, *answering: str) -> None:
        """Iterate for this long, but at least once with the timers. The peers `answering` acknowledge all entries."""
        for _ in range(max(1, round(seconds / FULL_TICK_S))):
            self.pause(FULL_TICK_S + 1e-6)
            self.settle()
            for peer in answering:
                self.acknowledge(peer)

    @contextmanager
    def stalled_disk(self) -> Iterator[None]:
        """Let no write end within the block."""
        self.disk.stalled_until_s = float("inf")
        yield
        self.disk.stalled_until_s = 0.0
        self.settle()

    # -- messages ------------------------------------------------------------------------------

    def sent(self, kind: str | None = None, *fields: str) -> list[Any]:
        """Take the messages that were sent since the last call: (receiver, type), or (receiver, *fields) of a type."""
        messages, self.wire.sent = self.wire.sent, []
        if kind is None:
            return sorted((to, message["type"]) for to, message in messages)
        messages.sort(key=lambda each: each[0])
        return [(to, *map(message.get, fields)) for to, message in messages if message["type"] == kind]

    def read(self, sender: str, kind: str, **fields: Any) -> None:
        """Let the node read a message, by default of its own term, and from a healthy peer with the same clock."""
        usual = {
            "counts": True,
            "hold": 0,
            "idle": False,
            "is_full": False,
            "rewinds": self.raft._rewinds[Peer(sender)],
            "sent_s": self.clock.monotonic_s(),
            "wall_ms": self.clock.wall_ms(),
        }
        if kind in {"configuration", "pre_vote_granted"}:
            usual["log_ms"] = None
        declared = FIELDS[kind].__annotations__ if kind in FIELDS else {}
        usual = {name: value for name, value in usual.items() if name in declared}
        message = msgspec.msgpack.encode({"type": kind, "term": self.raft.term, **usual, **fields})
        self.read_bytes(sender, message)

    def read_bytes(self, sender: str, message: bytes) -> None:
        """Let the node read an encoded message as it is."""
        with self.disk.in_use():
            self.wire._onMessageReceived(Peer(sender), msgspec.msgpack.decode(message))

    def hear(self, sender: str, kind: str, **fields: Any) -> None:
        """Let the node read a message and act on it. Earlier messages of the node are forgotten."""
        self.sent()
        self.read(sender, kind, **fields)
        self.settle()

    def open(self, peer: str) -> None:
        """Open a connection, on which the peer has said nothing yet."""
        self.wire.close(peer)
        self.wire.linked.add(peer)
        self.wire._onNodeConnected(Peer(peer))

    def greet(self, peer: str, claim: Claim, last: tuple[int, int] = (0, 1)) -> None:
        """Let a peer say where its data comes from, and where its log ends: (term, index)."""
        self.hear(peer, GREETING, claim=claim, last_log_term=last[0], last_log_index=last[1])

    def connect(self, peer: str, members: Configuration | None = None, **fields: Any) -> None:
        """Open a connection to a node of the same cluster, which reports these members."""
        self.open(peer)
        self.greet(peer, Claim(Origin("", CLUSTER)))
        fields = {"level": LEVEL, "life": LIVES[peer], **fields}
        self.hear(peer, "configuration", configuration=encode_members(members), **fields)

    def append(self, leader: str, *commands: bytes, after: tuple[int, int] | None = None, **fields: Any) -> None:
        """Let a leader send entries of its term. after: (term, index) of the entry before; by default the last one."""
        term, index = after or (self.raft.last_term, self.raft.last_index)
        own_term = fields.get("term", self.raft.term)
        entries = [(command, index + number, own_term) for number, command in enumerate(commands, 1)]
        fields = {"entries": entries, "commit_index": self.raft.commit_index, **fields}
        self.hear(leader, "append_entries", prevLogIdx=index, prevLogTerm=term, **fields)

    def acknowledge(self, peer: str, index: int | None = None, **fields: Any) -> None:
        """Let a follower acknowledge the entries up to `index`; by default all."""
        fields = {"reset": False, "success": True, "counts": True, "life": 0, **fields}
        self.read(peer, "next_node_idx", next_node_idx=(index or self.raft.last_index) + 1, **fields)
        self.settle()

    def send_snapshot(
        self,
        leader: str,
        last: tuple[int, int],
        members: Configuration | None,
        part: slice = slice(0, None),
        **fields: Any,
    ) -> None:
        """Let a leader send a part of a snapshot up to the entry `last`: (term, index)."""
        data = self.snapshot_of(last, members)
        fields = {"commit_index": last[1], "offset": part.start, "data": data[part], **fields}
        self.hear(leader, "install_snapshot", index=last[1], log_term=last[0], bytes=len(data), **fields)

    @staticmethod
    def snapshot_of(last: tuple[int, int], members: Configuration | None) -> bytes:
        """The file that `send_snapshot` sends."""
        return images.encode(last[1], last[0], b"leader's state", encode_members(members))

    def grants_pre_vote(self, peer: str, **fields: Any) -> bool:
        """Whether the node would vote for a peer, by default for one with the same log."""
        fields = {"last_log_term": self.raft.last_term, "last_log_index": self.raft.last_index, **fields}
        self.hear(peer, "pre_vote", round=1, **fields)
        return bool(self.sent("pre_vote_granted"))

    # -- the node's own work -------------------------------------------------------------------

    def propose(self) -> int:
        """Propose an entry, and return the last index of the log."""
        self.raft.propose(log_entry.TICK)
        self.settle()
        return self.raft.last_index

    def compact(self) -> None:
        """Ask for a snapshot, and run until it could be complete."""
        self.raft.compaction.is_wanted = True
        self.run(3 * FULL_TICK_S)

    # -- roles ---------------------------------------------------------------------------------

    def time_out(self) -> int | None:
        """Let the election timeout end, and return the round of the pre-vote that begins, if one does."""
        self.sent()
        self.pause(TIMING.election_s_max + 0.001)
        self.settle()
        return next((number for _, number in self.sent("pre_vote", "round")), None)

    def campaign(self) -> None:
        """Make the node a candidate."""
        number = self.time_out()
        for peer in sorted(self.wire.linked):
            self.hear(peer, "pre_vote_granted", round=number)
        assert self.raft.role == "candidate"

    def elect(self) -> None:
        """Make the node the leader. It has committed no entry of its term yet."""
        self.campaign()
        for peer in sorted(self.wire.linked):
            self.hear(peer, "response_vote")
        assert self.raft.is_leader


def given_voter(*peers: str, level: int = LEVEL, **options: Any) -> Member:
    """A member of a new cluster that has no leader yet. Its peers are `B` and `C` by default, and are connected."""
    peers = peers or (B, C)
    member = Member(*peers, **options)
    for peer in peers:
        member.connect(peer, level=level)
    member.run(0.12)
    number = member.sent("recovery_query", "round")[-1][1]
    for peer in peers:
        member.hear(peer, "recovery_answer", round=number, is_empty=True, leads=False, last_index=1)
    assert not member.raft.recovering
    return member


def given_follower(*peers: str, level: int = LEVEL, **options: Any) -> Member:
    """A voter that follows `B` in term 1. Its log ends with the members at index 2, which are committed."""
    member = given_voter(*peers, level=level, **options)
    member.append(B, entry_of(configuration(*member.raft.members, level=level)), term=1, commit_index=2)
    assert member.raft.is_current
    member.sent()
    return member


def given_leader(*peers: str, **options: Any) -> Member:
    """The leader of term 2. All members have its whole log, and know that it is committed."""
    member = given_follower(*peers, **options)
    member.elect()
    member.run(0.12, *sorted(member.wire.linked))
    assert member.raft.commit_index == member.raft.last_index
    member.sent()
    return member


@pytest.fixture(autouse=True)
def scripted(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """In a module that imports this fixture, election timeouts are fixed, and members leave nothing behind."""
    caplog.set_level(logging.INFO, "cqueue")
    monkeypatch.setattr(syncobj, "random", World(1).random)
    monkeypatch.setattr(syncobj, "monotonicTime", syncobj.monotonicTime)  # each member replaces it
    yield
    disk.remove_all()


def logged(caplog: pytest.LogCaptureFixture, event: str) -> list[str]:
    """The log lines of an event."""
    return [record.getMessage() for record in caplog.records if getattr(record, "event", None) == event]
