"""Routes of quotas; docs/reference/api/quotas.md is their contract."""

from typing import Final

from cqueue.server.core.types.operations import DropQuota, SetQuota
from cqueue.server.core.types.queries import ListQuotas
from cqueue.server.web.auth.principal import ADMINS
from cqueue.server.web.http import Environ
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import STALE, ReplicaClient
from cqueue.server.web.routes.route_spec import DELETED, Application, ResponseSpec, change_spec, read_spec, route
from cqueue.server.web.schemas import parameters, quotas
from cqueue.server.web.schemas.queues import decode_dropped
from cqueue.server.web.schemas.settle import NothingBody

SET: Final = change_spec(
    ResponseSpec("the quota", (quotas.QuotaAnswer,)),
    "too_many_limits",
    "not_found",
    bodies=(quotas.QuotaBody,),
    body_required=True,
    roles=ADMINS,
)
DROP: Final = change_spec(DELETED, "not_found", bodies=(NothingBody,), roles=ADMINS)


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes to `app`."""

    @route(app, "GET /quotas", read_spec(ResponseSpec("the quotas", (quotas.QuotasAnswer,))))
    def list_quotas(environ: Environ) -> Answer:
        """Lists the quotas, and how much of each is used."""
        found, index = replica.query(environ, quotas.decode_quotas, ListQuotas())
        return Answer(200, quotas.quotas_json(found), index)

    @route(app, "PUT /quotas/<name>", SET)
    def set_quota(environ: Environ, name: str) -> Answer:
        """Limits the memory of all queues that match a pattern."""
        operation = SetQuota(_checked(name), replica.decode_body(environ, quotas.QuotaBody).max_bytes)
        _, index = replica.operate(environ, decode_dropped, operation)
        found, _ = replica.query(environ, quotas.decode_quotas, ListQuotas(), STALE)
        return Answer(200, quotas.changed_json(found, operation.pattern, operation.max_bytes), index)

    @route(app, "DELETE /quotas/<name>", DROP)
    def delete_quota(environ: Environ, name: str) -> Answer:
        """Deletes a quota."""
        replica.decode_body(environ, NothingBody)
        _, index = replica.operate(environ, decode_dropped, DropQuota(_checked(name)))
        return Answer(204, b"", index)


def _checked(pattern: str) -> str:
    return parameters.queue_name(pattern, "the quota's pattern in the path")
