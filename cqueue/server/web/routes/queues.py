"""Routes of queues, and of limits that jobs of several queues share.

docs/reference/api/queues.md and docs/reference/api/limits.md are their contract.
"""

from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from cqueue.server.core.types.operations import DropLimit, DropQueue, ResumeLimit, SetQueue
from cqueue.server.core.types.queries import GetLimit, GetQueue, ListLimits, ListQueues
from cqueue.server.web.auth.principal import PRODUCERS
from cqueue.server.web.auth.push_hosts import PushHosts
from cqueue.server.web.clusters.settings import CopyAnswer, copy_what_works
from cqueue.server.web.http import Environ
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.routes.by_filter import settle_matching
from cqueue.server.web.routes.route_spec import (
    DELETED,
    Application,
    ResponseSpec,
    change_spec,
    links_by_name,
    read_spec,
    route,
)
from cqueue.server.web.schemas import filters, parameters, queues
from cqueue.server.web.schemas.parameters import PageParameters
from cqueue.server.web.schemas.settle import NothingBody

_QUEUE: Final = ResponseSpec("the queue", (queues.QueueAnswer,))
_TO_QUEUE: Final = links_by_name(
    "get_queue", "pause_queue", "resume_queue", "purge_queue", "redrive_queue", "delete_queue"
)
_LIMIT: Final = ResponseSpec("the limit", (queues.LimitAnswer,))
_FILTERED: Final = ResponseSpec("the number of jobs", (filters.FilteredAnswer,))

GET_COPY: Final = read_spec(
    ResponseSpec("the settings", (CopyAnswer,)), "queue_not_found", "not_found", roles=PRODUCERS
)
CHANGE_QUEUE: Final = change_spec(
    replace(_QUEUE, links=_TO_QUEUE), "too_many_queues", "not_found", "queue_full", bodies=(queues.QueueBody,)
)
PAUSE_QUEUE: Final = change_spec(_QUEUE, "too_many_queues", "not_found", bodies=(NothingBody,))
DROP_QUEUE: Final = change_spec(DELETED, "queue_not_found", "queue_not_empty", "not_found", bodies=(NothingBody,))
PURGE_QUEUE: Final = change_spec(_FILTERED, "not_found", bodies=(filters.PurgeQueueBody,), headers=None)
REDRIVE_QUEUE: Final = change_spec(_FILTERED, "not_found", bodies=(filters.RedriveQueueBody,), headers=None)
SET_LIMIT: Final = change_spec(
    replace(_LIMIT, links=links_by_name("get_limit", "resume_limit", "delete_limit")),
    "too_many_limits",
    "not_found",
    bodies=(queues.LimitBody,),
)
RESUME_LIMIT: Final = change_spec(_LIMIT, "limit_not_found", "not_found", bodies=(NothingBody,))
DROP_LIMIT: Final = change_spec(DELETED, "limit_not_found", "not_found", bodies=(NothingBody,))


def add_routes(app: Application, replica: ReplicaClient, hosts: PushHosts) -> None:
    """Add the routes of queues to `app`. `hosts` limits where a queue's `push_url` may point."""
    _add_copy_route(app, replica)
    change = partial(_change, replica)

    @route(
        app, "GET /queues", read_spec(ResponseSpec("a page of queues", (queues.QueuesAnswer,)), query=PageParameters)
    )
    def list_queues(environ: Environ) -> Answer:
        """Lists queues by name."""
        given = parameters.read(environ, PageParameters)
        query = ListQueues(parameters.cursor(given.cursor) or "", given.limit)
        page, index = replica.query(environ, queues.decode_queues, query, given)
        return Answer(200, queues.queues_json(page.queues, parameters.cursor_of(page.next)), index)

    @route(app, "GET /queues/<name>", read_spec(_QUEUE, "queue_not_found", "not_found"))
    def get_queue(environ: Environ, name: str) -> Answer:
        """Shows one queue."""
        state, index = replica.query(environ, queues.decode_queue, GetQueue(_checked(name)))
        return Answer(200, queues.queue_json(state), index)

    @route(app, "PATCH /queues/<name>", CHANGE_QUEUE)
    def change_queue(environ: Environ, name: str) -> Answer:
        """Changes settings of a queue."""
        return change(environ, queues.set_queue_of(replica.read_body(environ), _checked(name), hosts))

    @route(app, "POST /queues/<name>/pause", PAUSE_QUEUE)
    def pause_queue(environ: Environ, name: str) -> Answer:
        """Pauses a queue: it delivers no jobs."""
        replica.decode_body(environ, NothingBody)
        return change(environ, SetQueue(_checked(name), paused=True))

    @route(app, "POST /queues/<name>/resume", PAUSE_QUEUE)
    def resume_queue(environ: Environ, name: str) -> Answer:
        """Resumes a paused queue."""
        replica.decode_body(environ, NothingBody)
        return change(environ, SetQueue(_checked(name), paused=False))

    @route(app, "DELETE /queues/<name>", DROP_QUEUE)
    def delete_queue(environ: Environ, name: str) -> Answer:
        """Deletes a queue."""
        replica.decode_body(environ, NothingBody)
        _, index = replica.operate(environ, queues.decode_dropped, DropQueue(_checked(name)))
        return Answer(204, b"", index)

    @route(app, "POST /queues/<name>/purge", PURGE_QUEUE)
    def purge_queue(environ: Environ, name: str) -> Answer:
        """Deletes the waiting jobs of a queue."""
        body = replica.decode_body(environ, filters.PurgeQueueBody)
        return settle_matching(replica, environ, filters.purge_of(_checked(name), body))

    @route(app, "POST /queues/<name>/redrive", REDRIVE_QUEUE)
    def redrive_queue(environ: Environ, name: str) -> Answer:
        """Retries all dead jobs of a queue, including those that were moved to its dead-letter queue."""
        body = replica.decode_body(environ, filters.RedriveQueueBody)
        return settle_matching(replica, environ, filters.redrive_of(_checked(name), body))


def _change(replica: ReplicaClient, environ: Environ, operation: SetQueue) -> Answer:
    state, index = replica.operate(environ, queues.decode_queue, operation)
    if replica.router is not None and operation.dead_letter_queue:
        # Dead letters stay in this cluster even if another cluster owns the dead-letter queue, so copy its settings.
        copy_what_works(replica.router, environ, [operation.dead_letter_queue])
    return Answer(200, queues.queue_json(state), index)


def _add_copy_route(app: Application, replica: ReplicaClient) -> None:
    @route(app, "GET /clusters/queues/<name>", GET_COPY)
    def get_queue_copy(environ: Environ, name: str) -> Answer:
        """Shows a queue's settings in the format that other clusters copy. For internal use by nodes."""
        state, index = replica.query(environ, queues.decode_queue, GetQueue(_checked(name)))
        return Answer(200, msgspec.json.encode(CopyAnswer.of(state.settings)), index)


def add_limit_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes of shared limits to `app`."""

    @route(
        app, "GET /limits", read_spec(ResponseSpec("a page of limits", (queues.LimitsAnswer,)), query=PageParameters)
    )
    def list_limits(environ: Environ) -> Answer:
        """Lists shared limits by name."""
        given = parameters.read(environ, PageParameters)
        query = ListLimits(parameters.cursor(given.cursor) or "", given.limit)
        page, index = replica.query(environ, queues.decode_limits, query, given)
        return Answer(200, queues.limits_json(page.limits, parameters.cursor_of(page.next)), index)

    @route(app, "GET /limits/<name>", read_spec(_LIMIT, "limit_not_found", "not_found"))
    def get_limit(environ: Environ, name: str) -> Answer:
        """Shows one shared limit."""
        state, index = replica.query(environ, queues.decode_limit, GetLimit(_checked(name, "limit")))
        return Answer(200, queues.limit_json(state), index)

    @route(app, "PUT /limits/<name>", SET_LIMIT)
    def set_limit(environ: Environ, name: str) -> Answer:
        """Creates a limit that jobs of several queues share, or replaces its settings."""
        operation = queues.set_limit_of(replica.read_body(environ), _checked(name, "limit"))
        state, index = replica.operate(environ, queues.decode_limit, operation)
        return Answer(200, queues.limit_json(state), index)

    @route(app, "POST /limits/<name>/resume", RESUME_LIMIT)
    def resume_limit(environ: Environ, name: str) -> Answer:
        """Ends the pause of a shared limit after a throttled job."""
        replica.decode_body(environ, NothingBody)
        state, index = replica.operate(environ, queues.decode_limit, ResumeLimit(_checked(name, "limit")))
        return Answer(200, queues.limit_json(state), index)

    @route(app, "DELETE /limits/<name>", DROP_LIMIT)
    def delete_limit(environ: Environ, name: str) -> Answer:
        """Deletes a shared limit. Its jobs stay, and are no longer limited."""
        replica.decode_body(environ, NothingBody)
        _, index = replica.operate(environ, queues.decode_dropped, DropLimit(_checked(name, "limit")))
        return Answer(204, b"", index)


def _checked(name: str, kind: str = "queue") -> str:
    return parameters.queue_name(name, f"the {kind}'s name in the path")
