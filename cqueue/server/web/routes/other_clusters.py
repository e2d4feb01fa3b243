"""Routes that show how several clusters divide the queues. docs/reference/api/cluster.md is their contract."""

from operator import attrgetter
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from cqueue.server.web.auth.principal import MONITORS, ROLES, SCHEDULERS, VIEWERS
from cqueue.server.web.clusters.findings import HoldingsAnswer, holdings_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.replica.other_clusters import read_own
from cqueue.server.web.routes.route_spec import BODY, READ, Application, ResponseSpec, RouteSpec, node_spec, route
from cqueue.server.web.schemas.fields import check_queue

QUEUES_MAX: Final = 1_000

ClusterName = Annotated[str, Meta(examples=["south"])]


class ClusterNodeAnswer(Struct):
    """A node of another cluster. same_file: whether it had this node's `--clusters` file when it was last connected."""

    url: Annotated[str, Meta(examples=["https://s1:3000"])]
    connected: Annotated[bool, Meta(examples=[True])]
    same_file: Annotated[bool, Meta(examples=[True])]


class OneAnswer(Struct):
    """The state of one of several clusters.

    problem: why the cluster cannot serve requests, or null if it can.
    nodes: the cluster's nodes. The list is empty for the cluster of the responding node.
    """

    name: ClusterName
    number: Annotated[int, Meta(ge=0, examples=[1])]
    problem: Annotated[str | None, Meta(examples=["no node of the cluster south can be reached"])]
    nodes: list[ClusterNodeAnswer]


class ClustersAnswer(Struct):
    """All clusters. `cluster` names the cluster of the responding node, and is null if it runs without `--clusters`."""

    cluster: ClusterName | None
    clusters: list[OneAnswer]


class HomesBody(Struct, forbid_unknown_fields=True):
    """The queues whose homes are wanted. They need not exist."""

    queues: Annotated[list[str], Meta(max_length=QUEUES_MAX, examples=[["mail"]])] = []


class HomesAnswer(Struct):
    """Where queues belong. Without `--clusters`, `cluster` is null, and the other fields are empty.

    cluster: the cluster of the responding node.
    numbers: the number of each cluster.
    homes: the cluster of each queue of the request.
    """

    cluster: ClusterName | None
    numbers: Annotated[dict[str, int], Meta(examples=[{"north": 0, "south": 1}])]
    homes: Annotated[dict[str, str], Meta(examples=[{"mail": "south"}])]


HOMES: Final = RouteSpec(
    {200: ResponseSpec("the homes", (HomesAnswer,), headers=())}, BODY, (HomesBody,), roles=frozenset(ROLES)
)
HOLDINGS: Final = RouteSpec({200: ResponseSpec("the holdings", (HoldingsAnswer,), headers=())}, READ, roles=MONITORS)


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes to `app`."""
    response = ResponseSpec("the clusters", (ClustersAnswer,), headers=())

    @route(app, "GET /clusters", node_spec(response, roles=VIEWERS | SCHEDULERS))
    def get_clusters(environ: Environ) -> Answer:
        """Shows the clusters of a multi-cluster setup, and whether each is available."""
        router = replica.router
        if router is None:
            return Answer(200, msgspec.json.encode(ClustersAnswer(None, [])))
        problems = router.problems(environ)
        found = [
            OneAnswer(
                name,
                cluster.number,
                problems[name],
                [
                    ClusterNodeAnswer(link.url, link.is_open, link.has_same_file)
                    for link in sorted(router.links.get(name, ()), key=attrgetter("url"))
                ],
            )
            for name, cluster in router.clusters.by_name.items()
        ]
        return Answer(200, msgspec.json.encode(ClustersAnswer(router.clusters.own, found)))

    @route(app, "POST /clusters/lookup", HOMES)
    def look_up_homes(environ: Environ) -> Answer:
        """Names all clusters, and the homes of some queues. It asks no other node."""
        names = replica.decode_body(environ, HomesBody).queues
        if replica.router is None:
            return Answer(200, msgspec.json.encode(HomesAnswer(None, {}, {})))
        clusters = replica.router.clusters
        numbers = {name: each.number for name, each in clusters.by_name.items()}
        homes = {name: clusters.of_queue(check_queue(name, f"/queues/{at}")) for at, name in enumerate(names)}
        return Answer(200, msgspec.json.encode(HomesAnswer(clusters.own, numbers, homes)))

    @route(app, "GET /clusters/holdings", HOLDINGS)
    def get_holdings(environ: Environ) -> Answer:
        """Shows the pauses, limits, quotas and schedules that other clusters compare. For internal use by nodes."""
        if replica.router is None:
            return Answer(200, msgspec.json.encode(HoldingsAnswer([], {}, {}, [], {})))
        return Answer(200, msgspec.json.encode(holdings_of(replica.router.clusters, *read_own(replica, environ))))
