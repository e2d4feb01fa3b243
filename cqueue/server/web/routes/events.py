"""`GET /events`: streams every change of every job as Server-Sent Events (WHATWG HTML, 9.2).

An event's id is its position in the log, `<index>.<position>`, which is the same on every node. So a client that lost
its connection can continue on any node. New changes are fetched only after the client has taken the previous ones, so
nothing is buffered for a slow client. The stream ends if it falls behind the events that the node keeps.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import replace
from werkzeug.wsgi import ClosingIterator

from cqueue.errors import CqueueError, Refused
from cqueue.server.core.state.change_feed import Changed, ChangeFilter, Followed, Place, decode_followed
from cqueue.server.core.types.jobs import Status
from cqueue.server.node.ipc import FOLLOW, encode
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.principal import VIEWERS, Principal, principal_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.connection import STALLED_S_MAX, ClientConnection, client_of
from cqueue.server.web.http.problems import KINDS, Problem
from cqueue.server.web.http.response import STATUS_LINES, Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.routes.route_spec import EVENTS, REPLICA, Application, ResponseSpec, RouteSpec, route
from cqueue.server.web.schemas import fields, parameters
from cqueue.server.web.schemas.fields import time_text
from cqueue.server.web.schemas.parameters import EventsHeaders, EventsParameters

HEARTBEAT_S: Final = 15
"""Something is sent at least this often, in seconds, so that proxies keep the connection open."""
RETRY_MS: Final = 1_000
"""How long clients wait before they reconnect."""

_PLACE: Final = re.compile(r"([0-9]{1,18})\.([0-9]{1,9})")
HELLO: Final = f"retry: {RETRY_MS}\n\n".encode()


class EventAnswer(Struct, omit_defaults=True):
    """One change of a job, with the job's state after it.

    `attempt`, `lease_token` and `consumer` are those of the last time that the job was delivered.
    """

    event: fields.EventName
    id: fields.Id
    status: Status
    queue: fields.QueueName
    type: fields.TypeName
    at: fields.TimeText
    attempt: fields.Count = 0
    lease_token: fields.Count = 0
    consumer: fields.Consumer | None = None
    error: fields.ErrorText | None = None


_encode = msgspec.json.Encoder().encode

FOLLOW_EVENTS: Final = RouteSpec(
    {200: ResponseSpec("the events, until the client disconnects or the node stops", (EventAnswer,), (), (EVENTS,))},
    (*REPLICA, "overloaded", "invalid_field", "events_off", "events_gone", "too_many_followers"),
    query=EventsParameters,
    headers=EventsHeaders,
    roles=VIEWERS,
)


def add_routes(app: Application, replica: ReplicaClient, access: Access) -> None:
    """Add the route to `app`. access: the credentials that this node accepts."""

    def follow(wanted: ChangeFilter, wait_s: int, caller: ClientConnection) -> tuple[Followed, int]:
        data, index = replica.ask(FOLLOW, encode(wanted), wait_s * 1000, caller)
        return decode_followed(data), index

    def stream(
        wanted: ChangeFilter, followed: Followed, caller: ClientConnection, principal: Principal
    ) -> Iterator[bytes]:
        yield HELLO
        while True:
            yield _take_text(followed)
            try:
                followed, _ = follow(replace(wanted, after=followed.after), HEARTBEAT_S, caller)
                access.check_unchanged(principal)
            except (CqueueError, Problem) as error:
                yield _end(error.code, error.detail)
                return
            if not caller.is_there():
                return
            if replica.link.draining:
                yield _end("shutting_down", "this node is shutting down")
                return

    @route(app, "GET /events", FOLLOW_EVENTS)
    def follow_events(environ: Environ) -> Answer:
        """Streams every change of every job as Server-Sent Events, in the order in which the changes happen."""
        wanted, caller = _wanted(environ), client_of(environ)
        try:
            followed, index = follow(wanted, 0, caller)
        except (CqueueError, Problem) as error:
            # An EventSource reconnects only after a response with status 200 (HTML, 9.2.3).
            if KINDS[error.code].retry_after_s is None or environ.get("HTTP_ACCEPT") != EVENTS:
                raise
            return stream_response((HELLO, _end(error.code, error.detail)))
        caller.give_up_after(STALLED_S_MAX)
        response = stream_response(stream(wanted, followed, caller, principal_of(environ)))
        response.add_headers([("X-Cqueue-Index", str(index))])
        return response


def stream_response(events: Iterable[bytes]) -> Answer:
    """An answer with Server-Sent Events, which caches do not store, and proxies such as nginx do not buffer."""
    headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no", "Content-Type": f"{EVENTS}; charset=utf-8"}
    answer = Answer.made(STATUS_LINES[200], "", b"", headers.items())
    answer.parts = ClosingIterator(events)
    return answer


def _wanted(environ: Environ) -> ChangeFilter:
    given = parameters.read(environ, EventsParameters)
    wanted = ChangeFilter(
        queue=parameters.queue(given.queue),
        types=parameters.types(given.type),
        statuses=parameters.statuses(given.status),
        id=None if given.job is UNSET else given.job,
    )
    caller = principal_of(environ)
    if wanted.queue is not None:
        caller.check_queue(wanted.queue)
    wanted = replace(wanted, reach=caller.queues)
    last = environ.get("HTTP_LAST_EVENT_ID")
    if last:
        return replace(wanted, after=_place(last, "the header Last-Event-ID"))
    return wanted if given.after is UNSET else replace(wanted, after=_place(given.after, "the parameter after"))


def _place(text: str, where: str) -> Place:
    place = _PLACE.fullmatch(text)
    if place is None:
        raise Refused(f"{where} must be an event id, such as 17.2; use 0.0 to start with the oldest event")
    return int(place[1]), int(place[2])


def _take_text(followed: Followed) -> bytes:
    """Encode job changes as Server-Sent Events, followed by the log position up to which changes were read.

    A client that reconnects sends that position, even if its filter matched none of the latest changes.
    The changes are removed from `followed`, so that a stalled reader keeps none of them in memory.
    """
    parts = [b"id: %d.%d\ndata: %b\n\n" % (one.index, one.position, _encode(_answer(one))) for one in followed.changes]
    followed.changes.clear()
    return b"".join((*parts, b": so far\nid: %d.%d\n\n" % followed.after))


def _answer(changed: Changed) -> EventAnswer:
    return EventAnswer(
        event=changed.event,
        id=changed.id,
        status=changed.status,
        queue=changed.queue,
        type=changed.type,
        at=time_text(changed.at_ms),
        attempt=changed.attempt,
        lease_token=changed.lease_token,
        consumer=changed.consumer,
        error=changed.error,
    )


def _end(code: str, detail: str) -> bytes:
    return b"event: end\ndata: %b\n\n" % _encode({"code": code, "detail": detail})
