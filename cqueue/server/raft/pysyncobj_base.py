"""PySyncObj's `SyncObj` with the names of the Raft paper, and the poller, transport and node classes of all of Raft.

PySyncObj's private attributes and methods have plain names here, and `_NAMES` redirects PySyncObj's code to those
names. Methods are overridden in one class per area: elections.py, log_replication.py, node.py and others. The overrides
call `super()` for what PySyncObj does correctly, and their comments say what it does wrong; DESIGN.md has the complete
table. "Raft" with a number refers to a section of the dissertation (Ongaro 2014).
"""

import select
import time
from collections.abc import Callable
from hashlib import blake2b
from operator import attrgetter
from typing import Any, Final, NoReturn, Self

import pysyncobj.journal
import pysyncobj.pickle
from msgspec import Struct
from pysyncobj import SyncObj
from pysyncobj.node import TCPNode
from pysyncobj.poller import POLL_EVENT_TYPE, Poller
from pysyncobj.transport import Transport

from cqueue.server.raft.clock import Clock
from cqueue.server.raft.messages import Message
from cqueue.server.raft.raft_log import Journal
from cqueue.server.raft.slow_links import SlowLinks

Callback = Callable[[int, int], object]
"""Called with (descriptor, events), where events combines READ, WRITE and ERROR of POLL_EVENT_TYPE."""

READ, WRITE, ERROR = POLL_EVENT_TYPE.READ, POLL_EVENT_TYPE.WRITE, POLL_EVENT_TYPE.ERROR
_FAILED: Final = select.POLLERR | select.POLLHUP

PYSYNCOBJ_VERSION: Final = "0.3.17"
"""The version that the overridden methods were written for; `Consensus` refuses any other."""

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
ROLES: Final = ("follower", "candidate", "leader")
REGULAR, NO_OP = b"\x00", b"\x01"

GREETING: Final = "origin"
"""The type of the first message of a connection, see `cqueue.server.raft.origins`."""
_WITHOUT_PROMISE: Final = frozenset(("apply_command", "alive"))
HELD_MAX: Final = 10_000
"""How many messages may wait for one write, which a stalled disk never ends. Further messages are dropped."""


class Epoch(Struct, frozen=True):
    """A term and its leader, as far as this node knows. `leader` is None while no leader is known."""

    term: int
    leader: TCPNode | None


class LoopPoller(Poller):  # type: ignore[misc]
    """Replaces PySyncObj's `PollPoller`: sockets are polled only when the event loop calls `wait`.

    PySyncObj polls at the end of every tick; messages read there would wait until the next iteration.
    woke_s: when `wait` last returned from polling.
    """

    def __init__(self) -> None:
        self._poll = select.poll()
        self._callbacks: dict[int, Callback] = {}
        self.woke_s = 0.0

    def subscribe(self, descr: int, callback: Callback, eventMask: int) -> None:  # noqa: N803 - PySyncObj's name
        """Call `callback` whenever `descr` is ready for one of the events in `eventMask`."""
        self._callbacks[descr] = callback
        self._poll.register(
            descr, (select.POLLIN if eventMask & READ else 0) | (select.POLLOUT if eventMask & WRITE else 0)
        )

    def unsubscribe(self, descr: int) -> None:
        """Stop calling back for `descr`."""
        if self._callbacks.pop(descr, None) is not None:
            self._poll.unregister(descr)

    def poll(self, timeout: float) -> None:
        """Ignore PySyncObj's request to poll: only the event loop polls, with `wait`."""

    def wait(self, timeout_s: float) -> None:
        """Wait at most `timeout_s` seconds for events, and call back for every descriptor that is ready."""
        ready = self._poll.poll(timeout_s * 1000)
        self.woke_s = time.monotonic()
        for descriptor, events in ready:
            callback = self._callbacks.get(descriptor)
            if callback is not None:  # an earlier callback may have unsubscribed it
                callback(
                    descriptor,
                    (READ if events & select.POLLIN else 0)
                    | (WRITE if events & select.POLLOUT else 0)
                    | (ERROR if events & _FAILED else 0),
                )


def _refuse_pickle(*_args: Any, **_options: Any) -> NoReturn:
    raise RuntimeError("PySyncObj called pickle, which is disabled: unpickling data could run code")


for _module in (pysyncobj.pickle, pysyncobj.journal):
    for _name in ("load", "loads", "dump", "dumps"):
        # PySyncObj unpickles data from the network and from disk, which could run code. This disables pickle in it.
        setattr(_module, _name, _refuse_pickle)


class Timing(Struct, frozen=True):
    """Raft's periods, in seconds."""

    election_s_min: float = 0.5
    election_s_max: float = 1.0
    heartbeat_s: float = 0.1

    @property
    def fallback_s(self) -> float:
        """A leader that has not heard from a majority for this time steps down, since there may be a new leader."""
        return self.election_s_max


class HoldingTransport(Transport):  # type: ignore[misc]
    """Holds each message until what it promises is on disk, and at least until the end of the loop's iteration.

    An acknowledgement waits for all earlier changes of the journal. A forwarded proposal and a sign of life promise
    nothing. Any other message waits only for the node's term and vote, so it may overtake an acknowledgement. If a
    write fails, the messages that wait for it are never sent.

    muted: the ids of the nodes that get no message except `GREETING`.
    why_unreachable: why no other member can connect to this node, with the remedy; empty if no cause is known.
    on_part: called with the sender, whenever a part of a message has arrived without the message's end.
    _held: {number of a write of the journal: the (node id, message) pairs that wait for it, in order}.
    """

    def __init__(self, raft: Any, me: Any, others: set[Any]) -> None:
        super().__init__(raft, me, others)
        self.muted: set[str] = set()
        self.why_unreachable = ""
        self.slow_links = SlowLinks()
        self.on_part: Callable[[Any], None] = lambda _node: None
        self._journal: Journal = raft._journal
        self._held: dict[int, list[tuple[str, Message]]] = {}

    def send(self, node: Any, message: Message) -> bool:
        """Hold `message` for `node`; False if it is dropped, as when the node is not connected."""
        kind, journal = message.get("type"), self._journal
        if not self._has_link(node.id) or (node.id in self.muted and kind != GREETING):
            return False
        if kind == "next_node_idx":
            write = journal.newest_write
        else:
            write = 0 if kind in _WITHOUT_PROMISE else journal.promised_write
        held = self._held.setdefault(write, [])
        if held and kind == "next_node_idx" and _is_covered(held[-1], node.id, message):
            held.pop()
        if len(held) >= HELD_MAX and kind not in {GREETING, "configuration"}:
            return False  # all other messages are repeated
        held.append((node.id, message))
        return True

    def flush(self) -> None:
        """Send the messages whose writes have ended."""
        if not self._held:
            return
        due: list[tuple[str, Message]] = []
        for write in sorted(self._held):
            if write <= self._journal.writes_done:
                due += self._held.pop(write)
        if due:
            self._write(due)

    def _take_part(self, node: Any, arrived_bytes: int, now_s: float) -> None:
        self.slow_links.note_part(node.id, arrived_bytes, now_s)
        self.on_part(node)

    def _take_message(self, node: Any, message: Message) -> None:
        self.slow_links.arriving.pop(node.id, None)
        self._onMessageReceived(node, message)

    def _drop_held(self, node_id: str) -> None:
        """Discard the messages held for a node whose connection was closed; they must not be sent on the next one."""
        self.slow_links.arriving.pop(node_id, None)
        self.slow_links.full_until_s.pop(node_id, None)
        for write, held in self._held.items():
            self._held[write] = [each for each in held if each[0] != node_id]

    def _has_link(self, node_id: str) -> bool:
        raise NotImplementedError

    def _write(self, messages: list[tuple[str, Message]]) -> None:
        raise NotImplementedError


def _is_covered(held: tuple[str, Message], node_id: str, acknowledgement: Message) -> bool:
    """Whether a held message is the same as a later acknowledgement, or differs only in having fewer entries."""
    index = min(held[1].get("next_node_idx", 0), acknowledgement["next_node_idx"])
    return held == (node_id, {**acknowledgement, "next_node_idx": index})


class Peer(int, TCPNode):  # type: ignore[misc]
    """A node's address, which sets and dicts treat as an integer derived from that address.

    Every message takes a dozen lookups of nodes. Comparing integers is much faster than comparing PySyncObj's
    nodes. The number is the same in every process, so that sets have the same order everywhere.
    """

    id: str = ""

    def __new__(cls, address: str) -> Self:
        """Derive the number from a digest of the address, long enough to avoid collisions."""
        return super().__new__(cls, int.from_bytes(blake2b(address.encode(), digest_size=7).digest()))

    def __init__(self, address: str) -> None:
        TCPNode.__init__(self, address)
        self.__dict__["id"] = address  # PySyncObj's class forbids setting it as an attribute

    def __repr__(self) -> str:
        return f"Peer({self.id!r})"


class Raft(SyncObj):  # type: ignore[misc]
    """PySyncObj's `SyncObj`, with its private attributes and methods renamed as in the Raft paper (see `_NAMES`).

    _leader: the leader this node knows of, which may be itself. _me: this node. _peers: the other members.
    _connected: the nodes with an open connection. _alive_s: {peer: when this leader had its last sign of life}.
    _match_index, _next_index: {peer: last index known to be in its log, next index to send}.
    _leader_commit_index: the leader's commit index, as far as this node knows.
    _no_op_index: the index of the no-op entry that opens this leader's term.
    _election_at_s, _heartbeat_at_s: when the next election and the next heartbeat are due, on the monotonic clock.
    _is_transferring: whether the leader asked this node to campaign at once.
    """

    term: int
    commit_index: int
    applied_index: int
    _role = FOLLOWER
    _leader: Peer | None
    _me: Peer
    _peers: set[Peer]
    _connected: set[Peer]
    _alive_s: dict[Peer, float]
    _match_index: dict[Peer, int]
    _next_index: dict[Peer, int]
    _leader_commit_index: int | None
    _no_op_index: int
    _election_at_s: float
    _heartbeat_at_s = 0.0
    _is_transferring: bool
    _transport: HoldingTransport

    _journal: Journal
    _timing: Timing
    _clock: Clock

    @property
    def node_id(self) -> str:
        """This node's host:port."""
        return str(self._me.id)

    @property
    def leader_id(self) -> str | None:
        """The id of the leader this node knows of, which may be itself."""
        leader = self._leader
        return None if leader is None else str(leader.id)

    @property
    def role(self) -> str:
        """The role: follower, candidate or leader."""
        return ROLES[self._role]

    @property
    def epoch(self) -> Epoch:
        """The current term and leader. When it changes, proposals sent before may have been lost."""
        return Epoch(self.term, self._leader)

    @property
    def is_leader(self) -> bool:
        """Whether this node considers itself the leader; only a commit proves it."""
        return self._role == LEADER

    @property
    def is_alone(self) -> bool:
        """Whether this node is the only member."""
        return not self._peers

    @property
    def last_index(self) -> int:
        """Index of the last entry in the log."""
        return self._journal[-1].index

    @property
    def last_term(self) -> int:
        """Term of the last entry in the log."""
        return self._journal[-1].term

    def is_connected(self, node: Peer) -> bool:
        """Whether Raft uses an open connection to `node`."""
        return node in self._connected

    def send_message(self, node_id: str, kind: str, /, **fields: Any) -> None:
        """Send a message to one node; it may be lost."""
        self._send(Peer(node_id), kind, **fields)

    def _send(self, node: Peer, kind: str, /, **fields: Any) -> None:
        self._transport.send(node, {"type": kind, "term": self.term, **fields})

    def _is_majority(self, count: int) -> bool:
        return count > (len(self._peers) + 1) / 2


_NAMES: Final = {
    "raftCurrentTerm": "term",
    "raftCommitIndex": "commit_index",
    "raftLastApplied": "applied_index",
    "raftState": "_role",
    "raftLeader": "_leader",
    "selfNode": "_me",
    "otherNodes": "_peers",
    "connectedNodes": "_connected",
    "lastResponseTime": "_alive_s",
    "raftMatchIndex": "_match_index",
    "raftNextIndex": "_next_index",
    "leaderCommitIndex": "_leader_commit_index",
    "noopIDx": "_no_op_index",
    "raftElectionDeadline": "_election_at_s",
    "newAppendEntriesTime": "_heartbeat_at_s",
    "transferInProgress": "_is_transferring",
    "transport": "_transport",
    # methods
    "applyLogEntries": "_apply_committed",
    "connectedToAnyone": "_may_start_election",
    "generateRaftTimeout": "_election_timeout_s",
    "onBecomeLeader": "_become_leader",
    "onMessageReceived": "_receive",
    "onNodeConnected": "_on_connected",
    "onNodeDisconnected": "_on_disconnected",
    "sendAppendEntries": "_send_append_entries",
    "sendNextNodeIdx": "_answer_append_entries",
    "setCurrentTerm": "_set_term",
    "setState": "_set_role",
    "tryLogCompaction": "_compact_log",
    "_checkCommandsToApply": "_send_pending",
}
"""{private name in PySyncObj, without the prefix of its class: name here}."""


def _rename(theirs: str, ours: str) -> None:
    """Redirect PySyncObj's private name `theirs` to `Raft`'s name `ours`, so that both mean the same member."""
    private = theirs if theirs.startswith("_") else f"_SyncObj__{theirs}"
    if hasattr(SyncObj, private):
        setattr(Raft, ours, getattr(SyncObj, private))
    setattr(Raft, private, property(attrgetter(ours), lambda raft, value: setattr(raft, ours, value)))


for _theirs, _ours in _NAMES.items():
    _rename(_theirs, _ours)


def _commit_as_follower(raft: Raft, index: int) -> None:
    """Ignore what PySyncObj commits as a leader, because it counts the leader's copy before that is on disk."""
    if not raft.is_leader:
        raft.commit_index = index


Raft._SyncObj__raftCommitIndex = property(attrgetter("commit_index"), _commit_as_follower)
