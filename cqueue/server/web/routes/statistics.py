"""Routes that tell what fails now, and what happened to jobs lately.

docs/reference/api/statistics.md is their contract.
"""

from functools import partial
from typing import Final

import gevent
import msgspec
from msgspec import UNSET, UnsetType

from cqueue.client.models import StatusReport
from cqueue.server.core.types.histograms import Report
from cqueue.server.core.types.operations import reaches
from cqueue.server.core.types.queries import GetFigures, ListConsumers, ListFailures
from cqueue.server.node.ipc import WAITS, decode_survey, encode
from cqueue.server.web.auth.principal import MONITORS, principal_of
from cqueue.server.web.clusters.forwarder import for_caller
from cqueue.server.web.clusters.links import FORWARDED
from cqueue.server.web.clusters.router import Router
from cqueue.server.web.http import Environ
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.replica.status import StatusReader
from cqueue.server.web.routes.route_spec import Application, ResponseSpec, read_spec, route
from cqueue.server.web.schemas import parameters, statistics
from cqueue.server.web.schemas.fields import now_ms
from cqueue.server.web.schemas.parameters import (
    ConsumersParameters,
    FailuresParameters,
    HistoryParameters,
    QueryParameters,
)

OTHERS_S_MAX: Final = 3.0
"""How long other clusters may take for their status."""


def add_routes(app: Application, replica: ReplicaClient, status: StatusReader) -> None:
    """Add the routes to `app`."""

    @route(app, "GET /status", read_spec(ResponseSpec("the problems", (statistics.StatusAnswer,)), roles=MONITORS))
    def get_status(environ: Environ) -> Answer:
        """Lists the problems of the cluster and its queues."""
        given = parameters.read(environ, QueryParameters)
        report, index = status.read(environ, given)
        if replica.router is not None:
            others = {} if FORWARDED in environ else _of_other_clusters(replica.router, environ, given)
            report = statistics.of_clusters({replica.router.clusters.own: report, **others})
        return Answer(200, statistics.status_json(report), index)

    @route(
        app,
        "GET /history",
        read_spec(ResponseSpec("the statistics", (statistics.StatisticsHistoryAnswer,)), query=HistoryParameters),
    )
    def get_figures(environ: Environ) -> Answer:
        """Counts what happened to jobs in the last hour or day."""
        given = parameters.read(environ, HistoryParameters)
        by = None if given.by is UNSET else given.by
        query = GetFigures(given.range, parameters.queue(given.queue), _type(given.type), by is not None)
        found, index = replica.query(environ, statistics.decode_figures, query, given)
        body = statistics.history_json(Report(found, now_ms()), by, partial(gevent.sleep, 0), has_trends=given.trend)
        return Answer(200, body, index)

    @route(
        app,
        "GET /failures",
        read_spec(ResponseSpec("the failure groups", (statistics.FailuresAnswer,)), query=FailuresParameters),
    )
    def list_failures(environ: Environ) -> Answer:
        """Lists failed attempts, grouped by type and error."""
        given = parameters.read(environ, FailuresParameters)
        query = ListFailures(
            given.limit,
            given.order == "frequent",
            parameters.cursor_failure(given.cursor),
            parameters.queue(given.queue),
            _type(given.type),
        )
        page, index = replica.query(environ, statistics.decode_failures, query, given)
        cursor = None if page.next is None else parameters.cursor_of(f"{page.next[0]} {page.next[1]}")
        jobs = status.failed_jobs.read(environ, given)[1] if given.now else None
        return Answer(200, statistics.failures_json(page.failures, cursor, jobs, now_ms()), index)

    @route(
        app,
        "GET /consumers",
        read_spec(ResponseSpec("the consumers", (statistics.ConsumersAnswer,)), query=ConsumersParameters),
    )
    def list_consumers(environ: Environ) -> Answer:
        """Lists consumers with the jobs they hold, and the queues in which they wait for one."""
        given = parameters.read(environ, ConsumersParameters)
        found, index = replica.query(environ, statistics.decode_consumers, ListConsumers(), given)
        reach = principal_of(environ).queues
        survey = decode_survey(replica.ask(WAITS, encode(given.type))[0])
        waits = [wait for wait in survey.waits if reaches(reach, wait[1])]
        workers = [each for each in survey.workers if all(map(partial(reaches, reach), each.queues))]
        return Answer(200, statistics.consumers_json(found.consumers, waits, workers, now_ms() // 1000 * 1000), index)


def _of_other_clusters(router: Router, environ: Environ, given: QueryParameters) -> dict[str, StatusReport | str]:
    """The status of each other cluster, or why it has given none."""
    asked = for_caller(environ, "GET", "/status") | {"QUERY_STRING": f"consistency={given.consistency}"}
    asks = {name: gevent.spawn(router.ask_or_none, name, asked) for name in router.links}
    gevent.joinall(list(asks.values()), timeout=OTHERS_S_MAX)

    def report_of(answer: Answer | None) -> StatusReport | str:
        if answer is None:
            return "the cluster does not respond, or has no leader"
        if answer.status.startswith("200"):
            return msgspec.json.decode(answer.read(), type=StatusReport)
        return f"the cluster responded with HTTP status {answer.status}"

    return {name: report_of(ask.value) for name, ask in asks.items()}


def _type(name: str | UnsetType) -> str | None:
    return None if name is UNSET else parameters.types([name])[0]
