"""Batches this node's requests into log entries, and proposes each entry until it is applied.

A batch that is not applied here in time is proposed again, unless the leader holds it; PySyncObj's own results are not
used. That is safe, since the log applies each number of a session once (cqueue.server.core.state.deduplication).

No request is proposed again after its time limit. Its batch is then withdrawn: an empty entry is proposed under the
same number, so that the log applies either the batch or nothing.
"""

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec import Struct

from cqueue.server.core.state.deduplication import Sessions
from cqueue.server.core.types import log_entry
from cqueue.server.core.types.log_entry import rank
from cqueue.server.core.types.operations import Operation
from cqueue.server.node import ipc
from cqueue.server.raft.clock import Clock
from cqueue.server.raft.node import Consensus
from cqueue.server.raft.pysyncobj_base import Epoch
from cqueue.server.replica.requests import Request
from cqueue.server.replica.window import LARGE_BYTES, Flight, Window

BATCHES_AT_ONCE_MAX: Final = 4
BATCHES_IN_FLIGHT_MAX: Final = 16
"""Beyond `BATCHES_AT_ONCE_MAX`, batches are spread over the time that a commit takes.

So requests on slow disks wait for no earlier commit, and those of a busy node still share their entries.
"""
SPACING_S_MIN: Final = 0.002
ASK_AFTER_S: Final = 1.0
"""How often the leader is asked whether it holds a batch. The time grows with each repetition of the batch."""
ENTRY_OPERATIONS_MAX: Final = 1_000
ENTRY_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of an entry, so that it does not delay a heartbeat.

A single operation may be larger, up to the limit for request bodies.
"""
_SESSION_MAX: Final = 2**63 - 1


class Batch(Struct):
    """A proposed entry, and the requests that wait for it.

    requests: the requests with an operation, in the order of the entry.
    operations: the operations of those requests, kept here because a request that is answered early drops its body.
    queries: the reads that are answered after the entry is applied; they are not part of the entry.
    begun_s, asked_s: when the entry was first proposed, and when it was last proposed or asked for.
    until_s: when the first of the requests is out of time.
    ticket: names the last proposal of the entry; 0 once that proposal is known to be lost.
    flight: what the `Window` knows of the entry; None if no request in it is large.
    proposals: how often the entry was sent to the present leader.
    withdrawal: the empty entry that is proposed instead of `data` after `until_s`; dropped if `data` is committed.
    """

    data: bytes
    requests: list[Request]
    operations: list[Operation]
    queries: list[Request]
    epoch: Epoch
    begun_s: float
    asked_s: float
    until_s: float
    ticket: int
    flight: Flight | None
    proposals: int = 1
    withdrawal: bytes = b""


class Proposals:
    """Holds this node's operations and linearizable queries, and proposes them in batches until they are applied.

    queue: the requests not proposed yet, in order. _batches: {number: batch in flight}, ascending.

    Args:
        session: a random number, new at each start of the node. If the log drops it, the next number takes its place.
        on_dropped: called with each request that is not proposed, because it was cancelled or has too little time left.
    """

    def __init__(self, session: int, clock: Clock, on_dropped: Callable[[Request], None]) -> None:
        self._session = session
        self._clock = clock
        self._on_dropped = on_dropped
        self._window = Window()
        self.queue: deque[Request] = deque()
        self._batches: dict[int, Batch] = {}
        self._number = 0
        self._consensus: Consensus

    def attach(self, consensus: Consensus) -> None:
        """Set the consensus that batches are proposed to."""
        self._consensus = consensus
        consensus.on_lost = self._on_lost

    @property
    def is_idle(self) -> bool:
        """Whether no request is waiting to be proposed or applied."""
        return not self.queue and not self._batches

    def due_s(self, sessions: Sessions) -> float:
        """When the next batch may be proposed, on the monotonic clock; infinity if it needs a request or a commit."""
        if not self.queue or not self._consensus.takes_proposals():
            return inf
        if not self._batches:
            return 0.0
        limit = BATCHES_IN_FLIGHT_MAX if self._session in sessions else 1  # only one until the log knows this session
        if len(self._batches) >= limit:
            return inf
        if len(self._batches) < BATCHES_AT_ONCE_MAX:
            return 0.0
        oldest, *_, newest = self._batches.values()
        return newest.begun_s + max(SPACING_S_MIN, (newest.begun_s - oldest.begun_s) / BATCHES_AT_ONCE_MAX)

    def propose(self, sessions: Sessions, now_s: float) -> None:
        """Propose the next requests, as many as fit into an entry. `due_s` must allow that."""
        if self._number and self._session not in sessions:
            # The log has dropped the session, and would refuse all its batches. None of them is in flight any more.
            self._session, self._number = self._session % _SESSION_MAX + 1, 0
        requests, queries = self._next_requests(now_s)
        if not requests and not queries:
            return
        # None of these requests is answered yet, so any order is correct. If a client sends several messages without
        # waiting for answers, `StreamSession` holds back those that would be applied too early.
        if len(requests) > 1:
            requests.sort(key=lambda request: rank(request.body))
        self._number = number = self._number + 1
        encoded: list[bytes] = []
        operations: list[Operation] = []
        until_s = inf
        for request in requests:
            encoded.append(request.encoded)
            operations.append(request.body)
            if (own_s := request.until_s()) < until_s:
                until_s = own_s
        oldest = next(iter(self._batches)) if self._batches else number
        data = log_entry.encode(self._session, number, oldest, encoded)
        epoch, ticket = self._consensus.epoch, self._consensus.new_ticket()
        flight = self._window.begin()
        self._batches[number] = Batch(
            data=data,
            requests=requests,
            operations=operations,
            queries=queries,
            epoch=epoch,
            begun_s=now_s,
            asked_s=now_s,
            until_s=until_s,
            ticket=ticket,
            flight=flight,
        )
        self._consensus.propose(data, ticket)

    def _next_requests(self, now_s: float) -> tuple[list[Request], list[Request]]:
        """Take the operations and the queries for one batch from the queue."""
        requests: list[Request] = []
        queries: list[Request] = []
        entry_bytes = 0
        window = self._window
        while self.queue and len(requests) < ENTRY_OPERATIONS_MAX:
            request = self.queue.popleft()
            if request.done:
                self._on_dropped(request)
                continue
            if request.kind == ipc.OPERATE:
                size = len(request.encoded)
                if entry_bytes + size > ENTRY_BYTES_MAX and requests:
                    self.queue.appendleft(request)
                    break
                if (size >= LARGE_BYTES or window.waiting) and not window.admits(request, now_s):
                    continue
                entry_bytes += size
                requests.append(request)
            else:
                queries.append(request)
            request.proposed = True
        return requests, queries

    def propose_again(self, now_s: float) -> None:
        """Propose again the batches that the leader does not hold, as after a change of leader."""
        epoch = self._consensus.epoch
        if epoch.leader is None:
            return
        for number, batch in self._batches.items():
            if now_s >= batch.until_s and not batch.withdrawal:
                batch.withdrawal = log_entry.encode(self._session, number, min(self._batches), [])
            if batch.epoch != epoch:
                batch.epoch = epoch
                batch.ticket = batch.proposals = 0
            elif batch.ticket and now_s - batch.asked_s >= ASK_AFTER_S * batch.proposals:
                batch.asked_s = now_s
                self._consensus.ask_for(batch.ticket)
            if not batch.ticket:
                batch.proposals += 1
                batch.asked_s = now_s
                batch.ticket = self._consensus.new_ticket()
                self._consensus.propose(batch.withdrawal or batch.data, batch.ticket)

    def _on_lost(self, ticket: int) -> None:
        for batch in self._batches.values():
            if batch.ticket == ticket:
                batch.ticket = 0

    def take(self, entry: bytes) -> Batch | None:
        """Remove and return the batch that a committed entry holds or withdraws; None if it is another node's."""
        for number, batch in self._batches.items():
            if _is_stamped(entry, batch.data):
                batch.withdrawal = b""
                return self._end(number)
            if _is_stamped(entry, batch.withdrawal):
                batch.operations = []
                return self._end(number)
        return None

    def take_skipped(self, sessions: Sessions) -> list[Batch]:
        """Remove and return the batches that were applied as part of an installed snapshot."""
        applied = [number for number in self._batches if sessions.was_applied(self._session, number)]
        return [self._end(number) for number in applied]

    def _end(self, number: int) -> Batch:
        batch = self._batches.pop(number)
        if batch.flight is not None:
            now_s = self._clock.monotonic_s()
            in_time, too_late = self._window.end(batch.flight, now_s - batch.begun_s, self._consensus.disks_s, now_s)
            self.queue.extendleft(reversed(in_time))
            for request in too_late:
                self._on_dropped(request)
        return batch


def _is_stamped(entry: bytes, proposed: bytes) -> bool:
    """Whether `entry` is the entry `proposed`, with the leader's time."""
    return len(entry) == len(proposed) and entry.endswith(memoryview(proposed)[log_entry.STAMP_BYTES :])
