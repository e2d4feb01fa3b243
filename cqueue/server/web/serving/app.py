"""Builds the Flask application: adds all routes, and puts `Front`, which every request passes, before them."""

from cqueue.server.node import clusters
from cqueue.server.node.config import Settings
from cqueue.server.web import sqs, ui
from cqueue.server.web.auth.authenticator import Access
from cqueue.server.web.auth.push_hosts import PushHosts
from cqueue.server.web.clusters.router import Router
from cqueue.server.web.http.connection import Tls
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.replica.link import ReplicaLink
from cqueue.server.web.replica.status import StatusReader
from cqueue.server.web.routes import (
    callers,
    cluster,
    declarations,
    erasure,
    events,
    job_queries,
    jobs,
    keys,
    metrics,
    output,
    queues,
    quotas,
    schedules,
    statistics,
    workers,
)
from cqueue.server.web.routes.route_spec import Application
from cqueue.server.web.serving import openapi
from cqueue.server.web.serving.front import Front
from cqueue.server.web.stream import session


def create_app(
    link: ReplicaLink, settings: Settings, access: Access | None = None, tls: Tls | None = None
) -> Application:
    """Build the application. `access` has the credentials to accept; by default they are loaded as `settings` says.

    `tls` has the certificate that the server presents, if it has one.
    """
    body_bytes_max = settings.body_bytes_max
    app = Application(body_bytes_max)
    access = access or Access(settings)
    known = clusters.load(settings)
    router = None if known is None else Router(known, settings, link)
    replica = ReplicaClient(link, body_bytes_max=body_bytes_max, router=router)
    jobs.add_routes(app, replica)
    workers.add_routes(app, replica)
    erasure.add_routes(app, replica)
    job_queries.add_routes(app, replica)
    queues.add_routes(app, replica, PushHosts(settings.push_hosts))
    keys.add_routes(app, replica)
    schedules.add_routes(app, replica)
    queues.add_limit_routes(app, replica)
    quotas.add_routes(app, replica)
    declarations.add_routes(app, replica, PushHosts(settings.push_hosts))
    status = StatusReader(replica)
    statistics.add_routes(app, replica, status)
    cluster.add_routes(app, replica, spool_dir=settings.data_dir or None)
    events.add_routes(app, replica, access)
    output.add_routes(app, replica, access)
    session.add_routes(app, replica, access, message_bytes_max=body_bytes_max, silence_s=settings.stream_silence_s)
    metrics.add_routes(app, replica, settings, access, tls, reader=status)
    callers.add_routes(app, access.tickets, router)
    openapi.add_routes(app)
    ui.add_routes(app, settings, "" if known is None else known.own, access.provider)
    sqs.add_routes(app, replica, access, settings.trusted_proxies)
    front = Front(app, replica, access, settings)
    app.wsgi_app = front  # type: ignore[method-assign]
    if router is not None:
        router.answer_here = front.answer_part
    return app
