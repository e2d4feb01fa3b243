"""The blocking client: `Client`, its enqueue batching, and `Stream`. Threads may share a client or a stream."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from importlib import import_module
from socket import SHUT_RDWR, socket
from threading import Lock, local
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, Unpack, cast

from cqueue.client.extras import explain_old
from cqueue.client.models import Event, Job, Outcome, OutputEvent, Page, Queue, QueuePage, Schedule, SchedulePage
from cqueue.client.operations import Base, StreamOperations
from cqueue.client.requests.options import StreamOptions, WhichJob
from cqueue.client.requests.queries import OUTPUT_WAIT_S, JobFilter
from cqueue.client.requests.request import Request
from cqueue.client.transport import batching, wire
from cqueue.client.transport.batching import Batches, is_enqueue
from cqueue.client.transport.blocking_http import Http
from cqueue.client.transport.connections import Resumable, complete
from cqueue.client.transport.hedging import CHECK_EVERY_S, PASSED_OVER
from cqueue.client.transport.per_process import PerProcess
from cqueue.client.transport.retry import Attempts, Pause, RetryPolicy
from cqueue.client.transport.sends import Lost, Send, SendOutcome
from cqueue.client.transport.sessions import KEY
from cqueue.client.transport.streams import CREDIT_DEFAULT, EventFilter, EventReader, StreamProtocol
from cqueue.errors import CqueueError
from cqueue.system.signals import wait_until

if TYPE_CHECKING:
    from websockets.sync.client import ClientConnection


def drive[T](steps: Attempts[T], send: Callable[[Send], SendOutcome]) -> T:
    """Perform each send and pause that a `RetryPolicy` yields, and return the result of the request."""
    reply: SendOutcome | None = None
    while True:
        try:
            step = steps.send(reply)
        except StopIteration as done:
            result: T = done.value
            return result
        if isinstance(step, Pause):
            time.sleep(step.seconds) if step.work is None else step.work()
        else:
            reply = send(step)


WAIT_S_MAX: Final = 0.001
"""How long a batch waits for enqueues in flight to end, whose threads often enqueue again and can join the batch."""
_INTERRUPTED: Final = Lost("the thread that sent the request was interrupted")


class Batcher:
    """Combines concurrent enqueues into batches; see `batching`. `send` sends one HTTP request."""

    def __init__(self, policy: RetryPolicy, send: Callable[[Send], SendOutcome]) -> None:
        self._policy, self._send = policy, send
        self._batches = PerProcess(lambda: Batches(policy))
        self._thread = _Thread()

    def run[T](self, request: Request[T]) -> T:
        """Run one enqueue request, alone or in a batch with concurrent enqueues, and return its result."""
        steps, call = self._policy.attempts(request), None
        thread = self._thread
        if thread.is_calling:
            # A signal handler has interrupted a call, which may hold the lock, or the batch that this one would join.
            return drive(steps, self._send)
        thread.is_calling = True
        try:
            batches = self._batches.get()
            is_alone = batches.begin()
            try:
                if is_alone or not batching.fits(request):
                    return drive(steps, self._send)
                call = _Call(batches, self._send)
                return drive(steps, call.send)
            finally:
                batches.end(call)
        finally:
            thread.is_calling = False


class _Thread(local):
    """Thread-local state. `is_calling` is true while the thread is inside `Batcher.run`."""

    is_calling = False


class _Call(batching.Call):
    def __init__(self, batches: Batches, send: Callable[[Send], SendOutcome]) -> None:
        super().__init__()
        self._batches, self._send = batches, send
        self._has_joined = False
        self._asleep = Lock()
        self._asleep.acquire()

    def wake(self) -> None:
        """Wake this enqueue call if it waits for its batch."""
        if self._asleep.locked():
            self._asleep.release()

    def send(self, request: Send) -> SendOutcome:
        """Join a batch of enqueues, send it or wait until another call has, and return this call's outcome."""
        if not self._has_joined:
            self._has_joined = True
            if self._batches.join(self, request):
                self._asleep.acquire(timeout=WAIT_S_MAX)
                self._batches.close(self)
            else:
                self._asleep.acquire()
        while (reply := self.take_reply()) is None:
            self._send_batch(request)
        return reply

    def _send_batch(self, request: Send) -> None:
        batch = self.batch
        joint = batch.request(self, request)
        # Prepare for the call that takes over if an exception ends this call. The exception may be a time limit of
        # this thread alone, so other calls do not get it. With an idempotency key, they can resend the batch at once.
        batch.reply = None if KEY in joint.headers else _INTERRUPTED
        try:
            reply = self._send(joint)
        except BaseException:
            batch.in_doubt = True
            raise
        self._batches.receive(self, reply, request.node)


class Stream(StreamOperations):
    """A WebSocket on which a node pushes jobs. Open it with `with`, and iterate over it to receive the jobs.

    Report on the jobs with methods such as `conclude_many`. A forked process that uses the stream gets a connection
    and jobs of its own.
    """

    def __init__(self, new_protocol: Callable[[], StreamProtocol], http: Http) -> None:
        self._links = PerProcess(lambda: _Link(new_protocol(), http))
        # Before the threads start: two threads that import parts of websockets at the same time can deadlock.
        with explain_old("websockets", "stream"):
            import_module("websockets.sync.client")
        self._is_opened = self._is_closed = False

    def run[T](self, call: Request[T]) -> T:
        """Send a request over the WebSocket, with retries, and return its result. Raises like `Client.run`."""
        return self._link().run(call)

    def __enter__(self) -> Self:
        self._is_opened = True
        self._link()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Job:
        job = None if self._is_closed else self._link().next_job()
        if job is None:
            raise StopIteration
        return job

    def close(self) -> None:
        """Close the stream. Buffered jobs return to the queue; jobs that you took stay leased for `grace_seconds`."""
        self._is_closed = True
        self._links.get().close()

    def _link(self) -> _Link:
        """The link of this process, which is started unless the stream is closed."""
        link = self._links.get()
        if not self._is_closed:
            if not self._is_opened:
                raise RuntimeError("the stream is not open: open the stream in a `with` statement first")
            link.start()
        return link


class _Link:
    """The part of a `Stream` that belongs to one process: its connection, its threads, and its buffered jobs.

    One background thread keeps the connection open and receives messages, and a second thread extends the leases of
    buffered jobs. The callers' threads wait on a condition.
    """

    def __init__(self, protocol: StreamProtocol, http: Http) -> None:
        self._protocol, self._http = protocol, http
        self._changed = threading.Condition()
        self._connection: ClientConnection | None = None
        self._closing = threading.Event()
        self._keeper: threading.Thread | None = None

    def start(self) -> None:
        """Start the background threads unless they exist."""
        with self._changed:
            if self._keeper is None:
                self._keeper = threading.Thread(target=self._keep, name="cqueue-stream", daemon=True)
                self._keeper.start()
                threading.Thread(target=self._keep_leases, name="cqueue-stream-leases", daemon=True).start()

    def run[T](self, call: Request[T]) -> T:
        """See `Stream.run`."""
        return drive(self._protocol.policy.attempts(call), self._send)

    def next_job(self) -> Job | None:
        """Wait for the next job. Returns None if the stream is closed."""
        with self._changed:
            wait_until(self._changed, lambda: self._protocol.is_ready)
            job = self._protocol.next_job()
        codecs = self._protocol.policy.codecs
        return job if job is None or codecs is None else codecs.decode_job(job)

    def close(self) -> None:
        """See `Stream.close`."""
        with self._changed:
            self._protocol.is_closed = True
            self._closing.set()
            self._changed.notify_all()
            connection = self._connection
        if connection is not None:
            connection.close()
        if self._keeper is not None:
            self._keeper.join()

    def _send(self, send: Send) -> SendOutcome:
        from websockets.exceptions import ConnectionClosed  # noqa: PLC0415

        if send.method == "GET":  # a codec needs the key of a job
            return self._http.send(send)
        with self._changed:
            connection = self._connection
            if connection is None:
                return self._protocol.not_connected()
            message, frame = self._protocol.request(send)
        try:
            connection.send(frame)
        except ConnectionClosed:
            with self._changed:
                return self._protocol.pop_reply(message)
        with self._changed:
            self._changed.wait_for(lambda: self._protocol.answers[message], send.answer_s)
            reply = self._protocol.pop_reply(message)
        return self._http.send(send) if self._protocol.is_for_another_node(send, reply) else reply

    def _keep(self) -> None:
        """Keep a connection open until the stream is closed or fails permanently."""
        while not self._closing.is_set() and self._protocol.failure is None:
            self._receive()
            with self._changed:
                self._connection = None
                pause_s = self._protocol.pause_s()
                self._changed.notify_all()
            self._release_dropped()
            self._closing.wait(pause_s)
        self._release(self._protocol.unseen())

    def _keep_leases(self) -> None:
        """Keep extending the leases of buffered jobs, which the caller has not taken yet, until the stream closes."""
        closing, waiting = self._closing, self._protocol.jobs
        while not closing.wait(waiting.look_s):
            with self._changed:
                extension = waiting.take_overdue()
            if extension is not None:
                outcomes: list[Outcome] = []
                with suppress(CqueueError):
                    outcomes = self.run(extension)
                with self._changed:
                    waiting.put_back(outcomes)
                    self._changed.notify_all()
            self._release_dropped()

    def _release_dropped(self) -> None:
        """Release the jobs that were dropped from the buffer. If no node answers, their leases simply expire."""
        with self._changed:
            release = self._protocol.jobs.take_dropped()
        self._release(release)

    def _release(self, request: Request[Any] | None) -> None:
        if request is not None:
            with suppress(CqueueError):
                drive(self._protocol.policy.attempts(request), self._http.send)

    def _next_frame(self, connection: ClientConnection, node: str) -> str | bytes:
        """Wait for a frame, and check the node while it is silent."""
        while True:
            with suppress(TimeoutError):
                return connection.recv(CHECK_EVERY_S)
            if self._http.fails_check(node, self._protocol.policy.waiting):
                connection.socket.shutdown(SHUT_RDWR)  # a normal close would wait for the node
                raise TimeoutError(PASSED_OVER.why)

    def _receive(self) -> None:
        from websockets.sync.client import connect  # noqa: PLC0415

        protocol, connector, peer = self._protocol, self._http.connector, None
        node = protocol.tour.node
        try:
            address = wire.address_of(node)
            options = protocol.connect_options(node) | connector.tls_options(address)
            with ExitStack() as opened:

                def shake_hands(plain: socket) -> Resumable[ClientConnection]:
                    yield
                    plain.settimeout(None)  # websockets has its own time limits
                    with explain_old("websockets", "stream"):
                        return cast("ClientConnection", opened.enter_context(connect(sock=plain, **options)))

                connection, peer = complete(connector.connect(address, shake_hands))
                connection.send(protocol.subscription())
                with self._changed:
                    self._connection = connection
                    if self._closing.is_set():
                        return
                while True:
                    frame = self._next_frame(connection, node)
                    with self._changed:
                        protocol.receive(frame)
                        self._changed.notify_all()
        except Exception as error:  # noqa: BLE001 - `connection_ended` classifies the error
            with self._changed:
                if protocol.connection_ended(error) and peer is not None:
                    connector.note_failure(peer)


class Client(Base):
    """A blocking client for a cqueue node or cluster, with retries and failover between the nodes.

    ```python
    from cqueue import Client

    with Client() as client:
        added = client.enqueue({"to": "ada@example.org"}, queue="mail")
        assert client.get(added.id).status == "QUEUED"
    ```

    Use it in a `with` statement, or call `close`. docs/reference/client.md is the guide.
    """

    _connections = Http
    _batcher_type = Batcher
    _http: Http
    _batcher: Batcher | None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Close idle connections."""
        self._http.close()

    def run[T](self, call: Request[T]) -> T:
        """Run a request, with retries and failover, and return its result.

        Raises:
            Refused: the request is wrong, or the job's state forbids it; do not retry.
            Unavailable: nothing was done within `timeout_s`.
            OutcomeUnknown: the request may have taken effect.
        """
        if self._batcher is not None and is_enqueue(call):
            return self._batcher.run(call)
        return drive(self._policy.attempts(call), self._http.send)

    def iter_jobs(self, **which: Unpack[JobFilter]) -> Iterator[Job]:
        """Iterate over all matching jobs, oldest first by default. Fetches page by page."""
        return (job for page in _pages(lambda cursor: self.list_jobs(cursor=cursor, **which)) for job in page.jobs)

    def iter_queues(self) -> Iterator[Queue]:
        """Iterate over all queues by name. Fetches page by page."""
        return (queue for page in _pages(lambda cursor: self.list_queues(cursor=cursor)) for queue in page.queues)

    def iter_schedules(self) -> Iterator[Schedule]:
        """Iterate over all schedules by name. Fetches page by page."""
        return (each for page in _pages(lambda cursor: self.list_schedules(cursor=cursor)) for each in page.schedules)

    def events(self, **wanted: Unpack[EventFilter]) -> Iterator[Event]:
        """Iterate over the changes of all matching jobs as they happen, without gaps or repeats, across reconnects.

        A connection times out after `answer_s` plus 15 seconds, which is the interval of an idle node's heartbeats.

        Raises:
            Refused: the request is wrong, or no node keeps the events after the given position any more.
            Unavailable: no node sent events within `timeout_s`.
        """
        reader = EventReader(self._policy, wanted)
        while True:
            with closing(self._http.follow(reader.request())) as parts:
                for part in parts:
                    yield from reader.read(part)
            time.sleep(reader.pause_s())

    def output(self, job: WhichJob, after: str | None = None) -> Iterator[OutputEvent]:
        """Iterate over the output of a job as it is written, from its start or after a `position`, up to its end.

        Raises:
            Refused: the job or its output is no longer kept.
            Unavailable: no node answered within `timeout_s`.
        """
        while True:
            for event in self.read_output(job, after, wait=OUTPUT_WAIT_S):
                yield event
                if event.kind == "end":
                    return
                after = event.position

    def stream(self, *, credit: int = CREDIT_DEFAULT, **wanted: Unpack[StreamOptions]) -> Stream:
        """Open a WebSocket on which the node pushes jobs, and on which you can enqueue, conclude or fail jobs.

        `credit` is how many unsettled jobs the stream may hold at once. With 0, the node pushes no jobs.
        """
        return Stream(lambda: StreamProtocol(self._policy, credit, wanted), self._http)


def _pages[AnyPage: (Page, QueuePage, SchedulePage)](read: Callable[[str | None], AnyPage]) -> Iterator[AnyPage]:
    """Yield all pages of a list. `read` fetches the page at a cursor, or the first page for None."""
    page = read(None)
    yield page
    while page.next is not None:
        page = read(page.next)
        yield page
