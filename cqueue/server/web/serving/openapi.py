"""`GET /openapi.json`: builds the OpenAPI 3.1 document from the application's routes.

It combines the routes, their specifications (`web.routes.route_spec`) and the structs that decode requests and
encode responses. The prose comes from `cqueue.server.web.descriptions`. Nothing here is specific to one route.
"""

import re
from collections.abc import Iterator
from functools import cache
from inspect import cleandoc
from itertools import groupby
from typing import Any, Final

import msgspec
from msgspec import Struct
from werkzeug.http import HTTP_STATUS_CODES  # unlike `http`, the same in all versions of Python

import cqueue
from cqueue.server.node.ipc import Index, NodeId
from cqueue.server.web.descriptions import Descriptions, with_default
from cqueue.server.web.http import Environ, problems
from cqueue.server.web.http.problems import KINDS, Problem, ProblemBody
from cqueue.server.web.http.response import Answer
from cqueue.server.web.http.spellings import NullableBody, nullable_fields
from cqueue.server.web.routes import route_spec
from cqueue.server.web.routes.route_spec import JSON, Application, ResponseSpec, RouteSpec, node_spec, route
from cqueue.server.web.schemas import fields
from cqueue.server.web.sqs import REQUEST_MEDIA, Account
from cqueue.server.web.ui import Asset, UiFile

OPENAPI_VERSION: Final = "3.1.1"
_BEARER: Final = "bearer"

_DESCRIPTION: Final = """\
A job queue over HTTP. docs/other-languages/http.md is an introduction, and
docs/reference/api/conventions.md has the rules that apply to all routes.

Every `GET` route also accepts `HEAD`, and every route accepts `OPTIONS`. An unknown path returns 404
`not_found`. Beyond these schemas, a node accepts `[]` for an empty object, and `null` for a tag that a new
job does not have."""

_REF: Final = "#/components/schemas/{name}"
_NULL: Final = {"type": "null"}
_NAME: Final = re.compile(r"{(\w+)}")
_VARIABLES: Final[dict[str, Any]] = {
    "account": Account,
    "id": fields.Id,
    "name": fields.QueueName,
    "/cluster/members/{id}": NodeId,
    "asset": Asset,
    "file": UiFile,
}
"""The types of path variables, keyed by the variable's name, or by the whole path where the name is ambiguous."""
_FORMATS: Final = {"integer": "int64", "number": "double"}
"""Without a format, OpenAPI Generator gives a number 32 bits, which is too few for ids, lease tokens and sizes."""
_TAGS: Final = ("jobs", "queues", "limits", "quotas", "schedules", "events", "stream", "cluster", "sqs")
_HEADERS: Final[dict[str, Any]] = {
    route_spec.INDEX: Index,
    route_spec.LOCATION: fields.JobPath,
    route_spec.WAITED: fields.Waited,
    "Content-Disposition": fields.FileName,
}
_SOMETIMES: Final = frozenset((route_spec.LOCATION, route_spec.WAITED))
"""Headers that a response may lack."""

_PROBLEM_HEADERS: Final[dict[str, dict[str, Any]]] = {
    "X-Request-Id": {
        "description": "the `request_id`",
        "required": True,
        "schema": {"type": "string"},
        "example": "a5976c7d52e56eaa",
    },
    "Retry-After": {
        "description": "seconds to wait before retrying",
        "schema": {"type": "integer", "minimum": 1, "format": "int64"},
        "example": 1,
    },
    "Allow": {"description": "the supported methods", "required": True, "schema": {"type": "string"}},
    "WWW-Authenticate": {"required": True, "schema": {"type": "string"}},
    "Upgrade": {"required": True, "schema": {"const": "websocket"}},
    "Sec-WebSocket-Version": {"required": True, "schema": {"const": "13"}},
}

DOCUMENT: Final = node_spec(ResponseSpec("the document", (dict,), headers=()), roles=None)


def add_routes(app: Application) -> None:
    """Add the route to `app`. The document is built on the first request, when all routes are registered."""
    made = cache(lambda: document_json(app))

    @route(app, "GET /openapi.json", DOCUMENT)
    def get_openapi(_environ: Environ) -> Answer:
        """This document."""
        return Answer(200, made())


def document_json(app: Application) -> bytes:
    """Build the OpenAPI document of `app` as indented JSON."""
    return msgspec.json.format(msgspec.json.encode(document(app)), indent=2)


def document(app: Application) -> dict[str, Any]:
    """Build the OpenAPI document that describes all routes of `app`."""
    calls = route_spec.specs_of(app)
    shapes = (shape for call in calls.values() for shape in _shapes_of(call))
    descriptions = Descriptions()
    schemas = _Schemas([*_HEADERS.values(), *_VARIABLES.values(), *shapes], descriptions)
    paths: dict[str, dict[str, Any]] = {}
    # By path, with variables before words.
    for name in sorted(calls, key=lambda name: name.split()[1].replace("{", "<")):
        method, path = name.split()
        operation = _operation(name, calls[name], schemas, descriptions)
        paths.setdefault(path, {})[method.lower()] = operation | _security(calls[name])
    codes = sorted({code for call in calls.values() for code in _codes_of(call)})
    # Every set of errors that share a status in some call.
    shared = {name: codes for call in calls.values() for _, name, codes in _problems_of(call)}
    responses = {name: _problem(codes) for name, codes in sorted(shared.items())}
    return {
        "openapi": OPENAPI_VERSION,
        "info": {
            "title": "cqueue",
            "version": cqueue.__version__,
            "description": _DESCRIPTION,
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": "/"}],
        "tags": [{"name": tag} for tag in (*_TAGS, "node")],
        "x-pages": descriptions.pages,
        "paths": paths,
        "components": {
            "schemas": schemas.components,
            "responses": responses,
            "examples": {code: _example(code) for code in codes},
            "securitySchemes": {_BEARER: {"type": "http", "scheme": "bearer"}},
        },
    }


class _Schemas:
    """The JSON schemas of all types, built in one call because msgspec is slow per call.

    components: {name: schema} of the structs. Other schemas refer to them by name.
    """

    def __init__(self, shapes: list[Any], descriptions: Descriptions) -> None:
        from cqueue.server.web.schemas.answer_types import on_wire  # noqa: PLC0415 - only needed for the document

        schemas, components = msgspec.json.schema_components(list(map(on_wire, shapes)), ref_template=_REF)
        for schema in (*schemas, *components.values()):
            _adapt_to_generators(schema)
        for body in subclasses_of(NullableBody):
            _allow_null(body, components.get(body.__name__, {}))
        for name, component in components.items():
            if "description" in component:  # a docstring, indented as in the source
                component["description"] = cleandoc(component["description"])
            if name == ProblemBody.__name__ or name.endswith(("Parameters", "Headers")):
                continue
            descriptions.add_to_schema(name, component)
            if "Body" in name:
                component["properties"] = {key: _as_optional(each) for key, each in component["properties"].items()}
        self.components = dict(sorted(components.items()))
        # By identity: types annotated with an example are not hashable.
        self._by_id = {id(shape): schema for shape, schema in zip(shapes, schemas, strict=True)}
        self._taken: dict[str, dict[str, Any]] = {}

    def of(self, *shapes: Any) -> dict[str, Any]:
        schemas = [self._by_id[id(shape)] for shape in shapes]
        return schemas[0] if len(schemas) == 1 else {"anyOf": schemas}

    def taken_out(self, shape: type[Struct]) -> dict[str, Any]:
        """Remove a struct from the components and return its schema, for structs whose fields become parameters."""
        if shape.__name__ not in self._taken:
            self._taken[shape.__name__] = self.components.pop(shape.__name__)
        return self._taken[shape.__name__]


def _adapt_to_generators(schema: dict[str, Any]) -> None:
    """Rewrite a schema and its parts in place, so that generators find the right types. The same values stay valid."""
    if schema.get("type") in _FORMATS:
        schema["format"] = _FORMATS[schema["type"]]
    if "$ref" in schema and "oneOf" in schema:
        # This `oneOf` only says which fields are required, but OpenAPI Generator would take it for a union of types.
        _hide_rule(schema, "oneOf", "object")
    if schema.get("type") == "boolean" and "enum" in schema:
        _hide_rule(schema, "enum", "boolean")  # For an enum of booleans, OpenAPI Generator writes invalid Java.
    parts = [schema.get("items"), schema.get("additionalProperties"), *schema.get("properties", {}).values()]
    for part in (*parts, *schema.get("anyOf", ()), *schema.get("prefixItems", ())):
        if isinstance(part, dict):
            _adapt_to_generators(part)
    if [choice.get("type") for choice in schema.get("anyOf", ())] == ["array", "object"]:
        schema["oneOf"] = schema.pop("anyOf")  # For a map in an `anyOf`, OpenAPI Generator writes invalid Java.


def subclasses_of(base: type[Struct]) -> Iterator[type[Struct]]:
    """All classes that derive from `base`, directly or not."""
    for subclass in base.__subclasses__():
        yield subclass
        yield from subclasses_of(subclass)


def _allow_null(body: type[Struct], schema: dict[str, Any]) -> None:
    """Let the optional fields in the schema of `body` be null, where the node accepts that."""
    properties = schema.get("properties", {})
    nullable = nullable_fields(body, properties).difference(schema.get("required", ()))
    for name in nullable.intersection(properties):
        field = properties[name]
        choices = field.get("anyOf") or field.get("oneOf")
        if "$ref" in field:
            properties[name] = {"anyOf": [field, _NULL]}
        elif choices and _NULL not in choices:
            choices.append(_NULL)
        elif isinstance(field.get("type"), str):
            field["type"] = [field["type"], "null"]
            if "enum" in field:
                field["enum"] = [*field["enum"], None]


def _hide_rule(schema: dict[str, Any], keyword: str, own_type: str) -> None:
    """Move a keyword behind a condition that always holds. Validators still apply the rule; generators ignore it."""
    schema["if"] = {"type": own_type}
    schema["then"] = {keyword: schema.pop(keyword)}


def _as_optional(field: dict[str, Any]) -> dict[str, Any]:
    """Copy the schema of a request's field, with its default in the description instead of in `default`.

    openapi-typescript demands a field that has a `default`, and openapi-python-client sends it with each request.
    """
    if "default" not in field:
        return field
    description = with_default(field["description"], field["default"])
    others = {key: value for key, value in field.items() if key != "default"}
    return others | {"description": description, "examples": field.get("examples", [field["default"]])}


def _security(call: RouteSpec) -> dict[str, Any]:
    """The OpenAPI `security` field of a route: empty for an open route, else a token with one of the route's roles.

    The token is marked as optional, because a node may run without authentication.
    """
    return {"security": [] if call.roles is None else [{}, {_BEARER: sorted(call.roles)}]}


def _operation(route_name: str, call: RouteSpec, schemas: _Schemas, descriptions: Descriptions) -> dict[str, Any]:
    path = route_name.split()[1]
    tag = "sqs" if call.speaks_sqs else path.split("/")[1]
    operation: dict[str, Any] = {
        "operationId": call.name,
        "summary": call.summary,
        "tags": [tag if tag in _TAGS else "node"],
    }
    if descriptions.routes.get(route_name):
        operation["description"] = descriptions.routes[route_name]
    parameters = [
        {"name": name, "in": "path", "required": True, "schema": schemas.of(_VARIABLES.get(path, _VARIABLES[name]))}
        for name in _NAME.findall(path)
    ]
    for place, shape in (("query", call.query), ("header", call.headers)):
        if shape is not None:
            parameters += _parameters(route_name, place, schemas.taken_out(shape), descriptions)
    if parameters:
        operation["parameters"] = parameters
    if call.bodies:
        content = {JSON: {"schema": schemas.of(*call.bodies)}}
        operation["requestBody"] = {"required": call.body_required, "content": content}
    if call.speaks_sqs:
        # Generators know only the form, and warn of any other media type.
        amazon_json, form = REQUEST_MEDIA
        operation["requestBody"] = {
            "description": f"An action of Amazon SQS, as a form or as `{amazon_json}`.",
            "required": True,
            "content": {form: {"schema": {"type": "object", "additionalProperties": {"type": "string"}}}},
        }
    answers = {str(status): _answer(response, schemas) for status, response in call.responses.items()}
    for status, name, codes in _problems_of(call):
        if str(status) in answers:
            # A request that is refused before its route is known gets a problem, whatever the protocol of the route.
            answers[str(status)]["content"] |= _problem(codes)["content"]
        else:
            answers[str(status)] = {"$ref": f"#/components/responses/{name}"}
    operation["responses"] = dict(sorted(answers.items()))
    return operation


def _parameters(
    route_name: str, place: str, schema: dict[str, Any], descriptions: Descriptions
) -> Iterator[dict[str, Any]]:
    for name, described in schema["properties"].items():
        # OpenAPI tools read the description of the parameter, not that of its schema.
        of_value = {key: value for key, value in described.items() if key != "description"}
        about = descriptions.of_field(route_name, name, described.get("description", ""))
        yield {"name": name, "in": place, "required": False, "description": about, "schema": of_value}


def _answer(response: ResponseSpec, schemas: _Schemas) -> dict[str, Any]:
    answer: dict[str, Any] = {"description": response.meaning}
    if response.headers:
        answer["headers"] = {
            name: {"required": name not in _SOMETIMES, "schema": schemas.of(_HEADERS[name])}
            for name in response.headers
        }
    if response.types or response.media != (JSON,):
        answer["content"] = {media: _content(media, response, schemas) for media in response.media}
    if response.links:
        answer["links"] = {
            name: {"operationId": name, "parameters": dict(parameters)} for name, parameters in response.links.items()
        }
    return answer


def _content(media: str, response: ResponseSpec, schemas: _Schemas) -> dict[str, Any]:
    if media == JSON:
        return {"schema": schemas.of(*response.types)}
    if media == route_spec.EVENTS:
        # An event stream is not JSON. The schema of its events goes into an extension.
        events = {"type": "string", "description": "Server-Sent Events", "x-event-data": schemas.of(*response.types)}
        return {"schema": events}
    return {}


def _codes_of(call: RouteSpec) -> set[str]:
    return {*route_spec.EVERY, *call.codes, *(() if call.roles is None or call.speaks_sqs else route_spec.AUTH)}


def _problems_of(call: RouteSpec) -> Iterator[tuple[int, str, list[str]]]:
    """Group the error codes of a route by HTTP status, and yield (status, name of the OpenAPI component, codes)."""
    codes = sorted(_codes_of(call), key=lambda code: (KINDS[code].status, code))
    for status, group in groupby(codes, key=lambda code: KINDS[code].status):
        those = list(group)
        yield status, ".".join((str(status), *those)), those


def _problem(codes: list[str]) -> dict[str, Any]:
    schema = {"$ref": _REF.format(name=ProblemBody.__name__), "properties": {"code": {"enum": codes}}}
    found = [_headers_of(code) for code in codes]
    headers = {}
    for name, header in _PROBLEM_HEADERS.items():
        has_header = [name in each for each in found]
        if any(has_header):
            headers[name] = header | {"required": all(has_header)}
    examples = {code: {"$ref": f"#/components/examples/{code}"} for code in codes}
    return {
        "description": "; ".join(KINDS[code].title for code in codes),
        "headers": headers,
        "content": {problems.CONTENT_TYPE: {"schema": schema, "examples": examples}},
    }


def _headers_of(code: str) -> set[str]:
    kind = KINDS[code]
    sometimes = {"Retry-After": kind.retry_after_s is not None, "Allow": code == "method_not_allowed"}
    return {"X-Request-Id", *kind.headers, *(name for name, is_there in sometimes.items() if is_there)}


def _example(code: str) -> dict[str, Any]:
    _, _, body = problems.render(Problem(code, KINDS[code].title.lower()), "/jobs/17", "a5976c7d52e56eaa")
    return {
        "summary": f"{KINDS[code].status} {HTTP_STATUS_CODES[KINDS[code].status]}",
        "value": msgspec.json.decode(body),
    }


def _shapes_of(call: RouteSpec) -> list[Any]:
    taken = [shape for shape in (call.query, call.headers) if shape is not None]
    return [
        *taken,
        *call.bodies,
        *(shape for response in call.responses.values() for shape in response.types),
        ProblemBody,
    ]
