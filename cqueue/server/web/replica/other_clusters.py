"""Reads what this cluster and the other clusters have, for the problems that `web.clusters.findings` finds."""

from datetime import datetime
from typing import Final

import msgspec

from cqueue.client.models import StatusProblem
from cqueue.server.core.types.queries import GetPlacement, ListQuotas
from cqueue.server.core.types.results import Placement, Quotas
from cqueue.server.web.clusters.findings import HoldingsAnswer, problems_of
from cqueue.server.web.clusters.forwarder import for_caller
from cqueue.server.web.http import Environ
from cqueue.server.web.replica.client import STALE, ReplicaClient
from cqueue.server.web.schemas.quotas import decode_quotas

_decode: Final = msgspec.msgpack.Decoder(Placement).decode


def read_own(replica: ReplicaClient, environ: Environ) -> tuple[Placement, Quotas]:
    """The caller's queues, schedules and quotas in this cluster."""
    placement, _ = replica.query(environ, _decode, GetPlacement(), STALE)
    quotas, _ = replica.query(environ, decode_quotas, ListQuotas(), STALE)
    return placement, quotas


def problems_between_clusters(replica: ReplicaClient, environ: Environ, now: datetime) -> list[StatusProblem]:
    """Compare this cluster with the others. Clusters that are down are left out."""
    router = replica.router
    if router is None:
        return []
    responses = router.ask_all(router.links, for_caller(environ, "GET", "/clusters/holdings"))
    others = {
        name: msgspec.json.decode(response.read(), type=HoldingsAnswer)
        for name, response in responses.items()
        if response.status.startswith("200")
    }
    return list(problems_of(router.clusters, *read_own(replica, environ), others, now))
