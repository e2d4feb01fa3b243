"""Combines concurrent enqueue calls into batches; one call of a batch sends the request for all. Does no I/O.

Up to `CALLS_MAX` concurrent calls are sent on their own. Further calls form a batch, which is one request with all
their jobs. The call that opened the batch sends it, and that call's `RetryPolicy` decides on retries. The other calls
wait:

    outcome of the request   next step
    2xx                      each call gets its part of the response
    refused                  the batch is halved until the job at fault is alone, and its call gets its own error; jobs
                             are first sorted by queue, because queues of different clusters cannot share a request
    anything else            the policy of the sending call repeats the same request, or gives up

When the sending call gives up or is interrupted, the next call continues with the same request and idempotency key.
"""

from threading import Lock
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from cqueue.client.requests import jobs
from cqueue.client.requests.request import Request, RetryMode
from cqueue.client.transport.failures import INVALID_TOKEN, MISDIRECTED, NODE_CODES
from cqueue.client.transport.retry import RetryPolicy
from cqueue.client.transport.sends import Lost, Response, Send, SendOutcome
from cqueue.client.transport.sessions import AWAITED, KEY
from cqueue.client.values.values import encode
from cqueue.errors import OutcomeUnknown, Unavailable

if TYPE_CHECKING:
    import asyncio

CALLS_MAX: Final = 4
"""Up to this many concurrent enqueues are sent as separate requests; further enqueues are batched."""
JOBS_MAX: Final = 1_000
"""The most jobs in a batch. Larger batches are hardly faster, and delay the requests of other clients."""
BYTES_MAX: Final = 1_000_000
"""The largest body of a batch. By default, nodes and many proxies accept 1 MiB."""
JOB_BYTES_MAX: Final = 65_536
"""Larger jobs are sent on their own: a batch would save them little, and they would delay smaller jobs."""

_OK: Final = range(200, 300)
_FULL: Final = frozenset(("queue_full", "keys_full"))
"""Errors that a smaller batch may avoid."""
SHARED_CODES: Final = MISDIRECTED | {"http_401", "unauthenticated", INVALID_TOKEN}
"""Error codes that no single job causes, so that splitting the batch would not help."""

_read_one: Final = jobs.enqueue().read
_read_many: Final = jobs.enqueue_many(()).read


class _Job(Struct):
    depends_on: Raw | UnsetType = UNSET
    queue: Raw = Raw()


_decode: Final = msgspec.json.Decoder(_Job).decode


def is_enqueue(call: Request[Any]) -> bool:
    """Whether a request enqueues a single job, and the caller has given it no idempotency key."""
    return call.read is _read_one and call.key is None and call.again is RetryMode.WITH_KEY


def fits(call: Request[Any]) -> bool:
    """Whether an enqueue may be part of a batch."""
    body = call.body or b""
    if len(body) > JOB_BYTES_MAX:
        return False
    try:
        # `depends_on` may contain positions, which would refer to jobs of other calls.
        return _decode(body).depends_on is UNSET
    except msgspec.DecodeError:
        # The payload is a `Raw`, which is not validated. In an array, it could even be read as two jobs.
        return False


class Call:
    """One caller's enqueue, as a member of a batch.

    batch: the batch that this call has to send, or an empty batch.
    reply: the `SendOutcome` that the call's retry policy gets next.
    waits: whether the call is waiting for an outcome, or for a batch to send.
    """

    def __init__(self) -> None:
        self.batch = _NONE
        self.reply: SendOutcome | None = None
        self.waits = False
        self.body = b""

    def wake(self) -> None:
        """Wake this call if it waits for its batch. May be called repeatedly, and before the wait begins."""
        raise NotImplementedError

    def take_reply(self) -> SendOutcome | None:
        """Remove and return the call's `SendOutcome`. None means that the call has to send its batch first."""
        reply, self.reply = self.reply, None
        return reply


class Batch:
    """Enqueue calls whose jobs are sent in one request.

    size: the size of the request body, in bytes.
    reply: the `SendOutcome` that a waiting call gets if it has to take over from the sending call now.
    sent: the asyncio task of a request in flight, which a call that takes over continues to await.
    in_doubt: whether an earlier attempt of the request may have taken effect.
    refused_by: the nodes that have refused the request since then, in a way in which other nodes may not.
    """

    def __init__(self, calls: list[Call], node: str, size: int = 0) -> None:
        self.calls, self.node, self.size = calls, node, size
        self.reply: SendOutcome | None = None
        self.sent: asyncio.Task[SendOutcome] | None = None
        self.in_doubt = False
        self.refused_by: set[str] = set()
        self._body = b""
        self._key_headers: dict[str, str] = {}

    def remaining(self, sender: Call) -> list[Call]:
        """The calls that have not been interrupted, the sending one first."""
        # This line runs for every job of a batch, so it stays one comprehension.
        return [call for call in self.calls if call.waits or call is sender]

    def request(self, sender: Call, own: Send) -> Send:
        """Build the request with all jobs. Each retry has the same body, and the first sender's idempotency key.

        `own` is the request that `sender` would send for its job alone, addressed to the node to try next.
        """
        if not self._body:
            self.calls = self.remaining(sender)
            if len(self.calls) == 1:
                return own
            self._body = b"[%b]" % b",".join([call.body for call in self.calls])
            self._key_headers = {name: own.headers[name] for name in (KEY, AWAITED) if name in own.headers}
        return own._replace(headers={**own.headers, **self._key_headers}, body=self._body)


_NONE: Final = Batch([], "")


class Batches:
    """Assigns the enqueue calls of a client in one process, or in one event loop, to batches. Thread-safe."""

    def __init__(self, policy: RetryPolicy) -> None:
        self._policy = policy
        self._lock = Lock()
        self._calls = 0
        self._open: Batch | None = None

    def begin(self) -> bool:
        """Count a call as running until `end`. Returns True if the call should be sent alone instead of batched."""
        with self._lock:
            self._calls += 1
            return self._open is None and self._calls <= CALLS_MAX

    def join(self, call: Call, request: Send) -> bool:
        """Add a call to the open batch. Returns True if the call started a new batch, which it must close and send."""
        call.body = request.body or b"{}"
        size = len(call.body) + 1
        with self._lock:
            batch = self._open
            if batch is not None:
                is_alike = batch.node == request.node
                if is_alike and len(batch.calls) < JOBS_MAX and batch.size + size < BYTES_MAX:
                    batch.calls.append(call)
                    batch.size += size
                    call.waits = True
                    return False
                batch.calls[0].wake()
            self._open = call.batch = Batch([call], request.node, size)
            self._wake_if_due()
            return True

    def close(self, call: Call) -> None:
        """Add no more calls to the batch that this call sends."""
        with self._lock:
            if self._open is call.batch:
                self._open = None

    def receive(self, call: Call, reply: SendOutcome, node: str) -> None:
        """Distribute the outcome of the batch that `call` sent, or halve a refused batch so that `call` sends again."""
        batch = call.batch
        if len(batch.calls) > 1:
            answers = _answers_of(reply, len(batch.calls))
            if answers:
                self._deliver(batch, call, answers)
                return
            if self._may_halve(batch, reply, node):
                if self._has_added_nothing(batch, reply, node):
                    self._halve(batch, call)
                    return
                reply = Lost("this node refused a retry, but another node may have applied the original request")
        batch.reply = call.reply = reply

    def end(self, call: Call | None = None) -> None:
        """Stop counting a call, however it ended. Pass `call` if it was batched, so that a waiting call takes over."""
        with self._lock:
            self._calls -= 1
            if call is not None:
                call.waits = False
                self._hand_over(call.batch)
            self._wake_if_due()

    def _wake_if_due(self) -> None:
        """Let the open batch be sent if few other calls are under way."""
        if self._open is not None and self._calls - len(self._open.calls) < CALLS_MAX:
            self._open.calls[0].wake()

    def _deliver(self, batch: Batch, sender: Call, answers: list[Response]) -> None:
        with self._lock:
            for call, answer in zip(batch.calls, answers, strict=True):
                call.reply = answer
                if call.waits:
                    call.waits = False
                    call.wake()
            # This comes last, so that another call takes over the batch if this thread is interrupted earlier.
            sender.batch = _NONE

    def _may_halve(self, batch: Batch, reply: SendOutcome, node: str) -> bool:
        error = self._policy.error_of(reply, node)
        if isinstance(error, OutcomeUnknown) or (isinstance(reply, Response) and reply.status in _OK):
            batch.in_doubt = True
            return False
        if isinstance(error, Unavailable):
            return error.code in _FULL and not batch.in_doubt
        return error.code not in SHARED_CODES

    def _has_added_nothing(self, batch: Batch, reply: SendOutcome, node: str) -> bool:
        """Whether no other node has added the jobs, which the halves of the batch would add again under other keys."""
        if not batch.in_doubt or self._policy.error_of(reply, node).code not in NODE_CODES:
            return True
        batch.refused_by.add(node)
        return 2 * len(batch.refused_by) > len(self._policy.by_host)

    def _halve(self, batch: Batch, sender: Call) -> None:
        with self._lock:
            calls = sorted(batch.remaining(sender), key=lambda call: bytes(_decode(call.body).queue))
            middle = (len(calls) + 1) // 2
            own, others = calls[:middle], calls[middle:]
            if sender in others:
                own, others = others, own
            sender.batch = Batch(own, batch.node)
            self._hand_over(Batch(others, batch.node))

    def _hand_over(self, batch: Batch) -> None:
        """Let the first waiting call of a batch send it."""
        if self._open is batch:
            self._open = None
        call = next((each for each in batch.calls if each.waits), None)
        if call is not None:
            call.waits = False
            call.batch, call.reply = batch, batch.reply
            call.wake()
        elif batch.sent is not None:
            batch.sent.cancel()


def _answers_of(reply: SendOutcome, count: int) -> list[Response]:
    """Split the response to a batch into one `Response` for each call. Returns an empty list if the batch failed."""
    if not isinstance(reply, Response) or reply.status not in _OK:
        return []
    try:
        added = _read_many(reply.body)
    except msgspec.DecodeError:
        return []
    return [reply._replace(body=encode(each)) for each in added] if len(added) == count else []
