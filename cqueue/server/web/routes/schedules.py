"""Routes that create, change, run and delete schedules. docs/reference/api/schedules.md is their contract."""

from dataclasses import replace
from typing import Final, Literal

from cqueue.server.core.types.operations import ChangeSchedule
from cqueue.server.core.types.queries import GetSchedule, ListSchedules
from cqueue.server.core.types.results import ScheduleFound
from cqueue.server.node import ipc
from cqueue.server.web.auth.principal import SCHEDULERS, VIEWERS, principal_of
from cqueue.server.web.http import Environ
from cqueue.server.web.http.problems import Problem
from cqueue.server.web.http.response import Answer
from cqueue.server.web.replica.client import ReplicaClient
from cqueue.server.web.routes.route_spec import (
    DELETED,
    INDEX,
    LOCATION,
    Application,
    ResponseSpec,
    change_spec,
    links_by_name,
    read_spec,
    route,
)
from cqueue.server.web.schemas import enqueue, parameters, queues, schedules
from cqueue.server.web.schemas.fields import now_ms
from cqueue.server.web.schemas.parameters import PageParameters
from cqueue.server.web.schemas.settle import NothingBody

_SCHEDULE: Final = ResponseSpec("the schedule", (schedules.ScheduleAnswer,))
_TO_SCHEDULE: Final = links_by_name(
    "get_schedule", "pause_schedule", "resume_schedule", "run_schedule", "delete_schedule"
)
_ADDED: Final = ResponseSpec("the job was added", (enqueue.EnqueuedAnswer,), (INDEX, LOCATION))
_READERS: Final = VIEWERS | SCHEDULERS

SET: Final = change_spec(
    replace(_SCHEDULE, links=_TO_SCHEDULE),
    "too_many_schedules",
    "not_found",
    "queue_full",
    "disk_full",
    bodies=(schedules.Body,),
    body_required=True,
    roles=SCHEDULERS,
)
RUN: Final = change_spec(
    {201: _ADDED, 200: replace(_ADDED, meaning="nothing was added: another job has the unique key")},
    "schedule_not_found",
    "not_found",
    "last_unfinished",
    "too_many_queues",
    "queue_full",
    "disk_full",
    bodies=(NothingBody,),
    roles=SCHEDULERS,
)
PAUSE: Final = change_spec(_SCHEDULE, "schedule_not_found", "not_found", bodies=(NothingBody,), roles=SCHEDULERS)
DROP: Final = change_spec(DELETED, "schedule_not_found", "not_found", bodies=(NothingBody,), roles=SCHEDULERS)


def add_routes(app: Application, replica: ReplicaClient) -> None:
    """Add the routes to `app`."""

    @route(
        app,
        "GET /schedules",
        read_spec(
            ResponseSpec("a page of schedules", (schedules.SchedulesAnswer,)), query=PageParameters, roles=_READERS
        ),
    )
    def list_schedules(environ: Environ) -> Answer:
        """Lists schedules by name."""
        given = parameters.read(environ, PageParameters)
        query = ListSchedules(parameters.cursor(given.cursor) or "", given.limit)
        page, index = replica.query(environ, schedules.decode_schedules, query, given)
        log_name = ipc.decode_status(replica.ask(ipc.STATUS)[0]).log_name
        return Answer(200, schedules.schedules_json(page.schedules, parameters.cursor_of(page.next), log_name), index)

    @route(app, "GET /schedules/<name>", read_spec(_SCHEDULE, "schedule_not_found", "not_found", roles=_READERS))
    def get_schedule(environ: Environ, name: str) -> Answer:
        """Shows one schedule."""
        found, index = replica.query(environ, schedules.decode_schedule, GetSchedule(_checked(name)))
        return Answer(200, schedules.schedule_json(found.schedule), index)

    @route(app, "PUT /schedules/<name>", SET)
    def set_schedule(environ: Environ, name: str) -> Answer:
        """Creates a schedule, or replaces its settings."""
        operation = schedules.operation_of(replica.read_body(environ), _checked(name), now_ms())
        found, index = replica.operate(environ, schedules.decode_schedule, operation)
        if not _may_see(environ, found):
            detail = f"your token does not allow the queue of the schedule {name}"
            raise Problem("insufficient_scope", detail, index=index)
        return Answer(200, schedules.schedule_json(found.schedule), index)

    @route(app, "POST /schedules/<name>/pause", PAUSE)
    def pause_schedule(environ: Environ, name: str) -> Answer:
        """Pauses a schedule."""
        return _pause(replica, environ, name, "pause")

    @route(app, "POST /schedules/<name>/resume", PAUSE)
    def resume_schedule(environ: Environ, name: str) -> Answer:
        """Resumes a paused schedule, starting with its next scheduled time."""
        return _pause(replica, environ, name, "resume")

    @route(app, "POST /schedules/<name>/run", RUN)
    def run_schedule(environ: Environ, name: str) -> Answer:
        """Enqueues the job of a schedule now, in addition to its scheduled runs."""
        replica.decode_body(environ, NothingBody)
        started, index = replica.operate(environ, enqueue.decode, ChangeSchedule(_checked(name), "run"))
        status, body = enqueue.answer(started, many=False)
        return Answer(status, body, index, [(LOCATION, f"/jobs/{started.ids[0]}")])

    @route(app, "DELETE /schedules/<name>", DROP)
    def delete_schedule(environ: Environ, name: str) -> Answer:
        """Deletes a schedule. Its jobs stay."""
        replica.decode_body(environ, NothingBody)
        _, index = replica.operate(environ, queues.decode_dropped, ChangeSchedule(_checked(name), "drop"))
        return Answer(204, b"", index)


def _pause(replica: ReplicaClient, environ: Environ, name: str, verb: Literal["pause", "resume"]) -> Answer:
    replica.decode_body(environ, NothingBody)
    found, index = replica.operate(environ, schedules.decode_schedule, ChangeSchedule(_checked(name), verb))
    if not _may_see(environ, found):
        raise Problem("schedule_not_found", f"there is no schedule {name}", index=index)
    return Answer(200, schedules.schedule_json(found.schedule), index)


def _may_see(environ: Environ, found: ScheduleFound) -> bool:
    """Whether the caller may use the schedule's queue.

    The state machine has checked that for the operation. But a repeated request with an `Idempotency-Key` is answered
    with the schedule's current state, and another caller may have moved the schedule to another queue since.
    """
    return principal_of(environ).has_queue(found.schedule.settings.job.queue)


def _checked(name: str) -> str:
    return parameters.queue_name(name, "the schedule's name in the path")
