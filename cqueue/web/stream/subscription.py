"""Pushes jobs to one client of `GET /stream`, within its credit, and keeps what it has not read yet.

Only one request for jobs is in flight at a time. The jobs that the client holds are tracked here only for its credit,
and to shorten their leases when the connection ends. The state machine decides whether a lease is still valid.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import gevent
from msgspec import Raw
from msgspec.structs import replace

from cqueue.core import limits, operations
from cqueue.core.jobs import IN_PROGRESS, Job
from cqueue.core.results import Outcome, Refusal
from cqueue.errors import CqueueError
from cqueue.ipc import OPERATE, encode
from cqueue.web.http import problems
from cqueue.web.http.problems import Problem
from cqueue.web.replica.client import ReplicaClient, result_of
from cqueue.web.replica.link import Reply
from cqueue.web.schemas import dequeue, fields, job, stream
from cqueue.web.stream.websocket import WebSocket

FRAME_BYTES: Final = 256 * 1024
"""Maximum size of a frame, unless a single message is larger."""
UNSENT_BYTES_MAX: Final = 1024 * 1024
"""With more unsent data than this, no messages are read from the client and no jobs are requested for it."""

WAIT_MS: Final = 60_000
"""How long one request for jobs waits before it is repeated."""
PUSH_JOBS: Final = 250
"""Maximum number of jobs in one message."""
SEEN_TOGETHER: Final = limits.UNSEEN_ANSWERS_MAX // 2
"""Answers after which the replica hears which of them have arrived."""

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
    """Requests jobs for the client, from the first call of `change` on. It is the `Receiver` of its requests.

    ending: {message: those of the held jobs that it ends}, until it is answered. lease_timer: runs until the end of the
    first lease, `first_end_ms`, while the client may hold no more jobs. retry_timer: runs while no jobs are available,
    of which the client has been notified (`interrupted`). go_on: called when a request for jobs has ended without any.
    shown: makes the JSON of a problem. key: by which the client can release jobs that did not arrive; `seen_index`
    rises with what it reports. unseen: (first lease token, log index) of what it has been sent since.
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
        """Apply a new subscription, with the next `fill`. `operation` requests its jobs."""
        self._credit, self._grace_ms = body.credit, body.grace_seconds * 1000
        self._dequeue, self._encoded = operation, encode(operation)
        if self._request_id is not None:
            # The request in flight is for the previous subscription.
            self._link.stop(self._request_id)

    def fill(self) -> None:
        """Request as many jobs as the credit allows, unless a request is in flight or a retry is scheduled."""
        if self._request_id is not None or self._ended or self._retry_timer is not None or self._link.draining:
            return
        free = 0 if self._buffer.is_full else self._free()
        if free > 0:
            count = min(free, limits.DEQUEUE_JOBS_MAX)
            if count != self._dequeue.count or self._key is not self._dequeue.key:
                self._dequeue = replace(self._dequeue, count=count, key=self._key)
                self._encoded = encode(self._dequeue)
            try:
                self._link.check_load()
                self._request_id = self._link.post(self, OPERATE, self._encoded, WAIT_MS)
            except CqueueError as error:
                self._interrupt(Problem.of(error))
            else:
                self._replica.counts.wait("websocket", 1)

    def expect(self, message: object, operation: operations.Operation) -> None:
        """Count jobs as ended that `message` ends, so that the next ones can be requested with the same log entry.

        `note` or `keep` must follow.
        """
        if isinstance(operation, _ENDING):
            held = self._held
            items: Sequence[operations.Conclusion | operations.FailedAttempt | operations.Held] = operation.jobs
            self._has_seen(items[-1].lease_token or 0)
            if isinstance(operation, operations.Release):  # a job that cannot wait for its step stays leased
                items = [each for each in operation.jobs if not (each.wait_for or each.waits)]
            self._ending[message] = {
                each.id: held.pop(each.id) for each in items if each.id in held and held[each.id][0] == each.lease_token
            }

    def _has_seen(self, token: int) -> None:
        """The client has received all that was sent up to the job with this lease token.

        The replica hears of it now and then, so that it forgets old answers: a new key is encoded anew. After a lost
        connection, the client itself says what it has seen.
        """
        if self._key is None or len(self._unseen) < SEEN_TOGETHER:
            return
        seen_index = 0
        while self._unseen and self._unseen[0][0] <= token:
            seen_index = self._unseen.popleft()[1]
        if seen_index:
            self._key = replace(self._key, seen_index=seen_index)

    def keep(self, message: object) -> None:
        """The operation of `message` was not applied, as far as is known."""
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
        unseen = [each for each in self._buffer.unseen() if self._held.pop(each.id, None)]
        if unseen:
            self._replica.release(unseen)

    def cut_leases(self) -> None:
        """Shorten the leases of the held jobs to the grace period, in which the client can reconnect."""
        until_ms = fields.now_ms() + self._grace_ms
        holds = [hold for some in (self._held, *self._ending.values()) for hold in some.items()]
        cut = [
            operations.Extension(job_id, token, self._grace_ms)
            for job_id, (token, due_ms, _) in holds
            if due_ms > until_ms
        ]
        if cut:
            with suppress(CqueueError):
                self._link.ask(OPERATE, encode(operations.Extend(cut)))

    def switch(self, reply: Reply) -> None:
        """Take a reply: jobs, or the reason why there are none."""
        self._answered()
        try:
            dequeued, index = result_of(dequeue.decode, reply)
        except Problem as problem:
            self._interrupt(problem)
        else:
            self._interrupted = False
            if dequeued.jobs:
                self._push(dequeued.jobs, index)
                return
        self._go_on()

    def throw(self, error: CqueueError) -> None:
        """Take an error. If the replica handed out jobs nevertheless, their leases expire."""
        self._answered()
        self._interrupt(Problem.of(error))
        self._go_on()

    def _answered(self) -> None:
        self._request_id = None
        self._replica.counts.wait("websocket", -1)

    def _push(self, jobs: list[Job], index: int) -> None:
        if self._ended:
            self._replica.release(jobs)
            return
        if self._key is not None:
            self._unseen.append((jobs[0].lease_token, index))
        now_ms = fields.now_ms()
        self._held.update({each.id: (each.lease_token, each.due_ms, each.due_ms - now_ms) for each in jobs})
        self._ends_at(min([each.due_ms for each in jobs]))
        for some in _in_parts(jobs):
            self._buffer.put(stream.Pushed(index, job.answers_of(list(some))), some)

    def _interrupt(self, problem: Problem) -> None:
        """No jobs are available at the moment: notify the client once, and retry later."""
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


def _in_parts(jobs: Sequence[Job]) -> Iterator[Sequence[Job]]:
    start, payload_bytes = 0, 0
    for position, each in enumerate(jobs):
        payload_bytes += len(each.payload)
        if position + 1 - start == PUSH_JOBS or payload_bytes > FRAME_BYTES:
            yield jobs[start : position + 1]
            start, payload_bytes = position + 1, 0
    if start < len(jobs):
        yield jobs[start:]


class SendBuffer:
    """Sends messages to the client in order, and combines small ones into one frame. on_written: called after each.

    unsent: (message, the jobs in it). A message stays until the kernel has accepted all of it. sending: how many of
    them are in a frame that it has accepted in part.
    """

    def __init__(self, socket: WebSocket, codec: stream.Json, on_written: Callable[[], None]) -> None:
        self._socket = socket
        self._codec = codec
        self._on_written = on_written
        self._unsent: deque[tuple[bytes, Sequence[Job]]] = deque()
        self._bytes = 0
        self._sending = 0
        self._is_scheduled = False

    def __bool__(self) -> bool:
        return bool(self._unsent)

    @property
    def is_full(self) -> bool:
        """Whether the client reads too slowly."""
        return self._bytes > UNSENT_BYTES_MAX

    def put(self, message: Any, jobs: Sequence[Job] = ()) -> None:
        """Send `message`, a struct, with others of this iteration of the event loop. jobs: those that it hands out."""
        data = stream.encode(message)
        self._unsent.append((data, jobs))
        self._bytes += len(data)
        if not self._is_scheduled and not self._sending:
            self._is_scheduled = True
            gevent.get_hub().loop.run_callback(self._write)

    def go_on(self) -> None:
        """Continue, since the kernel has accepted the whole frame."""
        self._forget(self._sending)
        self._sending = 0
        self._write()

    def _write(self) -> None:
        self._is_scheduled = False
        while self._unsent:
            messages = self._next_frame()
            if not self._socket.send(self._codec.written(messages)):
                self._sending = len(messages)
                return
            self._forget(len(messages))

    def _forget(self, count: int) -> None:
        for _ in range(count):
            message, _ = self._unsent.popleft()
            self._bytes -= len(message)
        self._on_written()

    def unseen(self) -> Iterator[Job]:
        """The jobs in messages that were not sent completely."""
        for _, jobs in self._unsent:
            yield from jobs

    def _next_frame(self) -> list[bytes]:
        messages: list[bytes] = []
        size = 0
        for message, _ in self._unsent:
            size += len(message)
            if messages and size > FRAME_BYTES:
                break
            messages.append(message)
        return messages
