"""Routes that read the output of a job, and issue tickets for it. docs/reference/api/output.md is their contract.

Both reading routes give the same events. Programs ask for them again and again as JSON, which passes any proxy, and a
browser gets them as Server-Sent Events. More output is fetched only after the client has taken the last, so a slow
reader delays no other reader, and no job.
"""

import re
import time
from collections.abc import Iterator
from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType
from msgspec.structs import replace

from cqueue.errors import CqueueError, Refused
from cqueue.server.core.types.jobs import Status
from cqueue.server.core.types.queries import GetJob, GetOutput, Position
from cqueue.server.core.types.results import OutputFound, Refusal
from cqueue.server.node import ipc
from cqueue.server.web.auth import output_tickets
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.principal import EVERYONE, principal_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.connection import STALLED_S_MAX, client_of
from cqueue.server.web.http.problems import KINDS, Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.replica.client import ReplicaClient, result_of
from cqueue.server.web.replica.link import Ask, Handling, complete
from cqueue.server.web.routes.events import HEARTBEAT_S, HELLO, stream_response
from cqueue.server.web.routes.route_spec import BODY, EVENTS, JOB, READ, Application, ResponseSpec, RouteSpec, route
from cqueue.server.web.schemas import fields, job, parameters
from cqueue.server.web.schemas.parameters import OutputEventsParameters, OutputParameters, QueryParameters

TICKET_S_MAX: Final = 7 * 86_400


class OutputEventAnswer(Struct, omit_defaults=True):
    """One event of the output of a job. To resume after this event, send its `position` as `after`.

    `chunk` adds `value` to the output. `drop` discards all chunks but the first `keep`. `cut` says that chunks are
    missing. `end` is the last event, with the `status` of the job, and with `cut` if the final output lacks chunks.
    """

    kind: Annotated[Literal["chunk", "drop", "cut", "end"], Meta(examples=["chunk"])]
    position: fields.OutputPosition
    value: fields.Chunk | UnsetType = UNSET
    keep: fields.Count | UnsetType = UNSET
    status: Status | UnsetType = UNSET
    cut: fields.Flag = False


class OutputAnswer(Struct):
    """The next output events of a job; empty if the wait timed out."""

    events: list[OutputEventAnswer]


class OutputTicketBody(NullableBody):
    """Asks for a ticket that is valid for `seconds`."""

    seconds: Annotated[float, Meta(gt=0, le=TICKET_S_MAX, examples=[3_600])] = 3_600


class OutputTicketAnswer(Struct):
    """A ticket for the output of one job, and its expiry. path: the stream of the output, with the ticket."""

    ticket: output_tickets.OutputTicket
    expires_at: fields.TimeText
    path: Annotated[str, Meta(examples=["/jobs/1/output-events?ticket=q1Zr8Yl0"])]


class OutputHeaders(Struct):
    """Request headers of the stream of a job's output."""

    last: fields.OutputPosition | UnsetType = msgspec.field(default=UNSET, name="Last-Event-ID")


_CODES: Final = (*READ, *JOB, "too_many_waiting")
GET: Final = RouteSpec(
    {200: ResponseSpec("the events", (OutputAnswer,))}, _CODES, query=OutputParameters, roles=EVERYONE
)
FOLLOW: Final = RouteSpec(
    {200: ResponseSpec("the events, until the output ends", (fields.Chunk, OutputEventAnswer), (), (EVENTS,))},
    _CODES,
    query=OutputEventsParameters,
    headers=OutputHeaders,
    roles=EVERYONE,
)
ISSUE: Final = RouteSpec(
    {200: ResponseSpec("a ticket", (OutputTicketAnswer,), headers=())},
    (*READ, *JOB, *BODY),
    bodies=(OutputTicketBody,),
    roles=EVERYONE,
)

_decode: Final = msgspec.msgpack.Decoder(OutputFound | Refusal).decode
_encode: Final = msgspec.json.Encoder().encode


class _Reader:
    """Reads the output of a job for one request. `after` is the position of the last event that was read."""

    def __init__(self, replica: ReplicaClient, access: Access, environ: Environ, job_id: int, after: str) -> None:
        self._access, self._environ, self._job_id = access, environ, job_id
        self.after = after
        self.has_ended = False
        if replica.router is not None:
            replica.router.check(environ, GetOutput(job_id))

    def read(self, kind: int, wait_ms: int, ticket: str) -> Handling[tuple[list[OutputEventAnswer], int]]:
        """Return the next events, with their log index. Access is checked after the wait, too."""
        query, caller = GetOutput(self._job_id, _position(self.after)), principal_of(self._environ)
        has_ticket = caller is output_tickets.UNCHECKED
        if has_ticket:
            query = replace(query, created_ms=output_tickets.check(self._access, ticket, self._job_id))
        asked = ipc.encode(query if has_ticket else caller.scope_query(query))
        found, index = result_of(
            _decode, (yield Ask(kind, asked, wait_ms, client_of(self._environ) if wait_ms else None))
        )
        self._access.check_unchanged(caller)
        if has_ticket:
            output_tickets.check(self._access, ticket, self._job_id)
        events = list(_events_of(found))
        self.after, self.has_ended = events[-1].position if events else self.after, found.status is not None
        return events, index


def add_routes(app: Application, replica: ReplicaClient, access: Access) -> None:
    """Add the routes to `app`. access: the credentials that this node accepts."""

    @route(app, "GET /jobs/<id:job_id>/output", GET)
    def get_output(environ: Environ, job_id: int) -> Handling[Answer]:
        """Reads the next events of the output of a job, or waits for them."""
        given = parameters.read(environ, OutputParameters)
        reader = _Reader(replica, access, environ, job_id, given.after or "")
        events, index = yield from reader.read(ipc.QUERY, fields.ms(given.wait), given.ticket or "")
        return Answer(200, _encode(OutputAnswer(events)), index)

    def stream(reader: _Reader, events: list[OutputEventAnswer], ticket: str, environ: Environ) -> Iterator[bytes]:
        yield HELLO
        while True:
            # After a silence, only a read through the leader shows that this node is not cut off from the others.
            kind = ipc.PEEK if events else ipc.QUERY
            yield _take_text(events)
            if reader.has_ended or replica.link.draining or not client_of(environ).is_there():
                return
            try:
                events, _ = complete(replica.link, reader.read(kind, HEARTBEAT_S * 1000, ticket))
            except CqueueError, Problem:
                return  # The client connects again, and then either goes on or learns the reason.

    @route(app, "GET /jobs/<id:job_id>/output-events", FOLLOW)
    def follow_output(environ: Environ, job_id: int) -> Answer:
        """Streams the output of a job as Server-Sent Events, until the job has ended."""
        given = parameters.read(environ, OutputEventsParameters)
        reader = _Reader(replica, access, environ, job_id, environ.get("HTTP_LAST_EVENT_ID") or given.after or "")
        try:
            events, _ = complete(replica.link, reader.read(ipc.QUERY, 0, given.ticket or ""))
        except (CqueueError, Problem) as error:
            # An EventSource reconnects only after a response with status 200 (HTML, 9.2.3).
            if KINDS[error.code].retry_after_s is None or environ.get("HTTP_ACCEPT") != EVENTS:
                raise
            return stream_response((HELLO,))
        client_of(environ).give_up_after(STALLED_S_MAX)
        return stream_response(stream(reader, events, given.ticket or "", environ))

    @route(app, "POST /jobs/<id:job_id>/output-ticket", ISSUE)
    def issue_output_ticket(environ: Environ, job_id: int) -> Answer:
        """Creates a ticket that grants read access to this job's output only."""
        expires_ms = int((time.time() + replica.decode_body(environ, OutputTicketBody).seconds) * 1000)
        found, _ = replica.query(environ, job.decode_found, GetJob(job_id), QueryParameters(), pins={})
        ticket = output_tickets.issue(access, principal_of(environ), job_id, found.job.created_ms, expires_ms)
        answer = OutputTicketAnswer(
            ticket, fields.time_text(expires_ms), f"/jobs/{job_id}/output-events?ticket={ticket}"
        )
        return Answer(200, _encode(answer), None, (("Cache-Control", "no-store"),))


def _position(text: str) -> Position:
    if not text:
        return Position()
    parts = re.fullmatch(fields.POSITION, text)
    if parts is None:
        raise Refused("the header Last-Event-ID is not the id of an output event, such as 1798000000000.8")
    return Position(int(parts[1]), int(parts[2]), bool(parts[3]))


def _events_of(found: OutputFound) -> Iterator[OutputEventAnswer]:
    drop, offset, mark = found.start.drop, found.start.offset, ".cut" * found.start.knows_cut
    if found.keep is not None:
        yield OutputEventAnswer("drop", f"{drop}.{offset}{mark}", keep=found.keep)
    for chunk in found.lines.splitlines():
        offset += len(chunk) + 1
        yield OutputEventAnswer("chunk", f"{drop}.{offset}{mark}", Raw(chunk))
    if found.is_cut and not mark:
        mark = ".cut"
        yield OutputEventAnswer("cut", f"{drop}.{offset}{mark}")
    if found.status is not None:
        yield OutputEventAnswer("end", f"{drop}.{offset}{mark}", status=found.status, cut=found.is_cut)


def _take_text(events: list[OutputEventAnswer]) -> bytes:
    """Encode events and empty their list, so that a stalled reader keeps none of them in memory."""
    text = b"".join(map(_text, events))
    events.clear()
    return text or b": nothing new\n\n"


def _text(event: OutputEventAnswer) -> bytes:
    """Encode an event for a stream. A chunk is an unnamed event with only its value, which `onmessage` gets."""
    if event.value is not UNSET:
        return b"id: %b\ndata: %b\n\n" % (event.position.encode(), bytes(event.value))
    return b"event: %b\nid: %b\ndata: %b\n\n" % (event.kind.encode(), event.position.encode(), _encode(event))
