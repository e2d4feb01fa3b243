"""`GET /stream`: runs the messages of a client as operations, sends the replies, and manages its subscription.

docs/reference/api/events.md is its contract.

Everything but the end of a connection happens in the event loop, without blocking. Messages are sent to the replica in
the order in which they arrive, without waiting for each result. Reading pauses while too many are unanswered, or while
the client reads too slowly.
"""

from collections import deque
from math import inf
from typing import Any, Final, NamedTuple

import gevent
from msgspec import UNSET, Raw
from msgspec.structs import replace
from websockets.frames import CloseCode

from cqueue.errors import CqueueError, Refused
from cqueue.server.core.types import constants
from cqueue.server.core.types.log_entry import RANK_MAX, is_long, rank
from cqueue.server.core.types.operations import DequeueKey, Enqueue, SendMessage
from cqueue.server.node import ipc
from cqueue.server.node.ipc import encode
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.principal import CONSUMERS, PRODUCERS, CallerOperation, Principal, principal_of
from cqueue.server.web.clusters.router import Router
from cqueue.server.web.clusters.settings import copy_settings, foreign_queues
from cqueue.server.web.http import Environ, problems
from cqueue.server.web.http.permits import Permit
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer, TakenOver
from cqueue.server.web.replica.client import ReplicaClient, result_of
from cqueue.server.web.replica.link import ReplicaReply
from cqueue.server.web.routes import jobs
from cqueue.server.web.routes.route_spec import Application, ResponseSpec, RouteSpec, route
from cqueue.server.web.schemas import enqueue, outcomes, parameters, stream
from cqueue.server.web.schemas.filters import DryRun, Filter
from cqueue.server.web.schemas.parameters import TicketParameters
from cqueue.server.web.schemas.settle import VERBS
from cqueue.server.web.schemas.stream import CODECS, Message
from cqueue.server.web.stream.subscription import SendBuffer, Subscription
from cqueue.server.web.stream.websocket import WebSocket, handshake

OPEN_MESSAGES_MAX: Final = 1_000
"""Reading pauses while more messages than this are unanswered."""
POSTED_BYTES_MAX: Final = 1024 * 1024
"""Further messages wait while the replica has this much of a stream. Only there can they run out of time."""
DRAIN_S: Final = 5
"""Seconds that a client has to settle its jobs when the node shuts down."""
CLOSE_CODE_OF_STATUS: Final = 4000
"""Close codes are HTTP statuses plus this: an error that is 422 over HTTP closes the connection with 4422."""

_ROUTES: Final = {
    "enqueue": ("PUT /jobs/enqueue", jobs.ENQUEUE),
    "dequeue": ("POST /jobs/dequeue", jobs.DEQUEUE),
    **{verb: (f"POST /jobs/{verb}", spec) for verb, spec in jobs.OF_MANY.items()},
}
"""The HTTP routes with the same effect. Their permissions apply here as well."""

_AUDITED: Final = frozenset(verb for verb, (_, spec) in _ROUTES.items() if spec.is_audited)
_MESSAGE_FIELDS: Final = b"X-Cqueue-Message-Fields: awaited\r\n"
"""A handshake header, without which the clients of version 2.0 do not send the message field `awaited`."""

STREAM: Final = RouteSpec(
    {101: ResponseSpec("the WebSocket is open", (), ())},
    ("overloaded", "invalid_handshake", "invalid_field", "origin_not_allowed", "upgrade_required"),
    query=TicketParameters,
    headers=parameters.StreamHeaders,
    roles=PRODUCERS | CONSUMERS,  # each message is checked against the HTTP route of the same action
)


def add_routes(
    app: Application, replica: ReplicaClient, access: Access, *, message_bytes_max: int, silence_s: int
) -> None:
    """Add the route to `app`. access: the credentials that this node accepts.

    message_bytes_max: larger messages close the connection with code 1009.
    silence_s: how long a client may be silent before it gets a ping; see `WebSocket`.
    """

    @route(app, "GET /stream", STREAM)
    def open_stream(environ: Environ) -> Answer:
        """Opens a WebSocket for producing and consuming jobs."""
        subprotocol, opening = handshake(environ, list(CODECS))
        codec, consumer = CODECS[subprotocol], parameters.consumer(environ)
        key = parameters.dequeue_key(environ)
        request_id = problems.request_id_of(environ)
        connection: Any = environ["gunicorn.socket"]

        def live() -> None:
            connection.sendall(opening.removesuffix(b"\r\n") + _MESSAGE_FIELDS + b"\r\n")
            socket = WebSocket(
                connection, is_binary=codec.is_binary, message_bytes_max=message_bytes_max, silence_s=silence_s
            )
            caller = _Caller(
                principal=principal_of(environ),
                address=environ.get("REMOTE_ADDR", "-"),
                consumer=consumer,
                request_id=request_id,
                key=key,
                knows_step_errors=parameters.knows_step_errors(environ),
                environ=environ,
            )
            StreamSession(socket, codec, caller, replica, access).run()

        return TakenOver(live)


class _Call:
    """One client message and the operation made from it. As a `link.Receiver`, it gets the replica's reply.

    ids: the ids of the jobs that the message acts on; None for an enqueue.
    many: whether the jobs of an enqueue came as an array.
    encoded: the operation as the replica gets it, with the caller's allowed queues and the idempotency key.
    place: the operation's rank within a log entry.
    needs_settings: whether the settings of queues of other clusters have to be copied before the operation is sent.
    """

    __slots__ = ("encoded", "ids", "many", "message", "needs_settings", "operation", "place", "session")

    def __init__(self, session: StreamSession, message: Message) -> None:
        self.session = session
        self.message = message
        self.ids: list[int] | None = None
        self.many = self.needs_settings = False
        self.operation: Any = None
        self.encoded = b""
        self.place = 0

    def switch(self, reply: ReplicaReply) -> None:
        self.session.on_answered(self)
        self.session.on_reply(self, reply)

    def throw(self, error: CqueueError) -> None:
        self.session.on_answered(self)
        self.session.on_problem(self, Problem.of(error))


class _Caller(NamedTuple):
    """The client of a stream, as known from the HTTP request (`environ`) that opened the WebSocket.

    `request_id` identifies the connection in error responses. `key` is the client's `Dequeue-Key`.
    """

    principal: Principal
    address: str
    consumer: str | None
    request_id: str
    key: DequeueKey | None
    knows_step_errors: bool
    environ: Environ


class StreamSession:
    """Serves the WebSocket of one client: runs its messages as operations, and sends the replies.

    allowed: the actions for which the client's role has been checked.
    open: the number of unanswered messages.
    posted, posted_bytes: the number and the size of the operations that the replica has not answered yet.
    last_place: the highest `rank` of the posted operations; the rank orders the operations within a log entry.
    held_back: the operations that are not posted yet, in order.
    permits: the permits of large messages, each with the number of answers in all at which it ends.
    answered: that number.
    is_copying: whether a greenlet copies the settings that the first of those operations needs.
    """

    def __init__(
        self, socket: WebSocket, codec: stream.Json, caller: _Caller, replica: ReplicaClient, access: Access
    ) -> None:
        self._socket = socket
        self._codec = codec
        self._caller = caller
        self._access = access
        self._link, self._router = replica.link, replica.router
        self._buffer = SendBuffer(socket, codec, self._go_on)
        self._subscription = Subscription(replica, self._buffer, self._go_on, self._shown, caller.key)
        self._allowed: set[str] = set()
        self._open = self._answered = 0
        self._permits: deque[tuple[int, Permit]] = deque()
        socket.on_permit = self._keep_permit
        self._held_back: deque[_Call] = deque()
        self._posted = self._posted_bytes = 0
        self._last_place = 0
        self._draining = self._is_copying = False

    def run(self) -> None:
        """Serve the client until the connection ends."""
        self._link.on_drain.add(self._drain)
        self._link.on_sweep.add(self._check_caller)
        if self._link.draining:
            self._drain()
        try:
            self._socket.serve(self._read, self._buffer.go_on)
        except Refused as error:
            self._refuse(error)
        except Exception:
            self._socket.close(CloseCode.INTERNAL_ERROR)
            raise
        finally:
            self._link.on_drain.discard(self._drain)
            self._link.on_sweep.discard(self._check_caller)
            self._end_permits(inf)
            self._subscription.end()
            self._subscription.give_back_unseen()
            self._socket.part()
            self._subscription.cut_leases()

    def _read(self, frame: bytes) -> None:
        for message in self._codec.read(frame):
            self._take(message)
        # After all of them, so that jobs that they add can be handed out in the same log entry.
        self._subscription.fill()
        if self._is_behind:
            self._socket.pause()

    def _keep_permit(self, permit: Permit) -> None:
        """Keep the permit of the messages that were just read until they are answered."""
        self._permits.append((self._answered + self._open, permit))
        self._end_permits(self._answered)
        if not self._is_behind:
            self._socket.resume()

    def _end_permits(self, answered: float) -> None:
        while self._permits and self._permits[0][0] <= answered:
            self._permits.popleft()[1].end()

    @property
    def _is_behind(self) -> bool:
        return self._open > OPEN_MESSAGES_MAX or self._posted_bytes >= POSTED_BYTES_MAX or self._buffer.is_full

    def _take(self, message: Message) -> None:
        """Start to process one message. The error of an invalid one closes the connection."""
        if message.do == "subscribe":
            self._check_role("dequeue")
            body, wish = stream.subscribe_of(message.body, self._caller.consumer)
            wish = replace(wish, knows_step_errors=self._caller.knows_step_errors)
            self._check_here(wish)
            self._caller.principal.scope_operation(wish)
            answer = stream.SubscribedAnswer(body.credit, body.grace_seconds)
            self._buffer.put(stream.Reply(message.id, 200, body=Raw(stream.encode(answer))))
            self._subscription.change(body, wish)
            return
        if message.do != "enqueue" and message.do not in VERBS:
            raise Refused(f"unknown verb {message.do!r}", code="unknown_verb")
        self._open += 1
        call = _Call(self, message)
        try:
            self._link.check_load(holds=message.do != "enqueue")
            call.encoded = self._operation(call)
        except CqueueError as error:
            self.on_problem(call, Problem.of(error))
        except Problem as problem:
            self.on_problem(call, problem)
        else:
            if call.ids == []:
                self._answer(message, stream.Reply(message.id, 200, body=Raw(outcomes.NO_RESULTS)))
            elif isinstance(call.operation, Enqueue) and not call.operation.jobs:
                self._answer(message, stream.Reply(message.id, 200, body=Raw(enqueue.NO_IDS)))
            else:
                self._held_back.append(call)
                self._post()

    def _post(self) -> None:
        """Send pending operations to the replica, but hold back any that would be applied before an earlier one.

        A log entry sorts its operations by type, so such an operation waits until the earlier ones are answered.
        Enqueues of jobs without options hold nothing back: their order relative to later messages does not matter.
        """
        while self._held_back and not self._is_copying and self._posted_bytes < POSTED_BYTES_MAX:
            call = self._held_back[0]
            if call.needs_settings and self._router is not None:
                self._is_copying = True
                gevent.spawn(self._copy_settings, self._router, call)
                return
            if self._posted and call.place < self._last_place:
                return
            self._held_back.popleft()
            try:
                self._link.post(call, ipc.STREAM, call.encoded)
            except CqueueError as error:
                self.on_problem(call, Problem.of(error))
                continue
            if not self._posted:
                self._last_place = 0
            self._posted += 1
            self._posted_bytes += len(call.encoded)
            if not (isinstance(call.operation, Enqueue) and all(job.options is None for job in call.operation.jobs)):
                # Nothing may come between the steps of a long operation.
                self._last_place = RANK_MAX if is_long(call.operation) else max(self._last_place, call.place)
            self._subscription.expect(call, call.operation)

    def _copy_settings(self, router: Router, call: _Call) -> None:
        """Copy the settings that the first held-back call needs, and go on. This blocks, so it needs a greenlet."""
        try:
            copy_settings(router, self._caller.environ, call.operation)
        except (CqueueError, Problem) as error:
            self.on_problem(self._held_back.popleft(), error if isinstance(error, Problem) else Problem.of(error))
        except Exception:
            self._socket.close(CloseCode.INTERNAL_ERROR)
            raise
        call.needs_settings = self._is_copying = False
        self._post()

    def _operation(self, call: _Call) -> bytes:
        """Set the operation of a call, and return what is sent to the replica."""
        message = call.message
        self._check_role(message.do)
        data = b"{}" if message.body is UNSET else bytes(message.body)
        if message.do == "enqueue":
            call.operation, call.many = enqueue.operation_of(data)
        else:
            request = VERBS[message.do].of_many(data)
            if isinstance(request, Filter):
                raise Refused("/filter: not supported on a stream; send ids, or use HTTP", pointer="/filter")
            if isinstance(request, SendMessage):
                raise Refused("/unique_key: not supported on a stream; send ids, or use HTTP", pointer="/unique_key")
            if isinstance(request, DryRun):
                raise Refused("/dry_run: not supported on a stream; use HTTP", pointer="/dry_run")
            if request.next is not None:
                raise Refused("/next: not supported on a stream; use `subscribe`, or use HTTP", pointer="/next")
            call.ids, call.operation = request.ids, request.operation
        self._check_here(call.operation)
        principal = self._caller.principal
        operation = principal.scope_operation(call.operation)
        if self._router is not None and isinstance(call.operation, Enqueue):
            call.needs_settings = bool(foreign_queues(call.operation, self._router.clusters))
        if message.key is not UNSET:
            if not (message.key.isascii() and message.key.isprintable() and message.key):
                raise Refused(
                    f"/key must have 1 to {constants.KEY_CHARS_MAX} printable ASCII characters", pointer="/key"
                )
            operation = parameters.once(message.key, operation, principal.identity, message.awaited or 0)
        call.place = rank(operation)
        return encode(operation)

    def _check_here(self, operation: CallerOperation) -> None:
        """Refuse an operation that belongs to another cluster, because a stream only reaches this node's cluster."""
        if self._router is not None:
            self._router.check_here(operation)

    def _check_role(self, verb: str) -> None:
        if verb not in self._allowed:
            route, spec = _ROUTES[verb]
            self._caller.principal.check_role(route, spec.roles or frozenset())
            self._allowed.add(verb)

    def on_answered(self, call: _Call) -> None:
        """Note that the replica has finished an operation, and send operations that were held back for it."""
        self._posted -= 1
        self._posted_bytes -= len(call.encoded)
        if self._held_back:
            self._post()

    def on_reply(self, call: _Call, reply: ReplicaReply) -> None:
        """Take the replica's reply, and answer the client."""
        try:
            if call.ids is None:
                enqueued, index = result_of(enqueue.decode, reply)
                status, body = enqueue.answer(enqueued, many=call.many)
            else:
                settled, index = result_of(outcomes.decode, reply)
                self._subscription.note(call, call.ids, call.operation, settled.outcomes)
                status, body = 200, outcomes.results_json(call.ids, settled)
        except Problem as problem:
            self.on_problem(call, problem)
        else:
            self._answer(call.message, stream.Reply(call.message.id, status, index, body=Raw(body)))

    def on_problem(self, call: _Call, problem: Problem) -> None:
        """Tell the client why nothing was done, or that the outcome is unknown."""
        self._subscription.keep(call)
        message_id = call.message.id
        status, retry_after_s = problems.KINDS[problem.code].status, problems.retry_after_s(problem)
        reply = stream.Reply(message_id, status, problem.index, retry_after_s, Raw(self._shown(problem)))
        self._answer(call.message, reply)

    def _answer(self, message: Message, reply: stream.Reply) -> None:
        if message.do in _AUDITED:
            caller, route = self._caller, _ROUTES[message.do][0]
            found = {"request_id": caller.request_id} | ({} if reply.index is None else {"index": reply.index})
            caller.principal.audit(f"{route} /stream", str(reply.status), caller.address, **found)
        self._open -= 1
        self._answered += 1
        if self._permits:
            self._end_permits(self._answered)
        self._buffer.put(reply)

    def _shown(self, problem: Problem) -> bytes:
        return problems.body_of(problem, "/stream", self._caller.request_id)

    def _go_on(self) -> None:
        """Resume reading and requesting jobs; during a shutdown, close the connection once nothing is pending.

        Called after each write, and when a dequeue ends without jobs.
        """
        if not self._is_behind:
            self._socket.resume()
        if not self._draining:
            self._subscription.fill()
        elif self._subscription.is_settled and not self._open and not self._buffer:
            self._go_away()

    def _check_caller(self) -> None:
        try:
            self._access.check_unchanged(self._caller.principal)
        except Refused as error:
            self._refuse(error)

    def _refuse(self, error: Refused) -> None:
        problem = Problem.of(error)
        self._socket.close(
            CLOSE_CODE_OF_STATUS + problems.KINDS[problem.code].status, f"{problem.code}: {problem.detail}"
        )

    def _drain(self) -> None:
        """The node is shutting down: give the client `DRAIN_S` seconds to settle its jobs."""
        self._draining = True
        self._buffer.put(stream.Draining(DRAIN_S))
        gevent.spawn_later(DRAIN_S, self._go_away)

    def _go_away(self) -> None:
        self._socket.close(CloseCode.GOING_AWAY, "this node is shutting down")
