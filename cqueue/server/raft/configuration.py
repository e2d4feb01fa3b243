"""The cluster's membership rules: configurations, and when a new node is ready to be a member. No I/O.

The log determines the members. An entry of kind `MEMBERS` holds a `Configuration`, and a node uses the newest
one in its log, committed or not (Raft 4.1). Each term opens with one, so `--peers` matters only until the first
leader is elected. A snapshot includes the configuration it was taken under.

A node that starts without data cannot know which votes and acknowledgements it gave before. It must not vote,
campaign, or count toward a majority until it holds what the leader had when the node restarted; then it is a
voter. A node with a disk stores that flag, since it may crash during recovery. If every member reports that
it has accepted no entry and given no vote, nothing can be lost, and the cluster starts fresh.

A new node has given no votes or acknowledgements: it is a voter as soon as the log makes it a member, provided that it
still has the data with which it caught up. An `incarnation` is the id of that data: it is new at each start without a
disk, and stays the same as long as the data directory does.

From feature level `LIVES_LEVEL` on, the log has the newest incarnation of each member. So a node that returns with
older data, such as another data directory, is recognised and has to recover like a node without data.

Sources: Raft (Ongaro 2014) 4, which assumes stable storage (3.8); Viewstamped Replication Revisited (Liskov,
Cowling 2012) 4.3.
"""

from collections.abc import Collection, Mapping
from collections.abc import Set as AbstractSet
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec import Struct

from cqueue.server.core.types.feature_level import LEVEL_FIRST
from cqueue.server.core.types.log_entry import UnreadableEntry

MEMBERS: Final = b"\x10"
"""First byte of an entry that holds a configuration. PySyncObj's own membership entries, which are pickled, use 2."""

LIVES_LEVEL: Final = 4
"""The first feature level at which configurations record each member's incarnation, the id of its data."""
ORIGINS_LEVEL: Final = 8
"""The first feature level at which configurations have the id of their cluster."""
DIVERGED: Final = "diverged"
"""How the source of an origin begins if the state of its node has differed from that of a majority."""


class Origin(Struct, frozen=True, array_like=True):
    """Where the data of a node comes from. `cqueue.server.raft.origins` keeps nodes of different origins apart.

    source: what the cluster began with, such as "backup-5f0c19d2a7b3". It is empty if the cluster began without data,
        or with a version before 0.8.
    cluster: a random id that the first leader logs. It is empty until the node knows that entry to be committed,
        because the next leader draws another id if the entry is lost.
    """

    source: str = ""
    cluster: str = ""

    @property
    def has_diverged(self) -> bool:
        """Whether the node has found that its state differs from that of a majority."""
        return self.source.startswith(DIVERGED)

    def __str__(self) -> str:
        return "/".join(filter(None, (self.source, self.cluster and f"cluster-{self.cluster}"))) or "unnamed"


def short_digest(*values: object) -> str:
    """Twelve hexadecimal digits that identify these values."""
    return blake2b(_encode(values), digest_size=6).hexdigest()


def single_log_name(incarnation: int) -> str:
    """Names the log of a single node. Its origin is new at each start, unlike the id of its data."""
    return f"single-{short_digest(incarnation)}"


class Configuration(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The members of the cluster, each with its incarnation: an id that changes when the member loses its data.

    number: grows by one with each change. It is 0 if the configuration comes from the settings and not from a log.
    members: {node id: incarnation}, sorted by id. A positive value is the incarnation with which the node was added;
        the node may vote as soon as it learns that. A negative value is an incarnation that a member reported later;
        the member must recover before it votes. 0 means that the incarnation is unknown.
    level: the feature level that all members can decode (cqueue.server.core.types.feature_level).
    cluster: the id of the cluster, see `Origin`. It is empty below `ORIGINS_LEVEL`.
    """

    number: int
    members: dict[str, int]
    level: int = LEVEL_FIRST
    cluster: str = ""

    @classmethod
    def of(cls, number: int, ids: Collection[str], level: int = LEVEL_FIRST) -> Configuration:
        """Create a configuration of initial members."""
        return cls(number, dict.fromkeys(sorted(ids), 0), level)

    @property
    def has_incarnations(self) -> bool:
        """Whether the feature level is high enough for this configuration to have the members' newest incarnations."""
        return self.level >= LIVES_LEVEL

    def incarnation_of(self, node_id: str) -> int:
        """The newest incarnation of a member; 0 if it is not known."""
        return abs(self.members.get(node_id, 0)) if self.has_incarnations else 0

    @property
    def incarnations(self) -> frozenset[int]:
        """The incarnations of all members, as far as they are known."""
        return frozenset(map(self.incarnation_of, self.members)) - {0}

    def others(self, node_id: str) -> list[str]:
        """The ids of all members except `node_id`."""
        return [member for member in self.members if member != node_id]

    def is_majority(self, ids: AbstractSet[str]) -> bool:
        """Whether these nodes are a majority of the members."""
        return len(ids & self.members.keys()) >= majority(len(self.members))

    def adding(self, node_id: str, incarnation: int) -> Configuration:
        """The next configuration, with `node_id` added."""
        return self._next(dict(sorted({**self.members, node_id: incarnation}.items())))

    def removing(self, node_id: str) -> Configuration:
        """The next configuration, with `node_id` removed."""
        return self._next({m: incarnation for m, incarnation in self.members.items() if m != node_id})

    def at(self, level: int) -> Configuration:
        """The next configuration, with the same members and another feature level."""
        # Below LIVES_LEVEL, a member may have got a new incarnation since it was added, so the old values are reset.
        members = dict.fromkeys(self.members, 0) if self.level < LIVES_LEVEL <= level else self.members
        return Configuration(self.number + 1, members, level, self.cluster)

    def reporting(self, incarnations: Mapping[str, int]) -> Configuration:
        """The next configuration, with the incarnations that these members have reported."""
        return self._next({**self.members, **{member: -reported for member, reported in incarnations.items()}})

    def forced(self, number: int, ids: Collection[str], node_id: str, incarnation: int) -> Configuration:
        """The configuration with members `ids` that a forced bootstrap creates on `node_id`, in its `incarnation`."""
        known = {member: -self.incarnation_of(member) for member in sorted(ids)}
        return Configuration(number, {**known, node_id: -incarnation}, self.level, self.cluster)

    def _next(self, members: dict[str, int]) -> Configuration:
        return Configuration(self.number + 1, members, self.level, self.cluster)


TERMS_OF_HISTORY: Final = 1 << 28
"""The size of the range of terms that each forced bootstrap opens: one term per second lasts for eight years."""
_SKIPPED_BYTES: Final = 2
"""Bytes of the random number of term ranges that a forced bootstrap skips. Terms stay below 2^53, for JSON readers."""


def history_of(term: int) -> int:
    """The number of the range that contains `term`. Each forced bootstrap opens a new range; the first range is 0."""
    return term // TERMS_OF_HISTORY


def forced_term(term: int, node_id: str, wall_ms: int) -> int:
    """The first term of the cluster that a forced bootstrap creates on `node_id`, after `term`.

    The nodes left behind may go on electing leaders, but never reach these terms. So an index and a term still identify
    one entry across both clusters, which Raft's log comparison relies on (3.5).
    """
    skipped = int.from_bytes(blake2b(f"{node_id} {wall_ms}".encode(), digest_size=_SKIPPED_BYTES).digest())
    return (history_of(term) + 1 + skipped) * TERMS_OF_HISTORY


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Configuration).decode


def encode_members(configuration: Configuration | None) -> bytes:
    """Encode a configuration; None becomes empty bytes."""
    return b"" if configuration is None else _encode(configuration)


def decode_members(data: bytes) -> Configuration | None:
    """Decode a configuration; empty bytes become None.

    Raises:
        UnreadableEntry: the data is damaged or has an unknown format.
    """
    try:
        return _decode(data) if data else None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UnreadableEntry(f"the stored list of cluster members cannot be decoded: {error}") from error


def majority(count: int) -> int:
    """The number of nodes that is a majority of `count` members."""
    return count // 2 + 1


class CatchUp:
    """Measures in rounds whether a node that is to be added has caught up (Raft 4.2.1).

    A round ends when the node has all entries that the leader had when the round began. A round shorter than an
    election timeout shows that the node keeps up; adding it earlier could block all commits.
    incarnation: the id of the node's data, as the node reports it. A node that is not recovering reports 0.
    """

    def __init__(self, last_index: int, now_s: float, round_s_max: float) -> None:
        self.index = 0
        self.incarnation = 0
        self._last_index = last_index
        self._now_s = now_s
        self._round_s_max = round_s_max
        self.is_over = False

    def on_answer(self, index: int, incarnation: int, last_index: int, now_s: float) -> None:
        """Record that the node has the log up to `index`, and the leader up to `last_index`."""
        if incarnation != self.incarnation:
            # The node restarted and lost its log.
            self.incarnation, self.index, self.is_over = incarnation, 0, False
            self._last_index, self._now_s = last_index, now_s
        self.index = index
        if index >= self._last_index:
            self.is_over = self.is_over or now_s - self._now_s < self._round_s_max
            self._last_index, self._now_s = last_index, now_s
