"""The API of Amazon SQS, for its clients. It translates to operations of cqueue, and keeps no messages of its own.

This module has the two routes. They import the rest at the first request, as most nodes have no SQS clients. To refuse
a request, code raises `SqsError`, `Problem` or `CqueueError`, and `endpoint` turns that into the response.
"""

from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Meta

from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.principal import EVERYONE
from cqueue.server.web.http import Environ
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.replica.link import Handling, wait
from cqueue.server.web.routes.route_spec import Application, ResponseSpec, RouteSpec, route

if TYPE_CHECKING:
    from cqueue.server.web.sqs.endpoint import Endpoint

Account = Annotated[
    str, Meta(pattern="^[0-9]{12}$", description="an AWS account id; any value is accepted", examples=["000000000000"])
]
REQUEST_MEDIA: Final = ("application/x-amz-json-1.0", "application/x-www-form-urlencoded")

_MEDIA: Final = ("application/x-amz-json-1.0", "text/xml")
_ERROR: Final = ResponseSpec("an SQS error", headers=(), media=_MEDIA)

SPEC: Final = RouteSpec(
    {
        200: ResponseSpec("the result of the action", headers=(), media=_MEDIA),
        **dict.fromkeys((400, 403, 404, 500, 503), _ERROR),
    },
    roles=EVERYONE,
    # The endpoint itself refuses requests under overload, because its clients need other errors.
    shed="never",
    speaks_sqs=True,
)
SPEC_OF_QUEUE: Final = replace(SPEC, name="call_sqs_queue", summary="Runs an Amazon SQS action at the URL of a queue.")


def add_routes(app: Application, replica: ReplicaClient, access: Access, proxies: tuple[str, ...]) -> None:
    """Add the routes to `app`; the arguments are those of `Endpoint`."""

    @cache
    def endpoint() -> Endpoint:
        from cqueue.server.web.sqs.endpoint import Endpoint  # noqa: PLC0415 - most nodes have no SQS clients

        return Endpoint(replica, access, proxies)

    @route(app, "POST /", SPEC)
    @route(app, "POST /<account:account>/<name>", SPEC_OF_QUEUE)
    def call_sqs(environ: Environ, *_path: str) -> Handling[Answer]:
        """Runs an Amazon SQS action."""
        return (yield from wait(lambda: endpoint().answer(environ)))


def answer_problem(problem: Problem, environ: Environ, request_id: str) -> Answer:
    """The response to a request that was refused before it reached the endpoint, or failed unexpectedly."""
    from cqueue.server.web.sqs import endpoint  # noqa: PLC0415 - see `add_routes`

    return endpoint.answer_error(problem, environ, request_id)


def is_about_held_messages(environ: Environ) -> bool:
    """Whether a request in the JSON protocol deletes received messages or changes their visibility."""
    from cqueue.server.web.sqs import endpoint  # noqa: PLC0415 - see `add_routes`

    return endpoint.is_about_held_messages(environ)
