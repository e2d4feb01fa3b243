"""The route at which workers check in. docs/reference/api/statistics.md is its contract."""

from functools import partial
from typing import Final

from cqueue.server.node import ipc
from cqueue.server.web.auth.principal import CONSUMERS, principal_of
from cqueue.server.web.clusters.links import FORWARDED
from cqueue.server.web.clusters.router import ForwardRequest
from cqueue.server.web.http import Environ
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient, data_of
from cqueue.server.web.replica.link import Ask, Handling
from cqueue.server.web.routes.route_spec import BODY, READ, Application, ResponseSpec, RouteSpec, route
from cqueue.server.web.schemas import check_in, parameters

CHECK_IN: Final = RouteSpec(
    {200: ResponseSpec("how the worker compares with the other workers", (check_in.AdviceAnswer,))},
    (*READ, *BODY),
    bodies=(check_in.CheckInBody,),
    headers=parameters.CheckInHeaders,
    roles=CONSUMERS,
    name="check_in",
    summary="Records how a worker's jobs fare, and compares the worker with the other workers.",
)


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the route to `app`."""
    route(app, "POST /consumers/check-in", CHECK_IN)(partial(_check_in, replica))


def _check_in(replica: ReplicaClient, environ: Environ) -> Handling[Answer]:
    given, router = check_in.read(environ, replica.decode_body(environ, check_in.CheckInBody)), replica.router
    if router is not None and FORWARDED not in environ:
        clusters = router.clusters
        home = clusters.of_job(given.located[0].id) if given.located else clusters.of_queue(given.wanted.queues[0])
        if home != clusters.own:
            raise ForwardRequest(partial(router.ask, home))
    if not given.located:
        principal_of(environ).scope_operation(given.wanted)  # refuses queues that the caller may not use
    data, index = data_of((yield Ask(ipc.CHECK_IN, ipc.encode(given))))
    return Answer(200, check_in.advice_json(environ, data), index)
