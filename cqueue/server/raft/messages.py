"""Declares every message that one node sends to another: what each field means, and what its absence means.

A message is a MessagePack map with its `type`, the sender's `term`, and the fields that `FIELDS` has for that type.
Messages are dictionaries, because PySyncObj reads and writes some of them. Any message may be lost. A node ignores
unknown types and fields, so a new version may add both. A new field is `NotRequired` while a version without it can be
a peer. The oldest such version is 2.0; of an older one, a node reads only enough to refuse it (see `origins`).

Two terms recur. A node is *recovering* while it has lost its data, and may neither vote nor count toward a majority.
A field `life` of Raft has an *incarnation*, which is the id of a node's data. DESIGN.md explains both.
"""

from typing import Any, Final, NotRequired, TypedDict

Message = dict[str, Any]
"""A message of any type, as the transport sees it."""


class InTerm(TypedDict):
    """A message for which the sender's term matters. The term also identifies the last forced bootstrap."""

    term: int


class WithLogEnd(InTerm):
    """A message with the index and the term of the last entry in the sender's log."""

    last_log_index: int
    last_log_term: int


class WithClocks(InTerm):
    """A message from which a node learns the time after a restart. Both fields are in ms since the Unix epoch.

    log_ms: the time of the log. If it is None, the sender does not know that time.
    wall_ms: the sender's own clock.
    """

    log_ms: int | None
    wall_ms: int


class Forwarded(TypedDict):
    """A request that a follower passes to the leader.

    sent_ms: the log's time at the sending, so that the leader drops a late request. The tick that a recovering
        node asks for lacks the field, and is never late.
    """

    sent_ms: NotRequired[int]


# -- a new connection --------------------------------------------------------------------------


class Greeting(WithLogEnd):
    """The first message of a connection. claim: an `origins.Claim` about the sender's data."""

    claim: Any


class Introduction(WithClocks):
    """The sender's members and abilities. It follows a greeting that matches, and each new incarnation.

    configuration: the encoded members that are in effect for the sender.
    level: the highest feature level that the sender supports.
    hold: the sender's `--hold-level`. If it is 0, the sender holds no level.
    life: the sender's incarnation.
    tickets: always True. Only version 2.0 reads it, which would otherwise repeat its proposals instead of asking.
    """

    configuration: bytes
    level: int
    hold: int
    life: int
    tickets: bool


class OtherHistory(InTerm):
    """Refuses a leader from the other side of a forced bootstrap. why: the reason, for the operator."""

    why: str


# -- elections ---------------------------------------------------------------------------------


class PreVote(WithLogEnd):
    """Asks whether the sender could win an election. A refusal is silence. round: numbers the sender's tries."""

    round: int


class PreVoteGranted(WithClocks):
    """Says that the sender would vote for the receiver. round: that of the `PreVote`."""

    round: int


class GivingWay(InTerm):
    """A leader with slow links is about to hand over. tried: the members that have had a turn, with the successor."""

    tried: list[str]


class RecoveryQuery(InTerm):
    """A recovering node asks for a peer's state. round: numbers the sender's tries."""

    round: int


class RecoveryAnswer(InTerm):
    """Answers the `RecoveryQuery` with the same `round`.

    is_empty: whether the sender has no entries and has never voted. If all members say so, the cluster is new.
    last_index: the end of the sender's log. The recovery needs a later entry of a leader.
    leads: whether the sender leads, and its `members` are committed.
    """

    round: int
    is_empty: bool
    last_index: int
    leads: bool
    members: list[str]


# -- replication -------------------------------------------------------------------------------


class FromLeader(InTerm):
    """A message that also serves as a heartbeat.

    commit_index: the leader's commit index.
    rewinds: how often the leader has gone back in its log for this follower.
    log_ms: the time of the log. served_ms: the log's time at which the cluster last served; see `outages`. Snapshots
        lack these two fields, and the follower then keeps the times that it knows.
    """

    commit_index: int
    rewinds: int
    log_ms: NotRequired[int]
    served_ms: NotRequired[int]


class AppendEntries(FromLeader):
    """The `entries`, each as (command, index, term), that follow the entry with `prevLogIdx` and `prevLogTerm`.

    unsynced: present if the leader's disk lacks the last entry. If the field is absent, the follower counts the
        leader's copy of all entries up to the last one toward a majority. Its value is not read.
    """

    prevLogIdx: int
    prevLogTerm: int
    entries: list[Any]
    unsynced: NotRequired[bool]


class FromFollower(InTerm):
    """Shows the leader that a follower is alive. counts: False while the follower is recovering."""

    counts: bool


class Acknowledgement(FromFollower):
    """Answers `AppendEntries`, or the last piece of a snapshot. It is sent only after the follower's disk has them.

    next_node_idx: the index of the next entry that the follower needs.
    success: whether the follower's log matches the leader's log before that index.
    reset: whether the leader has to continue at that index.
    life: the incarnation of a recovering follower, and otherwise 0.
    idle: whether no client of the follower waits for the log, so that `committed` may come late.
    rewinds: the number in the refused message, so that the leader goes back only once for each gap. It is present if
        and only if `reset` is set.
    """

    next_node_idx: int
    success: bool
    reset: bool
    life: int
    idle: bool
    rewinds: NotRequired[int]


class Alive(FromFollower):
    """Says that an answer will come, although the link or the follower's disk is slow.

    is_full: whether a message of the leader arrives slowly.
    """

    is_full: bool


class UpToIndex(InTerm):
    """The leader says that its log is `committed`, or `synced` to its disk, up to `index`. No answer follows."""

    index: int


class InstallSnapshot(FromLeader):
    """A piece of the snapshot that has `bytes` bytes, and covers the log up to the entry with `index` and `log_term`.

    These three numbers are 0 while the leader has no snapshot to send.

    data: the piece at `offset`; empty in a heartbeat.
    sent_s: the leader's monotonic clock, which the follower returns.
    """

    index: int
    log_term: int
    bytes: int
    offset: int
    data: Any
    sent_s: float


class SnapshotReceived(FromFollower):
    """The follower has the first `offset` bytes of the snapshot with `index`.

    sent_s: that of the answered message, which shows the leader whether a piece is lost.
    """

    index: int
    offset: int
    sent_s: float


# -- proposals ---------------------------------------------------------------------------------


class Proposal(Forwarded):
    """Asks the leader to append `command`.

    ticket: the number by which the proposer may ask for this proposal. If it is 0 or absent, the leader keeps no record
        of the proposal, and drops the proposal while no majority answers.
    """

    command: bytes
    ticket: NotRequired[int]


class ProposalQuery(TypedDict):
    """Asks whether the leader holds the proposal with `ticket`. applied: the last index that the sender has applied."""

    ticket: int
    applied: int


class ProposalLost(TypedDict):
    """The only answer to a `ProposalQuery`: the proposal with `ticket` has to be sent again."""

    ticket: int


# -- messages between the replicas, which Raft only carries ------------------------------------


class Numbered(TypedDict):
    """A question or its answer. number: identifies the order, comparison or survey at the asking node."""

    number: int


class OfOrder(Numbered):
    """life: a random id of the asking node's process. attempt: how often that node has sent the order."""

    life: int
    attempt: int


class Order(OfOrder, Forwarded):
    """Carries an operator's command to the leader, with the fields of `ipc.Order`."""

    verb: Any
    node: Any
    wait_ms: int


class OrderAnswer(OfOrder):
    """failure: the fields of an `ipc.Failure`, or None after a success. members: the members after the order."""

    failure: list[Any] | None
    members: list[str]


class Digest(Numbered):
    """The `digest` of the sender's state at `index`; empty if the digest could not be computed."""

    index: int
    digest: bytes


class Summaries(TypedDict):
    """summaries: (term, index, `divergence.summary_of` the sender's state at that entry).

    equal: the members whose whole states were equal in the leader's last comparison.
    """

    summaries: list[tuple[int, int, dict[str, int]]]
    equal: list[str]


class WaitsWanted(Numbered):
    """Asks which consumers wait for jobs of these `types`, or of any type if the list is empty."""

    types: list[str]


class Waits(Numbered):
    """waits: (consumer, queue) for the consumers that wait at the sender."""

    waits: list[tuple[str | None, str]]


class Oldest(TypedDict):
    """For an erasure, the sender's `LogCompaction.oldest_index`. origin: that of the data to which the index refers."""

    index: int
    origin: str


class TimeQuery(TypedDict):
    """Asks for a member's clock. asked_ms: the asking node's monotonic clock, to measure the round trip."""

    asked_ms: int


class TimeAnswer(TimeQuery):
    """Returns `asked_ms`. wall_ms: the sender's clock, since the Unix epoch."""

    wall_ms: int


class DiskSpace(TypedDict):
    """Tells the leader whether the sender `is_low` on disk space."""

    is_low: bool


class MemoryReport(TypedDict):
    """The sender's memory: its limit, what its replica uses, and what is free."""

    limit_bytes: int
    used_bytes: int
    free_bytes: int


class ArchiverProgress(TypedDict):
    """progress: the fields of a `log_readers.Progress`. A receiver ignores further items."""

    progress: list[int]


class Workers(TypedDict):
    """teams: the encoded records of the sender's workers that have changed; see `roster`."""

    teams: bytes


class Locations(TypedDict):
    """jobs: the encoded locations of running jobs that the sender has just received, from version 3.0 on."""

    jobs: bytes


class MemberReport(TypedDict):
    """A member's `version`, its `applied` index, and the `codes` of its own problems, for the status.

    errors: the events of the member's recurring errors. process: a random id of the member's process.
    reaches: whether the member reaches each other member. duplicated: the members that it sees running twice.
    expiries: {code: detail} for its credentials that expire. ahead_ms: how far the log's time is ahead of its clock.
    slow_links: {sender: bytes per second} for the slow links to the member.
    """

    version: str
    applied: int
    codes: list[str]
    errors: list[str]
    process: int
    reaches: dict[str, bool]
    duplicated: list[str]
    expiries: dict[str, str]
    ahead_ms: int
    slow_links: dict[str, int]


FIELDS: Final[dict[str, type]] = {
    "origin": Greeting,
    "configuration": Introduction,
    "other_history": OtherHistory,
    "pre_vote": PreVote,
    "pre_vote_granted": PreVoteGranted,
    "request_vote": WithLogEnd,  # Asks for a vote in the sender's term. A refusal is silence.
    "response_vote": InTerm,  # Grants that vote.
    "newer_term": InTerm,  # Tells a leader that its term is over.
    "timeout_now": InTerm,  # The leader asks its successor to start an election at once.
    "giving_way": GivingWay,
    "recovery_query": RecoveryQuery,
    "recovery_answer": RecoveryAnswer,
    "append_entries": AppendEntries,
    "next_node_idx": Acknowledgement,
    "alive": Alive,
    "committed": UpToIndex,
    "synced": UpToIndex,
    "install_snapshot": InstallSnapshot,
    "snapshot_received": SnapshotReceived,
    "apply_command": Proposal,
    "proposal_query": ProposalQuery,
    "proposal_lost": ProposalLost,
    "order": Order,
    "order_answer": OrderAnswer,
    "digest_wanted": Numbered,  # Asks for a `Digest`.
    "digest": Digest,
    "digest_differs": Numbered,  # A majority has another digest than the receiver.
    "state_summaries": Summaries,
    "waits_wanted": WaitsWanted,
    "waits": Waits,
    "oldest_wanted": InTerm,  # Asks for `Oldest`.
    "oldest": Oldest,
    "time_query": TimeQuery,
    "time_answer": TimeAnswer,
    "disk_space": DiskSpace,
    "memory": MemoryReport,
    "archiver_progress": ArchiverProgress,
    "workers": Workers,
    "locations": Locations,
    "member_report": MemberReport,
}
"""{the `type` of a message: its fields}. The tests compare what simulated nodes send with this table."""
