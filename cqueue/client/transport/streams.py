"""Streams of jobs (`GET /stream`) and of events (`GET /events`), across reconnects. Does no I/O.

A message to `GET /stream` is an enqueue or a batch operation, with the same idempotency key as over HTTP. If a
connection is lost, open requests are retried on the next one by the rules of `cqueue.client.transport.retry`.
docs/reference/api/events.md has both protocols.
"""

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Any, Final, TypedDict

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType
from msgspec.structs import replace

from cqueue.client.extras import require
from cqueue.client.job_fields import Status
from cqueue.client.job_reader import RawJob, jobs_of
from cqueue.client.models import Event, Job, Outcome
from cqueue.client.requests import jobs
from cqueue.client.requests.options import StreamOptions
from cqueue.client.requests.request import Request, WholeSeconds, encode_fields, query, seconds_of, without_none
from cqueue.client.transport.connections import why_failed
from cqueue.client.transport.dequeue_keys import HEADER, RELEASE_S_MAX, DequeueKeys
from cqueue.client.transport.failures import NO_ANSWER, NODE_CODES, failure_of, is_deferred
from cqueue.client.transport.retry import PAUSE_S_MAX, PAUSE_S_MIN, RetryPolicy
from cqueue.client.transport.sends import CONNECT_S_MAX, Lost, NotSent, Response, Send, SendOutcome
from cqueue.client.transport.sessions import AWAITED, KEY, unquoted
from cqueue.client.values.values import encode
from cqueue.errors import CqueueError, OutcomeUnknown, Refused, Unavailable

# -- jobs that wait here ----------------------------------------------------------------------------


LOOK_S_MAX: Final = 1.0
"""The longest time between two checks for buffered jobs whose leases need an extension."""

_LEASE_S_MIN: Final = 1.0


class WaitingJobs:
    """The buffer of jobs that a stream has received and the caller has not taken yet, in order of arrival.

    The leases of buffered jobs are extended. A job whose lease cannot be extended is released, and so are all buffered
    jobs when the connection ends: no handler has begun, so no attempt may count. `dropped` lists the jobs to release.

        used part of a lease    next step
        a quarter to a half     `take_overdue` removes the job for an extension; `put_back` returns it
        more than a half        the lease was not extended in time: `drop` the job

    Args:
        lease: how long all jobs are leased. With None, each job has its own lease length.
        clock: returns monotonic seconds.
    """

    def __init__(self, lease: WholeSeconds | None, clock: Callable[[], float]) -> None:
        self._lease, self._clock = lease, clock
        self._extend_after_s = LOOK_S_MAX if lease is None else seconds_of(lease) / 4
        self._looked_s = clock()
        self._jobs: deque[Job] = deque()
        self._extending: list[Job] = []
        self._last_token = self._looked_token = 0
        self.dropped: list[Job] = []

    def __bool__(self) -> bool:
        """Whether there is a job to take."""
        if self._jobs and self._clock() > self._looked_s + 2 * self._extend_after_s:
            self.drop()  # the process was suspended, or no node answers
        return bool(self._jobs)

    def add(self, pushed: Sequence[Job]) -> None:
        """Add jobs that the node has just leased."""
        if self._lease is None:
            ends = [job.lease_expires_at for job in pushed if job.lease_expires_at is not None]
            lease_s = (min(ends) - datetime.now(UTC)).total_seconds() if ends else 0.0
            after_s = max(lease_s, _LEASE_S_MIN) / 4
            if after_s < self._extend_after_s:
                self._looked_s = self._clock()
            if after_s < self._extend_after_s or not self._jobs:
                self._extend_after_s = after_s
        self._jobs.extend(pushed)
        self._last_token = pushed[-1].lease_token or 0

    def take(self) -> Job:
        """Remove and return the next job."""
        return self._jobs.popleft()

    @property
    def look_s(self) -> float:
        """In how many seconds to call `take_overdue` again."""
        return min(max(self._looked_s + self._extend_after_s - self._clock(), 0.0), LOOK_S_MAX)

    def take_overdue(self) -> Request[list[Outcome]] | None:
        """Remove the jobs whose leases need an extension, and return the request that extends them, or None.

        Pass the result of the request to `put_back`.
        """
        now_s = self._clock()
        if now_s < self._looked_s + self._extend_after_s:
            return None
        self._looked_s = now_s
        while self._jobs and (self._jobs[0].lease_token or 0) <= self._looked_token:
            self._extending.append(self._jobs.popleft())
        self._looked_token = self._last_token
        if not self._extending:
            return None
        call = jobs.extend_many(self._extending, lease_seconds=self._lease)
        return call._replace(timeout_s=self._extend_after_s)

    def put_back(self, outcomes: Iterable[Outcome] = ()) -> None:
        """Buffer the jobs again whose leases were extended, and drop the rest. After a failed request, pass nothing."""
        extended = {outcome.id for outcome in outcomes if outcome.code is None}
        self._jobs.extendleft(job for job in reversed(self._extending) if job.id in extended)
        self.dropped += [job for job in self._extending if job.id not in extended]
        self._extending = []

    def drop(self) -> None:
        """Move all buffered jobs to `dropped`, the list of jobs to release to the queue."""
        self.dropped += (*self._extending, *self._jobs)
        self._extending = []
        self._jobs.clear()

    def take_dropped(self) -> Request[list[Outcome]] | None:
        """The request to release the dropped jobs, if there are any."""
        if not self.dropped:
            return None
        dropped, self.dropped = self.dropped, []
        return jobs.release_many(dropped)._replace(timeout_s=RELEASE_S_MAX)


class _Tour:
    """The way of a stream through the nodes. `node` has its present connection, or gets its next one."""

    def __init__(self, policy: RetryPolicy) -> None:
        self._policy, self.node = policy, policy.preferred
        self.errors: dict[str, CqueueError] = {}
        """The last error of each node since the stream last worked."""

    def move_on(self) -> None:
        self.node = self._policy.leave(self.node)

    def refusal_after(self, error: CqueueError) -> CqueueError | None:
        """Note an error of the present node, and return the refusal that ends the stream, if there is one by now."""
        if isinstance(error, Refused) and error.code not in NODE_CODES:
            return error
        self.errors[self.node] = error
        if self.errors.keys() < set(self._policy.nodes) or any(map(is_deferred, self.errors.values())):
            return None
        return next((each for each in self.errors.values() if isinstance(each, Refused)), None)


# -- jobs -------------------------------------------------------------------------------------------


CREDIT_DEFAULT: Final = 100
_SUBPROTOCOL: Final = "cqueue.v1"
_SUBSCRIBE: Final = 0
_REFUSED: Final = range(4400, 4500)
"""WebSocket close codes after which reconnecting is useless, except for those in `_PASSING`."""
_PASSING: Final = (4401, 4408)
"""The token has ended, but may have been renewed; the client was silent for too long."""
_OK: Final = range(200, 300)


class _Message(Struct, omit_defaults=True):
    do: str
    id: int
    body: Raw
    key: str | UnsetType = UNSET
    awaited: int | UnsetType = UNSET


class _Incoming(Struct):
    """A WebSocket message from a node: the response to the message with the id `re`, or an `event` such as new jobs."""

    re: int | None = None
    event: str | None = None
    status: int = 0
    index: int | None = None
    retry_after: int | None = None
    body: Raw = Raw(b"")
    jobs: tuple[Job, ...] = ()


class _RawIncoming(_Incoming):
    """A WebSocket message from a node, in which the payloads and results of jobs are still JSON."""

    jobs: tuple[RawJob, ...] = ()


_decode: Final = msgspec.json.Decoder(_Incoming | list[_Incoming]).decode
_decode_raw: Final = msgspec.json.Decoder(_RawIncoming | list[_RawIncoming]).decode


def _read(frame: str | bytes) -> list[_Incoming]:
    """Decode the messages in a frame."""
    try:
        incoming = _decode(frame)
    except msgspec.DecodeError:
        raw = _decode_raw(frame)
        incoming = [replace(one, jobs=jobs_of(one.jobs)) for one in (raw if isinstance(raw, list) else [raw])]
    return incoming if isinstance(incoming, list) else [incoming]


class StreamProtocol:
    """The state of one WebSocket stream of jobs, across reconnects.

    jobs: the received jobs that the caller has not taken yet.
    failure: the exception that has ended the stream permanently, if any.
    is_closed: whether the caller has closed the stream.
    answers: the `SendOutcome` of each pending message by id, or None until it is known. Other responses are ignored.
    """

    def __init__(self, policy: RetryPolicy, credit: int, options: StreamOptions) -> None:
        require("websockets", "stream", "stream")
        self.policy, self.tour = policy, _Tour(policy)
        self.failure: Exception | None = None
        self._subscription = encode_fields({"credit": credit, **without_none({"consumer": policy.consumer}), **options})
        self._has_credit = credit > 0
        self._queues: Any = {name: value for name, value in options.items() if name in {"queue", "queues"}}
        self._last_id = _SUBSCRIBE
        self.is_closed = False
        self.jobs = WaitingJobs(options.get("lease_seconds"), policy.clock)
        self._keys = DequeueKeys()
        self.answers: dict[int, SendOutcome | None] = {}
        self._tries = 0
        self._until_s: float | None = None

    @property
    def is_ready(self) -> bool:
        """Whether `next_job` may be called: a job is buffered, or the stream is closed or has failed."""
        return self.is_closed or bool(self.jobs) or self.failure is not None

    def next_job(self) -> Job | None:
        """Take the next pushed job. Returns None if the stream is closed, and raises `failure` if it has failed."""
        if self.is_closed:
            return None
        if not self.jobs and self.failure is not None:
            raise self.failure
        return self.jobs.take()

    def not_connected(self) -> NotSent:
        """Return the outcome of a request made without a connection. Raises `failure` if the stream has failed."""
        if self.failure is not None:
            raise self.failure
        return NotSent("the stream is not connected")

    def connect_options(self, node: str) -> dict[str, Any]:
        """Return the arguments for `websockets`' `connect`, to open the next connection."""
        return {
            "uri": f"ws{node.removeprefix('http')}/stream",
            "subprotocols": [_SUBPROTOCOL],
            "additional_headers": {**self.policy.with_token(self.policy.headers), HEADER: self._keys.next()},
            "compression": None,
            "proxy": None,
            "open_timeout": CONNECT_S_MAX,
            "close_timeout": CONNECT_S_MAX,
            "max_size": None,
        }

    def subscription(self) -> str:
        """Return the first message of a connection."""
        return encode(_Message("subscribe", _SUBSCRIBE, Raw(self._subscription))).decode()

    def request(self, send: Send) -> tuple[int, str]:
        """Convert a request to a message; returns its id, for `pop_reply`, and the frame."""
        self._last_id += 1
        verb = send.target.rpartition("/")[2]
        message = _Message(verb, self._last_id, Raw(send.body or b"{}"))
        if KEY in send.headers:
            message.key = unquoted(send.headers[KEY])
        if AWAITED in send.headers:
            message.awaited = int(send.headers[AWAITED])
        self.answers[self._last_id] = None
        return self._last_id, encode(message).decode()

    def receive(self, frame: str | bytes) -> None:
        """Process a received frame. Raises the error with which the node refuses the subscription."""
        for one in _read(frame):
            if one.jobs:
                self.jobs.add(one.jobs)
                self._keys.arrived(one.index)
            if one.re == _SUBSCRIBE and one.status not in _OK:
                raise failure_of(Response(one.status, {}, bytes(one.body)))
            if one.re == _SUBSCRIBE:
                self._tries, self._until_s, self.tour.errors = 0, None, {}
            elif one.re in self.answers:
                self.answers[one.re] = Response(one.status, _headers_of(one), bytes(one.body))

    def is_for_another_node(self, send: Send, reply: SendOutcome) -> bool:
        """Whether the stream's node has refused a message that the node in `send` may accept over HTTP."""
        is_error = isinstance(reply, Response) and reply.status not in _OK
        return is_error and send.node != self.tour.node and self.policy.error_of(reply, "").code in NODE_CODES

    def pop_reply(self, message: int) -> SendOutcome:
        """Remove and return the outcome of the message with this id, which is `Lost` if no response has arrived."""
        return self.answers.pop(message) or Lost("timed out waiting for a response")

    def connection_ended(self, error: Exception) -> bool:
        """Handle the error that ended a connection, or prevented it. Returns whether the node has failed to respond."""
        from websockets.exceptions import ConnectionClosed, InvalidStatus, WebSocketException  # noqa: PLC0415

        if isinstance(error.__cause__, InvalidStatus):  # a redirect, which is not followed
            error = error.__cause__
        if isinstance(error, ConnectionClosed) and error.rcvd is not None:
            code, reason = error.rcvd.code, error.rcvd.reason
            if code in _REFUSED and code not in _PASSING:
                problem, _, detail = reason.partition(":")
                refusal = Refused(detail.strip() or reason, code=problem)
                self.failure = self.tour.refusal_after(refusal) if problem == "insufficient_scope" else refusal
            self._drop_open_messages(f"the connection was closed ({code} {reason})")
        elif isinstance(error, InvalidStatus):
            answer = error.response
            headers = {name.lower(): value for name, value in answer.headers.raw_items()}
            self.handshake_refused(Response(answer.status_code, headers, bytes(answer.body or b"")))
        elif isinstance(error, OSError | WebSocketException):
            self._failed(OutcomeUnknown(f"{self.tour.node}: {why_failed(error)}", code=NO_ANSWER))
            return True
        elif isinstance(error, CqueueError):
            self._failed(error)
        else:
            self.failure = error  # callers that wait for jobs must see it
        return False

    def handshake_refused(self, answer: Response) -> None:
        """Handle a handshake that got an HTTP response instead of an upgrade."""
        self._failed(self.policy.error_of(answer, self.tour.node))

    def _failed(self, error: CqueueError) -> None:
        if refusal := self.tour.refusal_after(error):
            self.failure = refusal
        elif self._until_s is None:
            self._until_s = self.policy.deadline_s()
        elif self.policy.is_over(self._until_s):
            self.failure = Unavailable(f"cannot open a stream to any node: {error.detail}", code=error.code)
        else:
            self.policy.warn(error, self._until_s - self.policy.timeout_s)
        self._drop_open_messages(error.detail)

    def unseen(self) -> Request[list[Job]] | None:
        """After the stream has ended, return a request that releases the pushed jobs that never arrived, or None."""
        if not self._has_credit:
            return None
        self.policy.take_over(self._keys)
        return jobs.dequeue_many(0, **self._queues)._replace(timeout_s=RELEASE_S_MAX)

    def pause_s(self) -> float:
        """Select another node; returns how many seconds to wait before connecting to it."""
        self.tour.move_on()
        self._tries += 1
        return min(PAUSE_S_MIN * self._tries, PAUSE_S_MAX)

    def _drop_open_messages(self, why: str) -> None:
        # Starting these jobs now could run them twice: the node keeps them for `grace_seconds` only.
        self.jobs.drop()
        for message, answer in self.answers.items():
            if answer is None:
                self.answers[message] = Lost(why)


def _headers_of(answer: _Incoming) -> dict[str, str]:
    headers = without_none({"retry-after": answer.retry_after, "x-cqueue-index": answer.index})
    return {name: str(value) for name, value in headers.items()}


# -- events -----------------------------------------------------------------------------------------


SILENCE_S: Final = 15.0
"""How often a node sends a keep-alive when there are no events."""
GONE: Final = "events_gone"
_BEGINNING: Final = "0.0"
"""The position before all events."""
_POSITION: Final = re.compile(r"[0-9]+\.[0-9]+")
_ROUNDS_MAX: Final = 10
_BOUNDARY: Final = b"\n\n"


class EventFilter(TypedDict, total=False):
    """Which job events to receive, and from which position."""

    after: str
    """Start after the event with this `place`. "0.0" gives all stored events; by default, only new events come."""
    queue: str
    """Only jobs in this queue."""
    type: str | Sequence[str]
    """Only jobs of this type, or of one of several."""
    status: Status | Sequence[Status]
    """Only changes to this status, or to one of several."""
    job: int
    """Only this job."""


class _End(Struct):
    """The reason why a node ended the stream."""

    code: str
    detail: str


_read_event = msgspec.json.Decoder(Event).decode
_read_end = msgspec.json.Decoder(_End).decode


class EventReader:
    """Parses one subscription to job events, and decides where and when to reconnect, and when to give up.

    Each event has a position in the log, which is the same on every node. When a connection ends, the next one goes to
    another node and continues after the last position: no gaps, no repeats.

    When an in-memory node restarts, or a backup is restored, a new history begins, in which the position may not exist
    yet. A node then responds with 410 and a log index below the position; its message ends with the position to
    continue from.

    place: position of the last event that the caller has processed; a new subscription after it misses nothing.
    """

    def __init__(self, policy: RetryPolicy, wanted: EventFilter) -> None:
        self._policy, self._tour = policy, _Tour(policy)
        self.place = wanted.get("after")
        self._target = query("/events", {name: value for name, value in wanted.items() if name != "after"})
        self._rest = b""
        self._tries = 0
        self._gone = 0
        self._until_s: float | None = None

    def request(self) -> Send:
        """The request for the next connection."""
        self._rest = b""
        headers = self._policy.with_token(dict(self._policy.headers))
        if self.place is not None:
            headers["Last-Event-ID"] = self.place
        answer_s = self._policy.answer_s + SILENCE_S
        return Send(self._tour.node, "GET", self._target, headers, None, answer_s, self._policy.waiting)

    def read(self, part: bytes | SendOutcome) -> Iterator[Event]:
        """Yield the events in a part of the stream; a `SendOutcome`, which reports a failed connection, has none.

        Raises:
            Refused: the request is wrong, or no node keeps the requested events.
            Unavailable: no node sent events within the client's `timeout_s`.
        """
        if isinstance(part, bytes):
            self._tries = self._gone = 0
            self._until_s, self._tour.errors = None, {}
            *blocks, self._rest = (self._rest + part).split(_BOUNDARY)
            for block in blocks:
                yield from self._events_in(block)
            return
        error = self._policy.error_of(part, self._tour.node)
        if isinstance(part, Response) and error.code == GONE and self._is_of_another_history(part):
            self.place = next(reversed(_POSITION.findall(error.detail)), _BEGINNING)
        else:
            self._failed(error)

    def pause_s(self) -> float:
        """Select another node after a connection has ended; returns how many seconds to wait before connecting."""
        self._tour.move_on()
        self._tries += 1
        rounds = min(self._tries // len(self._policy.nodes), _ROUNDS_MAX)
        return min(PAUSE_S_MIN * (1 << rounds), PAUSE_S_MAX)

    def _events_in(self, block: bytes) -> Iterator[Event]:
        fields = dict(line.split(b": ", 1) for line in block.splitlines() if not line.startswith(b":"))
        data = fields.get(b"data")
        if fields.get(b"event") == b"end" and data is not None:
            end = _read_end(data)
            if end.code == GONE:
                # The next connection gets a 410 response with the details.
                self._gone += 1
            else:
                self._failed(Unavailable(end.detail, code=end.code))
            return
        if b"id" in fields:
            place = fields[b"id"].decode()
            if data is not None:
                # Update `place` after the yield: an event that the caller never received must be sent again.
                event, codecs = replace(_read_event(data), place=place), self._policy.codecs
                yield event if codecs is None else codecs.decode_result(event)
            self.place = place

    def _is_of_another_history(self, gone: Response) -> bool:
        """Whether the node's log ends before this reader's position, as after a restart in memory or a restore."""
        index = gone.headers.get("x-cqueue-index")
        return self.place is not None and index is not None and int(index) < int(self.place.partition(".")[0])

    def _failed(self, error: CqueueError) -> None:
        if error.code == GONE:
            # A node keeps events only since its start; one that has been running longer may have them.
            self._gone += 1
            if self._gone >= self._policy.node_count:
                raise error
        elif refusal := self._tour.refusal_after(error):
            raise refusal
        elif self._until_s is None:
            self._until_s = self._policy.deadline_s()
        elif self._policy.is_over(self._until_s):
            raise Unavailable(f"cannot receive events from any node: {error.detail}", code=error.code)
        else:
            self._policy.warn(error, self._until_s - self._policy.timeout_s)
