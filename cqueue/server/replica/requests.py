"""Requests to the replica: decoding them, their time limits, and those that span several iterations."""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from heapq import heappop, heappush
from math import inf
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from cqueue.server.core.state.change_feed import decode_wanted
from cqueue.server.core.types.log_entry import inner_of
from cqueue.server.core.types.operations import Operation
from cqueue.server.core.types.queries import Query
from cqueue.server.core.types.results import Result
from cqueue.server.node import ipc, metrics
from cqueue.server.node.ipc import Failure
from cqueue.text.addresses import is_address

ReplyCallback = Callable[[int, int, bytes], None]
"""Called once with (outcome, log index, body), see cqueue.server.node.ipc."""

Encode = Callable[[Result, "Request"], bytes]
"""Encodes the result of a request."""

OF_STREAMS: Final = -1
"""The `channel` of the requests of all streams, whose clients send messages without waiting for the answers."""

_VERBS: Final = frozenset((ipc.ADD, ipc.REMOVE, ipc.TRANSFER, ipc.BOOTSTRAP))
_decode_query: Final = msgspec.msgpack.Decoder(Query).decode

_NOT_REACHED: Final = ipc.encode(
    Failure("index_not_reached", "this node has not applied the log up to the requested index yet", 1)
)


def _no_reply(_outcome: int, _index: int, _body: bytes) -> None:
    """Discard an answer; replaces the `reply` callback of a request that is done."""


def encode_whole(result: Result, _request: Request) -> bytes:
    """Encode a result with all of its values."""
    return ipc.encode(result)


class Request(Struct, eq=False):
    """A request to this replica. `deadline_s` and `wait_until_s` are monotonic seconds.

    body: the decoded body.
    number: the position in the order of arrival.
    encoded: an operation's original bytes, for the log.
    proposed: whether the request is part of a proposed log entry that is not applied yet.
    parked: whether the request waits for a job to arrive or to finish.
    woken: whether the request is a dequeue that has waited and is now trying again.
    empty_index: the log index at which a dequeue last found no job.
    channel: requests with the same channel are proposed in the order of their arrival; 0 is no channel.
    is_held_back: whether the request has had to wait for large requests; see `cqueue.server.replica.window`.
    is_repeat: whether the request has turned out to be a copy of a dequeue whose response was lost.
    withheld: the count of a dequeue that is logged with a count of 0 for now; see `dispatcher.withhold`.
    omits_job: whether the client of an operation on one job needs only the outcome.
    """

    kind: int
    body: Any
    reply: ReplyCallback
    number: int
    deadline_s: float
    encoded: bytes = b""
    channel: int = 0
    encode: Encode = encode_whole
    is_held_back: bool = False
    is_repeat: bool = False
    wait_until_s: float = 0.0
    done: bool = False
    proposed: bool = False
    parked: bool = False
    woken: bool = False
    empty_index: int = 0
    withheld: int = 0
    omits_job: bool = False

    @property
    def operation(self) -> Any:
        """The body without its idempotency key and its scope."""
        return inner_of(self.body)

    def until_s(self) -> float:
        """The time after which the request is no longer proposed."""
        return max(self.deadline_s, self.wait_until_s) if self.wait_until_s else self.deadline_s

    def answer(self, outcome: int, index: int, body: bytes) -> None:
        """Answer the request; only the first call has an effect."""
        if not self.done:
            reply = self.reply
            self.end()
            self.body = self.encoded = b""
            reply(outcome, index, body)

    def end(self) -> None:
        """Mark the request as done, and let go of `reply` and of the values that `encode` has pinned.

        The callback may refer to this request. Such a cycle would keep large answers until garbage is collected.
        """
        self.done, self.reply = True, _no_reply
        self.encode = encode_whole

    def __lt__(self, other: Request) -> bool:
        return self.number < other.number


class InvalidRequest(Exception):
    """A request is of an unknown kind, or its body cannot be decoded."""


def _path(body: bytes) -> str:
    if not body.startswith(b"/") or b"\0" in body:
        raise ValueError("expected the path of a file")
    return body.decode()


def _order(body: bytes) -> ipc.Order:
    order = ipc.decode_order(body)
    if order.verb not in _VERBS or (order.node is None and order.verb in {ipc.ADD, ipc.REMOVE}):
        raise ValueError(f"invalid cluster command {order.verb!r}")
    # Only a new member needs a valid address; removing an unknown node fails because it is no member.
    new = [*order.members, *([order.node or ""] if order.verb == ipc.ADD else [])]
    if order.wait_ms < 0 or not all(map(is_address, new)):
        raise ValueError("a new member needs an address, and wait_ms must not be negative")
    return order


def _tally(body: bytes) -> metrics.Tally:
    tally = metrics.decode(body)
    for series in (*tally.counts, *tally.levels, *tally.histograms):
        metric = metrics.METRICS.get(series[0]) if series else None
        if metric is None or len(series) != 1 + len(metric.labels):
            raise ValueError(f"there is no metric {series}")
    for series, histogram in tally.histograms.items():
        if histogram.bounds != metrics.METRICS[series[0]].bounds or len(histogram.counts) != len(histogram.bounds) + 1:
            raise ValueError(f"the reported buckets of the histogram {series[0]} differ from the declared buckets")
    return tally


_DECODERS: Final[Mapping[int, Callable[[bytes], Any]]] = {
    ipc.OPERATE: msgspec.msgpack.Decoder(Operation).decode,
    ipc.QUERY: _decode_query,
    ipc.PEEK: _decode_query,
    ipc.STATUS: bytes,
    ipc.FOLLOW: decode_wanted,
    ipc.AWAIT: ipc.decode_index,
    ipc.BACKUP: _path,
    ipc.VERIFY: bytes,
    ipc.ERASED: bytes,
    ipc.TALLY: bytes,
    ipc.REPORT: _tally,
    ipc.ORDER: _order,
    ipc.PUSH: ipc.decode_index,
    ipc.LOG: msgspec.msgpack.Decoder(ipc.LogWanted).decode,
    ipc.LOAD: msgspec.msgpack.Decoder(ipc.Load).decode,
    ipc.CHECK_IN: msgspec.msgpack.Decoder(ipc.CheckIn).decode,
    ipc.NEXT: ipc.decode_next,
    ipc.WAITS: lambda body: msgspec.msgpack.decode(body, type=list[str]) if body else [],
}


def decode_request(kind: int, body: bytes) -> Any:
    """Decode the body of a request; its type depends on the kind, see `cqueue.server.node.ipc`.

    An entry that cannot be decoded would stop every node that applies it, again at each restart. So operations are
    decoded too, although the log takes their original bytes. Only the structure is checked here: the web workers check
    values, and the types in `cqueue.server.core` limit them.

    Raises:
        InvalidRequest: the kind is unknown, or the body cannot be decoded.
    """
    decode = _DECODERS.get(kind)
    if decode is None:
        raise InvalidRequest(f"unknown request kind {kind}")
    try:
        return decode(body)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"a request of kind {kind} cannot be read: {error}") from error


class _WaitEnd(NamedTuple):
    due_s: float
    request: Request


class Timeouts:
    """The time limits of requests: when each must be answered at the latest, and when its wait for an event ends.

    _deadlines: the requests without a wait, by arrival.
    _wait_ends: a heap of (time of the next check, request) for the requests with a wait.
    """

    def __init__(self) -> None:
        self._deadlines: deque[Request] = deque()
        self._wait_ends: list[_WaitEnd] = []

    def add(self, request: Request) -> None:
        """Watch a request from now on."""
        if request.wait_until_s:
            heappush(self._wait_ends, _WaitEnd(min(request.wait_until_s, request.deadline_s), request))
        elif not request.done:
            self._deadlines.append(request)

    @property
    def next_wait_end_s(self) -> float:
        """When the next wait has to be checked, in monotonic seconds."""
        return self._wait_ends[0].due_s if self._wait_ends else inf

    def overdue(self, now_s: float) -> Iterator[Request]:
        """Remove the requests that are out of time, or done; yields those that still have to be ended."""
        deadlines, wait_ends = self._deadlines, self._wait_ends
        while deadlines and (deadlines[0].done or deadlines[0].deadline_s <= now_s):
            request = deadlines.popleft()
            if not request.done:
                yield request
        while wait_ends and (wait_ends[0].request.done or wait_ends[0].due_s <= now_s):
            request = heappop(wait_ends).request
            due_s = request.wait_until_s if request.parked else request.deadline_s
            if due_s > now_s and not request.done:
                heappush(wait_ends, _WaitEnd(due_s, request))
            else:
                yield request


class _IndexWait(NamedTuple):
    wanted: int
    request: Request


class IndexWaiters:
    """Requests that wait until this replica has applied a log index.

    _waiting: the requests, lowest wanted index first.
    open: the same requests by arrival. An answered request stays until all earlier requests have left.
    """

    def __init__(self) -> None:
        self._waiting: list[_IndexWait] = []
        self.open: deque[_IndexWait] = deque()

    def take(self, request: Request, index: int, wait_ms: int) -> None:  # noqa: ARG002 - required by the interface
        """Answer at once if the wanted log index is already applied; otherwise keep the request waiting."""
        wanted: int = request.body
        if wanted <= index:
            request.answer(ipc.RESULT, index, b"")
        else:
            insort(self._waiting, _IndexWait(wanted, request))
            self.open.append(_IndexWait(wanted, request))

    def reached(self, index: int) -> None:
        """Answer the requests that waited for `index` or less, which this replica has now applied."""
        waiting = self._waiting
        if waiting:
            count = bisect_left(waiting, index + 1, key=lambda wait: wait.wanted)
            for _, request in waiting[:count]:
                request.answer(ipc.RESULT, index, b"")
            del waiting[:count]

    def advance(self, index: int, now_s: float) -> None:
        """Answer the requests whose index is applied, and fail the requests that are out of time.

        The index is checked here too, because Raft's own entries and snapshots move it without a call of `reached`.
        """
        self.reached(index)
        by_arrival = self.open
        while by_arrival and (by_arrival[0].request.done or by_arrival[0].request.deadline_s <= now_s):
            wanted, request = by_arrival.popleft()
            self._drop(wanted, request, index)

    def stop(self, request: Request, index: int) -> None:
        """Fail a request that is still waiting, with `index_not_reached`."""
        self._drop(request.body, request, index)

    def _drop(self, wanted: int, request: Request, index: int) -> None:
        position = bisect_left(self._waiting, (wanted, request))
        if position < len(self._waiting) and self._waiting[position].request is request:
            del self._waiting[position]
            request.answer(ipc.UNAVAILABLE, index, _NOT_REACHED)
