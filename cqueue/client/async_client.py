"""The asyncio client: `AsyncClient`, its enqueue batching, and `AsyncStream`. Event loops may share a client."""

import asyncio
from asyncio.tasks import sleep  # The tests of a program may mock `asyncio.sleep`.
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, aclosing, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, Unpack

from cqueue.client.extras import check_version
from cqueue.client.models import Event, Job, Outcome, OutputEvent, Page, Queue, QueuePage, Schedule, SchedulePage
from cqueue.client.operations import Base, StreamOperations
from cqueue.client.requests.options import StreamOptions, WhichJob
from cqueue.client.requests.queries import OUTPUT_WAIT_S, JobFilter
from cqueue.client.requests.request import Request
from cqueue.client.transport import async_connections, batching, wire
from cqueue.client.transport.async_http import Http
from cqueue.client.transport.batching import Batches, is_enqueue
from cqueue.client.transport.hedging import CHECK_EVERY_S
from cqueue.client.transport.per_process import PerProcess
from cqueue.client.transport.retry import Attempts, Pause, RetryPolicy
from cqueue.client.transport.sends import CONNECT_S_MAX, Send, SendOutcome
from cqueue.client.transport.streams import CREDIT_DEFAULT, EventFilter, EventReader, StreamProtocol
from cqueue.client.values.codec_threads import in_codec_thread
from cqueue.errors import CqueueError

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from websockets.asyncio.client import ClientConnection


async def drive[T](steps: Attempts[T], send: Callable[[Send], Awaitable[SendOutcome]]) -> T:
    """Perform each send and pause that a `RetryPolicy` yields, and return the result of the request."""
    reply: SendOutcome | None = None
    while True:
        try:
            step = steps.send(reply)
        except StopIteration as done:
            result: T = done.value
            return result
        if isinstance(step, Pause):
            await (sleep(step.seconds) if step.work is None else in_codec_thread(step.work))
        else:
            reply = await send(step)


class Batcher:
    """Combines concurrent enqueues into batches; see `batching`. `send` sends one HTTP request."""

    def __init__(self, policy: RetryPolicy, send: Callable[[Send], Coroutine[Any, Any, SendOutcome]]) -> None:
        self._policy, self._send = policy, send
        self._by_loop: PerProcess[dict[AbstractEventLoop, Batches]] = PerProcess(dict)

    async def run[T](self, request: Request[T]) -> T:
        """Run one enqueue request, alone or in a batch with concurrent enqueues, and return its result."""
        steps, call = self._policy.attempts(request), None
        batches = self._by_loop.get().get(asyncio.get_running_loop()) or self._new_batches()
        is_alone = batches.begin()
        try:
            if is_alone or not batching.fits(request):
                return await drive(steps, self._send)
            call = _Call(batches, self._send)
            return await drive(steps, call.send)
        finally:
            batches.end(call)

    def _new_batches(self) -> Batches:
        """Create the batches of the running event loop, and forget those of closed loops."""
        by_loop = self._by_loop.get()
        for ended in [loop for loop in list(by_loop) if loop.is_closed()]:
            by_loop.pop(ended, None)
        batches = by_loop[asyncio.get_running_loop()] = Batches(self._policy)
        return batches


class _Call(batching.Call):
    def __init__(self, batches: Batches, send: Callable[[Send], Coroutine[Any, Any, SendOutcome]]) -> None:
        super().__init__()
        self._batches, self._send = batches, send
        self._has_joined = False
        self._woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def wake(self) -> None:
        """Wake this enqueue call if it waits for its batch."""
        if not self._woken.done():
            self._woken.set_result(None)

    async def send(self, request: Send) -> SendOutcome:
        """Join a batch of enqueues, send it or wait until another call has, and return this call's outcome."""
        if not self._has_joined:
            self._has_joined = True
            if self._batches.join(self, request):
                # Now the other tasks that are ready run, and may join the batch.
                await sleep(0)
                self._batches.close(self)
            else:
                await self._woken
        while (reply := self.take_reply()) is None:
            await self._send_batch(request)
        return reply

    async def _send_batch(self, request: Send) -> None:
        batch = self.batch
        if batch.sent is None:
            batch.reply = None
            batch.sent = asyncio.create_task(self._send(batch.request(self, request)))
        # If this call is cancelled, the next one continues to wait for the same request.
        reply = await asyncio.shield(batch.sent)
        batch.sent = None
        self._batches.receive(self, reply, request.node)


class AsyncStream(StreamOperations):
    """A WebSocket on which a node pushes jobs. Open it with `async with`, and iterate over it to receive the jobs.

    Report on the jobs with methods such as `conclude_many`. A forked process that uses the stream gets a connection
    and jobs of its own.
    """

    def __init__(self, new_protocol: Callable[[], StreamProtocol], http: Http) -> None:
        check_version("websockets", "an async stream")  # older ones refuse the option `proxy`
        self._links = PerProcess(lambda: _Link(new_protocol(), http))
        self._is_opened = self._is_closed = False

    async def run[T](self, call: Request[T]) -> T:
        """Send a request over the WebSocket, with retries, and return its result. Raises like `AsyncClient.run`."""
        return await self._link().run(call)

    async def __aenter__(self) -> Self:
        self._is_opened = True
        self._link()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Job:
        job = None if self._is_closed else await self._link().next_job()
        if job is None:
            raise StopAsyncIteration
        return job

    async def close(self) -> None:
        """Close the stream. Buffered jobs return to the queue; jobs that you took stay leased for `grace_seconds`."""
        self._is_closed = True
        await self._links.get().close()

    def _link(self) -> _Link:
        """The link of this process, which is started unless the stream is closed."""
        link = self._links.get()
        if not self._is_closed:
            if not self._is_opened:
                raise RuntimeError("the stream is not open: open the stream with `async with` first")
            link.start()
        return link


class _Link:
    """The part of an `AsyncStream` that belongs to one process: its connection, its tasks, and its buffered jobs.

    One background task keeps the connection open and receives messages, and a second task extends the leases of
    buffered jobs. The callers' tasks wait on a condition.
    """

    def __init__(self, protocol: StreamProtocol, http: Http) -> None:
        self._protocol, self._http = protocol, http
        self._changed = asyncio.Condition()
        self._connection: ClientConnection | None = None
        self._keeper: asyncio.Task[None] | None = None
        self._lease_keeper: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the background tasks unless they exist."""
        if self._keeper is None:
            self._keeper = asyncio.create_task(self._keep(), name="cqueue-stream")
            self._lease_keeper = asyncio.create_task(self._keep_leases(), name="cqueue-stream-leases")

    async def run[T](self, call: Request[T]) -> T:
        """See `AsyncStream.run`."""
        return await drive(self._protocol.policy.attempts(call), self._send)

    async def next_job(self) -> Job | None:
        """Wait for the next job. Returns None if the stream is closed."""
        async with self._changed:
            await self._changed.wait_for(lambda: self._protocol.is_ready)
            job = self._protocol.next_job()
        codecs = self._protocol.policy.codecs
        if job is None or codecs is None:
            return job
        return await in_codec_thread(lambda: codecs.decode_job(job)) if codecs.blocks else codecs.decode_job(job)

    async def close(self) -> None:
        """See `AsyncStream.close`."""
        self._protocol.is_closed = True
        await self._notify()
        if self._keeper is None or self._lease_keeper is None:
            return
        try:
            if self._connection is not None:
                # The node may have sent jobs that have not arrived yet: `_receive` gets them before it ends.
                await self._connection.close()
                await asyncio.wait((self._keeper,), timeout=CONNECT_S_MAX)
        finally:
            self._keeper.cancel()
            self._lease_keeper.cancel()
        await asyncio.wait((self._keeper, self._lease_keeper))
        self._protocol.jobs.drop()
        await self._release_dropped()
        # Only the node knows which pushed jobs never arrived. A dequeue with the stream's keys makes it release them.
        await self._release(self._protocol.unseen())

    async def _notify(self) -> None:
        async with self._changed:
            self._changed.notify_all()

    async def _send(self, send: Send) -> SendOutcome:
        """Make one attempt at a request over the WebSocket, and wait for its response.

        If the stream's node rejects the request for a reason of its own, such as a token that it does not know, the
        request goes over HTTP to the node that the retry policy has chosen, provided that this is another node.
        """
        from websockets.exceptions import ConnectionClosed  # noqa: PLC0415

        if send.method == "GET":  # a codec needs the key of a job
            return await self._http.send(send)
        if self._connection is None:
            return self._protocol.not_connected()
        message, frame = self._protocol.request(send)
        try:
            await self._connection.send(frame)
            async with asyncio.timeout(send.answer_s), self._changed:
                await self._changed.wait_for(lambda: self._protocol.answers[message])
        except ConnectionClosed, TimeoutError:
            pass
        finally:
            reply = self._protocol.pop_reply(message)
        return await self._http.send(send) if self._protocol.is_for_another_node(send, reply) else reply

    async def _keep(self) -> None:
        """Keep a connection open until the stream is closed or fails permanently."""
        while self._protocol.failure is None and not self._protocol.is_closed:
            try:
                await self._receive()
            finally:
                self._connection = None
            pause_s = self._protocol.pause_s()
            await self._notify()
            if not self._protocol.is_closed:
                await self._release_dropped()
                await sleep(pause_s)

    async def _keep_leases(self) -> None:
        """Keep extending the leases of buffered jobs, which the caller has not taken yet."""
        waiting = self._protocol.jobs
        while True:
            await sleep(waiting.look_s)
            extension = waiting.take_overdue()
            if extension is not None:
                outcomes: list[Outcome] = []
                with suppress(CqueueError):
                    outcomes = await self.run(extension)
                waiting.put_back(outcomes)
                await self._notify()
            await self._release_dropped()

    async def _release_dropped(self) -> None:
        """Release the jobs that were dropped from the buffer. If no node answers, their leases simply expire."""
        waiting = self._protocol.jobs
        dropped = waiting.dropped
        try:
            await self._release(waiting.take_dropped())
        except asyncio.CancelledError:
            waiting.dropped += dropped  # `close` has cancelled this task, and will release these jobs itself
            raise

    async def _release(self, request: Request[Any] | None) -> None:
        if request is not None:
            with suppress(CqueueError):
                await drive(self._protocol.policy.attempts(request), self._http.send)

    async def _watch(self, connection: ClientConnection, node: str) -> None:
        """Hang up when the node fails a check."""
        while True:
            await sleep(CHECK_EVERY_S)
            if await self._http.fails_check(node, self._protocol.policy.waiting):
                connection.transport.abort()

    async def _receive(self) -> None:
        """Open one connection, subscribe, and pass its messages to the protocol until the connection ends."""
        from websockets.asyncio.client import connect  # noqa: PLC0415

        protocol, connector, peer = self._protocol, self._http.connector, None
        node = protocol.tour.node
        try:
            address = wire.address_of(node)
            options = protocol.connect_options(node) | connector.tls_options(address)
            connection, peer = await async_connections.connect(
                connector, address, lambda ip_address, port: connect(host=ip_address, port=port, **options)
            )
            async with connection, AsyncExitStack() as opened:
                opened.callback(asyncio.create_task(self._watch(connection, node)).cancel)
                await connection.send(protocol.subscription())
                self._connection = connection
                while True:
                    protocol.receive(await connection.recv())
                    await self._notify()
        except Exception as error:  # noqa: BLE001 - `connection_ended` classifies the error
            is_unresponsive = protocol.connection_ended(error)
            if is_unresponsive and peer is not None:
                connector.note_failure(peer)  # The next connection tries the other IP addresses of the host first.


class AsyncClient(Base):
    """An asyncio client for a cqueue node or cluster, with retries and failover between the nodes.

    Use it in an `async with` statement, or call `close`. docs/reference/client.md is the guide.
    """

    _connections = Http
    _batcher_type = Batcher
    _http: Http
    _batcher: Batcher | None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections."""
        await self._http.close()

    async def run[T](self, call: Request[T]) -> T:
        """Run a request, with retries and failover, and return its result.

        Raises:
            Refused: the request is wrong, or the job's state forbids it; do not retry.
            Unavailable: nothing was done within `timeout_s`.
            OutcomeUnknown: the request may have taken effect.
        """
        if self._batcher is not None and is_enqueue(call):
            return await self._batcher.run(call)
        return await drive(self._policy.attempts(call), self._http.send)

    async def iter_jobs(self, **which: Unpack[JobFilter]) -> AsyncIterator[Job]:
        """Iterate over all matching jobs, oldest first by default. Fetches page by page."""
        async with aclosing(pages(lambda cursor: self.list_jobs(cursor=cursor, **which))) as found:
            async for page in found:
                for job in page.jobs:
                    yield job

    async def iter_queues(self) -> AsyncIterator[Queue]:
        """Iterate over all queues by name. Fetches page by page."""
        async with aclosing(pages(lambda cursor: self.list_queues(cursor=cursor))) as found:
            async for page in found:
                for queue in page.queues:
                    yield queue

    async def iter_schedules(self) -> AsyncIterator[Schedule]:
        """Iterate over all schedules by name. Fetches page by page."""
        async with aclosing(pages(lambda cursor: self.list_schedules(cursor=cursor))) as found:
            async for page in found:
                for schedule in page.schedules:
                    yield schedule

    async def events(self, **wanted: Unpack[EventFilter]) -> AsyncIterator[Event]:
        """Iterate over the changes of all matching jobs as they happen, without gaps or repeats, across reconnects.

        A connection times out after `answer_s` plus 15 seconds, which is the interval of an idle node's heartbeats.

        Raises:
            Refused: the request is wrong, or no node keeps the events after the given position any more.
            Unavailable: no node sent events within `timeout_s`.
        """
        reader = EventReader(self._policy, wanted)
        while True:
            async with aclosing(self._http.follow(reader.request())) as parts:
                async for part in parts:
                    for event in reader.read(part):
                        yield event
            await sleep(reader.pause_s())

    async def output(self, job: WhichJob, after: str | None = None) -> AsyncIterator[OutputEvent]:
        """Iterate over the output of a job as it is written, from its start or after a `position`, up to its end.

        Raises:
            Refused: the job or its output is no longer kept.
            Unavailable: no node answered within `timeout_s`.
        """
        while True:
            for event in await self.read_output(job, after, wait=OUTPUT_WAIT_S):
                yield event
                if event.kind == "end":
                    return
                after = event.position

    def stream(self, *, credit: int = CREDIT_DEFAULT, **wanted: Unpack[StreamOptions]) -> AsyncStream:
        """Open a WebSocket on which the node pushes jobs, and on which you can enqueue, conclude or fail jobs.

        `credit` is how many unsettled jobs the stream may hold at once. With 0, the node pushes no jobs.
        """
        return AsyncStream(lambda: StreamProtocol(self._policy, credit, wanted), self._http)


async def pages[AnyPage: (Page, QueuePage, SchedulePage)](
    read: Callable[[str | None], Awaitable[AnyPage]],
) -> AsyncGenerator[AnyPage]:
    """Yield all pages of a list. `read` fetches the page at a cursor, or the first page for None."""
    page = await read(None)
    yield page
    while page.next is not None:
        page = await read(page.next)
        yield page
