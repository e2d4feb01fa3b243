"""Pushes jobs to one WebSocket client, up to the number it may hold (its credit), and buffers unsent messages.

Only one request for jobs is in flight at a time. The jobs that the client holds are tracked here only for its credit,
and to shorten their leases when the connection ends. The state machine decides whether a lease is still valid.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import gevent
from msgspec import Raw, Struct, msgpack
from msgspec.structs import replace
from websockets.frames import CloseCode

from cqueue.errors import CqueueError
from cqueue.server.core.types import constants, operations
from cqueue.server.core.types.jobs import IN_PROGRESS, Job
from cqueue.server.core.types.queries import GetJob
from cqueue.server.core.types.results import Found, Outcome, Refusal
from cqueue.server.node import spool
from cqueue.server.node.ipc import BY_REFERENCE, PEEK, QUERY, RESULT, SETTLE, STREAM, encode
from cqueue.server.node.spool import SMALL_BYTES, Spooled, SpooledParts
from cqueue.server.web.http import problems
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.replica.client import Lease, ReplicaClient, leases_of, result_of
from cqueue.server.web.replica.link import ReplicaReply
from cqueue.server.web.replica.references import Pins, size_of, spooled, take_pin
from cqueue.server.web.schemas import dequeue, fields, job, stream
from cqueue.server.web.stream.websocket import WebSocket

FRAME_BYTES: Final = 256 * 1024
"""Maximum size of a frame, unless a single message is larger."""
UNSENT_BYTES_MAX: Final = 1024 * 1024
"""With more unsent data than this, no messages are read from the client and no jobs are requested for it."""

WAIT_MS: Final = 60_000
"""How long one request for jobs waits before it is repeated."""
PUSH_JOBS: Final = 250
"""Maximum number of jobs in one message."""
SEEN_TOGETHER: Final = constants.UNSEEN_ANSWERS_MAX // 2
"""How many dequeue results accumulate before the replica is told which of them the client has received."""
CLOCKS_DIFFER_MS: Final = 1_000
"""How much later than this process has computed it a lease may end, without having been extended elsewhere."""

_decode_found: Final = msgpack.Decoder(Found | Refusal).decode
_ENDING: Final = (operations.Conclude, operations.Fail, operations.Release)
"""Operations after which the client no longer holds the job."""
_CHANGING_END: Final = (operations.Extend, operations.EndLease)
_STILL_HELD: Final = frozenset(
    ("token_required", "in_progress", "not_dead", "unique_key_taken", "step_exists", "steps_full", "queue_full")
)
"""Refusals that leave the job's lease unchanged."""

_Hold = tuple[int, int, int]
"""A job that the client holds: its lease token, the end of the lease on the wall clock, and the duration of a lease.

Both times are in ms. Clients may hold thousands of jobs, and a tuple costs a fifth of an object.
"""


class Subscription:
    """Dequeues jobs for one client from the first call of `change` on, and tracks the jobs that the client holds.

    ending: for each unanswered message, the held jobs that it concludes, fails or releases.
    lease_timer: while the credit is used up, fires when the first lease ends, at `first_end_ms`.
    retry_timer: runs after a failed dequeue; `interrupted` says that the client has been notified of the failure.
    go_on: called when a dequeue has ended without jobs.
    shown: encodes a problem as JSON.
    key: the `Dequeue-Key`, by which the client can release jobs that never arrived. Its `seen_index` rises as the
        client reports on jobs.
    unseen: (first lease token, log index) of each batch of jobs sent after `seen_index`.
    """

    def __init__(
        self,
        replica: ReplicaClient,
        buffer: SendBuffer,
        go_on: Callable[[], None],
        shown: Callable[[Problem], bytes],
        key: operations.DequeueKey | None = None,
    ) -> None:
        self._replica = replica
        self._link = replica.link
        self._buffer = buffer
        self._go_on = go_on
        self._shown = shown
        self._key = key
        self._unseen: deque[tuple[int, int]] = deque()
        self._credit = 0
        self._grace_ms = 0
        self._dequeue = operations.Dequeue(1)
        self._encoded = b""
        self._held: dict[int, _Hold] = {}
        self._ending: dict[object, dict[int, _Hold]] = {}
        self._first_end_ms = 0
        self._lease_timer: Any = None
        self._retry_timer: Any = None
        self._request_id: int | None = None
        self._interrupted = False
        self._ended = False

    @property
    def is_settled(self) -> bool:
        """Whether the client holds no jobs and none are on their way."""
        return not self._held and self._request_id is None

    def change(self, body: stream.SubscribeBody, operation: operations.Dequeue) -> None:
        """Replace the credit, the grace period and the dequeue `operation`. The next `fill` uses the new values."""
        self._credit, self._grace_ms = body.credit, body.grace_seconds * 1000
        self._dequeue, self._encoded = operation, encode(operation)
        if self._request_id is not None:
            # The request in flight is for the previous subscription.
            self._link.stop(self._request_id)

    def fill(self) -> None:
        """Request as many jobs as the credit allows, unless a request is in flight or a retry is scheduled."""
        if self._request_id is not None or self._retry_timer is not None:
            return
        if self._ended or self._link.draining:
            return
        free = 0 if self._buffer.is_full else self._free()
        if free > 0:
            count = min(free, constants.DEQUEUE_JOBS_MAX)
            if count != self._dequeue.count or self._key is not self._dequeue.key:
                self._dequeue = replace(self._dequeue, count=count, key=self._key)
                self._encoded = encode(self._dequeue)
            try:
                self._link.check_load()
                self._request_id = self._link.post(self, STREAM | BY_REFERENCE, self._encoded, WAIT_MS)
            except CqueueError as error:
                self._interrupt(Problem.of(error))
            else:
                self._replica.counts.wait("websocket", 1)

    def expect(self, message: object, operation: operations.Operation) -> None:
        """Free the credit of the jobs that `message` concludes, fails or releases, before the replica has answered.

        The next jobs can then be dequeued in the same log entry. `note` (on a result) or `keep` (on an error) must
        follow.
        """
        if isinstance(operation, _ENDING):
            held = self._held
            items: Sequence[operations.Conclusion | operations.FailedAttempt | operations.Held] = operation.jobs
            self._has_seen(items[-1].lease_token or 0)
            if isinstance(operation, operations.Release):  # a job that cannot wait for its step stays leased
                items = [each for each in operation.jobs if not any((each.wait_for, each.waits))]
            ending = self._ending[message] = {}
            for each in items:
                if each.id in held and held[each.id][0] == each.lease_token:
                    ending[each.id] = held.pop(each.id)

    def _has_seen(self, token: int) -> None:
        """Record that the client has received all jobs up to the one with this lease token.

        The dequeue key passes this on, so that the replica can forget old results. The key changes only now and then,
        as each change means encoding the dequeue again. After a lost connection, the client itself says what it has
        seen.
        """
        if self._key is None or len(self._unseen) < SEEN_TOGETHER:
            return
        seen_index = 0
        while self._unseen and self._unseen[0][0] <= token:
            seen_index = self._unseen.popleft()[1]
        if seen_index:
            self._key = replace(self._key, seen_index=seen_index)

    def keep(self, message: object) -> None:
        """Count the jobs that `message` was to end as held again, because its operation failed or may have failed."""
        for job_id, hold in self._ending.pop(message, {}).items():
            self._held.setdefault(job_id, hold)
            self._ends_at(hold[1])

    def note(self, message: object, ids: list[int], operation: operations.Operation, outcomes: list[Outcome]) -> None:
        """Update the held jobs after an action of the client."""
        ended = self._ending.pop(message, {})
        if len(ended) == len(ids):
            return
        new_ends = operation.jobs if isinstance(operation, _CHANGING_END) else None
        for position, (job_id, outcome) in enumerate(zip(ids, outcomes, strict=True)):
            if job_id not in self._held or job_id in ended:
                continue
            if _is_out_of_hand(operation, outcome):
                del self._held[job_id]
            elif new_ends is not None:
                self._change_end(job_id, new_ends[position])

    def _change_end(self, job_id: int, item: operations.Extension | operations.EarlyEnd) -> None:
        token, _, lease_ms = self._held[job_id]
        if isinstance(item, operations.Extension):
            in_ms = lease_ms = item.lease_ms or lease_ms
        else:
            in_ms = item.in_ms
        due_ms = fields.now_ms() + in_ms
        self._held[job_id] = token, due_ms, lease_ms
        self._ends_at(due_ms)

    def _ends_at(self, due_ms: int) -> None:
        if self._lease_timer is not None and due_ms < self._first_end_ms:
            # `fill`, which is called after each write, sets it again.
            self._lease_timer.kill(block=False)
            self._lease_timer = None

    def end(self) -> None:
        """Request no more jobs."""
        self._ended = True
        for timer in (self._lease_timer, self._retry_timer):
            if timer is not None:
                timer.kill(block=False)
        if self._request_id is not None:
            self._link.stop(self._request_id)

    def give_back_unseen(self) -> None:
        """Release the jobs that were not sent, so that other consumers get them at once."""
        unseen = [each for each in self._buffer.unseen() if self._held.pop(each[0], None)]
        if unseen:
            self._replica.release(unseen)

    def cut_leases(self) -> None:
        """Shorten the leases of the held jobs to the grace period, in which the client can reconnect.

        A lease that was extended elsewhere stays: the client may have left this node long ago, while it was frozen.
        """
        until_ms = fields.now_ms() + self._grace_ms
        holds = [hold for some in (self._held, *self._ending.values()) for hold in some.items()]
        cut, kind = [], QUERY
        with suppress(CqueueError):
            for job_id, (token, due_ms, _) in holds:
                if due_ms > until_ms:
                    reply = self._link.ask(kind | BY_REFERENCE, encode(GetJob(job_id)))
                    _, outcome, _, body = take_pin(self._link, reply, {})
                    if outcome != RESULT:
                        return
                    found, kind = _decode_found(body), PEEK  # the first read has brought this node up to date
                    if isinstance(found, Found) and found.job.due_ms <= due_ms + CLOCKS_DIFFER_MS:
                        cut.append(operations.Extension(job_id, token, self._grace_ms))
            if cut:
                self._link.ask(SETTLE, encode(operations.Extend(cut)))

    def switch(self, reply: ReplicaReply) -> None:
        """Handle the replica's reply to a dequeue: push the jobs to the client, or tell the client about the error."""
        self._answered()
        pins: Pins = {}
        try:
            dequeued, index = result_of(dequeue.decode, take_pin(self._link, reply, pins))
        except Problem as problem:
            self._interrupt(problem)
        else:
            self._interrupted = False
            if dequeued.jobs:
                self._push(dequeued.jobs, index, pins)
                return
        self._go_on()

    def throw(self, error: CqueueError) -> None:
        """Handle a dequeue that failed without a reply. If the replica did hand out jobs, their leases expire."""
        self._answered()
        self._interrupt(Problem.of(error))
        self._go_on()

    def _answered(self) -> None:
        self._request_id = None
        self._replica.counts.wait("websocket", -1)

    def _push(self, jobs: list[Job], index: int, pins: Pins) -> None:
        if self._ended:
            self._replica.release(leases_of(jobs))
            return
        if self._key is not None:
            self._unseen.append((jobs[0].lease_token, index))
        now_ms = fields.now_ms()
        self._held.update({each.id: (each.lease_token, each.due_ms, each.due_ms - now_ms) for each in jobs})
        self._ends_at(min([each.due_ms for each in jobs]))
        for some in _in_parts(jobs, pins):
            self._buffer.put(stream.Pushed(index, job.answers_of(list(some))), leases_of(some), pins)

    def _interrupt(self, problem: Problem) -> None:
        """Handle a failed dequeue: notify the client, unless it knows already, and schedule a retry."""
        if self._ended:
            return
        if not self._interrupted:
            self._interrupted = True
            self._buffer.put(stream.Interrupted(Raw(self._shown(problem))))
        if self._retry_timer is None:
            self._retry_timer = gevent.spawn_later(problems.retry_after_s(problem) or 1, self._retry)

    def _retry(self) -> None:
        self._retry_timer = None
        self.fill()

    def _free(self) -> int:
        """How many more jobs the client may receive. Jobs whose lease has expired no longer count."""
        if len(self._held) >= self._credit > 0 and self._lease_timer is None:
            now_ms = fields.now_ms()
            self._held = {job_id: hold for job_id, hold in self._held.items() if hold[1] >= now_ms}
            if len(self._held) >= self._credit:
                self._first_end_ms = min(due_ms for _, due_ms, _ in self._held.values())
                self._lease_timer = gevent.spawn_later((self._first_end_ms - now_ms + 1) / 1000, self._on_lease_end)
        return self._credit - len(self._held)

    def _on_lease_end(self) -> None:
        self._lease_timer = None
        self.fill()


def _is_out_of_hand(operation: operations.Operation, outcome: Outcome) -> bool:
    """Whether the outcome of an action means that the client no longer holds the job."""
    if isinstance(outcome, Refusal):
        return outcome.code not in _STILL_HELD
    return outcome.status != IN_PROGRESS or isinstance(operation, operations.Purge)


def _in_parts(jobs: Sequence[Job], pins: Pins) -> Iterator[Sequence[Job]]:
    start, payload_bytes = 0, 0
    for position, each in enumerate(jobs):
        payload_bytes += size_of(each.payload, pins) if pins else len(each.payload)
        if position + 1 - start == PUSH_JOBS or payload_bytes > FRAME_BYTES:
            yield jobs[start : position + 1]
            start, payload_bytes = position + 1, 0
    if start < len(jobs):
        yield jobs[start:]


class _Unsent(Struct, gc=False):
    """A message, the jobs that it delivers, and the pins of its references. size: with the values of these."""

    data: bytes | Spooled
    size: int
    leases: Sequence[Lease]
    pins: Pins | None


class SendBuffer:
    """Sends messages to a WebSocket client in order, and combines small messages into one frame.

    on_written: called after each frame is written.
    unsent: the messages, the large ones in the spool. A message stays here until the kernel has accepted all of it.
    sending: how many of the unsent messages are in a frame that the kernel has not accepted in full.
    is_filling: whether that frame still waits for the values of its references.
    """

    def __init__(self, socket: WebSocket, codec: stream.Json, on_written: Callable[[], None]) -> None:
        self._socket = socket
        self._codec = codec
        self._on_written = on_written
        self._unsent: deque[_Unsent] = deque()
        self._bytes = 0
        self._sending = 0
        self._is_scheduled = self._is_filling = False

    def __bool__(self) -> bool:
        return bool(self._unsent)

    @property
    def is_full(self) -> bool:
        """Whether the client reads too slowly. It gets less time if other clients are slow, too."""
        if self._bytes <= SMALL_BYTES:
            return False
        return self._bytes > UNSENT_BYTES_MAX or not spool.of_process.has_memory_for(FRAME_BYTES)

    def put(self, message: Any, leases: Sequence[Lease] = (), pins: Pins | None = None) -> None:
        """Queue the struct `message`, to be sent with others of this event loop iteration. It delivers `leases`."""
        data = stream.encode(message)
        size = size_of(data, pins) if pins else len(data)
        is_waiting = self._sending > 0 or self._bytes > FRAME_BYTES
        self._unsent.append(_Unsent(Spooled(data) if is_waiting or size > SMALL_BYTES else data, size, leases, pins))
        self._bytes += size
        if not self._is_scheduled and not self._sending:
            self._is_scheduled = True
            gevent.get_hub().loop.run_callback(self._write)

    def go_on(self) -> None:
        """Drop the messages of the frame that the kernel has now accepted in full, and write the next frames."""
        if self._is_filling:  # The kernel has accepted a ping or a pong.
            return
        self._forget(self._sending)
        self._sending = 0
        self._write()

    def _write(self) -> None:
        self._is_scheduled = False
        while self._unsent and not self._sending:
            if self._unsent[0].pins:
                self._sending, self._is_filling = 1, True
                gevent.spawn(self._send_filled, self._unsent[0])
                return
            messages = self._next_frame()
            frame = self._codec.written(messages)
            if len(frame) <= SMALL_BYTES:
                is_sent = self._socket.send(frame)
            else:
                is_sent = self._socket.send_spooled(Spooled(frame).pieces(), len(frame))
            if not is_sent:
                self._sending = len(messages)
                return
            self._forget(len(messages))

    def _send_filled(self, message: _Unsent) -> None:
        """Send a message with the values of its references, which needs a greenlet."""
        try:
            parts = spooled(_bytes_of(message), message.pins or {})
            if self._codec.is_binary:
                parts = SpooledParts([self._codec.written([parts.read()])])
        except (CqueueError, Problem) as error:
            self._socket.close(CloseCode.TRY_AGAIN_LATER, error.detail)
            return
        self._is_filling = False
        if self._socket.send_spooled(iter(parts), parts.size):
            self.go_on()

    def _forget(self, count: int) -> None:
        for _ in range(count):
            self._bytes -= self._unsent.popleft().size
        self._on_written()

    def unseen(self) -> Iterator[Lease]:
        """The jobs in messages that were not sent completely."""
        for message in self._unsent:
            yield from message.leases

    def _next_frame(self) -> list[bytes]:
        messages: list[bytes] = []
        size = 0
        for message in self._unsent:
            size += message.size
            if messages and (size > FRAME_BYTES or message.pins):
                break
            messages.append(_bytes_of(message))
        return messages


def _bytes_of(message: _Unsent) -> bytes:
    return message.data if isinstance(message.data, bytes) else message.data.read()
