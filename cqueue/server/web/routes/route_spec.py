"""Routes and their specifications: who may call each route, what it accepts, and every response it gives.

A specification is declared with its handler, whose name and docstring belong to it. `web.serving` reads it once,
when the application starts. `web.serving.openapi` builds its document from it: it names the structs that decode
requests and encode responses, so that fields are described in one place. Tests check that routes keep to it.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from inspect import isgeneratorfunction
from typing import TYPE_CHECKING, Any, Final, Literal, NoReturn

from flask import Flask, Request, Response, request
from werkzeug.exceptions import NotFound
from werkzeug.routing import BaseConverter, MapAdapter, Rule

from cqueue.server.web.auth.principal import AUDITED_ROLES, OPERATORS, VIEWERS, Roles
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.link import Handling
from cqueue.server.web.schemas.fields import ID_MAX
from cqueue.server.web.schemas.parameters import KeyHeaders, QueryParameters

if TYPE_CHECKING:
    from msgspec import Struct


_VARIABLE: Final = re.compile(r"<(?:(?:any_file:|account:)?(\w+)|\w+:\w+)>")

Shed = Literal["first", "last", "never"]
"""When an overloaded node refuses a request. `first`: new work. `last`: requests about jobs that a consumer holds.
`never`: monitoring and administration.
"""

JSON: Final = "application/json"
EVENTS: Final = "text/event-stream"
INDEX: Final = "X-Cqueue-Index"
LOCATION: Final = "Location"
WAITED: Final = "Preference-Applied"

# -- error codes shared by many routes (keys of `cqueue.server.web.http.problems.KINDS`) ---------------------------

EVERY: Final = (
    "method_not_allowed",
    "internal",
    "invalid_http",
    "uri_too_long",
    "headers_too_large",
    "unsupported_transfer_coding",
)
"""Error codes that every route can return.

`method_not_allowed` occurs when a path matches a route with other methods. The last four occur when the request cannot
be assigned to a route at all.
"""
AUTH: Final = (
    "unauthenticated",
    "invalid_token",
    "insufficient_scope",
    "too_many_failures",
    "too_many_requests",
    "not_ready",
)
"""Error codes of every route that requires authentication; see `RouteSpec.roles`."""
BODY: Final = (
    "invalid_json",
    "body_too_large",
    "unsupported_media_type",
    "invalid_field",
    "origin_not_allowed",
    "too_slow",
)
"""Error codes of routes that change something: for an invalid body, or a request from a page of another origin."""
REPLICA: Final = ("not_ready",)
READ: Final = (*REPLICA, "overloaded", "no_leader", "index_not_reached", "invalid_field")
CHANGE: Final = (*BODY, *REPLICA, "overloaded", "no_leader", "not_upgraded", "several_clusters", "outcome_unknown")
KEY: Final = ("key_reused", "keys_full")
JOB: Final = ("not_found", "gone")

Links = Mapping[str, Mapping[str, str]]
"""OpenAPI links: {id of a call that may follow: {its parameter: where the response has the value}}."""


@dataclass(frozen=True, slots=True)
class ResponseSpec:
    """One successful response of a route, and what it means to the client.

    types: the possible types of the JSON body, or of the events of a stream; empty if there is no body.
    headers: the response headers beyond those of every response.
    media: the possible content types.
    links: the calls that may follow, as OpenAPI links.
    """

    meaning: str
    types: tuple[Any, ...] = ()
    headers: tuple[str, ...] = (INDEX,)
    media: tuple[str, ...] = (JSON,)
    links: Links = field(default_factory=dict)


DELETED: Final = {204: ResponseSpec("it was deleted")}


def links_by_name(*calls: str) -> Links:
    """Make OpenAPI links that pass the field `name` of a response to each of `calls`."""
    return {call: {"name": "$response.body#/name"} for call in calls}


@dataclass(frozen=True, slots=True)
class RouteSpec:
    """The specification of one route and method: who may call it, what it accepts, and how it responds.

    Args:
        responses: {status: response}, without errors.
        codes: possible error codes beyond those in `EVERY`.
        bodies: possible types of the request body; none: it takes no body.
        query: the struct of the query string; None: it takes no parameters.
        headers: the struct of the request headers it uses.
        roles: the roles that may call it; None: no authentication, for health checks and static files.
        speaks_sqs: whether its credentials and errors are those of Amazon SQS; see `cqueue.server.web.sqs`.
        name: the operation id, which client libraries use as a method name; "": the name of the handler.
        summary: one sentence; "": the docstring of the handler.
    """

    responses: Mapping[int, ResponseSpec]
    codes: tuple[str, ...] = ()
    bodies: tuple[Any, ...] = ()
    body_required: bool = False
    query: type[Struct] | None = None
    headers: type[Struct] | None = None
    _: KW_ONLY
    roles: Roles | None
    shed: Shed = "first"
    speaks_sqs: bool = False
    name: str = ""
    summary: str = ""

    @property
    def is_audited(self) -> bool:
        """Whether calls are written to the audit log: true unless a producer, consumer or viewer may call it."""
        return self.roles is not None and self.roles <= AUDITED_ROLES


def read_spec(
    response: ResponseSpec,
    *codes: str,
    roles: Roles = VIEWERS,
    query: type[QueryParameters] = QueryParameters,
    shed: Shed = "first",
) -> RouteSpec:
    """The specification of a route that reads jobs, queues or schedules, by default for viewers."""
    return RouteSpec({200: response}, (*READ, *codes), query=query, roles=roles, shed=shed)


def change_spec(
    responses: ResponseSpec | Mapping[int, ResponseSpec],
    *codes: str,
    bodies: tuple[Any, ...],
    headers: type[KeyHeaders] | None = KeyHeaders,
    roles: Roles = OPERATORS,
    **more: Any,
) -> RouteSpec:
    """The specification of a route that changes jobs, queues or schedules, by default for operators.

    responses: the responses by status, or a single response, which has the status 200.
    headers: None if the route takes no `Idempotency-Key`.
    """
    responses = {200: responses} if isinstance(responses, ResponseSpec) else responses
    codes = (*CHANGE, *(KEY if headers else ()), *codes)
    return RouteSpec(responses, codes, bodies, headers=headers, roles=roles, **more)


def node_spec(response: ResponseSpec, *codes: str, roles: Roles | None, **more: Any) -> RouteSpec:
    """The specification of a route for monitoring and administration, which an overloaded node serves as well."""
    return RouteSpec({200: response}, codes, roles=roles, shed="never", **more)


# -- routes --------------------------------------------------------------------------------------------


NOWHERE: Final = RouteSpec({}, roles=frozenset())
"""The specification for requests that match no route, and for routes that have none. It allows no caller."""


@dataclass(frozen=True, slots=True)
class Route:
    """A route with its specification and handler. Flask calls this object as the route's view.

    name: such as `PUT /jobs/{id}`; "" if the request matches no route.
    handler: takes the WSGI environment and the variables of the path.
    steps: the handler again if it is a generator, which yields whenever it must wait; else None.
    is_audited: whether calls are written to the audit log.
    """

    name: str
    spec: RouteSpec = NOWHERE
    handler: Callable[..., Any] | None = None
    steps: Callable[..., Handling[Answer]] | None = None
    is_audited: bool = False

    def __call__(self, **values: Any) -> Any:
        """Answer the current request of Flask."""
        return self.handler and self.handler(request.environ, **values)


def route[Handler: Callable[..., Handling[Answer] | Answer | Response]](
    app: Application, name: str, spec: RouteSpec
) -> Callable[[Handler], Handler]:
    """Add the decorated function to `app` as the handler of a route, such as `GET /jobs/<id:job_id>`; see `Route`."""
    method, rule = name.split()

    def add(handler: Handler) -> Handler:
        steps: Any = handler if isgeneratorfunction(handler) else None
        whole = spec if spec.name else replace(spec, name=handler.__name__, summary=handler.__doc__ or "")
        found = Route(f"{method} {placeholders(rule)}", whole, handler, steps, spec.is_audited)
        app.routes[found.name] = found
        app.add_url_rule(rule, name, found, methods=[method])
        return handler

    return add


def placeholders(rule: str) -> str:
    """A route in the notation of the documentation: `/jobs/<id:job_id>` → `/jobs/{id}`."""
    return _VARIABLE.sub(lambda variable: f"{{{variable[1] or 'id'}}}", rule)


def specs_of(app: Application) -> dict[str, RouteSpec]:
    """Return the specification of each route by its name. Raises `LookupError` if a route has no specification."""
    unknown = [rule.rule for rule in app.url_map.iter_rules() if type(app.view_functions[rule.endpoint]) is not Route]
    if unknown:
        raise LookupError(f"{unknown[0]} has no specification: add it with cqueue.server.web.routes.route_spec.route")
    return {name: route.spec for name, route in app.routes.items()}


class _IdConverter(BaseConverter):
    """Matches a job id in a path: an integer from 1, without leading zeros. Any other text matches no route."""

    regex = "[1-9][0-9]{0,18}"

    def to_python(self, value: str) -> int:
        job_id = int(value)
        if job_id > ID_MAX:
            # Not ValidationError: werkzeug would try routes with other methods on the same path and answer 405.
            raise NotFound
        return job_id


class _FileConverter(BaseConverter):
    """Matches the name of a static file; the empty name is the directory itself."""

    regex = "[^/]*"


class _AccountConverter(BaseConverter):
    regex = "[0-9]{12}"


class _Rule(Rule):
    """A werkzeug rule that cannot build URLs. Compiling the URL builders of all routes would add 30 ms to a start."""

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., NoReturn]:  # noqa: ARG002, FBT001, FBT002
        return _build_no_url


def _build_no_url(*_args: Any) -> NoReturn:
    raise NotImplementedError("url_for is not supported: cqueue does not build URLs from routes")


class Application(Flask):
    """The Flask application.

    `routes` has each `Route` by its name in the HTTP reference, such as `GET /jobs/{id}`.
    """

    url_rule_class = _Rule

    def __init__(self, body_bytes_max: int) -> None:
        super().__init__("cqueue", static_folder=None)
        self.routes: dict[str, Route] = {}
        self.config["MAX_CONTENT_LENGTH"] = body_bytes_max
        self.url_map.converters |= {"id": _IdConverter, "any_file": _FileConverter, "account": _AccountConverter}
        self.url_map.merge_slashes = False

    def make_default_options_response(self) -> Response:
        """Answer OPTIONS with the methods sorted, because Flask's own order changes with each start."""
        response = super().make_default_options_response()
        response.headers["Allow"] = ", ".join(sorted(response.allow))
        return response

    def create_url_adapter(self, request: Request | None) -> MapAdapter | None:
        """Match routes on the path only. The client controls the Host header, so it is not used."""
        if request is None:
            return None
        return MapAdapter(
            self.url_map,
            server_name="",
            script_name="/",
            subdomain="",
            url_scheme="http",
            path_info=request.path,
            default_method=request.method,
        )
