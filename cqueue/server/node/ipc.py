"""The protocol between a node's web processes and its replica, on a unix socket.

In this docstring, a *worker* is one of these web processes, as in gunicorn.

Every frame starts with its length, not counting the length field. All integers are big-endian.

    request   length u32 · request_id u32 · kind u8 · wait_ms u32 · body
    reply     length u32 · request_id u32 · outcome u8 · index u64 · body

`request_id` is a counter of the worker; replies may arrive in any order. `wait_ms` limits how long the replica may hold
a request: a dequeue without a job, a long poll of an unfinished job, a backup or a comparison. `index` is the log index
that the reply reflects. In a REPORT, a worker sends what it counted since its last one; a TALLY has the node's counts
since it started.

    kind      body                                reply body (outcome RESULT)
    OPERATE   one encoded Operation               its encoded Result
    SETTLE    one encoded Operation on jobs       its encoded Result, without the job and its payload
    STREAM    one encoded Operation of a stream   its encoded Result
    QUERY     one encoded Query, linearizable     its encoded Result
    PEEK      one encoded Query, stale read       its encoded Result
    STATUS    empty, or WITH_WORKERS              NodeStatus
    CANCEL    empty: drop request_id, or its pin  none
    DRAIN     empty: answer all waiting requests  none
              now
    REPORT    encoded Tally (node.metrics)        none
    STOP      empty: answer request_id now,       none
              if it is waiting
    FOLLOW    encoded ChangeFilter                encoded Followed, once there are changes (core.state.change_feed)
    AWAIT     encoded index                       empty, once this node has applied the log up to it
    BACKUP    path of a file of the worker        empty, once the current state is written there
    VERIFY    empty                               Verdict
    ORDER     one encoded Order                   Ordered
    TALLY     empty                               Tally
    PUSH      encoded revision                    Pushed, once its revision differs
    NEXT      encoded Next (two operations)       an array of both encoded Results
    WAITS     empty, or a list of job types       which consumers wait for a job, and their slots: Survey
    LOG       encoded LogWanted                   LogPage (replica.log_readers)
    ERASED    empty                               Unconfirmed, once no member is pending or the wait is over
    LOAD      encoded Load                        none
    CHECK_IN  encoded CheckIn                     Advice
    FETCH     encoded Template                    its bytes, with the parts of pinned values that it names

A worker that adds BY_REFERENCE to a kind accepts references in place of the large values of jobs: of payloads, results,
steps and errors. A reference is the string `REFERENCE_PREFIX`, `secret:number:size`, where `size` is that of the value
as JSON. A reply with references has BY_REFERENCE added to its outcome, and the secret in front of its body. The replica
*pins* the values until the worker cancels the request.

If only the first operation of a NEXT has a result, the outcome is FIRST, and the body is an encoded First. If the
first operation has no result, the reply reports only that operation's failure.

A dequeue's key has a name and a rising number; see `DequeueKey`. All dequeues of a stream share one number. Any other
dequeue with the number of an earlier one is a repeat.

The outcomes REFUSED (nothing was done: the current state does not allow it), UNAVAILABLE (nothing was done, but a retry
may succeed) and UNKNOWN (it may have been done) carry a `Failure`.

If a client does not say how long its dequeue waits, `wait_ms` is `WAIT_OF_QUEUE`. The replica does not hold such a
request. If there is no job, and the first queue has a default wait, the outcome is WAIT with this wait in ms, and the
worker sends the dequeue again with it. So a worker always knows which requests wait, and for how long.

Both ends are processes of one node, started together, so the protocol has no version.
"""

import struct
from collections.abc import Iterator
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta, Struct

from cqueue.server.core.types.operations import Dequeue, Reach
from cqueue.server.core.types.results import Finding, Refusal

OPERATE: Final = 1
QUERY: Final = 2
PEEK: Final = 3
STATUS: Final = 4
CANCEL: Final = 5
DRAIN: Final = 6
AWAIT: Final = 7
BACKUP: Final = 8
VERIFY: Final = 9
ORDER: Final = 10
STOP: Final = 11
FOLLOW: Final = 12
REPORT: Final = 13
TALLY: Final = 14
PUSH: Final = 15
NEXT: Final = 16
WAITS: Final = 17
LOG: Final = 18
ERASED: Final = 19
LOAD: Final = 20
CHECK_IN: Final = 21
SETTLE: Final = 22
STREAM: Final = 23
FETCH: Final = 24

BY_REFERENCE: Final = 128
REFERENCE_PREFIX: Final = "cqueue-reference:"
SECRET_CHARS: Final = 32
PIECE_BYTES: Final = 256 * 1024
"""The most bytes of pinned values in one FETCH."""
Template = list[bytes | tuple[int, int, int, int]]
"""Texts, and parts of pinned values as (request id, number of the value, start, end)."""

WITH_WORKERS: Final = b"workers"
"""Asks for a status with the types that no worker takes, which costs a search."""

RESULT: Final = 0
UNAVAILABLE: Final = 1
UNKNOWN: Final = 2
REFUSED: Final = 3
WAIT: Final = 4
FIRST: Final = 5

ADD: Final = "add"
REMOVE: Final = "remove"
TRANSFER: Final = "transfer"
BOOTSTRAP: Final = "bootstrap"

WAIT_OF_QUEUE: Final = 2**32 - 1
FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
"""A longer frame is a bug in cqueue, not invalid input: the connection is closed."""

_LENGTH: Final = struct.Struct(">I")
REQUEST: Final = struct.Struct(">IIBI")
REPLY: Final = struct.Struct(">IIBQ")
"""`REQUEST` and `REPLY` are the frame headers: length, request id, kind or outcome, and wait or log index."""

Frame = tuple[int, int, int, bytes]
"""A request as `(request_id, kind, wait_ms, body)`, or a reply as `(request_id, outcome, index, body)`."""


def _one_of(*words: str) -> Meta:
    return Meta(extra_json_schema={"enum": [*words]})


# Types that clients see unchanged (`GET /cluster` and similar) declare their values for the OpenAPI schema.
NodeId = Annotated[
    str,
    Meta(
        description="a node's Raft address, as `host:port`",
        examples=["127.0.0.1:4001"],
        extra_json_schema={"pattern": "^[^:/]+:[0-9]{1,5}$"},
    ),
]
Index = Annotated[int, Meta(ge=0, description="the index of a log entry", examples=[3])]
Level = Annotated[int, Meta(ge=1, description="a feature level; see docs/production/upgrading.md", examples=[1])]
Role = Annotated[str, _one_of("leader", "follower", "candidate")]
Mode = Annotated[str, _one_of("memory", "replicated-memory", "durable")]


class Failure(Struct, array_like=True, frozen=True):
    """Why a request has no result. The client may retry after `retry_after_s` seconds, or at once if that is 0."""

    code: str
    detail: str
    retry_after_s: int = 0


class Member(Struct, frozen=True, omit_defaults=True):
    """A member of the cluster as this node sees it. Its version and highest level are known while it is connected."""

    id: NodeId
    state: Annotated[str, _one_of("self", "connected", "disconnected")]
    version: Annotated[str, Meta(examples=["3.0.0"])] | None = None
    level_max: Level | None = None


class Change(Struct, frozen=True):
    """A membership or leadership change in progress on the leader.

    phase: "catching up" (the new node receives the log), "committing", or "handing over" (leadership).
    """

    verb: Annotated[str, _one_of(ADD, REMOVE, TRANSFER)]
    node: NodeId | None
    phase: Annotated[str, _one_of("catching up", "committing", "handing over")]


class Order(Struct, frozen=True):
    """An administrative command for the cluster: `verb` is "add", "remove", "transfer" or "bootstrap".

    node: the member concerned. For "transfer", None lets the leader choose a suitable member.
    wait_ms: how long a new node may take to catch up.
    members: the new membership for "bootstrap". An empty list means this node alone.
    """

    verb: str
    node: str | None = None
    wait_ms: int = 0
    members: list[str] = []


class Ordered(Struct, frozen=True):
    """The members and the leader after a change of membership or leadership."""

    members: list[NodeId]
    leader: NodeId | None


class NodeStatus(Struct, frozen=True):
    """The state of a node, for `GET /cluster` and `/readyz`.

    not_ready: why `/readyz` fails, or None if the node is ready.
    level, level_max: the feature level that all members support, and this node's highest (types.feature_level).
    consumers_waiting: how many dequeues wait for a job on this node.
    accepts_jobs: False while too few members have free disk space for new jobs.
    disk_low, disk_required_bytes: whether this node lacks that space, and how much it needs (0 without a directory).
    clock_offset_ms: how far this node's clock is ahead of the other members' clocks, or None if none has responded.
    last_index, last_term: identify the last entry in this node's log, whether committed or not.
    capacity: the pair (used, allowed) for each limit at which requests are refused.
    refused: the error code, if such a limit has recently refused a request.
    refused_by_queue: those refusals by the queues to which the requests would have added jobs, the newest last.
    origin: where this node's data comes from.
    is_excluded: whether a majority has other data, so that it serves nothing.
    differing: the reachable members whose data has another origin or state than this node's.
    findings: the problems of the members. of_workers: those of workers, by queue.
    log_name: stays the same across restarts, unless the state is lost or restored.
    is_paused: whether a restore has paused everything. notes: facts for the status that are no problems.
    now_ms: the time with which the leader stamps log entries now.
    fitting_bytes: the highest `--max-bytes` that the members have the memory for; 0 while memory is short.
    """

    node: NodeId
    role: Role
    leader: NodeId | None
    term: int
    commit_index: Index
    applied_index: Index
    members: list[Member]
    mode: Mode
    level: Level
    level_max: Level
    not_ready: str | None
    change: Change | None = None
    consumers_waiting: int = 0
    accepts_jobs: bool = True
    disk_low: bool = False
    disk_required_bytes: int = 0
    clock_offset_ms: int | None = None
    last_index: Index = 0
    last_term: int = 0
    capacity: dict[str, tuple[int, int]] = {}
    refused: str | None = None
    refused_by_queue: dict[str, Refusal] = {}
    origin: str = ""
    is_excluded: bool = False
    differing: list[NodeId] = []
    findings: list[Finding] = []
    of_workers: list[Finding] = []
    log_name: str = ""
    is_paused: bool = False
    notes: tuple[str, ...] = ()
    now_ms: int = 0
    fitting_bytes: int = 0


class MemberDigest(Struct, frozen=True):
    """The state digest of one member. digest: SHA-256 in hex, or "".

    state: "equal"; "differs"; "busy": the member could not compute a digest; "silent": it did not respond in time.
    """

    id: NodeId
    state: Annotated[str, _one_of("equal", "differs", "busy", "silent")]
    digest: Annotated[str, Meta(examples=["b3a04d2c" * 8])]


class Verdict(Struct, frozen=True):
    """Whether all members hold the same state at log index `index`.

    result: "equal"; "differ"; or "incomplete": no digests differ, but some members sent none.
    """

    index: Index
    result: Annotated[str, _one_of("equal", "differ", "incomplete")]
    members: list[MemberDigest]


class Unconfirmed(Struct, frozen=True):
    """The members that may still have erased jobs in their files: those at work on that, and those that are silent."""

    pending: list[str]
    unreachable: list[str]


Waits = list[tuple[str | None, str]]
"""Pairs of a consumer's name and a queue in which it waits for a job. The name is None for unnamed consumers."""


class Slots(Struct, array_like=True, frozen=True):
    """How many jobs a live worker takes at a time, and how many of these slots are in use."""

    consumer: str | None
    queues: list[str]
    slots: int
    busy: int


class Survey(Struct, array_like=True, frozen=True):
    """What the members know of consumers, and the log does not."""

    waits: Waits
    workers: list[Slots] = []


Health = Literal["ok", "flaky", "failing", "stepped_back"]
"""How a type of jobs fares at a worker. Source: docs/reference/api/statistics.md#post-consumerscheck-in."""
LeftOut = Literal[
    "long_runs", "slow_failures", "low_priority", "stepped_back", "crashes", "hung_handlers", "unsent_results"
]
"""Why a worker does not ask for a type of jobs now. Source: docs/production/outages.md."""
HEALTH_TYPES_MAX: Final = 1_000


class Load(Struct, array_like=True, frozen=True):
    """How many jobs a consumer's worker process has, and how many it can run at a time.

    key: the `key_of` the dequeue that follows, if one does.
    ended: how many jobs are reported along with that dequeue.
    sequence: rises with each request of the worker; 0 if the worker does not number its requests.
    """

    worker: str
    busy: Annotated[int, Meta(ge=0)]
    slots: Annotated[int, Meta(ge=0)]
    key: str | None = None
    ended: Annotated[int, Meta(ge=0)] = 0
    sequence: Annotated[int, Meta(ge=0)] = 0


def key_of(dequeue: Dequeue) -> str:
    """The name that connects a `Load` with its dequeue: that of its `DequeueKey`, or else that of its consumer.

    A dequeue from another cluster has no key. Keys come from a header, so none of them begins with a line break.
    """
    return dequeue.key.name if dequeue.key else f"\n{dequeue.consumer}"


class Located(Struct, array_like=True, frozen=True, gc=False):
    """Where the code of a job was, `held_ms` after its worker had received the lease with this token."""

    id: int
    lease_token: int
    held_ms: int
    frames: str


class CheckIn(Struct, array_like=True, frozen=True):
    """A worker's check-in; see `web.schemas.check_in`. `wanted` has the worker's name, queues and tags.

    scope: the queues that the worker's token allows; None for all queues.
    located: a check-in with locations says nothing else about the worker.
    """

    load: Load
    wanted: Dequeue
    health: dict[str, Health] = {}
    waiting: list[tuple[str, str]] = []
    scope: Reach | None = None
    left_out: dict[str, LeftOut] = {}
    located: list[Located] = []


class Advice(Struct):
    """The reply to a `CheckIn`; see `web.schemas.check_in`."""

    give_back: bool = False
    ok_elsewhere: list[str] = []
    ready_types: list[str] = []
    unserved: list[tuple[str, str]] = []
    watch: bool = False
    level: int = 0
    shares_time: bool = False


class LogWanted(Struct, array_like=True, frozen=True):
    """Asks for the committed log from the entry `after` on. keeps: whether the members keep the later entries."""

    after: int
    keeps: bool


class Target(Struct, array_like=True, frozen=True):
    """The URL to which a queue pushes its jobs, with the push settings from `types.settings.QueueSettings`."""

    queue: str
    url: str
    secret: str
    timeout_ms: int
    concurrency: int


class Pushed(Struct, array_like=True, frozen=True):
    """The push targets that this node serves; only the leader serves any. `revision` numbers the changes from 1."""

    revision: int
    targets: list[Target]


class Next(Struct, array_like=True, frozen=True):
    """Two encoded operations in one request: `settling` reports on finished jobs, and `dequeue` leases the next jobs.

    The dequeue may wait for a job. With `is_strict`, it does not wait if the report on the first job was refused.
    """

    settling: bytes
    dequeue: bytes
    is_strict: bool


class First(Struct, array_like=True, frozen=True):
    """The reply to a `Next` whose dequeue has no result: the first operation's `result`, and the dequeue's reply."""

    result: bytes
    outcome: int
    index: int
    body: bytes


class FrameError(Exception):
    """The peer sent an invalid frame."""


def request(request_id: int, kind: int, body: bytes = b"", wait_ms: int = 0) -> bytes:
    """Encode a request frame."""
    return REQUEST.pack(len(body) + 9, request_id, kind, wait_ms) + body


def reply(request_id: int, outcome: int, index: int, body: bytes = b"") -> bytes:
    """Encode a reply frame."""
    return REPLY.pack(len(body) + 13, request_id, outcome, index) + body


class FrameReader:
    """Splits a byte stream into frames. `header` is `REQUEST` or `REPLY`, whichever the stream carries.

    _head: the received part of an incomplete header.
    _begun, _parts, _missing: the header fields of an incomplete frame, the parts of its body, and the bytes to come.
    """

    __slots__ = ("_begun", "_head", "_header", "_missing", "_parts")

    def __init__(self, header: struct.Struct) -> None:
        self._header = header
        self._head = b""
        self._begun = (0, 0, 0)
        self._parts: list[bytes] = []
        self._missing = 0

    def feed(self, data: bytes) -> Iterator[Frame]:
        """Add received data and yield every frame that is now complete.

        Raises:
            FrameError: a frame is shorter than its header, or longer than `FRAME_BYTES_MAX`.
        """
        start = self._missing
        if start:
            self._parts.append(data[:start])
            self._missing = max(start - len(data), 0)
            if self._missing:
                return
            body = b"".join(self._parts)
            self._parts.clear()
            yield (*self._begun, body)
        elif self._head:
            data, self._head = self._head + data, b""
        header_bytes, received = self._header.size, len(data)
        while received - start >= header_bytes:
            length, request_id, what, number = self._header.unpack_from(data, start)
            end = start + length + _LENGTH.size
            if end > received or end - start < header_bytes:
                self._check_size(length)
                self._begun, self._missing = (request_id, what, number), end - received
                self._parts.append(data[start + header_bytes :])
                return
            yield request_id, what, number, data[start + header_bytes : end]
            start = end
        if start < received:
            self._head = data[start:]
            if len(self._head) >= _LENGTH.size:
                self._check_size(*_LENGTH.unpack_from(self._head))

    def _check_size(self, length: int) -> None:
        frame_bytes = length + _LENGTH.size
        if not self._header.size <= frame_bytes <= FRAME_BYTES_MAX:
            raise FrameError(f"invalid frame size: {frame_bytes} bytes")


encode = msgspec.msgpack.Encoder().encode
decode_order = msgspec.msgpack.Decoder(Order).decode
decode_ordered = msgspec.msgpack.Decoder(Ordered).decode
decode_index = msgspec.msgpack.Decoder(int).decode
decode_wait_ms = msgspec.msgpack.Decoder(int).decode
decode_survey = msgspec.msgpack.Decoder(Survey).decode
decode_verdict = msgspec.msgpack.Decoder(Verdict).decode
decode_failure = msgspec.msgpack.Decoder(Failure).decode
decode_pushed = msgspec.msgpack.Decoder(Pushed).decode
decode_first = msgspec.msgpack.Decoder(First).decode
decode_next = msgspec.msgpack.Decoder(Next).decode
decode_template = msgspec.msgpack.Decoder(Template).decode
decode_status = msgspec.msgpack.Decoder(NodeStatus).decode
