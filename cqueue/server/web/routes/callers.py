"""Routes that show a caller's permissions, and issue tickets: short-lived stand-ins for a token in a URL."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from cqueue.server.web.auth.authenticator import TICKET_CHARS_MAX, Ticket, Tickets
from cqueue.server.web.auth.principal import EVERYONE, ROLES, Grant, Role, principal_of
from cqueue.server.web.clusters.router import Router
from cqueue.server.web.http import Environ
from cqueue.server.web.http.response import Answer
from cqueue.server.web.routes.route_spec import Application, ResponseSpec, RouteSpec, route
from cqueue.server.web.schemas.fields import TimeText, time_text
from cqueue.server.web.schemas.parameters import refuse_all


class GrantAnswer(Struct):
    """Roles that the caller has in some queues. queues: patterns; null: all queues. routes: of these roles."""

    roles: Annotated[list[Role], Meta(examples=[["viewer"]])]
    queues: Annotated[list[str], Meta(examples=[["mail-*"]])] | None
    routes: Annotated[list[str], Meta(examples=[["GET /jobs"]])]


class WhoAnswer(Struct):
    """The caller. queues: patterns of the queues it may use; null: all queues. routes: the routes it may call."""

    name: Annotated[str, Meta(examples=["ann"])]
    roles: Annotated[list[Role], Meta(examples=[["viewer"]])]
    queues: Annotated[list[str], Meta(examples=[["mail-*"]])] | None
    routes: Annotated[list[str], Meta(examples=[["GET /jobs"]])]
    grants: list[GrantAnswer]


class TicketAnswer(Struct):
    """A ticket and its expiry."""

    ticket: Ticket
    expires_at: TimeText


WHO: Final = RouteSpec(
    {200: ResponseSpec("the caller", (WhoAnswer,), headers=())}, ("invalid_field",), roles=frozenset(ROLES)
)
ISSUE: Final = RouteSpec(
    {200: ResponseSpec("a ticket", (TicketAnswer,), headers=())},
    ("invalid_field", "origin_not_allowed", "overloaded"),
    roles=EVERYONE,
)


def _listed(queues: tuple[str, ...] | None) -> list[str] | None:
    return None if queues is None else list(queues)


def _routes_of(app: Application, roles: frozenset[Role]) -> list[str]:
    with_roles = {name: each.spec.roles for name, each in app.routes.items() if each.spec.roles}
    return sorted(name for name, allowed in with_roles.items() if allowed & roles)


def add_routes(app: Application, tickets: Tickets, router: Router | None) -> None:
    """Add the routes to `app`. `router` reaches the other clusters, and is None if there are none."""

    @route(app, "GET /whoami", WHO)
    def get_whoami(environ: Environ) -> Answer:
        """Shows the caller's name and rights."""
        refuse_all(environ)
        caller = principal_of(environ)
        grants = caller.grants or (Grant(caller.roles, caller.queues),)
        roles = frozenset(role for grant in grants for role in grant.roles)
        shown = [
            GrantAnswer(sorted(grant.roles), _listed(grant.queues), _routes_of(app, grant.roles)) for grant in grants
        ]
        answer = WhoAnswer(caller.name, sorted(roles), _listed(caller.queues), _routes_of(app, roles), shown)
        return Answer(200, msgspec.json.encode(answer))

    @route(app, "POST /tickets", ISSUE)
    def issue_ticket(environ: Environ) -> Answer:
        """Creates a ticket that opens an EventSource or a WebSocket, valid for half a minute."""
        refuse_all(environ)
        ticket, expires_ms = tickets.issue(principal_of(environ))
        if router is not None:
            ticket += router.tickets(environ, TICKET_CHARS_MAX - len(ticket))
        answer = TicketAnswer(ticket, time_text(expires_ms))
        return Answer(200, msgspec.json.encode(answer), None, (("Cache-Control", "no-store"),))
